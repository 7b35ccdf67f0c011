//! Sends the sample requests of `docs/reference/api.md` to a cluster, in page order, and compares the
//! responses with the samples.

use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use support::config::KEY;
use support::documents::Markdown;
use support::harness::needs;
use support::net::Net;
use support::node::Node;
use support::process::{Process, program};
use support::{WAIT_TIMEOUT, poll_until, wait_for};

/// A `curl -i` command and its documented output.
struct Sample {
    command: String,
    response: String,
}

impl Sample {
    fn is_post(&self) -> bool {
        self.command.contains(" -X POST ") || self.command.contains(" -d ")
    }

    /// Returns whether the command requests the route with this `method` and `pattern`. In the
    /// pattern, `NAME` matches any segment.
    fn requests(&self, method: &str, pattern: &str) -> bool {
        let (_, target) = self.command.split_once("localhost:8770").expect("expected a local URL");
        let path = target.split([' ', '?', '\'']).next().unwrap_or_default();
        let mut segments = pattern.split('/').zip(path.split('/'));
        self.is_post() == (method == "POST")
            && pattern.matches('/').count() == path.matches('/').count()
            && segments.all(|(expected, segment)| expected == "NAME" || expected == segment)
    }
}

fn samples() -> Vec<Sample> {
    let mut samples = Vec::new();
    for block in Markdown::read("docs/reference/api.md").replace("\\\n", "").blocks("console") {
        if let Some(block) = block.strip_prefix("$ ")
            && block.starts_with("curl -i")
        {
            let (command, response) = block.split_once('\n').expect("a command and its response");
            samples.push(Sample { command: command.to_owned(), response: response.to_owned() });
        }
    }
    samples
}

/// Checks that every field of `sample` exists in `actual` with the same type. Null matches any
/// type.
fn compare_json(path: &str, sample: &Value, actual: &Value) -> Result<(), String> {
    let compare = |path: String, sample, actual: Option<&Value>| {
        compare_json(&path, sample, actual.ok_or_else(|| format!("{path} is missing"))?)
    };
    match (sample, actual) {
        (Value::Object(sample), Value::Object(actual)) => sample
            .iter()
            .try_for_each(|(key, value)| compare(format!("{path}.{key}"), value, actual.get(key))),
        (Value::Array(sample), Value::Array(actual)) => sample
            .iter()
            .enumerate()
            .try_for_each(|(i, value)| compare(format!("{path}[{i}]"), value, actual.get(i))),
        (Value::Null, _)
        | (_, Value::Null)
        | (Value::Bool(_), Value::Bool(_))
        | (Value::Number(_), Value::Number(_))
        | (Value::String(_), Value::String(_)) => Ok(()),
        _ => Err(format!("{path} is {actual}, but documented as {sample}")),
    }
}

/// Compares the status line, the documented header names and the body.
fn compare_response(sample: &str, actual: &str) -> Result<(), String> {
    let (sample_head, sample_body) = sample.split_once("\n\n").expect("expected a head and a body");
    let (head, body) = actual.split_once("\n\n").ok_or("no response")?;
    if head.lines().next() != sample_head.lines().next() {
        return Err("the status differs".to_owned());
    }
    for (name, _) in sample_head.lines().filter_map(|line| line.split_once(": ")) {
        if !head.contains(&format!("\n{name}: ")) {
            return Err(format!("the header {name} is missing"));
        }
    }
    let compare = |sample: &str, actual: &str| {
        let sample = serde_json::from_str(sample).expect("the sample is valid JSON");
        let actual = serde_json::from_str(actual).map_err(|error| format!("{error}"))?;
        compare_json("", &sample, &actual)
    };
    if sample_body.starts_with(['{', '[']) {
        return compare(sample_body, body);
    }
    // Metrics and events are excerpts. Only an event's ID and data vary between runs.
    for line in sample_body.lines().filter(|line| *line != "..." && !line.starts_with("id: ")) {
        if let Some(data) = line.strip_prefix("data: ") {
            let event = body.lines().find_map(|line| line.strip_prefix("data: "));
            compare(data, event.ok_or("no event")?)?;
        } else if !body.lines().any(|actual| actual == line) {
            return Err(format!("the line {line:?} is missing"));
        }
    }
    Ok(())
}

/// Replaces the token and term in a renewal with those of the `previous` response, as a reader of
/// the guide would.
fn substitute_grant(command: &str, previous: &str) -> String {
    let parts = command.split_once(" -d ").filter(|(_, body)| body.contains("\"token\""));
    let Some((curl, body)) = parts else { return command.to_owned() };
    let mut body: Value =
        serde_json::from_str(body.trim_matches('\'')).expect("expected a JSON body");
    let (_, grant) = previous.split_once("\n\n").expect("expected a previous response");
    let grant: Value = serde_json::from_str(grant).expect("expected a grant");
    for field in ["token", "term"] {
        body[field] = grant[field].clone();
    }
    format!("{curl} -d '{body}'")
}

fn run(net: &Net, command: &str) -> String {
    let output = net.command("bash").args(["-c", command]).output().expect("run bash");
    String::from_utf8_lossy(&output.stdout).replace("\r\n", "\n")
}

/// Starts the cluster that the guide describes, and waits until node `a`, which serves `localhost`,
/// is the leader.
fn start_cluster(net: &Net, dir: &Path) -> [Process; 4] {
    let key_file = dir.join("keys");
    fs::write(&key_file, format!("{KEY:02x}").repeat(32)).expect("write the key");
    fs::set_permissions(&key_file, fs::Permissions::from_mode(0o600)).expect("set permissions");
    // The long lease keeps a busy machine from changing the leader between two samples.
    let config = format!(
        "voters: [a, b, c]
hosts:
  a: {{address: 127.0.0.1}}
  b: {{address: 127.0.0.2}}
  c: {{address: 127.0.0.3}}
  d: {{address: 127.0.0.4}}
data_dir: {}
gossip: {{key_file: {}}}
election: {{lease: 10s, heartbeat_interval: 250ms, failback: false}}
http: {{admin_group: all}}
",
        dir.join("data").display(),
        key_file.display(),
    );
    fs::write(dir.join("config.yaml"), config).expect("write the configuration");
    let nodes = ["a", "b", "c", "d"].map(|name| {
        let mut command = Node::named(name).config("config.yaml").command(program(net));
        command.current_dir(dir);
        Process::start(command, dir, name)
    });
    wait_for("a to lead", || {
        run(net, r#"curl localhost:8770/election/transfer -d '{"to": "a"}'"#);
        run(net, "curl -i localhost:8770/leader").starts_with("HTTP/1.1 200").then_some(())
    });
    nodes
}

/// Routes whose sample would only repeat another route's, or show nothing that a client can use.
const WITHOUT_SAMPLE: [&str; 13] = [
    "/",
    "/command",
    "/election/clear_failures",
    "/election/drain",
    "/election/resume",
    "/election/start",
    "/election/step_down",
    "/jobs/NAME",
    "/join/v2",
    "/metrics/prometheus",
    "/work/restart",
    "/work/start",
    "/work/stop",
];

#[test]
fn routes_have_samples() {
    let samples = samples();
    for (method, path) in ringrift_p2p::internals::http::routes() {
        let has_sample = samples.iter().any(|sample| sample.requests(method, path));
        assert!(
            has_sample || WITHOUT_SAMPLE.contains(&path),
            "docs/reference/api.md has no sample of {method} {path}"
        );
    }
}

#[test]
fn samples_match_real_responses() {
    needs(&["curl"]);
    let net = Net::new(&[]);
    let dir = tempfile::tempdir().expect("create the directory");
    let _nodes = start_cluster(&net, dir.path());
    let mut response = String::new();
    for sample in samples() {
        let command = substitute_grant(&sample.command, &response);
        // Retry while the cluster is converging, a successor is not ready or a trigger is cooling
        // down. A command that has succeeded is never repeated.
        poll_until(WAIT_TIMEOUT, || {
            response = run(&net, &command);
            let is_applied = sample.is_post() && response.starts_with("HTTP/1.1 200");
            (is_applied || compare_response(&sample.response, &response).is_ok()).then_some(())
        });
        if let Err(difference) = compare_response(&sample.response, &response) {
            panic!("{command}: {difference}\n{response}");
        }
    }
}
