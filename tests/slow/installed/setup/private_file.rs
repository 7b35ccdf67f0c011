//! `setup --config` and `setup --join` with a file that other users cannot read.

use super::CONFIG;
use super::booted::SETUP;
use super::command::on_machines;

const NOBODY: &str = "cd /; setpriv --reuid nobody --regid nogroup --clear-groups";

#[test(part = "systemd")]
fn private_file_stays_private() {
    on_machines(|[a]| {
        let owner = || a.run(&format!("stat -c '%a %U:%G' {CONFIG}"));
        a.run("umask 077; printf 'voters: [a]\\nhttp.port: 8771\\n' >/root/mine.yaml");
        a.run(&format!("{SETUP} --config /root/mine.yaml"));
        assert_eq!(owner(), "640 root:ringrift-p2p");
        a.wait_until(&format!("{NOBODY} ringrift-p2p leader"));
        a.assert_fails(&format!("{NOBODY} ringrift-p2p check"), "use sudo");
        assert!(a.run(SETUP).starts_with("Already up to date."));

        // An interrupted run leaves the copy with root alone.
        a.run(&format!("systemctl stop ringrift-p2p; chown :root {CONFIG}; chmod 600 {CONFIG}"));
        a.run(&format!("{SETUP} --config /root/mine.yaml"));
        assert_eq!(owner(), "640 root:ringrift-p2p");

        a.run(&format!("useradd app; {SETUP} --user app -- sleep infinity"));
        assert_eq!(owner(), "640 root:app");

        a.run(&format!("sed -i s/8771/8772/ {CONFIG}; systemctl restart ringrift-p2p"));
        assert!(a.run("ringrift-p2p check").contains("/etc/ringrift/http-port"));
        a.run(&format!("{SETUP} --no-command"));
        assert_eq!(owner(), "640 root:ringrift-p2p");
        a.wait_until(&format!("{NOBODY} ringrift-p2p leader"));

        a.run(&format!("{SETUP} --remove --purge; test ! -e /etc/ringrift"));
    });
}

#[test(part = "systemd")]
fn piped_file_is_installed_as_private() {
    on_machines(|[a]| {
        a.run(&format!("echo 'voters: [a]' | {SETUP} --config /dev/stdin"));
        assert_eq!(a.run(&format!("stat -c '%a %U:%G' {CONFIG}")), "640 root:ringrift-p2p");
    });
}

#[test(part = "systemd")]
fn joining_machine_keeps_the_file_private() {
    on_machines(|[a, b]| {
        a.run(
            "umask 077; /tmp/dist/ringrift-p2p keygen >/root/keys
             install -D -m 600 /root/keys /etc/ringrift/keys
             printf 'voters: [a]\\nhosts.a: 10.99.0.1\\ngossip.key_file: /etc/ringrift/keys\\n' >/root/mine.yaml",
        );
        a.run(&format!("{SETUP} --config /root/mine.yaml"));
        let token = a.run("ringrift-p2p invite --quiet");

        let owner = || b.run(&format!("stat -c '%a %U:%G' {CONFIG}"));
        b.run(&format!("{SETUP} --join {token}"));
        assert_eq!(owner(), "640 root:ringrift-p2p");
        b.wait_until(&format!("{NOBODY} ringrift-p2p leader"));
        assert!(b.run(SETUP).starts_with("Already up to date."));

        b.run(&format!("useradd app; {SETUP} --user app -- sleep infinity"));
        assert_eq!(owner(), "640 root:app");
        b.wait_until("ringrift-p2p leader");
    });
}
