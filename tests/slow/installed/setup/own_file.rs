//! `setup --config`, and a new cluster whose voters are set up one at a time.

use super::booted::SETUP;
use super::command::{assert_node_belongs_to, on_machines};
use super::machine::Machine;
use super::{CONFIG, require_tools};
use support::bridge::bridged_hosts;
use support::documents::text;
use support::systemd::coordinator::{SETUP_ARGUMENTS, running_version};
use support::wait_for;

const INSTALL: &str = "./ringrift-p2p setup --config mine.yaml";

/// Returns the `setup --config` command that `output` recommends.
#[track_caller]
fn printed_command(output: &str) -> &str {
    output.lines().find(|line| line.starts_with("    sudo ")).expect(output)
}

#[test]
fn file_is_installed_unchanged_and_never_replaced() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let a = Machine::new("a", &nets[0]);
    a.write("mine.yaml", "\u{feff}# Mine.\r\nvoters: [a]\r\nhosts: {a: 10.99.0.1}\r\nssh: {}");
    a.run_ok(&format!("{INSTALL} --dry-run"));
    assert!(!a.run("ls /etc/ringrift").0);
    a.assert_refused(&format!("{INSTALL} --proxy socks5://localhost:1055"), "RINGRIFT_OPTIONS");

    let output = a.run_ok(INSTALL);
    assert!(output.contains("not encrypted"), "{output}");
    a.run_ok(&format!("cmp mine.yaml {CONFIG}"));
    a.run_ok("sha256sum -c /etc/ringrift/made-by-setup");
    let mut node = a.start(&output);
    a.wait_leader("a");
    for command in [INSTALL, "./ringrift-p2p setup"] {
        assert!(a.run_ok(command).contains("Already up to date."), "{command}");
    }
    a.assert_refused("./ringrift-p2p setup --node b", "change `hosts` there");

    a.write("other.yaml", "voters: [a, b, c]\n");
    let install_other = "./ringrift-p2p setup --config other.yaml";
    a.assert_refused(install_other, "Change a setting");

    node.kill();
    a.run_ok("./ringrift-p2p setup --remove");
    a.assert_refused(install_other, "whose only voter is a");
    a.run_ok("./ringrift-p2p setup --remove --purge");
    a.run_ok(install_other);
}

#[test]
fn unusable_file_changes_nothing() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let a = Machine::new("a", &nets[0]);
    for (file, options, error) in [
        ("voters: [a]\nelection: {lease: soon}", "", "election.lease"),
        ("voters: [x]", "", "mine.yaml: cannot determine this node's name"),
        ("voters: [a]", "--node x", "is not in the configuration"),
        ("voters: [a]", "--witness", "`hosts.a.priority`"),
        ("voters: [a]", "--non-voting", "a is a voter"),
        ("voters: [a]\ngossip: {key_file: /missing}", "", "cannot read the key file"),
        ("voters: [a]\nhooks: {on_gain: [/missing]}", "", "cannot run hooks.on_gain"),
        ("voters: [a]\nhosts: {a: {bind: 10.99.0.77}}", "", "does not have the address"),
    ] {
        a.write("mine.yaml", file);
        let (succeeded, output) = a.run(&format!("{INSTALL} {options}"));
        assert!(!succeeded && output.contains(error), "{file}: {output}");
        assert!(!a.run("ls /etc/ringrift").0, "{file}");
    }

    a.write("mine.yaml", "voters: [a]\nhooks: {on_gain: [/bin/true]}");
    a.run_ok("chmod 666 mine.yaml");
    assert!(a.run(INSTALL).1.contains("world-writable"));

    a.write("mine.yaml", "voters: [a]");
    let _trial = a.start("env RINGRIFT_CONFIG=mine.yaml ./ringrift-p2p run");
    a.wait_leader("a");
    a.assert_refused(INSTALL, "port 8770 is taken");
}

#[test]
fn plain_setup_does_not_ignore_a_file_that_lists_the_machine() {
    const FILE: &str = "config/distributed_hosts.yaml";

    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    nets[0].ip("addr add 100.64.0.3/32 dev lo");
    let machine = Machine::new("hetzner-cpu1", &nets[0]);
    let founds_a_cluster = |options: &str| {
        let output = machine
            .run_ok(&format!("./ringrift-p2p setup --dry-run --address 10.99.0.1 {options}"));
        output.contains("to bootstrap a cluster")
    };

    machine.write(FILE, &text(FILE));
    assert!(machine.run_ok("./ringrift-p2p check").contains("hetzner-cpu1 (voter)"));
    assert!(founds_a_cluster(""));
    machine.write(FILE, "voters: [x]\nmembership: {open: true}");
    assert!(founds_a_cluster("--node y"));

    machine.write(FILE, "voters: [hetzner-cpu1, b, c]");
    assert!(founds_a_cluster("--new-cluster"));
    machine.assert_refused("./ringrift-p2p setup", &format!("setup --config {FILE}"));

    let options = "--non-voting --label a=b --address 10.99.0.1 --no-command";
    let (_, output) = machine.run(&format!("./ringrift-p2p setup {options}"));
    assert!(printed_command(&output).ends_with(options), "{output}");

    machine.write("\"it's mine\"", "voters: [x, b, c]");
    let (_, output) =
        machine.run("env RINGRIFT_CONFIG=\"it's mine\" ./ringrift-p2p setup --node x --voters 3");
    machine.run_ok(printed_command(&output));
    assert_eq!(machine.run_ok("cat /etc/ringrift/node-id"), "x\n");
}

#[test(part = "systemd")]
fn voters_are_set_up_one_at_a_time() {
    on_machines(|[a, b]| {
        for machine in [&a, &b] {
            machine.run(&format!(
                "printf '10.99.0.1 a\\n10.99.0.2 b\\n' >/etc/hosts
                 printf 'voters: [a, b]\\ngossip: {{key_file: /etc/ringrift/keys}}' >mine.yaml
                 umask 077; mkdir /etc/ringrift; echo {} >/etc/ringrift/keys",
                "7".repeat(64)
            ));
        }

        let output = a.run(&format!("{SETUP} --config mine.yaml {SETUP_ARGUMENTS}"));
        for expected in [
            "Gossip is encrypted",
            "Standbys: none",
            "Failback is on",
            "15 s for b.",
            "run this on b,",
            "cannot reach it",
        ] {
            assert!(output.contains(expected), "{output}");
        }
        assert_node_belongs_to(&a, "coordinator");

        // This machine keeps the default account, which does not exist yet.
        let without_command =
            printed_command(&output).strip_suffix(SETUP_ARGUMENTS).expect(&output);
        assert!(b.run(without_command).contains("The voters are a and b"));
        assert_node_belongs_to(&b, "ringrift-p2p");
        wait_for("the coordinator", || running_version(&a));

        let pid = b.run("systemctl show -p MainPID ringrift-p2p");
        assert!(b.run(without_command).contains("Already up to date."));
        assert_eq!(b.run("systemctl show -p MainPID ringrift-p2p"), pid);

        b.run("/tmp/dist/old setup; test ! -e /etc/ringrift/node.json");

        // Now that the cluster exists, the lack of a leader is an error.
        a.run("systemctl stop ringrift-p2p");
        b.assert_fails(without_command, "the cluster is not ready");
    });
}

#[test(part = "systemd")]
fn file_is_judged_as_the_service_would_see_it() {
    on_machines(|[a]| {
        let install = format!("{SETUP} --config mine.yaml");
        a.run(
            "echo '#!/bin/sh' >no-op
             install -m 700 no-op /usr/local/bin/private; install -D no-op /opt/own/tool",
        );
        a.run("(umask 077; /tmp/dist/ringrift-p2p keygen >/root/keys)");
        for (setting, error) in [
            ("gossip.key_file: /root/keys", "`ProtectHome=`"),
            ("health.command: [private]", "Permission denied"),
            ("health.command: [tool]", "not found in PATH"),
            ("data_dir: /srv/data", "ReadWritePaths=/srv/data"),
        ] {
            a.run(&format!("printf 'voters: [a]\\n{setting}' >mine.yaml"));
            a.assert_fails(&format!("PATH=/opt/own:$PATH {install}"), error);
            a.run("test ! -e /etc/ringrift");
        }

        a.run("printf 'voters: [a]\\nhealth.command: [tool]' >mine.yaml");
        a.run("echo PATH=/opt/own >/etc/default/ringrift-p2p");
        assert!(a.run(&install).contains("a is the leader"));
    });
}

#[test(part = "systemd")]
fn clone_runs_only_once_its_name_is_confirmed_or_changed() {
    on_machines(|[a, b]| {
        let install = format!("{SETUP} --config mine.yaml");
        for machine in [&a, &b] {
            machine.run(
                "printf 'voters: [a]\\nhosts: {a: 10.99.0.1}\\nmembership.open: true' >mine.yaml",
            );
        }
        let become_clone = || {
            b.run(r#"sed -i 's/"machine_id": "./"machine_id": "x/' /etc/ringrift/machine.json"#);
            b.run("! systemctl restart ringrift-p2p");
            b.assert_fails("ringrift-p2p check", "set up on another machine");
            b.assert_fails(&install, "--node NEW-NAME");
        };
        let assert_runs_as = |name: &str| {
            b.run(&format!("{install} --node {name}"));
            b.run(&format!(r#"curl -s localhost:8770/health | grep '"node_id":"{name}"'"#));
            assert_eq!(b.run("cat /etc/ringrift/node-id"), name);
        };
        a.run(&install);
        assert_runs_as("b");

        become_clone();
        assert_runs_as("b");

        become_clone();
        b.run("echo RINGRIFT_NODE_ID=b >>/etc/default/ringrift-p2p");
        b.assert_fails(&format!("{install} --node c"), "RINGRIFT_NODE_ID");
        b.run("sed -i /RINGRIFT_NODE_ID/d /etc/default/ringrift-p2p");
        assert_runs_as("c");

        b.assert_fails(&format!("{install} --node d"), "stop the node");
        b.run("systemctl stop ringrift-p2p");
        b.assert_fails(&format!("{SETUP} --node d"), "--config FILE");
        assert_runs_as("d");

        b.run("/tmp/dist/old setup; /tmp/dist/old setup --remove; test ! -e /etc/ringrift");
    });
}

#[test]
fn only_a_standby_of_the_leader_is_called_one() {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    let [a, b, c] = [0, 1, 2].map(|index| Machine::new(["a", "b", "c"][index], &nets[index]));
    let old = "voters: [a]\nmembership.open: true\nhosts:\n  a: 10.99.0.1\n  b: 10.99.0.2\n";
    let new = format!("{old}  c: 10.99.0.3\n");

    let mut nodes = Vec::new();
    for (machine, file) in [(&a, old), (&b, old), (&c, &new)] {
        machine.write("mine.yaml", file);
        nodes.push(machine.set_up("--config mine.yaml"));
    }

    assert!(b.run_ok(INSTALL).contains("b is a standby"));
    let output = c.run_ok(INSTALL);
    assert!(!output.contains("c is a standby"), "{output}");
    let (_, command) = output.split_once("run `sudo ").expect(&output);
    a.run_ok(command.split_once("` on a.").expect(&output).0);
    a.wait_output("ringrift-p2p status", "voters    2 of 2 reachable");
}
