//! Connects a simulated node to the production [`Work`], as the daemon's event loop does.
//!
//! `Work` decides when the leader's program starts and stops, and sets the deadlines of the reaper and
//! the supervisor. [`runner`](crate::runner) carries that out.

use ringrift_p2p::internals::config::{Hooks, KillMode};
use ringrift_p2p::internals::work::{
    RestartPolicy, RunnerReport, SupervisorMessage, Work, WorkAction, WorkCommand, WorkConfig,
};
use ringrift_proto::election::Event as ElectionEvent;
use ringrift_proto::node::event::Event;
use ringrift_proto::node::{Fact, Output};
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::path::PathBuf;
use tokio::sync::{mpsc, watch};

use crate::checkers::Violation;
use crate::coverage::CoveragePoint;
use crate::host::{CrashKind, duration};
use crate::mutator::Mutation;
use crate::options::{MS, Nanos, Options, SECOND, between, chance};
use crate::runner::Runner;
use crate::world::{Action, World};

/// A leader that misses the report of a run's end gives up leadership after five seconds.
const WORK_START_TIMEOUT: Nanos = 6 * SECOND;

/// The leader work of one process.
pub(crate) struct WorkDriver {
    pub(crate) work: Work,
    pub(crate) runner: Runner,
    /// The end of the lease at the latest tick.
    ticked_lease_end: Option<Instant>,
    /// When the supervisor kills the node, according to the latest message.
    supervisor_acts_at: Instant,
    /// The true time of the next [`Action::WorkTimer`].
    timer_at: Nanos,
}

impl WorkDriver {
    /// Returns `None` if the cluster has no leader work.
    pub(crate) fn new(me: NodeId, options: &Options) -> Option<Self> {
        if options.work_grace == 0 {
            return None;
        }

        // With this hook, `Work` watches the lease during a planned stop too.
        let has_lose_hook = options.seed & 2 != 0;
        let hooks = Hooks {
            on_gain: None,
            on_lose: has_lose_hook.then(|| vec!["clean-up".to_owned()]),
            on_leader_change: None,
            deadline: duration(30 * SECOND),
            grace: duration(options.work_grace),
            kill_mode: KillMode::default(),
        };
        let argv = vec!["coordinator".to_owned()];
        let command = Some(WorkCommand { argv, restart: RestartPolicy::Always });
        let config = WorkConfig { hooks, command, address: None };

        let (runner, handle) = Runner::new();
        let (_, interrupted) = mpsc::unbounded_channel();
        Some(Self {
            work: Work::new(
                me,
                PathBuf::new(),
                config,
                handle,
                watch::Sender::new(None),
                interrupted,
            ),
            runner,
            ticked_lease_end: None,
            supervisor_acts_at: Instant::NEVER,
            timer_at: Nanos::MAX,
        })
    }
}

impl World {
    pub(crate) fn work_driver(&mut self, host: usize) -> Option<&mut WorkDriver> {
        self.hosts[host].process.as_mut()?.work.as_mut()
    }

    pub(crate) fn is_paused(&self, host: usize) -> bool {
        self.hosts[host].process.as_ref().is_some_and(|process| process.paused)
    }

    /// Returns the end of the lease that `Work` is given.
    fn lease_end_for_work(&self, host: usize) -> Option<Instant> {
        let end = self.hosts[host].process.as_ref()?.node.lease_end()?;
        if self.mutator.has(Mutation::WorkStopsLate) {
            return Some(end + duration(self.options.work_grace / 4));
        }
        Some(end)
    }

    /// Passes an output of the node to its work.
    pub(crate) fn update_work(&mut self, host: usize, output: &Output) {
        match *output {
            Output::StartWork { term } => self.start_work(host, term),
            Output::StopWork { term, cause, by } => {
                // A leader that is stopping its work no longer renews, so it will release or lose its
                // lease.
                let remaining = self.hosts[host].clock.real(by).saturating_sub(self.now);
                self.mark_faulty(host, remaining + 2 * self.options.lease);
                if let Some(stability) = &mut self.checkers.stability {
                    stability.on_work_stopping(host);
                }

                let action = match self.work_driver(host) {
                    Some(driver) => driver.work.stop(term, cause, by),
                    None => Some(WorkAction::Report(Fact::WorkEnded { term })),
                };
                self.run_work_action(host, action, 0);
                self.tick_work(host);
            }
            Output::Notify(Event::Election(ElectionEvent::LeadershipLost { cause, .. })) => {
                let now = self.hosts[host].clock.local(self.now);
                if let Some(driver) = self.work_driver(host) {
                    driver.work.on_lost(now, cause);
                }
                self.tick_work(host);
            }
            _ => {}
        }
    }

    pub(crate) fn start_work(&mut self, host: usize, term: u64) {
        let lease_end = self.lease_end_for_work(host);
        let Some(driver) = self.work_driver(host) else { return };
        let is_deferred = driver.work.is_busy();
        driver.work.on_gained(term, lease_end);
        if is_deferred {
            self.coverage.hit(CoveragePoint::WorkDeferred);
        }
        self.tick_work(host);
    }

    /// Ticks the work if the lease has changed. The daemon ticks it after every input, but `Work`
    /// announces its other deadlines.
    pub(crate) fn follow_lease(&mut self, host: usize) {
        let lease_end = self.lease_end_for_work(host);
        if let Some(driver) = self.work_driver(host)
            && driver.ticked_lease_end != lease_end
        {
            self.tick_work(host);
        }
    }

    /// Lets the work act on the time and the lease, and the runner on its requests.
    pub(crate) fn tick_work(&mut self, host: usize) {
        let now = self.hosts[host].clock.local(self.now);
        let lease_end = self.lease_end_for_work(host);
        let Some(driver) = self.work_driver(host) else { return };
        driver.ticked_lease_end = lease_end;
        let is_expiring = driver.work.tick(now, lease_end);
        for message in driver.work.supervisor_messages(lease_end) {
            match message {
                SupervisorMessage::Working(deadline) => driver.supervisor_acts_at = deadline.act_at,
                SupervisorMessage::Idle => driver.supervisor_acts_at = Instant::NEVER,
                _ => {}
            }
        }
        if is_expiring {
            self.coverage.hit(CoveragePoint::LeaseExpiring);
        }

        self.step_runner(host);
        self.arm_work_timer(host);
    }

    /// Passes a report of the runner to the work.
    pub(crate) fn report_to_work(&mut self, host: usize, report: RunnerReport) {
        let now = self.hosts[host].clock.local(self.now);
        let Some(driver) = self.work_driver(host) else { return };
        let action = driver.work.on_report(now, report);

        // The node must also cope with an acknowledgement that is late or never comes.
        let is_acknowledgement = matches!(action, Some(WorkAction::Report(Fact::WorkEnded { .. })));
        if !is_acknowledgement || self.hangs.is_some() {
            self.run_work_action(host, action, 0);
        } else if chance(&mut self.rng, 100) {
            self.coverage.hit(CoveragePoint::StopReportLost);
        } else {
            let delay = between(&mut self.rng, 0, MS);
            self.run_work_action(host, action, delay);
        }
        self.tick_work(host);
    }

    fn run_work_action(&mut self, host: usize, action: Option<WorkAction>, delay: Nanos) {
        let Some(process) = &self.hosts[host].process else { return };
        let epoch = process.epoch;
        match action {
            Some(WorkAction::Report(fact)) => {
                self.schedule_at(self.now + delay, Action::DeliverFact { host, epoch, fact });
            }
            Some(WorkAction::Finish(_)) => unreachable!("the program is always restarted"),
            None => {}
        }
    }

    /// Returns the true time at which the supervisor kills the node.
    fn supervisor_deadline(&self, host: usize) -> Option<Nanos> {
        let state = &self.hosts[host];
        let acts_at = state.process.as_ref()?.work.as_ref()?.supervisor_acts_at;
        (self.is_supervised(host) && acts_at != Instant::NEVER).then(|| state.clock.real(acts_at))
    }

    fn arm_work_timer(&mut self, host: usize) {
        let state = &self.hosts[host];
        let Some(process) = &state.process else { return };
        let Some(driver) = &process.work else { return };
        let tick_at = driver.work.next_deadline(driver.ticked_lease_end);

        let mut deadlines = self.program_deadlines(host);
        deadlines.extend(tick_at.map(|at| state.clock.real(at)));
        deadlines.extend(self.supervisor_deadline(host));
        deadlines.retain(|&at| self.now < at && at < driver.timer_at);
        let Some(at) = deadlines.into_iter().min() else { return };

        self.schedule_at(at, Action::WorkTimer { host, epoch: process.epoch });
        if let Some(driver) = self.work_driver(host) {
            driver.timer_at = at;
        }
    }

    /// Acts on the deadlines that have passed. The reaper and the supervisor act even if the node is
    /// paused.
    pub(crate) fn on_work_timer(&mut self, host: usize) {
        let now = self.now;
        match self.work_driver(host) {
            Some(driver) if driver.timer_at == now => driver.timer_at = Nanos::MAX,
            _ => return,
        }

        self.step_program(host);
        if !self.is_paused(host) {
            self.tick_work(host);
        }
        self.check_program(host);

        if self.supervisor_deadline(host).is_some_and(|at| at <= now) {
            if !self.is_paused(host) {
                let detail = format!("the supervisor kills host {host}, although it does not hang");
                self.check(Err(Violation { at: now, rule: "I11", detail }));
            }
            self.coverage.hit(CoveragePoint::SupervisorKilled);
            self.crash(host, CrashKind::Killed);
            self.schedule_at(now + self.options.lease, Action::Start { host });
        }
        self.arm_work_timer(host);
    }

    /// Runs until the leader has its work, unless that is stopped, and checks that it does not take long.
    pub(crate) fn wait_for_work(&mut self) {
        let lacks_work = |world: &Self| {
            let Some(leader) = world.leader() else { return false };
            let Some(process) = &world.hosts[leader].process else { return false };
            let is_stopped = process.node.core().voters().work_stop.is_some();
            world.options.work_grace > 0 && !is_stopped && world.programs[leader].is_none()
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
}
