//! The admin token, and the commands that generate and reload gossip keys.

use rustix::process::{Signal, Uid};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc::{self, Sender};
use std::thread;

use super::{ALL, three_voters};
use support::cluster::{Cluster, Timing, on_loopback};
use support::daemon::lock_command::Machine;
use support::harness::{needs_root, skip_for_lack_of};
use support::journal::Journal;
use support::net::Net;
use support::process::program;
use support::{NAMES, wait_for};

const TOKEN: &str = "a-token-of-this-test";

/// Writes the token to a file, and returns its path.
fn token_file(cluster: &Cluster) -> PathBuf {
    let path = cluster.dir.path().join("token");
    fs::write(&path, format!("{TOKEN}\n")).expect("write the token file");
    path
}

/// Runs a command, and returns its exit status and combined output.
fn run(mut command: Command) -> (Option<i32>, String) {
    let output = command.output().expect("run the binary");
    let output_text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&output_text).into_owned())
}

/// Starts three voters that require the token for admin commands, and waits for a leader.
fn start_cluster_with_token() -> (Cluster, PathBuf) {
    let mut cluster = three_voters();
    let file = token_file(&cluster);
    for node in ALL {
        let mut command = cluster.command(node);
        command.env("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE", &file);
        cluster.start_with(node, command);
    }
    cluster.wait_agreed(&ALL);
    (cluster, file)
}

/// Hooks and commands have no use for the admin token, so they must not inherit it. This includes
/// `on_lose` when the supervisor runs it.
#[test]
fn token_is_withheld_from_children() {
    let mut cluster = three_voters();
    let journal = Journal::of(&cluster);
    let dump_environment = r#"cat /proc/$$/environ /proc/$PPID/environ >> "$JOURNAL.seen""#;
    journal.hook(
        &cluster,
        &["on_gain", "on_leader_change", "on_lose"].map(|hook| (hook, dump_environment)),
        "",
    );
    for node in ALL {
        let mut command = program(cluster.net(node));
        command.args(["exec", "--node", NAMES[node], "--", "/bin/sh", "-c"]);
        command.arg(format!("{dump_environment}; exec sleep 1000")).current_dir(cluster.dir.path());
        command.env("JOURNAL", journal.path()).env("RINGRIFT_CLUSTER_AUTH_TOKEN", TOKEN);
        cluster.start_with(node, command);
    }
    let (leader, _) = cluster.wait_agreed(&ALL);
    let environments_after = |hook: &str| {
        let environments = fs::read(journal.path().with_extension("seen")).unwrap_or_default();
        let environments = String::from_utf8_lossy(&environments).into_owned();
        environments.contains(&format!("RINGRIFT_HOOK={hook}")).then_some(environments)
    };
    for hook in ["on_leader_change", "on_gain", "exec"] {
        wait_for(hook, || environments_after(hook));
    }
    cluster.signal_node(leader, Signal::KILL);
    let environments = wait_for("on_lose", || environments_after("on_lose"));
    assert!(!environments.contains(TOKEN), "{}", environments.replace('\0', "\n"));
}

#[test]
fn admin_routes_require_token() {
    let (cluster, _) = start_cluster_with_token();
    let initial_leadership = cluster.wait_agreed(&ALL);
    let (leader, term) = initial_leadership;
    let post = |path: &str, header: &str| {
        let response =
            cluster.request_with(leader, "POST", path, header).expect("the node should respond");
        (response.status, response)
    };
    for path in ["step_down", "transfer", "drain", "resume", "trigger"] {
        let path = format!("/election/{path}");
        for header in ["", "Authorization: Bearer another\r\n", "X-RingRift-Auth: another\r\n"] {
            let (status, response) = post(&path, header);
            assert_eq!(status, 401, "{path} with {header:?}: {}", response.body);
            assert_eq!(response.header("www-authenticate"), Some("Bearer"));
            assert!(!response.body.contains(TOKEN));
        }
    }
    assert_eq!(post("/keys/reload", "").0, 401);
    assert_eq!(
        cluster.wait_agreed(&ALL),
        initial_leadership,
        "a refused request must change nothing"
    );
    // Reads need no token.
    assert_eq!(
        cluster.request(leader, "GET", "/leader").expect("the node should respond").status,
        200
    );
    let (status, response) = post("/election/drain", &format!("Authorization: Bearer {TOKEN}\r\n"));
    assert_eq!(status, 200, "{}", response.body);
    let (next, next_term) = cluster.wait_agreed(&ALL);
    assert!(next != leader && next_term > term);
    let (status, response) = post("/election/resume", &format!("X-RingRift-Auth: {TOKEN}\r\n"));
    assert_eq!(status, 200, "{}", response.body);
}

#[test]
fn cli_reads_token_file_and_explains_refusal() {
    let (cluster, file) = start_cluster_with_token();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let subcommands: [&[&str]; 6] = [
        &["step-down"],
        &["transfer", "--to", NAMES[(leader + 1) % ALL.len()]],
        &["drain"],
        &["resume"],
        &["trigger"],
        &["reload-keys"],
    ];
    for args in subcommands {
        let (code, output_text) = run(cluster.cli(leader, args));
        assert_eq!(code, Some(75), "{args:?}: {output_text}");
        assert!(output_text.contains("set RINGRIFT_CLUSTER_AUTH_TOKEN"), "{output_text}");
    }
    let run_with_token = |node: usize, args: &[&str]| {
        let mut command = cluster.cli(node, args);
        command.env("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE", &file);
        run(command)
    };
    assert_eq!(cluster.wait_agreed(&ALL), (leader, term));
    let (code, output_text) = run_with_token(leader, &["step-down"]);
    assert_eq!(code, Some(0), "{output_text}");
    let (next, _) = cluster.wait_agreed(&ALL);
    assert_ne!(next, leader);
    let (code, output_text) = run_with_token(leader, &["resume"]);
    assert_eq!(code, Some(0), "{output_text}");
    // A missing token file is an error, rather than the same as having no token.
    let mut command = cluster.cli(next, &["step-down"]);
    command.env("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE", file.with_extension("gone"));
    let (code, output_text) = run(command);
    assert_eq!(code, Some(64), "{output_text}");
}

#[test]
fn keygen_and_reload_keys_rotate_keys() {
    // A lease that outlasts the test would hide a loss of gossip.
    let mut cluster = on_loopback(3, Timing::STEADY);
    let key_file = cluster.dir.path().join("keys");
    let generate_key = || {
        let mut command = program(cluster.net(0));
        command.arg("keygen");
        let (code, output_text) = run(command);
        assert_eq!(code, Some(0), "{output_text}");
        output_text
    };
    let (first, second) = (generate_key(), generate_key());
    assert_ne!(first, second);
    let write = |text: &str| {
        fs::write(&key_file, text).expect("write the key file");
        fs::set_permissions(&key_file, fs::Permissions::from_mode(0o600)).expect("set permissions");
    };
    write(&first);
    cluster.config.append(&format!("gossip: {{key_file: {}}}\n", key_file.display()));
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    // Each key's comment contains its name.
    let key_name =
        |text: &str| text.split_whitespace().nth(2).expect("expected a key name").to_owned();
    let (old, new) = (key_name(&first), key_name(&second));
    for (text, names) in [
        (format!("{first}{second}"), format!("{old}, {new}")),
        (format!("{second}{first}"), format!("{new}, {old}")),
        (second.clone(), new),
    ] {
        write(&text);
        for node in ALL {
            let response = run(cluster.cli(node, &["reload-keys"]));
            let expected = format!("keys in use: {names}; the first is used for encryption\n");
            assert_eq!(response, (Some(0), expected));
        }
        cluster.wait_agreed(&ALL);
    }
    write("no key\n");
    let (code, output_text) = run(cluster.cli(0, &["reload-keys"]));
    assert_eq!(code, Some(75), "{output_text}");
    assert!(output_text.contains("line 1: a key is 64 hexadecimal digits"), "{output_text}");
}

/// Reports the request on each connection, and refuses it as a node with another token would.
fn refuse_all(streams: impl Iterator<Item = impl Read + Write>, requests: &Sender<String>) {
    for mut stream in streams {
        let mut request = [0; 4_096];
        let length = stream.read(&mut request).unwrap_or_default();
        let _ = requests.send(String::from_utf8_lossy(&request[..length]).into_owned());
        let _ = stream.write_all(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n");
    }
}

#[test]
fn token_is_withheld_from_the_listener_of_another_user() {
    needs_root();
    let net = Net::new(&[]);
    let (sender, requests) = mpsc::channel();
    // Port 8771 is reached over TCP, and port 8772 through its Unix socket.
    let listeners = net.within(|| {
        rustix::thread::set_thread_uid(Uid::from_raw(4_242)).ok()?;
        let tcp = [8_771, 8_772].map(|port| TcpListener::bind(("127.0.0.1", port)));
        let name = SocketAddr::from_abstract_name("ringrift-p2p/8772").expect("a valid name");
        let unix = UnixListener::bind_addr(&name).expect("bind the socket name");
        Some((tcp.map(|bound| bound.expect("bind the listener")), unix))
    });
    let ([tcp, _idle], unix) = listeners.unwrap_or_else(|| skip_for_lack_of("other users"));
    let tcp_sender = sender.clone();
    thread::spawn(move || refuse_all(tcp.incoming().flatten(), &tcp_sender));
    thread::spawn(move || refuse_all(unix.incoming().flatten(), &sender));

    for command_line in [
        "drain --url 127.0.0.1:8771",
        "drain --url [::ffff:127.0.0.1]:8771",
        "drain --url 0.0.0.0:8771",
        "drain --url 127.0.0.1:8772",
        "lock --url 127.0.0.1:8771 -n x -- true",
    ] {
        let run_trusting = |user: &str| {
            let mut command = program(&net);
            command.args(command_line.split(' ')).env("RINGRIFT_CLUSTER_AUTH_TOKEN", TOKEN);
            command.env("RINGRIFT_NODE_USER", user);
            let (_, output) = run(command);
            (output, requests.try_iter().collect::<String>())
        };
        let (output, received) = run_trusting("");
        assert!(received.contains("POST"), "{command_line}: {output}");
        assert!(!received.contains(TOKEN), "{command_line}: {received}");
        assert!(output.contains("RINGRIFT_NODE_USER=4242"), "{command_line}: {output}");
        let (output, received) = run_trusting("4242");
        assert!(received.contains(TOKEN), "{command_line}: {output}");
    }
}

#[test]
fn check_warns_about_a_token_file_that_everyone_can_read() {
    let machine = Machine::without_node();
    for (directory_mode, mode, is_exposed) in
        [(755, 644, true), (755, 640, false), (700, 644, false)]
    {
        let (status, out, log) = machine.run(&format!(
            "mount -t tmpfs -o mode={directory_mode} none /run && echo {TOKEN} >/run/token && \
             chmod {mode} /run/token && RINGRIFT_CLUSTER_AUTH_TOKEN_FILE=/run/token $P check"
        ));
        assert_eq!((status, out.contains("/run/token")), (0, is_exposed), "{mode}: {out}{log}");
    }
}
