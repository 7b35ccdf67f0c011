//! The report of a process that cannot be killed, and its remedy, under systemd.

use core::time::Duration;
use serde_json::Value;
use std::path::Path;
use std::thread;

use support::documents::recipe;
use support::hung_device::HungDevice;
use support::poll_until;
use support::systemd::machine::{Machine, Pair};

/// On the machine with the hung device, this leaves a blocked process behind, and succeeds.
const PROGRAM: &str = "if [ -e /run/hung ]; then cat /run/device & sleep 1; exit; fi
touch /run/ran-$RINGRIFT_LOCK
[ $RINGRIFT_LOCK = nightly ] || exec sleep 600";

/// An installed lock, a service and a job.
const LOCKS: [&str; 3] = ["train", "web", "nightly"];

/// Covers a service's allowance.
const REPORT_TIMEOUT: Duration = Duration::from_secs(150);

fn start_work(machine: &Machine) {
    machine.install("nightly", PROGRAM);
    machine.run("ringrift-p2p lock train --install -- nightly");
    machine.run("ringrift-p2p lock web --health true --install -- nightly");
    machine.run(&recipe("systemd timer", "sh").replace(" once ", " once --within 1h --linger 0 "));
    machine.run("systemctl start --no-block nightly.service");
}

fn get(machine: &Machine, path: &str) -> Value {
    serde_json::from_str(&machine.run(&format!("curl -s localhost:8770{path}"))).unwrap()
}

/// Waits until `machine` reports `count` problems with this code, and returns them.
#[track_caller]
fn wait_for_problems(machine: &Machine, code: &str, count: usize) -> Vec<Value> {
    let found = poll_until(REPORT_TIMEOUT, || {
        thread::sleep(Duration::from_secs(1));
        let mut problems = get(machine, "/status")["problems"].as_array()?.clone();
        problems.retain(|problem| problem["code"] == code);
        (problems.len() == count).then_some(problems)
    });
    found.unwrap_or_else(|| panic!("no {code}: {}", machine.try_run("ringrift-p2p status").1))
}

#[test(part = "systemd")]
fn remedy_moves_a_lock_a_service_and_a_job() {
    let pair = Pair::boot();
    // The faulty machine does not vote, so the leader knows of it only through its lock requests.
    let [leader, faulty] = &pair.machines;
    let _device = HungDevice::mount_on(faulty, Path::new("/run/device"));
    faulty.run("touch /run/hung");
    start_work(faulty);
    faulty.wait_until("[ $(pgrep -fxc 'cat /run/device') = 3 ]");
    start_work(leader);

    wait_for_problems(faulty, "holder_stuck", LOCKS.len());
    let problems = wait_for_problems(leader, "holder_stuck", LOCKS.len());
    leader.assert_fails("ringrift-p2p status --check", "(cat)");
    leader.assert_fails("ls /run/ran-*", "No such file");
    leader.assert_fails("timeout 10 ringrift-p2p locks move train a", "sudo kill -KILL");

    // Only the service counts as one, and nothing promises that it is about to move.
    let down = wait_for_problems(leader, "service_down", 1).remove(0);
    assert!(problems.iter().any(|problem| problem["fix"] == down["fix"]), "{down}");
    let services = get(leader, "/locks")["services"].clone();
    assert_eq!(services.as_array().unwrap().len(), 1, "{services}");
    assert!(services[0]["lock"] == "web" && services[0]["successor"].is_null(), "{services}");

    for lock in LOCKS {
        let subject = format!("b keeps the lock {lock},");
        let is_about_lock = |problem: &&Value| problem["text"].as_str().unwrap().contains(&subject);
        let fix = problems.iter().find(is_about_lock).expect(lock)["fix"].as_str().unwrap();
        assert_eq!(fix.contains("may run again"), lock == "nightly", "{fix}");
        faulty.run(fix.split('`').nth(1).expect(fix));
    }
    for lock in LOCKS {
        leader.wait_until(&format!("ls /run/ran-{lock}"));
    }
    wait_for_problems(leader, "holder_stuck", 0);
    let outcomes = "curl -s localhost:8770/jobs/nightly | jq -c '[.jobs[].runs[].outcome]'";
    leader.wait_until(&format!(r#"[ "$({outcomes})" = '["finished","lost"]' ]"#));
}
