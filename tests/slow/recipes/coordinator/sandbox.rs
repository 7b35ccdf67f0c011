//! What the sandbox blocks under `setup --user`, and the drop-in that lifts it.

use super::{DROP_INS, SETUP, Site};
use support::documents::Markdown;
use support::harness::needs;

/// Commands that succeed in a plain unit.
const PROBES: [&str; 8] = [
    "sudo -n true",
    "echo | crontab -",
    "ping -c 1 127.0.0.1",
    "pgrep -u root",
    "unshare --user true",
    "strace true",
    "ulimit -c 1",
    "setarch --addr-no-randomize true",
];

#[test(part = "systemd")]
fn drop_in_lifts_the_sandbox() {
    needs(&["cron", "ping", "strace"]);
    let site = Site::boot(1);
    let a = &site.machines[0];
    let probes = PROBES.map(|probe| format!("{probe} >&2 && echo '{probe}'\n")).concat();
    a.install("probe", &format!("({probes}) >/tmp/new; mv /tmp/new /tmp/allowed; exec sleep 600"));

    let setup = format!("{SETUP} --user admin -- probe");
    a.run(&format!("{SETUP} --new-cluster; {setup}"));
    a.wait_until("test -e /tmp/allowed");
    assert_eq!(a.run("cat /tmp/allowed; rm /tmp/allowed"), "");

    let drop_in =
        Markdown::read("docs/reference/leader-work.md").block_with("ini", "NoNewPrivileges");
    a.run(&format!("echo '{drop_in}' >{DROP_INS}/override.conf"));
    a.run("systemctl daemon-reload; systemctl restart ringrift-p2p");
    a.wait_until("test -e /tmp/allowed");
    assert_eq!(a.run("cat /tmp/allowed"), PROBES.join("\n"));

    a.run("ringrift-p2p check");
    let output = a.run(&setup);
    assert!(output.contains("override.conf"), "{output}");
}
