//! Tests of `/events` on real sockets: delivery, resumption and misbehaving subscribers.

use super::*;
use ringrift_proto::election::Event as ElectionEvent;
use ringrift_proto::node::Event;

fn term_raised(term: u64) -> Event {
    Event::Election(ElectionEvent::TermRaised { term })
}

/// A subscriber that has received the response head.
struct Subscriber(Client);

/// An event's ID, name and data.
type SentEvent = (String, String, Value);

impl Subscriber {
    fn new(server: &TestServer, header: &str) -> Self {
        let mut client = Client::new(server);
        client.send(&format!("GET /events HTTP/1.1\r\nhost: localhost\r\n{header}\r\n"));
        let head = client.head();
        assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
        assert!(head.contains("content-type: text/event-stream\r\n"), "{head}");
        Self(client)
    }

    fn resume_after(server: &TestServer, id: &str) -> Self {
        Self::new(server, &format!("last-event-id: {id}\r\n"))
    }

    fn line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            let mut byte = [0];
            self.0.0.read_exact(&mut byte).unwrap();
            line.push(byte[0]);
        }
        String::from_utf8(line).unwrap().trim_end().to_owned()
    }

    /// Reads the next event, skipping comments and chunk sizes.
    fn next(&mut self) -> SentEvent {
        let mut event = (String::new(), String::new(), Value::Null);
        loop {
            let line = self.line();
            if let Some(id) = line.strip_prefix("id: ") {
                event.0 = id.to_owned();
            } else if let Some(name) = line.strip_prefix("event: ") {
                event.1 = name.to_owned();
            } else if let Some(data) = line.strip_prefix("data: ") {
                event.2 = serde_json::from_str(data).unwrap();
                return event;
            }
        }
    }

    /// Asserts that the next event has this name and sequence number.
    #[track_caller]
    fn expect(&mut self, name: &str, sequence: u64) -> SentEvent {
        let event = self.next();
        assert_eq!((event.1.as_str(), sequence_of(&event.0)), (name, sequence), "{event:?}");
        event
    }

    /// Reads up to and including the event with this sequence number.
    fn skip_to(&mut self, sequence: u64) {
        while sequence_of(&self.next().0) != sequence {}
    }
}

fn sequence_of(id: &str) -> u64 {
    id.split_once('-').unwrap().1.parse().unwrap()
}

fn boot_nonce(server: &TestServer) -> u64 {
    server.status.load().boot.nonce
}

#[test]
fn sends_state_then_events() {
    let server = start(unlimited());
    let mut subscriber = Subscriber::new(&server, "");
    let (_, _, state) = subscriber.expect("state", 0);
    assert_eq!(state["leader_id"], "nebius-backbone-1");
    assert_eq!(state["is_leader"], true);
    assert_eq!(state["term"], 7);
    assert_eq!(state["lease_ttl"], 50.0);
    assert_eq!(state["address"], "100.64.0.1:8770");
    assert_eq!(state["voters"]["hetzner-cpu1"], "alive");
    server.feed.send(NOW, term_raised(8));
    server.feed.send(NOW, Event::Election(ElectionEvent::LeaderChanged { leader: None, term: 8 }));
    let (_, _, event) = subscriber.expect("term_raised", 1);
    let at = "2025-12-06T05:50:00.250Z";
    let text = crate::telemetry::events::sentence(&term_raised(8));
    let expected =
        serde_json::json!({ "at": at, "node_id": "nebius-backbone-1", "term": 8, "text": text });
    assert_eq!(event, expected);
    let (_, _, event) = subscriber.expect("leader_changed", 2);
    assert!(event["leader_id"].is_null());
}

#[test]
fn resumes_from_last_event_id() {
    let server = start(unlimited());
    let mut first = Subscriber::new(&server, "");
    first.expect("state", 0);
    for term in 8..=11 {
        server.feed.send(NOW, term_raised(term));
    }
    let (id, ..) = first.expect("term_raised", 1);
    first.skip_to(4);
    let mut resumed = Subscriber::resume_after(&server, &id);
    for sequence in 2..=4 {
        assert_eq!(resumed.expect("term_raised", sequence).2["term"], 7 + sequence);
    }
}

#[test]
fn stale_or_invalid_id_causes_reset() {
    // Frequent keep-alives let the server notice disconnected subscribers.
    let server = start(Limits { keep_alive: Duration::from_millis(1), readers: 16, ..unlimited() });
    let mut watcher = Subscriber::new(&server, "");
    let (expired_id, ..) = watcher.expect("state", 0);
    let event_count = routes::events::event_log::CAPACITY as u64 + 1;
    for sequence in 1..=event_count {
        server.feed.send(NOW, term_raised(sequence));
        watcher.expect("term_raised", sequence);
    }
    server.feed.mark_published(event_count);
    let foreign_id = format!("{:016x}-3", boot_nonce(&server) ^ 1);
    let future_id = format!("{:016x}-{}", boot_nonce(&server), event_count + 1);
    let oversized_id = "9".repeat(10_000);
    for invalid in
        [&*expired_id, &*foreign_id, &*future_id, &*oversized_id, "x", "-", "\u{fffd}", "0-0", "-1"]
    {
        let mut subscriber = Subscriber::resume_after(&server, invalid);
        assert_eq!(subscriber.expect("reset", event_count).2["leader_id"], "nebius-backbone-1");
        drop(subscriber);
    }
    let metrics = Client::new(&server).get("/metrics").1;
    assert!(metrics.contains("\nringrift_p2p_event_resets_total 9\n"), "{metrics}");
}

/// A subscriber that has missed events receives a `reset` (invariant 2 of `http::events`).
#[test]
fn lost_events_cause_a_reset() {
    let server = start(unlimited());
    let mut subscriber = Subscriber::new(&server, "");
    subscriber.expect("state", 0);
    server.feed.send(NOW, term_raised(8));
    subscriber.expect("term_raised", 1);
    server.feed.simulate_loss(3);
    server.feed.send(NOW, term_raised(9));
    server.feed.mark_published(5);
    subscriber.expect("reset", 5);
    server.feed.send(NOW, term_raised(10));
    subscriber.expect("term_raised", 6);
    let metrics = Client::new(&server).get("/metrics").1;
    assert!(metrics.contains("\nringrift_p2p_events_dropped_total 3\n"), "{metrics}");
}

/// A state is sent only if every later event can still be delivered (invariant 3 of
/// `http::events`).
#[test]
fn state_waits_until_it_covers_lost_events() {
    let server = start(unlimited());
    let mut watcher = Subscriber::new(&server, "");
    watcher.expect("state", 0);
    server.feed.simulate_loss(2);
    server.feed.send(NOW, term_raised(9));
    let mut client = Client::new(&server);
    // Wait until the event is in the log and the two before it are counted as dropped.
    while !client.get("/metrics").1.contains("ringrift_p2p_events_dropped_total 2") {}
    let mut subscriber = Subscriber::new(&server, "");
    // `/status` runs on the same thread as the stream, so after two responses the subscriber's task
    // has been polled.
    client.get("/status");
    client.get("/status");
    let mut status = fixtures::leader();
    status.voters.clear();
    server.status.store(Arc::new(status));
    server.feed.mark_published(3);
    let (_, _, state) = subscriber.expect("state", 3);
    assert_eq!(state["voters"], serde_json::json!({}));
    watcher.expect("reset", 3);
}

#[test]
fn idle_stream_sends_keep_alives() {
    let server = start(Limits { keep_alive: Duration::from_millis(1), ..unlimited() });
    let mut subscriber = Subscriber::new(&server, "");
    subscriber.expect("state", 0);
    let mut comments = 0;
    while comments < 3 {
        comments += usize::from(subscriber.line() == ": keep-alive");
    }
}

/// Reading counts as progress, so the stream outlives the exchange timeout.
#[test]
fn active_subscriber_stays_connected() {
    let keep_alive = Duration::from_millis(20);
    let server = start(Limits { keep_alive, exchange: Duration::from_secs(1), ..unlimited() });
    let mut subscriber = Subscriber::new(&server, "");
    subscriber.expect("state", 0);
    for _ in 0..75 {
        while subscriber.line() != ": keep-alive" {}
    }
}

/// A subscriber that stops reading is disconnected (invariant 4 of `http`).
#[test]
fn stalled_subscriber_is_disconnected() {
    let server = start(Limits { exchange: Duration::from_millis(300), ..unlimited() });
    let stuck = Subscriber::new(&server, "");
    let mut sequence = 0;
    // The gauge shows the disconnect, which happens only after the socket buffers have filled.
    let is_disconnected = || {
        let metrics = Client::new(&server).get("/metrics").1;
        metrics.contains("\nringrift_p2p_event_readers 0\n")
    };
    let deadline = std::time::Instant::now() + TIMEOUT;
    while !is_disconnected() {
        assert!(std::time::Instant::now() < deadline, "the subscriber was not disconnected");
        for _ in 0..500 {
            sequence += 1;
            server.feed.send(NOW, term_raised(sequence));
        }
        server.feed.mark_published(sequence);
    }
    drop(stuck);
}

#[test]
fn subscriber_over_limit_is_503_until_slot_frees() {
    let keep_alive = Duration::from_millis(1);
    let server = start(Limits { readers: 2, keep_alive, ..unlimited() });
    let mut subscribers: Vec<_> = (0..2).map(|_| Subscriber::new(&server, "")).collect();
    subscribers.iter_mut().for_each(|subscriber| {
        subscriber.expect("state", 0);
    });
    let mut rejected = Client::new(&server);
    let received = rejected.get("/events");
    assert_eq!(status_and_code(&received), ("503", "BUSY".to_owned()));
    assert!(received.0.contains("retry-after: 10\r\n"), "{}", received.0);
    // Other routes are unaffected.
    assert!(rejected.get("/leader").0.starts_with("HTTP/1.1 200 "));
    subscribers.pop();
    let mut attempts = std::iter::repeat_with(|| {
        let mut client = Client::new(&server);
        client.send("GET /events HTTP/1.1\r\nhost: localhost\r\n\r\n").head()
    });
    assert!(attempts.any(|head| head.starts_with("HTTP/1.1 200 ")));
}

/// Subscribers over the quota are rejected, and the accepted ones delay no other request.
#[test]
fn subscriber_flood_does_not_block_probes() {
    let server = start(Limits { connections: 2_000, readers: 128, ..unlimited() });
    let (mut accepted, mut rejected) = (0, 0);
    let clients: Vec<_> = (0..1_000)
        .map(|_| {
            let mut client = Client::new(&server);
            let head = client.send("GET /events HTTP/1.1\r\nhost: localhost\r\n\r\n").head();
            if head.starts_with("HTTP/1.1 200 ") {
                accepted += 1;
            } else {
                assert!(head.starts_with("HTTP/1.1 503 "), "{head}");
                rejected += 1;
            }
            client
        })
        .collect();
    assert_eq!((accepted, rejected), (128, 872));
    let mut client = Client::new(&server);
    for sequence in 1..=20_000 {
        server.feed.send(NOW, term_raised(sequence));
        if sequence % 500 == 0 {
            assert!(client.get("/leader").0.starts_with("HTTP/1.1 200 "));
        }
    }
    let refusal_metric = "\nringrift_p2p_event_readers_refused_total 872\n";
    assert!(client.get("/metrics").1.contains(refusal_metric));
    drop(clients);
}

#[test]
fn head_takes_no_slot_and_other_methods_are_405() {
    let server = start(Limits { readers: 0, ..unlimited() });
    let mut client = Client::new(&server);
    let head = client.send("HEAD /events HTTP/1.1\r\nhost: localhost\r\n\r\n").head();
    assert!(head.starts_with("HTTP/1.1 200 ") && head.contains("text/event-stream"), "{head}");
    for method in ["POST", "PUT", "DELETE", "OPTIONS"] {
        let request = format!("{method} /events HTTP/1.1\r\nhost: localhost\r\n\r\n");
        let received = client.send(&request).receive();
        assert_eq!(status_and_code(&received), ("405", "METHOD_NOT_ALLOWED".to_owned()));
        assert!(received.0.contains("allow: GET, HEAD\r\n"));
    }
    assert!(client.get("/events").0.starts_with("HTTP/1.1 503 "));
}
