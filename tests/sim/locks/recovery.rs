//! Rescues and quarantines: what they keep, and when locks are granted again.

use ringrift_proto::election::{Reply, VoterChange};
use ringrift_proto::locks::StoredTable;
use ringrift_proto::node::RescueStatus;
use ringrift_wire::{LockName, LockOp};

use super::client::Phase;
use super::cluster::{
    Cluster, DEFAULT_TTL, FOREVER, HOLDER, WAITER, fixed_ttl, lock_name, options, status,
};
use crate::host::CrashKind;
use crate::inject::UNIX;
use crate::operator::Operation;
use crate::options::{Nanos, Options, SECOND};

const LONG_TTL: Nanos = 120 * SECOND;

/// The rescue from the loss of hosts 0 and 1.
const RESCUE: Operation = Operation::Rescue(0b11);

fn start() -> Cluster {
    Cluster::new(Options { voter_changes: true, ..options(1) })
}

fn lose_majority(cluster: &mut Cluster) {
    cluster.power_off([0, 1]);
    cluster.run_for(20 * SECOND);
}

#[track_caller]
fn rescue(cluster: &mut Cluster, host: usize) {
    let reply = cluster.operate(host, RESCUE);
    assert!(matches!(reply, Reply::Done { .. }), "{reply:?}");
    cluster.wait(20 * SECOND, "rescue", |_, world| world.leader() == Some(host));
}

fn end_quarantine(cluster: &mut Cluster) {
    let reply = cluster.operate_on_lock(LockName::ANY, LockOp::EndQuarantine);
    assert!(matches!(reply, Reply::Lock { .. }), "{reply:?}");
}

/// Asserts that a free lock is granted only once an operator has ended the quarantine.
#[track_caller]
fn assert_quarantine_lasts(cluster: &mut Cluster) {
    let waiter = cluster.request(WAITER, "free", DEFAULT_TTL);
    cluster.run_for(60 * SECOND);
    assert_eq!(cluster.client(waiter).phase, Phase::Waiting);
    end_quarantine(cluster);
    cluster.wait_for_grant(waiter, 3 * SECOND);
}

#[test]
fn standby_rescues_with_the_witness_table() {
    let mut cluster = Cluster::new(Options { voter_changes: true, ineligible: 1, ..options(1) });
    cluster.invoke(HOLDER, "job");
    cluster.acquire(WAITER, "lock", fixed_ttl(LONG_TTL), SECOND);
    cluster.run_for(SECOND);
    lose_majority(&mut cluster);
    let reply = cluster.operate(2, RESCUE);
    assert!(matches!(&reply, Reply::Refused(why) if why.code() == "WITNESS"), "{reply:?}");
    rescue(&mut cluster, HOLDER);
    end_quarantine(&mut cluster);
    let repeat = cluster.invoke(WAITER, "job");
    cluster.run_for(10 * SECOND);
    assert_eq!(cluster.client(repeat).phase, Phase::Skipped);
    assert!(cluster.client(1).token().is_some(), "the holder should keep its lock");
}

#[test]
fn rescue_fails_if_it_cannot_write_the_table() {
    let mut cluster = start();
    lose_majority(&mut cluster);
    cluster.world.hosts[2].disk.table.is_full = true;
    cluster.operate(2, RESCUE);
    cluster.wait(20 * SECOND, "failure", |_, world| {
        matches!(status(world, 2).rescue, Some(RescueStatus::Aborted(_)))
    });
    assert_eq!(cluster.world.hosts[2].voters().len(), 3);
    cluster.world.hosts[2].disk.table.is_full = false;
    cluster.run_for(SECOND);
    rescue(&mut cluster, 2);
}

/// While the survivor is down, another voter reboots with its clock ahead, which raises the term.
#[test]
fn token_does_not_fall_after_a_rescue() {
    const CLOCK_ERROR_S: u64 = 8 * 3_600;
    let mut cluster = start();
    cluster.run_for(2 * SECOND);
    cluster.stop_for([2], CrashKind::Killed, FOREVER);
    cluster.world.hosts[1].wall_ahead_s = CLOCK_ERROR_S.cast_signed();
    cluster.stop_for([1], CrashKind::Reboot, SECOND);
    cluster.run_for(10 * SECOND);
    assert!(status(&cluster.world, cluster.leader()).term > UNIX + CLOCK_ERROR_S);
    cluster.acquire(HOLDER, "lock", DEFAULT_TTL, SECOND);
    let earlier = cluster.client(0).token();
    cluster.release(0);
    // The observers know the higher term too, and would tell the survivor.
    cluster.power_off([0, 1, HOLDER, WAITER]);
    cluster.power_on(2);
    cluster.run_for(20 * SECOND);
    cluster.operate(2, Operation::Rescue(0b11011));
    cluster.wait(20 * SECOND, "rescue", |_, world| world.leader() == Some(2));
    end_quarantine(&mut cluster);
    cluster.acquire(2, "lock", DEFAULT_TTL, 20 * SECOND);
    assert!(cluster.client(1).token() > earlier);
}

/// Returns a quarantined cluster in which host 0 is down and has the only record of a grant and a
/// run: host 1 has lost its table, and host 2 missed them. The holder is client 1. Its node is down,
/// so it keeps working.
fn quarantined_without_newest_table() -> Cluster {
    let mut cluster = start();
    cluster.run_for(2 * SECOND);
    cluster.stop_for([2], CrashKind::Killed, FOREVER);
    cluster.invoke(HOLDER, "job");
    cluster.acquire(HOLDER, "lock", fixed_ttl(LONG_TTL), SECOND);
    cluster.run_for(SECOND);
    cluster.stop_for([0, 1, HOLDER], CrashKind::Killed, FOREVER);
    cluster.world.hosts[1].disk.table.stored = StoredTable::damaged();
    cluster.power_on(1);
    cluster.power_on(2);
    cluster.run_for(10 * SECOND);
    let table = &cluster.stored_table(cluster.leader()).table;
    assert!(table.flags().quarantined && table.grant(lock_name("lock")).is_none());
    cluster
}

#[test]
fn quarantine_ends_once_the_late_table_is_merged() {
    let mut cluster = quarantined_without_newest_table();
    let free = cluster.request(WAITER, "free", DEFAULT_TTL);
    let held = cluster.request(WAITER, "lock", DEFAULT_TTL);
    let repeat = cluster.invoke(WAITER, "job");
    cluster.run_for(20 * SECOND);
    assert_eq!(cluster.client(free).phase, Phase::Waiting);
    cluster.power_on(0);
    let returned_at = cluster.world.now;
    cluster.wait_for_grant(free, 5 * SECOND);
    cluster.wait_for_grant(held, LONG_TTL + 5 * SECOND);
    assert!(
        cluster.world.now - returned_at > LONG_TTL * 98 / 100,
        "a merged grant gets a full TTL"
    );
    assert_eq!(cluster.client(repeat).phase, Phase::Skipped);
}

#[test]
fn inherited_quarantine_does_not_end_by_itself() {
    let mut cluster = quarantined_without_newest_table();
    let leader = cluster.leader();
    cluster.operate(leader, Operation::StepDown);
    assert_ne!(cluster.leader(), leader);
    cluster.run_for(2 * SECOND);
    cluster.power_on(0);
    assert_quarantine_lasts(&mut cluster);
}

#[test]
fn quarantine_after_a_rescue_does_not_end_by_itself() {
    let mut cluster = start();
    lose_majority(&mut cluster);
    rescue(&mut cluster, 2);
    // These voters have intact tables, but cannot know what the lost voters granted.
    for host in [HOLDER, WAITER] {
        cluster.run_for(5 * SECOND);
        cluster.operate(2, Operation::Voters(VoterChange::Add(cluster.world.hosts[host].id)));
    }
    assert_eq!(cluster.world.hosts[2].voters().len(), 3);
    assert_quarantine_lasts(&mut cluster);
}
