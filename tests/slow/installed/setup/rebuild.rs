//! `setup` on a first machine that has been reinstalled while its cluster keeps running.

use core::time::Duration;
use serde_json::Value;
use std::fs;
use std::path::Path;

use super::machine::{Machine, stop};
use super::{CONFIG, PROGRAM, require_tools};
use support::bridge::bridged_hosts;
use support::process::Process;
use support::releases::previous_binary;
use support::wait_for;

const SURVIVES_ONE_FAILURE: &str = "survives 1 more failure";

const JOB: &str = "ringrift-p2p once -w 30s --within 20h invoices -- echo has-run";

fn status(machine: &Machine) -> Value {
    serde_json::from_str(&machine.run_ok("curl -sf localhost:8770/status")).unwrap()
}

/// Returns the leader and its term.
fn leadership(machine: &Machine) -> (String, u64) {
    let status = status(machine);
    (status["leader_id"].as_str().unwrap().to_owned(), status["term"].as_u64().unwrap())
}

fn install_key(machine: &Machine, key: &str) {
    fs::write(machine.shared_path("keys"), key).unwrap();
    machine.run_ok("install -D -m 600 keys /etc/ringrift/keys");
}

/// Forms a cluster that runs `binary`, and rebuilds its first machine with the current one.
fn cluster_survives_a_rebuild(binary: &Path) {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    let [a, b, c] = [0, 1, 2].map(|index| Machine::new(["a", "b", "c"][index], &nets[index]));
    for machine in [&a, &b, &c] {
        fs::copy(binary, machine.shared_path("ringrift-p2p")).unwrap();
    }
    let mut node_a = a.set_up("--new-cluster");
    let key = a.run_ok("cat /etc/ringrift/keys");
    // A fixed lease keeps a busy test machine from causing an election.
    a.run_ok(&format!("sed -i 's/failback: false/&, lease: 5s/' {CONFIG}"));
    a.restart(&mut node_a);
    a.wait_leader("a");
    let _nodes = [&b, &c].map(|machine| machine.set_up(&a.join_option()));
    b.wait_output("ringrift-p2p voters", SURVIVES_ONE_FAILURE);
    assert!(b.run_ok(JOB).contains("has-run"));
    let hold = b.command("ringrift-p2p lock --ttl 5m db -- sh -c 'touch held; exec sleep 600'");
    let mut holder = Process::start(hold, &b.shared_path(""), "holder");
    wait_for("the lock", || b.shared_path("held").exists().then_some(()));

    stop(&mut node_a);
    let a = Machine::new("a", &nets[0]);
    let leader = wait_for("another leader", || {
        let (has_leader, name) = b.run("ringrift-p2p leader");
        (has_leader && name != "a\n").then_some(name)
    });
    let before = leadership(&b);
    let assert_undisturbed = |machine: &Machine| {
        assert_eq!(leadership(machine), before);
        let lock = machine.command("ringrift-p2p lock -n db -- true").output().unwrap();
        assert_eq!(lock.status.code(), Some(75), "{lock:?}\n{}", holder.log());
        assert!(!machine.run_ok(JOB).contains("has-run"));
    };

    let refused = a.command("./ringrift-p2p setup").output().unwrap();
    assert_eq!(refused.status.code(), Some(75), "{refused:?}");
    install_key(&a, &key);
    a.assert_refused("./ringrift-p2p setup", "from 10.99.0.");

    let mut node_a = a.set_up("--new-cluster");
    a.wait_output("curl -s localhost:8770/status", "other_cluster");
    assert_eq!(leadership(&a).0, "a");
    assert_undisturbed(&b);
    assert_undisturbed(&c);
    if binary == Path::new(PROGRAM) {
        // Only the rebuilt machine has evidence. To the others, it is a voter that is down.
        a.wait_output("curl -s localhost:8770/status", "on a rebuilt machine");
        b.wait_output("curl -s localhost:8770/status", "voters_missing");
        assert!(!b.run_ok("curl -s localhost:8770/status").contains("on a rebuilt machine"));
    }

    // A join needs the release of the inviting node.
    fs::copy(binary, a.shared_path("joiner")).unwrap();
    let join = format!("./joiner setup {}", b.join_option());

    // Neither the shared key nor a removal that keeps the data is a way around the purge.
    a.assert_refused(&join, "--remove --purge");
    stop(&mut node_a);
    a.run_ok("./ringrift-p2p setup --remove");
    a.assert_refused(&join, "/var/lib/ringrift-p2p/a");
    a.run_ok("./ringrift-p2p setup --remove --purge");
    let _node_a = a.start(&a.run_ok(&join));
    a.wait_leader(&leader);
    b.wait_output("ringrift-p2p voters", SURVIVES_ONE_FAILURE);
    assert_undisturbed(&a);
    assert!(holder.wait_timeout(Duration::ZERO).is_none(), "{}", holder.log());
}

#[test]
fn current_peers_keep_their_leader_holder_and_history() {
    cluster_survives_a_rebuild(Path::new(PROGRAM));
}

#[test]
fn peers_of_the_previous_release_keep_their_leader_holder_and_history() {
    cluster_survives_a_rebuild(&previous_binary());
}

#[test]
fn both_kinds_of_join_inherit_the_unique_name() {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    let [a, b, c] = [0, 1, 2].map(|index| Machine::new(["a", "b", "c"][index], &nets[index]));
    let key = a.run_ok("./ringrift-p2p keygen");
    install_key(&a, &key);
    let _node_a = a.set_up("--new-cluster");
    let name = status(&a)["cluster"].clone();
    assert_ne!(name, "ringrift");
    assert!(a.run_ok("./ringrift-p2p setup --new-cluster").starts_with("Already up to date"));

    for machine in [&b, &c] {
        install_key(machine, &key);
    }
    let _node_b = b.set_up(&a.join_option());
    let run = "./ringrift-p2p run --node c --join 10.99.0.1 --key-file /etc/ringrift/keys";
    let _node_c = Process::start(c.command(run), &c.shared_path(""), "node");
    for machine in [&b, &c] {
        machine.wait_leader("a");
        assert_eq!(status(machine)["cluster"], name);
    }
}

#[test]
fn only_voter_rejoins_with_its_data() {
    require_tools();
    let (_hub, nets) = bridged_hosts(2);
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let mut node_a = a.set_up("--new-cluster");
    let _node_b = b.set_up(&a.join_option());
    assert!(a.run_ok(JOB).contains("has-run"));
    stop(&mut node_a);
    a.run_ok("./ringrift-p2p setup --remove");
    let _node_a = a.set_up(&b.join_option());
    assert!(!a.run_ok(JOB).contains("has-run"));
}

#[test]
fn kept_data_is_accepted_only_by_its_own_cluster() {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    let [a, b, c] = [0, 1, 2].map(|index| Machine::new(["a", "b", "c"][index], &nets[index]));
    let node_a = a.set_up("--new-cluster");
    let [node_b, mut node_c] = [&b, &c].map(|machine| machine.set_up(&a.join_option()));
    c.wait_output("ringrift-p2p voters", SURVIVES_ONE_FAILURE);

    stop(&mut node_c);
    c.run_ok("./ringrift-p2p setup --remove");
    c.run_ok(&format!("./ringrift-p2p setup --dry-run {}", a.join_option()));
    c.write("mine.yaml", "voters: [x, y, z]\nhosts: {c: 10.99.0.3}");
    c.assert_refused("./ringrift-p2p setup --config mine.yaml", "/var/lib/ringrift-p2p/c");

    // The new cluster has the same founder, and therefore the same ID.
    for mut node in [node_a, node_b] {
        stop(&mut node);
    }
    a.run_ok("./ringrift-p2p setup --remove --purge");
    let _node_a = a.set_up("--new-cluster");
    let join = a.join_option();
    c.assert_refused(&format!("./ringrift-p2p setup {join}"), "/var/lib/ringrift-p2p/c");
    c.run_ok("rm -r /var/lib/ringrift-p2p/c");
    let _node_c = c.set_up(&join);
}
