//! The part of the public surface that is collected from running nodes: before and after leader
//! changes, and with a voter down.

use ringrift_p2p::internals::http;
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::fs;

use super::Surface;
use support::cluster::{Cluster, Timing, on_loopback};
use support::http::Response;
use support::process::program;
use support::{NAMES, wait_for};

/// A lease long enough to survive a busy machine.
const STEADY: Timing = Timing { heartbeat_ms: 250, lease_ms: 3_000 };

/// The types of JSON values that are not null.
pub(super) const JSON_TYPES: [&str; 5] = ["object", "array", "string", "boolean", "number"];

/// Labels with a fixed set of values, which are part of the surface.
const ENUM_LABELS: [&str; 8] =
    ["kind", "outcome", "problem", "reason", "cause", "status", "field", "transport"];

/// Runs a cluster and returns every item that its nodes expose.
pub(super) fn items() -> Surface {
    let mut cluster = on_loopback(5, STEADY);
    let nodes: Vec<usize> = (0..cluster.len()).collect();
    for &node in &nodes {
        let mut command = program(cluster.net(node));
        let work = "env | grep -o '^RINGRIFT_[A-Z_]*' > env.$$; exec sleep 1000";
        command.args(["exec", "--node", NAMES[node], "--", "sh", "-c", work]);
        command.current_dir(cluster.dir.path());
        cluster.start_with(node, command);
    }
    let mut items = Surface::new();
    cluster.wait_settled();
    let (leader, _) = cluster.wait_agreed(&nodes);
    let follower = (leader + 1) % nodes.len();
    record_routes(&cluster, &[leader, follower], &mut items);
    // Returns the status instead of asserting on it: a command can be refused while no successor is
    // ready, so callers retry.
    let post = |node: usize, command: &str, body: &str, items: &mut Surface| {
        let path = format!("/election/{command}");
        // The blank line ends the head. `request_with` appends a line break, which counts as two
        // bytes of the body.
        let header_and_body = format!("content-length: {}\r\n\r\n{body}", body.len() + 2);
        let response =
            cluster.request_with(node, "POST", &path, &header_and_body).expect("no response");
        record_response(&format!("POST {path}"), &response, items);
        response.status
    };
    for command in ["step_down", "drain", "clear_failures", "resume", "trigger"] {
        wait_for(command, || {
            let (leader, _) = cluster.agreed(&nodes)?;
            let follower = (leader + 1) % nodes.len();
            let node = if command == "step_down" { leader } else { follower };
            if node == leader {
                // Also record the refusal: without a key, a follower does not forward the command.
                post(follower, command, "", &mut items);
            }
            (post(node, command, "", &mut items) == 200).then_some(())
        });
    }
    wait_for("a transfer", || {
        let (leader, _) = cluster.agreed(&nodes)?;
        let body = format!("{{\"to\": \"{}\"}}", NAMES[(leader + 1) % nodes.len()]);
        post((leader + 2) % nodes.len(), "transfer", &body, &mut items);
        (post(leader, "transfer", &body, &mut items) == 200).then_some(())
    });
    let (leader, _) = cluster.wait_agreed(&nodes);
    record_exit_codes(&cluster, leader, &mut items);
    let killed_voter = (leader + 1) % nodes.len();
    cluster.kill(killed_voter);
    let name = NAMES[killed_voter];
    wait_for("a lost voter", || {
        let status = cluster.try_status(leader)?;
        (status.0["voters"][name]["alive"] == false).then_some(())
    });
    record_routes(&cluster, &[leader, (leader + 2) % nodes.len()], &mut items);
    record_events(&cluster, leader, &mut items);
    let files = fs::read_dir(cluster.dir.path()).unwrap().flatten();
    for file in files.filter(|file| file.file_name().to_string_lossy().starts_with("env.")) {
        let names = fs::read_to_string(file.path()).unwrap();
        items.extend(names.lines().map(|name| format!("environment: of work: {name}")));
    }
    items
}

/// Records the responses of `nodes` on every GET route.
fn record_routes(cluster: &Cluster, nodes: &[usize], items: &mut Surface) {
    let served = http::routes().filter(|(method, path)| *method == "GET" && *path != "/events");
    let unlisted = [
        ("GET", "/gossip"),
        ("GET", "/status?alive_only=false"),
        ("GET", "/members?versions=true"),
    ];
    let routes: BTreeSet<&str> = served.chain(unlisted).map(|(_, path)| path).collect();
    for route in routes {
        for &node in nodes {
            let response = wait_for(route, || cluster.request(node, "GET", route));
            record_response(&format!("GET {route}"), &response, items);
            if route == "/metrics" {
                record_metrics(&response.body, items);
            }
        }
    }
}

/// Records the status, headers and JSON paths of a response.
fn record_response(route: &str, response: &Response, items: &mut Surface) {
    let mut add = |item: String| items.insert(format!("routes: {route} {item}"));
    add(format!("status {}", response.status));
    for header in response.headers() {
        add(format!("header {header}"));
    }
    if response.header("content-type").is_some_and(|value| value.contains("json")) {
        let body = serde_json::from_str(&response.body).unwrap();
        json_paths(&body, "", &mut |path, kind| _ = add(format!("{path} {kind}")));
    }
}

/// Reports each path in a JSON value with its type. Node names and array indices become `*`.
fn json_paths(value: &Value, path: &str, add: &mut impl FnMut(&str, &str)) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    add(if path.is_empty() { "." } else { path }, kind);
    let children: Vec<(&str, &Value)> = match value {
        Value::Array(list) => list.iter().map(|element| ("*", element)).collect(),
        Value::Object(fields) => fields.iter().map(|(key, value)| (key.as_str(), value)).collect(),
        _ => return,
    };
    if children.is_empty() {
        add(&format!("{path}.*"), "null");
    }
    for (key, value) in children {
        let key = if NAMES.contains(&key) { "*" } else { key };
        json_paths(value, &format!("{path}.{key}"), add);
    }
}

/// Records every metric with its type and labels.
fn record_metrics(text: &str, items: &mut Surface) {
    for line in text.lines() {
        if let Some(family) = line.strip_prefix("# TYPE ") {
            items.insert(format!("metrics: {family}"));
        }
        let Some((name, rest)) = line.split_once('{').filter(|_| !line.starts_with('#')) else {
            continue;
        };
        let labels = rest.rsplit_once('}').map_or("", |(labels, _)| labels);
        for (label, value) in labels.split("\",").filter_map(|pair| pair.split_once("=\"")) {
            let value = value.trim_end_matches('"');
            let value =
                if ENUM_LABELS.contains(&label) { format!("={value}") } else { String::new() };
            items.insert(format!("metrics: {name} {label}{value}"));
        }
    }
}

/// Records the fields of the logged events. Common fields are listed under `any`.
fn record_events(cluster: &Cluster, node: usize, items: &mut Surface) {
    let mut command = cluster.cli(node, &["events", "--json", "-n", "1000"]);
    let output = command.output().expect("failed to run command").stdout;
    for line in String::from_utf8(output).unwrap().lines() {
        let event: Map<String, Value> = serde_json::from_str(line).unwrap();
        let name = event["event"].as_str().unwrap();
        for field in event.keys().filter(|key| !["event", "id"].contains(&key.as_str())) {
            let scope =
                if ["at", "node_id", "text"].contains(&field.as_str()) { "any" } else { name };
            items.insert(format!("events: {scope} {field}"));
        }
    }
}

/// Records the exit statuses of a few commands.
fn record_exit_codes(cluster: &Cluster, node: usize, items: &mut Surface) {
    for line in
        ["status", "check", "check --config nowhere", "run --what", "status --url 127.0.0.9"]
    {
        let mut command = program(cluster.net(node));
        command.args(line.split(' ')).current_dir(cluster.dir.path());
        if line == "status" {
            command.args(["--node", NAMES[node]]);
        }
        let code = command.output().expect("failed to run command").status.code();
        items.insert(format!("exit_codes: {line}: {}", code.expect("killed by a signal")));
    }
}
