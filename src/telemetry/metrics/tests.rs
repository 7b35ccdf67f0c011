//! Tests of the rendered metrics and of the events that update them.

use super::*;
use crate::telemetry::fixtures::{self, NOW, id};
use core::time::Duration;
use ringrift_proto::election::{ElectionCause, ElectionLoss, Event as ElectionEvent};
use ringrift_proto::node::Event;
use ringrift_proto::node::Status;
use ringrift_wire::Refusal;
use std::collections::BTreeSet;

fn metrics(status: &Status) -> Metrics {
    Metrics::new(status.node, &fixtures::config(), None)
}

fn text(metrics: &Metrics, status: &Status, now: Instant) -> String {
    metrics.render(
        &View::new(status, now),
        &[("no_leader", true)],
        &[service("web", "a", "fd00::1")],
        &BTreeSet::new(),
        false,
    )
}

fn service(lock: &str, holder: &str, address: &str) -> ServiceInfo {
    let mut service = ServiceInfo::default();
    (service.lock, service.holder) = (lock.to_owned(), Some(holder.to_owned()));
    service.addresses = vec![address.to_owned()];
    service
}

#[test]
fn text_from_a_peer_is_not_a_label() {
    let status = fixtures::follower();
    let services = [service("bad text", "a", "10.0.0.1"), service("web", "bad text", "bad text")];
    let text =
        metrics(&status).render(&View::new(&status, NOW), &[], &services, &BTreeSet::new(), false);
    assert!(!text.contains("bad text"), "{text}");
    assert_eq!(value(&text, "ringrift_p2p_service_healthy{lock=\"web\"}"), 0.0);
}

/// Returns the value of the single line that starts with `series`.
fn value(text: &str, series: &str) -> f64 {
    let mut lines = text.lines().filter_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    let value = lines.next().unwrap_or_else(|| panic!("no line for {series} in\n{text}"));
    assert_eq!(lines.next(), None, "{series} appears twice");
    value.parse().unwrap()
}

/// Every declared family is exported exactly once (invariant 1 of `metrics`).
#[test]
fn exports_exactly_the_declared_families() {
    for status in fixtures::all() {
        let text = text(&metrics(&status), &status, NOW);
        // Only the leader knows the jobs.
        let is_exported =
            |name: &str| status.is_leader(NOW) || !name.starts_with("ringrift_p2p_job_");
        for family in FAMILIES.iter().filter(|family| is_exported(family.name)) {
            let (name, kind) = (family.name, format!("{:?}", family.kind).to_lowercase());
            assert!(text.contains(&format!("# HELP {name} {}\n", family.help)), "{name}");
            assert!(text.contains(&format!("# TYPE {name} {kind}\n")), "{name}");
        }
        let exported: BTreeSet<&str> = text
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
            .collect();
        let mut declared: BTreeSet<&str> = FAMILIES.iter().map(|family| family.name).collect();
        assert_eq!(declared.len(), FAMILIES.len(), "a family is declared twice");
        declared.retain(|name| is_exported(name));
        assert_eq!(exported, declared);
    }
}

/// Every series exists before anything has been counted (invariant 2 of `metrics`).
#[test]
fn series_exist_from_startup() {
    let status = fixtures::no_leader();
    let text = text(&metrics(&status), &status, NOW);
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if line.starts_with("# TYPE") {
            assert!(lines.peek().is_some_and(|next| !next.starts_with('#')), "{line} is empty");
        }
    }
    assert_eq!(value(&text, "ringrift_p2p_datagrams_sent_total{kind=\"ping\"}"), 0.0);
    assert_eq!(value(&text, "ringrift_p2p_votes_refused_total{reason=\"promised\"}"), 0.0);
}

#[test]
fn is_leader_ends_with_the_lease() {
    let status = fixtures::leader();
    let metrics = metrics(&status);
    let expires_at = status.lease.map(|lease| lease.ends_at).unwrap();
    let before = text(&metrics, &status, expires_at - Duration::from_nanos(1));
    assert_eq!(value(&before, "ringrift_p2p_is_leader"), 1.0);
    assert_eq!(value(&before, "ringrift_p2p_leader_id"), 3.0);
    let after = text(&metrics, &status, expires_at);
    for name in ["ringrift_p2p_is_leader", "ringrift_is_leader", "ringrift_p2p_leader_id"] {
        assert_eq!(value(&after, name), 0.0, "{name}");
    }
    assert_eq!(value(&after, "ringrift_p2p_leader_lease_seconds"), 0.0);
}

#[test]
fn exports_lease_length_and_drained() {
    let mut status = fixtures::leader();
    let length = status.election.lease_length.as_secs_f64();
    let before = text(&metrics(&status), &status, NOW);
    assert_eq!(value(&before, "ringrift_p2p_lease_length_seconds"), length);
    assert!(value(&before, "ringrift_p2p_leader_lease_seconds") <= length);
    assert_eq!(value(&before, "ringrift_p2p_drained"), 0.0);
    status.drained = true;
    assert_eq!(value(&text(&metrics(&status), &status, NOW), "ringrift_p2p_drained"), 1.0);
}

#[test]
fn scrape_reflects_latest_status() {
    let mut status = fixtures::follower();
    let metrics = metrics(&status);
    let series = "ringrift_node_alive{member=\"nebius-backbone-1\",role=\"leader\",node=\"nebius-backbone-1\"}";
    let first = text(&metrics, &status, NOW);
    assert_eq!(value(&first, series), 1.0);
    assert_eq!(value(&first, "ringrift_p2p_election_count"), 3.0);
    status.follows = None;
    status.election.counters.elections = 4;
    let second = text(&metrics, &status, NOW);
    assert!(!second.contains(series), "a stale role is still exported");
    assert_eq!(value(&second, "ringrift_p2p_election_count"), 4.0);
}

#[test]
fn transfers_are_counted_by_cause_and_outcome() {
    let status = fixtures::leader();
    let metrics = metrics(&status);
    let ended = ElectionEvent::TransferEnded {
        term: 3,
        cause: election::LossCause::Preempted,
        to: None,
        outcome: election::TransferOutcome::HandedOver,
    };
    metrics.record(&Event::Election(ended), NOW);
    let text = text(&metrics, &status, NOW);
    let current = "ringrift_p2p_transfers_total{cause=\"preemption\",outcome=\"handed\"}";
    assert_eq!(value(&text, current), 1.0);
}

#[test]
fn peers_are_counted_by_state_and_quorum_by_reachability() {
    let status = fixtures::no_leader();
    let text = text(&metrics(&status), &status, NOW);
    for (series, expected) in [
        ("ringrift_p2p_alive_peers", 3.0),
        ("ringrift_cluster_peers_total", 5.0),
        ("ringrift_p2p_peer_count{status=\"dead\"}", 1.0),
        ("ringrift_p2p_peer_count{status=\"suspect\"}", 1.0),
        ("ringrift_p2p_peer_count{status=\"unknown\"}", 1.0),
        ("ringrift_quorum_alive_voters", 3.0),
        ("ringrift_quorum_margin{member=\"hetzner-cpu1\",node_id=\"hetzner-cpu1\"}", 0.0),
        ("ringrift_quorum_health_level", 1.0),
        ("ringrift_p2p_rtt_seconds{peer=\"hetzner-cpu2\",transport=\"udp\"}", 0.0015),
        ("ringrift_p2p_rtt_seconds{peer=\"nebius-h100-3\",transport=\"udp\"}", 0.0),
        ("ringrift_p2p_transport_health{peer=\"vultr-a100-20gb\",transport=\"udp\"}", 0.5),
        ("ringrift_p2p_packet_loss_rate{peer=\"hetzner-cpu2\"}", 0.01),
        ("process_start_time_seconds", 1_765_000_000.0),
    ] {
        assert_eq!(value(&text, series), expected, "{series}");
    }
}

#[test]
fn unconfigured_node_gets_no_series() {
    let mut status = fixtures::leader();
    status.members[0].id = id("a-stranger");
    let text = text(&metrics(&status), &status, NOW);
    assert!(!text.contains("a-stranger"), "{text}");
}

#[test]
fn traffic_is_counted_by_kind_and_reason() {
    let status = fixtures::leader();
    let metrics = metrics(&status);
    metrics.sent.count(Kind::Ping, 100);
    metrics.sent.count(Kind::Ack, 50);
    metrics.received.count(Kind::Ack, 70);
    metrics.rejected.add([DecodeError::Checksum.as_str()], 1);
    metrics.totals.unsent.add(1);
    metrics.loop_delay.observe(Duration::from_millis(3));
    metrics.writes.observe(Duration::from_millis(2));
    let text = text(&metrics, &status, NOW);
    for (series, expected) in [
        ("ringrift_p2p_sent_bytes_total{kind=\"ping\"}", 100.0),
        ("ringrift_p2p_received_bytes_total{kind=\"ack\"}", 70.0),
        ("ringrift_p2p_datagrams_rejected_total{reason=\"checksum\"}", 1.0),
        ("ringrift_p2p_datagrams_unsent_total", 1.0),
        ("ringrift_gossip_messages_sent", 2.0),
        ("ringrift_gossip_messages_received", 1.0),
        ("ringrift_p2p_loop_delay_seconds_bucket{le=\"0.005\"}", 1.0),
        ("ringrift_p2p_loop_delay_seconds_bucket{le=\"0.0025\"}", 0.0),
        ("ringrift_p2p_fsync_seconds_count", 1.0),
    ] {
        assert_eq!(value(&text, series), expected, "{series}");
    }
}

#[test]
fn elections_are_timed_from_first_pre_vote() {
    let status = fixtures::leader();
    let metrics = metrics(&status);
    let started =
        Event::Election(ElectionEvent::CampaignStarted { cause: ElectionCause::NoLeader });
    let later = |millis| NOW + Duration::from_millis(millis);
    metrics.record(&started, later(0));
    metrics.record(&started, later(30));
    metrics.record(
        &Event::Election(ElectionEvent::ElectionLost { term: 8, why: ElectionLoss::Timeout }),
        later(40),
    );
    metrics.record(&started, later(50));
    metrics.record(
        &Event::Election(ElectionEvent::LeaderChanged {
            leader: Some(id("hetzner-cpu1")),
            term: 9,
        }),
        later(58),
    );
    // This node has not started a campaign, so there is nothing to time.
    metrics.record(
        &Event::Election(ElectionEvent::LeaderChanged {
            leader: Some(id("hetzner-cpu2")),
            term: 9,
        }),
        later(99),
    );
    metrics.record(
        &Event::Election(ElectionEvent::LeadershipGained {
            term: 10,
            took: Duration::from_millis(200),
        }),
        later(300),
    );
    let text = text(&metrics, &status, NOW);
    let series = |part: &str, outcome: &str| {
        let labels = format!("{{node_id=\"nebius-backbone-1\",outcome=\"{outcome}\"}}");
        value(&text, &format!("ringrift_leader_election_latency_seconds_{part}{labels}"))
    };
    assert_eq!((series("count", "lost"), series("sum", "lost")), (1.0, 0.04));
    assert_eq!((series("count", "adopted"), series("sum", "adopted")), (1.0, 0.008));
    assert_eq!((series("count", "won"), series("sum", "won")), (1.0, 0.2));
}

#[test]
fn votes_are_counted_by_reason() {
    let status = fixtures::leader();
    let metrics = metrics(&status);
    let candidate = id("hetzner-cpu1");
    let refusals = [
        Refusal::VoterSet,
        Refusal::Term,
        Refusal::Voted,
        Refusal::Promised { remaining_micros: 1 },
        Refusal::Abstaining { remaining_micros: 1 },
        Refusal::Store,
        Refusal::LeaderAlive { remaining_micros: 1 },
        Refusal::Lease,
    ];
    for why in refusals {
        metrics
            .record(&Event::Election(ElectionEvent::VoteRefused { candidate, term: 8, why }), NOW);
    }
    metrics.record(&Event::Election(ElectionEvent::VoteGranted { candidate, term: 8 }), NOW);
    let text = text(&metrics, &status, NOW);
    for reason in REFUSALS {
        let series = format!("ringrift_p2p_votes_refused_total{{reason=\"{reason}\"}}");
        assert_eq!(value(&text, &series), 1.0, "{reason}");
    }
    assert_eq!(value(&text, "ringrift_p2p_votes_granted_total"), 1.0);
}

#[test]
fn exports_leader_and_election_prefixes() {
    let status = fixtures::leader();
    let text = text(&metrics(&status), &status, NOW);
    let has_series =
        |part: &str| text.lines().any(|line| !line.starts_with('#') && line.contains(part));
    assert!(has_series("p2p_leader") && has_series("p2p_election"));
}

/// Applies the rules of `promtool check metrics`, except to the names that existing dashboards use.
#[test]
fn names_follow_prometheus_conventions() {
    const INHERITED: [&str; 6] = [
        "ringrift_p2p_election_count",
        "ringrift_p2p_peer_count",
        "ringrift_cluster_peers_total",
        "ringrift_gossip_messages_sent",
        "ringrift_gossip_messages_received",
        "ringrift_gossip_state_updates",
    ];
    for family in FAMILIES.iter().filter(|family| !INHERITED.contains(&family.name)) {
        let name = family.name;
        let is_counter = family.kind == MetricType::COUNTER;
        assert_eq!(name.ends_with("_total"), is_counter, "{name}");
        assert!(
            name.bytes().all(|byte| byte.is_ascii_lowercase() || b"_0123456789".contains(&byte))
        );
        for suffix in ["_count", "_sum", "_bucket", "_milliseconds", "_minutes"] {
            assert!(!name.ends_with(suffix), "{name}");
        }
        assert!(!family.help.is_empty() && family.help.ends_with('.'), "{name}");
        for kind in ["counter", "gauge", "histogram", "summary"] {
            assert!(!name.contains(kind), "{name} has its type in its name");
        }
    }
}
