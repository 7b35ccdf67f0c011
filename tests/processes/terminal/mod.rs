//! Golden tests for the output of the client commands. They run the real binary against a server
//! that replays responses recorded from a real node.
//!
//! `UPDATE=1 cargo test --test processes terminal` regenerates the golden files.

use serde_json::Value;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;

use support::process::Process;
use support::wait_for;

fn test_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/processes/terminal")
}

/// Returns the recorded events, each with its terminating blank line.
fn recorded_events() -> Vec<String> {
    let text = std::fs::read_to_string(test_dir().join("recorded/events.txt")).unwrap();
    text.split_inclusive("\n\n")
        .filter(|event| event.starts_with("id:"))
        .map(ToOwned::to_owned)
        .collect()
}

/// Starts a server that replays the recorded responses, and returns its address.
///
/// A request for `/events` without `Last-Event-ID` gets a state snapshot with the ID of the
/// third-to-last event, followed by the last two events.
fn serve() -> SocketAddr {
    serve_from("recorded")
}

fn serve_from(directory: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            thread::spawn(move || respond(stream.unwrap(), directory));
        }
    });
    address
}

fn respond(stream: TcpStream, directory: &str) {
    let (mut path, mut last_event_id) = (String::new(), None);
    for line in BufReader::new(&stream).lines().map_while(Result::ok) {
        if let Some(rest) = line.strip_prefix("GET /") {
            path = rest.split([' ', '?']).next().unwrap_or_default().replace('/', "_");
        }
        if let Some(id) = line.to_lowercase().strip_prefix("last-event-id: ") {
            last_event_id = id.rsplit('-').next().and_then(|number| number.parse::<usize>().ok());
        }
        if line.is_empty() {
            break;
        }
    }
    let mut stream = stream;
    // The client may disconnect early.
    let _ = if path == "events" {
        let events = recorded_events();
        let first_live_event = events.len() - 2;
        let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\nconnection: close\r\n\r\nretry: 1000\n\n";
        let id = events[first_live_event - 1].lines().next().unwrap();
        let state = format!(
            "{id}\nevent: state\ndata: {{\"at\":\"2026-11-23T00:35:19.609Z\",\"node_id\":\"vultr-a100-20gb\",\
             \"leader_id\":\"vultr-a100-20gb\",\"term\":1795394107,\"alive_peers\":4,\"total_peers\":6}}\n\n"
        );
        let body = last_event_id.map_or_else(
            || state + &events[first_live_event..].concat(),
            |last_event_id| events[last_event_id..].concat(),
        );
        stream.write_all(format!("{head}{body}").as_bytes())
    } else if let Ok(body) =
        std::fs::read_to_string(test_dir().join(format!("{directory}/{path}.json")))
    {
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len());
        stream.write_all(format!("{head}{body}").as_bytes())
    } else {
        stream.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n")
    };
}

fn command(args: &[&str], address: SocketAddr) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringrift-p2p"));
    command.args(args).args(["--url", &format!("http://{address}")]);
    for name in ["NO_COLOR", "TERM"] {
        command.env_remove(name);
    }
    command.stdin(Stdio::null());
    command
}

fn output(args: &[&str]) -> Output {
    command(args, serve()).output().unwrap()
}

/// Runs a command that must succeed without writing to standard error, and returns its output.
fn stdout_of(args: &[&str]) -> String {
    let output = output(args);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!((output.status.code(), stderr.as_str()), (Some(0), ""), "{args:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The name of each golden file, and the command that produces it.
const COMMANDS: [(&str, &[&str]); 8] = [
    ("status", &["status"]),
    ("status-why", &["status", "--why"]),
    ("status-colour", &["status", "--color", "always"]),
    ("members", &["members"]),
    ("members-reachability", &["members", "--reachability"]),
    ("members-colour", &["members", "--color=always", "--reachability"]),
    ("history", &["history"]),
    ("events", &["events"]),
];

#[test]
fn output_matches_golden_files() {
    for (name, args) in COMMANDS {
        assert_golden(name, &stdout_of(args));
    }
}

#[test]
fn faulty_services_match_golden_files() {
    for name in ["status", "locks"] {
        let output = command(&[name], serve_from("recorded/services")).output().unwrap();
        assert_golden(&format!("{name}-services"), &String::from_utf8(output.stdout).unwrap());
    }
}

#[track_caller]
fn assert_golden(name: &str, output: &str) {
    let actual = output.replace('\u{1b}', "\u{241b}");
    let file = test_dir().join(format!("golden/{name}.txt"));
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&file, &actual).unwrap();
    }
    let expected = std::fs::read_to_string(&file).unwrap_or_default();
    assert_eq!(
        actual, expected,
        "{name}: review the difference, then run UPDATE=1 cargo test --test processes terminal"
    );
}

#[test]
fn no_color_without_a_terminal() {
    for (_, args) in COMMANDS.iter().filter(|(name, _)| !name.ends_with("colour")) {
        assert!(!stdout_of(args).contains('\u{1b}'), "{args:?}");
    }
}

#[test]
fn json_output_is_the_raw_response() {
    let recorded = |name: &str| -> Value {
        let text = std::fs::read_to_string(test_dir().join("recorded").join(name)).unwrap();
        serde_json::from_str(&text).unwrap()
    };
    let printed = |args: &[&str]| -> Value { serde_json::from_str(&stdout_of(args)).unwrap() };
    assert_eq!(printed(&["status", "--json"]), recorded("status.json"));
    assert_eq!(printed(&["members", "--json"]), recorded("members.json"));
    assert_eq!(printed(&["history", "--json"]), recorded("election_status.json")["last_elections"]);
    let lines = stdout_of(&["events", "--json", "-n", "3"]);
    let lines: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 3);
    assert!(lines.iter().all(|line| line["event"].is_string() && line["at"].is_string()));
}

#[test]
fn follow_misses_no_event() {
    let mut child = command(&["events", "--follow", "-n", "2", "--json"], serve())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let events: Vec<Value> =
        lines.take(5).map(|line| serde_json::from_str(&line.unwrap()).unwrap()).collect();
    let mut stderr = child.stderr.take().unwrap();
    // The server closes the stream, so the client reports that and reconnects.
    let mut message = [0; 13];
    stderr.read_exact(&mut message).unwrap();
    child.kill().and_then(|()| child.wait()).unwrap();
    assert_eq!(&message, b"connection to");
    let ids: Vec<&str> = events.iter().filter_map(|event| event["id"].as_str()).collect();
    let names: Vec<&str> = events.iter().filter_map(|event| event["event"].as_str()).collect();
    let recorded = recorded_events();
    let id = |from_end: usize| {
        recorded[recorded.len() - from_end].lines().next().unwrap()[4..].to_owned()
    };
    // The last two past events, the resulting state, and the two new events.
    assert_eq!(ids, [id(4), id(3), id(3), id(2), id(1)]);
    assert_eq!(names[2], "state");
}

#[test]
fn watch_repeats_and_reports_errors() {
    let directory = tempfile::tempdir().unwrap();
    // No test listens on this port, whereas a port that was just freed may be taken again.
    let closed_port = SocketAddr::from(([127, 0, 0, 1], 1));
    for (option, address, expected) in
        [("--watch=0.1", serve(), "this node "), ("-w=0.1", closed_port, "no node is listening")]
    {
        let watch =
            Process::start(command(&["status", option], address), directory.path(), "watch");
        wait_for(expected, || {
            let repeats = watch.out().lines().filter(|line| line.contains(expected)).count();
            (repeats >= 3).then_some(())
        });
    }
}

/// Uses `script` to run the command on a pseudo-terminal, against a server that responds late.
#[test]
fn terminal_shows_progress_and_color() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let command_line = format!(
        "{} members --url http://{}",
        env!("CARGO_BIN_EXE_ringrift-p2p"),
        listener.local_addr().unwrap()
    );
    let mut script = Command::new("script");
    script.args(["-qefc", &command_line, "/dev/null"]).env("TERM", "xterm").env_remove("NO_COLOR");
    let mut child = script.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut screen = child.stdout.take().unwrap();
    let (mut text, mut byte) = (String::new(), [0]);
    // Respond only after the progress message has appeared.
    while !text.contains(" s ...") {
        screen.read_exact(&mut byte).unwrap();
        text.push(char::from(byte[0]));
    }
    assert!(text.contains("waiting for 127.0.0.1:"), "{text}");
    respond(listener.accept().unwrap().0, "recorded");
    respond(listener.accept().unwrap().0, "recorded");
    let mut rest = Vec::new();
    screen.read_to_end(&mut rest).unwrap();
    let rest = String::from_utf8_lossy(&rest);
    let (before_table, table) = rest.split_once("NODE").unwrap();
    assert!(
        before_table.contains("\r\u{1b}[K"),
        "the progress message must be erased first: {before_table:?}"
    );
    assert!(table.contains("\u{1b}[31mdead\u{1b}[0m"), "{table:?}");
    assert!(child.wait().unwrap().success());
}

#[test]
fn usage_error_exits_64_and_unreachable_node_69() {
    for args in [&["status", "--watch=0"][..], &["status", "--watch=x"], &["events", "-n", "1001"]]
    {
        assert_eq!(output(args).status.code(), Some(64), "{args:?}");
    }
    let closed_port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    for args in [&["status"][..], &["members"], &["events"], &["events", "-f"], &["history"]] {
        assert_eq!(
            command(args, closed_port).output().unwrap().status.code(),
            Some(69),
            "{args:?}"
        );
    }
}

#[test]
fn failure_exits_even_if_stderr_is_full() {
    let (reader, mut writer) = std::io::pipe().unwrap();
    let child_stderr = writer.try_clone().unwrap();
    // The thread exits when the reader is dropped.
    let filler = thread::spawn(move || while writer.write_all(&[b'.'; 4_096]).is_ok() {});
    let mut program = Command::new(env!("CARGO_BIN_EXE_ringrift-p2p"));
    let mut program = program
        .args(["check", "--config", "/nowhere/at.yaml"])
        .stderr(child_stderr)
        .spawn()
        .unwrap();
    let started_at = std::time::Instant::now();
    let code = loop {
        if let Some(status) = program.try_wait().unwrap() {
            break status.code();
        }
        if started_at.elapsed() > std::time::Duration::from_secs(30) {
            program.kill().unwrap();
            break program.wait().unwrap().code();
        }
        thread::sleep(std::time::Duration::from_millis(10));
    };
    drop(reader);
    filler.join().unwrap();
    assert_eq!(code, Some(64));
}
