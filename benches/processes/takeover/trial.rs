//! One partition of the holders' host, on a new cluster of one tool. That host is not the leader.

use core::time::Duration;
use std::path::PathBuf;
use std::thread::sleep;

use super::Contender;
use crate::consul::Consul;
use crate::keepalived::{BACKUP_PRIORITY, Keepalived, MASTER_PRIORITY, Router};
use crate::timeline::{Outcome, Timeline};
use crate::wrappers;
use crate::writer::{self, now};
use support::etcd::Etcd;
use support::lab::Lab;
use support::process::Process;
use support::{WAIT_TIMEOUT, wait_for};

const HOSTS: usize = 3;

/// The time between two writes. A writer's first write is immediate, so this limits only the
/// resolution of overlaps.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// Long enough for the waiters to join the queue.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The time between two readings of the writers' files.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The allowance for a tool to recover from an outage, such as by an election, in seconds.
const RECOVERY_SECS: f64 = 2.0;

/// Partitions `locks` holders for good, and returns the outcome for each.
pub fn take_over(contender: Contender, locks: usize) -> Vec<Outcome> {
    with_trial(contender, locks, |trial| {
        trial.lab.bridge().set_forwarding(trial.holder, false);
        let start = now();
        while !trial.timelines().all(|timeline| timeline.hosts().contains(&trial.waiter)) {
            assert!(now() - start < WAIT_TIMEOUT.as_secs_f64(), "{contender:?}: no takeover");
            sleep(POLL_INTERVAL);
        }
        let window = start..now();
        sleep(POLL_INTERVAL);
        trial.timelines().map(|timeline| timeline.outcome(&window, trial.waiter)).collect()
    })
}

/// Partitions `locks` holders for `outage` seconds. Returns whether every writer kept running, and
/// no waiter started, for at least `takeover` seconds afterwards.
pub fn survive(contender: Contender, locks: usize, outage: f64, takeover: f64) -> bool {
    with_trial(contender, locks, |trial| {
        trial.lab.bridge().set_forwarding(trial.holder, false);
        sleep(Duration::from_secs_f64(outage));
        trial.lab.bridge().set_forwarding(trial.holder, true);
        // An election gives every lock a new TTL, even one whose holder has given up.
        let end = now() + takeover + RECOVERY_SECS;
        while now() < end {
            if !trial.is_undisturbed() {
                return false;
            }
        }
        true
    })
}

/// Starts the cluster, the holders and their waiters, and then calls `inject`.
fn with_trial<T>(contender: Contender, locks: usize, inject: impl FnOnce(&Trial) -> T) -> T {
    let mut lab = Lab::in_memory(HOSTS).expect("the lab should have network namespaces");
    let (_etcd, _consul);
    let leader = match contender {
        Contender::Ringrift { .. } | Contender::RingriftWithoutGrace { .. } => {
            lab.supervised = true;
            (0..HOSTS).for_each(|host| lab.start(host));
            lab.wait_settled()
        }
        Contender::Etcd { .. } => {
            _etcd = Etcd::start(&lab);
            wait_for("etcd's leader", || (0..HOSTS).find(|&host| _etcd.leads(host)))
        }
        Contender::Consul { suspicion_mult } => {
            let setting = format!("gossip_lan {{ suspicion_mult = {suspicion_mult} }}");
            _consul = Consul::start(&lab, &[&setting]);
            _consul.wait_ready()
        }
        Contender::Keepalived { .. } => 0,
    };
    let (holder, waiter) = ((leader + 1) % HOSTS, (leader + 2) % HOSTS);
    let (wrappers, keepalived) = (Vec::new(), Vec::new());
    let mut trial = Trial { lab: &lab, contender, locks, holder, waiter, wrappers, keepalived };

    for lock in 0..locks {
        trial.start_candidate(lock, holder);
        sleep(contender.renewal_interval().div_f64(locks as f64));
    }
    wait_for(&format!("the first writes under {contender:?}"), || {
        (0..locks).all(|lock| trial.file(lock).exists()).then_some(())
    });
    (0..locks).for_each(|lock| trial.start_candidate(lock, waiter));
    sleep(SETTLE_TIME.max(contender.renewal_interval()) - POLL_INTERVAL);
    assert!(trial.is_undisturbed(), "{contender:?}: a holder stopped without a fault");
    inject(&trial)
}

/// The running candidates, which are killed on drop.
struct Trial<'a> {
    lab: &'a Lab,
    contender: Contender,
    locks: usize,
    holder: usize,
    waiter: usize,
    wrappers: Vec<Process>,
    keepalived: Vec<Keepalived>,
}

impl Trial<'_> {
    fn start_candidate(&mut self, lock: usize, host: usize) {
        let (lab, name) = (self.lab, format!("lock-{lock}"));
        let writer = writer::command_line(&self.file(lock), host, WRITE_INTERVAL);
        let command = match self.contender {
            Contender::Ringrift { ttl } => {
                wrappers::ringrift(lab, host, &["--ttl", &ttl.to_string()], &name, &writer)
            }
            Contender::RingriftWithoutGrace { ttl } => {
                let options = ["--ttl", &ttl.to_string(), "--grace", "0"];
                wrappers::ringrift(lab, host, &options, &name, &writer)
            }
            Contender::Etcd { ttl } => {
                let options = ["--ttl", &ttl.to_string()];
                wrappers::etcdctl(lab, host, host..host + 1, &options, &name, &writer)
            }
            Contender::Consul { .. } => wrappers::consul(lab, host, &name, &writer),
            Contender::Keepalived { advert_seconds } => {
                let id = u8::try_from(100 + lock).expect("at most 150 locks");
                let priority = if host == self.holder { MASTER_PRIORITY } else { BACKUP_PRIORITY };
                let router = Router { id, advert_seconds };
                self.keepalived.push(Keepalived::with_work(lab, host, router, priority, &writer));
                return;
            }
        };
        self.wrappers.push(Process::start(command, &lab.path(""), &format!("{name}-{host}")));
    }

    fn file(&self, lock: usize) -> PathBuf {
        self.lab.path(&format!("lock-{lock}.writes"))
    }

    fn timelines(&self) -> impl Iterator<Item = Timeline> {
        (0..self.locks).map(|lock| Timeline::read(&self.file(lock)))
    }

    /// Returns whether each lock's first writer is still active, and no other has started. Takes
    /// [`POLL_INTERVAL`], because only a later write shows that a writer is active now.
    fn is_undisturbed(&self) -> bool {
        let time = now();
        sleep(POLL_INTERVAL);
        let only_holder = [self.holder];
        self.timelines()
            .all(|each| each.hosts() == only_holder && each.hosts_at(time) == only_holder)
    }
}
