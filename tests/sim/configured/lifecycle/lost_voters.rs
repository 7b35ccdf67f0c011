//! How a rescued cluster finds its lost voters, which know none of its members.

use ringrift_proto::election::VoterChange;
use ringrift_proto::node::{Command, Reply};
use ringrift_wire::Message;

use super::deployment::{Deployment, File, Name};
use super::removals::datagrams_in_a_minute;
use crate::configured::net::{SECOND, addr, id};

const VOTERS: [Name; 3] = ["a", "b", "c"];

/// Returns a cluster from `setup` that has lost all its voters, and that its standby `d` has rescued.
fn rescued_by_a_standby() -> Deployment {
    let mut cluster = Deployment::new(File::from_setup(&VOTERS), 1, 1);
    cluster.bootstrap(&VOTERS, &["d"]);
    // From now on, only `node.json` names `b` and `c`.
    cluster.restart(&["d"]);
    cluster.wait_for_leader();
    cluster.lose_quorum_and_rescue("d");
    cluster
}

fn remove(cluster: &mut Deployment, names: &[Name]) {
    for name in names {
        cluster.change_voters(VoterChange::Remove(id(name)));
    }
}

/// Starts the machines, which must join without electing a leader of their own.
#[track_caller]
fn assert_found(cluster: &mut Deployment, returning: &[Name]) {
    let leader = cluster.wait_for_leader();
    cluster.start(returning);
    assert_eq!(cluster.wait_for_leader(), leader);
}

#[test]
fn removed_voters_are_found_with_or_without_the_first_machine() {
    for returning in [["a", "b"], ["b", "c"]] {
        for restarts in [false, true] {
            let mut cluster = rescued_by_a_standby();
            remove(&mut cluster, &VOTERS);
            if restarts {
                cluster.restart_after_days(14);
            }
            cluster.run(40);
            assert_found(&mut cluster, &returning);
        }
    }
}

#[test]
fn lost_voters_are_found_after_they_have_dropped_out_of_the_members() {
    let mut cluster = rescued_by_a_standby();
    cluster.net.now = cluster.net.now + SECOND * 86_400 * 2;
    cluster.run(600);
    assert!(cluster.status("d").member(id("b")).is_none());
    assert_found(&mut cluster, &["b", "c"]);
}

#[test]
fn successor_of_the_rescuer_finds_the_removed_voters_in_its_file() {
    let mut cluster = Deployment::three_voters(&[]);
    cluster.lose_quorum_and_rescue("c");
    remove(&mut cluster, &["a", "b"]);
    cluster.replace("c", "d");
    cluster.wipe(&["c"]);
    // An updated list of voters, because the original ones would be probed anyway.
    cluster.file.add_hosts(&["d"]);
    cluster.file.voters = vec!["d"];
    cluster.restart(&["d"]);
    assert_eq!(datagrams_in_a_minute(&mut cluster, "c"), 0);

    cluster.file = File::listing(&VOTERS);
    assert_found(&mut cluster, &["a", "b"]);
}

#[test]
fn lost_standby_is_probed_after_its_removal_but_a_listed_worker_is_not() {
    let mut file = File::listing(&VOTERS);
    file.add_hosts(&["s1", "s2", "w1"]);
    let mut cluster = Deployment::new(file, 1, 1);
    cluster.bootstrap(&VOTERS, &["s1", "s2", "w1"]);
    cluster.power_off(&["s1", "w1"]);
    cluster.lose_quorum_and_rescue("c");
    remove(&mut cluster, &["s1", "w1"]);

    cluster.power_off(&["c"]);
    assert_eq!(cluster.data["c"].removals.len(), 5, "two removals, and marks for a, b and s1");
    cluster.start(&["c"]);
    assert_ne!(datagrams_in_a_minute(&mut cluster, "s1"), 0);
    assert_eq!(datagrams_in_a_minute(&mut cluster, "w1"), 0);
}

#[test]
fn probes_end_once_a_removed_voter_has_rejoined() {
    let mut cluster = rescued_by_a_standby();
    remove(&mut cluster, &VOTERS);
    cluster.restart(&["d"]);
    cluster.wait_for_leader();
    assert_found(&mut cluster, &["a", "b"]);
    cluster.run(20);

    cluster.power_off(&["a", "b"]);
    assert_eq!(datagrams_in_a_minute(&mut cluster, "a"), 0);
    assert_eq!(datagrams_in_a_minute(&mut cluster, "b"), 0);
    assert_ne!(datagrams_in_a_minute(&mut cluster, "c"), 0);
}

#[test]
fn probes_continue_if_a_voter_disappears_again_with_its_previous_set() {
    let mut cluster = rescued_by_a_standby();
    remove(&mut cluster, &VOTERS);
    cluster.net.drop_if =
        |sender, message| sender == id("d") && matches!(message, Message::VoterSetReply(_));
    cluster.start(&["b"]);
    cluster.run(20);
    assert_eq!(cluster.voter_set("b").len(), 3);

    cluster.power_off(&["b"]);
    assert_ne!(datagrams_in_a_minute(&mut cluster, "b"), 0);
}

#[test]
fn node_that_was_off_learns_that_a_lost_voter_was_found() {
    let mut cluster = Deployment::new(File::from_setup(&VOTERS), 1, 1);
    cluster.bootstrap(&VOTERS, &["d", "w1"]);
    cluster.lose_quorum_and_rescue("d");
    cluster.power_off(&["w1"]);
    // The rescuer's process would promote `b` again.
    cluster.restart(&["d"]);
    assert_found(&mut cluster, &["b"]);
    cluster.run(20);

    cluster.power_off(&["b", "d"]);
    cluster.start(&["d", "w1"]);
    assert_eq!(datagrams_in_a_minute(&mut cluster, "b"), 0);
    assert_ne!(datagrams_in_a_minute(&mut cluster, "c"), 0);
}

#[test]
fn probes_end_without_the_entry_in_the_seeds() {
    let mut cluster = rescued_by_a_standby();
    remove(&mut cluster, &VOTERS);
    cluster.net.seeds.get_mut(&id("d")).unwrap().remove("b");
    cluster.restart(&["d"]);
    assert_eq!(datagrams_in_a_minute(&mut cluster, "b"), 0);
}

#[test]
fn sought_voter_is_not_listed_and_does_not_block_the_next_rescue() {
    let mut cluster = rescued_by_a_standby();
    cluster.file.add_hosts(&["d"]);
    cluster.start(&["e"]);
    cluster.change_voters(VoterChange::Add(id("e")));
    cluster.restart(&["d", "e"]);
    assert_ne!(datagrams_in_a_minute(&mut cluster, "b"), 0);
    assert!(cluster.status("d").member(id("b")).is_none());

    cluster.power_off(&["e"]);
    cluster.run(30);
    let reply = cluster.command("d", Command::Rescue { lost: vec![id("a"), id("e")] });
    assert!(matches!(reply, Reply::Done { .. }), "{reply:?}");
}

#[test]
fn rebuilt_voters_at_new_addresses_are_promoted_and_lose_their_marks() {
    let mut cluster = rescued_by_a_standby();
    cluster.restart(&["d"]);
    cluster.run(30);

    cluster.net.seeds.insert(id("b"), [("d".to_owned(), cluster.address("d"))].into());
    cluster.net.seeds.insert(id("c"), [("d".to_owned(), cluster.address("d"))].into());
    // In a large cluster, the leader may take minutes to ask a standby for its set.
    cluster.net.drop_if =
        |sender, message| sender != id("d") && matches!(message, Message::VoterSetReply(_));
    let rebuilt = cluster.net.start("b", addr("10.0.2.2:8770"), None);
    cluster.net.start("c", addr("10.0.2.3:8770"), None);
    cluster.run(20);
    assert_eq!(cluster.voter_set("d").len(), 3);

    cluster.run(10);
    cluster.net.kill(rebuilt);
    remove(&mut cluster, &["b"]);
    cluster.restart(&["d"]);
    assert_eq!(datagrams_in_a_minute(&mut cluster, "b"), 0);
}
