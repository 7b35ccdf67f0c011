//! The production [`Work`] and [`WorkPolicy`] of a node, driven as the daemon's event loop drives them.
//!
//! The program is flawless: it starts and stops instantly, and passes every health check.

use core::time::Duration;
use ringrift_p2p::internals::config::Config;
use ringrift_p2p::internals::health::{CheckResults, HealthTracker, Streak};
use ringrift_p2p::internals::work::{
    Action, Observation, RestartPolicy, RunnerCommand, RunnerHandle, RunnerReport, Work,
    WorkAction, WorkCommand, WorkConfig, WorkPolicy,
};
use ringrift_proto::election::Event as ElectionEvent;
use ringrift_proto::node::{Event, Fact, Node, Output};
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// The shortest time between two updates of the policy while the work reports nothing.
const POLICY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct LeaderWork {
    config: Config,
    work: Work,
    policy: WorkPolicy,
    requests: mpsc::UnboundedReceiver<RunnerCommand>,
    check_results: Arc<CheckResults>,
    check_streak: Streak,
    next_check_at: Instant,
    next_update_at: Instant,
    /// The facts that the node has yet to receive.
    facts: VecDeque<Fact>,
    /// Whether the health check counts on followers too.
    pub(crate) checks_followers: bool,
    /// How often the work has started.
    pub(crate) starts: usize,
}

impl LeaderWork {
    /// Creates the work of `me`: the hooks of `config`, or else a command as under `exec`.
    pub(crate) fn new(me: NodeId, config: &Config, now: Instant) -> Self {
        let hooks = config.hooks.clone();
        let command =
            WorkCommand { argv: vec!["program".to_owned()], restart: RestartPolicy::Always };
        let command = if hooks.has_work() { None } else { Some(command) };
        let work_config = WorkConfig { hooks, command, address: None };

        let (request_sender, requests) = mpsc::unbounded_channel();
        let runner = RunnerHandle {
            requests: request_sender,
            stop_deadline: watch::Sender::new(None),
            kill_at: watch::Sender::new(Instant::NEVER),
        };
        let (_, interrupted) = mpsc::unbounded_channel();
        let expiring_lease = watch::Sender::new(None);
        let work = Work::new(me, PathBuf::new(), work_config, runner, expiring_lease, interrupted);

        let check_results = Arc::<CheckResults>::default();
        let check = config.health.as_ref().map(|check| (check, Arc::clone(&check_results)));
        let health = HealthTracker::new(check, true, None);
        Self {
            config: config.clone(),
            work,
            checks_followers: health.checks_followers(),
            policy: WorkPolicy::new(health),
            requests,
            check_results,
            check_streak: Streak::default(),
            next_check_at: now,
            next_update_at: now,
            facts: VecDeque::new(),
            starts: 0,
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.work.is_busy()
    }

    /// Returns when the work must stop unless the lease is renewed.
    pub(crate) fn deadline(&self, node: &Node) -> Option<Instant> {
        if self.is_running() { self.work.next_deadline(node.lease_end()) } else { None }
    }

    pub(crate) fn on_output(&mut self, now: Instant, node: &Node, output: &Output) {
        if matches!(output, Output::Send { .. } | Output::Persist { .. }) {
            return;
        }

        self.policy.on_output(now, output);
        match *output {
            Output::StartWork { term } => self.work.on_gained(term, node.lease_end()),
            Output::StopWork { term, cause, by } => {
                let action = self.work.stop(term, cause, by);
                self.queue(action);
            }
            Output::Notify(Event::Election(ElectionEvent::LeadershipLost { cause, .. })) => {
                self.work.on_lost(now, cause);
            }
            _ => {}
        }
    }

    /// Lets the work act on the time and the lease. Returns the next fact for the node.
    pub(crate) fn poll_fact(&mut self, now: Instant, node: &Node) -> Option<Fact> {
        while self.is_running() {
            self.work.tick(now, node.lease_end());
            let Ok(request) = self.requests.try_recv() else { break };
            self.run(now, request);
            self.work.tick(now, node.lease_end());
            self.update_policy(now, node);
        }
        if now >= self.next_update_at {
            self.update_policy(now, node);
        }
        self.facts.pop_front()
    }

    /// Plays the part of the runner thread.
    fn run(&mut self, now: Instant, request: RunnerCommand) {
        let report = match request {
            RunnerCommand::Gain(gain) => {
                self.starts += 1;
                RunnerReport::Prepared { term: gain.term }
            }
            RunnerCommand::Stop { term, .. } => RunnerReport::Stopped { term },
            RunnerCommand::LeaderChange { .. } => return,
        };
        self.policy.on_report(&report, self.work.current_term());
        let action = self.work.on_report(now, report);
        self.queue(action);
    }

    fn queue(&mut self, action: Option<WorkAction>) {
        match action {
            Some(WorkAction::Report(fact)) => self.facts.push_back(fact),
            Some(WorkAction::Finish(_)) => unreachable!("the program never exits"),
            None => {}
        }
    }

    fn update_policy(&mut self, now: Instant, node: &Node) {
        self.next_update_at = now + POLICY_INTERVAL;
        if let Some(check) = &self.config.health
            && now >= self.next_check_at
        {
            self.next_check_at = now + check.interval;
            self.check_results.record(&mut self.check_streak, check.into(), now, Ok(()));
        }

        let observation = Observation {
            is_leader: node.lease_end().is_some(),
            is_worker: false,
            is_work_stopped: node.core().voters().work_stop.is_some(),
            work: self.work.status(),
            placement: &Default::default(),
            lacks_address: false,
        };
        self.policy.update(now, observation);

        while let Some(action) = self.policy.poll_action() {
            match action {
                Action::Report(fact) => self.facts.push_back(fact),
                Action::ForgetExits => self.work.forget_exits(),
                // These only feed counters and messages.
                Action::RecordFailure { .. } | Action::CountRestart => {}
            }
        }
    }
}
