//! Tests the session against a scripted node, for replies that a real node only gives under faults.

use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;

use super::*;

const WAIT: Limits = Limits { wait: None, connect: Duration::ZERO };
const NO_WAIT: Limits = Limits { wait: Some(Duration::ZERO), ..WAIT };
const FINISHED: Report = Report { outcome: Outcome::Finished, exit_status: Some(3) };

/// Replies with the next entry of a script, after that entry's `delay` in seconds, and records the
/// requests.
#[derive(Clone)]
struct FakeNode {
    script: Arc<Mutex<std::vec::IntoIter<Value>>>,
    requests: Arc<Mutex<Vec<Value>>>,
    address: String,
}

impl FakeNode {
    fn start(script: impl Into<Vec<Value>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let node = Self {
            script: Arc::new(Mutex::new(script.into().into_iter())),
            requests: Arc::default(),
            address: listener.local_addr().unwrap().to_string(),
        };
        let server = node.clone();
        thread::spawn(move || {
            listener.incoming().for_each(|stream| _ = server.serve(stream.unwrap()));
        });
        node
    }

    fn serve(&self, stream: impl Read + Write) -> Option<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let lines = (&mut stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let header = |name| head.iter().find_map(|line| line.strip_prefix(name));
            let mut body = vec![0; header("content-length: ")?.parse().ok()?];
            stream.read_exact(&mut body).ok()?;
            let mut request: Value = serde_json::from_slice(&body).ok()?;
            request["authorization"] = header("authorization: ").into();
            self.requests.lock().unwrap().push(request);
            let reply = self.script.lock().unwrap().next()?;
            thread::sleep(duration(reply["delay"].as_f64()).unwrap_or_default());
            let body = reply.to_string();
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len());
            stream.get_mut().write_all((head + &body).as_bytes()).ok()?;
        }
    }

    fn config(&self) -> Config {
        Config { node: self.address.clone(), ..config("x") }
    }

    fn session(&self) -> Session {
        Session::new(self.config()).unwrap()
    }

    fn job(&self) -> Session {
        let within = Duration::from_secs(30);
        let job = Job { within, ..Job::default() };
        Session::new(Config { job: Some(job), ..self.config() }).unwrap()
    }

    /// Returns one field of each request so far.
    fn sent(&self, field: &str) -> Value {
        self.requests.lock().unwrap().iter().map(|request| request[field].clone()).collect()
    }
}

pub(super) fn config(name: &str) -> Config {
    let (node, name) = (String::new(), name.to_owned());
    Config {
        node,
        admin_token: None,
        name,
        ttl: None,
        grace: None,
        rank: 0,
        job: None,
        service: None,
    }
}

fn yours(ttl: f64, delay: f64) -> Value {
    json!({"state": "yours", "token": 7, "term": 1, "seconds_left": ttl, "ttl_seconds": ttl, "delay": delay})
}

fn state(state: &str) -> Value {
    json!({"state": state, "term": 2})
}

async fn hold(session: &mut Session) -> Grant {
    match session.acquire(WAIT, |_| {}).await {
        Ok(Acquired::Held(grant)) => grant,
        other => panic!("{other:?}"),
    }
}

async fn statuses(session: &mut Session) -> Vec<Status> {
    let mut statuses = Vec::new();
    session.keep_alive(|status| statuses.push(status)).await;
    statuses
}

#[test]
fn rejects_invalid_settings() {
    for name in ["", "a?x", "a#1", "a/b", "..", "-n", "é", &"a".repeat(64)] {
        assert!(config(name).validate().is_err(), "{name}");
    }
    let check = |ttl: Option<u64>, grace: Option<u64>| {
        let (ttl, grace) = (ttl.map(Duration::from_secs), grace.map(Duration::from_secs));
        Config { ttl, grace, ..config("A.b_c-1") }.validate().is_ok()
    };
    assert!(check(Some(2), None) && check(Some(3_600), Some(3_599)) && check(None, Some(60)));
    assert!(!check(Some(1), None) && !check(Some(3_601), None) && !check(Some(5), Some(5)));
}

#[tokio::test]
async fn refreshes_a_grant_that_aged_in_a_long_poll() {
    let node = FakeNode::start([state("held"), yours(4.0, 0.5), yours(4.0, 0.0)]);
    hold(&mut node.session()).await;
    assert_eq!(node.sent("wait_seconds"), json!([0.0, 60.0, 0.0]));
    assert_eq!(node.sent("attempt")[0], node.sent("attempt")[2]);
}

#[tokio::test]
async fn no_wait_outlasts_settling_but_not_quarantine() {
    let unsettled = |code| json!({"state": "unsettled", "error_code": code, "error": "why"});
    let node = FakeNode::start([unsettled("UNSETTLED"), state("new_leader"), yours(15.0, 0.0)]);
    assert!(matches!(node.session().acquire(NO_WAIT, |_| {}).await, Ok(Acquired::Held(_))));
    let node = FakeNode::start([unsettled("QUARANTINED"), yours(15.0, 0.0)]);
    assert!(matches!(node.session().acquire(NO_WAIT, |_| {}).await, Err(AcquireError::Timeout(_))));
}

/// A grant with no time left, as after a long round trip.
fn late(yields: bool) -> Value {
    json!({"state": "yours", "token": 7, "term": 1, "seconds_left": 0.0, "ttl_seconds": 4.0, "yields": yields})
}

#[tokio::test]
async fn late_grants_are_released_once_another_client_waits() {
    let node = FakeNode::start([late(false), late(false), late(true), state("free")]);
    let mut session = node.session();
    let (sender, mut has_backed_off) = watch::channel(false);
    tokio::select! {
        result = session.acquire(WAIT, |waiting| _ = sender.send(waiting.has_backed_off())) => panic!("{result:?}"),
        result = timeout(Duration::from_secs(30), has_backed_off.wait_for(|value| *value)) => assert!(result.is_ok()),
    }
    assert_eq!(node.sent("late"), json!([null, true, true, null]));
    assert_eq!(node.sent("ended"), json!([null, null, null, true]));
    assert!(!session.attempt.is_over() && node.sent("attempt")[0] != session.attempt.id());
    session.reporter.report(&Service::default());
    sleep(Duration::from_millis(1)).await;
    assert_eq!(session.reporter.report(&Service::default()).healthy_seconds, 0.0);
}

#[tokio::test]
async fn timely_grant_after_a_late_one_is_kept_although_another_client_waits() {
    let mut timely = yours(15.0, 0.0);
    timely["yields"] = json!(true);
    let node = FakeNode::start([late(false), timely]);
    assert!(!hold(&mut node.session()).await.yields);
}

#[tokio::test]
async fn job_keeps_late_grants() {
    let node = FakeNode::start([late(true), late(true), yours(15.0, 0.0)]);
    hold(&mut node.job()).await;
    assert_eq!(node.sent("late"), json!([null, null, null]));
}

#[tokio::test]
async fn limit_fails_immediately() {
    let refusal = json!({"state": "refused", "error_code": "TOO_MANY", "error": "too many"});
    let result = FakeNode::start([refusal, yours(15.0, 0.0)]).session().acquire(WAIT, |_| {}).await;
    assert!(matches!(result, Err(AcquireError::Limit(reason)) if reason == "too many"));
}

#[tokio::test]
async fn renews_over_a_slow_link_and_a_change_of_leader() {
    let node =
        FakeNode::start([yours(10.0, 0.0), state("new_leader"), yours(10.0, 1.2), state("free")]);
    let mut session = node.session();
    hold(&mut session).await;
    let statuses = statuses(&mut session).await;
    let [Status::Renewed(grant), Status::Revoked(_)] = statuses.as_slice() else {
        panic!("{statuses:?}")
    };
    assert!(
        grant.deadline < boot_clock() + Duration::from_secs(9),
        "the deadline counts from the send"
    );
    assert_eq!(node.sent("term"), json!([null, 1, 2, 1]));
    assert!(session.held().is_none());
}

#[tokio::test]
async fn late_reply_does_not_revive_a_lapsed_lock() {
    let node = FakeNode::start([yours(1.0, 0.0), yours(10.0, 1.0), yours(10.0, 0.0)]);
    let mut session = node.session();
    hold(&mut session).await;
    let handover = session.hand_over();
    assert_eq!(statuses(&mut session).await, []);
    assert_eq!(statuses(&mut Session::resume(handover)).await, []);
    assert_eq!(node.sent("token"), json!([null, 7]));
}

#[tokio::test]
async fn release_carries_the_report_until_confirmed() {
    let node =
        FakeNode::start([yours(15.0, 0.0), json!({"error_code": "NO_LEADER"}), state("free")]);
    let mut session = node.job();
    hold(&mut session).await;
    session.release(Some(FINISHED)).await;
    assert_eq!(node.sent("outcome"), json!([null, "finished", "finished"]));
    assert_eq!(node.sent("exit_status"), json!([null, 3, 3]));
    assert_eq!(node.sent("done"), json!([null, null, null]));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn prefers_the_unix_socket() {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::{SocketAddr, UnixListener};

    let (tcp, unix) = (FakeNode::start([yours(15.0, 0.0)]), FakeNode::start([yours(15.0, 0.0)]));
    let name = tcp.address.replace("127.0.0.1:", "ringrift-p2p/");
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap();
    let server = unix.clone();
    thread::spawn(move || server.serve(listener.accept().unwrap().0));
    let config = Config { admin_token: Token::new("secret"), ..tcp.config() };
    hold(&mut Session::new(config).unwrap()).await;
    assert_eq!(
        (tcp.sent("attempt"), unix.sent("authorization")),
        (json!([]), json!(["Bearer secret"]))
    );
}
