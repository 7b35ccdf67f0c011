//! Measures the effect of many concurrent or slow HTTP clients on heartbeats, and on the latency of
//! `GET /health` on a new connection.

use core::time::Duration;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use super::metrics::{bench_duration, counts};
use crate::selection::is_selected;
use support::lab::{Lab, TIMING, VOTERS};
use support::net::Net;
use support::report::Report;

const STATUS_REQUEST: &[u8] = b"GET /status HTTP/1.1\r\nhost: localhost\r\n\r\n";
const INCOMPLETE_REQUEST: &[u8] = b"GET /health HTTP/1.1\r\nhost: local";
const HEALTH_REQUEST: &[u8] =
    b"GET /health HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";

/// The number of threads that drive the clients.
const THREADS: usize = 8;

/// The interval between two timed requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);

pub fn run() {
    let columns = [
        "clients of the leader",
        "responses /s",
        "/health alone, median ms",
        "under load, median",
        "99 %",
        "ratio",
        "not 200",
        "leader changes",
        "heartbeats acknowledged, ratio",
    ];
    let limit = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    raised.expect("raise the open file limit");
    let mut report = Report::new("http_load", &columns);
    for (name, count, completes_requests) in [
        ("1,000 that request /status continuously", 1_000, true),
        ("1,000 that never finish their request", 1_000, false),
        ("4,000 that never finish their request", 4_000, false),
    ] {
        if is_selected(name) {
            series(&mut report, name, count, completes_requests);
        }
    }
    report.finish();
}

fn series(report: &mut Report, name: &str, count: usize, completes_requests: bool) {
    let mut lab = Lab::on_loopback(TIMING, false);
    let Some(net) = lab.net(0) else {
        println!("not run: HTTP load needs root, for network namespaces");
        return;
    };
    (0..VOTERS).for_each(|node| lab.start(node));
    let leader = lab.wait_settled();
    lab.enter(leader);
    let to = lab.http(leader);
    let baseline = measure(&lab, to);
    let load_clients = LoadClients::start(&net, to, count, completes_requests);
    // Wait until all clients have connected.
    let connecting = Instant::now();
    while load_clients.ready.load(Ordering::Relaxed) < THREADS as u64 {
        assert!(connecting.elapsed() < Duration::from_secs(60), "the clients cannot connect");
        thread::sleep(Duration::from_millis(20));
    }
    let responses_before = load_clients.responses.load(Ordering::Relaxed);
    let under_load = measure(&lab, to);
    let responses = load_clients.responses.load(Ordering::Relaxed) - responses_before;
    drop(load_clients);
    let ratio = under_load.median / baseline.median;
    let acknowledged_ratio = under_load.acknowledged / baseline.acknowledged;
    let per_second = responses as f64 / under_load.seconds;
    report.line(json!({
        "clients": name, "responses_per_second": per_second, "health_alone_ms": baseline.median,
        "health_ms": under_load.median, "health_99_ms": under_load.p99, "ratio": ratio,
        "failed": under_load.failed, "leader_changes": under_load.changes, "acknowledged_ratio": acknowledged_ratio,
    }));
    report.row([
        name.to_owned(),
        format!("{per_second:.0}"),
        format!("{:.2}", baseline.median),
        format!("{:.2}", under_load.median),
        format!("{:.2}", under_load.p99),
        format!("{ratio:.1}"),
        under_load.failed.to_string(),
        format!("{:.0}", under_load.changes),
        format!("{acknowledged_ratio:.2}"),
    ]);
}

struct Measurement {
    median: f64,
    p99: f64,
    failed: usize,
    seconds: f64,
    changes: f64,
    acknowledged: f64,
}

fn measure(lab: &Lab, to: SocketAddr) -> Measurement {
    let (before, started_at) = (counts(lab), Instant::now());
    let (mut latencies, mut failed) = (Vec::new(), 0);
    while started_at.elapsed() < bench_duration() {
        let requested = Instant::now();
        match health(to) {
            Some(()) => latencies.push(requested.elapsed().as_secs_f64() * 1e3),
            None => failed += 1,
        }
        thread::sleep(REQUEST_INTERVAL);
    }
    let seconds = started_at.elapsed().as_secs_f64();
    let after = counts(lab);
    latencies.sort_by(f64::total_cmp);
    let percentile =
        |fraction: f64| latencies.get((latencies.len() as f64 * fraction) as usize).copied();
    Measurement {
        median: percentile(0.5).unwrap_or(f64::NAN),
        p99: percentile(0.99).unwrap_or(f64::NAN),
        failed,
        seconds,
        changes: after.changes - before.changes,
        acknowledged: after.acknowledged - before.acknowledged,
    }
}

/// Requests `/health` on a new connection.
fn health(to: SocketAddr) -> Option<()> {
    let mut stream = TcpStream::connect_timeout(&to, Duration::from_secs(5)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    stream.write_all(HEALTH_REQUEST).ok()?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).ok()?;
    response.starts_with(b"HTTP/1.1 200").then_some(())
}

/// The clients that generate the load. They stop on drop.
struct LoadClients {
    stop: Arc<AtomicBool>,
    ready: Arc<AtomicU64>,
    responses: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

impl LoadClients {
    fn start(net: &Arc<Net>, to: SocketAddr, count: usize, completes_requests: bool) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (ready, responses) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let client = || {
            let (net, stop) = (Arc::clone(net), Arc::clone(&stop));
            let (ready, responses) = (Arc::clone(&ready), Arc::clone(&responses));
            thread::spawn(move || {
                net.enter();
                let mut clients: Vec<_> =
                    (0..count / THREADS).map(|_| open(to, completes_requests)).collect();
                ready.fetch_add(1, Ordering::Relaxed);
                while !stop.load(Ordering::Relaxed) {
                    if completes_requests {
                        // Send all requests before reading the first response.
                        clients
                            .iter_mut()
                            .for_each(|stream| drop(stream.write_all(STATUS_REQUEST)));
                    } else {
                        thread::sleep(Duration::from_millis(10));
                    }
                    for client in &mut clients {
                        if completes_requests && read_response(client).is_some() {
                            responses.fetch_add(1, Ordering::Relaxed);
                        } else if completes_requests || is_closed(client) {
                            *client = open(to, completes_requests);
                        }
                    }
                }
            })
        };
        let threads = (0..THREADS).map(|_| client()).collect();
        Self { stop, ready, responses, threads }
    }
}

impl Drop for LoadClients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn open(to: SocketAddr, completes_requests: bool) -> TcpStream {
    loop {
        let Ok(mut stream) = TcpStream::connect_timeout(&to, Duration::from_secs(5)) else {
            thread::sleep(Duration::from_millis(1));
            continue;
        };
        if completes_requests {
            stream.set_read_timeout(Some(Duration::from_secs(5))).expect("set the timeout");
        } else {
            let _may_be_closed = stream.write_all(INCOMPLETE_REQUEST);
            stream.set_nonblocking(true).expect("make the socket nonblocking");
        }
        return stream;
    }
}

/// Returns whether the server has closed the connection.
fn is_closed(stream: &mut TcpStream) -> bool {
    !matches!(stream.read(&mut [0; 512]), Err(error) if error.kind() == std::io::ErrorKind::WouldBlock)
}

/// Reads one complete response. Returns `None` if the connection is closing.
fn read_response(stream: &mut TcpStream) -> Option<()> {
    let mut received = Vec::new();
    let mut chunk = [0; 8_192];
    loop {
        let text = String::from_utf8_lossy(&received);
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
            if body.len() >= length.parse().ok()? {
                return (!head.contains("connection: close")).then_some(());
            }
        }
        match stream.read(&mut chunk) {
            Ok(0) | Err(_) => return None,
            Ok(length) => received.extend_from_slice(&chunk[..length]),
        }
    }
}
