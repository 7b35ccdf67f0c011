//! The explanations behind `status --why`, checked against real faults.

use super::net::{LEASE, Net, SECOND, addr, id, voters};
use ringrift_client::api::Reasons;
use ringrift_p2p::internals::config::Config;
use ringrift_p2p::internals::telemetry::View;
use ringrift_proto::node::{Command, Input, Persisted, Status};

/// Starts five voters and waits until `v1` leads. The configuration also lists an observer,
/// followed by `extra`.
fn stable_cluster(extra: &str, seed: u64) -> Net {
    let mut net = Net::with_voters(config(extra), seed);
    assert_eq!(net.wait_for_leader(), 0, "v1 has the highest priority");
    net.run(SECOND * 5);
    net
}

fn config(extra: &str) -> Config {
    voters(&format!("  watcher: {{address: 10.0.0.9}}\n{extra}"))
}

fn reasons_of(net: &Net, index: usize) -> Reasons {
    View::new(&status(net, index), net.now).why()
}

fn status(net: &Net, index: usize) -> Status {
    net.node(index).status(net.now)
}

#[track_caller]
fn assert_mentions(explanation: Option<&String>, words: &[&str]) {
    let explanation = explanation.expect("the explanation is missing");
    for word in words {
        assert!(explanation.contains(word), "`{word}` is not in: {explanation}");
    }
}

/// Kills the highest-priority voter and restarts it after the failover. Returns the index of the
/// new process.
fn restart_top_voter(net: &mut Net) -> usize {
    let disk = net.processes[0].disk.clone();
    net.kill(0);
    net.run(LEASE * 3);
    assert_eq!(net.leaders(), [1]);
    let restarted = net.start("v1", addr("10.0.0.1:8770"), Some(disk));
    net.run(SECOND * 6);
    restarted
}

#[test]
fn follower_explains_why_leader_outranks_it() {
    let net = stable_cluster("", 1);
    let reasons = reasons_of(&net, 2);
    assert_eq!(reasons.no_leader, None);
    assert_mentions(
        reasons.not_leading.as_ref(),
        &["v1 is the leader", "rank 1 of 5", "v3 has rank 3", "configured order 1 versus 3"],
    );
    assert_eq!(reasons.no_preemption, None, "only the leader explains preemption");
    let leader = reasons_of(&net, 0);
    assert_eq!((leader.no_leader, leader.not_leading), (None, None));
    assert_mentions(leader.no_preemption.as_ref(), &["no reachable voter has a higher priority"]);
}

#[test]
fn no_quorum_names_missing_voters() {
    let mut net = stable_cluster("", 2);
    for victim in [0, 1, 2] {
        net.kill(victim);
    }
    net.run(SECOND * 60);
    let reasons = reasons_of(&net, 3);
    assert_mentions(
        reasons.no_leader.as_ref(),
        &["no quorum", "2 of 5", "v1, v2 and v3 have not responded for 1 min"],
    );
    assert_mentions(reasons.not_leading.as_ref(), &["there is no leader", "v1, v2 and v3"]);
}

#[test]
fn partitioned_leader_reports_no_quorum() {
    let mut net = stable_cluster("", 3);
    for other in 2..=5 {
        let (leader_addr, other_addr) =
            (addr("10.0.0.1:8770"), addr(&format!("10.0.0.{other}:8770")));
        net.cut.extend([(leader_addr, other_addr), (other_addr, leader_addr)]);
    }
    net.run(SECOND * 60);
    assert_mentions(reasons_of(&net, 0).no_leader.as_ref(), &["no quorum", "1 of 5"]);
    let history = status(&net, 0).election.history;
    let ended = history
        .iter()
        .find(|election| election.winner == Some(id("v1")))
        .and_then(|election| election.ended);
    assert_eq!(ended.map(|(_, cause)| cause.code), Some("lease_expired"));
}

#[test]
fn observer_explains_that_it_cannot_lead() {
    let mut net = stable_cluster("", 4);
    let watcher = net.start("watcher", addr("10.0.0.9:8770"), None);
    net.run(SECOND * 5);
    assert_mentions(
        reasons_of(&net, watcher).not_leading.as_ref(),
        &["not a voter", "only voters can lead"],
    );
}

#[test]
fn drained_voter_suggests_resume() {
    let mut net = stable_cluster("", 5);
    net.command(0, Command::Drain);
    net.run(SECOND * 5);
    assert_eq!(net.leaders(), [1]);
    assert_mentions(
        reasons_of(&net, 0).not_leading.as_ref(),
        &["v1 is drained", "ringrift-p2p resume"],
    );
    assert_mentions(
        reasons_of(&net, 1).no_preemption.as_ref(),
        &["no reachable voter has a higher priority"],
    );
}

#[test]
fn fully_drained_cluster_explains_missing_leader() {
    let mut net = stable_cluster("", 6);
    for voter in 1..5 {
        net.command(voter, Command::Drain);
    }
    net.run(SECOND * 5);
    net.command(0, Command::Drain);
    net.run(SECOND * 5);
    assert_mentions(
        reasons_of(&net, 0).no_preemption.as_ref(),
        &["drained", "until another voter is ready"],
    );
    net.kill(0);
    net.run(LEASE * 2);
    assert_mentions(
        reasons_of(&net, 3).no_leader.as_ref(),
        &["no reachable voter is eligible to lead", "drained: v2, v3", "resume` on v2"],
    );
}

#[test]
fn priority_never_is_explained() {
    let hosts = (1..=5).map(|n| {
        let never = if n == 5 { ", priority: never" } else { "" };
        format!("  v{n}: {{address: 10.0.0.{n}{never}}}\n")
    });
    let text = format!(
        "voters: [v1, v2, v3, v4, v5]\nelection: {{heartbeat_interval: 1s, lease: 4s, \
         peer_timeout: 10s}}\nhosts:\n{}",
        hosts.collect::<String>()
    );
    let mut net =
        Net::with_voters(ringrift_p2p::internals::config::parse(&text).unwrap().config, 7);
    net.wait_for_leader();
    assert_mentions(
        reasons_of(&net, 4).not_leading.as_ref(),
        &["v5 votes only", "priority: never"],
    );
}

#[test]
fn witnesses_are_not_told_to_resume() {
    let witnesses = (2..=5).map(|n| format!("  v{n}: {{address: 10.0.0.{n}, priority: never}}\n"));
    let text = format!(
        "voters: [v1, v2, v3, v4, v5]\nelection: {{heartbeat_interval: 1s, lease: 4s, \
         peer_timeout: 10s}}\nhosts:\n  v1: {{address: 10.0.0.1}}\n{}",
        witnesses.collect::<String>()
    );
    let mut net =
        Net::with_voters(ringrift_p2p::internals::config::parse(&text).unwrap().config, 7);
    net.wait_for_leader();
    net.kill(0);
    net.run(SECOND * 30);
    let reason = reasons_of(&net, 1).no_leader;
    assert_mentions(reason.as_ref(), &["never to lead: v2, v3", "unreachable: v1", "start v1"]);
    assert!(!reason.unwrap().contains("resume"));
}

#[test]
fn step_down_cooldown_is_explained() {
    let mut net = stable_cluster("", 8);
    net.command(0, Command::StepDown);
    net.run(SECOND * 5);
    assert_eq!(net.leaders(), [1]);
    assert_mentions(
        reasons_of(&net, 0).not_leading.as_ref(),
        &["v2 is the leader", "v1 ranks lower for now, but takes over in 10 min"],
    );
}

#[test]
fn preemption_time_is_predicted() {
    let mut net = stable_cluster("", 9);
    let restarted = restart_top_voter(&mut net);
    // v1 does not know that its exit was unclean, so only uptime and order count here.
    assert_mentions(
        reasons_of(&net, 1).no_preemption.as_ref(),
        &["v1 has a higher priority", "preempt_delay", "takes over in 5"],
    );
    // v1 learns the leader's plan from the response to its next probe of the leader.
    let predicted = (0..30).find_map(|_| {
        net.run(SECOND);
        status(&net, restarted).election.next_leader?.at
    });
    assert_mentions(
        reasons_of(&net, restarted).not_leading.as_ref(),
        &["v2 is the leader", "v1 has a higher priority and takes over in "],
    );
    let remaining = net.now.until(predicted.expect("v1 should predict when it takes over"));
    net.run(remaining - SECOND * 2);
    assert_eq!(net.leaders(), [1]);
    net.run(SECOND * 5);
    assert_eq!(net.leaders(), [restarted]);
}

#[test]
fn preemption_waits_for_consecutive_heartbeats() {
    let mut net = stable_cluster("", 10);
    let restarted = restart_top_voter(&mut net);
    net.run(SECOND * 50);
    // Drop three heartbeats.
    let link = (addr("10.0.0.2:8770"), addr("10.0.0.1:8770"));
    net.cut.insert(link);
    net.run(SECOND * 3);
    net.cut.remove(&link);
    net.run(SECOND * 2);
    let preemption = status(&net, 1).election.preemption.expect("v1 should be due to preempt");
    assert_eq!(preemption.candidate, id("v1"));
    net.run(SECOND * 120);
    assert_eq!(net.leaders(), [restarted], "v1 eventually takes over");
}

#[test]
fn preemption_rate_limit_is_explained() {
    let mut net = stable_cluster("", 11);
    let restarted = restart_top_voter(&mut net);
    net.run(SECOND * 80);
    assert_eq!(net.leaders(), [restarted]);
    let disk = net.processes[restarted].disk.clone();
    net.kill(restarted);
    net.run(LEASE * 3);
    net.start("v1", addr("10.0.0.1:8770"), Some(disk));
    net.run(SECOND * 80);
    assert_eq!(net.leaders(), [1]);
    assert_mentions(
        reasons_of(&net, 1).no_preemption.as_ref(),
        &["v1 has a higher priority", "preempt_min_interval", "takes over in 8 min"],
    );
}

#[test]
fn unresponsive_preemption_candidate_is_explained() {
    let mut net = stable_cluster("", 12);
    let restarted = restart_top_voter(&mut net);
    net.kill(restarted);
    let suspected = |net: &Net| {
        let no_preemption = reasons_of(net, 1).no_preemption.unwrap_or_default();
        no_preemption.contains("is not responding")
    };
    assert!(net.run_until(SECOND * 30, suspected).is_some(), "{:?}", reasons_of(&net, 1));
    let dead = |net: &Net| status(net, 1).election.preemption.is_none();
    assert!(
        net.run_until(SECOND * 60, dead).is_some(),
        "a dead voter is still a preemption candidate"
    );
}

#[test]
fn unwritable_store_is_explained() {
    let mut net = stable_cluster("", 13);
    let failed = Persisted { write_id: u64::MAX, succeeded: false };
    let now = net.now;
    net.processes[3].node.handle_input(now, Input::Persisted(failed));
    assert_mentions(reasons_of(&net, 3).not_leading.as_ref(), &["vote store of v4", "log"]);
}

#[test]
fn abstention_after_restart_is_explained() {
    let mut net = stable_cluster("", 14);
    let disk = net.processes[2].disk.clone();
    net.kill(2);
    // A heartbeat from the leader would end the abstention.
    net.kill(0);
    net.run(SECOND);
    let restarted = net.start("v3", addr("10.0.0.3:8770"), Some(disk));
    net.run(SECOND);
    assert_mentions(
        reasons_of(&net, restarted).not_leading.as_ref(),
        &["v3 has restarted", "can vote again in"],
    );
}

#[test]
fn voter_list_mismatch_is_explained() {
    let mut net = Net::new(config(""), 15);
    let mut other_config = voters("  watcher: {address: 10.0.0.9}\n");
    for n in 1..=2 {
        net.start(&format!("v{n}"), addr(&format!("10.0.0.{n}:8770")), None);
    }
    other_config.voters.pop();
    net.config = other_config;
    for n in 3..=4 {
        net.start(&format!("v{n}"), addr(&format!("10.0.0.{n}:8770")), None);
    }
    net.run(SECOND * 10);
    assert_mentions(reasons_of(&net, 0).no_leader.as_ref(), &["voter list differs", "v3, v4"]);
}

#[test]
fn latest_reply_of_each_voter_is_recorded() {
    let net = stable_cluster("", 16);
    let status = status(&net, 0);
    for voter in status.voters.iter().filter(|voter| !voter.is_self) {
        let (received_at, response) = voter.last_response.expect("the voter should have replied");
        assert_eq!(response.summary().code, "acknowledged", "{}", voter.id);
        assert!(net.now.since(received_at) <= SECOND * 2);
    }
    let follower = net.node(3).status(net.now);
    let leader = follower
        .voters
        .iter()
        .find(|voter| voter.id == id("v1"))
        .and_then(|voter| voter.last_response);
    assert_eq!(leader.map(|(_, response)| response.summary().code), Some("leads"));
}

#[test]
fn history_records_how_leadership_ended() {
    let mut net = stable_cluster("", 17);
    // A follower records whichever arrives first: `TimeoutNow`, or the release that follows it.
    net.is_ordered = true;
    net.command(0, Command::StepDown);
    net.run(SECOND * 5);
    let ended = |index: usize| {
        let history = status(&net, index).election.history;
        let first = history.iter().find(|election| election.winner == Some(id("v1"))).cloned();
        first.and_then(|election| election.ended).map(|(_, cause)| cause.code)
    };
    assert_eq!(ended(0), Some("step_down"), "as recorded by the leader");
    assert_eq!(ended(3), Some("handed_over"), "as recorded by a follower");
    let history = status(&net, 1).election.history;
    let won = history
        .iter()
        .find(|election| election.winner == Some(id("v2")))
        .expect("the election that v2 won");
    assert_eq!(won.cause.code, "handed_over");
    assert_eq!(won.votes.len(), 5);
}

#[test]
fn heartbeat_ends_abstention_after_restart() {
    let mut net = stable_cluster("", 18);
    for voter in [2, 3, 4] {
        let disk = net.processes[voter].disk.clone();
        net.kill(voter);
        let name = format!("v{}", voter + 1);
        net.start(&name, addr(&format!("10.0.0.{}:8770", voter + 1)), Some(disk));
    }
    net.run(SECOND * 2);
    assert_eq!(net.leaders(), [0]);
    net.command(0, Command::Transfer { to: id("v2") });
    net.run(SECOND);
    assert_eq!(net.leaders(), [1]);
}
