//! `setup` tells the node's own directory from a volume that is mounted below it.

use super::CONFIG;
use super::booted::SETUP;
use super::command::on_machines;
use support::documents::text;
use support::systemd::machine::Machine;

const STATE: &str = "/var/lib/ringrift-p2p";

/// Moves `directory` to /srv/NAME, and mounts it back. The node is stopped meanwhile.
fn move_to_volume(machine: &Machine, directory: &str, name: &str) {
    machine.run(&format!(
        "systemctl stop ringrift-p2p
         mv {directory} /srv/{name}; mkdir {directory}; mount --bind /srv/{name} {directory}
         systemctl start ringrift-p2p"
    ));
}

#[test(part = "systemd")]
fn only_the_nodes_own_volume_changes_owner_and_is_purged() {
    const LISTING: &str = "find /srv/models -printf '%p %U %s\\n' | sort";

    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster"));
        move_to_volume(&a, &format!("{STATE}/a"), "a");
        a.run(&format!(
            "mkdir /srv/models; echo text | tee /srv/models/{{lock,weights}}
             chown -R ringrift-p2p /srv/models
             for path in {STATE}/models {STATE}/a/cache/models /etc/ringrift/models; do
                 mkdir -p $path; mount --bind /srv/models $path
             done"
        ));
        let before = a.run(LISTING);

        a.run(&format!("{SETUP} --user coordinator -- sleep 600"));
        assert_eq!(a.run("stat -c %U /srv/a/votes"), "coordinator");
        assert_eq!(a.run(LISTING), before);

        // The second command no longer has a configuration that names the node.
        assert!(a.run(&format!("{SETUP} --remove")).contains("--purge` with another copy"));
        let output = a.run(&format!("{SETUP} --remove --purge"));
        assert!(output.contains(&format!("{STATE} remains")), "{output}");
        assert_eq!(a.run(LISTING), before);
        assert_eq!(a.run("ls /srv/a /etc/ringrift"), "/etc/ringrift:\nmodels\n\n/srv/a:\ncache");
    });
}

#[test(part = "systemd")]
fn purge_empties_a_mounted_state_directory() {
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster"));
        move_to_volume(&a, STATE, "state");
        a.run(&format!("{SETUP} --remove --purge"));
        a.run("rmdir /srv/state; test ! -e /etc/ringrift; test ! -e /usr/local/bin/ringrift-p2p");
    });
}

#[test(part = "systemd")]
fn configured_data_directory_on_a_volume_follows_the_user_and_outlasts_a_removal() {
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster; systemctl stop ringrift-p2p"));
        a.run(&format!(
            "install -d -m 700 -o ringrift-p2p /srv/disk /srv/disk/lost+found {STATE}/disk
             mv {STATE}/a /srv/disk; mount --bind /srv/disk {STATE}/disk
             echo 'data_dir: {STATE}/disk' >>{CONFIG}"
        ));
        a.run(&format!("{SETUP} --user coordinator -- sleep 600"));
        assert_eq!(
            a.run("stat -c %U /srv/disk/a /srv/disk/lost+found"),
            "coordinator\nringrift-p2p"
        );

        let output = a.run(&format!("{SETUP} --remove"));
        assert!(output.contains("delete it yourself") && !output.contains("--purge"), "{output}");
    });
}

#[test(part = "systemd")]
fn new_user_can_enter_a_private_volume_above_the_data_directory() {
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster; systemctl stop ringrift-p2p"));
        a.run(&format!(
            "install -d -m 700 -o ringrift-p2p /srv/disk /srv/disk/state {STATE}/disk
             mv {STATE}/a /srv/disk/state; mount --bind /srv/disk {STATE}/disk
             echo 'data_dir: {STATE}/disk/state' >>{CONFIG}"
        ));
        a.run(&format!("{SETUP} --user coordinator -- sleep 600"));
        assert_eq!(a.run("stat -c %U /srv/disk /srv/disk/state/a"), "coordinator\ncoordinator");
    });
}

#[test(part = "systemd")]
fn root_node_is_refused_a_volume_that_another_account_can_modify() {
    on_machines(|[a]| {
        a.run(&format!("{SETUP} --new-cluster; systemctl stop ringrift-p2p"));
        a.run(&format!(
            "install -d -m 770 -g ringrift-p2p /srv/disk {STATE}/disk
             mv {STATE}/a /srv/disk; mount --bind /srv/disk {STATE}/disk
             echo 'data_dir: {STATE}/disk' >>{CONFIG}"
        ));
        let output = a.run(&format!("! {SETUP} --user root -- sleep 600 2>&1"));
        assert!(output.contains("could replace with a link"), "{output}");
        assert_eq!(a.run("stat -c %U /srv/disk/a"), "ringrift-p2p");
    });
}

/// Mounts /srv/models, which holds a file of the coordinator's account, below the state directory.
fn mount_models(machine: &Machine) {
    machine.run(&format!(
        "mkdir -p /srv/models {STATE}/models; mount --bind /srv/models {STATE}/models
         install -o coordinator /dev/null /srv/models/weights"
    ));
}

#[track_caller]
fn assert_models_are_intact(machine: &Machine) {
    assert_eq!(machine.run("stat -c %U /srv/models /srv/models/weights"), "root\ncoordinator");
}

#[test(part = "systemd")]
fn first_start_takes_only_the_volume_for_the_nodes_data() {
    on_machines(|[a]| {
        mount_models(&a);
        for (volume, setting) in [("a", String::new()), ("disk", format!("data_dir: {STATE}/disk"))]
        {
            a.run(&format!(
                "mkdir -m 700 /srv/{volume} {STATE}/{volume}; chown root: {STATE}
                 mount --bind /srv/{volume} {STATE}/{volume}
                 printf 'voters: [a]\\nhosts: {{a: 10.99.0.1}}\\n{setting}' >mine.yaml
                 {SETUP} --config mine.yaml"
            ));
            assert!(a.run(SETUP).starts_with("Already up to date."));

            let data = if setting.is_empty() { "/srv/a" } else { "/srv/disk/a" };
            a.run(&format!("chmod 770 {data}; chown root:ringrift-p2p {data}; {SETUP}"));
            assert_eq!(a.run(&format!("stat -c %U {data}")), "root", "the node is running");
            a.run(&format!("chmod 700 {data}"));
            a.run(&format!("systemctl stop ringrift-p2p; chown -R 4321 {data}; {SETUP}"));
            assert_eq!(a.run(&format!("stat -c %U {data}/votes")), "ringrift-p2p");

            a.run(&format!("chgrp root {STATE}; {SETUP} --label a=b; {SETUP} --remove --purge"));
            assert_models_are_intact(&a);
        }
    });
}

/// The static binary cannot see a group from a directory service, although systemd can.
#[test(part = "systemd")]
fn state_directory_keeps_a_group_that_setup_cannot_resolve() {
    on_machines(|[a]| {
        a.run(&format!(
            "{SETUP} --new-cluster; groupadd --gid 4321 remote
             mkdir -p /etc/systemd/system/ringrift-p2p.service.d
             printf '[Service]\\nGroup=remote' >/etc/systemd/system/ringrift-p2p.service.d/group.conf
             systemctl daemon-reload; systemctl restart ringrift-p2p"
        ));
        mount_models(&a);

        let output = a.run(&format!("groupdel remote; {SETUP}"));
        assert!(output.starts_with("Already up to date."), "{output}");
        assert_eq!(a.run(&format!("stat -c %g {STATE}")), "4321");
    });
}

#[test(part = "systemd")]
fn vote_store_does_not_make_a_volume_the_nodes_own() {
    on_machines(|[a]| {
        a.run(&format!(
            "{SETUP} --new-cluster --node models; {SETUP} --remove; mv {STATE}/models/votes /srv"
        ));
        mount_models(&a);
        a.run("mv /srv/votes /srv/models");
        for options in
            ["--new-cluster --user coordinator -- sleep 600", "--remove", "--remove --purge"]
        {
            a.run(&format!("{SETUP} {options}"));
            assert_models_are_intact(&a);
        }
    });
}

#[test(part = "systemd")]
fn package_scripts_spare_a_volume() {
    on_machines(|[a]| {
        for script in ["postinst", "postrm"] {
            a.install(script, &text(&format!("config/debian/{script}")));
        }
        mount_models(&a);
        a.run(
            "useradd --system ringrift-p2p; touch /etc/default/ringrift-p2p; postinst configure
             printf '[Service]\\nType=oneshot\\nUser=ringrift-p2p\\nStateDirectory=ringrift-p2p
                     ExecStart=/bin/true' >/etc/systemd/system/first-start.service
             systemctl start first-start",
        );
        assert!(a.run("postrm purge 2>&1").contains("a volume is mounted"));
        assert_models_are_intact(&a);

        // A volume at the directory itself is the node's own.
        a.run(&format!("umount {STATE}/models; mount --bind /srv/models {STATE}; postrm purge"));
        assert_eq!(a.run("ls /srv/models"), "");
        a.run(&format!("umount {STATE}; postrm purge; test ! -e {STATE}"));
    });
}
