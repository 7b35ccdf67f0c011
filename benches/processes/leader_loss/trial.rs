//! One partition of the leader's host, on a new cluster of one contender. That host has the writer.

use core::time::Duration;
use serde::Serialize;
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::Instant;

use super::Contender;
use crate::timeline::{Outcome, Timeline};
use crate::writer::{self, now};
use crate::{history, wrappers};
use support::etcd::Etcd;
use support::lab::{AFTER_ELECTION, Lab, sleep_phase_offset};
use support::process::Process;
use support::{WAIT_TIMEOUT, wait_for};

const HOSTS: usize = 3;

/// The time between two writes. A writer's first write is immediate, so this limits only the
/// resolution of overlaps and gaps.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// The longest renewal interval, which is that of etcd's default TTL. The faults of successive runs
/// are spread over it.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(3_333);

/// How long the old writer is watched after its successor has started.
const OVERLAP_WINDOW: Duration = Duration::from_secs(10);

/// How long the writers are watched after an outage. An election renews etcd's leases, so a lock
/// whose holder has given up can last for another TTL and an election timeout.
const RECOVERY_WINDOW: Duration = Duration::from_secs(15);

/// How long recording continues after a window, to show which writers were still active.
const MARGIN: Duration = Duration::from_millis(500);

/// The time between two readings of the writers' file.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The longest delay before an `etcdctl lock` that has exited is restarted.
const RESTART_DELAY: Duration = Duration::from_millis(20);

/// What the cluster has been through before the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum History {
    Fresh,
    /// See [`history::suffer_outages`].
    Outages,
}

/// The result of a permanent partition.
#[derive(Clone, Copy, Serialize)]
pub struct Takeover {
    pub history: History,
    pub outcome: Outcome,
    /// The number of times that an `etcdctl lock` was restarted.
    pub restarts: usize,
    /// The time that the partitioning command took, which the takeover time includes.
    injection_seconds: f64,
}

/// What a temporary partition did to the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Effect {
    Survived,
    /// The writer stopped or was restarted, but no other host wrote.
    Interrupted,
    /// A writer started on another host.
    Moved,
}

/// The result of a temporary partition.
#[derive(Clone, Copy, Serialize)]
pub struct Outage {
    pub seconds: f64,
    pub effect: Effect,
    /// An upper bound of the actual duration: it includes the commands that cut and repair the link.
    max_seconds: f64,
}

/// Partitions the leader's host permanently.
pub fn take_over(contender: Contender, history: History, run: usize) -> Takeover {
    let lab = start_lab(contender);
    let mut trial = Trial::start(&lab, contender, history);
    let holder = trial.settle(run);

    let start = now();
    lab.bridge().set_forwarding(holder, false);
    let injection_seconds = now() - start;
    let Some((successor, first_write)) = trial.wait_for_successor(holder, start, WAIT_TIMEOUT)
    else {
        panic!("{contender:?}: no takeover within {WAIT_TIMEOUT:?}");
    };
    trial.supervise(OVERLAP_WINDOW + MARGIN);

    let timeline = trial.timeline();
    assert_eq!(timeline.hosts_at(start), [holder], "{contender:?}: active hosts at the fault");
    let window = start..first_write + OVERLAP_WINDOW.as_secs_f64();
    let outcome = timeline.outcome(&window, successor);
    Takeover { history, outcome, restarts: trial.restarts, injection_seconds }
}

/// Partitions the leader's host of a fresh cluster for `duration`.
pub fn interrupt(contender: Contender, duration: Duration, run: usize) -> Outage {
    let lab = start_lab(contender);
    let mut trial = Trial::start(&lab, contender, History::Fresh);
    let holder = trial.settle(run);

    let start = now();
    lab.bridge().set_forwarding(holder, false);
    trial.supervise(duration);
    lab.bridge().set_forwarding(holder, true);
    let repaired_at = now();
    let successor = trial.wait_for_successor(holder, start, RECOVERY_WINDOW + MARGIN);

    let timeline = trial.timeline();
    assert_eq!(timeline.hosts_at(start), [holder], "{contender:?}: active hosts at the fault");
    let window = start..repaired_at + RECOVERY_WINDOW.as_secs_f64();
    let effect = if successor.is_some() {
        Effect::Moved
    } else if timeline.has_sole_writer(holder, &window) {
        Effect::Survived
    } else {
        Effect::Interrupted
    };
    Outage { seconds: duration.as_secs_f64(), effect, max_seconds: repaired_at - start }
}

/// Creates the hosts, and starts their nodes if `contender` has any.
fn start_lab(contender: Contender) -> Lab {
    let mut lab = Lab::in_memory(HOSTS).expect("the lab should have network namespaces");
    lab.supervised = true;
    if contender == Contender::ExecShortLease {
        lab.config.append("election:\n  lease: 2s\n");
    }
    for host in 0..HOSTS {
        match contender {
            Contender::Exec | Contender::ExecShortLease => {
                let writer = writer::command_line(&writes_file(&lab), host, WRITE_INTERVAL);
                lab.start_with_work(host, &writer.each_ref().map(String::as_str));
            }
            Contender::LeaderAware => lab.start(host),
            Contender::Etcd | Contender::EtcdShortestTtl => {}
        }
    }
    lab
}

fn writes_file(lab: &Lab) -> PathBuf {
    lab.path("writes")
}

/// Returns the command of the leader-aware program on `host`.
fn leader_aware_program(lab: &Lab, host: usize) -> Command {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let mut command = lab.command(host, "python3");
    command.env("PYTHONPATH", root.join("examples")).env("PYTHONDONTWRITEBYTECODE", "1");
    command.arg(root.join("benches/processes/leader_loss/leader_aware.py")).arg(writes_file(lab));
    command.args([host.to_string(), WRITE_INTERVAL.as_millis().to_string()]);
    command
}

/// Waits until all of etcd's members are connected, and returns the host of its leader. Otherwise
/// the next fault could cost etcd its quorum, and not only its leader.
fn wait_for_etcd(etcd: &Etcd) -> usize {
    etcd.wait_connected();
    wait_for("etcd's leader", || (0..HOSTS).find(|&host| etcd.leads(host)))
}

/// The processes of a contender other than its nodes, which are killed on drop.
struct Trial<'a> {
    lab: &'a Lab,
    contender: Contender,
    etcd: Option<Etcd<'a>>,
    programs: Vec<Process>,
    /// Each `etcdctl lock` with its host, beginning with the holder.
    wrappers: Vec<(usize, Process)>,
    restarts: usize,
}

impl<'a> Trial<'a> {
    /// Starts the remaining processes, and puts the cluster through `history`.
    fn start(lab: &'a Lab, contender: Contender, history: History) -> Self {
        let mut trial = Self {
            lab,
            contender,
            etcd: None,
            programs: Vec::new(),
            wrappers: Vec::new(),
            restarts: 0,
        };
        match contender {
            Contender::Exec | Contender::ExecShortLease => {}
            Contender::LeaderAware => trial.start_programs(),
            Contender::Etcd | Contender::EtcdShortestTtl => trial.etcd = Some(Etcd::start(lab)),
        }

        if history == History::Outages {
            history::suffer_outages_of(lab, || trial.wait_for_leader());
        }

        // `etcdctl lock` does not stop its command when it loses the lock, so an earlier start
        // would leave stale writers from the history.
        if trial.etcd.is_some() {
            trial.start_wrappers();
        }
        wait_for("the first write", || (!trial.timeline().is_empty()).then_some(()));
        trial
    }

    fn start_programs(&mut self) {
        for host in 0..HOSTS {
            let name = format!("program-{host}");
            let command = leader_aware_program(self.lab, host);
            self.programs.push(Process::start(command, &self.lab.path(""), &name));
        }
    }

    /// Starts the holder on etcd's leader, and once it is writing, a waiter on each other host.
    fn start_wrappers(&mut self) {
        let holder = self.wait_for_leader();
        self.wrappers.push((holder, self.start_wrapper(holder)));
        wait_for("the holder's first write", || (!self.timeline().is_empty()).then_some(()));
        for host in 0..HOSTS {
            if host != holder {
                self.wrappers.push((host, self.start_wrapper(host)));
            }
        }
    }

    /// Starts `etcdctl lock` with the local member as its only endpoint, as by default.
    fn start_wrapper(&self, host: usize) -> Process {
        let options: &[&str] =
            if self.contender == Contender::EtcdShortestTtl { &["--ttl", "2"] } else { &[] };
        let writer = writer::command_line(&writes_file(self.lab), host, WRITE_INTERVAL);
        let command = wrappers::etcdctl(self.lab, host, host..host + 1, options, "work", &writer);
        Process::start(command, &self.lab.path(""), &format!("etcdctl-{host}"))
    }

    fn wait_for_leader(&self) -> usize {
        match &self.etcd {
            Some(etcd) => wait_for_etcd(etcd),
            None => self.lab.wait_followed(|_| true),
        }
    }

    /// Waits until the leader's host has had the only writer for [`AFTER_ELECTION`], and returns
    /// that host.
    fn settle(&mut self, run: usize) -> usize {
        wait_for("a sole writer on the leader's host", || {
            if let Some(etcd) = &self.etcd {
                let (holder, _) = self.wrappers[0];
                etcd.make_lead(holder);
            }
            self.supervise(AFTER_ELECTION + MARGIN * 2);
            sleep_phase_offset(run, RENEWAL_INTERVAL);

            let leader = match &self.etcd {
                Some(etcd) => (0..HOSTS).find(|&host| etcd.leads(host))?,
                None => self.lab.wait_followed(|_| true),
            };
            let end = now() - MARGIN.as_secs_f64();
            let window = end - AFTER_ELECTION.as_secs_f64()..end;
            self.timeline().has_sole_writer(leader, &window).then_some(leader)
        })
    }

    /// Waits up to `timeout` for a writer to start after `time` on a host other than `holder`.
    /// Returns its host and the time of its first write.
    fn wait_for_successor(
        &mut self,
        holder: usize,
        time: f64,
        timeout: Duration,
    ) -> Option<(usize, f64)> {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            self.supervise(POLL_INTERVAL);
            if let Some(successor) = self.timeline().successor(holder, time) {
                return Some(successor);
            }
        }
        None
    }

    /// Waits for `duration`, and meanwhile restarts each `etcdctl lock` that exits, as a service
    /// manager would. A waiter exits with an error if its own lease expires during an election.
    fn supervise(&mut self, duration: Duration) {
        if self.wrappers.is_empty() {
            sleep(duration);
            return;
        }

        let deadline = Instant::now() + duration;
        while let Some(remaining) = deadline.checked_duration_since(Instant::now()) {
            for index in 0..self.wrappers.len() {
                let (host, ref mut wrapper) = self.wrappers[index];
                if wrapper.wait_timeout(Duration::ZERO).is_some() {
                    self.wrappers[index] = (host, self.start_wrapper(host));
                    self.restarts += 1;
                }
            }
            sleep(remaining.min(RESTART_DELAY));
        }
    }

    fn timeline(&self) -> Timeline {
        Timeline::read(&writes_file(self.lab))
    }
}
