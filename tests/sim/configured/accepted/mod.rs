//! Every configuration that `check` accepts is stable, and reverting a setting restores the cluster.
//!
//! A seed draws a [file](file), whose cluster must elect one leader, start the work once, and recover
//! from the loss of its leader and from a total outage within the times that `check` prints. One setting
//! is then changed and reverted by rolling restarts, after which the same must hold again.
//! `SETTINGS_SEED` replays a seed, and prints its files and its timeline.
//!
//! # Exemptions
//!
//! A node that starts today must start after an upgrade, so the validation cannot refuse these.
//!
//! | what is not demanded | why |
//! |---|---|
//! | a leader if every voter is a witness | That is accepted only with `voter_count`, and nobody would write it. Such files are not drawn. |
//! | timings that are shorter than the network or the disks allow | A file does not show them. The sweep runs on a LAN that is fast enough for a lease of 20 ms. |
//! | a bootstrap by voters that are at most half of `voter_count` | They wait for `voters init` by design, so the sweep runs it. |
//! | that workers always know the leader, if `probe_interval` is half the lease or more, after deducting a heartbeat interval | The manual states this limit, for the usual heartbeat interval. |
//! | that a restarted node follows a lease of more than ten times its own maximum | The manual states this limit, and says to continue the rolling restart. |
//! | no transfer at all under `election.failback` | A restart changes the ranking, so one preemption may follow an election. |
//! | a failover without a second voter that may lead, or with fewer than three voters | `check` prints "none". |
//! | waits of many thousand probe intervals, such as a lease of an hour at 10 ms | They take too long to simulate. Such a cluster must only be stable. |

mod cluster;
mod file;

use ringrift_proto::rng::Rng;

use self::cluster::{Cluster, Counts};
use self::file::File;
use super::seeds::{flip, pick, sweep};

const SEED_VARIABLE: &str = "SETTINGS_SEED";

#[test]
fn settings_sweep() {
    sweep(SEED_VARIABLE, check_seed);
}

fn is_replay() -> bool {
    std::env::var_os(SEED_VARIABLE).is_some()
}

fn check_seed(seed: u64) {
    let rng = &mut Rng::new(seed);
    let file = File::draw(rng);
    let changed = file.with_changed_setting(rng);
    if is_replay() {
        println!("work: {:?}\n{}\nchanged to:\n{}", file.workload, file.text(), changed.text());
    }

    let mut cluster = Cluster::bootstrap(&file, seed);
    cluster.assert_elected_once("the first election", Counts::default());
    if !cluster.can_outlast_lease(&file.config()) {
        return;
    }
    check_recovery(&mut cluster, rng);

    if !cluster.can_outlast_lease(&changed.config()) {
        return;
    }
    cluster.apply(&changed);
    cluster.wait_for_leader("the change", cluster.worst_failover() + file.config().max_lease());
    cluster.watch();

    cluster.apply(&file);
    cluster.outlast_promises();
    cluster.wait_for_leader("the revert", cluster.worst_failover());
    cluster.watch();
    check_recovery(&mut cluster, rng);
}

/// Checks a failover, and a start after a total outage. All hosts run before and afterwards.
fn check_recovery(cluster: &mut Cluster, rng: &mut Rng) {
    if cluster.can_spare(cluster.leader()) {
        check_failover(cluster, flip(rng));
    }
    check_cold_start(cluster, rng);
}

fn check_failover(cluster: &mut Cluster, reboots_followers: bool) {
    let leader = cluster.leader();
    let before = cluster.counts();
    let mut limit = cluster.calm_failover();
    if reboots_followers {
        for follower in cluster.followers() {
            cluster.power_off(follower);
            cluster.power_on(follower);
        }
        limit = cluster.worst_failover();
    }

    cluster.power_off(leader);
    cluster.wait_for_leader("a failover", limit);
    cluster.assert_elected_once("a failover", before);
    cluster.assert_announced_replacement_happens();

    cluster.power_on(leader);
    cluster.watch();
}

fn check_cold_start(cluster: &mut Cluster, rng: &mut Rng) {
    let mut late_hosts = cluster.followers();
    late_hosts.retain(|&host| cluster.can_spare(host));
    let late_host =
        if late_hosts.is_empty() || flip(rng) { None } else { Some(pick(rng, &late_hosts)) };

    let before = cluster.counts();
    for host in cluster.hosts() {
        cluster.power_off(host);
    }
    for host in cluster.hosts().filter(|&host| Some(host) != late_host) {
        cluster.power_on(host);
    }
    cluster.wait_for_leader("a cold start", cluster.worst_failover());
    cluster.assert_elected_once("a cold start", before);

    if let Some(host) = late_host {
        cluster.assert_announced_replacement_happens();
        cluster.power_on(host);
        cluster.watch();
    }
}
