//! `setup` as root leaves alone what is not the node's, whatever a link or the configuration names.

use super::CONFIG;
use super::booted::SETUP;
use super::command::{assert_node_belongs_to, on_machines};
use support::systemd::machine::Machine;

const AS_USER: &str = "runuser -u coordinator --";
const DATA_DIR: &str = "/var/lib/ringrift-p2p/a";

/// Sets up a node of the user `coordinator`, runs `test`, and asserts that root's files in
/// `/srv/root` are unchanged. `/srv/root/a` looks like a data directory.
fn assert_spares_roots_files(test: impl FnOnce(&Machine)) {
    const LISTING: &str = "find /srv/root -printf '%p %u %m %s %T@\\n' | sort";

    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster --user coordinator -- sleep 600"));
        a.run("mkdir -p /srv/root/{a,web/a}; echo text | tee /srv/root/{a/lock,web/a/index}");
        let before = a.run(LISTING);
        test(&a);
        assert_eq!(a.run(LISTING), before);
    });
}

#[test(part = "systemd")]
fn wrong_paths_are_neither_given_away_nor_purged() {
    assert_spares_roots_files(|a| {
        let pid = a.run("systemctl show -p MainPID ringrift-p2p");
        a.run(&format!("cp {CONFIG} /root/config"));
        for key_file in ["/srv/root", "/srv/root/web/a/index", "/srv/missing"] {
            a.run(&format!("sed 's|/etc/ringrift/keys|{key_file}|' /root/config >{CONFIG}"));
            a.assert_fails(&format!("{SETUP} --label a=b"), key_file);
        }

        a.run(&format!("cp /root/config {CONFIG}; echo 'data_dir: /srv/root/web' >>{CONFIG}"));
        a.assert_fails(SETUP, "cannot give /srv/root/web/a");
        assert_eq!(a.run("systemctl show -p MainPID ringrift-p2p"), pid);

        a.run("sha256sum /srv/root/a/lock >>/etc/ringrift/made-by-setup");
        assert!(a.run(&format!("{SETUP} --remove --purge")).contains("skip /srv/root/web/a"));
    });
}

#[test(part = "systemd")]
fn links_of_the_nodes_account_are_not_followed() {
    assert_spares_roots_files(|a| {
        a.run(&format!("systemctl stop ringrift-p2p; rm -r {DATA_DIR}"));
        a.run(&format!("{AS_USER} ln -s /srv/root/a {DATA_DIR}"));
        a.assert_fails(&format!("{SETUP} --user root"), "symbolic link");
        a.run("ringrift-p2p check --net");

        a.run(&format!("mv {DATA_DIR} /var/lib/ringrift-p2p/z"));
        a.assert_fails(&format!("{SETUP} --new-cluster --node z"), "symbolic link");

        // This link is root's, but its directory is not.
        a.run(&format!("ln -s /srv/root /home/coordinator/data; echo 'data_dir: /home/coordinator/data' >>{CONFIG}"));
        a.assert_fails(SETUP, "symbolic link");
        assert!(
            a.run(&format!("{SETUP} --remove --purge")).contains("skip /home/coordinator/data/a")
        );
    });
}

#[test(part = "systemd")]
fn root_inherits_no_link() {
    assert_spares_roots_files(|a| {
        a.run(&format!(
            "for name in lock other; do {AS_USER} ln -sf /srv/root/a/lock {DATA_DIR}/$name; done"
        ));

        // The account replaces the data directory after `setup` has checked it.
        a.install("systemctl", &format!(
            r#"/bin/systemctl "$@" || exit
               [ "$1" != stop ] || {AS_USER} sh -c 'mv $0 $0.real; ln -s /srv/root/a $0' {DATA_DIR}"#));
        a.assert_fails(&format!("{SETUP} --user root"), "The node is DOWN");
        a.run(&format!("rm /usr/local/bin/systemctl {DATA_DIR}; mv {DATA_DIR}.real {DATA_DIR}"));

        a.run(&format!("{SETUP} --user root"));
        assert_node_belongs_to(a, "root");
        assert_eq!(
            a.run("find /var/lib/ringrift-p2p -type l -printf '%f %u'"),
            "other coordinator"
        );
    });
}

#[test(part = "systemd")]
fn linked_key_data_and_configuration_keep_working() {
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster --user coordinator -- sleep 600"));
        a.run(&format!(
            "systemctl stop ringrift-p2p
             for path in {DATA_DIR} /etc/ringrift/keys /etc/ringrift /etc/default/ringrift-p2p; do
                 mv $path /srv; ln -s /srv/${{path##*/}} $path
             done
             : >/etc/default/ringrift-p2p; systemctl start ringrift-p2p"
        ));

        a.run(&format!("{SETUP} --label a=b --user coordinator -- sleep 601; ringrift-p2p check"));
        a.run("grep RINGRIFT_NODE_USER /srv/ringrift-p2p");
        a.run(&format!("{SETUP} --remove; test -e /srv/a/votes"));
    });
}
