//! The simulated runner thread, and the leader's program with its reaper.
//!
//! The program stands in for both `exec` and the hooks. When it is asked to stop, it takes a random time
//! or hangs. The runner and the reaper kill it at the last moment that the production
//! [`Work`](crate::work) allows them. The runner pauses with its node, and the other two do not.

use ringrift_p2p::internals::work::{RunnerCommand, RunnerHandle, RunnerReport};
use ringrift_proto::time::Instant;
use tokio::sync::{mpsc, watch};

use crate::checkers::Violation;
use crate::coverage::CoveragePoint;
use crate::host::duration;
use crate::mutator::Mutation;
use crate::options::{Nanos, between, chance};
use crate::world::World;

/// The runner kills the program this long before the stop deadline.
const KILL_MARGIN: Nanos = 1_000;

/// The receiving end of a [`RunnerHandle`].
pub(crate) struct Runner {
    requests: mpsc::UnboundedReceiver<RunnerCommand>,
    stop_deadline: watch::Receiver<Option<Instant>>,
    kill_at: watch::Receiver<Instant>,
    /// The stop that has yet to be reported.
    stop: Option<PendingStop>,
}

#[derive(Clone, Copy)]
struct PendingStop {
    term: u64,
    /// When it is reported. This is set once the program is gone.
    report_at: Option<Nanos>,
}

impl Runner {
    pub(crate) fn new() -> (Self, RunnerHandle) {
        let (request_sender, requests) = mpsc::unbounded_channel();
        let (deadline_sender, stop_deadline) = watch::channel(None);
        let (kill_sender, kill_at) = watch::channel(Instant::NEVER);
        let handle = RunnerHandle {
            requests: request_sender,
            stop_deadline: deadline_sender,
            kill_at: kill_sender,
        };
        (Self { requests, stop_deadline, kill_at, stop: None }, handle)
    }
}

/// A running program. Its times are true times.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Program {
    /// Distinguishes this program's queued actions from those of earlier ones.
    pub(crate) id: u64,
    term: u64,
    /// Whether it ignores the request to stop.
    hangs: bool,
    is_stopping: bool,
    exits_at: Nanos,
    runner_kills_at: Nanos,
    pub(crate) reaper_kills_at: Nanos,
    /// The latest end of its node's lease. The checks take this from the node, not from `Work`.
    lease_end: Instant,
}

impl World {
    /// Handles the requests and the deadlines that `Work` has set.
    pub(crate) fn step_runner(&mut self, host: usize) {
        let clock = self.hosts[host].clock;
        let lease_end =
            self.hosts[host].process.as_ref().and_then(|process| process.node.lease_end());
        let Some(driver) = self.work_driver(host) else { return };
        let stop_deadline = *driver.runner.stop_deadline.borrow();
        let kill_at = *driver.runner.kill_at.borrow();
        let reaper_kills_at =
            if kill_at == Instant::NEVER { Nanos::MAX } else { clock.real(kill_at) };

        while let Some(driver) = self.work_driver(host)
            && let Ok(request) = driver.runner.requests.try_recv()
        {
            match request {
                RunnerCommand::Gain(gain) => {
                    if stop_deadline.is_none() && self.now < reaper_kills_at {
                        self.start_program(host, gain.term);
                    }
                }
                RunnerCommand::Stop { term, .. } => {
                    driver.runner.stop = Some(PendingStop { term, report_at: None });
                    self.terminate_program(host);
                }
                RunnerCommand::LeaderChange { .. } => {}
            }
        }

        if let Some(program) = &mut self.programs[host] {
            program.reaper_kills_at = reaper_kills_at;
            program.lease_end = lease_end.unwrap_or(program.lease_end);
            if let Some(deadline) = stop_deadline {
                program.runner_kills_at = clock.real(deadline).saturating_sub(KILL_MARGIN);
            }
        }
        self.step_program(host);
        self.check_program(host);
        self.report_stop(host);
    }

    fn start_program(&mut self, host: usize, term: u64) {
        self.sequence += 1;
        let id = self.sequence;
        self.coverage.hit(CoveragePoint::WorkStarted);
        self.note(host, || format!("starts the work of term {term}"));
        self.record_work(host, "starts", term);
        let result = self.checkers.leader_work.on_start(self.now, id, host, term);
        self.check(result);

        self.programs[host] = Some(Program {
            id,
            term,
            hangs: self.hangs.unwrap_or_else(|| chance(&mut self.rng, 200)),
            is_stopping: false,
            exits_at: Nanos::MAX,
            runner_kills_at: Nanos::MAX,
            reaper_kills_at: Nanos::MAX,
            lease_end: Instant::ZERO,
        });
    }

    fn terminate_program(&mut self, host: usize) {
        let Some(program) = &mut self.programs[host] else { return };
        program.is_stopping = true;
        let stop_time = between(&mut self.rng, 0, self.options.work_grace);
        if !program.hangs {
            program.exits_at = self.now + stop_time;
        }
        let term = program.term;
        self.note(host, || format!("asks the work of term {term} to stop"));
    }

    /// Ends the program if it has exited or been killed by now.
    pub(crate) fn step_program(&mut self, host: usize) {
        let Some(program) = self.programs[host] else { return };
        if self.mutator.has(Mutation::WorkKeepsRunning) {
            return;
        }

        let is_killed = program.reaper_kills_at <= self.now
            || (program.runner_kills_at <= self.now && !self.is_paused(host));
        if program.exits_at <= self.now {
            self.coverage.hit(CoveragePoint::WorkStoppedInTime);
        } else if is_killed {
            self.coverage.hit(CoveragePoint::WorkKilled);
        } else {
            return;
        }
        self.end_program(host, program.id);
    }

    /// Reports a stop once the program is gone.
    fn report_stop(&mut self, host: usize) {
        if self.programs[host].is_some() && !self.mutator.has(Mutation::WorkKeepsRunning) {
            return;
        }
        let Some(stop) = self.work_driver(host).and_then(|driver| driver.runner.stop.take()) else {
            return;
        };

        let report_at = stop.report_at.unwrap_or_else(|| self.now + self.draw_report_delay(host));
        if report_at <= self.now {
            self.report_to_work(host, RunnerReport::Stopped { term: stop.term });
        } else if let Some(driver) = self.work_driver(host) {
            driver.runner.stop = Some(PendingStop { report_at: Some(report_at), ..stop });
        }
    }

    /// Returns whether the program is gone, but the runner has not reported that yet.
    pub(crate) fn is_runner_stalled(&self, host: usize) -> bool {
        let driver = self.hosts[host].process.as_ref().and_then(|process| process.work.as_ref());
        let stop = driver.and_then(|driver| driver.runner.stop);
        stop.is_some_and(|stop| stop.report_at.is_some())
    }

    /// Returns for how long the runner stalls before it reports a stop. A supervisor would kill the
    /// node meanwhile, so only nodes without one stall.
    fn draw_report_delay(&mut self, host: usize) -> Nanos {
        if self.hangs.is_some() || self.is_supervised(host) || !chance(&mut self.rng, 150) {
            return 0;
        }
        self.coverage.hit(CoveragePoint::StopReportDelayed);
        let delay = between(&mut self.rng, 0, 3 * self.options.lease);
        self.mark_faulty(host, delay);
        delay
    }

    /// Returns when the program must have been asked to stop, and when it must be gone.
    fn program_limits(&self, host: usize, program: Program) -> [Nanos; 2] {
        let stop_at = program.lease_end - duration(self.options.work_grace);
        [stop_at, program.lease_end].map(|at| self.hosts[host].clock.real(at))
    }

    /// Returns the times at which the runner, the program or its checks have something to do.
    pub(crate) fn program_deadlines(&self, host: usize) -> Vec<Nanos> {
        let mut deadlines = Vec::new();
        if let Some(program) = self.programs[host] {
            deadlines.extend([program.exits_at, program.runner_kills_at, program.reaper_kills_at]);
            deadlines.extend(self.program_limits(host, program));
        }
        if let Some(process) = &self.hosts[host].process
            && let Some(driver) = &process.work
        {
            deadlines.extend(driver.runner.stop.and_then(|stop| stop.report_at));
        }
        deadlines
    }

    /// Checks that the program gets its grace period unless its node is paused, and never outlives the
    /// lease. An overlap would show the latter only if the next leader happened to be quick.
    pub(crate) fn check_program(&mut self, host: usize) {
        let Some(program) = self.programs[host] else { return };
        let [stop_at, lease_ends_at] = self.program_limits(host, program);
        let fault = if lease_ends_at <= self.now {
            "outlives its lease"
        } else if stop_at <= self.now && !program.is_stopping && !self.is_paused(host) {
            "is not asked to stop one grace period before its lease ends"
        } else {
            return;
        };
        let detail = format!("the work of term {} on host {host} {fault}", program.term);
        self.check(Err(Violation { at: self.now, rule: "I11", detail }));
    }

    /// Handles a program that has exited or been killed.
    pub(crate) fn end_program(&mut self, host: usize, id: u64) {
        let Some(program) = self.programs[host].take_if(|program| program.id == id) else { return };
        self.note(host, || format!("the work of term {} has stopped", program.term));
        self.record_work(host, "stops", program.term);
        self.checkers.leader_work.on_exit(id);
    }

    /// Lets the reaper kill the program, because its node has exited.
    pub(crate) fn kill_orphaned_program(&mut self, host: usize) {
        if let Some(program) = self.programs[host] {
            self.end_program(host, program.id);
        }
    }

    fn record_work(&mut self, host: usize, verb: &str, term: u64) {
        if let Some(transcript) = &mut self.transcript {
            let text = format!("{verb} the work of term {}", transcript.term(term));
            transcript.record(self.now, &self.hosts[host].name, text);
        }
    }
}
