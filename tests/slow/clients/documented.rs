//! Runs every command in `docs/programs.md` as written.

use core::time::Duration;
use std::path::Path;
use std::process::{Output, Stdio};

use super::{ALL, five_voters};
use support::cluster::{Cluster, Timing, on_loopback};
use support::documents::{Markdown, text};
use support::harness::{needs, skip_for_lack_of};
use support::net::Net;
use support::process::Process;
use support::{NAMES, wait_for};

/// Runs a command against a cluster and checks its output.
type Check = fn(&Cluster, &str);

/// The check for each documented command.
const CHECKS: [(&str, Check); 9] = [
    ("pip install .", check_python_project_exists),
    ("sudo systemctl enable --now ringrift-address@10.0.0.100", check_unit_exists),
    ("curl -fsS --noproxy '*' http://localhost:8770/leader", check_leader_route),
    ("curl -sI --noproxy '*' http://localhost:8770/leader | grep -i '^x-'", check_leader_headers),
    ("curl -s http://localhost:8770/leader | jq -r '.address'", check_leader_address),
    ("curl -s 'http://localhost:8770/leader?wait=30s&after=7'", check_long_poll),
    ("curl -sN http://localhost:8770/events", check_event_stream),
    ("haproxy -c -f haproxy.cfg", check_haproxy_config),
    ("cargo run --example fencing", check_fencing_example),
];

/// Returns the lines of the page's shell blocks.
fn commands() -> Vec<String> {
    let script = Markdown::read("docs/programs.md").blocks("sh").concat();
    script.lines().map(ToOwned::to_owned).collect()
}

#[test]
fn documented_commands_work() {
    needs(&["curl", "haproxy", "jq"]);
    let mut cluster = five_voters();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    for command in commands() {
        let entry = CHECKS.iter().find(|(documented, _)| *documented == command);
        let Some((_, check)) = entry else { panic!("no check for the command {command:?}") };
        check(&cluster, &command);
    }
}

/// A node without a leader still reports a term, but a long poll with that term returns at once.
#[test]
fn documented_long_poll_waits_while_there_is_no_leader() {
    needs(&["curl"]);
    let mut cluster = on_loopback(3, Timing::SHORT);
    cluster.start_all();
    cluster.wait_agreed(&[0, 1, 2]);
    cluster.kill(1);
    cluster.kill(2);
    cluster.wait_leaderless(&[0]);

    let last_term = cluster.status(0).number("term").to_string();
    let has_exception = text("docs/programs.md").contains("with 0 if `leader_id` was null");
    let after = if has_exception { "0" } else { &last_term };
    let command = Markdown::read("docs/programs.md").block_with("sh", "after=7");
    let mut bash = cluster.net(0).command("bash");
    bash.args(["-c", &format!("exec {}", command.replace("after=7", &format!("after={after}")))]);
    let mut poll = Process::start(bash, cluster.dir.path(), "curl");
    assert!(
        poll.wait_timeout(Duration::from_secs(1)).is_none(),
        "a loop would spin: {}",
        poll.out()
    );

    cluster.start(1);
    assert!(poll.wait().success(), "{}", poll.log());
    assert!(poll.out().contains("\"leader_id\":\""), "{}", poll.out());
}

/// Runs a command on the voters' host, in the project directory.
fn run_shell(net: &Net, command: &str) -> Output {
    let mut bash = net.command("bash");
    bash.args(["-c", command]).current_dir(env!("CARGO_MANIFEST_DIR")).stdin(Stdio::null());
    bash.output().expect("failed to run bash")
}

/// Repeats a command until its output matches the current leader and term, which may change
/// meanwhile.
#[track_caller]
fn wait_output(
    cluster: &Cluster,
    command: &str,
    is_expected: impl Fn(usize, u64, &Output, &str) -> bool,
) {
    wait_for(command, || {
        let (leader, term) = cluster.agreed(&ALL)?;
        let output = run_shell(cluster.net(0), command);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        is_expected(leader, term, &output, &text).then_some(())
    });
}

/// Checks only that the unit file exists. The `netns` tests cover the program that it starts.
fn check_unit_exists(_: &Cluster, command: &str) {
    let unit = command.rsplit(' ').next().and_then(|unit| unit.split_once('@')).unwrap().0;
    let file = format!("{}/config/systemd/{unit}@.service", env!("CARGO_MANIFEST_DIR"));
    assert!(Path::new(&file).exists(), "{file}");
}

/// Checks only that the project file exists. The `python_lock` tests run the installation itself.
fn check_python_project_exists(_: &Cluster, _: &str) {
    assert!(Path::new(env!("CARGO_MANIFEST_DIR")).join("pyproject.toml").exists());
}

/// Gives a command a proxy that it must bypass, because a proxy would ask its own machine's node.
fn with_proxy(command: &str) -> String {
    format!("unset no_proxy NO_PROXY; export http_proxy=http://127.0.0.1:1; {command}")
}

fn check_leader_route(cluster: &Cluster, command: &str) {
    wait_output(cluster, &with_proxy(command), |leader, term, output, text| match leader {
        0 => output.status.code() == Some(0) && text.contains(&format!("\"term\":{term}")),
        // `localhost` is the first voter. As a follower it responds with an error, so `curl -f`
        // exits with status 22 and prints nothing.
        _ => output.status.code() == Some(22) && text.is_empty(),
    });
}

fn check_leader_headers(cluster: &Cluster, command: &str) {
    wait_output(cluster, &with_proxy(command), |leader, term, _, text| {
        let has_header =
            |line: &str| text.lines().any(|header| header.trim_end().eq_ignore_ascii_case(line));
        let has_lease_headers = has_header(&format!("x-leader-term: {term}"))
            && text.to_lowercase().contains("x-lease-remaining-ms: ");
        has_header(&format!("x-leader-id: {}", NAMES[leader]))
            && has_header(&format!("x-leader-address: {}:8770", cluster.address(leader)))
            && has_lease_headers == (leader == 0)
    });
}

fn check_leader_address(cluster: &Cluster, command: &str) {
    wait_output(cluster, command, |leader, _, _, text| {
        text == format!("{}:8770\n", cluster.address(leader))
    });
}

fn check_long_poll(cluster: &Cluster, command: &str) {
    // The current term is not 7, so the long poll returns immediately.
    wait_output(cluster, command, |leader, term, _, text| {
        text.contains(&format!("\"leader_id\":\"{}\"", NAMES[leader]))
            && text.contains(&format!("\"term\":{term}"))
    });
}

fn check_event_stream(cluster: &Cluster, command: &str) {
    let mut bash = cluster.net(0).command("bash");
    // The command never exits. `exec` replaces bash with it, so that it is killed with the test.
    bash.args(["-c", &format!("exec {command}")]);
    let reader = Process::start(bash, cluster.dir.path(), "curl");
    wait_for("the initial state event", || {
        let stdout = reader.out();
        (stdout.contains("\nevent: state\ndata: {") && stdout.ends_with("}\n\n")).then_some(())
    });
}

fn check_haproxy_config(cluster: &Cluster, command: &str) {
    let save_config = format!(
        "cd {} && {} example haproxy.cfg >haproxy.cfg",
        cluster.dir.path().display(),
        env!("CARGO_BIN_EXE_ringrift-p2p")
    );
    let output = run_shell(cluster.net(0), &format!("{save_config} && {command}"));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Runs the example without Cargo, because a compiler would starve the clusters of other tests.
fn check_fencing_example(cluster: &Cluster, _: &str) {
    let example = Path::new(env!("CARGO_BIN_EXE_ringrift-p2p")).with_file_name("examples/fencing");
    if !example.exists() {
        skip_for_lack_of("the example: cargo build --example fencing");
    }
    let output = cluster.net(0).command(example).stdin(Stdio::null()).output();
    let output = output.expect("failed to run the example");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{stdout}{stderr}");
    assert!(stdout.contains("is paused in the middle of its work with token "), "{stdout}");
    assert!(stdout.contains("the store responds: rejected: token "), "{stdout}");
}
