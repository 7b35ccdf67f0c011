//! `history` across restarts, with voters that do not respond, and with a broken file.

use core::time::Duration;
use rustix::process::Signal;
use serde_json::Value;
use std::{fs, thread};

use super::ALL;
use support::cluster::{Cluster, Timing, on_loopback};
use support::{NAMES, wait_for};

fn history(cluster: &Cluster, node: usize, args: &[&str]) -> String {
    let output = cluster.cli(node, &[&["history"], args].concat()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn periods(cluster: &Cluster, node: usize) -> Vec<Value> {
    let timeline: Value =
        serde_json::from_str(&history(cluster, node, &["--timeline-json"])).unwrap();
    timeline["periods"].as_array().unwrap().clone()
}

#[test]
fn history_survives_the_loss_of_every_node() {
    let mut cluster = on_loopback(3, Timing::LONG);
    cluster.encrypt();
    cluster.start_all();
    let (former, term) = cluster.wait_agreed(&ALL);
    let follower = (former + 1) % 3;
    cluster.step_down(former);
    wait_for("the stored reason", || {
        let stored = fs::read_to_string(cluster.store(former).join("history.json")).ok()?;
        stored.contains("step_down").then_some(())
    });

    for node in ALL {
        cluster.kill(node);
    }
    // Shorter periods are not listed.
    thread::sleep(Duration::from_millis(1_500));
    cluster.start(former);
    cluster.wait_until_up(former);
    wait_for("a period without a leader", || {
        (periods(&cluster, former)[0]["state"] == "leaderless").then_some(())
    });
    assert_eq!(periods(&cluster, former)[1]["state"], "unknown");

    cluster.start(follower);
    cluster.wait_agreed(&[former, follower]);
    let periods = periods(&cluster, follower);
    assert!(periods[0]["is_current"] == true && periods[0]["state"] == "led", "{periods:#?}");
    let first = periods.iter().find(|period| period["ended"]["cause"] == "step_down");
    assert_eq!(first.expect("the step-down is listed")["leader_id"], NAMES[former]);
    assert!(!history(&cluster, follower, &["--json"]).contains(&term.to_string()));
}

#[test]
fn hung_voter_is_named() {
    let mut cluster = on_loopback(3, Timing::LONG);
    cluster.start_all();
    let (leader, _) = cluster.wait_agreed(&ALL);
    let hung = (leader + 1) % 3;
    cluster.signal(hung, Signal::STOP);

    let printed = history(&cluster, leader, &[]);
    assert!(
        printed.contains("current")
            && printed.contains(&format!("{}: it did not respond", NAMES[hung])),
        "{printed}"
    );
}

#[test]
fn paused_leader_has_led_only_until_its_lease_ran_out() {
    let mut cluster = on_loopback(1, Timing::STEADY);
    cluster.start(0);
    cluster.wait_agreed(&[0]);

    cluster.signal(0, Signal::STOP);
    thread::sleep(Duration::from_millis(Timing::STEADY.lease_ms + 1_500));
    cluster.signal(0, Signal::CONT);
    cluster.wait_agreed(&[0]);

    let periods = periods(&cluster, 0);
    assert_eq!(periods[1]["state"], "leaderless", "{periods:#?}");
    assert_eq!(periods[2]["ended"]["cause"], "lease_expired", "{periods:#?}");
}

#[test]
fn broken_file_costs_only_the_history() {
    // A restarted voter may wait for one lease.
    let mut cluster = on_loopback(1, Timing::STEADY);
    let file = cluster.store(0).join("history.json");
    assert_eq!(count_earlier_stops(&mut cluster), 0);
    assert_eq!(count_earlier_stops(&mut cluster), 1);

    fs::write(&file, b"{\"periods\":[\xff").unwrap();
    assert_eq!(count_earlier_stops(&mut cluster), 0);
    assert_eq!(count_earlier_stops(&mut cluster), 1);

    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    assert_eq!(count_earlier_stops(&mut cluster), 0);
}

/// Lets the only voter lead and then stop. Returns how many earlier stops its history showed.
fn count_earlier_stops(cluster: &mut Cluster) -> usize {
    cluster.start(0);
    cluster.wait_agreed(&[0]);
    let periods = periods(cluster, 0);

    cluster.signal(0, Signal::TERM);
    assert_eq!(cluster.wait_exit(0), Some(0));
    periods.iter().filter(|period| period["ended"]["cause"] == "stopped").count()
}
