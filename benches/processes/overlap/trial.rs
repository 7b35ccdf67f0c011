//! One fault, injected into all tools at the same moment on three new hosts.
//!
//! Each tool has a holder on one host and a waiter on another. The holder's host leads none of the
//! clusters, so no tool needs an election to recover.

use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::PathBuf;
use std::thread::sleep;

use super::{Fault, Tool};
use crate::consul::Consul;
use crate::keepalived::{BACKUP_PRIORITY, Keepalived, MASTER_PRIORITY, Router};
use crate::timeline::{Outcome, Timeline};
use crate::writer::{self, now};
use crate::{history, wrappers};
use support::etcd::Etcd;
use support::lab::{Lab, sleep_phase_offset};
use support::process::Process;
use support::wait_for;

const HOSTS: usize = 3;

/// The time between two writes, and therefore the resolution of the results.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// Long enough for the waiters to join the queue.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// The longest renewal interval, which is Consul's. The faults of successive runs are spread over
/// it.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(7_500);

/// How long recording continues after the window, in seconds, to show which writers were still
/// active.
const MARGIN_SECS: f64 = 1.0;

/// Injects `fault`, and returns the outcome for each tool that it applies to.
pub fn run(fault: Fault, tools: &[Tool], run: usize, window: Duration) -> Vec<(Tool, Outcome)> {
    let tools: Vec<Tool> = tools.iter().copied().filter(|&tool| fault.applies_to(tool)).collect();
    let mut lab = Lab::in_memory(HOSTS).expect("the lab should have network namespaces");
    lab.supervised = true;
    (0..HOSTS).for_each(|host| lab.start(host));
    let trial = Trial::start(&lab, &tools);
    sleep(SETTLE_TIME);
    sleep_phase_offset(run, RENEWAL_INTERVAL);

    // The virtual IP is recorded from before the fault, like the writers.
    let mut addresses = AddressLog::default();
    let healthy_at = now() + MARGIN_SECS / 2.0;
    addresses.record_until(&lab, healthy_at + MARGIN_SECS / 2.0);
    let start = trial.inject(fault);
    let window = start..start + window.as_secs_f64();
    addresses.record_until(&lab, window.end + MARGIN_SECS);

    let evaluate = |&tool: &Tool| {
        let writers = Timeline::read(&trial.file(tool));
        let timeline = if tool == Tool::VirtualIp { &addresses.timeline } else { &writers };
        let active = timeline.hosts_at(healthy_at);
        assert_eq!(active, [trial.holder], "{}: active hosts before {fault:?}", tool.label());
        (tool, timeline.outcome(&window, trial.waiter))
    };
    tools.iter().map(evaluate).collect()
}

/// The running tools, which are killed on drop.
struct Trial<'a> {
    lab: &'a Lab,
    holder: usize,
    waiter: usize,
    etcd: Option<Etcd<'a>>,
    consul: Option<Consul<'a>>,
    wrappers: Vec<(usize, Process)>,
    keepalived: Vec<(usize, Keepalived)>,
}

impl<'a> Trial<'a> {
    /// Starts the other clusters, then the holders, and once those are writing, the waiters.
    fn start(lab: &'a Lab, tools: &[Tool]) -> Self {
        let etcd = tools.contains(&Tool::EtcdLocal).then(|| Etcd::start(lab));
        let consul = tools.contains(&Tool::Consul).then(|| Consul::start(lab, &[]));
        history::prepare(lab);
        let consul_leader = consul.as_ref().map(Consul::wait_ready);
        let leader = lab.wait_settled();
        if let Some(etcd) = &etcd {
            etcd.make_lead(leader);
        }
        let holder = (0..HOSTS).find(|&host| host != leader && Some(host) != consul_leader);
        let holder = holder.expect("expected a host without a leader");
        let waiter = (0..HOSTS).find(|&host| host != leader && host != holder);
        let waiter = waiter.expect("expected a third host");

        let mut trial = Self {
            lab,
            holder,
            waiter,
            etcd,
            consul,
            wrappers: Vec::new(),
            keepalived: Vec::new(),
        };
        tools.iter().for_each(|&tool| trial.start_tool(tool, holder));
        for &tool in tools.iter().filter(|&&tool| tool != Tool::VirtualIp) {
            let is_writing = || (!Timeline::read(&trial.file(tool)).is_empty()).then_some(());
            wait_for(&format!("the first write under {}", tool.label()), is_writing);
        }
        tools.iter().for_each(|&tool| trial.start_tool(tool, waiter));
        trial
    }

    /// Returns the file that the writers of `tool` append to.
    fn file(&self, tool: Tool) -> PathBuf {
        self.lab.path(&format!("{tool:?}.writes"))
    }

    /// Starts `tool` on `host`. It runs the writer once it is that host's turn.
    fn start_tool(&mut self, tool: Tool, host: usize) {
        let lock = format!("{tool:?}");
        let (lab, writer) =
            (self.lab, writer::command_line(&self.file(tool), host, WRITE_INTERVAL));
        let command = match tool {
            Tool::Ringrift => wrappers::ringrift(lab, host, &[], &lock, &writer),
            Tool::EtcdLocal => wrappers::etcdctl(lab, host, host..host + 1, &[], &lock, &writer),
            Tool::EtcdAll => wrappers::etcdctl(lab, host, 0..HOSTS, &[], &lock, &writer),
            Tool::Consul => wrappers::consul(lab, host, &lock, &writer),
            Tool::Keepalived => {
                let priority = if host == self.holder { MASTER_PRIORITY } else { BACKUP_PRIORITY };
                let keepalived =
                    Keepalived::with_work(lab, host, Router::DEFAULT, priority, &writer);
                self.keepalived.push((host, keepalived));
                return;
            }
            Tool::VirtualIp => return,
        };
        let wrapper = Process::start(command, &self.lab.path(""), &format!("{lock}-{host}"));
        self.wrappers.push((host, wrapper));
    }

    /// Injects `fault`, and returns the time just before it did so.
    fn inject(&self, fault: Fault) -> f64 {
        let (wrappers, agents) = (self.wrapper_pids(), self.agent_pids());
        let signal = |pids: &[Pid], signal| {
            pids.iter().for_each(|&pid| kill_process(pid, signal).expect("signal the process"));
        };
        // Stop related processes first, so that none can react to the death of another.
        let kill_together = |pids: &[Pid]| {
            signal(pids, Signal::STOP);
            for &pid in pids.iter().rev() {
                let _may_be_gone = kill_process(pid, Signal::KILL);
            }
        };
        let start = now();
        match fault {
            Fault::Partition => self.lab.bridge().set_forwarding(self.holder, false),
            Fault::LinkDown => self.lab.bridge().set_cable(self.holder, false),
            Fault::KillWrapper => signal(&wrappers, Signal::KILL),
            Fault::StopWrapper => signal(&wrappers, Signal::STOP),
            Fault::KillWatchdog => kill_together(&[wrappers[0], self.watchdog_pid(wrappers[0])]),
            Fault::KillAgent => kill_together(&agents),
            Fault::StopAgent => signal(&agents, Signal::STOP),
        }
        start
    }

    /// Returns the wrappers on the holder's host.
    fn wrapper_pids(&self) -> Vec<Pid> {
        let wrappers = self.wrappers.iter().filter(|(host, _)| *host == self.holder);
        wrappers.map(|(_, wrapper)| wrapper.pid()).collect()
    }

    /// Returns every process of the daemons on the holder's host, parents before their children.
    fn agent_pids(&self) -> Vec<Pid> {
        let mut pids = vec![self.lab.pid(self.holder), self.lab.node_pid(self.holder)];
        pids.extend(self.etcd.as_ref().map(|etcd| etcd.pid(self.holder)));
        pids.extend(self.consul.as_ref().map(|consul| consul.pid(self.holder)));
        let keepalived = self.keepalived.iter().filter(|(host, _)| *host == self.holder);
        pids.extend(keepalived.flat_map(|(_, keepalived)| keepalived.pids()));
        pids
    }

    /// Returns the watchdog that the `ringrift-p2p lock` process `wrapper` has started.
    fn watchdog_pid(&self, wrapper: Pid) -> Pid {
        let is_watchdog = |pid: &i32| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            status.starts_with("Name:\tleader-work\n")
                && status.contains(&format!("\nPPid:\t{wrapper}\n"))
        };
        let pids =
            self.lab.net(self.holder).expect("the lab should have network namespaces").pids();
        pids.into_iter().find(is_watchdog).and_then(Pid::from_raw).expect("expected a watchdog")
    }
}

/// The periods in which each host had the virtual IP.
#[derive(Default)]
struct AddressLog {
    timeline: Timeline,
    /// The number of samples in which each host lacked the address, which identifies its current
    /// period.
    misses: [u32; HOSTS],
}

impl AddressLog {
    /// Samples all hosts until the writers' clock reaches `end`.
    fn record_until(&mut self, lab: &Lab, end: f64) {
        while now() < end {
            for (host, misses) in self.misses.iter_mut().enumerate() {
                if Router::DEFAULT.is_on(lab, host) {
                    self.timeline.record(host, *misses, now());
                } else {
                    *misses += 1;
                }
            }
            sleep(WRITE_INTERVAL);
        }
    }
}
