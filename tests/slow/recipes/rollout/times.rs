//! Times both rollouts on five voters, and again with forty workers.

use core::time::Duration;
use std::time::Instant;

use super::{
    SETUP, Site, documented, edit_copy, enable_ssh, status_field, total_starts, wait_until_serving,
};
use support::systemd::coordinator::{self, SETUP_ARGUMENTS};

const VOTERS: usize = 5;
const WORKERS: usize = 40;

/// Returns how long a key rotation and a new setting take.
fn measure(site: &Site, size: usize) -> [Duration; 2] {
    let a = &site.machines[0];
    let names: Vec<&str> = site.machines[..size].iter().map(|machine| machine.name).collect();
    let time = |commands: &str| {
        let start = Instant::now();
        a.paste(commands);
        start.elapsed()
    };
    let (term, starts) = (status_field(a, ".term"), total_starts(site));

    let key = time(&documented("rollout key", &names.join(" ")));
    assert_eq!((status_field(a, ".term"), total_starts(site)), (term, starts));

    edit_copy(a, &format!("1i voters_replace_after: {size}m\n/^voters_replace_after/d"));
    let setting = time(&documented("rollout config", ""));
    assert_eq!(total_starts(site), starts + 1);

    println!("{size} machines: rollout key {key:.1?}, rollout config {setting:.1?}");
    [key, setting]
}

#[test(part = "rollout-times")]
fn rollouts_meet_their_times() {
    let site = Site::boot((VOTERS + WORKERS).try_into().unwrap());
    let (voters, workers) = site.machines.split_at(VOTERS);
    voters.iter().for_each(coordinator::install);
    voters[0].run(&format!("{SETUP} --new-cluster --voters {VOTERS} {SETUP_ARGUMENTS}"));
    let token = voters[0].run("ringrift-p2p invite --quiet");
    for voter in &voters[1..] {
        voter.run(&format!("{SETUP} --join {token} {SETUP_ARGUMENTS}"));
    }
    enable_ssh(&site);
    wait_until_serving(&site);

    let [key, setting] = measure(&site, VOTERS);
    assert!(key < Duration::from_secs(10) && setting < Duration::from_secs(30));

    let token = voters[0].run("ringrift-p2p invite --quiet");
    for worker in workers {
        worker.run(&format!("{SETUP} --join {token} --non-voting"));
    }
    let with_workers = measure(&site, VOTERS + WORKERS);
    for (small, large) in [key, setting].into_iter().zip(with_workers) {
        assert!(large < small + Duration::from_secs(60));
    }
}
