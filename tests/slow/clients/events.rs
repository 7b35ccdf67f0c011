//! `/events` on real nodes: the events of a failover, and the cost of many subscribers.

use ringrift_client::sse;
use serde_json::Value;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::{ALL, five_voters};
use support::cluster::{Cluster, PORT};
use support::{NAMES, WAIT_TIMEOUT, wait_for};

/// A subscription to a node's event stream.
struct Subscriber {
    stream: TcpStream,
    parser: sse::Reader,
    pending_events: Vec<sse::Event>,
    has_read_head: bool,
}

impl Subscriber {
    fn new(cluster: &Cluster, node: usize, last_event_id: Option<&str>) -> Self {
        let address = SocketAddr::new(cluster.address(node).into(), PORT);
        let mut stream = cluster.net(node).within(|| TcpStream::connect(address)).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let last_event_id =
            last_event_id.map(|id| format!("Last-Event-ID: {id}\r\n")).unwrap_or_default();
        write!(stream, "GET /events HTTP/1.0\r\nHost: localhost\r\n{last_event_id}\r\n")
            .expect("write failed");
        Self {
            stream,
            parser: sse::Reader::new(),
            pending_events: Vec::new(),
            has_read_head: false,
        }
    }

    /// Returns the next event and its data.
    #[track_caller]
    fn next(&mut self) -> (sse::Event, Value) {
        while self.pending_events.is_empty() {
            let mut bytes = [0; 4_096];
            let length = self.stream.read(&mut bytes).expect("read failed");
            assert_ne!(length, 0, "the stream ended");
            let mut bytes = &bytes[..length];
            if !self.has_read_head {
                // With HTTP/1.0 the body is not chunked: it is the rest of the connection.
                let text = String::from_utf8_lossy(bytes).into_owned();
                assert!(text.starts_with("HTTP/1.0 200 "), "{text}");
                bytes = &bytes[text.find("\r\n\r\n").expect("incomplete response head") + 4..];
                self.has_read_head = true;
            }
            self.pending_events.extend(self.parser.read(bytes).expect("event too long"));
        }
        let event = self.pending_events.remove(0);
        let data = serde_json::from_str(&event.data).unwrap();
        (event, data)
    }

    /// Reads up to and including the first matching event, and returns all events read.
    #[track_caller]
    fn read_until(&mut self, matches: impl Fn(&str, &Value) -> bool) -> Vec<(sse::Event, Value)> {
        let mut events = Vec::new();
        loop {
            let (event, data) = self.next();
            let is_match = matches(&event.name, &data);
            events.push((event, data));
            if is_match {
                return events;
            }
        }
    }
}

#[test]
fn failover_events_are_streamed_and_replayed() {
    let mut cluster = five_voters();
    cluster.start_all();
    cluster.wait_settled();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let node = (leader + 1) % 5;
    let mut subscriber = Subscriber::new(&cluster, node, None);
    let (state_event, state) = subscriber.next();
    assert_eq!(state_event.name, "state");
    assert_eq!(state["leader_id"], NAMES[leader]);
    // A first election may be repeated in a higher term.
    assert!(state["term"].as_u64() >= Some(term));
    cluster.kill(leader);
    let is_failover = |name: &str, data: &Value| {
        name == "leader_changed"
            && data["leader_id"].as_str().is_some_and(|id| id != NAMES[leader])
            && data["term"].as_u64() > state["term"].as_u64()
    };
    let live_events = subscriber.read_until(is_failover);
    let names: Vec<_> = live_events.iter().map(|(event, _)| event.name.as_str()).collect();
    assert!(names.contains(&"member_suspected"), "{names:?}");
    // A subscriber that resumes after the initial state gets the same events.
    let mut resumed = Subscriber::new(&cluster, node, Some(&state_event.id));
    let replayed_events = resumed.read_until(is_failover);
    let ids = |events: &[(sse::Event, Value)]| {
        events.iter().map(|(event, _)| event.id.clone()).collect::<Vec<_>>()
    };
    assert_eq!(ids(&replayed_events), ids(&live_events));
    // A restarted node does not recognize the event IDs of its previous process.
    let last_event_id = ids(&live_events).pop().unwrap();
    cluster.kill(node);
    cluster.start(node);
    wait_for("the new process", || cluster.try_status(node));
    assert_eq!(Subscriber::new(&cluster, node, Some(&last_event_id)).next().0.name, "reset");
}

/// A thousand subscribers, most of them refused and the rest idle, change neither the leader nor
/// its term, and barely affect its memory.
#[test]
fn many_subscribers_do_not_disturb_leader() {
    let mut cluster = five_voters();
    cluster.start_all();
    cluster.wait_settled();
    let (leader, term) = cluster.wait_agreed(&ALL);
    let rss_before = cluster.metric(leader, "process_resident_memory_bytes");
    let address = SocketAddr::new(cluster.address(leader).into(), PORT);
    let subscribers: Vec<TcpStream> = cluster.net(leader).within(|| {
        let subscribe = |_| {
            let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(10)).ok()?;
            let bogus_id = "Last-Event-ID: ffffffffffffffff-18446744073709551615";
            write!(stream, "GET /events HTTP/1.1\r\nHost: localhost\r\n{bogus_id}\r\n\r\n").ok()?;
            Some(stream)
        };
        (0..1_000).filter_map(subscribe).collect()
    });
    assert!(subscribers.len() > 500, "{} connections", subscribers.len());
    // They occupy every connection slot, so disconnect them before querying the node.
    drop(subscribers);
    wait_for("the node to respond again", || cluster.try_status(leader));
    assert_eq!(cluster.wait_agreed(&ALL), (leader, term));
    let rss_after = cluster.metric(leader, "process_resident_memory_bytes");
    assert!(rss_after < rss_before + 32e6, "RSS grew from {rss_before} to {rss_after} bytes");
    assert!(cluster.metric(leader, "ringrift_p2p_event_readers_refused_total") > 0.0);
}
