//! Installs the new file, restarts the nodes in a safe order, and puts the previous file back if that
//! has done harm.

use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use ringrift_client::api::LocksResponse;
use ringrift_client::api::summary::WorkState;
use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;

use super::health::{Health, leader_work};
use super::inspect::{Installation, Progress};
use super::markers::{Backup, Marker, Markers};
use super::monitor::Monitor;
use super::plan::{self, Action, Plan, Target};
use super::{NewFile, Overrides};
use crate::exit::Failure;
use crate::rollout::cluster::{Cluster, NodeState, Role, in_parallel};
use crate::rollout::machine::{Error, Machine, Request, poll};

/// How long the cluster may take to spare a voter, to find a successor, or to move a lock.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether the steps install the new file, or put the previous one back.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forward,
    Back,
}

/// Why a rollout has ended early.
enum Halt {
    /// A step could not be taken, through no fault of the new file.
    Interrupted(String),
    /// A node has not returned, or work that was healthy no longer is.
    Harmful(String),
}

/// The work that remains on one machine.
#[derive(Clone, Copy)]
struct Step<'a> {
    target: &'a Target,
    action: Action,
    file: &'a [u8],
    direction: Direction,
}

impl Step<'_> {
    fn node(&self) -> NodeId {
        self.target.machine.node
    }

    fn restarts_voter(&self) -> bool {
        self.action == Action::Restart && self.target.installation.role == Role::Voter
    }

    /// Returns the advice for a restart that would cause an outage. An undo has none, because the
    /// operator would add the option to the command that has just failed.
    fn outage_advice(&self) -> &'static str {
        match self.direction {
            Direction::Forward => " To restart it anyway, add `--allow-outage`.",
            Direction::Back => "",
        }
    }

    fn interrupted(&self, error: Error) -> Halt {
        Halt::Interrupted(format!("{}: {error}", self.node()))
    }
}

/// Turns the failure of a verification into a halt. Without a connection, nothing is known.
fn harmful(context: &str, error: Error) -> Halt {
    match error {
        Error::Disconnected(reason) => {
            Halt::Interrupted(format!("a connection was lost: {reason}"))
        }
        Error::Failed(reason) => Halt::Harmful(format!("{context}: {reason}")),
    }
}

pub(super) struct Rollout<'a> {
    cluster: &'a Cluster<'a>,
    plan: &'a Plan,
    new: &'a NewFile,
    overrides: Overrides,
    monitor: Monitor<'a>,
    markers: Markers,
    has_changed: AtomicBool,
}

impl<'a> Rollout<'a> {
    pub(super) fn new(
        cluster: &'a Cluster<'a>,
        plan: &'a Plan,
        new: &'a NewFile,
        overrides: Overrides,
    ) -> Self {
        Self {
            cluster,
            plan,
            new,
            overrides,
            monitor: Monitor::new(cluster, &plan.targets, &new.config),
            markers: Markers::found_on(&plan.targets),
            has_changed: AtomicBool::new(false),
        }
    }

    /// Executes the plan, and returns its summary.
    pub(super) fn run(&self) -> Result<String, Failure> {
        let halt = match self.install() {
            Ok(summary) => return Ok(summary),
            Err(Halt::Interrupted(reason)) => match self.find_failed_voters() {
                Some(failure) => failure,
                None => return Err(self.interruption(&reason)),
            },
            Err(Halt::Harmful(reason)) => reason,
        };

        self.cluster.environment.print(&format!("\n{halt}\nPutting the previous file back."));
        match self.undo() {
            Ok(summary) => Err(Failure::unavailable(format!("{halt}\n{summary}"))),
            Err(Halt::Interrupted(reason) | Halt::Harmful(reason)) => {
                self.resume_all();
                let mut markers =
                    self.plan.targets.iter().filter_map(|target| self.markers.get(target));
                let backup =
                    markers.find(Marker::is_open).map_or(self.new.backup, |marker| marker.backup);
                Err(Failure::unavailable(format!(
                    "{halt}\nPutting the previous file back has failed too: {reason}\n\
                     See `ringrift-p2p status`. To try again, roll out the file that each machine \
                     that has changed keeps with the suffix {}. If the node there is down, add \
                     `--via HOST`.",
                    backup.path("")
                )))
            }
        }
    }

    /// Describes the voters that were healthy, and have failed with the new file. Their work can fail
    /// after their own step, and then shows only as a leader that cannot be spared or has no successor.
    fn find_failed_voters(&self) -> Option<String> {
        let mut failed = Vec::new();
        for target in &self.plan.targets {
            if self.markers.get(target).is_some_and(|marker| marker.is_open())
                && let Ok(status) = target.machine.status()
                && status.config_version.hash == self.new.config.hash
                && self.plan.health.has_lost_voter(&status)
            {
                failed.push(target.machine.node);
            }
        }

        if failed.is_empty() {
            return None;
        }
        Some(format!(
            "the work or the health check fails on {} with the new file",
            format_list(&failed)
        ))
    }

    fn interruption(&self, reason: &str) -> Failure {
        if !self.has_changed.load(Ordering::Relaxed) {
            return Failure::refused(format!("{reason}\nNothing has changed."));
        }

        self.resume_all();
        Failure::unavailable(format!(
            "{reason}\nThe rollout is unfinished. To finish it, repeat this command."
        ))
    }

    fn install(&self) -> Result<String, Halt> {
        let mut steps = Vec::new();
        for target in self.plan.targets.iter().filter(|target| target.action != Action::Nothing) {
            let file = &self.new.bytes;
            steps.push(Step { target, action: target.action, file, direction: Direction::Forward });
        }

        self.cluster.environment.print("");
        // Beside this rollout's markers, those of a completed one would seem to be unfinished.
        self.close_markers(|target| target.installation.progress != Progress::Begun)?;
        self.take_steps(steps)?;
        self.wait_for_work(&self.plan.final_health, self.new.config.health.is_none())?;

        let summary = self.summarize();
        self.close_markers(|_| true)?;
        Ok(summary)
    }

    /// Puts the previous file back on every machine that has an open marker, and returns the summary.
    fn undo(&self) -> Result<String, Halt> {
        let mut steps = Vec::new();
        let mut disconnection = None;
        for target in &self.plan.targets {
            let Some(marker) = self.markers.get(target).filter(Marker::is_open) else { continue };
            match target.machine.patient_status(self.cluster.environment) {
                Ok(status) => {
                    let action = plan::action_to_undo(
                        &target.installation,
                        &marker,
                        status.as_ref().ok(),
                        self.new,
                    );
                    let file = &target.installation.restore;
                    steps.push(Step { target, action, file, direction: Direction::Back });
                }
                Err(error) => disconnection = Some(format!("{}: {error}", target.machine.node)),
            }
        }

        // The lost machine may lead, so nothing shows whether a running voter can be spared. A node
        // that is down can only gain from its previous file.
        if let Some(reason) = disconnection {
            for step in steps.into_iter().filter(|step| self.is_down(step)) {
                self.take_step(step)?;
            }
            return Err(Halt::Interrupted(reason));
        }

        self.take_steps(steps.clone())?;
        // The markers go even if the work does not recover, or every later run would expect it to.
        let outcome = match self.monitor.wait_for_work(&self.plan.final_health, false) {
            Ok(()) => ".".to_owned(),
            Err(Error::Failed(fault)) => {
                format!(", but that has not helped: {fault}. See `ringrift-p2p status`.")
            }
            Err(Error::Disconnected(reason)) => return Err(Halt::Interrupted(reason)),
        };
        self.close_markers(|_| true)?;

        let mut restored = Vec::new();
        for step in steps {
            let Target { machine, installation, .. } = step.target;
            let path = Backup::Previous.path(&installation.path);
            let result = match &installation.earlier {
                Some(earlier) => step.target.write_backup(Backup::Previous, earlier),
                None => machine.run(Request::Remove(&path)),
            };
            if let Err(error) = result {
                self.cluster.report(step.node(), &format!("cannot restore {path}: {error}"));
            }
            if installation.restore != self.new.bytes || installation.file != self.new.bytes {
                restored.push(step.node());
            }
        }
        if restored.is_empty() {
            return Ok("There was no other file to put back. See `ringrift-p2p status`.".to_owned());
        }
        Ok(format!("The previous file is back on {}{outcome}", format_list(&restored)))
    }

    /// Updates the followers one at a time, then the other machines, and the leader last.
    fn take_steps(&self, steps: Vec<Step<'_>>) -> Result<(), Halt> {
        let (urgent, steps): (Vec<_>, Vec<_>) =
            steps.into_iter().partition(|step| self.is_urgent(step));
        for step in urgent {
            self.take_step(step)?;
        }

        let (mut voters, mut others): (Vec<_>, Vec<_>) =
            steps.into_iter().partition(Step::restarts_voter);
        // If a bad file kept the entry node from starting, this command could not be repeated there.
        voters.sort_by_key(|step| step.node() == self.cluster.entry.node);

        while !voters.is_empty() {
            let leader = self.monitor.leader().ok().and_then(|(_, status)| status.leader_id);
            let leads = |step: &Step<'_>| leader.as_deref() == Some(step.node().as_str());
            // A voter that the new file has broken goes first, because the others cannot be spared.
            let indispensable = self.monitor.indispensable().unwrap_or_default();
            voters.sort_by_key(|step| {
                (leads(step), indispensable.contains(&step.node().to_string()))
            });

            let step = voters.remove(0);
            if leads(&step) {
                self.take_steps_in_parallel(core::mem::take(&mut others))?;
            }
            self.take_step(step)?;
        }
        self.take_steps_in_parallel(others)
    }

    /// Returns whether the cluster has to do without a node until its step is taken.
    fn is_urgent(&self, step: &Step<'_>) -> bool {
        self.markers.has_drained(step.target) || (step.restarts_voter() && self.is_down(step))
    }

    fn is_down(&self, step: &Step<'_>) -> bool {
        matches!(step.target.machine.patient_status(self.cluster.environment), Ok(Err(_)))
    }

    /// Takes the steps at once, except on machines that hand a fragile lock to each other.
    fn take_steps_in_parallel(&self, steps: Vec<Step<'_>>) -> Result<(), Halt> {
        let Some(first) = steps.first().copied() else { return Ok(()) };
        let locks = self.locks().map_err(|error| first.interrupted(error))?;
        let (sequential, parallel): (Vec<_>, Vec<_>) = steps.into_iter().partition(|step| {
            let node = step.node().to_string();
            let mut locks = plan::fragile_locks(&locks);
            step.action == Action::Restart
                && locks.any(|lock| lock.holder == node || lock.waiting.contains(&node))
        });

        let has_failed = AtomicBool::new(false);
        let results = in_parallel(&parallel, |&step| {
            if has_failed.load(Ordering::Relaxed) && step.direction == Direction::Forward {
                return Ok(());
            }
            self.take_step(step).inspect_err(|_| has_failed.store(true, Ordering::Relaxed))
        });
        results.into_iter().collect::<Result<(), Halt>>()?;

        for step in sequential {
            self.take_step(step)?;
        }
        Ok(())
    }

    fn take_step(&self, step: Step<'_>) -> Result<(), Halt> {
        let Target { machine, installation, .. } = step.target;
        let interrupted = |error| step.interrupted(error);
        let expects_leader = match step.direction {
            Direction::Forward => self.plan.health.has_leader,
            // The new file may have cost the cluster its leader, until enough voters are restored.
            Direction::Back => self.monitor.leader().is_ok(),
        };
        let must_be_spare = step.restarts_voter() && expects_leader && !self.overrides.allow_outage;
        if must_be_spare {
            self.wait_until_spare(step).map_err(interrupted)?;
        }

        self.begin(step).map_err(interrupted)?;
        if step.action == Action::Restart && expects_leader {
            self.hand_over_leadership(step)?;
            self.hand_over_locks(step).map_err(interrupted)?;
        }
        // A handover lasts as long as the work takes to start, and another voter may have failed since.
        if must_be_spare {
            self.wait_until_spare(step).map_err(interrupted)?;
        }
        if step.action != Action::Finish {
            step.target.write(&installation.path, step.file).map_err(interrupted)?;
        }

        let file = match step.direction {
            Direction::Forward => "the file",
            Direction::Back => "the previous file",
        };
        match step.action {
            Action::Nothing | Action::Finish => {}
            Action::Install => self.cluster.report(step.node(), &format!("installed {file}")),
            Action::Reload => {
                machine.run(Request::ReloadKeys).map_err(interrupted)?;
                self.cluster
                    .report(step.node(), &format!("installed {file}, and reloaded the keys"));
            }
            Action::Restart => {
                self.cluster.report(step.node(), &format!("installed {file}; restarting"));
                machine
                    .run(Request::Restart)
                    .map_err(|error| harmful(&format!("{} does not start", step.node()), error))?;
            }
        }
        if matches!(installation.state, NodeState::Silent) {
            return Ok(());
        }

        if step.action != Action::Install {
            self.monitor
                .wait_for_node(step.target, expects_leader.then_some(&self.plan.health))
                .map_err(|error| harmful(&format!("{} has not returned", step.node()), error))?;
            self.cluster.report(step.node(), &format!("is running with {file}"));
        }
        self.resume(step.target).map_err(interrupted)?;

        if step.direction == Direction::Forward && step.action == Action::Restart {
            self.wait_for_work(&self.plan.health, false)?;
        }
        Ok(())
    }

    /// Waits until the cluster keeps its leader without this voter. The others need a moment to learn
    /// that the previous one is back.
    fn wait_until_spare(&self, step: Step<'_>) -> Result<(), Error> {
        poll(self.cluster.environment, HANDOVER_TIMEOUT, || {
            if self.monitor.indispensable()?.contains(&step.node().to_string()) {
                return Err(Error::Failed(format!(
                    "the cluster cannot spare it; see `ringrift-p2p voters`.{}",
                    step.outage_advice()
                )));
            }
            Ok(())
        })
    }

    /// Records the change, and saves the file that it replaces. The marker comes last, because it
    /// vouches for that backup.
    fn begin(&self, step: Step<'_>) -> Result<(), Error> {
        let Target { machine, installation, .. } = step.target;
        self.has_changed.store(true, Ordering::Relaxed);
        if step.action == Action::Finish {
            return Ok(());
        }

        let command = format!("rollout config {}", self.new.config.hash);
        let mut marker = self.markers.get(step.target).unwrap_or_default();
        if step.direction == Direction::Back {
            if marker.backup == Backup::Previous {
                self.keep_undone_file(step.target)?;
            }
            return machine.run(Request::Record(&format!("{command} (undo)")));
        }

        machine.run(Request::Record(&command))?;
        if self.new.backup == Backup::Undone
            && marker.is_open()
            && marker.backup == Backup::Previous
        {
            // This abandons an unfinished rollout, whose previous file remains the one to restore.
            self.keep_undone_file(step.target)?;
        } else {
            step.target.write_backup(self.new.backup, &installation.restore)?;
            marker.backup = self.new.backup;
        }

        if !marker.is_open()
            && let Some(status) = installation.state.status()
        {
            marker.running_hash.clone_from(&status.config_version.hash);
        }
        marker.new_hash.clone_from(&self.new.config.hash);
        marker.replaces = self
            .plan
            .targets
            .iter()
            .filter_map(|target| target.installation.hash.clone())
            .collect();
        marker.health.clone_from(&self.plan.final_health);
        marker.needs_restart = step.action == Action::Restart;
        self.markers.save(step.target, marker)
    }

    /// Saves the file that was found on a machine before it is taken back. It may be the only copy of
    /// the operator's edits.
    fn keep_undone_file(&self, target: &Target) -> Result<(), Error> {
        let Installation { file, restore, .. } = &target.installation;
        if file == restore {
            return Ok(());
        }
        target.write_backup(Backup::Undone, file)
    }

    /// Has the leader step down, which gives its work the time of a planned stop. The work must then
    /// come up with the new file while this node, with the previous one, can still take it back.
    fn hand_over_leadership(&self, step: Step<'_>) -> Result<(), Halt> {
        let machine = &step.target.machine;
        if !self.is_leader(machine).map_err(|error| step.interrupted(error))? {
            return Ok(());
        }

        let is_optional = self.overrides.allow_outage || step.direction == Direction::Back;
        let timeout = if is_optional { Duration::ZERO } else { HANDOVER_TIMEOUT };
        let handover = poll(self.cluster.environment, timeout, || {
            // A follower would forward the command, and move the work a second time.
            if self.is_leader(machine)? { machine.run(Request::StepDown) } else { Ok(()) }
        });
        match handover {
            Ok(()) => self.cluster.report(step.node(), "stepped down"),
            Err(Error::Failed(_)) if is_optional => return Ok(()),
            Err(error) => return Err(step.interrupted(error)),
        }
        if step.direction == Direction::Back {
            return Ok(());
        }

        // If the work has come back, its state describes this node, and not the cause.
        let result = self.wait_for_work(&self.plan.health, false);
        if self.is_leader(machine).map_err(|error| step.interrupted(error))? {
            return Err(Halt::Harmful(format!(
                "the voters with the new file could not keep the work, so {} leads again",
                step.node()
            )));
        }
        result
    }

    /// Drains the node if one of its locks would not survive the restart, and can move.
    fn hand_over_locks(&self, step: Step<'_>) -> Result<(), Error> {
        let Target { machine, .. } = step.target;
        let locks = self.locks()?;
        let Some(lock) = plan::lock_to_move(&locks, step.node()) else { return Ok(()) };
        // A node that is down cannot be drained, and its locks expire anyway.
        let Ok(status) = machine.patient_status(self.cluster.environment)? else { return Ok(()) };

        if status.drained != Some(true) {
            self.markers.set_drained(step.target, true)?;
            machine.run(Request::Drain)?;
            self.cluster.report(step.node(), &format!("drained, to move the lock {lock}"));
        }

        let handover =
            poll(self.cluster.environment, HANDOVER_TIMEOUT, || {
                match plan::lock_to_move(&self.locks()?, step.node()) {
                    Some(lock) => Err(Error::Failed(format!(
                        "the lock {lock} has not moved, and might not survive a restart; see \
                         `ringrift-p2p locks`.{}",
                        step.outage_advice()
                    ))),
                    None => Ok(()),
                }
            });
        match handover {
            Err(Error::Failed(_)) if self.overrides.allow_outage => Ok(()),
            result => result,
        }
    }

    /// Undoes the rollout's own drain of a machine, if there is one.
    fn resume(&self, target: &Target) -> Result<(), Error> {
        if !self.markers.has_drained(target) {
            return Ok(());
        }

        target.machine.run(Request::Resume)?;
        self.cluster.report(target.machine.node, "resumed");
        self.markers.set_drained(target, false)
    }

    /// Undoes the drains that can be undone after a failure. The markers remember the others.
    fn resume_all(&self) {
        for target in &self.plan.targets {
            if self.resume(target).is_err() {
                self.cluster.report(target.machine.node, "may still be drained");
            }
        }
    }

    fn is_leader(&self, machine: &Machine) -> Result<bool, Error> {
        Ok(machine.patient_status(self.cluster.environment)?.is_ok_and(|status| status.is_leader))
    }

    /// Returns the lock table. Without a leader there is none, and no lock could move.
    fn locks(&self) -> Result<LocksResponse, Error> {
        let timeout = if self.plan.health.has_leader { HANDOVER_TIMEOUT } else { Duration::ZERO };
        match poll(self.cluster.environment, timeout, || self.monitor.locks()) {
            Err(Error::Failed(_)) => Ok(LocksResponse::default()),
            result => result,
        }
    }

    fn wait_for_work(&self, health: &Health, must_settle: bool) -> Result<(), Halt> {
        self.monitor
            .wait_for_work(health, must_settle)
            .map_err(|error| harmful("work that was healthy no longer is", error))
    }

    fn close_markers(&self, is_over: fn(&Target) -> bool) -> Result<(), Halt> {
        let targets = self.plan.targets.iter();
        let marked: Vec<_> = targets
            .filter(|target| is_over(target) && self.markers.get(target).is_some())
            .collect();
        self.has_changed.fetch_or(!marked.is_empty(), Ordering::Relaxed);
        let results = in_parallel(&marked, |target| {
            self.markers
                .close(target)
                .map_err(|error| Halt::Interrupted(format!("{}: {error}", target.machine.node)))
        });
        results.into_iter().collect()
    }

    fn summarize(&self) -> String {
        let nodes: Vec<NodeId> =
            self.plan.targets.iter().map(|target| target.machine.node).collect();
        let mut summary = format!("\nThe file is installed on {}.", format_list(&nodes));

        let Ok((_, status)) = self.monitor.leader() else {
            return summary + "\nNo leader is known: see `ringrift-p2p status`.";
        };
        let leader = status.leader_id.as_deref().unwrap_or_default();
        summary += &match leader_work(&status).map(|work| work.state) {
            Some(WorkState::Serving) => format!("\n{leader} leads, and its work serves."),
            Some(WorkState::Stopped) => format!("\n{leader} leads, and the work is still stopped."),
            Some(WorkState::Idle) | None => format!("\n{leader} leads."),
            Some(_) => {
                format!("\n{leader} leads, but its work does not serve: see `ringrift-p2p status`.")
            }
        };
        if let Some(voter) = plan::failback_target(&status, &self.new.config) {
            summary += &format!(
                "\nFailback will move the work again, to {voter}. To prevent that in future, set \
                 `election.failback: false`."
            );
        }
        summary
    }
}
