//! The faults and measurements of the membership benchmark that apply to both ringrift-p2p and
//! Serf.

use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use std::time::{Instant, SystemTime};
use std::{fs, thread};

use super::metrics::{cpu_seconds, memory_mb};
use support::lab::Lab;

const TIMEOUT: Duration = Duration::from_secs(180);

/// How long a join, a leave or a restart may take to reach every member.
pub const SPREAD_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the startup gossip is given to die down, and how long an idle cluster is then measured.
const IDLE_PERIOD: Duration = Duration::from_secs(60);

/// The resource usage of idle members.
pub struct Idle {
    /// All IP traffic, including headers, divided by the number of members.
    pub bytes_per_second: f64,
    pub cpu_seconds_per_minute: Vec<f64>,
    pub resident_megabytes: Vec<f64>,
}

/// What a member logs about another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It has joined or restarted.
    Started,
    Left,
    Died,
}

/// A running cluster whose members share a network namespace, each on its own loopback address.
pub trait GossipCluster: Sized {
    /// Appended to the names of this implementation's measurements.
    const SUFFIX: &str;

    /// Creates the cluster without starting any member.
    fn new(size: usize) -> Self;

    fn lab(&self) -> &Lab;

    fn spawn(&mut self, node: usize);

    fn kill(&mut self, node: usize);

    fn pid(&self, node: usize) -> Pid;

    /// Returns when `node` first logged this change of `subject` after `since`.
    fn logged_at(
        &self,
        node: usize,
        subject: usize,
        change: Change,
        since: SystemTime,
    ) -> Option<SystemTime>;

    /// Returns whether every member considers all members alive.
    fn has_converged(&mut self) -> bool;

    /// Counts the deaths that all members have declared.
    fn deaths(&self) -> f64;

    /// Counts how often the event loops were more than 100 ms late, if the implementation reports
    /// it. Results from such a busy machine do not reflect the protocol.
    fn event_loop_stalls(&mut self) -> Option<f64>;

    /// Starts `size` members and waits until they converge.
    fn start(size: usize) -> Self {
        let mut cluster = Self::new(size);
        (0..size).for_each(|node| cluster.spawn(node));
        cluster.wait_settled();
        cluster
    }

    /// Restarts every member, which resets flap damping.
    fn restart_all(&mut self) {
        (0..self.lab().len()).for_each(|node| self.kill(node));
        (0..self.lab().len()).for_each(|node| self.spawn(node));
        self.wait_settled();
    }

    fn signal(&self, node: usize, signal: Signal) {
        kill_process(self.pid(node), signal).expect("signal the member");
    }

    /// Replaces the nftables input rules.
    fn set_rules(&self, rules: &str) {
        let text = format!(
            "table inet bench\nflush table inet bench\ntable inet bench {{ chain in {{ \
             type filter hook input priority 0; policy accept;\n{rules}\n}}\n}}\n"
        );
        self.lab().net(0).expect("the lab should have network namespaces").nft(&text);
    }

    fn clear_rules(&self) {
        self.set_rules("");
    }

    /// Returns the seconds from `started_at` until every other member has declared `subject` dead.
    /// The times come from the logs, because polling hundreds of members would starve them of CPU.
    fn time_to_detect(&self, subject: usize, started_at: SystemTime) -> Option<f64> {
        self.time_to_detect_all(&[subject], started_at, TIMEOUT)
    }

    /// Like [`Self::time_to_detect`], for several subjects.
    fn time_to_detect_all(
        &self,
        subjects: &[usize],
        started_at: SystemTime,
        timeout: Duration,
    ) -> Option<f64> {
        let waiting_since = Instant::now();
        let mut pending_observers: Vec<usize> =
            (0..self.lab().len()).filter(|node| !subjects.contains(node)).collect();
        let mut last_detection = started_at;
        while !pending_observers.is_empty() && waiting_since.elapsed() < timeout {
            thread::sleep(Duration::from_millis(100));
            pending_observers.retain(|&node| {
                let declared_at =
                    |&subject: &usize| self.logged_at(node, subject, Change::Died, started_at);
                match subjects.iter().map(declared_at).collect::<Option<Vec<_>>>() {
                    Some(times) => {
                        last_detection = times.into_iter().fold(last_detection, SystemTime::max);
                        false
                    }
                    None => true,
                }
            });
        }
        pending_observers
            .is_empty()
            .then(|| last_detection.duration_since(started_at).unwrap_or_default().as_secs_f64())
    }

    /// Returns the seconds from `started_at` until the first `viewers` members have all logged this
    /// change of `subject`, or `None` if that takes more than [`SPREAD_TIMEOUT`].
    fn time_to_spread(
        &self,
        viewers: usize,
        subject: usize,
        change: Change,
        started_at: SystemTime,
    ) -> Option<f64> {
        while started_at.elapsed().unwrap_or_default() < SPREAD_TIMEOUT {
            // Reading the logs sooner would compete with the members for CPU time.
            thread::sleep(Duration::from_secs(4));
            let times: Option<Vec<SystemTime>> = (0..viewers)
                .map(|node| self.logged_at(node, subject, change, started_at))
                .collect();
            if let Some(last) = times.into_iter().flatten().max() {
                return Some(last.duration_since(started_at).unwrap_or_default().as_secs_f64());
            }
        }
        None
    }

    /// Returns the seconds until every member considers all members alive.
    fn time_to_converge(&mut self) -> Option<f64> {
        let started_at = Instant::now();
        while started_at.elapsed() < TIMEOUT {
            if self.has_converged() {
                return Some(started_at.elapsed().as_secs_f64());
            }
            thread::sleep(Duration::from_millis(5));
        }
        None
    }

    fn wait_settled(&mut self) {
        let settled = self.time_to_converge();
        assert!(settled.is_some(), "the cluster did not converge within {TIMEOUT:?}");
        // Let the resulting gossip die down.
        thread::sleep(Duration::from_secs(2));
    }

    /// Measures the idle cluster through the kernel's counters, without sending it any request.
    fn idle(&self) -> Idle {
        thread::sleep(IDLE_PERIOD);
        let pids: Vec<Pid> = (0..self.lab().len()).map(|node| self.pid(node)).collect();
        let cpu_before: Vec<f64> = pids.iter().map(|&pid| cpu_seconds(pid)).collect();
        let bytes_before = sent_bytes(self.lab());
        let started_at = Instant::now();
        thread::sleep(IDLE_PERIOD);
        let seconds = started_at.elapsed().as_secs_f64();
        let cpu = pids.iter().zip(cpu_before).map(|(&pid, before)| cpu_seconds(pid) - before);
        Idle {
            bytes_per_second: (sent_bytes(self.lab()) - bytes_before) / seconds / pids.len() as f64,
            cpu_seconds_per_minute: cpu.map(|used| used / seconds * 60.0).collect(),
            resident_megabytes: pids.iter().map(|&pid| memory_mb(pid, "VmRSS")).collect(),
        }
    }
}

pub fn member_name(node: usize) -> String {
    format!("member-{node:03}")
}

/// Returns the IP bytes sent in the members' namespace.
fn sent_bytes(lab: &Lab) -> f64 {
    lab.enter(0);
    let text = fs::read_to_string("/proc/thread-self/net/netstat").expect("read from /proc");
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let (names, values) = lines.next().zip(lines.next()).expect("the IP counters");
    let sent = names.split(' ').zip(values.split(' ')).find(|(name, _)| *name == "OutOctets");
    sent.and_then(|(_, value)| value.parse().ok()).expect("expected a byte count")
}
