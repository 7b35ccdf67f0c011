//! Continues a [recovery from losses](super::losses). The operator may remove the lost machines, days
//! may pass, and then some of those machines return with their data.
//!
//! Those that can reach the cluster must join it, and it must keep its voters and the state of its work.
//! A second bootstrap gives no such guarantee, but two leaders must then be reported.

use core::mem;
use ringrift_proto::election::{RESCUE_LEAD_SECONDS, VoterChange};
use ringrift_proto::node::Command;
use ringrift_proto::rng::Rng;
use ringrift_wire::VoterSet;
use std::sync::Arc;

use super::deployment::{Deployment, File, Name};
use super::{flip, pick};
use crate::configured::net::id;

/// The machines that are gone, and what their disks hold.
pub(super) struct LostMachines {
    pub(super) names: Vec<Name>,
    pub(super) file: File,
    pub(super) voter_set: Arc<VoterSet>,
}

impl LostMachines {
    fn was_voter(&self, name: Name) -> bool {
        self.voter_set.contains(id(name))
    }

    /// Returns whether the lost machines contact `name` when they start.
    fn know(&self, name: Name) -> bool {
        self.was_voter(name) || self.file.hosts.contains(&name)
    }
}

pub(super) fn check_return(
    mut cluster: Deployment,
    rng: &mut Rng,
    mut lost: LostMachines,
    mut log: String,
) {
    let survivors = cluster.running();
    let recovered = cluster.voter_set(cluster.leaders()[0]);
    let is_rescued = recovered.id.term > cluster.net.unix_now() + RESCUE_LEAD_SECONDS;
    let is_new_cluster = !is_rescued && !recovered.is_related(&lost.voter_set);

    if flip(rng) {
        log += "the lost machines are removed\n";
        for &name in &lost.names {
            let change = VoterChange::Remove(id(name));
            cluster.administer(&Command::ChangeVoters { change, address: None, if_version: None });
        }
        // The members stop probing a removed machine only after a while.
        cluster.run(25);
    }

    let days = pick(rng, &[0, 0, 2, 10]);
    if days > 0 {
        cluster.restart_after_days(days);
    }
    let leader = cluster.wait_for_leader();
    let before = cluster.voter_set(leader);

    rng.shuffle(&mut lost.names);
    let count = lost.names.len() - pick(rng, &[0, 0, 1, 2]).min(lost.names.len() - 1);
    let returning = lost.names[..count].to_vec();
    let is_uplink_late = flip(rng);
    log += &format!("{returning:?} return after {days} days, late uplink: {is_uplink_late}\n");
    start_with_file(&mut cluster, &returning, &lost.file, is_uplink_late);

    let knows_survivor = survivors.iter().any(|name| lost.know(name));
    if is_new_cluster {
        if knows_survivor {
            cluster.run(20);
            cluster.wait_until(&format!("one leader or a report in {log}"), is_single_or_reported);
        }
        return;
    }

    // The cluster looks only for lost voters. The other machines find it through those.
    let mut expected = survivors;
    if knows_survivor || returning.iter().any(|name| lost.was_voter(name)) {
        expected.extend(returning);
    }
    cluster.wait_until(&format!("{expected:?} to follow one leader in {log}"), |cluster| {
        cluster.leaders().len() == 1 && cluster.leader_of(&expected).is_some()
    });

    let after = cluster.voter_set(cluster.leaders()[0]);
    let is_kept = after.get(id(leader)) == before.get(id(leader))
        && after.id >= before.id
        && after.work_stop == before.work_stop;
    assert!(is_kept, "{before:?} was replaced in {log}{}", cluster.describe());
}

/// Starts machines that have missed any change of the file. With a late uplink, they have the time to
/// elect a leader before they reach the others.
fn start_with_file(cluster: &mut Deployment, names: &[Name], file: &File, is_uplink_late: bool) {
    cluster.net.allows_many_leaders = true;
    let current_file = mem::replace(&mut cluster.file, file.clone());
    if is_uplink_late {
        cluster.partition(names);
    }
    cluster.start(names);
    cluster.file = current_file;

    if is_uplink_late {
        cluster.run(20);
        cluster.net.cut.clear();
    }
}

fn is_single_or_reported(cluster: &Deployment) -> bool {
    let leaders = cluster.leaders();
    leaders.len() == 1 || leaders.iter().any(|name| cluster.problem(name, "two_clusters").is_some())
}
