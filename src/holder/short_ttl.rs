//! Warns if an explicit TTL cannot outlast the leader's lease, during which a lost leader is not
//! replaced and no lock is renewed.

use core::future::pending;
use core::time::Duration;
use ringrift_client::session::Config;
use ringrift_proto::locks::{ADDRESS_MARGIN, DEFAULT_GRACE};
use ringrift_proto::time::format_duration;
use serde::Deserialize;

use super::outcome::is_stderr_mailed;
use crate::node_client::{NodeUrl, get_with_timeout, parse};
use crate::telemetry::log_queue::write_with_timeout;

/// Any stall may raise the lease this far for a minute, which is no reason to change a TTL.
const MAX_TRANSIENT_LEASE: Duration = Duration::from_millis(2_800);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Status {
    lease_length: f64,
}

/// Asks the node for the lease once, and then idles. Poll this beside the work, which it must not
/// delay.
///
/// Cron mails any output, so the warning goes only to a terminal, to the journal, or to the log that
/// a service writes anyway.
pub(super) async fn warn(config: &Config) -> ! {
    if let Some(ttl) = config.ttl
        && (config.service.is_some() || !is_stderr_mailed())
        && let Some(lease) = fetch_lease(&config.node).await
        && lease > MAX_TRANSIENT_LEASE
        && ttl <= lease + stopping_time(config, ttl)
    {
        write_with_timeout(&format!(
            "warning: with a TTL of {}, {} cannot outlast the leader's lease of {}, so losing the \
             leader's machine interrupts it; raise or omit --ttl to avoid that\n",
            format_duration(ttl),
            config.name,
            format_duration(lease),
        ));
    }

    pending().await
}

/// Returns how long before the end of the TTL the work is interrupted.
fn stopping_time(config: &Config, ttl: Duration) -> Duration {
    match &config.service {
        Some(service) if !service.has_program && service.addresses.is_empty() => Duration::ZERO,
        Some(service) if !service.has_program => ADDRESS_MARGIN,
        _ => config.grace.unwrap_or(DEFAULT_GRACE.min(ttl / 4)),
    }
}

async fn fetch_lease(node: &str) -> Option<Duration> {
    let node = NodeUrl::parse(node).ok()?;
    let (_, body) = get_with_timeout(REQUEST_TIMEOUT, &node, "/status").await.ok()?;
    Duration::try_from_secs_f64(parse::<Status>(&body).ok()?.lease_length).ok()
}
