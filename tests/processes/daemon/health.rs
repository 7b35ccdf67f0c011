//! Health checks: an unhealthy leader transfers leadership, and leads only if no healthy voter can.

use super::{ALL, ALL_FIVE};
use support::cluster::{Cluster, Timing, on_loopback};
use support::daemon::work_status::{Fixture, OBSERVER, VOTERS};
use support::process::program;
use support::{NAMES, wait_for};

/// Adds a health check to the configuration.
fn configure_health_check(cluster: &Cluster, settings: &str) {
    cluster.config.append(&format!("health: {{{settings}, interval: 200ms, start_period: 1s}}\n"));
}

#[test]
fn unhealthy_leader_transfers_unless_no_voter_is_healthy() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    let unhealthy_marker = |node: usize| cluster.dir.path().join(format!("sick-{}", NAMES[node]));
    let unhealthy_markers = ALL.map(unhealthy_marker);
    let script = format!("test ! -e {}/sick-$RINGRIFT_NODE_ID", cluster.dir.path().display());
    configure_health_check(&cluster, &format!("command: [sh, -c, '{script}']"));
    cluster.start_all();
    let mut past_leaders = Vec::new();
    for _ in ALL {
        let leader = wait_for("a healthy leader", || {
            let (leader, _) = cluster.wait_agreed(&ALL);
            (!past_leaders.contains(&leader)).then_some(leader)
        });
        std::fs::write(&unhealthy_markers[leader], "").expect("write the marker file");
        past_leaders.push(leader);
    }
    let last_leader = past_leaders[2];
    wait_for("the leader_unhealthy problem", || {
        let status = cluster.status(past_leaders[0]);
        let problems = status.0["problems"].as_array()?;
        let problem = problems.iter().find(|problem| problem["code"] == "leader_unhealthy")?;
        problem["text"].as_str()?.starts_with(NAMES[last_leader]).then_some(())
    });
    assert_eq!(cluster.wait_agreed(&ALL).0, last_leader);
    std::fs::remove_file(&unhealthy_markers[past_leaders[1]]).expect("remove the marker file");
    wait_for("the recovered voter to lead", || {
        (cluster.wait_agreed(&ALL).0 == past_leaders[1]).then_some(())
    });
}

#[test]
fn voter_with_pending_check_is_not_preferred() {
    // With three voters, the only other successor might have just resigned, and would rank last.
    let mut cluster = on_loopback(5, Timing::STEADY);
    // With such a high `fall`, the highest-priority voter's check neither passes nor counts as
    // failed.
    let script = format!("test $RINGRIFT_NODE_ID != {}", NAMES[0]);
    configure_health_check(&cluster, &format!("command: [sh, -c, '{script}'], fall: 100"));
    cluster.start_all();
    cluster.transfer_to(1);
    cluster.kill(0);
    cluster.start(0);
    cluster.wait_agreed(&ALL_FIVE);
    assert!(cluster.status(0).0["problems"].to_string().contains("has not passed yet"));
    cluster.step_down(1);
    assert_ne!(cluster.wait_agreed(&ALL_FIVE).0, 0);
}

#[test]
fn hung_worker_causes_failover() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    // The worker keeps recreating a file, which the check removes. Only the leader has a worker.
    let dir = cluster.dir.path().display().to_string();
    let pulse_file = format!("{dir}/pulse-$RINGRIFT_NODE_ID");
    configure_health_check(&cluster, &format!("command: [sh, -c, 'rm {pulse_file}'], fall: 5"));
    for node in ALL {
        let mut command = program(cluster.net(node));
        let work = format!(
            "while test ! -e {dir}/hang-$RINGRIFT_NODE_ID; do touch {pulse_file}; sleep 0.02; done; trap '' TERM; sleep 600"
        );
        command.args(["exec", "--node", NAMES[node], "--", "sh", "-c", &work]);
        command.current_dir(cluster.dir.path());
        cluster.start_with(node, command);
    }
    let (leader, _) = cluster.wait_agreed(&ALL);
    std::fs::write(format!("{dir}/hang-{}", NAMES[leader]), "").expect("write the marker file");
    let next = wait_for("another leader", || {
        let (next, _) = cluster.wait_agreed(&ALL);
        (next != leader).then_some(next)
    });
    let ineligible_reason =
        |node: usize| cluster.status(node).0["voters"][NAMES[leader]]["ineligible"].clone();
    wait_for("a reason", || (ineligible_reason(next) == "unhealthy").then_some(()));
    assert!(cluster.metric(leader, "ringrift_p2p_work_failures_total") >= 1.0);
    let failure = cluster.status(leader).0["work"]["last_failure"].to_string();
    assert!(failure.contains("health check"), "{failure}");
    let log =
        std::fs::read_to_string(format!("{dir}/{}.log", NAMES[leader])).expect("read the log");
    assert!(log.contains("killing it"), "{log}");

    let resumed = cluster.request(leader, "POST", "/election/resume");
    assert_eq!(resumed.map(|response| response.status), Some(200));
    wait_for("the voter to be eligible again", || ineligible_reason(next).is_null().then_some(()));
}

/// Models `timeout 60 psql -c 'select 1'` on a hung database. `timeout` leaves the script's process
/// group.
#[test]
fn hung_check_is_killed_and_failures_are_reported() {
    let mut cluster = on_loopback(3, Timing::STEADY);
    let dir = cluster.dir.path().display().to_string();
    let script = format!(
        "case $(cat {dir}/mode) in \
           hang) echo $$ >>{dir}/hung; timeout 60 sleep 54321 ;; \
           fail) head -c 300000 /dev/zero >&2; echo >&2; echo no queue >&2; exit 7 ;; \
           die) kill -9 $$ ;; \
           leave) sleep 60 & echo $! >{dir}/left.new; mv {dir}/left.new {dir}/left ;; \
         esac"
    );
    let set_mode =
        |mode: &str| std::fs::write(format!("{dir}/mode"), mode).expect("write the mode file");
    set_mode("hang");
    configure_health_check(&cluster, &format!("only_leader: false, command: [sh, -c, '{script}']"));
    cluster.start(0);
    let wait_for_problem = |expected: &str| {
        wait_for(expected, || {
            let problems = cluster.try_status(0)?.0["problems"].to_string();
            problems.contains(expected).then_some(())
        });
    };
    wait_for_problem("timed out after 0.2 s");
    let read_file =
        |file: &str| std::fs::read_to_string(format!("{dir}/{file}")).unwrap_or_default();
    wait_for("some more checks", || (read_file("hung").lines().count() > 5).then_some(()));
    let pids = cluster.net(0).pids();
    let cmdline = |pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let sleeps = pids.into_iter().filter(|&pid| cmdline(pid).starts_with("sleep")).count();
    assert!(sleeps <= 1, "{sleeps} checks are still running");
    set_mode("fail");
    wait_for_problem("failed with exit status 7: no queue");
    set_mode("die");
    wait_for_problem("signal 9");
    // A background process of a successful check keeps running.
    set_mode("leave");
    let mut background_pids = Vec::new();
    wait_for("a process that outlives its check", || {
        let pid = read_file("left").trim().parse::<i32>().ok()?;
        let is_new_pid = background_pids.last().is_some_and(|&last| last != pid);
        let alive = cluster.net(0).pids();
        let outlives =
            is_new_pid && background_pids.iter().any(|earlier_pid| alive.contains(earlier_pid));
        background_pids.push(pid);
        outlives.then_some(())
    });
}

#[test]
fn worker_ignores_the_check_and_the_leader_hooks_until_it_is_promoted() {
    let mut fixture = Fixture::new();
    let cluster = &mut fixture.cluster;
    let announced = cluster.dir.path().join("announced-");
    let checked = cluster.dir.path().join("checked");
    let hook = format!("[sh, -c, 'touch {}$RINGRIFT_NODE_ID']", announced.display());
    cluster.config.append(&format!("hooks.on_leader_change: {hook}\n"));
    for node in VOTERS {
        cluster.start(node);
    }
    let (leader, _) = cluster.wait_agreed(&VOTERS);

    // The third difference shows when the nodes have compared their settings.
    configure_health_check(cluster, &format!("command: [touch, {}]", checked.display()));
    cluster.config.append("hooks.on_lose: [/bin/true]\nvoters_replace_after: 1h\n");
    let mut command = cluster.supervised_command(OBSERVER);
    command.arg("--non-voting");
    cluster.start_with(OBSERVER, command);
    cluster.wait_until_up(OBSERVER);

    let announced = cluster.dir.path().join(format!("announced-{}", NAMES[OBSERVER]));
    wait_for("on_leader_change", || announced.exists().then_some(()));
    fixture.expect(&[leader, OBSERVER], "configuration", &["in `voters_replace_after`."]);
    assert!(!checked.exists());

    let (code, printed) = fixture.run(leader, &format!("voters add {}", NAMES[OBSERVER]));
    assert_eq!(code, Some(0), "{printed}");
    wait_for("the check", || checked.exists().then_some(()));
    fixture.expect(&[leader, OBSERVER], "configuration", &["`hooks`, `health`"]);
}

#[test]
fn worker_runs_a_check_with_only_leader_false() {
    let mut fixture = Fixture::new();
    let cluster = &mut fixture.cluster;
    for node in VOTERS {
        cluster.start(node);
    }
    cluster.wait_agreed(&VOTERS);

    let checked = cluster.dir.path().join("checked");
    let check = format!("only_leader: false, command: [touch, {}]", checked.display());
    configure_health_check(cluster, &check);
    let mut command = cluster.supervised_command(OBSERVER);
    command.arg("--non-voting");
    cluster.start_with(OBSERVER, command);
    cluster.wait_until_up(OBSERVER);

    for _ in 0..3 {
        wait_for("a run of the check", || std::fs::remove_file(&checked).ok());
    }
}
