//! The failover notification in `docs/monitoring.md`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;

use support::cluster::{Timing, on_loopback};
use support::documents::Markdown;
use support::harness::needs;
use support::{NAMES, WAIT_TIMEOUT, wait_for};

const ALL: [usize; 5] = [0, 1, 2, 3, 4];

/// Serves one request, and returns the `text` field of its JSON body.
fn receive_message(webhook: &TcpListener) -> String {
    let (mut stream, _) = wait_for("a notification", || webhook.accept().ok());
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("set the timeout");
    let mut reader = BufReader::new(&stream);
    let lines = reader.by_ref().lines().map(|line| line.expect("read a header"));
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let body = reader.take(length.expect("expected a body"));
    let body: serde_json::Value = serde_json::from_reader(body).expect("expected JSON");
    stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").expect("respond");
    body["text"].as_str().expect("expected a text").to_owned()
}

#[test]
fn only_the_new_leader_calls_the_webhook() {
    needs(&["curl"]);
    let mut cluster = on_loopback(5, Timing::STEADY);
    let webhook = cluster.net(0).within(|| TcpListener::bind("127.0.0.1:9000")).expect("bind");
    webhook.set_nonblocking(true).expect("make the listener non-blocking");
    let hook = Markdown::read("docs/monitoring.md").block_with("yaml", "on_leader_change");
    let (before, after) = hook.split_once("https://chat.example.com").expect("find the URL");
    cluster.config.append(&format!("{before}http://127.0.0.1:9000{after}"));

    // Receives messages until one names `leader`, and returns how many came before it.
    let wait_for_message = |leader: usize| {
        let expected = format!("{} is now the leader", NAMES[leader]);
        std::iter::repeat_with(|| receive_message(&webhook)).take_while(|m| *m != expected).count()
    };
    cluster.start_all();
    let (first, _) = cluster.wait_agreed(&ALL);
    wait_for_message(first);
    cluster.kill(first);
    let (second, _) = cluster.wait_agreed(&cluster.running());
    // A busy machine may add an election, but not a message from each of the four followers.
    let others = wait_for_message(second);
    assert!(others < 3, "{others} other messages arrived");
}
