//! Runs Prometheus with the shipped rules against a real cluster, and checks that alerts fire on
//! faults and only then.
//!
//! Time is compressed sixty-fold: the rules' minutes become seconds, and leases shrink to match. A
//! mock target reports the faults that a test cannot cause, such as a clock step.

use core::time::Duration;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use super::read_repo_file;
use support::cluster::{Cluster, Timing, on_loopback};
use support::harness::needs;
use support::node::Node;
use support::orchestrator::MockOrchestrator;
use support::process::Process;
use support::prometheus::{Prometheus, Settings};
use support::{NAMES, poll_until};

/// A heartbeat of 15 s and a lease of 60 s, compressed sixty-fold.
const COMPRESSED_TIMING: Timing = Timing { heartbeat_ms: 250, lease_ms: 1_000 };

/// The time an alert may take to fire or resolve. It covers the longest rule window on a slow
/// machine.
const ALERT_TIMEOUT: Duration = Duration::from_secs(90);

/// The address of the mock target.
const MOCK_TARGET: &str = "127.0.0.99:8770";

/// Rewrites the minutes and hours in the rules as seconds.
fn compress_time(rules: &str) -> String {
    let mut compressed = String::new();
    let mut follows_digit = false;
    let mut chars = rules.chars().peekable();
    while let Some(current) = chars.next() {
        let ends_word =
            chars.peek().is_none_or(|next| !next.is_ascii_alphanumeric() && *next != '_');
        let is_time_unit = follows_digit && ends_word && matches!(current, 'm' | 'h');
        compressed.push(if is_time_unit { 's' } else { current });
        follows_digit = current.is_ascii_digit();
    }
    compressed.replace("> 1800", "> 30")
}

#[test]
fn compress_time_rewrites_only_durations() {
    let rules = "for: 5m\nx[10m] > 3m1 4h max_1m_x 1d 0.5 (5m) up";
    assert_eq!(compress_time(rules), "for: 5s\nx[10s] > 3m1 4s max_1m_x 1d 0.5 (5s) up");
}

/// A scrape target with scripted metrics.
struct MockTarget {
    metrics: Arc<Mutex<String>>,
}

impl MockTarget {
    fn start(cluster: &Cluster) -> Self {
        let listener =
            cluster.net(0).within(|| TcpListener::bind(MOCK_TARGET).expect("bind failed"));
        let metrics = Arc::new(Mutex::new(String::new()));
        let shared = Arc::clone(&metrics);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let Ok(mut stream) = stream else { return };
                let mut request = [0; 2_048];
                let _read = stream.read(&mut request);
                let body = shared.lock().expect("mutex poisoned").clone();
                let head = "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nConnection: close\r\n";
                let _sent = write!(stream, "{head}Content-Length: {}\r\n\r\n{body}", body.len());
            }
        });
        let target = Self { metrics };
        target.set_metrics(&[]);
        target
    }

    /// Serves these metrics in addition to those of a healthy node.
    fn set_metrics(&self, overrides: &[(&str, u32)]) {
        let mut text = String::new();
        for name in ["clock_steps_total", "suspends_total", "work_failures_total"] {
            let value =
                overrides.iter().find(|(key, _)| *key == name).map_or(0, |(_, value)| *value);
            writeln!(text, "ringrift_p2p_{name} {value}").unwrap();
        }
        for (name, value) in overrides.iter().filter(|(name, _)| !name.ends_with("_total")) {
            writeln!(text, "ringrift_p2p_{name} {value}").unwrap();
        }
        *self.metrics.lock().expect("mutex poisoned") = text;
    }
}

/// Returns the voters' scrape addresses.
fn voter_targets(cluster: &Cluster) -> impl Iterator<Item = String> {
    (0..cluster.len()).map(|node| cluster.http(node).to_string())
}

/// Starts Prometheus, and waits until every target has more history than the longest rule window.
fn start_prometheus(cluster: &Cluster, jobs: &[(&str, Vec<String>)]) -> Prometheus {
    let settings = Settings {
        jobs,
        rules: &compress_time(&read_repo_file("config/prometheus/alerts.yaml")),
        interval: Duration::from_millis(500),
        scrape_timeout: Duration::from_millis(400),
    };
    let prometheus = Prometheus::start(cluster.net(0), cluster.dir.path(), &settings);

    let target_count: usize = jobs.iter().map(|(_, targets)| targets.len()).sum();
    let all_up = poll_until(ALERT_TIMEOUT, || {
        (prometheus.query("up offset 35s == 1")?.len() == target_count).then_some(())
    });
    assert!(all_up.is_some(), "not all {target_count} targets are up");
    prometheus
}

/// Waits until all of `required` are firing, and nothing else except `optional`.
#[track_caller]
fn expect_alerts(prometheus: &Prometheus, phase: &str, required: &[&str], optional: &[&str]) {
    let names = |short_names: &[&str]| {
        short_names.iter().map(|name| format!("Ringrift{name}")).collect::<BTreeSet<_>>()
    };
    let (required, optional) = (names(required), names(optional));
    let allowed: BTreeSet<_> = required.union(&optional).cloned().collect();
    let started_at = Instant::now();
    let mut last_firing = None;
    let done = poll_until(ALERT_TIMEOUT, || {
        last_firing = prometheus.firing();
        let firing = last_firing.as_ref()?;
        (required.is_subset(firing) && firing.is_subset(&allowed)).then_some(())
    });
    assert!(
        done.is_some(),
        "{phase}: {required:?} must fire and {optional:?} may; the firing alerts are {last_firing:?}"
    );
    eprintln!("{phase}: {required:?} after {:?}", started_at.elapsed());
}

#[test]
#[ignore = "takes minutes: cargo test --test slow -- --ignored scraped"]
fn alerts_fire_only_on_faults() {
    needs(&["curl", "prometheus", "strace"]);
    let mut cluster = on_loopback(5, COMPRESSED_TIMING);
    cluster.start_all();
    cluster.wait_agreed(&[0, 1, 2, 3, 4]);
    let mock = MockTarget::start(&cluster);
    let targets = voter_targets(&cluster).chain([MOCK_TARGET.to_owned()]).collect();
    let prometheus = start_prometheus(&cluster, &[("ringrift", targets)]);
    expect_alerts(&prometheus, "healthy", &[], &[]);

    cluster.kill(4);
    cluster.kill(3);
    let expected = ["QuorumThin", "NotScraped", "NodeAbsent"];
    expect_alerts(
        &prometheus,
        "two of five are killed",
        &expected,
        &["ElectionsTooOften", "LeaseThin"],
    );
    cluster.kill(2);
    let expected = ["QuorumLost", "NoLeader", "Partitioned", "NotScraped", "NodeAbsent"];
    expect_alerts(
        &prometheus,
        "a third is killed",
        &expected,
        &["QuorumThin", "LeaseThin", "ElectionsTooOften"],
    );
    (2..5).for_each(|node| cluster.start(node));
    expect_alerts(&prometheus, "the voters have restarted", &[], &[]);

    // The lease is low for less than a scrape interval before it expires, so a stall can be missed.
    let is_scraped = || {
        let low_leases = prometheus.query("ringrift:lease_left:ratio < 0.4")?;
        (!low_leases.is_empty()).then_some(())
    };
    let stall_the_leader = || {
        let leader = cluster.wait_agreed(&[0, 1, 2, 3, 4]).0;
        let others: Vec<_> = (0..5).filter(|&node| node != leader).take(3).collect();
        others.iter().for_each(|&node| cluster.signal(node, Signal::STOP));
        let seen = poll_until(Duration::from_secs(2), is_scraped);
        others.iter().for_each(|&node| cluster.signal(node, Signal::CONT));
        seen
    };
    poll_until(ALERT_TIMEOUT, stall_the_leader).expect("Prometheus missed the short lease");
    expect_alerts(
        &prometheus,
        "heartbeats are late",
        &["LeaseThin"],
        &["ElectionsTooOften", "LoopLate"],
    );
    expect_alerts(&prometheus, "heartbeats have recovered", &[], &[]);

    let deadline = Instant::now() + ALERT_TIMEOUT;
    let is_firing =
        || prometheus.firing().is_some_and(|firing| firing.contains("RingriftElectionsTooOften"));
    while !is_firing() && Instant::now() < deadline {
        let (leader, _) = cluster.wait_agreed(&[0, 1, 2, 3, 4]);
        cluster.request(leader, "POST", "/election/step_down");
    }
    expect_alerts(
        &prometheus,
        "the leader is asked to step down",
        &["ElectionsTooOften"],
        &["LeaseThin"],
    );
    expect_alerts(&prometheus, "leadership is stable", &[], &[]);

    cluster.request(4, "POST", "/election/drain");
    expect_alerts(&prometheus, "a voter is drained", &["Drained"], &[]);
    cluster.request(4, "POST", "/election/resume");
    expect_alerts(&prometheus, "the voter is resumed", &[], &[]);

    let mut strace = std::process::Command::new("strace");
    strace.args(["-f", "-q", "-e", "trace=fdatasync,fsync"]);
    strace.args([
        "-e",
        "inject=fdatasync,fsync:error=EIO",
        "-p",
        &cluster.status(4).number("pid").to_string(),
    ]);
    let strace = Process::start(strace, cluster.dir.path(), "strace");
    let election_alerts = ["ElectionsTooOften", "LeaseThin"];
    // Force an election, because only a write reveals the failure.
    cluster.request(cluster.wait_agreed(&[0, 1, 2, 3]).0, "POST", "/election/step_down");
    expect_alerts(&prometheus, "a disk fails", &["VoteStoreFails"], &election_alerts);
    drop(strace);
    expect_alerts(&prometheus, "the disk has recovered", &[], &[]);

    let options = Node::named(NAMES[3])
        .address("127.0.0.77")
        .data_dir(cluster.dir.path().join("twin"))
        .promise_in_data_dir()
        .without_supervisor();
    let duplicate = cluster.command_of(3, options);
    let duplicate = Process::start(duplicate, cluster.dir.path(), "twin");
    expect_alerts(&prometheus, "duplicate node ID", &["NameTaken"], &["Forgery"]);
    drop(duplicate);
    expect_alerts(&prometheus, "the duplicate has exited", &[], &["Forgery"]);

    mock.set_metrics(&[("is_leader", 1), ("leader_id", 9)]);
    expect_alerts(
        &prometheus,
        "a second node claims leadership",
        &["TwoLeaders", "LeadersDisagree"],
        &["Forgery"],
    );
    mock.set_metrics(&[("voter_set_mismatches", 1), ("drained", 1)]);
    expect_alerts(&prometheus, "configurations differ", &["ConfigDrift", "Drained"], &["Forgery"]);
    mock.set_metrics(&[
        ("clock_steps_total", 1),
        ("suspends_total", 1),
        ("work_failures_total", 1),
    ]);
    let expected = ["ClockStepped", "Suspended", "WorkFails"];
    expect_alerts(&prometheus, "clock step, suspend and hook failure", &expected, &["Forgery"]);
    expect_alerts(&prometheus, "recovered", &[], &[]);
}

/// Every voter has a shadow. The first shadow compares itself with a Python orchestrator.
#[test]
#[ignore = "takes minutes: cargo test --test slow -- --ignored scraped"]
fn shadows_raise_only_shadow_alerts() {
    needs(&["curl", "nft", "prometheus"]);
    let mut cluster = on_loopback(5, COMPRESSED_TIMING);
    cluster.start_all();
    cluster.wait_agreed(&[0, 1, 2, 3, 4]);
    let (dir, net) = (cluster.dir.path().to_owned(), Arc::clone(cluster.net(0)));
    let legacy = "127.0.0.97:8770";
    let legacy = MockOrchestrator::start(&net, legacy.parse().unwrap(), NAMES[1]);
    let (mut processes, mut shadows) = (Vec::new(), Vec::new());
    for (node, name) in NAMES.into_iter().enumerate() {
        let shadowed_address =
            if node == 0 { "127.0.0.97:8770".to_owned() } else { cluster.http(node).to_string() };
        let shadow = format!("shadow-{node}");
        let options = Node::named(name)
            .option("--port", "8771")
            .option("--shadow", shadowed_address)
            .data_dir(dir.join(&shadow))
            .promise_in_data_dir();
        let command = cluster.command_of(node, options);
        processes.push(Process::start(command, &dir, &shadow));
        shadows.push(format!("{}:8771", cluster.address(node)));
    }
    let targets = voter_targets(&cluster).collect();
    let prometheus = start_prometheus(&cluster, &[("ringrift", targets), ("shadows", shadows)]);
    expect_alerts(&prometheus, "healthy", &[], &[]);

    cluster.kill(4);
    let expected = ["ShadowAlone", "NotScraped", "NodeAbsent"];
    let election_alerts = ["ElectionsTooOften", "LeaseThin"];
    expect_alerts(&prometheus, "a voter is killed", &expected, &election_alerts);
    cluster.start(4);
    expect_alerts(&prometheus, "the voter has restarted", &[], &[]);

    legacy.set("leader_id", "gone".into());
    expect_alerts(
        &prometheus,
        "the Python orchestrator names an unknown leader",
        &["ShadowDisagrees"],
        &[],
    );
    legacy.set("leader_id", NAMES[2].into());
    expect_alerts(&prometheus, "the Python orchestrator names a live leader", &[], &[]);
    legacy.fail();
    expect_alerts(&prometheus, "the Python orchestrator fails", &["ShadowAlone"], &[]);
}
