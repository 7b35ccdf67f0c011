//! Measures what an idle machine costs with default settings, alongside etcd and keepalived.
//!
//! Each cluster has hosts of its own, and all run during the same `BENCH_SECONDS` (default 120).
//! ringrift-p2p has two servers, a witness and a gossip key, as after `setup`. It is measured without
//! any lock, and with a virtual IP that the leader holds. `BENCH_PREVIOUS` adds a second binary.

use core::time::Duration;
use rustix::mount::{MountFlags, mount};
use serde_json::json;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use super::keepalived::{BACKUP_PRIORITY, Keepalived, MASTER_PRIORITY, Router};
use super::peers::{ETCD, KEEPALIVED};
use super::usage::Usage;
use support::etcd::Etcd;
use support::harness::needs_root;
use support::lab::{ALL, Lab, program};
use support::net::{Net, keep_mounts_private};
use support::node::Node;
use support::process::Process;
use support::report::{Report, setting};
use support::wait_for;

/// Long enough for the leases to forget any stall during startup.
const SETTLE_TIME: Duration = Duration::from_secs(60);

const WITNESS: usize = 2;
const SECONDS_PER_DAY: f64 = 86_400.0;

/// A host to measure.
struct Subject {
    name: String,
    net: Arc<Net>,
}

impl Subject {
    fn new(name: &str, lab: &Lab, host: usize) -> Self {
        Self { name: name.to_owned(), net: lab.net(host).expect("the lab has namespaces") }
    }
}

/// A ringrift-p2p cluster.
struct Cluster {
    processes: Vec<Process>,
    lab: Lab,
    leader: usize,
}

impl Cluster {
    fn start(program: &str) -> Self {
        let mut lab = new_lab(3);
        program.clone_into(&mut lab.program);
        lab.configure_witness();
        lab.encrypt();

        // `Lab::start` would put the promise files on the disk, whose writes are measured.
        let mut processes = Vec::new();
        for (host, name) in ALL.iter().take(lab.len()).enumerate() {
            let node = Node::named(name).config(lab.config.path()).data_dir(lab.path(name));
            let command = node.command(lab.command(host, program));
            processes.push(Process::start(command, &lab.path(""), name));
        }
        let leader = lab.wait_settled();
        Self { processes, lab, leader }
    }

    const fn follower(&self) -> usize {
        1 - self.leader
    }

    /// Makes the leader hold a virtual IP, for which the other server waits.
    fn add_virtual_ip(&mut self) {
        for host in [self.leader, self.follower()] {
            let mut command = self.lab.command(host, &self.lab.program);
            command.args(["lock", "web", "--address", &Router::DEFAULT.virtual_ip().to_string()]);
            self.processes.push(Process::start(command, &self.lab.path(""), "lock"));
            wait_for_virtual_ip(&self.lab, self.leader);
        }
    }

    fn subjects(&self, name: &str) -> [Subject; 3] {
        [("leader", self.leader), ("follower", self.follower()), ("witness", WITNESS)]
            .map(|(role, host)| Subject::new(&format!("{name}, {role}"), &self.lab, host))
    }
}

pub fn run() {
    needs_root();
    keep_mounts_private().expect("create a mount namespace");
    mount("tmpfs", "/run", "tmpfs", MountFlags::empty(), None).expect("mount a private /run");

    let mut programs = vec![("ringrift-p2p", program())];
    programs.extend(std::env::var("BENCH_PREVIOUS").map(|path| ("previous build", path)));
    let (mut clusters, mut subjects) = (Vec::new(), Vec::new());
    for (name, program) in programs {
        let (plain, mut with_address) = (Cluster::start(&program), Cluster::start(&program));
        with_address.add_virtual_ip();
        subjects.extend(plain.subjects(name));
        subjects.extend(with_address.subjects(&format!("{name} with a virtual IP")));
        clusters.extend([plain, with_address]);
    }

    let etcd_lab = new_lab(3);
    let etcd = ETCD.find().map(|_| Etcd::start(&etcd_lab));
    if let Some(etcd) = &etcd {
        etcd.make_lead(0);
        subjects.push(Subject::new("etcd, leader", &etcd_lab, 0));
        subjects.push(Subject::new("etcd, follower", &etcd_lab, 1));
    }

    let vrrp_lab = new_lab(2);
    let keepalived = KEEPALIVED.find().map(|_| start_keepalived(&vrrp_lab));
    if keepalived.is_some() {
        subjects.push(Subject::new("keepalived, master", &vrrp_lab, 0));
        subjects.push(Subject::new("keepalived, backup", &vrrp_lab, 1));
    }

    thread::sleep(SETTLE_TIME);
    let report = measure(&subjects);
    for cluster in &clusters {
        assert_eq!(cluster.lab.wait_settled(), cluster.leader, "the leader must not change");
    }
    assert!(etcd.is_none_or(|etcd| etcd.leads(0)), "etcd's leader must not change");
    report.finish();
}

fn new_lab(hosts: usize) -> Lab {
    Lab::on_links(None, hosts).expect("create the network namespaces")
}

fn wait_for_virtual_ip(lab: &Lab, host: usize) {
    wait_for("the virtual IP", || Router::DEFAULT.is_on(lab, host).then_some(()));
}

fn start_keepalived(lab: &Lab) -> [Keepalived; 2] {
    let pair = [(0, MASTER_PRIORITY), (1, BACKUP_PRIORITY)].map(|(host, priority)| {
        Keepalived::with_work(lab, host, Router::DEFAULT, priority, &["true".to_owned()])
    });
    wait_for_virtual_ip(lab, 0);
    pair
}

fn measure(subjects: &[Subject]) -> Report {
    let columns = ["machine", "% of a core", "wakeups/s", "memory MB", "sent kB/s", "disk MB/day"];
    let mut report = Report::new("idle", &columns);
    let starts: Vec<_> =
        subjects.iter().map(|subject| (Usage::of(&subject.net), Instant::now())).collect();
    thread::sleep(Duration::from_secs(setting("BENCH_SECONDS", 120) as u64));
    for (subject, (before, started_at)) in subjects.iter().zip(starts) {
        let after = Usage::of(&subject.net);
        let seconds = started_at.elapsed().as_secs_f64();
        let cpu_percent = (after.cpu_seconds - before.cpu_seconds) / seconds * 100.0;
        let wakeups = (after.wakeups - before.wakeups) / seconds;
        let sent = (after.sent_bytes - before.sent_bytes) / seconds;
        let written = (after.written_bytes - before.written_bytes) / seconds;
        report.line(json!({
            "machine": subject.name,
            "seconds": seconds,
            "cpu_percent": cpu_percent,
            "wakeups_per_second": wakeups,
            "resident_bytes": after.resident_bytes,
            "sent_bytes_per_second": sent,
            "written_bytes_per_second": written,
        }));
        report.row([
            subject.name.clone(),
            format!("{cpu_percent:.2}"),
            format!("{wakeups:.0}"),
            format!("{:.0}", after.resident_bytes / 1e6),
            format!("{:.2}", sent / 1e3),
            format!("{:.0}", written * SECONDS_PER_DAY / 1e6),
        ]);
    }
    report
}
