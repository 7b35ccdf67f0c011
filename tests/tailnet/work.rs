//! With default settings, leader work and lock holders survive Tailscale's routine disruptions,
//! including the first occurrence of each.

use core::time::Duration;
use ringrift_proto::rng::Rng;
use std::thread;
use std::time::{Instant, SystemTime};

use support::process::Process;
use support::tailnet::Mode::{self, Kernel, Userspace};
use support::tailnet::cluster::Cluster;

/// Longer than the lease of 11 s, so that any effect of a fault has time to appear.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(13);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The direct path breaks, and Tailscale falls back to the relay.
    Relay,
    /// The NAT router changes the machine's public port.
    Remap,
    /// The coordination server is unreachable.
    ControlDown,
    /// `tailscaled` is down for five seconds.
    Restart,
}

/// A cluster with a program on its leader and a lock holder on every machine.
struct Workload {
    holders: Vec<Process>,
    cluster: Cluster,
    /// The machines on which the leader's program started before the first fault.
    starts: Vec<String>,
    fault_count: u16,
}

impl Workload {
    /// Starts the cluster and its work, with `a` as the leader.
    fn new(modes: &[Mode], has_exec: bool) -> Self {
        let cluster = Cluster::new(modes, "");
        let mut cluster = if has_exec { cluster.with_exec() } else { cluster };
        cluster.tailnet.wait_direct();
        cluster.start_all();
        cluster.make_leader(0);
        let start_holder = |node: usize| {
            let name = cluster[node].name;
            let command =
                format!("ringrift-p2p lock {name} -- sh -c 'touch held; exec sleep infinity'");
            let holder = cluster[node].spawn("lock", &command);
            cluster[node].wait_until("test -e held");
            holder
        };
        let holders = (0..modes.len()).map(start_holder).collect();
        let starts = cluster.wait("the leader's program", || {
            let starts = cluster.starts();
            (!has_exec || starts.last()? == "a").then_some(starts)
        });
        Self { holders, cluster, starts, fault_count: 0 }
    }

    fn assert_survives(&mut self, fault: Fault, node: usize) {
        let cluster = &mut self.cluster;
        cluster.tailnet.wait_direct();
        self.fault_count += 1;
        let started_at = Instant::now();
        match fault {
            Fault::Relay => cluster[node].set_direct(false),
            Fault::Remap => cluster[node].remap(30_000 + self.fault_count),
            Fault::ControlDown => cluster.tailnet.set_control_up(false),
            Fault::Restart => cluster[node].restart_tailscaled(Duration::from_secs(5)),
        }
        thread::sleep(OBSERVATION_PERIOD.saturating_sub(started_at.elapsed()));
        cluster.wait_followed(false);
        match fault {
            Fault::Relay => cluster[node].set_direct(true),
            Fault::ControlDown => cluster.tailnet.set_control_up(true),
            Fault::Remap | Fault::Restart => {}
        }
        let context = format!("{fault:?} on {}", cluster[node].name);
        assert_eq!(cluster.starts(), self.starts, "{context}\n{}", cluster.logs());
        for holder in &mut self.holders {
            let exit = holder.wait_timeout(Duration::ZERO);
            assert_eq!(exit, None, "{context}: {}\n{}", holder.log(), cluster.logs());
        }
    }
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn work_survives_relay_fallback() {
    Workload::new(&[Kernel; 3], true).assert_survives(Fault::Relay, 0);
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn work_survives_nat_remap_and_control_outage() {
    let mut workload = Workload::new(&[Kernel; 3], true);
    workload.assert_survives(Fault::Remap, 0);
    workload.assert_survives(Fault::ControlDown, 0);
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn work_survives_a_restart_of_tailscaled() {
    Workload::new(&[Kernel; 3], true).assert_survives(Fault::Restart, 0);
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn work_in_userspace_mode_survives_a_restart_and_a_fallback() {
    let mut workload = Workload::new(&[Userspace, Kernel, Userspace], true);
    workload.assert_survives(Fault::Restart, 0);
    workload.assert_survives(Fault::Relay, 0);
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn lock_holders_survive_under_the_short_lease_of_a_leader_without_work() {
    let mut workload = Workload::new(&[Kernel; 3], false);
    let lease = workload.cluster[0].status()["lease_length"].as_f64().unwrap();
    assert!(lease < 5.0, "{lease}");
    workload.assert_survives(Fault::Relay, 0);
    let leader = workload.cluster.wait_leader();
    workload.assert_survives(Fault::Restart, leader);
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn long_lease_does_not_delay_transfer_or_crash_failover() {
    let mut cluster = Cluster::new(&[Kernel; 3], "").with_exec();
    cluster.tailnet.wait_direct();
    cluster.start_all();
    cluster.make_leader(0);
    for machine in &cluster.tailnet.machines {
        let status = machine.run("ringrift-p2p status");
        assert!(status.contains("11 s, because of Tailscale"), "{status}");
    }
    let assert_quick_takeover = |old_leader: usize, script: &str| {
        let (starts, started_at) = (cluster.starts().len(), Instant::now());
        cluster[old_leader].run(script);
        cluster.wait("the program to move", || (cluster.starts().len() > starts).then_some(()));
        assert!(
            started_at.elapsed() < Duration::from_secs(3),
            "{script}: {:?}",
            started_at.elapsed()
        );
    };
    assert_quick_takeover(0, "ringrift-p2p transfer b");
    assert_quick_takeover(1, &format!("kill -KILL {}", cluster[1].status()["pid"]));
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn configured_lease_overrides_long_lease() {
    let mut cluster = Cluster::new(&[Kernel; 3], "election: {lease: 4s}").with_exec();
    let leader = cluster.start_all();
    let status = cluster[leader].status();
    assert_eq!(
        (status["lease_length"].as_f64(), status["lease_reason"].as_str()),
        (Some(4.0), None)
    );
}

/// Every other fault hits the leader, and the rest hit a random machine.
fn soak(modes: &[Mode], has_exec: bool) {
    let seed = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let (mut workload, mut rng) = (Workload::new(modes, has_exec), Rng::new(seed));
    for round in 0..20 {
        let fault = [Fault::Relay, Fault::Remap, Fault::Restart][rng.next_u64() as usize % 3];
        let random_node = rng.next_u64() as usize % modes.len();
        let node = if round % 2 == 0 { workload.cluster.wait_followed(false) } else { random_node };
        println!("{modes:?}, exec {has_exec}, seed {seed}, fault {round}: {fault:?} on {node}");
        workload.assert_survives(fault, node);
    }
}

#[test]
#[ignore = "takes five minutes, and needs tests/tailnet/build"]
fn soak_with_exec() {
    soak(&[Kernel; 3], true);
}

#[test]
#[ignore = "takes five minutes, and needs tests/tailnet/build"]
fn soak_with_exec_in_userspace_mode() {
    soak(&[Userspace, Kernel, Userspace], true);
}

#[test]
#[ignore = "takes five minutes, and needs tests/tailnet/build"]
fn soak_with_locks_only() {
    soak(&[Kernel; 3], false);
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn claim_follows_a_lost_holder() {
    let mut cluster = Cluster::new(&[Kernel; 3], "election: {lease_memory: short}");
    let leader = cluster.start_all();
    let (holder, standby) = (&cluster[(leader + 1) % 3], &cluster[(leader + 2) % 3]);
    let lock = "ringrift-p2p lock web --health true --claim 'echo $RINGRIFT_NODE_ID >../claimed'";
    let _holder = holder.spawn("lock", lock);
    holder.wait_until(&format!("grep -x {} ../claimed", holder.name));
    let _standby = standby.spawn("lock", lock);
    standby.wait_until(&format!("ringrift-p2p status | grep 'to {} in'", standby.name));

    holder.set_uplink(false);
    let lost_at = Instant::now();
    standby.wait_until(&format!("grep -x {} ../claimed", standby.name));
    let elapsed = lost_at.elapsed();
    println!("claimed after {elapsed:.1?}");
    // Congestion may raise the TTL to 6 s, whereas an ordinary lock takes 15 s.
    assert!(elapsed.as_secs() < 8, "{elapsed:?}");
}
