//! Tests of campaign timing, input validation, bootstrap and voter changes.

use core::time::Duration;
use ringrift_wire::{
    Beacon, Heartbeat, Message, NodeId, PreVote, PreVoteResult, Priority, Refusal, Release,
    Verdict, VoterSet, VoterSetId, VoterSetReply, VoterSetRequest,
};
use std::collections::BTreeSet;
use std::sync::Arc;

use super::auto_lease::{HEARTBEAT, LeaseCause, LeaseRange};
use super::record::{Restored, RestoredPromise, VoteRecord};
use super::refused::Progress;
use super::safety::Output::Send;
use super::test_network::{LEASE, STORE, TestNetwork, id, params, setup, voter_set};
use super::{
    Command, Election, Event, Input, LossCause, Output, Params, PeerHealth, Refused, Reply,
    VoteOutcome, VoterChange, limits,
};
use crate::setup::{Peer, Setup};
use crate::time::Instant;

pub(super) const NOW: Instant = Instant::from_nanos(100_000_000_000);
/// The process nonce of every peer that a test impersonates.
const NONCE: u64 = 7;

fn record() -> VoteRecord {
    VoteRecord {
        term: 9,
        voters: Arc::new(voter_set(&["a", "b", "c"].map(id))),
        ..VoteRecord::new(Duration::from_secs(4))
    }
}

/// Returns voter `b` of three, with an existing record. `a` outranks it and `c` does not.
pub(super) fn second_priority_voter() -> Election {
    voter(Some(record()))
}

fn voter(record: Option<VoteRecord>) -> Election {
    let promise = RestoredPromise::Exact(None);
    let restored = Restored { store: STORE, record, promise, may_release: true };
    start_node(setup(id("b"), 2, &test_params()), restored)
}

fn test_params() -> Params {
    params(Duration::from_secs(1), Duration::from_secs(4), &["a", "b", "c"])
}

fn start_node(setup: Setup, restored: Restored) -> Election {
    Election::new(setup, test_params(), Duration::from_secs(2), restored, NOW)
}

fn pre_votes_sent(node: &mut Election) -> usize {
    let outputs = core::iter::from_fn(|| node.poll_output());
    outputs
        .filter(|output| matches!(output, Output::Core(Send { message: Message::PreVote(_), .. })))
        .count()
}

#[test]
fn waits_for_higher_priority_voter_unless_gone() {
    let mut node = second_priority_voter();
    node.handle(NOW, Input::PeerHealth { voter: id("a"), health: PeerHealth::Alive });
    assert_eq!(pre_votes_sent(&mut node), 0, "the higher-priority voter goes first");
    node.handle(NOW, Input::PeerHealth { voter: id("a"), health: PeerHealth::Gone(NOW) });
    assert_eq!(pre_votes_sent(&mut node), 2);
}

/// A retransmitted request must not emit `VoteGranted` again, which would look like a double vote.
#[test]
fn repeated_vote_is_reported_once() {
    let mut net = TestNetwork::new(&["a", "b", "c"], |_| {});
    net.drop_if = |_, _, message| matches!(message, Message::VoteReply(_));
    net.run(LEASE * 4);
    let votes = net.events.iter().filter_map(|(_, voter, event)| match event {
        Event::VoteGranted { term, .. } => Some((*voter, *term)),
        _ => None,
    });
    let votes: Vec<_> = votes.collect();
    let requests =
        net.sent.iter().filter(|(.., sent)| matches!(sent, Message::VoteRequest(_))).count();
    assert!(!votes.is_empty() && requests > votes.len(), "{requests} requests, {votes:?}");
    assert_eq!(votes.iter().collect::<BTreeSet<_>>().len(), votes.len(), "{votes:?}");
}

/// A stalled node must not campaign on its stale view: a higher-priority voter may have been
/// leading all along.
#[test]
fn stalled_voter_waits_for_contact_before_campaigning() {
    let mut node = second_priority_voter();
    node.on_loop_stall(NOW);
    node.handle(NOW, Input::PeerHealth { voter: id("a"), health: PeerHealth::Gone(NOW) });
    assert_eq!(pre_votes_sent(&mut node), 0);
    node.handle(NOW, Input::RoundTrip { voter: id("c"), took: Duration::from_millis(1) });
    assert_eq!(pre_votes_sent(&mut node), 2);
}

#[test]
fn ignores_beacon_with_implausible_lease() {
    let mut node = second_priority_voter();
    let mut deliver = |lease_ms| {
        let beacon = Beacon {
            leader: id("a"),
            nonce: NONCE,
            term: 9,
            heartbeat_id: 1,
            age_ms: 1,
            lease_ms,
            set: voter_set_id(),
        };
        node.handle(NOW, Input::Beacon { from: id("c"), asked_at: NOW, beacon: &beacon });
        node.leader(NOW)
    };
    assert_eq!(deliver(u32::MAX), None);
    assert_eq!(deliver(40_000), Some(id("a")));
}

fn voter_set_id() -> VoterSetId {
    record().voters.id
}

/// Delivers a heartbeat from `a`.
fn deliver_heartbeat(node: &mut Election, set: VoterSetId, term: u64, lease_ms: u32) {
    let heartbeat = Heartbeat { set, term, request_id: 1, lease_ms, voters: None };
    node.receive(NOW, id("a"), NONCE, &Message::Heartbeat(heartbeat));
}

/// A leader pushed to the highest acceptable term must still be followed.
#[test]
fn ignores_implausible_term() {
    let highest = limits::highest_term(1_000);
    for (term, is_accepted) in [(highest, true), (highest + 1, false), (u64::MAX, false)] {
        let mut node = second_priority_voter();
        deliver_heartbeat(&mut node, voter_set_id(), term, 4_000);
        assert_eq!(node.leader(NOW).is_some(), is_accepted, "{term}");
        let written = node.cx.safety.record().term;
        assert_eq!(written, if is_accepted { term } else { 9 });

        let mut node = second_priority_voter();
        let (leader, nonce, request_id) = (id("a"), NONCE, 1);
        let beacon = Beacon {
            leader,
            nonce,
            term,
            heartbeat_id: request_id,
            age_ms: 1,
            lease_ms: 4_000,
            set: voter_set_id(),
        };
        node.handle(NOW, Input::Beacon { from: id("c"), asked_at: NOW, beacon: &beacon });
        assert_eq!(node.leader(NOW).is_some(), is_accepted, "{term}");
    }
}

/// A refusal must carry the released term, so that the leader can move past it. Otherwise a forged
/// `Release` would lock the leader out permanently.
#[test]
fn refusal_reports_released_term() {
    let (mut node, set) = (second_priority_voter(), voter_set_id());
    let release = Release { set, nonce: NONCE, term: 5_000, dead: false };
    node.receive(NOW, id("a"), NONCE, &Message::Release(release));
    while node.poll_output().is_some() {}
    deliver_heartbeat(&mut node, set, 10, 4_000);
    let refusal = core::iter::from_fn(|| node.poll_output()).find_map(|output| match output {
        Output::Core(Send { message: Message::HeartbeatReply(reply), .. }) => Some(reply),
        _ => None,
    });
    let refusal = refusal.expect("the heartbeat should get a reply");
    assert_eq!((refusal.verdict, refusal.term), (Verdict::Refused(Refusal::Term), 5_000));
    deliver_heartbeat(&mut node, set, 5_001, 4_000);
    assert_eq!(node.leader(NOW), Some(id("a")), "a higher term is accepted");
}

/// An abstaining voter or an observer cannot win, so it must not report that an election has
/// started.
#[test]
fn trigger_is_refused_by_abstaining_voter_and_observer() {
    let unknown_promise = RestoredPromise::Unknown { last_possible: NOW };
    for (record, code) in [(Some(record()), "ABSTAINING"), (None, "NOT_A_VOTER")] {
        let is_voter = record.is_some();
        let setup = second_priority_voter().cx.setup;
        let restored =
            Restored { store: STORE, record, promise: unknown_promise, may_release: false };
        let mut node = start_node(setup, restored);
        for voter in ["a", "c"] {
            node.handle(NOW, Input::PeerHealth { voter: id(voter), health: PeerHealth::Alive });
        }
        node.command(NOW, 1, Command::Trigger);
        let reply = core::iter::from_fn(|| node.poll_output()).find_map(|output| match output {
            Output::Reply { reply, .. } => Some(reply),
            _ => None,
        });
        let outcome = match reply {
            Some(Reply::Refused(why)) => (why.code(), Duration::ZERO),
            Some(Reply::TryLater { why, after }) => (why.code(), after),
            _ => panic!("{reply:?}"),
        };
        let after = if is_voter { Duration::from_secs(4) } else { Duration::ZERO };
        assert_eq!(outcome, (code, after));
    }
}

/// Returns the response of `b` to a pre-vote from the lower-priority `c`, which has voter set
/// `set`.
fn pre_vote_result(set: VoterSetId) -> PreVoteResult {
    let mut node = second_priority_voter();
    for voter in ["a", "c"] {
        node.handle(NOW, Input::RoundTrip { voter: id(voter), took: Duration::from_millis(1) });
    }
    let priority = Priority { order: 9, ..node.cx.own_priority(NOW) };
    let request = PreVote { set, request_id: 77, term: 9, priority };
    node.receive(NOW, id("c"), NONCE, &Message::PreVote(request));
    let outputs = core::iter::from_fn(|| node.poll_output());
    let reply = outputs.filter_map(|output| match output {
        Output::Core(Send { message: Message::PreVoteReply(reply), .. }) => Some(reply.result),
        _ => None,
    });
    reply.last().unwrap()
}

/// A voter with an older set could not win the election itself.
#[test]
fn voter_with_older_set_does_not_outrank_candidate() {
    let own = voter_set_id();
    assert!(matches!(pre_vote_result(own), PreVoteResult::Outranked(_)));
    let newer = VoterSetId { version: own.version + 1, ..own };
    assert!(matches!(pre_vote_result(newer), PreVoteResult::WouldGrant { .. }));
    assert_eq!(pre_vote_result(VoterSetId::default()), PreVoteResult::Rejected(Refusal::VoterSet));
}

// ---- Bootstrap ----------------------------------------------------------------------------------

/// Starts the fresh bootstrap node `a`, and delivers a reply with the given store ID from each peer
/// in `replies`. `None` means that the peer stays silent.
fn bootstrap(replies: [(&str, Option<u64>); 2]) -> Election {
    bootstrap_with(second_priority_voter().cx.setup, replies)
}

fn bootstrap_with(setup: Setup, replies: [(&str, Option<u64>); 2]) -> Election {
    let setup = Setup { id: id("a"), ..setup };
    let promise = RestoredPromise::Exact(None);
    let restored = Restored { store: 7, record: None, promise, may_release: false };
    let mut node = start_node(setup, restored);
    let seed = seed_of(&mut node);
    let requests: Vec<(NodeId, u64)> = core::iter::from_fn(|| node.poll_output())
        .filter_map(|output| match output {
            Output::Core(Send { to, message: Message::VoterSetRequest(body) }) => {
                Some((to, body.request_id))
            }
            _ => None,
        })
        .collect();
    for (name, store) in replies {
        let Some(store) = store else { continue };
        let request_id = requests.iter().find(|(to, _)| *to == id(name)).unwrap().1;
        let reply = VoterSetReply { request_id, store, configured_voters_hash: seed, voters: None };
        node.receive(NOW, id(name), NONCE, &Message::VoterSetReply(reply));
    }
    node
}

/// Returns the node's seed hash, by sending it a voter set request.
fn seed_of(node: &mut Election) -> u64 {
    let request = VoterSetRequest { set: VoterSetId::default(), request_id: 1 };
    node.receive(NOW, id("x"), NONCE, &Message::VoterSetRequest(request));
    let outputs: Vec<Output> = core::iter::from_fn(|| node.poll_output()).collect();
    let seed = outputs.iter().find_map(|output| match output {
        Output::Core(Send { message: Message::VoterSetReply(body), .. }) => {
            Some(body.configured_voters_hash)
        }
        _ => None,
    });
    // Put the outputs back for the caller.
    outputs.into_iter().for_each(|output| node.cx.out.push(output));
    seed.unwrap()
}

#[test]
fn bootstraps_once_all_seed_voters_reply() {
    let alone = bootstrap([("b", Some(1)), ("c", None)]);
    assert!(alone.cx.safety.voters().is_empty());
    assert_eq!(alone.bootstrap_status().unwrap().unresponsive, [id("c")]);
    let complete = bootstrap([("b", Some(1)), ("c", Some(2))]);
    let voters = complete.cx.safety.voters();
    let stores: Vec<(NodeId, u64)> =
        voters.voters().iter().map(|voter| (voter.id, voter.store)).collect();
    assert_eq!(stores, [(id("a"), 7), (id("b"), 1), (id("c"), 2)]);
    assert_eq!(voters.id.term, 1_000, "terms begin at the Unix time");
}

/// All three seed voters are fresh, but the cluster may live on among other hosts.
#[test]
fn bootstrap_waits_for_non_seed_hosts() {
    let mut setup = second_priority_voter().cx.setup;
    setup.peers.push(Peer { id: id("d"), address: None });
    let mut node = bootstrap_with(setup, [("b", Some(1)), ("c", Some(2))]);
    assert!(node.cx.safety.voters().is_empty());
    node.handle(NOW + Duration::from_secs(3), Input::Timeout);
    assert_eq!(node.cx.safety.voters().len(), 3, "the wait for d has timed out");
}

#[test]
fn bootstrap_queries_many_hosts_without_losing_replies() {
    let mut setup = second_priority_voter().cx.setup;
    setup.peers.extend((0..200).map(|n| Peer { id: id(&format!("n{n}")), address: None }));
    let mut node = bootstrap_with(setup, [("b", Some(1)), ("c", Some(2))]);
    assert_eq!(node.bootstrap_status().unwrap().unresponsive, []);
    let mut queried = BTreeSet::new();
    for millis in (0..3_000).step_by(10) {
        node.handle(NOW + Duration::from_millis(millis), Input::Timeout);
        while let Some(output) = node.poll_output() {
            if let Output::Core(Send { to, message: Message::VoterSetRequest(_) }) = output {
                queried.insert(to);
            }
        }
    }
    assert!(
        queried.len() >= 202 - 48,
        "every host not covered by the first round (48 of 202) must be queried, got {}",
        queried.len()
    );
}

#[test]
fn start_without_rejects_reachable_voters_and_majorities() {
    let start_without = |node: &mut Election, missing: &str| {
        let missing = missing.split(',').map(id).collect();
        node.command(NOW, 5, Command::StartWithout { missing });
        core::iter::from_fn(|| node.poll_output())
            .find_map(|output| match output {
                Output::Reply { reply, .. } => Some(reply),
                _ => None,
            })
            .unwrap()
    };
    let mut node = bootstrap([("b", Some(1)), ("c", None)]);
    assert!(matches!(start_without(&mut node, "b"), Reply::Refused(Refused::NotMissing { .. })));
    assert!(matches!(start_without(&mut node, "a"), Reply::NotBootstrapNode { .. }));
    assert!(matches!(start_without(&mut node, "c"), Reply::Done { .. }));
    assert_eq!((node.cx.safety.voters().len(), node.cx.safety.voters().target_size), (2, 3));
    // A majority must remain, or three mutually partitioned nodes could bootstrap three clusters.
    let mut alone = bootstrap([("b", None), ("c", None)]);
    assert!(matches!(start_without(&mut alone, "b,c"), Reply::Refused(Refused::TooFewLeft)));
    assert!(alone.cx.safety.voters().is_empty());
}

#[test]
fn fresh_node_adopts_existing_voter_set() {
    let mut node = bootstrap([("b", Some(1)), ("c", None)]);
    node.handle(NOW + LEASE, Input::Timeout);
    let request_id = core::iter::from_fn(|| node.poll_output()).find_map(|output| match output {
        Output::Core(Send { to, message: Message::VoterSetRequest(body) }) if to == id("c") => {
            Some(body.request_id)
        }
        _ => None,
    });
    let reply = |request_id| VoterSetReply {
        request_id,
        store: 2,
        configured_voters_hash: 0,
        voters: Some(record().voters),
    };
    let mut deliver = |request_id| {
        node.receive(NOW, id("c"), NONCE, &Message::VoterSetReply(reply(request_id)));
        node.cx.safety.voters().len()
    };
    assert_eq!(deliver(0), 0, "an unsolicited reply is ignored");
    assert_eq!(deliver(request_id.unwrap()), 3);
    assert!(!node.cx.safety.is_voter(), "its store ID is not in the voter set");
}

// ---- Voter changes ------------------------------------------------------------------------------

/// Sends a voter change to `leader` and waits for the reply.
fn change(net: &mut TestNetwork, leader: &str, change: VoterChange) -> Reply {
    let command_id = net.replies.len() as u64 + 1_000;
    let command = Command::ChangeVoters { change, address: None, if_version: None };
    net.with(id(leader), |node, now| node.command(now, command_id, command));
    net.wait_for("a reply", |net| {
        net.replies.iter().any(|(_, _, reply_id, _)| *reply_id == command_id)
    });
    net.reply(command_id).clone()
}

fn voters_of(net: &TestNetwork, name: &str) -> String {
    let names: Vec<String> =
        net.nodes[&id(name)].cx.safety.voters().ids().map(|id| id.to_string()).collect();
    names.concat()
}

#[test]
fn voter_changes_are_fast_and_keep_leader() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    net.start("d");
    let (term, started_at) = (net.term(), net.now);
    assert!(matches!(change(&mut net, "a", VoterChange::Add(id("d"))), Reply::Done { .. }));
    assert!(
        net.now.since(started_at) < Duration::from_millis(30),
        "{:?}",
        net.now.since(started_at)
    );
    assert!(matches!(change(&mut net, "a", VoterChange::Remove(id("c"))), Reply::Done { .. }));
    let replace_b_with_c = VoterChange::Replace { old: id("b"), new: id("c") };
    assert!(matches!(change(&mut net, "a", replace_b_with_c), Reply::Done { .. }));
    net.run(LEASE);
    for name in ["a", "c", "d"] {
        assert_eq!(voters_of(&net, name), "acd", "{name}");
    }
    assert_eq!((net.leader(), net.term()), (Some(id("a")), term));
    assert!(
        matches!(change(&mut net, "a", replace_b_with_c), Reply::Done { .. }),
        "the change is idempotent"
    );
}

#[test]
fn unresponsive_node_is_not_added() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    let refused = change(&mut net, "a", VoterChange::Add(id("d")));
    assert!(matches!(refused, Reply::Refused(Refused::Unresponsive { .. })), "{refused:?}");
    let replace_dead = VoterChange::Replace { old: id("c"), new: id("d") };
    net.kill("c");
    assert!(matches!(
        change(&mut net, "a", replace_dead),
        Reply::Refused(Refused::Unresponsive { progress: Progress::Nothing, .. })
    ));
    assert_eq!(voters_of(&net, "a"), "abc");
}

#[test]
fn aborted_replacement_reports_the_removal() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c", "e", "f"], |_| {});
    net.start("d");
    net.kill("c");
    let replacement = VoterChange::Replace { old: id("c"), new: id("d") };
    let command = Command::ChangeVoters { change: replacement, address: None, if_version: None };
    net.with(id("a"), |node, now| node.command(now, 1, command));
    net.wait_for("the removal", |net| voters_of(net, "a") == "abef");
    net.kill("d");

    net.wait_for("the reply", |net| !net.replies.is_empty());
    let refusal = Refused::Unresponsive { id: id("d"), progress: Progress::Removed(id("c")) };
    assert!(!refusal.to_string().contains("nothing has changed"), "{refusal}");
    assert_eq!(net.reply(1), &Reply::Refused(refusal));
    assert_eq!(voters_of(&net, "a"), "abef");
}

/// Replacing a dead voter starts by removing it. The published set names its replacement.
#[test]
fn next_leader_finishes_replacement() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c", "e", "f"], |_| {});
    net.start("d");
    net.kill("c");
    let replacement = VoterChange::Replace { old: id("c"), new: id("d") };
    let command = Command::ChangeVoters { change: replacement, address: None, if_version: None };
    net.with(id("a"), |node, now| node.command(now, 1, command));
    net.wait_for("the removal", |net| voters_of(net, "b") == "abef");
    net.kill("a");
    net.wait_for("the addition", |net| voters_of(net, "b") == "abdef");
}

#[test]
fn successor_removes_departing_leader() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c", "d"], |_| {});
    assert!(matches!(change(&mut net, "a", VoterChange::Remove(id("a"))), Reply::Done { .. }));
    net.wait_for("the removal", |net| voters_of(net, "b") == "bcd");
    net.run(LEASE);
    assert_eq!(net.leader(), Some(id("b")));
}

fn refusal_code(reply: &Reply) -> Option<&'static str> {
    if let Reply::Refused(why) = reply { Some(why.code()) } else { None }
}

#[test]
fn full_set_replaces_a_follower_but_not_the_leader() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c", "d", "e", "f", "g", "h", "i"], |_| {});
    net.start("j");
    let term = net.term();

    let reply = change(&mut net, "a", VoterChange::Replace { old: id("a"), new: id("j") });
    assert_eq!(refusal_code(&reply), Some("TOO_MANY"));
    let reply = change(&mut net, "a", VoterChange::Replace { old: id("i"), new: id("j") });
    assert_eq!(refusal_code(&reply), None);

    net.run(LEASE);
    assert_eq!(voters_of(&net, "b"), "abcdefghj");
    assert_eq!((net.leader(), net.term()), (Some(id("a")), term));
}

/// Returns the servers `a` and `b` with the witness `w`. `a` leads, and `d` is running.
fn two_servers_and_a_witness() -> TestNetwork {
    let mut net = TestNetwork::with_leader(&["a", "b", "w"], |params| {
        params.static_ranks.get_mut(&id("w")).unwrap().never_leads = true;
        // The second voter of a set may first hear of it with the next regular heartbeat.
        params.election_timeout = LEASE;
    });
    net.start("d");
    net
}

#[test]
fn leader_without_a_successor_is_not_removed() {
    for is_lost in [true, false] {
        let mut net = two_servers_and_a_witness();
        if is_lost {
            net.kill("b");
        } else {
            net.with(id("b"), |node, now| node.command(now, 1, Command::Drain));
        }
        net.run(LEASE);

        let reply = change(&mut net, "a", VoterChange::Remove(id("a")));
        assert_eq!(refusal_code(&reply), Some("NO_TARGET"));
        assert_eq!(refusal_code(&change(&mut net, "a", VoterChange::Remove(id("b")))), None);
        assert_eq!(refusal_code(&change(&mut net, "a", VoterChange::Remove(id("w")))), None);

        let reply = change(&mut net, "a", VoterChange::Replace { old: id("a"), new: id("w") });
        assert_eq!(refusal_code(&reply), Some("NO_TARGET"));
        let reply = change(&mut net, "a", VoterChange::Replace { old: id("a"), new: id("d") });
        assert_eq!(refusal_code(&reply), None);
        net.wait_for("the removal", |net| voters_of(net, "d") == "d");
    }
}

#[test]
fn only_an_operator_cancels_the_removal_of_the_leader() {
    let mut net = two_servers_and_a_witness();
    let term = net.term();
    net.drop_if = |_, to, _| to == id("b");
    assert_eq!(refusal_code(&change(&mut net, "a", VoterChange::Remove(id("a")))), None);
    net.kill("b");
    net.run(LEASE);

    let replacement = VoterChange::Replace { old: id("b"), new: id("d") };
    let reply = change(&mut net, "a", replacement);
    assert_eq!(reply, Reply::Refused(Refused::RemovalPending { leader: id("a") }));
    for automatic in [replacement, VoterChange::Add(id("a"))] {
        net.with(id("a"), |node, now| assert!(!node.start_automatic_voter_change(now, automatic)));
    }

    assert_eq!(refusal_code(&change(&mut net, "a", VoterChange::Add(id("a")))), None);
    let voters = net.nodes[&id("w")].cx.safety.voters();
    assert_eq!((voters.next, voters.target_size), (None, 3));
    assert_eq!(refusal_code(&change(&mut net, "a", replacement)), None);
    assert_eq!(voters_of(&net, "a"), "adw");
    assert_eq!((net.leader(), net.term()), (Some(id("a")), term));
}

/// A superseded leader must report the loss, or its work would keep running alongside the next
/// leader's.
#[test]
fn superseded_leader_reports_loss() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    net.with(id("a"), |node, now| {
        let mut newer = VoterSet::clone(node.cx.safety.voters());
        newer.id.term += 5;
        node.cx.safety.learn(&newer.into());
        node.handle(now, Input::Timeout);
    });
    let is_superseded = |(_, _, event): &(_, _, Event)| {
        matches!(event, Event::LeadershipLost { cause: LossCause::Superseded, .. })
    };
    assert_eq!(net.events.iter().filter(|event| is_superseded(event)).count(), 1);
}

#[test]
fn voter_with_lost_disk_is_readmitted() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    net.kill("c");
    net.start_with_store("c", 2);
    let readmit_c = VoterChange::Replace { old: id("c"), new: id("c") };
    assert!(matches!(change(&mut net, "a", readmit_c), Reply::Done { .. }));
    let store = net.nodes[&id("c")].cx.safety.store_id();
    assert!(store != 1 && net.nodes[&id("a")].cx.safety.voters().contains_store(id("c"), store));
}

/// Drains the outputs, and returns the recipient, process nonce and term of each `Release`.
fn releases(node: &mut Election) -> Vec<(NodeId, u64, u64)> {
    let outputs = core::iter::from_fn(|| node.poll_output());
    let as_release = |output| match output {
        Output::Core(Send { to, message: Message::Release(body) }) => {
            Some((to, body.nonce, body.term))
        }
        _ => None,
    };
    outputs.filter_map(as_release).collect()
}

/// A restarted voter sends a `Release` on behalf of its dead predecessor. When all voters start
/// together, most miss that message and would wait out their promise to the dead process.
#[test]
fn crash_release_is_resent_on_first_contact() {
    let mut node = voter(Some(VoteRecord { voted_for: Some(id("b")), nonce: 1, ..record() }));
    let [a, c] = ["a", "c"].map(id);
    assert_eq!(releases(&mut node), [(a, 1, 9), (c, 1, 9)]);
    let round_trip = |voter| Input::RoundTrip { voter, took: Duration::from_millis(1) };
    node.handle(NOW, round_trip(a));
    assert_eq!(releases(&mut node), [(a, 1, 9)]);
    node.handle(NOW, round_trip(a));
    assert_eq!(releases(&mut node), [], "resent only once");
    let request = Message::VoterSetRequest(VoterSetRequest { set: voter_set_id(), request_id: 1 });
    node.receive(NOW, c, NONCE, &request);
    assert_eq!(releases(&mut node), [(c, 1, 9)]);
}

#[test]
fn possibly_live_predecessor_is_not_released() {
    let setup = second_priority_voter().cx.setup;
    let record = Some(VoteRecord { voted_for: Some(id("b")), nonce: 1, ..record() });
    let promise = RestoredPromise::Exact(None);
    let mut node =
        start_node(setup, Restored { store: STORE, record, promise, may_release: false });
    node.handle(NOW, Input::RoundTrip { voter: id("a"), took: Duration::from_millis(1) });
    assert_eq!(releases(&mut node), []);
}

#[test]
fn history_records_cause_duration_and_votes() {
    let mut net = TestNetwork::with_leader(&["a", "b", "c"], |_| {});
    net.kill("a");
    net.run(LEASE * 2);
    let [election, ..] = &net.nodes[&id("b")].status(net.now).history[..] else {
        panic!("the history is empty")
    };
    assert_eq!((election.winner, election.cause.code), (Some(id("b")), "leader_suspected"));
    assert!(election.took > LEASE / 2 && election.took < LEASE * 2, "{:?}", election.took);
    let votes = ["a", "b", "c"].map(|name| election.votes[&id(name)]);
    assert_eq!(votes, [VoteOutcome::NoResponse, VoteOutcome::Granted, VoteOutcome::Granted]);
}

/// Elects a leader among three voters at `address`, with an automatic lease unless `configure` sets
/// another.
fn cluster_at(address: &str, configure: impl FnOnce(&mut Params)) -> TestNetwork {
    let mut net = TestNetwork::new(&["a", "b", "c"], |params| {
        params.heartbeat_interval = HEARTBEAT;
        params.lease = LeaseRange::auto(HEARTBEAT);
        params.max_lease = Duration::from_secs(11);
        configure(params);
    });
    net.restart_at(address.parse().unwrap());
    net.wait_for("a leader", |net| net.leader().is_some());
    net.run(Duration::from_secs(5));
    net
}

fn with_work_grace(params: &mut Params) {
    params.lease = params.lease.conservative(HEARTBEAT);
    params.work_grace = Duration::from_secs(1);
}

#[test]
fn max_lease_requires_tailscale_and_either_work_or_a_setting() {
    let with_setting = |params: &mut Params| params.long_lease_on_tailscale = true;
    let lease = |address, configure: fn(&mut Params)| {
        let net = cluster_at(address, configure);
        let statuses = net.nodes.values().map(|node| node.status(net.now));
        let mut leases: Vec<_> =
            statuses.map(|status| (status.lease_length.as_millis(), status.lease_cause)).collect();
        leases.dedup();
        leases
    };
    for address in ["100.64.0.1:8770", "[fd7a:115c:a1e0::1]:8770"] {
        assert_eq!(lease(address, with_work_grace), [(11_000, Some(LeaseCause::Tailscale))]);
        assert_eq!(lease(address, |_| {}), [(700, None)]);
        assert_eq!(lease(address, with_setting), [(10_000, Some(LeaseCause::Tailscale))]);
    }
    assert_eq!(lease("10.0.0.1:8770", with_setting), [(700, None)]);
    assert_eq!(lease("10.0.0.1:8770", with_work_grace), [(3_800, None)]);
    let fixed = |params: &mut Params| {
        with_work_grace(params);
        params.lease = LeaseRange::fixed(Duration::from_secs(4));
    };
    assert_eq!(lease("100.64.0.1:8770", fixed), [(4_000, None)]);
}

#[test]
fn leader_with_work_survives_first_tailscale_outage() {
    for (address, survives) in [("100.64.0.1:8770", true), ("10.0.0.1:8770", false)] {
        let mut net = cluster_at(address, with_work_grace);
        let before = (net.leader(), net.term());
        net.drop_if = |_, _, _| true;
        net.run(Duration::from_millis(8_500));
        net.drop_if = |_, _, _| false;
        net.run(Duration::from_secs(15));
        assert_eq!((net.leader(), net.term()) == before, survives, "{address}");
    }
}
