//! `setup` on fresh machines, each with its own root, host name and address, and a copy of the
//! binary.

mod access;
mod addresses;
mod booted;
mod capture;
mod cluster;
mod command;
mod defaults;
mod environment;
mod exposure;
mod failures;
mod foreign_files;
mod hidden_file;
mod host_names;
mod hosts;
mod keys;
mod lost_voters;
mod machine;
mod mounts;
mod own_file;
mod private_file;
mod readme;
mod rebuild;
mod returns;
mod shrinking;
mod stored;
mod workers;

use core::time::Duration;
use ringrift_p2p::internals::peer::invitation::{Invitation, Secret, parse_keys, unix_minute};
use std::fs;
use std::time::{Instant, SystemTime};

use self::machine::Machine;
use support::bridge::bridged_hosts;
use support::harness::{needs, needs_root};
use support::releases::previous_binary;
use support::systemd::machine::join_token;
use support::systemd::{SCRIPT_TIMEOUT, System};
use support::{poll_until, wait_for};

const CONFIG: &str = "/etc/ringrift/distributed_hosts.yaml";

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringrift-p2p");

/// The time limit for setting up three machines.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Extracts the join command from the output of `setup`.
#[track_caller]
fn printed_join_command(output: &str) -> &str {
    let line = output.lines().find(|line| line.contains("setup --join"));
    line.unwrap_or_else(|| panic!("no join command: {output}"))
}

/// Like [`printed_join_command`], but with the token as an argument, so that it needs no pipeline.
#[track_caller]
fn join_command(output: &str) -> String {
    let line = printed_join_command(output);
    let (_, command) = line.split_once(" | ").expect(line);
    command.replacen("--join -", &format!("--join {}", join_token(line)), 1)
}

fn require_tools() {
    needs(&["curl", "ip", "nft", "nsenter", "unshare"]);
    needs_root();
}

#[test]
fn three_machines_form_fault_tolerant_cluster() {
    require_tools();
    let (hub, nets) = bridged_hosts(3);
    let machines: Vec<Machine> =
        ["a", "b", "c"].iter().zip(&nets).map(|(name, net)| Machine::new(name, net)).collect();
    let [a, b, c] = &machines[..] else { unreachable!("there are three machines") };
    let started_at = Instant::now();
    let setup_output = a.run_ok("./ringrift-p2p setup");
    let mut nodes = vec![a.start(&setup_output)];
    a.wait_leader("a");
    for machine in [b, c] {
        let output = machine.run_ok(&join_command(&setup_output));
        nodes.push(machine.start(&output));
    }
    a.wait_output("ringrift-p2p voters", "3 voters, version 3; survives 1 more failure");
    assert!(started_at.elapsed() < SETUP_TIMEOUT, "{:?}", started_at.elapsed());
    let rerun_output = c.run_ok(&join_command(&setup_output));
    assert!(
        rerun_output.starts_with("Already up to date.\nc has joined. The voters are a, b and c:"),
        "{rerun_output}"
    );

    // The first machine is lost, with its disk.
    hub.set_cable(0, false);
    nodes.remove(0).kill();
    b.wait_output("ringrift-p2p status", "2 of 3 reachable (quorum 2)");
    let leader = wait_for("a leader", || {
        let (has_leader, name) = b.run("ringrift-p2p leader");
        (has_leader && name != "a\n").then_some(name)
    });
    a.run_ok("rm -r /var/lib/ringrift-p2p/a");
    let _isolated = a.start(&setup_output);
    a.wait_output("ringrift-p2p status", "This node has no vote history");
    assert!(!a.run("ringrift-p2p leader").0, "a node without a store must not lead");
    hub.set_cable(0, true);
    a.wait_leader(&leader);
    a.wait_output("ringrift-p2p voters", "survives 1 more failure");

    let removed = c.run_ok("ringrift-p2p setup --remove");
    assert!(removed.contains("remove /etc/ringrift/keys"), "{removed}");
    let remaining_files = c
        .run("ls -d /etc/ringrift /usr/local/bin/ringrift-p2p /var/lib/ringrift-p2p/c 2>/dev/null");
    assert_eq!(remaining_files.1, "/var/lib/ringrift-p2p/c\n");
}

#[test]
fn failed_join_reports_cause_and_changes_nothing() {
    require_tools();
    let (_hub, nets) = bridged_hosts(2);
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let setup_output = a.run_ok("./ringrift-p2p setup --new-cluster");
    let join_line = join_command(&setup_output);
    b.assert_refused(&format!("{join_line} --dry-run"), "cannot reach 10.99.0.1:8770");
    b.assert_refused(&format!("{join_line} --dry-run"), "`setup --address IP`");
    let _node_a = a.start(&setup_output);
    a.wait_leader("a");

    let (join_prefix, token) = join_line.rsplit_once(' ').unwrap();
    let token: Invitation = token.parse().unwrap();
    let keys = parse_keys(&a.run_ok("cat /etc/ringrift/keys"));
    let join = |secret| format!("{join_prefix} {}", Invitation { secret, ..token.clone() });
    let now = unix_minute(SystemTime::now());
    b.assert_refused(&join(Secret::derive(&keys[0], now - 2)), "this join token has expired");
    b.assert_refused(&join(Secret::derive(&keys[0], now + 300)), "this join token has expired");
    let foreign_key = ringrift_wire::Key::new([7; 32]);
    b.assert_refused(&join(Secret::derive(&foreign_key, now + 30)), "unknown join token");
    b.assert_refused(
        &format!("{join_line} --node a"),
        "the name a is in use by the machine at 10.99.0.1",
    );

    nets[1].nft(
        "table inet wall { chain input { type filter hook input priority 0; iif != lo ct state new drop\n }\n }",
    );
    b.assert_refused(&join_line, "Open port 8770 for TCP");
    nets[1].nft("delete table inet wall");

    // `b` is set up as a cluster of its own before it tries to join.
    let standalone_output = b.run_ok("./ringrift-p2p setup --new-cluster");
    let mut node = b.start(&standalone_output);
    b.wait_leader("b");
    b.assert_refused(&join_line, "b belongs to another cluster");
    node.kill();
    b.run_ok("./ringrift-p2p setup --remove");
    b.assert_refused("./ringrift-p2p setup", "b already has a vote store");
    b.assert_refused(&join_line, "/var/lib/ringrift-p2p/b");
    b.run_ok("rm -r /var/lib/ringrift-p2p/b");
    let joined = b.run_ok(&join_line);
    let mut node = b.start(&joined);
    b.wait_leader("a");
    b.wait_output("./ringrift-p2p setup", "Two machines cannot survive a failure: add a third.");
    b.assert_refused("./ringrift-p2p setup --node c", "this machine is set up as b");
    b.assert_refused(
        &join(Secret::derive(&foreign_key, now + 30)),
        "this token is mistyped or has expired",
    );

    // Manual edits are kept in a backup, which does not block the next setup.
    let file = "/etc/ringrift/distributed_hosts.yaml";
    b.run_ok(&format!("sed -i '$a # mine' {file}"));
    node.kill();
    let removed = b.run_ok("./ringrift-p2p setup --remove");
    assert!(removed.contains(&format!("keep {file} as {file}.old")), "{removed}");
    assert!(b.run_ok(&format!("tail -n1 {file}.old")).starts_with("# mine"));
    let joined = b.run_ok(&join_line);
    let _node_b = b.start(&joined);
    b.wait_leader("a");
}

#[test]
fn machines_of_both_releases_can_join_each_other() {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    let [a, b, c] = [0, 1, 2].map(|index| Machine::new(["a", "b", "c"][index], &nets[index]));
    for machine in [&a, &c] {
        fs::copy(previous_binary(), machine.shared_path("old")).unwrap();
    }
    a.run_ok("./old setup --new-cluster");
    let _node_a = a.start("./old run");
    a.wait_leader("a");

    let _node_b = b.set_up(&a.join_option());
    b.wait_leader("a");

    c.run_ok(&format!("./old setup {}", b.join_option()));
    let _node_c = c.start("./old run");
    c.wait_leader("a");
}

/// A leaked key or join token must not yield the new key while a rotation is in progress.
#[test]
fn join_during_key_rotation_does_not_reveal_new_key() {
    require_tools();
    let (_hub, nets) = bridged_hosts(2);
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let setup_output = a.run_ok("./ringrift-p2p setup --new-cluster");
    let old_join_line = join_command(&setup_output);
    let _node_a = a.start(&setup_output);
    a.wait_leader("a");
    let read_keys = "cat /etc/ringrift/keys";
    let (old_key, new_key) = (a.run_ok(read_keys), a.run_ok("./ringrift-p2p keygen"));
    let set_keys = |keys: [&str; 2]| {
        let text = keys.concat();
        a.run_ok(&format!("sh -c \"printf '{text}' >/etc/ringrift/keys\""));
        a.run_ok("ringrift-p2p reload-keys");
    };

    set_keys([&old_key, &new_key]);
    b.run_ok(&old_join_line);
    assert_eq!(b.run_ok(read_keys), old_key);
    b.run_ok("./ringrift-p2p setup --remove");

    set_keys([&new_key, &old_key]);
    b.assert_refused(&old_join_line, "unknown join token");
    let joined = b.run_ok(&join_command(&a.run_ok("./ringrift-p2p invite")));
    assert_eq!(b.run_ok(read_keys), new_key);
    let _node_b = b.start(&joined);
    b.wait_leader("a");
}

/// The script of each systemd machine: runs the command that the test supplies.
const BOOTED_SCRIPT: &str = r#"
hostname NAME
cd /mnt/shared
until [ -e line ]; do sleep 0.1; done
sh ./line >output 2>&1 || { cat output; journalctl --no-pager -u ringrift-p2p; exit 1; }
touch done
until [ -e end ]; do sleep 0.1; done
systemctl is-enabled ringrift-p2p
ringrift-p2p setup >after.new
mv after.new after
sleep infinity
"#;

#[test(part = "systemd")]
fn three_booted_machines_run_services() {
    let (hub, nets) = bridged_hosts(3);
    let systems: Vec<System> = ["a", "b", "c"]
        .iter()
        .zip(&nets)
        .map(|(name, net)| {
            let network = format!("--net={}", net.path());
            System::boot(&["nsenter", &network], &BOOTED_SCRIPT.replace("NAME", name))
        })
        .collect();
    let mut line = "./ringrift-p2p setup".to_owned();
    for system in &systems {
        system.copy_in("ringrift-p2p", PROGRAM);
        system.write("line", line.trim().trim_start_matches("sudo "));
        let done =
            poll_until(SCRIPT_TIMEOUT, || (system.has("done") || system.has("rc")).then_some(()));
        let output = system.read("output");
        assert!(done.is_some() && system.has("done"), "{output}{}", system.read("out"));
        if output.contains("setup --join") {
            line = join_command(&output);
        }
        eprintln!("{output}");
    }
    let last_output = systems[2].read("output");
    assert!(
        last_output
            .contains("The voters are a, b and c: the cluster survives the loss of one machine."),
        "{last_output}"
    );
    hub.set_cable(0, false);
    let survivors = &systems[1..];
    survivors.iter().for_each(|system| system.write("end", ""));
    for system in survivors {
        let rerun_output =
            poll_until(SCRIPT_TIMEOUT, || system.has("after").then(|| system.read("after")));
        let rerun_output = rerun_output.unwrap_or_else(|| panic!("{}", system.read("out")));
        assert!(
            rerun_output.starts_with("Already up to date.\nThe voters are a, b and c:"),
            "{rerun_output}"
        );
    }
}
