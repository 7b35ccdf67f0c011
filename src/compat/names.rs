//! Names from the first 0.1.0 release that have since changed.
//!
//! Files, scripts and dashboards written for that release must keep working. Legacy keys and
//! options are therefore still accepted, and legacy fields and metrics are emitted alongside the
//! current ones. They never appear in help or messages.
//!
//! Each table is applied in one place, at the boundary that it concerns: the configuration, the
//! command line, HTTP responses, metrics or logs. Single-valued items, such as the label value in
//! `kind="heartbeat"`, use only their current name.

/// Renamed metrics: `(legacy, current)`. A metric without a current name is always 0.
pub const METRICS: [(&str, Option<&str>); 6] = [
    ("ringrift_p2p_handovers_total", Some("ringrift_p2p_transfers_total")),
    ("ringrift_p2p_voters_version", Some("ringrift_p2p_voter_set_version")),
    ("ringrift_p2p_voters_led_version", Some("ringrift_p2p_voter_set_version")),
    ("ringrift_p2p_follows_over_http", None),
    ("ringrift_p2p_source_silence_seconds", None),
    ("ringrift_p2p_source_failures_total", None),
];

/// Renamed labels: `(metric, legacy, current)`.
pub const LABELS: [(&str, &str, &str); 2] =
    [("ringrift_node_alive", "node", "member"), ("ringrift_quorum_margin", "node_id", "member")];

/// Renamed values of configuration keys, JSON fields and labels: `(legacy, current)`.
pub const WORDS: [(&str, &str); 2] = [("refuse", "deny"), ("takeover", "preemption")];

/// The log target of election and membership events: `(legacy, current)`.
pub const LOG_TARGET: (&str, &str) = ("ringrift_p2p", "ringrift_proto");
