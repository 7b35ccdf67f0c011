//! Runs the dashboard's queries as Grafana would.

use serde_json::Value;

use super::instruments::unix_time;
use support::prometheus::Prometheus;

pub struct Dashboard {
    panels: Vec<Value>,
}

/// One figure in a stat panel.
pub struct Tile {
    pub instance: String,
    pub value: String,
}

impl Dashboard {
    pub fn parse(json: &str) -> Self {
        let dashboard: Value = serde_json::from_str(json).unwrap();
        assert_eq!(dashboard["time"]["from"], "now-6h");
        Self { panels: dashboard["panels"].as_array().unwrap().clone() }
    }

    /// Returns what a stat panel shows: the last value of each series, even of one that has ended.
    pub fn tiles(&self, prometheus: &Prometheus, title: &str) -> Vec<Tile> {
        let is_wanted = |panel: &&Value| panel["type"] == "stat" && panel["title"] == title;
        let panel = self.panels.iter().find(is_wanted).expect(title);
        assert_eq!(panel["options"]["reduceOptions"]["calcs"][0], "lastNotNull");

        let mut tiles = Vec::new();
        for series in run_query(prometheus, &panel["targets"][0]) {
            let sample = match series["values"].as_array() {
                Some(samples) => samples.last().unwrap(),
                None => &series["value"],
            };
            tiles.push(Tile {
                instance: series["metric"]["instance"].as_str().unwrap_or_default().to_owned(),
                value: sample[1].as_str().unwrap().to_owned(),
            });
        }
        tiles
    }
}

/// Runs a query over the dashboard's six hours, unless it is marked as instant.
fn run_query(prometheus: &Prometheus, target: &Value) -> Vec<Value> {
    let query = target["expr"].as_str().unwrap().replace("$job", "ringrift");
    if target["instant"] == true {
        return prometheus.query(&query).expect(&query);
    }
    let now = unix_time();
    let start = (now - 6 * 3_600).to_string();
    let end = now.to_string();
    let parameters = [("query", &*query), ("start", &start), ("end", &end), ("step", "15")];
    let data = prometheus.get("query_range", &parameters).expect(&query);
    data["result"].as_array().unwrap().clone()
}
