//! What `status`, `locks` and the metrics say about services, on three voters and an observer.
//!
//! The candidates are sessions of the client library, so that a test can choose their health.

use core::time::Duration;
use ringrift_client::api::Health;
use ringrift_client::session::{Condition, Service};
use serde_json::Value;
use std::net::IpAddr;
use std::thread;

use support::candidate::{Candidate, PASSING, failing};
use support::cluster::{Cluster, Timing};
use support::network::Network;
use support::process::program;
use support::{NAMES, WAIT_TIMEOUT, poll_until, wait_for};

const VOTERS: [usize; 3] = [0, 1, 2];
const OBSERVER: usize = 3;
const ALL: [usize; 4] = [0, 1, 2, OBSERVER];

/// A lease that survives a busy machine, and that lengthens the TTL of an address.
const TIMING: Timing = Timing { heartbeat_ms: 200, lease_ms: 4_000 };

fn no_carrier() -> Condition {
    Condition { health: Health::Unable, reason: Some("eth0 has no carrier".to_owned()) }
}

struct Fixture {
    cluster: Cluster,
    _network: Network,
}

impl Fixture {
    fn start() -> Self {
        let network = Network::new(ALL.len());
        let mut cluster = network.cluster(TIMING);
        cluster.config.replace(&format!("  - {}\n", NAMES[OBSERVER]), "");
        cluster.encrypt();
        cluster.start_all();
        cluster.wait_agreed(&VOTERS);
        Self { cluster, _network: network }
    }

    fn candidate(&self, node: usize, name: &str, address: &str, condition: Condition) -> Candidate {
        Candidate::start(&self.cluster, node, name, &[address], condition)
    }

    /// Runs a command, and returns its exit status and its output on one line.
    fn run(&self, node: usize, command: &str) -> (Option<i32>, String) {
        let output = program(self.cluster.net(node)).args(command.split(' ')).output();
        let output = output.expect("run the command");
        let printed = [output.stdout, output.stderr].concat();
        let words: Vec<_> = str::from_utf8(&printed).expect("UTF-8").split_whitespace().collect();
        (output.status.code(), words.join(" "))
    }

    /// Runs an admin command, retrying because a busy machine may not respond in time.
    #[track_caller]
    fn run_until_accepted(&self, node: usize, command: &str) {
        wait_for(command, || (self.run(node, command).0 == Some(0)).then_some(()));
    }

    #[track_caller]
    fn wait_printed(&self, node: usize, command: &str, expected: &str) {
        let has_printed = || self.run(node, command).1.contains(expected).then_some(());
        let found = poll_until(WAIT_TIMEOUT, has_printed);
        assert!(found.is_some(), "no {expected:?} in: {}", self.run(node, command).1);
    }

    fn service_problems(&self, node: usize) -> Vec<Value> {
        let mut problems = self.cluster.status(node).0["problems"].as_array().cloned().unwrap();
        problems.retain(|problem| problem["code"].as_str().unwrap().starts_with("service_"));
        problems
    }

    /// Waits until every node reports a problem with this code whose text contains `part`, and
    /// returns it.
    #[track_caller]
    fn expect(&self, code: &str, part: &str) -> Value {
        let matches = |problem: &Value| {
            problem["code"] == code && problem["text"].as_str().unwrap().contains(part)
        };
        let found = poll_until(WAIT_TIMEOUT, || {
            let entries = ALL.map(|node| self.service_problems(node).into_iter().find(matches));
            entries.into_iter().collect::<Option<Vec<Value>>>()?.pop()
        });
        found.unwrap_or_else(|| panic!("no {code} with {part:?}: {:#?}", self.service_problems(0)))
    }

    fn metrics(&self, node: usize) -> String {
        self.cluster.request(node, "GET", "/metrics").expect("no response").body
    }
}

#[test]
fn every_node_reports_the_faults_of_services_until_they_are_repaired() {
    let fixture = Fixture::start();
    let [a, b, c, ..] = NAMES;
    let refused = || failing("connection `refused\u{1b}[2J");
    fixture.run_until_accepted(1, "drain");
    let web = [(0, refused()), (1, PASSING)]
        .map(|(node, condition)| fixture.candidate(node, "web", "10.77.0.100", condition));
    let dns = [0, 2].map(|node| fixture.candidate(node, "dns", "10.77.0.101", no_carrier()));
    let _api = fixture.candidate(0, "api", "10.77.0.102", PASSING);
    fixture.wait_printed(0, "locks", &format!("api 10.77.0.102 {a} passing none"));
    let misconfigured = fixture.candidate(2, "api", "10.77.0.100", failing("status 503"));
    let _mail = fixture.candidate(0, "mail", "10.77.0.103", PASSING);
    fixture.wait_printed(0, "locks", &format!("mail 10.77.0.103 {a} passing none"));
    let addresses = vec![IpAddr::from([10, 77, 0, 103])];
    let service =
        Service { addresses: addresses.clone(), prefer: vec![c.to_owned()], has_program: false };
    let isolated = Candidate::of_service(&fixture.cluster, 2, "mail", service, PASSING);
    isolated.unreachable.send_replace(addresses);

    let web_down = fixture.expect("service_down", &format!("web has no healthy machine: {a} is"));
    assert_eq!(web_down["severity"], "critical");
    fixture.expect("service_down", &format!("{c} cannot hold it (eth0 has no carrier)"));
    fixture.expect("service_no_failover", &format!("{c} is unhealthy (status 503)"));
    fixture.expect("service_addresses_differ", &format!("but {c} has 10.77.0.100"));
    fixture.expect("service_address_shared", "10.77.0.100 is claimed by the services api and web");
    fixture
        .expect("service_unreachable", &format!("{c} gets no reply from 10.77.0.103, which {a}"));
    fixture.expect("service_preference_tied", "both claim position 1");
    isolated.unreachable.send_replace(Vec::new());
    let (code, printed) = fixture.run(OBSERVER, "status --check");
    assert!(code == Some(1) && !printed.contains('\u{1b}'), "{printed}");
    assert!(printed.contains("dns 10.77.0.101 - down none"), "{printed}");
    fixture.wait_printed(OBSERVER, "locks", &format!("web 10.77.0.100 {a} down"));
    for metrics in ALL.map(|node| fixture.metrics(node)) {
        for series in [
            "ringrift_p2p_problem{problem=\"service_down\"} 1",
            "ringrift_p2p_service_healthy{lock=\"dns\"} 0",
            "ringrift_p2p_service_healthy{lock=\"api\"} 1",
            "ringrift_p2p_service_can_fail_over{lock=\"api\"} 0",
            "ringrift_p2p_service_address{lock=\"api\",address=\"10.77.0.102\"} 1",
            &format!("ringrift_p2p_service_holder{{lock=\"web\",holder=\"{a}\"}} 1"),
        ] {
            assert!(metrics.contains(series), "no {series} in\n{metrics}");
        }
    }
    let refusal = format!("cannot move api: {c} is unhealthy (status 503)");
    fixture.wait_printed(OBSERVER, &format!("locks move api {c}"), &refusal);
    fixture.wait_printed(OBSERVER, &format!("locks move dns {c}"), "eth0 has no carrier");

    let fix = web_down["fix"].as_str().expect("the problem has a fix");
    let resume = fix
        .split('`')
        .find_map(|part| part.trim_start_matches("sudo ").strip_prefix("ringrift-p2p "))
        .expect(fix);
    fixture.run_until_accepted(OBSERVER, resume);
    fixture.wait_printed(OBSERVER, "status", &format!("web 10.77.0.100 {b} passing none"));
    web[0].report(PASSING);
    dns.iter().for_each(|candidate| candidate.report(PASSING));
    wait_for("the address to count as reachable", || {
        let problems = fixture.service_problems(OBSERVER);
        problems.iter().all(|problem| problem["code"] != "service_unreachable").then_some(())
    });
    drop((misconfigured, isolated));
    let _mail_waiter = fixture.candidate(1, "mail", "10.77.0.103", PASSING);
    let _api_waiter = fixture.candidate(1, "api", "10.77.0.102", PASSING);
    wait_for("the problems to clear", || {
        ALL.iter().all(|&node| fixture.service_problems(node).is_empty()).then_some(())
    });
    wait_for("a note on the TTL that does not fail the check", || {
        let (code, printed) = fixture.run(OBSERVER, "status --check");
        (code == Some(0) && printed.contains("outlast the leader's lease")).then_some(())
    });
}

#[test]
fn start_handover_and_election_raise_no_problem() {
    let fixture = Fixture::start();
    let [a, b, ..] = NAMES;
    let wait_placed = |holder: &str, successor: &str| {
        let row = format!("web 10.77.0.100 {holder} passing to {successor}");
        for node in ALL {
            wait_for(&row, || {
                let problems = ALL.map(|node| fixture.service_problems(node)).concat();
                assert!(problems.is_empty(), "{problems:#?}");
                thread::sleep(Duration::from_millis(100));
                fixture.run(node, "status").1.contains(&row).then_some(())
            });
        }
    };
    let first = fixture.candidate(0, "web", "10.77.0.100", failing("not checked yet"));
    fixture.wait_printed(OBSERVER, "status", &format!("web 10.77.0.100 {a} failing none"));
    first.report(PASSING);
    let _second = fixture.candidate(1, "web", "10.77.0.100", PASSING);
    wait_placed(a, b);
    let note = format!("--prefer will bring web back to {a}");
    fixture.wait_printed(OBSERVER, &format!("locks move web {b}"), &note);
    wait_placed(b, a);
    fixture.cluster.step_down(fixture.cluster.wait_agreed(&VOTERS).0);
    wait_placed(b, a);
}
