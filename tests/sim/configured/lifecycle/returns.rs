//! A cluster's own machines that return with a voter set that is unrelated to the current one.

use ringrift_proto::election::VoterChange;
use ringrift_proto::node::{Command, Refused, Reply};
use ringrift_wire::Message;

use super::deployment::{Deployment, File};
use crate::configured::net::{MILLISECOND, SECOND, id};

/// Returns a cluster that has replaced `a`, `b` and `c` with `d`, `e` and `f`, while `c` was off.
fn with_all_voters_replaced() -> Deployment {
    let mut cluster = Deployment::three_voters(&["w1"]);
    cluster.power_off(&["c"]);
    cluster.run(15);
    for (old, new) in [("c", "d"), ("b", "e"), ("a", "f")] {
        cluster.replace(old, new);
    }
    cluster
}

#[test]
fn voter_returns_after_all_were_replaced() {
    let mut cluster = with_all_voters_replaced();
    cluster.power_off(&["a", "b"]);
    cluster.start(&["c"]);
    cluster.wait_for_leader();
    assert_eq!(cluster.voters(), ["d", "e", "f"]);
    cluster.wait_until("c to learn of its removal", |cluster| cluster.status("c").removed);
}

#[test]
fn lost_voters_return_after_a_rescue() {
    for (rescuer, added) in [("c", &[][..]), ("x", &[]), ("x", &["y", "z"])] {
        for returning in [&["a"][..], &["a", "b"]] {
            for days in [0, 10, 40] {
                let mut cluster = Deployment::three_voters(&["x", "w1"]);
                cluster.lose_quorum_and_rescue(rescuer);
                cluster.file.add_hosts(&[rescuer]);
                for &voter in added {
                    cluster.start(&[voter]);
                    cluster.change_voters(VoterChange::Add(id(voter)));
                }
                let entry = *cluster.voter_set(rescuer).get(id(rescuer)).unwrap();

                cluster.restart_after_days(days);
                cluster.wait_for_leader();

                cluster.net.allows_many_leaders = true;
                cluster.start(returning);
                cluster.run(30);
                let leader = cluster.wait_for_leader();
                let kept = cluster.voter_set(leader).get(entry.id).copied();
                assert_eq!(kept, Some(entry), "{returning:?} after {days} days");
            }
        }
    }
}

/// Their last reports still name the previous set when they become a majority of the current one.
#[test]
fn rescuer_stays_when_it_readmits_the_returning_voters_at_once() {
    let mut cluster = Deployment::three_voters(&["x"]);
    cluster.lose_quorum_and_rescue("x");
    cluster.file.add_hosts(&["x"]);
    cluster.start(&["a", "b"]);
    cluster.net.run(MILLISECOND * 100);

    cluster.net.drop_if =
        |sender, message| sender != id("x") && matches!(message, Message::VoterSetReply(_));
    cluster.run(5);
    assert_eq!(cluster.agreed_leader(), Some("x"), "{}", cluster.describe());
    assert_eq!(cluster.voters(), ["a", "b", "x"]);
}

#[test]
fn worker_prevents_a_second_bootstrap() {
    let mut cluster = with_all_voters_replaced();
    let set = cluster.voter_set("d");
    cluster.wipe(&["a", "b", "c"]);
    cluster.power_off(&["d", "e", "f"]);
    cluster.file.add_hosts(&["w1"]);
    cluster.start(&["a", "b", "c"]);
    cluster.run(30);
    assert_eq!(cluster.voter_set("a"), set);
}

#[test]
fn second_bootstrap_with_the_same_voters_merges() {
    let mut cluster = with_all_voters_replaced();
    cluster.net.allows_many_leaders = true;
    cluster.wipe(&["a", "b", "c"]);
    cluster.partition(&["a", "b", "c"]);
    cluster.start(&["a", "b", "c"]);
    cluster.run(30);
    assert_eq!(cluster.leaders().len(), 2);

    cluster.net.cut.clear();
    cluster.wait_for_leader();
    assert_eq!(cluster.voters(), ["a", "b", "c"]);
}

/// Voters in containers often have no persistent disk, and need not restart at the same moment.
#[test]
fn unlisted_members_follow_voters_that_have_bootstrapped_again() {
    for voters in [&["a"][..], &["a", "b", "c"]] {
        let mut cluster = Deployment::new(File::listing(voters), 1, 1);
        cluster.bootstrap(voters, &["s1", "w1"]);
        cluster.wipe(voters);
        for &voter in voters {
            cluster.run(20);
            cluster.start(&[voter]);
        }
        cluster.wait_for_leader();
    }
}

#[test]
fn standalone_machine_joins_the_cluster_in_its_file_without_a_key() {
    let mut trial = Deployment::new(File::listing(&["x"]), 9, 1);
    trial.bootstrap(&["x"], &[]);
    trial.power_off(&["x"]);

    let mut file = File { has_key: false, ..File::listing(&["a", "b", "c"]) };
    file.add_hosts(&["x"]);
    let mut cluster = Deployment::new(file, 1, 1);
    cluster.bootstrap(&["a", "b", "c"], &[]);
    cluster.net.allows_many_leaders = true;
    cluster.data = trial.data;
    cluster.start(&["x"]);
    cluster.wait_for_leader();
    assert_eq!(cluster.voters(), ["a", "b", "c"]);
}

#[test]
fn clusters_that_stay_apart_are_critical_while_both_have_a_leader() {
    let mut cluster = Deployment::three_voters(&[]);
    cluster.net.allows_many_leaders = true;
    cluster.file = File::listing(&["x", "y", "z"]);
    cluster.start(&["x", "y", "z"]);
    cluster.run(10);
    cluster.file.add_hosts(&["a"]);
    cluster.restart(&["z"]);
    cluster.run(60);

    assert_eq!(cluster.leaders().len(), 2);
    for leader in cluster.leaders() {
        let severity = cluster.problem(leader, "two_clusters").map(|problem| problem.severity);
        assert_eq!(severity.as_deref(), Some("critical"), "{}", cluster.describe());
    }

    cluster.power_off(&["x", "y"]);
    cluster.run(30);
    let reply = cluster.command("z", Command::Rescue { lost: vec![id("x"), id("y")] });
    assert_eq!(reply, Reply::Refused(Refused::RivalHasQuorum));
    let leader = cluster.leaders()[0];
    assert_eq!(cluster.problem(leader, "two_clusters"), None);
    assert!(cluster.problem(leader, "other_cluster").unwrap().text.starts_with("z "));
}

/// The new voter set and the emptied lock table are separate writes.
#[test]
fn lock_table_of_another_cluster_does_not_survive_a_crash_during_the_move() {
    let mut staging = Deployment::new(File::listing(&["a", "b", "c"]), 9, 1);
    staging.net.now = staging.net.now + SECOND * 3_000;
    staging.bootstrap(&["a", "b", "c"], &[]);
    staging.acquire("staging");
    staging.power_off(&["a"]);

    let mut cluster = Deployment::three_voters(&["d"]);
    cluster.acquire("production");
    cluster.power_off(&["d"]);
    cluster.data.get_mut("d").unwrap().table = staging.data["a"].table.clone();
    cluster.replace("c", "d");
    cluster.power_off(&["d"]);

    let grants = cluster.data["d"].table.table.grants();
    assert_eq!(grants.map(|(lock, _)| lock.to_string()).collect::<Vec<_>>(), ["production"]);
}

#[test]
fn node_that_has_missed_all_replacements_cannot_rescue_the_cluster() {
    let mut cluster = with_all_voters_replaced();
    cluster.stop_work();
    cluster.power_off(&["a", "b", "e", "f"]);
    cluster.run(20);
    cluster.start(&["c"]);
    cluster.run(30);

    let rescue = Command::Rescue { lost: ["a", "b", "e", "f"].map(id).to_vec() };
    let reply = cluster.command("c", rescue.clone());
    assert_eq!(reply, Reply::Refused(Refused::NewerVoterSet { id: id("d") }));
    cluster.run(30);
    assert!(cluster.leaders().is_empty());

    cluster.command("d", rescue);
    assert_eq!(cluster.wait_for_leader(), "d");
    assert!(cluster.voter_set("c").work_stop.is_some());
}

#[test]
fn old_voters_join_the_single_voter_in_their_new_file() {
    let mut cluster = Deployment::three_voters(&[]);
    cluster.net.allows_many_leaders = true;
    cluster.wipe(&["a"]);
    cluster.power_off(&["b", "c"]);
    cluster.file = File::listing(&["a"]);
    cluster.bootstrap(&["a"], &["b", "c"]);
    assert_eq!(cluster.voters(), ["a"]);
}

#[test]
fn running_worker_follows_a_founder_that_has_started_again() {
    let voters = ["a", "b", "c"];
    let mut cluster = Deployment::new(File::from_setup(&voters), 1, 1);
    cluster.bootstrap(&voters, &["w1"]);
    cluster.partition(&["w1"]);
    cluster.wipe(&voters);
    cluster.start(&["a"]);
    cluster.command("a", Command::StartWithout { missing: Vec::new() });
    cluster.run(20);
    cluster.net.cut.clear();
    assert_eq!(cluster.wait_for_leader(), "a");
}
