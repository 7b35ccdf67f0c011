//! Measures how datagram floods, HTTP clients and CPU contention affect five voters with a 250 ms
//! heartbeat interval and a 1 s lease. `BENCH_ONLY=floods`, `http`, `cpu` or `forward` selects one
//! part.
//!
//! Each measurement lasts `BENCH_SECONDS` (default 10). A flood targets the leader and then a
//! follower, from `BENCH_SENDERS` threads (default 1). Ratios are relative to the same cluster
//! without load, measured just before.

use core::time::Duration;
use serde_json::json;
use std::fs;
use std::net::{IpAddr, SocketAddrV4};
use std::thread;
use std::time::Instant;

use super::metrics::{Counts, bench_duration, counts, cpu_seconds, memory_mb};
use crate::selection::is_selected;
use support::flood::{self, Flood};
use support::lab::{Lab, TIMING, VOTERS};
use support::report::{Report, setting};

/// The cluster name that [`Lab`] configures.
const CLUSTER: &str = "bench";

/// The number of datagrams captured for replay.
const CAPTURE_COUNT: usize = 200;

/// The kinds of flood, and whether the cluster encrypts its gossip.
const FLOODS: [(&str, bool); 8] = [
    ("garbage", true),
    ("another cluster", true),
    ("wrong key", true),
    ("wrong key under voters' addresses", true),
    ("replays", true),
    ("replays under voters' addresses", true),
    ("forged, without a key", false),
    ("replays, without a key", false),
];

pub fn run() {
    let only = std::env::var("BENCH_ONLY").ok();
    let parts: [(&str, fn()); 4] = [
        ("floods", all_floods),
        ("http", super::http_load::run),
        ("cpu", super::cpu_load::run),
        ("forward", super::forward::run),
    ];
    for (name, part) in parts {
        if only.as_deref().is_none_or(|only| only == name) {
            part();
        }
    }
}

fn all_floods() {
    let columns = [
        "flood",
        "at",
        "sent /s",
        "leader changes",
        "heartbeats acknowledged, ratio",
        "suspicions",
        "CPU of the node, cores",
        "dropped by the kernel /s",
        "resident growth, MB",
        "/status, ms (ratio)",
    ];
    let mut report = Report::new("load", &columns);
    for (name, encrypted) in FLOODS {
        if is_selected(name) {
            floods(&mut report, name, encrypted);
        }
    }
    report.finish();
}

fn floods(report: &mut Report, name: &str, encrypted: bool) {
    let duration = bench_duration();
    let mut lab = Lab::on_loopback(TIMING, false);
    let Some(net) = lab.net(0) else {
        println!("not run: floods need root, for network namespaces");
        return;
    };
    if encrypted {
        lab.encrypt();
    }
    (0..VOTERS).for_each(|node| lab.start(node));
    let leader = lab.wait_settled();
    for (role, node) in [("leader", leader), ("follower", (leader + 1) % VOTERS)] {
        lab.wait_settled();
        let IpAddr::V4(ip) = lab.http(node).ip() else { continue };
        let to = SocketAddrV4::new(ip, lab.http(node).port());
        let capture = || flood::capture(&net, to, CAPTURE_COUNT);
        let senders = || capture().into_iter().map(|(from, _)| from);
        let payloads =
            |captured: Vec<(_, Vec<u8>)>| captured.into_iter().map(|(_, bytes)| bytes).collect();
        let wrong_key_heartbeats = || flood::sealed_heartbeats(CLUSTER, 0x22);
        let baseline = measure(&lab, node, duration, || 0);
        let start = || match name {
            "garbage" => Flood::from_outsider(net.clone(), to, flood::garbage()),
            "another cluster" => {
                Flood::from_outsider(net.clone(), to, flood::sealed_heartbeats("another", 0x11))
            }
            "wrong key" => Flood::from_outsider(net.clone(), to, wrong_key_heartbeats()),
            "wrong key under voters' addresses" => {
                let spoofed: Vec<_> = senders().cycle().zip(wrong_key_heartbeats()).collect();
                Flood::spoofed(net.clone(), to, &spoofed)
            }
            "forged, without a key" => {
                Flood::from_outsider(net.clone(), to, flood::heartbeats(CLUSTER))
            }
            "replays" | "replays, without a key" => {
                Flood::from_outsider(net.clone(), to, payloads(capture()))
            }
            _ => Flood::spoofed(net.clone(), to, &capture()),
        };
        let active_floods: Vec<Flood> = (0..setting("BENCH_SENDERS", 1)).map(|_| start()).collect();
        let sent = || active_floods.iter().map(Flood::sent).sum();
        let under_load = measure(&lab, node, duration, sent);
        drop(active_floods);
        let ratio = under_load.counts.acknowledged / baseline.counts.acknowledged;
        let latency_ratio = under_load.response_ms / baseline.response_ms;
        report.line(json!({
            "flood": name, "at": role, "sent_per_second": under_load.sent, "leader_changes":
            under_load.counts.changes, "acknowledged_ratio": ratio, "suspicions": under_load.counts.suspicions,
            "cpu_cores": under_load.cpu, "dropped_per_second": under_load.dropped,
            "resident_growth_megabytes": under_load.resident_growth_mb,
            "status_milliseconds": under_load.response_ms, "status_ratio": latency_ratio,
        }));
        report.row([
            name.to_owned(),
            role.to_owned(),
            format!("{:.0}", under_load.sent),
            format!("{:.0}", under_load.counts.changes),
            format!("{ratio:.2}"),
            format!("{:.0}", under_load.counts.suspicions),
            format!("{:.2}", under_load.cpu),
            format!("{:.0}", under_load.dropped),
            format!("{:.1}", under_load.resident_growth_mb),
            format!("{:.1} ({latency_ratio:.1})", under_load.response_ms),
        ]);
    }
}

/// The results of one measurement period.
struct Measurement {
    counts: Counts,
    sent: f64,
    cpu: f64,
    dropped: f64,
    resident_growth_mb: f64,
    response_ms: f64,
}

fn measure(lab: &Lab, node: usize, duration: Duration, sent: impl Fn() -> u64) -> Measurement {
    let (before, started_at) = (counts(lab), Instant::now());
    let sent_before = sent();
    let cpu_before = cpu_seconds(lab.pid(node));
    let resident = memory_mb(lab.pid(node), "VmRSS");
    let dropped = kernel_drops(lab, node);
    let mut latencies = Vec::new();
    while started_at.elapsed() < duration {
        let requested = Instant::now();
        let _may_fail = lab.get(node, "/status");
        latencies.push(requested.elapsed().as_secs_f64() * 1e3);
        thread::sleep(Duration::from_millis(100));
    }
    let seconds = started_at.elapsed().as_secs_f64();
    let dropped = kernel_drops(lab, node) - dropped;
    let sent_after = sent();
    let cpu = cpu_seconds(lab.pid(node));
    let resident_after = memory_mb(lab.pid(node), "VmRSS");
    let after = counts(lab);
    latencies.sort_by(f64::total_cmp);
    Measurement {
        counts: Counts {
            acknowledged: after.acknowledged - before.acknowledged,
            changes: after.changes - before.changes,
            suspicions: after.suspicions - before.suspicions,
        },
        sent: (sent_after - sent_before) as f64 / seconds,
        cpu: (cpu - cpu_before) / seconds,
        dropped: dropped / seconds,
        resident_growth_mb: resident_after - resident,
        response_ms: latencies[latencies.len() / 2],
    }
}

/// Returns the number of datagrams that the kernel dropped at a node's sockets, because of a full
/// buffer or a filter.
fn kernel_drops(lab: &Lab, node: usize) -> f64 {
    lab.enter(node);
    let IpAddr::V4(ip) = lab.http(node).ip() else { return 0.0 };
    let local_address =
        format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), lab.http(node).port());
    let table = fs::read_to_string("/proc/thread-self/net/udp").unwrap_or_default();
    let node_sockets =
        table.lines().filter(|line| line.split_whitespace().nth(1) == Some(local_address.as_str()));
    node_sockets.filter_map(|line| line.split_whitespace().last()?.parse::<f64>().ok()).sum()
}
