//! What a cluster remembers of a machine that an operator has removed.

use ringrift_proto::election::VoterChange;

use super::deployment::{Deployment, Name};
use crate::configured::net::id;

pub(super) fn with_removed_dead_member(name: Name) -> Deployment {
    let mut cluster = Deployment::three_voters(&[name, "w2"]);
    cluster.power_off(&[name]);
    cluster.run(20);
    cluster.change_voters(VoterChange::Remove(id(name)));
    cluster
}

pub(super) fn datagrams_in_a_minute(cluster: &mut Deployment, to: Name) -> u64 {
    cluster.run(30);
    cluster.net.datagrams_to.clear();
    cluster.run(60);
    cluster.net.datagrams_to.get(&cluster.address(to)).copied().unwrap_or(0)
}

#[test]
fn only_a_removal_ends_the_probing_of_a_dead_member() {
    let mut cluster = with_removed_dead_member("w1");
    cluster.power_off(&["w2"]);
    assert_eq!(datagrams_in_a_minute(&mut cluster, "w1"), 0);
    assert_ne!(datagrams_in_a_minute(&mut cluster, "w2"), 0);
}

#[test]
fn replaced_voter_in_the_file_is_not_probed_even_after_a_restart() {
    let mut cluster = Deployment::three_voters(&[]);
    cluster.replace("c", "d");
    cluster.power_off(&["c"]);
    assert_eq!(datagrams_in_a_minute(&mut cluster, "c"), 0);
    cluster.restart(&["a"]);
    assert_eq!(datagrams_in_a_minute(&mut cluster, "c"), 0);
}

#[test]
fn removed_member_rejoins_after_partitions_and_stays_removed() {
    let mut cluster = Deployment::three_voters(&["w1"]);
    cluster.change_voters(VoterChange::Remove(id("w1")));
    for _ in 0..4 {
        cluster.partition(&["w1"]);
        cluster.run(20);
        cluster.net.cut.clear();
        cluster.wait_until("w1 to be listed", |cluster| {
            cluster.status("a").member(id("w1")).is_some_and(|member| member.is_reachable())
        });
    }
    assert!(cluster.status("w1").removed);
}

#[test]
fn only_a_worker_with_empty_data_clears_the_mark_on_its_name() {
    for (name, is_wiped, stays_removed) in
        [("w1", true, false), ("w1", false, true), ("s1", true, true)]
    {
        let mut cluster = with_removed_dead_member(name);
        if is_wiped {
            cluster.wipe(&[name]);
        }
        cluster.start(&[name]);
        cluster.run(10);
        assert_eq!(cluster.status(name).removed, stays_removed, "{name}, wiped: {is_wiped}");

        cluster.power_off(&[name]);
        cluster.run(20);
        let is_hidden = cluster.status("a").member(id(name)).is_none();
        assert_eq!(is_hidden, stays_removed, "{name}, wiped: {is_wiped}");
    }
}
