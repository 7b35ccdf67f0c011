//! A real Prometheus on any host of a test bed.

use core::time::Duration;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use crate::harness::needs;
use crate::net::Net;
use crate::process::Process;

const ADDRESS: &str = "127.0.0.1:9090";

/// What Prometheus scrapes and evaluates.
pub struct Settings<'a> {
    /// The name and the targets of each job.
    pub jobs: &'a [(&'a str, Vec<String>)],
    /// The contents of the rule file.
    pub rules: &'a str,
    /// The interval of both scrapes and rule evaluations.
    pub interval: Duration,
    pub scrape_timeout: Duration,
}

/// A running Prometheus.
pub struct Prometheus {
    _process: Option<Process>,
    net: Arc<Net>,
}

impl Prometheus {
    /// Starts Prometheus in `net`, with its files in `dir`. It is killed on drop.
    pub fn start(net: &Arc<Net>, dir: &Path, settings: &Settings) -> Self {
        needs(&["curl", "prometheus"]);
        let mut jobs = Vec::new();
        for (name, targets) in settings.jobs {
            jobs.push(json!({"job_name": name, "static_configs": [{"targets": targets}]}));
        }
        let interval = format!("{}ms", settings.interval.as_millis());
        let config = json!({
            "global": {
                "scrape_interval": interval,
                "scrape_timeout": format!("{}ms", settings.scrape_timeout.as_millis()),
                "evaluation_interval": interval,
            },
            "rule_files": ["alerts.yaml"],
            "scrape_configs": jobs,
        });
        fs::write(dir.join("prometheus.yml"), config.to_string()).expect("write the configuration");
        fs::write(dir.join("alerts.yaml"), settings.rules).expect("write the rules");

        let mut command = net.command("prometheus");
        command.current_dir(dir).args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]);
        command.args(["--web.listen-address", ADDRESS, "--log.level=warn"]);
        Self { _process: Some(Process::start(command, dir, "prometheus")), net: Arc::clone(net) }
    }

    /// Refers to a Prometheus that the host's own systemd runs.
    pub fn installed_on(net: &Arc<Net>) -> Self {
        Self { _process: None, net: Arc::clone(net) }
    }

    /// Sends a request to a route below `/api/v1`, and returns the `data` of the response.
    pub fn get(&self, route: &str, parameters: &[(&str, &str)]) -> Option<Value> {
        let mut curl = self.net.command("curl");
        curl.args(["-sf", "--get", &format!("http://{ADDRESS}/api/v1/{route}")]);
        for (name, value) in parameters {
            curl.args(["--data-urlencode", &format!("{name}={value}")]);
        }
        let mut response: Value = serde_json::from_slice(&curl.output().ok()?.stdout).ok()?;
        Some(response["data"].take())
    }

    /// Returns the series that an instant query selects, or `None` if the request fails.
    pub fn query(&self, expression: &str) -> Option<Vec<Value>> {
        self.get("query", &[("query", expression)])?["result"].as_array().cloned()
    }

    /// Returns the alerts that are currently firing. Panics if an annotation cannot be rendered.
    pub fn firing(&self) -> Option<BTreeSet<String>> {
        let data = self.get("alerts", &[])?;
        let mut firing = BTreeSet::new();
        for alert in data["alerts"].as_array()? {
            let annotations = alert["annotations"].to_string();
            assert!(!annotations.contains("<error"), "{annotations}");
            if alert["state"] == "firing" {
                firing.insert(alert["labels"]["alertname"].as_str()?.to_owned());
            }
        }
        Some(firing)
    }
}
