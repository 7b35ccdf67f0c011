//! The `cluster` subcommand, which runs five voters as its children and prints plain lines when
//! there is no terminal.

use rustix::process::Signal;
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;

use support::http::Client;
use support::net::Net;
use support::process::{Process, program};
use support::{NAMES, wait_for};

/// A `cluster` process in its own namespace.
struct DemoCluster {
    dir: TempDir,
    net: Arc<Net>,
    process: Process,
}

fn start_demo(arguments: &[&str]) -> DemoCluster {
    let net = Arc::new(Net::new(&[]));
    let dir = tempfile::tempdir().expect("create the directory");
    let data = dir.path().join("data");
    let mut command = program(&net);
    command.arg("cluster").arg("--data-dir").arg(data).args(arguments).current_dir(dir.path());
    let process = Process::start(command, dir.path(), "cluster");
    DemoCluster { dir, net, process }
}

/// Returns the `/status` of the voter at `127.0.0.{last_octet}`, if it responds.
fn status(net: &Net, last_octet: u8) -> Option<Value> {
    let response = net.within(|| {
        let host = ([127, 0, 0, last_octet], 8770).into();
        Client::connect(host).ok()?.request("GET", "/status", || true).ok()
    })?;
    serde_json::from_str(&response.body).ok()
}

#[test]
fn reports_events_and_stops_on_sigint() {
    let mut demo = start_demo(&[]);
    let wait_for_line = |demo: &DemoCluster, part: &str| {
        wait_for(part, || demo.process.out().lines().any(|line| line.contains(part)).then_some(()));
    };
    wait_for_line(&demo, "leads in term");
    wait_for("five children and their nodes", || (demo.net.pids().len() == 11).then_some(()));
    // Kill a follower.
    let victim = (1..=5).find(|&last_octet| {
        wait_for("a status", || status(&demo.net, last_octet))["is_leader"] == Value::Bool(false)
    });
    let name = wait_for("a status", || status(&demo.net, victim.unwrap_or(1)))["node_id"]
        .as_str()
        .map(ToOwned::to_owned)
        .expect("the name should be valid");
    let pid = pid_of(&demo.net, &name);
    rustix::process::kill_process(pid, Signal::KILL).expect("signal the process");
    wait_for_line(&demo, &format!("{name} is dead: killed by signal 9"));
    demo.process.signal(Signal::INT);
    assert_eq!(demo.process.wait().code(), Some(0), "{}", demo.process.log());
    let out = demo.process.out();
    assert!(!out.contains('\u{1b}'), "control characters without a terminal: {out:?}");
    assert_eq!(demo.net.pids(), [0; 0], "children are left");
    // The others shut down gracefully.
    for name in ["a", "b", "c", "d", "e"].into_iter().filter(|&voter| voter != name) {
        let log = demo.dir.path().join("data").join(format!("{name}.log"));
        let log = std::fs::read_to_string(&log).expect("expected a log for each voter");
        assert!(log.contains("stopping"), "{name} did not stop gracefully:\n{log}");
    }
}

#[test]
fn suggested_resume_reaches_the_drained_voter() {
    let demo = start_demo(&[]);
    let run = |line: &str| {
        let output = program(&demo.net).args(line.split(' ').skip(1)).output();
        let output = output.expect("run the binary");
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let drain_advice = || {
        let status = status(&demo.net, 3)?;
        let mut problems = status["problems"].as_array()?.iter();
        let fix = problems.find(|problem| problem["code"] == "drained")?["fix"].as_str()?;
        Some(fix.trim_matches('`').to_owned())
    };
    wait_for("a leader", || status(&demo.net, 3)?["leader_id"].as_str().map(drop));

    run("ringrift-p2p drain --url 127.0.0.3");
    let resume = wait_for("the advice", drain_advice);
    let why = run("ringrift-p2p status --why --url 127.0.0.3");
    assert!(why.split_whitespace().collect::<Vec<_>>().join(" ").contains(&resume), "{why}");

    let reply = run(&resume);
    assert!(reply.starts_with("c may lead again"), "{reply}");
}

#[test]
fn command_moves_with_the_leader_and_ends_with_the_demo() {
    // Each copy holds a lock on one file for as long as any of its processes lives.
    let script = "exec 9>running; flock -n 9 || echo overlap; echo started >&2; sleep 600 & wait";
    let mut demo = start_demo(&["--", "sh", "-c", script]);
    let latest_runner = || {
        let out = demo.process.out();
        let name =
            out.lines().rev().find_map(|line| line.strip_prefix('[')?.strip_suffix("] started"));
        name.map(str::to_owned)
    };

    let first = wait_for("the command to start", latest_runner);
    wait_for("`status` to name the user's program", || {
        let output = program(&demo.net).arg("status").output().expect("spawn the command");
        String::from_utf8_lossy(&output.stdout).contains("`sh -c exec 9>running;").then_some(())
    });
    rustix::process::kill_process(pid_of(&demo.net, &first), Signal::KILL)
        .expect("signal the process");
    wait_for("the command to move", || latest_runner().filter(|name| *name != first));

    demo.process.signal(Signal::INT);
    assert_eq!(demo.process.wait().code(), Some(0), "{}", demo.process.log());
    assert!(!demo.process.out().contains("overlap"), "{}", demo.process.out());
    assert_eq!(demo.net.pids(), [0; 0], "processes are left");
}

#[test]
fn missing_command_is_a_usage_error() {
    let mut demo = start_demo(&["--", "./no-such-program"]);
    assert_eq!(demo.process.wait().code(), Some(64), "{}", demo.process.log());
}

#[test]
fn cli_falls_back_to_surviving_nodes() {
    let demo = start_demo(&[]);
    let run = |subcommand: &str| {
        let output = program(&demo.net).arg(subcommand).output().expect("spawn the command");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    for tolerance in ["survives 2", "survives 1"] {
        wait_for("the voters to connect", || run("voters").contains(tolerance).then_some(()));
        let leader = wait_for("a leader", || Some(run("leader")).filter(|name| !name.is_empty()));
        rustix::process::kill_process(pid_of(&demo.net, &leader), Signal::KILL)
            .expect("signal the process");
        wait_for("another leader", || {
            Some(run("leader")).filter(|name| !name.is_empty() && *name != leader)
        });
    }
}

#[test]
fn stops_on_sigterm() {
    let mut demo = start_demo(&[]);
    wait_for("children", || (demo.net.pids().len() == 11).then_some(()));
    demo.process.signal(Signal::TERM);
    assert_eq!(demo.process.wait().code(), Some(0), "{}", demo.process.log());
    assert_eq!(demo.net.pids(), [0; 0], "children are left");
}

#[test]
fn sigkill_leaves_no_children() {
    let mut demo = start_demo(&[]);
    wait_for("children", || (demo.net.pids().len() == 11).then_some(()));
    demo.process.kill();
    wait_for("the children to exit", || demo.net.pids().is_empty().then_some(()));
}

#[test]
fn runs_configured_voters_on_loopback() {
    let shipped_config =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("config/distributed_hosts.yaml");
    let demo = start_demo(&["--config", shipped_config.to_str().expect("valid UTF-8")]);
    let leader =
        wait_for("a leader", || status(&demo.net, 1)?["leader_id"].as_str().map(ToOwned::to_owned));
    assert!(NAMES.contains(&leader.as_str()));
    let reports_leader =
        |last_octet| status(&demo.net, last_octet).is_some_and(|view| view["leader_id"] == *leader);
    wait_for("all five to agree", || (1..=5).all(reports_leader).then_some(()));
}

/// Returns the PID of a voter's node process.
fn pid_of(net: &Net, name: &str) -> rustix::process::Pid {
    // The supervisor has the same arguments except for `--supervised`.
    let is_node_process = |pid: &i32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let args: Vec<&[u8]> = line.split(|&byte| byte == 0).collect();
        args.contains(&b"--supervised".as_slice()) && args.contains(&name.as_bytes())
    };
    let pid = net.pids().into_iter().find(is_node_process).expect("the process is running");
    rustix::process::Pid::from_raw(pid).expect("the PID should be valid")
}
