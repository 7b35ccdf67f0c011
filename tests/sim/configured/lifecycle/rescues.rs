//! The conditions under which a rescue is refused, waits or is aborted.

use ringrift_proto::node::{Command, Fact, Refused, Reply, RescueStatus, RescueWait};
use ringrift_wire::{Message, ReplicaHealth};

use super::deployment::{Deployment, File, Name};
use crate::configured::net::{MILLISECOND, SECOND, id};

const FIVE_VOTERS: [Name; 5] = ["a", "b", "c", "d", "e"];

/// Ends a rescue's wait for the lease before any of its other timeouts.
const SHORT_LEASE: &str = "election.lease: 1s\nelection.heartbeat_interval: 250ms\n\
                           election.peer_timeout: 20s\n";

fn bootstrapped(file: File, others: &[Name]) -> Deployment {
    let voters = file.voters.clone();
    let mut cluster = Deployment::new(file, 1, 1);
    cluster.bootstrap(&voters, others);
    cluster
}

fn with_short_lease(voters: &[Name], others: &[Name]) -> Deployment {
    bootstrapped(File { settings: SHORT_LEASE, ..File::listing(voters) }, others)
}

fn lose(cluster: &mut Deployment, names: &[Name]) {
    cluster.power_off(names);
    cluster.run(30);
}

/// Returns a cluster of three voters that has lost `a` and `b`.
fn without_quorum(others: &[Name]) -> Deployment {
    let mut cluster = Deployment::three_voters(others);
    lose(&mut cluster, &["a", "b"]);
    cluster
}

fn rescue(cluster: &mut Deployment, on: Name, lost: &[Name]) -> Reply {
    cluster.command(on, Command::Rescue { lost: lost.iter().map(|name| id(name)).collect() })
}

/// Starts a rescue, and returns the note in the reply.
#[track_caller]
fn start_rescue(cluster: &mut Deployment, on: Name, lost: &[Name]) -> String {
    match rescue(cluster, on, lost) {
        Reply::Done { note: Some(note), .. } => note,
        reply => panic!("{reply:?}"),
    }
}

#[track_caller]
fn assert_refused(cluster: &mut Deployment, on: Name, lost: &[Name], reason: Refused) {
    assert_eq!(rescue(cluster, on, lost), Reply::Refused(reason));
}

fn waits_for(cluster: &Deployment, name: Name) -> Option<RescueWait> {
    match cluster.status(name).rescue {
        Some(RescueStatus::InProgress(wait)) => Some(wait),
        _ => None,
    }
}

fn is_aborted(cluster: &Deployment, name: Name) -> bool {
    matches!(cluster.status(name).rescue, Some(RescueStatus::Aborted(_)))
}

fn is_listed_as_reachable(cluster: &Deployment, on: Name, member: Name) -> bool {
    cluster.status(on).member(id(member)).is_some_and(|member| member.health.is_reachable())
}

/// Starts a rescue on `c` that `w1` never confirms.
fn start_unconfirmed_rescue(cluster: &mut Deployment, lost: &[Name]) {
    cluster.net.drop_if =
        |sender, message| sender == id("w1") && matches!(message, Message::VoterSetReply(_));
    start_rescue(cluster, "c", lost);
    cluster.wait_until("the new voter set", |cluster| cluster.voter_set("c").len() == 1);
}

#[test]
fn rescue_is_refused_unless_a_cluster_has_lost_its_quorum() {
    let voters = ["a", "b", "c"];
    let mut cluster = Deployment::new(File::listing(&voters), 1, 1);
    cluster.start(&["c"]);
    assert_refused(&mut cluster, "c", &["a", "b"], Refused::NoCluster);

    let mut cluster = Deployment::three_voters(&[]);
    let leader = id(cluster.leaders()[0]);
    assert_refused(&mut cluster, "c", &[], Refused::HasLeader { leader });

    // Voters abstain for a while after a reboot.
    cluster.power_off(&voters);
    cluster.start(&["b", "c"]);
    cluster.run(2);
    assert_refused(&mut cluster, "c", &["a"], Refused::HasQuorum);
}

#[test]
fn witness_names_a_few_responsive_nodes_that_may_lead() {
    let file = File { witnesses: vec!["d", "e"], ..File::listing(&FIVE_VOTERS) };
    let mut cluster = bootstrapped(file, &["p", "q", "r", "x"]);
    let lost = ["a", "b", "c"];
    lose(&mut cluster, &lost);
    let candidates = "p or q or r".to_owned();
    assert_refused(&mut cluster, "e", &lost, Refused::WitnessCannotRescue { candidates });

    lose(&mut cluster, &["p", "q", "r", "x"]);
    let reply = rescue(&mut cluster, "e", &lost);
    let Reply::Refused(Refused::WitnessCannotRescue { candidates }) = reply else {
        panic!("{reply:?}");
    };
    assert!(candidates.contains("`ringrift-p2p voters`"), "{candidates}");
}

#[test]
fn neither_the_rescuer_nor_a_voter_that_can_vote_is_lost() {
    let mut cluster = without_quorum(&["s1", "s2"]);
    assert_refused(&mut cluster, "s1", &["a", "b", "s1"], Refused::NotLost { id: id("s1") });
    assert_refused(&mut cluster, "s1", &["a", "b", "c"], Refused::NotLost { id: id("c") });

    cluster.wipe(&["b"]);
    cluster.start(&["b"]);
    cluster.run(20);
    start_rescue(&mut cluster, "s1", &["a", "b", "s2"]);
}

#[test]
fn every_unresponsive_member_must_be_declared_lost() {
    let mut cluster = without_quorum(&["w1", "w2"]);
    lose(&mut cluster, &["w1"]);
    let names = "b,w1".to_owned();
    assert_refused(&mut cluster, "c", &["a"], Refused::OthersUnresponsive { names });
}

#[test]
fn removed_member_need_not_be_declared_lost() {
    let mut cluster = super::removals::with_removed_dead_member("w1");
    lose(&mut cluster, &["a", "b"]);
    start_rescue(&mut cluster, "c", &["a", "b"]);
}

#[test]
fn node_with_a_failed_disk_cannot_rescue() {
    let mut cluster = without_quorum(&[]);
    cluster.report("c", Fact::StoreChecked { problem: Some("the disk has failed".to_owned()) });
    assert_refused(&mut cluster, "c", &["a", "b"], Refused::CannotRescue);
}

#[test]
fn reply_says_what_becomes_of_the_work() {
    for (rescuer, has_work, is_stopped, expected) in [
        ("c", true, true, "stays stopped"),
        ("c", true, false, "will then start"),
        ("s1", false, false, "a later leader"),
        ("c", false, false, ""),
    ] {
        let mut cluster = Deployment::new(File::listing(&["a", "b", "c"]), 1, 1);
        cluster.net.has_work = has_work;
        cluster.bootstrap(&["a", "b", "c"], &["s1"]);
        if is_stopped {
            cluster.stop_work();
        }
        lose(&mut cluster, &["a", "b"]);

        let note = start_rescue(&mut cluster, rescuer, &["a", "b"]);
        assert!(note.contains(expected), "{note}");
        assert_eq!(note.contains("work"), !expected.is_empty(), "{note}");
    }
}

#[test]
fn rescuer_waits_out_the_lease_and_keeps_the_target_size() {
    let mut cluster = with_short_lease(&["a", "b", "c"], &[]);
    lose(&mut cluster, &["a", "b"]);
    start_rescue(&mut cluster, "c", &["a", "b"]);
    cluster.net.run(MILLISECOND * 1_500);
    assert!(matches!(waits_for(&cluster, "c"), Some(RescueWait::Lease(_))));
    assert_eq!(cluster.voter_set("c").len(), 3);

    // It waits neither for the lock tables of the lost voters nor for its own.
    cluster.run(1);
    assert_eq!(cluster.leaders(), ["c"]);
    assert_eq!(cluster.status("c").rescue, None);
    assert_eq!(cluster.voter_set("c").target_size, 3);
}

#[test]
fn rescue_does_not_wait_until_the_lost_voters_are_declared_dead() {
    let mut cluster = with_short_lease(&["a", "b", "c"], &[]);
    cluster.power_off(&["a", "b"]);
    cluster.net.run(MILLISECOND * 1_200);
    start_rescue(&mut cluster, "c", &["a", "b"]);
    cluster.net.run(MILLISECOND * 2_300);
    assert_eq!(cluster.leaders(), ["c"]);
    assert!(is_listed_as_reachable(&cluster, "c", "a"));
}

#[test]
fn returning_voter_aborts_the_rescue_but_gets_no_vote_during_the_wait() {
    let mut cluster = Deployment::three_voters(&[]);
    cluster.partition(&["a"]);
    lose(&mut cluster, &["b"]);
    start_rescue(&mut cluster, "c", &["a", "b"]);
    cluster.net.cut.clear();
    cluster.run(8);
    assert!(is_aborted(&cluster, "c"));
    assert!(cluster.leaders().is_empty());

    cluster.wait_for_leader();
    cluster.run(1);
    assert_eq!(cluster.voters(), ["a", "b", "c"]);
    assert_eq!(cluster.status("c").rescue, None);
}

#[test]
fn reason_for_an_abort_is_shown_until_the_next_rescue() {
    let mut cluster = without_quorum(&["w1"]);
    start_rescue(&mut cluster, "c", &["a", "b"]);
    lose(&mut cluster, &["w1"]);
    assert!(is_aborted(&cluster, "c"));

    start_rescue(&mut cluster, "c", &["a", "b", "w1"]);
    assert!(!is_aborted(&cluster, "c"));
}

#[test]
fn newer_voter_set_of_a_survivor_aborts_the_rescue() {
    let mut cluster = Deployment::three_voters(&["w1"]);
    cluster.power_off(&["c"]);
    cluster.stop_work();
    lose(&mut cluster, &["a", "b"]);

    // The first request goes unanswered.
    cluster.net.drop_if = |_, message| matches!(message, Message::VoterSetReply(_));
    cluster.start(&["c"]);
    cluster.run(30);
    start_rescue(&mut cluster, "c", &["a", "b"]);
    cluster.run(2);
    assert_eq!(cluster.voter_set("c").work_stop, None);

    cluster.net.drop_if = |_, _| false;
    cluster.run(3);
    assert!(is_aborted(&cluster, "c"));
    assert!(cluster.voter_set("c").work_stop.is_some());
}

/// Returns a cluster in which only `d` and `e` are left, and `e` has missed a grant in a term that is
/// a month ahead of the clock.
fn with_outdated_survivor() -> Deployment {
    let mut cluster = with_short_lease(&FIVE_VOTERS, &[]);
    cluster.power_off(&FIVE_VOTERS);
    for name in ["a", "b", "c", "d"] {
        let (_, record) = &mut cluster.data.get_mut(name).unwrap().votes;
        record.as_mut().unwrap().term += 30 * 86_400;
    }
    cluster.start(&["a", "b", "c", "d"]);
    cluster.acquire("missed");
    lose(&mut cluster, &["a", "b", "c"]);
    cluster
}

#[test]
fn rescuer_waits_for_the_lock_table_of_a_survivor_and_exceeds_its_term() {
    let mut cluster = with_outdated_survivor();
    let missed_term = cluster.voter_set("d").id.term;
    cluster.net.drop_if = |sender, message| sender == id("d") && !message.kind().is_gossip();
    cluster.start(&["e"]);
    cluster.run(10);
    start_rescue(&mut cluster, "e", &["a", "b", "c"]);
    cluster.run(3);
    assert_eq!(waits_for(&cluster, "e"), Some(RescueWait::Tables(vec![id("d")])));

    cluster.net.drop_if = |sender, message| {
        sender == id("d")
            && !message.kind().is_gossip()
            && !matches!(message, Message::TableSync(_) | Message::Reachability(_))
    };
    cluster.wait_until("the new voter set", |cluster| cluster.voter_set("e").len() == 1);
    assert!(cluster.voter_set("e").id.term > missed_term);
    cluster.power_off(&["e"]);
    assert_eq!(cluster.data["e"].table.table.grants().count(), 1);
}

#[test]
fn rescue_is_aborted_if_the_lock_table_does_not_reach_the_disk() {
    let mut cluster = with_short_lease(&["a", "b", "c"], &[]);
    lose(&mut cluster, &["a", "b"]);
    cluster.net.conditions.write_latency = SECOND * 15;
    start_rescue(&mut cluster, "c", &["a", "b"]);
    cluster.run(10);
    assert_eq!(waits_for(&cluster, "c"), Some(RescueWait::Disk));
    cluster.run(4);
    assert!(is_aborted(&cluster, "c"));
    assert_eq!(cluster.voter_set("c").len(), 3);

    cluster.run(30);
    cluster.power_off(&["c"]);
    assert_ne!(cluster.data["c"].table.health, ReplicaHealth::Rescued);
}

#[test]
fn rescuer_leads_as_soon_as_every_responsive_node_has_the_new_set() {
    let mut cluster = without_quorum(&["w1", "w2"]);
    // Being declared lost does not excuse a node that responds.
    start_unconfirmed_rescue(&mut cluster, &["a", "b", "w1"]);
    cluster.run(2);
    cluster.net.voter_set_requests.clear();
    cluster.run(10);
    assert_eq!(waits_for(&cluster, "c"), Some(RescueWait::Adoption(id("w1"))));
    assert!(!cluster.net.voter_set_requests.contains(&cluster.address("w2")));
    assert!(cluster.leaders().is_empty());
    assert_eq!(cluster.status("c").term, cluster.voter_set("c").id.term, "c has campaigned");

    cluster.net.drop_if = |_, _| false;
    cluster.net.conditions.write_latency = MILLISECOND * 100;
    let deadline = cluster.net.now + SECOND * 5;
    while waits_for(&cluster, "c").is_some() && cluster.net.now < deadline {
        cluster.net.run(MILLISECOND * 10);
    }
    assert!(cluster.leaders().is_empty(), "the wait was reported during the election");
    cluster.net.run(MILLISECOND * 400);
    assert_eq!(cluster.leaders(), ["c"]);
}

#[test]
fn rescuer_waits_for_a_silent_node_until_it_is_declared_dead() {
    let mut cluster = without_quorum(&["w1"]);
    start_unconfirmed_rescue(&mut cluster, &["a", "b"]);
    cluster.power_off(&["w1"]);
    cluster.wait_for_leader();
    assert!(!is_listed_as_reachable(&cluster, "c", "w1"));
}
