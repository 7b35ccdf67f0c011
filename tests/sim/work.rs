//! Simulated leader work, which stands in for both hooks and `exec`. It starts when the node
//! asks for it and runs until the driver stops it, which takes a random time or hangs. Work that is
//! still running is killed at the node's deadline, when the lease expires, or when the process
//! dies.

use ringrift_proto::election::LossCause;
use ringrift_proto::node::Fact;
use ringrift_proto::time::Instant;

use crate::checkers::Violation;
use crate::coverage::CoveragePoint;
use crate::host::CrashKind;
use crate::mutator::Mutation;
use crate::options::{MS, Nanos, SECOND, between, chance};
use crate::world::{Action, World};

/// Work that is still running is killed this long before its deadline.
const KILL_MARGIN: Nanos = 1_000;

/// A leader that misses the report of a run's end gives up leadership after five seconds.
const WORK_START_TIMEOUT: Nanos = 6 * SECOND;

/// Running leader work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Work {
    /// Distinguishes this work's queued actions from those of earlier work.
    pub(crate) id: u64,
    /// The term in which it started.
    pub(crate) term: u64,
    stage: Stage,
    /// Whether the work ignores the request to stop.
    hangs: bool,
}

impl Work {
    pub(crate) const fn is_stopping(self) -> bool {
        matches!(self.stage, Stage::Stopping(_))
    }
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Running,
    /// The work is stopping. `Some(term)`: the node asked it to stop. `None`: the lease is about to
    /// expire.
    Stopping(Option<u64>),
}

impl World {
    /// Handles the node's request to start the work of `term`.
    pub(crate) fn start_work(&mut self, host: usize, term: u64) {
        self.sequence += 1;
        let id = self.sequence;
        self.coverage.hit(CoveragePoint::WorkStarted);
        self.note(host, || format!("starts the work of term {term}"));
        self.record_work(host, "starts", term);
        let result = self.checkers.leader_work.on_start(self.now, id, host, term);
        self.check(result);
        let hangs = self.hangs.unwrap_or_else(|| chance(&mut self.rng, 200));
        self.leader_work[host] = Some(Work { id, term, stage: Stage::Running, hangs });
        self.schedule_at(self.now, Action::CheckLeaseExpiring { host, work: id });
        self.schedule_at(self.now, Action::KillWorkIfExpired { host, work: id });
    }

    fn record_work(&mut self, host: usize, verb: &str, term: u64) {
        if let Some(transcript) = &mut self.transcript {
            let text = format!("{verb} the work of term {}", transcript.term(term));
            transcript.record(self.now, &self.hosts[host].name, text);
        }
    }

    /// Returns the simulation time at which a host's lease expires, or the current time if it has
    /// none.
    fn lease_expiry(&self, host: usize) -> Nanos {
        let state = &self.hosts[host];
        let end = state.process.as_ref().and_then(|process| process.node.lease_end());
        end.map_or(self.now, |end| state.clock.real(end))
    }

    fn work_of(&mut self, host: usize, id: u64) -> Option<&mut Work> {
        self.leader_work[host].as_mut().filter(|work| work.id == id)
    }

    /// Stops the work if the lease is about to expire, as the driver does.
    pub(crate) fn stop_work_if_lease_expiring(&mut self, host: usize, id: u64) {
        let end = self.lease_expiry(host);
        let grace = self.options.work_grace;
        let paused = self.hosts[host].process.as_ref().is_none_or(|process| process.paused);
        let now = self.now;
        let Some(work) = self.work_of(host, id) else { return };
        if !matches!(work.stage, Stage::Running) {
            return;
        }
        let stop_at = end.saturating_sub(grace);
        if stop_at > now {
            self.schedule_at(stop_at, Action::CheckLeaseExpiring { host, work: id });
        } else if !paused {
            work.stage = Stage::Stopping(None);
            self.coverage.hit(CoveragePoint::LeaseExpiring);
            self.schedule_work_exit(host, end);
        }
    }

    /// Schedules the work to exit on its own or to be killed just before `deadline`.
    fn schedule_work_exit(&mut self, host: usize, deadline: Nanos) {
        let Some(work) = self.leader_work[host] else { return };
        let stop_time = between(&mut self.rng, 0, self.options.work_grace);
        let kill_at = deadline.saturating_sub(KILL_MARGIN);
        let at = if work.hangs { kill_at } else { (self.now + stop_time).min(kill_at) };
        self.coverage.hit(if at == kill_at {
            CoveragePoint::WorkKilled
        } else {
            CoveragePoint::WorkStoppedInTime
        });
        self.note(host, || format!("stops the work of term {} at {at}", work.term));
        if at <= self.now {
            self.on_work_exit(host, work.id);
        } else {
            self.schedule_at(at, Action::WorkExits { host, work: work.id });
        }
    }

    /// Handles the node's request to stop the work of `term` by the given deadline.
    pub(crate) fn stop_work(&mut self, host: usize, term: u64, deadline: Instant) {
        let deadline = self.hosts[host].clock.real(deadline);
        // A leader that is stopping its work no longer renews, so it will release or lose its
        // lease.
        self.mark_faulty(host, deadline.saturating_sub(self.now) + 2 * self.options.lease);
        if let Some(stability) = &mut self.checkers.stability {
            stability.on_work_stopping(host);
        }
        if self.mutator.has(Mutation::WorkKeepsRunning) {
            self.report_work_stopped(host, term, 0);
            return;
        }
        match &mut self.leader_work[host] {
            None => self.report_work_stopped(host, term, 0),
            Some(work) => {
                work.stage = Stage::Stopping(Some(term));
                self.schedule_work_exit(host, deadline);
            }
        }
    }

    /// Reports to the node, after a delay, that its work has stopped.
    fn report_work_stopped(&mut self, host: usize, term: u64, delay: Nanos) {
        let Some(process) = &self.hosts[host].process else { return };
        let epoch = process.epoch;
        let fact = Fact::WorkEnded { term };
        self.schedule_at(self.now + delay, Action::DeliverFact { host, epoch, fact });
    }

    /// Handles work that has exited or been killed.
    pub(crate) fn on_work_exit(&mut self, host: usize, id: u64) {
        let Some(work) = self.leader_work[host].take_if(|work| work.id == id) else { return };
        self.note(host, || format!("the work of term {} has stopped", work.term));
        self.record_work(host, "stops", work.term);
        self.checkers.leader_work.on_exit(id);
        match work.stage {
            Stage::Stopping(Some(term)) if self.hangs.is_some() => {
                self.report_work_stopped(host, term, 0);
            }
            Stage::Stopping(Some(_)) if chance(&mut self.rng, 100) => {
                self.coverage.hit(CoveragePoint::StopReportLost);
            }
            Stage::Stopping(Some(term)) if chance(&mut self.rng, 150) => {
                self.coverage.hit(CoveragePoint::StopReportDelayed);
                let delay = between(&mut self.rng, 0, 3 * self.options.lease);
                self.report_work_stopped(host, term, delay);
            }
            Stage::Stopping(Some(term)) => {
                let delay = between(&mut self.rng, 0, MS);
                self.report_work_stopped(host, term, delay);
            }
            Stage::Stopping(None) => {
                if let Some(process) = &self.hosts[host].process {
                    let epoch = process.epoch;
                    let fact = Fact::GiveUp { cause: LossCause::LeaseExpiring };
                    self.schedule_at(self.now, Action::DeliverFact { host, epoch, fact });
                }
            }
            Stage::Running => {}
        }
    }

    /// Kills the work if its lease has expired. A supervisor also kills the process if it is
    /// paused.
    pub(crate) fn kill_work_if_expired(&mut self, host: usize, id: u64) {
        let kill_at = self.lease_expiry(host).saturating_sub(KILL_MARGIN);
        if self.work_of(host, id).is_none() {
            return;
        }
        if kill_at > self.now {
            self.schedule_at(kill_at, Action::KillWorkIfExpired { host, work: id });
            return;
        }
        if self.mutator.has(Mutation::WorkKeepsRunning) {
            self.schedule_at(self.now + self.options.lease, Action::WorkExits { host, work: id });
            return;
        }
        self.coverage.hit(CoveragePoint::WorkKilled);
        let is_paused = self.hosts[host].process.as_ref().is_some_and(|process| process.paused);
        self.on_work_exit(host, id);
        if is_paused && self.is_supervised(host) {
            self.coverage.hit(CoveragePoint::SupervisorKilled);
            self.crash(host, CrashKind::Killed);
            self.schedule_at(self.now + self.options.lease, Action::Start { host });
        }
    }

    /// Runs until the leader has its work, unless that is stopped, and checks that it does not take long.
    pub(crate) fn wait_for_work(&mut self) {
        let lacks_work = |world: &Self| {
            let Some(leader) = world.leader() else { return false };
            let Some(process) = &world.hosts[leader].process else { return false };
            let is_stopped = process.node.core().voters().work_stop.is_some();
            world.options.work_grace > 0 && !is_stopped && world.leader_work[leader].is_none()
        };

        let end = self.now + WORK_START_TIMEOUT + 2 * self.options.lease_range().1;
        while self.violation.is_none() && lacks_work(self) {
            if self.now >= end {
                let detail = "the leader does not run its work, which is not stopped".to_owned();
                return self.check(Err(Violation { at: self.now, rule: "I11", detail }));
            }
            self.run_for(self.options.heartbeat);
        }
    }

    /// Kills any remaining work after a host has lost leadership or its process has exited.
    pub(crate) fn kill_remaining_work(&mut self, host: usize) {
        if let Some(work) = self.leader_work[host]
            && !self.mutator.has(Mutation::WorkKeepsRunning)
        {
            self.on_work_exit(host, work.id);
        }
    }
}
