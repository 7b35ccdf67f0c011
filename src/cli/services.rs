//! The table of services that `status` and `locks` print.

use core::fmt;
use core::time::Duration;
use ringrift_client::api::ServiceInfo;
use ringrift_client::api::summary::ServicesSummary;
use ringrift_proto::time::format_duration;
use ringrift_wire::Health;

use crate::state::services::{candidate_fault, is_healthy_name};
use crate::terminal::text::or_dash;
use crate::terminal::{Painter, Style, table, with_header};

// The cells that have a colour.
const UNKNOWN: &str = "unknown";
const NO_FAILOVER: &str = "none";

const HEADER: [&str; 6] = ["SERVICE", "ADDRESS", "HOLDER", "HEALTH", "FAILOVER", "DETAILS"];

/// The number of candidates whose faults one row describes.
const MAX_FAULTS: usize = 3;

/// Writes the table. `summary` says which of the services are down.
pub(super) fn render(
    out: &mut String,
    services: &[ServiceInfo],
    summary: &ServicesSummary,
    painter: Painter,
) -> fmt::Result {
    let rows = with_header(HEADER, services.iter().map(|service| row(service, summary)));
    table(out, &rows, painter, |column, row| match (HEADER[column], row[column].as_str()) {
        ("HEALTH", UNKNOWN) | ("FAILOVER", NO_FAILOVER) => Some(Style::Warn),
        ("HEALTH", health) if health == Health::Passing.as_str() => Some(Style::Good),
        ("HEALTH", health) if !is_healthy_name(health) => Some(Style::Bad),
        _ => None,
    })
}

fn row(service: &ServiceInfo, summary: &ServicesSummary) -> [String; 6] {
    let ServiceInfo { lock, addresses, holder, health, successor, candidates, .. } = service;
    let mut details: Vec<String> =
        candidates.iter().filter_map(candidate_fault).take(MAX_FAULTS).collect();
    if details.is_empty() {
        details.extend(service.no_failover_reason.clone());
    }

    let health = if summary.down_locks().any(|down| down == lock) {
        Some("down")
    } else if holder.is_some() {
        Some(health.as_deref().unwrap_or(UNKNOWN))
    } else {
        None
    };

    [
        lock.clone(),
        or_dash(Some(addresses.join(",")).filter(|list| !list.is_empty())),
        or_dash(holder.as_ref()),
        or_dash(health),
        match (successor, service.failover_ms) {
            (Some(node), Some(ms)) => {
                format!("to {node} in {}", format_duration(Duration::from_millis(ms)))
            }
            (Some(node), None) => format!("to {node}"),
            (None, _) => NO_FAILOVER.to_owned(),
        },
        details.join("; "),
    ]
}
