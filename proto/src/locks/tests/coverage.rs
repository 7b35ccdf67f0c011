//! Which runs cover an invocation, when the nodes' [`Coverage`] queries a real lock manager.

use ringrift_wire::{JobKey, Run};
use std::collections::BTreeMap;

use super::*;
use crate::rng::Rng;

/// The Unix time at which the leader's clock is zero.
const EPOCH_MS: u64 = 1_800_000_000_000;

/// The time of the first slot, on the leader's clock.
const START_MS: u64 = 1_000_000;

const WINDOW_MS: u64 = 30_000;

/// An invocation of `once`. Times are in milliseconds since the first slot.
#[derive(Clone, Copy, Debug)]
struct Once {
    node: &'static str,
    user: &'static str,
    at_ms: u64,
    slot_ms: Option<u64>,
    command: u64,
    /// Whether `--within 30s` is given, which leaves the decision to the leader's window.
    has_within: bool,
    outcome: Outcome,
    exit_status: u8,
}

fn by_hand(node: &'static str, seconds: u64) -> Once {
    Once {
        node,
        user: "root",
        at_ms: seconds * 1_000 + 500,
        slot_ms: None,
        command: 0,
        has_within: false,
        outcome: Outcome::Finished,
        exit_status: 0,
    }
}

fn scheduled(node: &'static str, seconds: u64) -> Once {
    Once { slot_ms: Some(0), ..by_hand(node, seconds) }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Ran { token: u64 },
    Skipped { run: Box<Run>, is_from_slot: bool },
}

struct Cluster {
    leader: Leader,
    nodes: BTreeMap<&'static str, Coverage>,
}

impl Cluster {
    fn new() -> Self {
        Self { leader: Leader::new(), nodes: BTreeMap::new() }
    }

    fn job_call(&self, once: Once) -> JobCall {
        let user = once.user.parse().unwrap();
        let due_ms = EPOCH_MS + START_MS + once.at_ms;
        let slot_ms = once.slot_ms.map(|slot_ms| EPOCH_MS + START_MS + slot_ms);
        JobCall {
            job: JobKey { lock: self.leader.lock, user },
            invocation: Invocation { user, due_ms, within_ms: 30_000, force: false, retry: true },
            invoked_at: Instant::ZERO + from_millis(START_MS + once.at_ms),
            slot_ms: if once.has_within { None } else { slot_ms },
            command_digest: Some(once.command),
            distinct_commands: !once.has_within,
        }
    }

    /// Sends the queries of one request, none of which waits. Returns the last step.
    fn request(&mut self, once: Once, attempt: u64) -> NextStep {
        let call = self.job_call(once);
        self.leader.advance(self.leader.cx.now.until(call.invoked_at));
        let waited = self.leader.cx.now.since(call.invoked_at);

        let mut query = call.first_query();
        loop {
            let waited_ms = millis_u64(waited + query.lead);
            let job = Some(query.invocation);
            let op = LockOp::Acquire { ttl: AUTO_TTL, rank: 0, waited_ms, wait_ms: 0, job };
            let result = self.leader.call(once.node, attempt, op);
            match self.nodes.entry(once.node).or_default().on_result(&call, query, result) {
                NextStep::Ask(next) => query = next,
                step => return step,
            }
        }
    }

    fn end(&mut self, once: Once, attempt: u64) {
        let exit_status = Some(once.exit_status);
        let report = Some(Report { outcome: once.outcome, exit_status, duration_ms: 0 });
        self.leader.call(once.node, attempt, LockOp::Release { report });
    }

    fn invoke(&mut self, once: Once) -> Verdict {
        let attempt = self.leader.next_id + 1_000;
        match self.request(once, attempt) {
            NextStep::Answer(LockResult::Granted { token, .. }) => {
                self.end(once, attempt);
                Verdict::Ran { token }
            }
            NextStep::Answer(LockResult::Done { run: Some(run), .. }) => {
                Verdict::Skipped { run, is_from_slot: false }
            }
            NextStep::AnswerFromSlot(LockResult::Done { run: Some(run), .. }) => {
                Verdict::Skipped { run, is_from_slot: true }
            }
            step => panic!("{once:?}: {step:?}"),
        }
    }

    fn runs(&mut self, once: Once) -> bool {
        matches!(self.invoke(once), Verdict::Ran { .. })
    }
}

/// Returns which of these invocations run.
fn runs<const N: usize>(invocations: [Once; N]) -> [bool; N] {
    let mut cluster = Cluster::new();
    invocations.map(|once| cluster.runs(once))
}

#[test]
fn slot_runs_once_however_late() {
    let mut cluster = Cluster::new();
    assert!(cluster.runs(scheduled("a", 40)));
    for (node, seconds, expected) in [("b", 60, false), ("c", 71, true), ("d", 80_000, true)] {
        let Verdict::Skipped { is_from_slot, .. } = cluster.invoke(scheduled(node, seconds)) else {
            panic!("{node} has run the job again");
        };
        assert_eq!(is_from_slot, expected, "{node}");
    }
    assert!(cluster.runs(Once { slot_ms: Some(86_400_000), ..scheduled("d", 86_400) }));
}

#[test]
fn only_the_slots_success_covers_a_late_invocation() {
    let late = scheduled("b", 45);
    for first in [
        by_hand("a", 1),
        Once { slot_ms: Some(1_000), ..scheduled("a", 1) },
        Once { exit_status: 1, ..scheduled("a", 1) },
        Once { has_within: true, ..scheduled("a", 1) },
    ] {
        assert_eq!(runs([first, late]), [true, true], "{first:?}");
    }
    assert_eq!(runs([scheduled("a", 1), Once { user: "ann", ..late }]), [true, true]);
    assert_eq!(runs([scheduled("a", 1), Once { has_within: true, ..late }]), [true, true]);
}

#[test]
fn run_after_a_failure_has_no_slot() {
    let failed = Once { exit_status: 1, ..scheduled("a", 1) };
    assert_eq!(runs([failed, scheduled("b", 45), scheduled("c", 90)]), [true; 3]);
}

#[test]
fn retry_of_an_interrupted_run_keeps_the_slot() {
    let interrupted = Once { outcome: Outcome::Interrupted, ..scheduled("a", 1) };
    assert_eq!(runs([interrupted, scheduled("b", 45), scheduled("c", 90)]), [true, true, false]);
}

#[test]
fn second_call_of_a_script_runs_if_the_leader_or_the_node_remembers_the_first() {
    for (has_failover, has_restart) in [(false, false), (true, false), (false, true)] {
        let mut cluster = Cluster::new();
        assert!(cluster.runs(scheduled("a", 0)) && !cluster.runs(scheduled("b", 8)));
        if has_failover {
            cluster.leader.reelect();
        }
        if has_restart {
            cluster.nodes.clear();
        }
        assert!(cluster.runs(scheduled("b", 50)), "{has_failover} {has_restart}");
    }
}

#[test]
fn simultaneous_calls_of_a_late_machine_are_all_covered() {
    let calls = [scheduled("a", 0), scheduled("b", 40), scheduled("b", 42), scheduled("b", 43)];
    assert_eq!(runs(calls), [true, false, false, true]);
}

#[test]
fn another_command_runs_only_beside_this_machines_own_run() {
    let first = by_hand("a", 0);
    let other = Once { command: 1, ..by_hand("a", 0) };
    assert_eq!(runs([first, other]), [true, true]);
    assert_eq!(runs([first, Once { node: "b", ..other }]), [true, false]);
    assert_eq!(runs([first, Once { user: "ann", ..other }]), [true, false]);
    assert_eq!(runs([first, Once { has_within: true, ..other }]), [true, false]);
}

#[test]
fn repeated_command_gets_the_status_of_its_own_run() {
    let mut cluster = Cluster::new();
    let failing = Once { exit_status: 3, ..by_hand("a", 0) };
    assert!(cluster.runs(failing) && cluster.runs(Once { command: 1, ..by_hand("a", 1) }));

    let Verdict::Skipped { run, .. } = cluster.invoke(by_hand("a", 2)) else { panic!("it ran") };
    assert_eq!(run.exit_status, Some(3));
}

#[test]
fn another_command_opens_no_window() {
    let other = Once { command: 1, ..by_hand("a", 20) };
    assert_eq!(runs([by_hand("a", 0), other, by_hand("b", 40)]), [true; 3]);
}

#[test]
fn loop_covers_a_late_machine_only_if_every_command_has_succeeded() {
    for (exit_status, is_repeated) in [(0, false), (1, true)] {
        let first = Once { exit_status, ..scheduled("a", 0) };
        let [second, third] = [1, 2].map(|command| Once { command, ..scheduled("a", command) });
        let expected = [true, true, true, is_repeated];
        assert_eq!(runs([first, second, third, scheduled("b", 45)]), expected);
    }
}

#[test]
fn late_machine_finishes_a_loop_that_was_interrupted_after_its_first_command() {
    let interrupted = Once { command: 1, outcome: Outcome::Interrupted, ..scheduled("a", 60) };
    let [first, second, third] = [0, 1, 2].map(|command| Once { command, ..scheduled("b", 120) });
    let invocations = [scheduled("a", 0), interrupted, first, second, third];
    assert_eq!(runs(invocations), [true, true, false, true, true]);
}

#[test]
fn copies_of_another_command_run_once() {
    let mut cluster = Cluster::new();
    let other = Once { command: 1, ..by_hand("a", 0) };
    assert!(cluster.runs(by_hand("a", 0)));

    let NextStep::Answer(LockResult::Granted { token, .. }) = cluster.request(other, 1) else {
        panic!("the other command should run");
    };
    assert_eq!(cluster.request(other, 2), NextStep::AwaitRelease(token));
    cluster.end(other, 1);
    assert!(matches!(cluster.request(other, 2), NextStep::Answer(LockResult::Done { .. })));
}

/// Draws the invocations of a few slots: scripts with several calls and commands, on late machines,
/// with failures and with runs by hand in between.
fn draw_schedule(rng: &mut Rng) -> Vec<Once> {
    let mut pick = |options: &[u64]| options[rng.below(options.len() as u64) as usize];
    let period_ms = pick(&[60_000, 300_000, 3_600_000]);
    let pauses: Vec<u64> =
        (0..pick(&[1, 1, 2, 4])).map(|_| pick(&[100, 4_000, 20_000, 40_000])).collect();
    let has_several_commands = pick(&[0, 1]) == 1;

    let mut invocations = Vec::new();
    for slot_ms in [0, period_ms, 2 * period_ms] {
        for node in ["a", "b", "c"] {
            let user = if pick(&[0, 0, 0, 0, 1]) == 1 { "ann" } else { "root" };
            let mut at_ms = slot_ms + pick(&[300, 1_100, 8_000, 29_000, 45_000, 170_000]);
            for (step, pause) in (0..).zip(&pauses) {
                let command = if has_several_commands { step } else { 0 };
                let exit_status = pick(&[0, 0, 0, 0, 1]) as u8;
                let slot_ms = Some(slot_ms);
                let once = Once { user, at_ms, slot_ms, command, exit_status, ..by_hand(node, 0) };
                invocations.push(once);
                at_ms += pause;
            }
            if pick(&[0, 0, 0, 1]) == 1 {
                let at_ms = slot_ms + pick(&[5_000, 35_000, 55_000, 100_000]);
                invocations.push(Once { at_ms, command: pick(&[0, 9]), ..by_hand(node, 0) });
            }
        }
    }
    invocations.sort_by_key(|once| once.at_ms);
    invocations
}

/// Returns the verdicts. `failovers` has the indices of the invocations that a new leader answers.
fn replay(invocations: &[Once], has_within: bool, failovers: &[usize]) -> Vec<Verdict> {
    let mut cluster = Cluster::new();
    let mut verdicts = Vec::new();
    for (index, &once) in invocations.iter().enumerate() {
        if failovers.contains(&index) {
            cluster.leader.reelect();
        }
        verdicts.push(cluster.invoke(Once { has_within, ..once }));
    }
    verdicts
}

/// The window alone is the rule of 2.1.0. An invocation that it runs may now be skipped only as a
/// repeat of its slot, or because a run that has taken such a repeat's place is within its window.
#[test]
fn no_run_of_the_plain_window_is_lost() {
    let mut repeats_avoided = 0;
    for seed in 0..3_000 {
        let mut rng = Rng::new(seed);
        let invocations = draw_schedule(&mut rng);
        let failovers = [0; 3].map(|_| rng.below(invocations.len() as u64) as usize);
        let before = replay(&invocations, true, &failovers);
        let after = replay(&invocations, false, &failovers);

        let mut has_diverged = false;
        for (index, once) in invocations.iter().enumerate() {
            let (Verdict::Ran { .. }, Verdict::Skipped { run, .. }) =
                (&before[index], &after[index])
            else {
                continue;
            };
            let runner = after.iter().position(|other| *other == Verdict::Ran { token: run.token });
            let runner = invocations[runner.expect("the covering run should have taken place")];

            let is_first_call = invocations[..index].iter().all(|earlier| {
                (earlier.node, earlier.slot_ms) != (once.node, once.slot_ms)
                    || once.at_ms - earlier.at_ms <= 2_000
            });
            let is_repeat = once.slot_ms.is_some()
                && (runner.slot_ms, runner.user, runner.exit_status)
                    == (once.slot_ms, once.user, 0)
                && is_first_call;
            let is_replaced = has_diverged && once.at_ms - runner.at_ms <= WINDOW_MS;
            assert!(is_repeat || is_replaced, "seed {seed}: {once:?} is lost to {runner:?}");

            has_diverged = true;
            repeats_avoided += usize::from(is_repeat);
        }
    }
    assert!(repeats_avoided > 1_000, "only {repeats_avoided} repeats were avoided");
}
