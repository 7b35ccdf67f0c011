//! Compares the alerts, the metrics and the dashboard with what the test has done.

use core::time::Duration;
use serde_json::Value;
use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Instant, SystemTime};

use super::dashboard::Dashboard;
use super::site::{Host, Site};
use support::prometheus::Prometheus;

/// The alerts that the pace of the test raises.
const RATE_ALERTS: [&str; 2] = ["ElectionsTooOften", "Restarts"];

/// The alerts that stay for minutes after their cause has gone.
const LINGERING_ALERTS: &str =
    "Ringrift(ElectionsTooOften|Restarts|LeaseThin|LoopLate|Forgery|WorkFails)";

/// Covers Prometheus's discovery interval of a minute.
const TIMEOUT: Duration = Duration::from_secs(100);

/// The seconds over which loss is averaged.
pub const WINDOW: u64 = 30;

pub fn unix_time() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

fn mean_loss(links: &str) -> String {
    format!("avg(avg_over_time(ringrift_p2p_packet_loss_rate{{{links}}}[{WINDOW}s]))")
}

/// Collects discrepancies, so that one run shows them all.
pub struct Instruments {
    prometheus: Prometheus,
    dashboard: Dashboard,
    step: &'static str,
    step_start: u64,
    /// The labels and the start time of each alert that an earlier step has raised.
    known_alerts: BTreeSet<String>,
    pub discrepancies: Vec<String>,
}

impl Instruments {
    pub fn on(server: &Host) -> Self {
        server.wait_until("curl -sf localhost:9090/-/ready");
        Self {
            prometheus: Prometheus::installed_on(&server.net),
            dashboard: Dashboard::parse(&server.run("cat dashboard.json")),
            step: "",
            step_start: unix_time(),
            known_alerts: BTreeSet::new(),
            discrepancies: Vec::new(),
        }
    }

    pub fn begin(&mut self, step: &'static str) {
        eprintln!("{step}");
        self.step = step;
        self.step_start = unix_time();
    }

    pub fn report(&mut self, discrepancy: &str) {
        eprintln!("  DISCREPANCY: {discrepancy}");
        self.discrepancies.push(format!("{}: {discrepancy}", self.step));
    }

    fn query(&self, expression: &str) -> Vec<Value> {
        self.prometheus.query(expression).expect(expression)
    }

    /// Returns the value of a query, or NaN if it selects nothing.
    fn number(&self, expression: &str) -> f64 {
        let series = self.query(expression);
        let text = series.first().and_then(|series| series["value"][1].as_str());
        text.map_or(f64::NAN, |text| text.parse().unwrap())
    }

    /// Waits until a query selects `count` series.
    fn wait_series(&mut self, expression: &str, count: usize) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let series = self.query(expression);
            if series.len() == count {
                return;
            }
            if Instant::now() > deadline {
                let series = Value::from(series);
                self.report(&format!("`{expression}` should have {count} series: {series}"));
                return;
            }
            sleep(Duration::from_millis(500));
        }
    }

    /// Waits until Prometheus has this many more seconds of samples.
    pub fn observe(&mut self, seconds: u64) {
        self.wait_series(&format!("min(timestamp(up)) > {}", unix_time() + seconds), 1);
    }

    /// Waits until an alert is pending or firing.
    pub fn wait_alert(&mut self, name: &str) {
        self.wait_series(&format!("count(ALERTS{{alertname='Ringrift{name}'}})"), 1);
    }

    /// Waits until every node is scraped, and all alerts that can end promptly have ended.
    pub fn wait_quiet(&mut self, site: &Site) {
        self.wait_series("up == 1", site.nodes().count());
        // The rules need a scrape and then an evaluation.
        self.observe(4);
        self.wait_series(&format!("ALERTS{{alertname!~'{LINGERING_ALERTS}'}}"), 0);
    }

    /// Checks the alerts that have become pending or have fired since the previous call.
    pub fn check_alerts(&mut self, allowed: &[&str]) {
        let mut raised = BTreeSet::new();
        // The value of this series is the time at which the alert became active.
        for series in self.query("max_over_time(ALERTS_FOR_STATE[1h])") {
            let labels = &series["metric"];
            if self.known_alerts.insert(format!("{labels} {}", series["value"][1])) {
                let name = labels["alertname"].as_str().unwrap().trim_start_matches("Ringrift");
                raised.insert(match labels["problem"].as_str() {
                    Some(problem) => format!("{name}:{problem}"),
                    None => name.to_owned(),
                });
            }
        }

        eprintln!("  took {} s, and raised {raised:?}", unix_time() - self.step_start);
        for name in &raised {
            if !allowed.contains(&name.as_str()) && !RATE_ALERTS.contains(&name.as_str()) {
                self.report(&format!("unexpected alert {name}"));
            }
        }

        let firing = "ALERTS{alertname='RingriftTwoLeaders',alertstate='firing'}";
        let seconds = unix_time() - self.step_start + 1;
        if !self.query(&format!("max_over_time({firing}[{seconds}s])")).is_empty() {
            self.report("TwoLeaders has fired");
        }
    }

    /// Checks that no two coordinators have run at once since the previous call.
    pub fn check_runs(&mut self, site: &mut Site) {
        for overlap in site.runs.take_overlaps() {
            self.report(&overlap);
        }
    }

    /// Checks the stat panels, given that the site's nodes are either all up or all down.
    pub fn check_dashboard(&mut self, site: &Site, leader: Option<&Host>) {
        let tiles = self.dashboard.tiles(&self.prometheus, "Leader");
        let shown: Vec<String> = tiles.into_iter().map(|tile| tile.instance).collect();
        let expected = leader.map(|leader| format!("{}:8770", leader.ip()));
        if shown != expected.as_slice() {
            self.report(&format!("the dashboard's leaders are {shown:?}, not {expected:?}"));
        }

        if let Some(leader) = leader {
            self.check_panel("Term", &leader.status()["term"].to_string());
            self.check_panel("Quorum margin", &(site.voters().count() - 3).to_string());
            self.check_panel("Nodes up", &site.nodes().count().to_string());
        } else {
            self.check_panel("Term", "");
            self.check_panel("Quorum margin", "");
            self.check_panel("Nodes up", "0");
        }
    }

    fn check_panel(&mut self, title: &str, expected: &str) {
        let tiles = self.dashboard.tiles(&self.prometheus, title);
        let shown: Vec<String> = tiles.into_iter().map(|tile| tile.value).collect();
        if shown.join(" ") != expected {
            self.report(&format!("the dashboard's `{title}` is {shown:?}, not `{expected}`"));
        }
    }

    /// Checks that the links that these label matchers select report next to no loss.
    pub fn check_no_loss(&mut self, links: &str) {
        let loss = self.number(&mean_loss(links));
        if !(0.0..=0.05).contains(&loss) {
            self.report(&format!("the links {links} lose nothing, but report {loss:.2}"));
        }
    }

    /// Waits until these links report roughly the injected loss. An estimate covers only about eight
    /// probes, so a single reading can be far off.
    pub fn wait_loss(&mut self, links: &str, injected: f64) {
        self.wait_series(&format!("abs({} - {injected}) < 0.15", mean_loss(links)), 1);
    }

    /// Waits until every node exports the right round trip to each voter. The first sample includes
    /// Tailscale's handshake, and takes minutes to fade from the smoothed figure.
    pub fn wait_round_trips(&mut self, site: &Site) {
        let mut outliers = Vec::new();
        for from in site.nodes() {
            for to in site.voters().filter(|to| to.name != from.name) {
                let link = format!("node='{}',peer='{}'", from.name, to.name);
                let ms = format!("1000 * ringrift_p2p_rtt_seconds{{{link}}}");
                let (min, max) = from.plausible_round_trip_ms(to).into_inner();
                outliers.push(format!("{ms} < {min} or {ms} > {max} or absent({ms})"));
            }
        }
        self.wait_series(&outliers.join(" or "), 0);
    }
}
