//! Which runs cover an invocation, when the nodes' [`Coverage`] queries a real lock manager.

use ringrift_wire::{JobKey, Run};
use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::rng::Rng;

/// The Unix time at which the leader's clock is zero.
const EPOCH_MS: u64 = 1_800_000_000_000;

/// The time of the first slot, on the leader's clock.
const START_MS: u64 = 1_000_000;

const WINDOW_MS: u64 = 30_000;

/// Longer than any run, so that none needs a renewal.
const TTL: Ttl = Ttl::Fixed { ms: 100_000 };

/// An invocation of `once`. Times are in milliseconds since the first slot.
#[derive(Clone, Copy, Debug)]
struct Once {
    node: &'static str,
    user: &'static str,
    at_ms: u64,
    slot_ms: Option<u64>,
    /// The digest, which is also the mark if it is under 1,000.
    command: Option<u64>,
    /// Whether `--within` is given, which leaves the decision to the leader's window. It equals the
    /// marked window, so that the two can be compared.
    has_within: bool,
    no_retry: bool,
    force: bool,
    outcome: Outcome,
    exit_status: Option<u8>,
}

fn by_hand(node: &'static str, seconds: u64) -> Once {
    Once {
        node,
        user: "root",
        at_ms: seconds * 1_000 + 500,
        slot_ms: None,
        command: Some(1),
        has_within: false,
        no_retry: false,
        force: false,
        outcome: Outcome::Finished,
        exit_status: Some(0),
    }
}

fn scheduled(node: &'static str, seconds: u64) -> Once {
    Once { slot_ms: Some(0), ..by_hand(node, seconds) }
}

impl Once {
    const fn with_command(self, digest: u64) -> Self {
        Self { command: Some(digest), ..self }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Ran { token: u64, repeats_slot: bool },
    Skipped { run: Box<Run>, is_from_slot: bool },
    Refused,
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
        let shortened_by = if once.has_within { once.command.unwrap_or(0) } else { 0 };
        let within_ms = (WINDOW_MS - shortened_by) as u32;
        let Once { force, no_retry, .. } = once;
        JobCall {
            job: JobKey { lock: self.leader.lock, user },
            invocation: Invocation { user, due_ms, within_ms, force, retry: !no_retry },
            invoked_at: Instant::ZERO + from_millis(START_MS + once.at_ms),
            slot_ms: if once.has_within { None } else { slot_ms },
            command_digest: once.command,
            distinct_commands: once.command.is_some() && !once.has_within && !no_retry,
        }
    }

    /// Sends the queries of one request, none of which waits. Returns `None` if the lock is held.
    fn request(&mut self, once: Once, attempt: u64) -> Option<Verdict> {
        let call = self.job_call(once);
        self.leader.advance(self.leader.cx.now.until(call.invoked_at));
        let waited_ms = millis_u64(self.leader.cx.now.since(call.invoked_at));

        let mut query = call.first_query();
        loop {
            let job = Some(query.invocation);
            let op = LockOp::Acquire { ttl: TTL, rank: 0, waited_ms, wait_ms: 0, job };
            let result = self.leader.call(once.node, attempt, op);

            let coverage = self.nodes.entry(once.node).or_default();
            let has_slot_run = match coverage.on_result(&call, query, &result) {
                NextStep::Ask(next) => {
                    query = next;
                    continue;
                }
                NextStep::Answer => false,
                NextStep::AnswerWithSlot => true,
                NextStep::RefuseSharedName => return Some(Verdict::Refused),
            };
            return match result {
                LockResult::Granted { token, .. } => {
                    Some(Verdict::Ran { token, repeats_slot: has_slot_run })
                }
                LockResult::Done { run: Some(run), .. } => {
                    Some(Verdict::Skipped { run, is_from_slot: has_slot_run })
                }
                LockResult::Held { .. } => None,
                result => panic!("{once:?}: {result:?}"),
            };
        }
    }

    fn end(&mut self, once: Once, attempt: u64) {
        let exit_status = once.exit_status;
        let report = Some(Report { outcome: once.outcome, exit_status, duration_ms: 0 });
        self.leader.call(once.node, attempt, LockOp::Release { report });
    }

    fn invoke(&mut self, once: Once) -> Verdict {
        let attempt = self.leader.next_id + 1_000;
        let verdict = self.request(once, attempt).expect("the lock should be free");
        if matches!(verdict, Verdict::Ran { .. }) {
            self.end(once, attempt);
        }
        verdict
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

/// Returns which of these invocations are refused.
fn refused<const N: usize>(invocations: [Once; N]) -> [bool; N] {
    let mut cluster = Cluster::new();
    invocations.map(|once| cluster.invoke(once) == Verdict::Refused)
}

#[test]
fn slot_runs_once() {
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
        Once { exit_status: Some(1), ..scheduled("a", 1) },
        Once { has_within: true, ..scheduled("a", 1) },
    ] {
        assert_eq!(runs([first, late]), [true, true], "{first:?}");
    }
    assert_eq!(runs([scheduled("a", 1), Once { user: "ann", ..late }]), [true, true]);
    assert_eq!(runs([scheduled("a", 1), Once { has_within: true, ..late }]), [true, true]);
}

#[test]
fn run_after_a_failure_has_no_slot() {
    let failed = Once { exit_status: Some(1), ..scheduled("a", 1) };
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
fn run_without_a_status_covers_its_slot() {
    let first = Once { exit_status: None, ..scheduled("a", 0) };
    assert_eq!(runs([first, scheduled("b", 45)]), [true, false]);
}

#[test]
fn invocation_that_has_waited_is_covered_by_a_later_run_of_its_slot() {
    assert_eq!(runs([scheduled("a", 45), scheduled("b", 0)]), [true, false]);
}

/// Machines on different releases must agree on the mark.
#[test]
fn mark_is_the_digest_modulo_a_second() {
    let call = Cluster::new().job_call(by_hand("a", 0).with_command(u64::MAX));
    assert_eq!(call.first_query().invocation.within_ms, 30_000 - 615);

    let short = JobCall { invocation: Invocation { within_ms: 3_000, ..call.invocation }, ..call };
    assert_eq!(short.first_query().invocation.within_ms, 3_000 - 15);
}

#[test]
fn slot_covers_another_command_only_within_the_window() {
    let first = scheduled("a", 0);
    assert_eq!(runs([first, scheduled("b", 20).with_command(2)]), [true, false]);
    assert_eq!(runs([first, scheduled("b", 45).with_command(2)]), [true, true]);
}

#[test]
fn repeat_is_reported_only_if_the_command_explains_it() {
    let repeats = |invocations: &[Once]| {
        let mut cluster = Cluster::new();
        let verdicts: Vec<Verdict> = invocations.iter().map(|&once| cluster.invoke(once)).collect();
        let Some(&Verdict::Ran { repeats_slot, .. }) = verdicts.last() else {
            panic!("{verdicts:?}")
        };
        repeats_slot
    };
    let first = scheduled("a", 2);
    let late = scheduled("b", 45).with_command(2);
    assert!(repeats(&[first, late]));
    assert!(repeats(&[first, late, scheduled("c", 90).with_command(3)]));

    assert!(!repeats(&[Once { exit_status: Some(1), ..first }, late]));
    assert!(!repeats(&[Once { command: None, ..first }, late]));
    assert!(!repeats(&[by_hand("a", 2).with_command(2), late]));
    assert!(!repeats(&[first, scheduled("b", 3), late]), "a script's next step is new work");
}

#[test]
fn no_retry_compares_only_a_machines_own_commands() {
    let call = |node, seconds, digest| Once {
        no_retry: true,
        ..scheduled(node, seconds).with_command(digest)
    };
    let calls = [call("a", 0, 1), call("a", 1, 2), call("b", 45, 3), call("b", 46, 4)];
    assert_eq!(runs(calls), [true, false, false, true]);
    assert_eq!(refused(calls), [false; 4]);
}

#[test]
fn another_command_of_this_machine_is_refused_each_time() {
    let first = by_hand("a", 0);
    let other = first.with_command(2);
    assert_eq!(refused([first, other, other, first]), [false, true, true, false]);
    assert_eq!(refused([Once { node: "b", ..first }, first, other]), [false, false, true]);

    for allowed in [
        Once { node: "b", ..other },
        Once { user: "ann", ..other },
        Once { has_within: true, ..other },
        by_hand("a", 31).with_command(2),
    ] {
        assert_eq!(refused([first, allowed]), [false; 2], "{allowed:?}");
    }
}

#[test]
fn forced_call_is_never_refused_but_counts_as_a_command() {
    let first = by_hand("a", 0);
    let forced = Once { force: true, ..first.with_command(2) };
    assert_eq!(refused([first, forced, first]), [false, false, true]);
}

#[test]
fn call_without_a_digest_is_not_a_command() {
    let first = by_hand("a", 0);
    let unknown = Once { command: None, ..first };
    let calls = [unknown, first, unknown, first.with_command(2)];
    assert_eq!(refused(calls), [false, false, false, true]);
}

#[test]
fn later_step_is_skipped_only_for_its_own_run() {
    for (digest, is_refused) in [(2, false), (3, true)] {
        let other_step = scheduled("a", 40).with_command(digest);
        let own_step = scheduled("b", 41).with_command(2);
        let calls = [scheduled("a", 0), scheduled("b", 1), other_step, own_step];
        assert_eq!(refused(calls), [false, false, false, is_refused]);
    }
}

/// A step of a script that every machine runs.
#[derive(Clone, Copy, Debug)]
struct Step {
    digest: u64,
    duration_ms: u64,
    pause_ms: u64,
}

/// A machine's progress through the script.
struct Script {
    node: &'static str,
    step: usize,
    invoked_ms: u64,
    /// When the step's run ends, if this machine has the lock.
    ends_ms: Option<u64>,
}

/// It exceeds the marks of these scripts, so that no delay can pass for a mark.
const TICK_MS: u64 = 500;

/// Runs the script for one slot, on machines that start at these times. Returns the digest and the verdict
/// of every call.
fn run_scripts(steps: &[Step], starts: &[(&'static str, u64)]) -> Vec<(u64, Verdict)> {
    let mut cluster = Cluster::new();
    let mut scripts = Vec::new();
    for &(node, invoked_ms) in starts {
        scripts.push(Script { node, step: 0, invoked_ms, ends_ms: None });
    }

    let mut verdicts = Vec::new();
    let mut now_ms = 0;
    while !scripts.is_empty() {
        now_ms += TICK_MS;
        let now = Instant::ZERO + from_millis(START_MS + now_ms);
        cluster.leader.advance(cluster.leader.cx.now.until(now));

        for script in scripts.iter_mut().filter(|script| script.invoked_ms <= now_ms) {
            let Step { digest, duration_ms, pause_ms } = steps[script.step];
            let once = Once { at_ms: script.invoked_ms, ..scheduled(script.node, 0) };
            let once = once.with_command(digest);
            let attempt = script.step as u64;

            if script.ends_ms.is_none() {
                let Some(verdict) = cluster.request(once, attempt) else { continue };
                if matches!(verdict, Verdict::Ran { .. }) {
                    script.ends_ms = Some(now_ms + duration_ms);
                }
                verdicts.push((digest, verdict));
            }
            match script.ends_ms {
                Some(ends_ms) if now_ms < ends_ms => continue,
                Some(_) => cluster.end(once, attempt),
                None => {}
            }

            script.step += 1;
            script.invoked_ms = now_ms + pause_ms;
            script.ends_ms = None;
        }
        scripts.retain(|script| script.step < steps.len());
    }
    verdicts
}

#[test]
fn each_command_of_a_script_runs_or_fails() {
    let mut scripts_without_failure = 0;
    for seed in 0..1_500 {
        let mut rng = Rng::new(seed);
        let mut pick = |options: &[u64]| options[rng.below(options.len() as u64) as usize];
        let mut steps = Vec::new();
        for digest in 1..=pick(&[2, 3, 5]) {
            let duration_ms = pick(&[0, 3_000, 20_000, 35_000, 70_000]);
            steps.push(Step { digest, duration_ms, pause_ms: pick(&[0, 0, 5_000, 40_000]) });
        }
        let starts =
            ["a", "b", "c"].map(|node| (node, pick(&[500, 1_000, 10_000, 33_000, 90_000])));

        let verdicts = run_scripts(&steps, &starts);
        let mut accounted_for = BTreeSet::new();
        for (digest, verdict) in &verdicts {
            if !matches!(verdict, Verdict::Skipped { .. }) {
                accounted_for.insert(digest);
            }
        }
        assert_eq!(accounted_for.len(), steps.len(), "seed {seed}: a command is lost");
        scripts_without_failure += usize::from(!has_refusal(&verdicts));

        let one_command: Vec<Step> = steps.iter().map(|&step| Step { digest: 1, ..step }).collect();
        assert!(!has_refusal(&run_scripts(&one_command, &starts)), "seed {seed}");
    }
    assert!(scripts_without_failure > 100, "only {scripts_without_failure} had no failure");
}

fn has_refusal(verdicts: &[(u64, Verdict)]) -> bool {
    verdicts.iter().any(|(_, verdict)| *verdict == Verdict::Refused)
}

#[test]
fn steps_that_outlast_the_window_each_run_once() {
    let steps = [1, 2, 3].map(|digest| Step { digest, duration_ms: 35_000, pause_ms: 0 });
    let mut verdicts = run_scripts(&steps, &[("a", 500), ("b", 1_000), ("c", 10_000)]);
    assert!(!has_refusal(&verdicts));

    verdicts.retain(|(_, verdict)| matches!(verdict, Verdict::Ran { .. }));
    assert_eq!(verdicts.iter().map(|(digest, _)| *digest).collect::<Vec<_>>(), [1, 2, 3]);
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
                let command = Some(if has_several_commands { step } else { 0 });
                let exit_status = Some(pick(&[0, 0, 0, 0, 1]) as u8);
                let slot_ms = Some(slot_ms);
                let once = Once { user, at_ms, slot_ms, command, exit_status, ..by_hand(node, 0) };
                invocations.push(once);
                at_ms += pause;
            }
            if pick(&[0, 0, 0, 1]) == 1 {
                let at_ms = slot_ms + pick(&[5_000, 35_000, 55_000, 100_000]);
                invocations.push(Once { at_ms, ..by_hand(node, 0) }.with_command(pick(&[0, 9])));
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

/// An invocation that the window alone runs may be skipped only as a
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
            let runner = after.iter().position(
                |other| matches!(other, Verdict::Ran { token, .. } if *token == run.token),
            );
            let runner = invocations[runner.expect("the covering run should have taken place")];

            let is_first_call = invocations[..index].iter().all(|earlier| {
                (earlier.node, earlier.slot_ms) != (once.node, once.slot_ms)
                    || once.at_ms - earlier.at_ms <= 2_000
            });
            let is_repeat = once.slot_ms.is_some()
                && (runner.slot_ms, runner.user, runner.command, runner.exit_status)
                    == (once.slot_ms, once.user, once.command, Some(0))
                && is_first_call;
            let is_replaced = has_diverged && once.at_ms - runner.at_ms <= WINDOW_MS;
            assert!(is_repeat || is_replaced, "seed {seed}: {once:?} is lost to {runner:?}");

            has_diverged = true;
            repeats_avoided += usize::from(is_repeat);
        }
    }
    assert!(repeats_avoided > 1_000, "only {repeats_avoided} repeats were avoided");
}
