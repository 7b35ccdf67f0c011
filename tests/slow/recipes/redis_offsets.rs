//! The Redis recipe compares replication offsets only where they mean the same.
//!
//! Redis 7.0 restarts with the offset 0. Later releases estimate it, and advance it without replicas too,
//! so `.ci/run redis-8` repeats these tests.

use core::time::Duration;
use rustix::process::Signal;
use std::fs;

use super::redis::{ALL, SCRIPT, install_script};
use super::redis_machines::{Machines, Manager, Shutdown};
use support::{poll_until, wait_for};

/// How often a test repeats its preparation if the primary writes a stamp at the wrong moment.
const ATTEMPTS: usize = 10;

/// Boots all machines, and returns the primary and its two replicas.
fn boot(machines: &mut Machines) -> [usize; 3] {
    for node in ALL {
        machines.boot(node);
    }
    roles(machines)
}

fn roles(machines: &Machines) -> [usize; 3] {
    let primary = wait_for("a primary", || machines.primary(&ALL));
    [primary, (primary + 1) % 3, (primary + 2) % 3]
}

fn stamp(machines: &Machines, node: usize) -> String {
    machines.redis_cli(node, &["fcall_ro", "ringrift", "0"])
}

/// Stops the primary's machine at a moment when both replicas have its latest stamp, but only `near`
/// has the last write. Returns `false` if another stamp came in between.
fn freeze_between_stamps(machines: &Machines, [primary, near, far]: [usize; 3]) -> bool {
    let earlier = stamp(machines, far);
    wait_for("the next stamp", || (stamp(machines, far) != earlier).then_some(()));
    machines.unplug(far);
    machines.redis_cli(primary, &["set", "balance", "latest"]);
    let has_write = || machines.redis_cli(near, &["get", "balance"]) == "latest";
    let is_replicated = poll_until(Duration::from_secs(1), || has_write().then_some(())).is_some();

    machines.signal_all(primary, Signal::STOP);
    if is_replicated && stamp(machines, near) == stamp(machines, far) {
        return true;
    }
    machines.signal_all(primary, Signal::CONT);
    machines.plug_in(far);
    false
}

/// Leaves one replica a write behind the other. Returns the primary, which is frozen, the replica that
/// has the write, and the one that is unplugged. `prepare` gets the same roles before each attempt.
fn leave_a_replica_behind(machines: &Machines, prepare: impl Fn([usize; 3])) -> [usize; 3] {
    for _ in 0..ATTEMPTS {
        let roles @ [primary, _, far] = roles(machines);
        wait_for("a replicated write", || {
            machines.redis_cli(primary, &["set", "balance", "earlier"]);
            (machines.redis_cli(far, &["get", "balance"]) == "earlier").then_some(())
        });
        prepare(roles);
        if freeze_between_stamps(machines, roles) {
            return roles;
        }
    }
    panic!("a stamp has come in between {ATTEMPTS} times");
}

/// Returns how often a server has rewritten its append-only file, unless it is doing so now.
fn rewrites(machines: &Machines, node: usize) -> Option<u32> {
    let info = machines.redis_cli(node, &["info", "persistence"]);
    if !info.contains("aof_rewrite_in_progress:0") {
        return None;
    }
    info.lines().find_map(|line| line.strip_prefix("aof_rewrites:"))?.parse().ok()
}

/// The append-only file omits the traffic of `WAIT`, so the copy that has rewritten it last estimates the
/// highest offset.
#[test]
fn lagging_copy_with_a_fresh_rewrite_loses_no_write_in_a_power_cut() {
    const WRITES: &str = "for _ in $(seq 30); do echo incr n; echo wait 2 1000; done | redis-cli";
    let mut machines = Machines::new(Manager::Recipe);
    boot(&mut machines);
    leave_a_replica_behind(&machines, |[primary, _, far]| {
        let writes = machines.cluster.net(primary).command("sh").args(["-c", WRITES]).output();
        assert!(writes.unwrap().status.success());

        let before = wait_for("the end of any rewrite", || rewrites(&machines, far));
        machines.redis_cli(far, &["bgrewriteaof"]);
        wait_for("the rewrite", || (rewrites(&machines, far)? > before).then_some(()));
    });
    machines.shut_down(&ALL, Shutdown::PowerCut);

    let [primary, ..] = boot(&mut machines);
    assert_eq!(machines.redis_cli(primary, &["get", "balance"]), "latest");
}

#[test]
fn different_data_sets_are_not_erased_without_a_decision() {
    let mut machines = Machines::new(Manager::Recipe);
    for node in ALL {
        machines.start_redis(node);
        wait_for("Redis", || {
            (machines.redis_cli(node, &["replicaof", "no", "one"]) == "OK").then_some(())
        });
        let writes = (10 * (node + 1)).to_string();
        machines.redis_cli(node, &["-r", &writes, "incr", &format!("own-{node}")]);
        machines.redis_cli(node, &["replicaof", "127.0.0.1", "0"]);
    }
    for node in ALL {
        machines.cluster.start_with(node, machines.cluster.supervised_command(node));
    }

    machines.wait_read_only("the data differs");
    for node in ALL {
        assert_eq!(machines.redis_cli(node, &["exists", &format!("own-{node}")]), "1");
    }
}

/// The replicas must be able to tell which is ahead, even if one's copy of the script reports no
/// replication ID. Otherwise they would wait for the lost primary.
#[test(part = "recipes")]
fn replicas_resume_with_the_newer_copy_without_a_replication_id() {
    const FIELD: &str = r#""history":"%s""#;
    let script = fs::read_to_string(SCRIPT).unwrap();
    assert!(script.contains(FIELD));

    for is_edited_ahead in [true, false] {
        let mut machines = Machines::new(Manager::Recipe);
        let edited = machines.cluster.dir.path().join("edited.sh");
        // Copying sets the mode.
        fs::copy(SCRIPT, &edited).unwrap();
        fs::write(&edited, script.replace(FIELD, r#""ignored":"%s""#)).unwrap();

        boot(&mut machines);
        let [primary, near, far] = leave_a_replica_behind(&machines, |_| {});
        install_script(&machines.cluster, if is_edited_ahead { near } else { far }, &edited);
        machines.shut_down(&[primary], Shutdown::PowerCut);
        machines.plug_in(far);

        let successor = wait_for("a new primary", || machines.primary(&[near, far]));
        assert_eq!(machines.redis_cli(successor, &["get", "balance"]), "latest");
    }
}
