use ringrift_client::api::summary::Summary;

use super::*;
use crate::http::fixtures::info_of;
use crate::state::summary::LatestSummary;
use crate::telemetry::fixtures::{self, NOW, VOTERS, id};

const SECOND: Duration = Duration::from_secs(1);

/// The allowance of a [`Node`] in seconds.
const ALLOWANCE: u32 = 80;

/// One node, whose view of the cluster each test dictates.
struct Node {
    tracker: WorkTracker,
    info: NodeInfo,
    status: Status,
    now: Instant,
}

/// What a node that does not lead knows of the leader.
#[expect(clippy::large_enum_variant, reason = "a test has only a few of these")]
enum Situation {
    Summary(Option<WorkSummary>),
    NoSummary,
    NoLeader,
    NoQuorum,
}

impl Node {
    fn new() -> Self {
        let mut status = fixtures::leader();
        let info = info_of(&status);
        status.election.lease_length = SECOND * ALLOWANCE - allowance(&info.config, Duration::ZERO);
        for voter in &mut status.voters {
            voter.reports_leader = None;
        }
        let tracker = WorkTracker { updated_at: NOW, ..WorkTracker::default() };
        Self { tracker, info, status, now: NOW }
    }

    fn lead(&mut self, seconds: u32, work: &WorkStatus) -> WorkSummary {
        self.info.work.store(Arc::new(work.clone()));
        let mut summary = WorkSummary::default();
        for _ in 0..seconds {
            self.now = self.now + SECOND;
            summary = self.tracker.lead(View::new(&self.status, self.now), &self.info);
        }
        summary
    }

    fn follow(&mut self, seconds: u32, situation: &Situation) {
        for _ in 0..seconds {
            self.now = self.now + SECOND;
            let mut latest = LatestSummary::default();
            if let Situation::Summary(work) = situation {
                let leader_id = VOTERS[1].to_owned();
                let summary = Summary { leader_id, work: work.clone(), ..Summary::default() };
                latest.summary = Some((summary, self.now));
            }
            self.info.summary.store(latest);

            let mut view = View::new(&self.status, self.now);
            let has_leader = matches!(situation, Situation::Summary(_) | Situation::NoSummary);
            view.leader = has_leader.then(|| id(VOTERS[1]));
            view.quorum_ok = !matches!(situation, Situation::NoQuorum);
            self.tracker.follow(view, &self.info);
        }
    }

    /// Returns the length of the reported outage in seconds.
    fn outage(&self) -> Option<u64> {
        Some(self.info.summary.work_outage.load_full()?.length.as_secs())
    }
}

fn serving() -> WorkStatus {
    let command = Some("worker".to_owned());
    WorkStatus { configured: true, command, term: Some(7), is_ready: true, ..WorkStatus::default() }
}

fn hanging() -> WorkStatus {
    WorkStatus { check: WorkCheck::Failing("timed out".to_owned()), ..serving() }
}

/// Returns the summary of a node that has led with this work since it started.
fn led(seconds: u32, work: &WorkStatus) -> Situation {
    Situation::Summary(Some(Node::new().lead(seconds, work)))
}

#[test]
fn allowance_covers_each_step_of_a_handover() {
    for (settings, expected) in [
        ("", 79),
        ("hooks: {on_lose: [x], deadline: 100s}", 79),
        ("hooks: {on_gain: [x], deadline: 100s, grace: 20s}", 184),
        ("health: {command: [x], start_period: 1s}", 89),
        ("health: {command: [x], start_period: 10m, interval: 30s, rise: 3}", 709),
    ] {
        let config = crate::config::parse(&format!("voters: [a]\n{settings}\n")).unwrap().config;
        assert_eq!(allowance(&config, SECOND * 4), SECOND * expected, "{settings}");
    }
}

#[test]
fn only_evidence_resets_the_clock() {
    for work in [
        hanging(),
        WorkStatus { is_ready: false, ..serving() },
        WorkStatus { check: WorkCheck::Pending, ..serving() },
    ] {
        let mut node = Node::new();
        node.lead(ALLOWANCE, &work);
        assert_eq!(node.outage(), None);
        node.lead(1, &work);
        assert_eq!(node.outage(), Some(81));
        node.lead(1, &serving());
        node.lead(ALLOWANCE, &work);
        assert_eq!(node.outage(), None);
    }
}

#[test]
fn successful_exit_counts_as_served_unless_the_check_fails() {
    for (code, mut work, expected) in
        [(0, serving(), None), (0, hanging(), Some(100)), (1, serving(), Some(100))]
    {
        let mut node = Node::new();
        for _ in 0..4 {
            work.exits.record(node.now, code, Duration::ZERO, SECOND * 30);
            node.lead(25, &work);
        }
        assert_eq!(node.outage(), expected, "{work:?}");
    }
}

#[test]
fn new_leader_continues_the_outage() {
    let mut node = Node::new();
    node.follow(1, &led(60, &hanging()));
    node.follow(10, &Situation::NoLeader);
    node.lead(20, &hanging());
    assert_eq!(node.outage(), Some(90));
}

#[test]
fn leader_resets_a_longer_outage_only_if_it_has_served() {
    let mut node = Node::new();
    node.lead(90, &hanging());
    node.follow(1, &led(1, &hanging()));
    assert_eq!(node.outage(), Some(91));

    let mut leader = Node::new();
    leader.lead(1, &serving());
    node.follow(1, &Situation::Summary(Some(leader.lead(1, &hanging()))));
    assert_eq!(node.outage(), None);
}

#[test]
fn clock_pauses_without_a_quorum_or_evidence() {
    for situation in [Situation::NoQuorum, Situation::NoSummary, Situation::Summary(None)] {
        let mut node = Node::new();
        node.lead(90, &hanging());
        node.follow(600, &situation);
        assert_eq!(node.outage(), None);
        node.follow(1, &Situation::NoSummary);
        assert_eq!(node.outage(), None);
        node.lead(1, &hanging());
        assert_eq!(node.outage(), Some(91));
    }
}

#[test]
fn report_continues_through_an_election() {
    let mut node = Node::new();
    node.lead(90, &hanging());
    node.follow(1, &Situation::NoLeader);
    assert_eq!(node.outage(), Some(91));
    node.follow(3, &Situation::NoSummary);
    assert_eq!(node.outage(), Some(91));
    node.status.election.lease_length += SECOND * 60;
    node.lead(1, &hanging());
    assert_eq!(node.outage(), Some(92));
}

#[test]
fn elections_without_work_or_evidence_do_not_add_up() {
    for situation in
        [Situation::NoSummary, Situation::Summary(None), led(1, &WorkStatus::default())]
    {
        let mut node = Node::new();
        node.lead(1, &serving());
        for _ in 0..10 {
            node.follow(60, &situation);
            node.follow(11, &Situation::NoLeader);
        }
        assert_eq!(node.lead(1, &hanging()).unserved_seconds, Some(1.0));
    }
}

#[test]
fn node_that_misses_the_leader_of_the_others_counts_nothing() {
    let mut node = Node::new();
    node.lead(1, &serving());
    node.status = fixtures::leader();
    node.follow(600, &Situation::NoLeader);
    assert_eq!(node.outage(), None);
}

#[test]
fn wait_for_the_first_leader_counts_only_once_work_has_failed() {
    let mut node = Node::new();
    node.follow(600, &Situation::NoLeader);
    node.status.voters[1].priority.eligibility = Eligibility::WorkFailed;
    node.follow(90, &Situation::NoLeader);
    assert_eq!(node.outage(), Some(90));
}

#[test]
fn work_is_missing_if_half_of_the_possible_leaders_have_it() {
    let none = WorkSetup::default();
    let exec = WorkSetup { has_exec: true, ..none };
    let hook = WorkSetup { has_on_gain: true, ..none };
    let witness = WorkSetup { never_leads: true, ..exec };
    let address_only = WorkStatus { command: None, ..serving() };
    for (others, expected) in [
        ([exec, exec, none, none], WorkState::Serving),
        ([exec, exec, hook, hook], WorkState::Serving),
        ([exec, none, witness, witness], WorkState::Serving),
        ([exec, exec, none, witness], WorkState::Missing),
        ([hook, hook, hook, none], WorkState::Missing),
    ] {
        let mut predecessor = Node::new();
        for (voter, setup) in VOTERS[1..].iter().zip(others) {
            predecessor.tracker.record_report(id(voter), Some(setup));
        }

        // The new leader has not reached any voter itself.
        let mut node = Node::new();
        node.follow(1, &Situation::Summary(Some(predecessor.lead(1, &serving()))));
        assert_eq!(node.lead(1, &address_only).state, expected, "{others:?}");
    }
}

#[test]
fn successor_needs_the_main_part_and_whatever_half_of_the_voters_have() {
    let none = WorkSetup::default();
    let exec = WorkSetup { has_exec: true, ..none };
    let hook = WorkSetup { has_on_gain: true, ..none };
    let both = WorkSetup { has_on_gain: true, ..exec };
    // The last voter has not reported.
    for (own, others, equipped, lacking) in [
        (none, [exec, exec, none], vec![], vec![]),
        (none, [exec, exec, both], vec![1, 2, 3], vec![]),
        (hook, [exec, both, both], vec![2, 3], vec![1]),
        (exec, [none, hook, exec], vec![], vec![1, 2]),
        (both, [exec, exec, hook], vec![], vec![3]),
        (both, [exec, both, both], vec![], vec![1]),
    ] {
        let status = fixtures::leader();
        let reports = VOTERS[1..].iter().map(ToString::to_string).zip(others).collect();
        let succession = Coverage::new(&status, &reports, own).succession(status.node);
        let ids =
            |indices: Vec<usize>| indices.into_iter().map(|index| id(VOTERS[index])).collect();
        assert_eq!(succession.equipped, ids(equipped), "{own:?} {others:?}");
        assert_eq!(succession.lacking, ids(lacking), "{own:?} {others:?}");
    }
}

#[test]
fn leader_with_other_work_hands_over_to_the_required_work() {
    let hook = WorkSetup { has_on_gain: true, ..WorkSetup::default() };
    let exec = WorkSetup { has_exec: true, ..WorkSetup::default() };
    let status = fixtures::leader();
    let reports = VOTERS[1..].iter().map(|name| (name.to_string(), exec)).collect();
    let succession = Coverage::new(&status, &reports, hook).succession(status.node);
    assert_eq!(succession.equipped.len(), VOTERS.len() - 1);
}

#[test]
fn failure_is_an_outage_only_if_it_continues_a_crash_loop() {
    for (predecessor, is_repeated, run_time, code, expected) in [
        (Eligibility::Unhealthy, true, 30, 1, Some(91)),
        (Eligibility::Unhealthy, true, 30, 0, None),
        (Eligibility::Unhealthy, true, 60, 1, None),
        (Eligibility::Unhealthy, false, 30, 1, None),
        (Eligibility::Eligible, true, 30, 1, None),
    ] {
        let mut summary = Node::new().lead(1, &serving());
        let streak = summary.failures.streak.insert(Default::default());
        streak.node = VOTERS[1].to_owned();
        streak.is_repeated = is_repeated;
        streak.seconds = 60.0;
        streak.recovery_seconds = 60.0;

        let mut node = Node::new();
        node.follow(1, &Situation::Summary(Some(summary)));
        let voter = node.status.voters.iter_mut().find(|voter| voter.id == id(VOTERS[1]));
        voter.unwrap().priority.eligibility = predecessor;
        let mut work = serving();
        node.lead(run_time, &work);
        assert_eq!(node.outage(), None);

        work.exits.record(node.now, code, SECOND * run_time, Duration::ZERO);
        work.exits.run_started_at = Some(node.now);
        node.lead(1, &work);
        assert_eq!(node.outage(), expected, "{predecessor:?} {run_time} {code}");
        node.lead(59, &work);
        assert_eq!(node.outage(), None);
    }
}

/// A witness that shares the servers' file runs their check, and fails it.
#[test]
fn witness_does_not_outvote_a_last_resort() {
    for (eligibility, expected) in [(Eligibility::NeverLeads, 1), (Eligibility::Unhealthy, 0)] {
        let mut node = Node::new();
        node.status.voters.truncate(3);
        node.status.voters[2].priority.eligibility = eligibility;

        let leader_id = node.status.node.to_string();
        let mut summary = Summary { leader_id, ..Summary::default() };
        for (index, voter) in node.status.voters.iter().enumerate() {
            let faults = &mut summary.voters.entry(voter.id.to_string()).or_default().faults;
            faults.unhealthy = Some("its health check is failing".to_owned());
            faults.is_last_resort = index == 1;
        }
        let summary = Some((summary, node.status.taken_at));
        node.info.summary.store(LatestSummary { summary, ..LatestSummary::default() });

        node.lead(1, &serving());
        assert_eq!(node.info.summary.work_placement.load().last_resorts.len(), expected);
    }
}
