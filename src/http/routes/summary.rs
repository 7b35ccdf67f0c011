//! `GET /summary`: what this node tells the others about the work.
//!
//! With `?wait=10s&after=VERSION`, the request is a long poll. It is answered as soon as the version
//! differs, or else with a short confirmation once the wait is over.

use core::time::Duration;
use hyper::{StatusCode, Uri};
use ringrift_client::api::ServiceInfo;
use ringrift_client::api::summary::Summary;
use tokio::time::timeout;

use super::leader_wait::LongPoll;
use super::query;
use crate::http::context::{RequestContext, seconds};
use crate::http::response::HttpResponse;
use crate::http::server::connections::ConnectionSlot;
use crate::http::server::state::Server;
use crate::state::services::describe_all;
use crate::state::summary::{PollResponse, SummaryResponse, Topic};

/// Stays below `Limits::exchange`, after which the connection is closed.
const MAX_WAIT: Duration = Duration::from_secs(20);

/// Bounds the connections that long polls keep open. Further clients are answered immediately, so
/// they fall back to polling.
pub(in crate::http) const MAX_WAITERS: usize = 256;

impl Server {
    /// Serves `GET /summary` on the connection that occupies `slot`.
    pub(in crate::http) async fn summary(
        &self,
        uri: &Uri,
        slot: &ConnectionSlot,
    ) -> Result<HttpResponse, HttpResponse> {
        let only_faults = query::values(uri.query(), "only").any(|value| value == Topic::FAULTS);
        let topic = if only_faults { Topic::Faults } else { Topic::Summary };
        let poll = LongPoll::parse(uri.query())?;
        let known = poll.and_then(|poll| poll.after);

        let feed = &self.shared.info.summary;
        let may_wait = feed.waiters(topic) < MAX_WAITERS;
        if may_wait
            && let Some(poll) = poll
            && let Some(known) = known
        {
            // A long poll may be evicted, unlike a request that is being served.
            slot.set_idle();
            let _ = timeout(poll.duration.min(MAX_WAIT), feed.changed(topic, known)).await;
            slot.set_busy();
        }

        let body = self.with_context(|context| response(context, topic, known));
        let response = HttpResponse::json(StatusCode::OK, &body);
        Ok(if may_wait { response } else { response.closing() })
    }
}

/// Builds the response for a client that has the version `known` of `topic`.
fn response(context: &RequestContext<'_>, topic: Topic, known: Option<u64>) -> PollResponse {
    let response = match topic {
        Topic::Summary => SummaryResponse {
            faults: context.info.local_faults(context.view.status),
            summary: current(context),
            ..SummaryResponse::default()
        },
        Topic::Faults => context.info.local_report(context.view.status),
    };

    let version = Some(response.version(topic));
    if version == known {
        let age_seconds = response.summary.map_or(0.0, |summary| summary.age_seconds);
        return PollResponse::Unchanged { age_seconds };
    }
    PollResponse::Changed(Box::new(SummaryResponse { version, ..response }))
}

/// Returns the leader's summary with its current age, if this node has a recent one.
pub(super) fn current(context: &RequestContext<'_>) -> Option<Summary> {
    let latest = context.info.summary.load();
    let (summary, age) = latest.get(context.view.leader, context.view.now)?;
    Some(Summary { age_seconds: seconds(age), ..summary.clone() })
}

/// Returns the services for the metrics: all of them on the leader, and elsewhere those that the summary
/// lists. One that is down has no health, whatever its holder reports, and is included even without a
/// client.
pub(super) fn services(context: &RequestContext<'_>) -> Vec<ServiceInfo> {
    let summary = current(context).and_then(|summary| summary.table).unwrap_or_default().services;
    let mut services = describe_all(context).unwrap_or_else(|| summary.listed.clone());

    for lock in summary.down_locks() {
        if let Some(service) = services.iter_mut().find(|service| service.lock == *lock) {
            service.health = None;
        } else {
            services.push(ServiceInfo { lock: lock.clone(), ..ServiceInfo::default() });
        }
    }
    services
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixtures::{context_at, info_of};
    use crate::state::summary::LatestSummary;
    use crate::telemetry::fixtures::{self, NOW};
    use ringrift_client::api::summary::TableSummary;

    #[test]
    fn service_that_is_down_has_no_health_in_the_metrics() {
        let mut table = TableSummary::default();
        for lock in ["up", "unclaimed"] {
            let service = ServiceInfo {
                lock: lock.to_owned(),
                health: Some("passing".to_owned()),
                ..ServiceInfo::default()
            };
            table.services.listed.push(service);
        }
        table.services.down.first = vec!["unclaimed".to_owned(), "gone".to_owned()];

        let status = fixtures::follower();
        let info = info_of(&status);
        let leader_id = status.leader_at(NOW).unwrap().to_string();
        let summary = Summary { leader_id, table: Some(table), ..Summary::default() };
        info.summary.store(LatestSummary { summary: Some((summary, NOW)), ..Default::default() });

        let services = services(&context_at(&status, &info, NOW));
        let healths =
            Vec::from_iter(services.iter().map(|info| (&*info.lock, info.health.as_deref())));
        assert_eq!(healths, [("up", Some("passing")), ("unclaimed", None), ("gone", None)]);
    }
}
