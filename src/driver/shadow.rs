//! Shadow mode: compares this node with the Python orchestrator that it is to replace, while both are
//! running.
//!
//! The orchestrator is polled once per second, on a dedicated thread that shares only the
//! published status with the event loop.
//!
//! Shadow nodes never lead, so a cluster of them has no leader. A shadow without a leader therefore
//! agrees with any orchestrator's leader that it can reach.
//!
//! A single orchestrator cannot detect a split brain, so the shadow also polls the orchestrators of all voters,
//! at a lower rate.

use arc_swap::ArcSwap;
use core::time::Duration;
use ringrift_proto::node::Status;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::thread;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::peer::endpoint::Endpoint;
use crate::state::shadow::{Shadow, ShadowField};
use crate::system::clock::{Clock as _, SystemClock};
use crate::telemetry::metrics::SHADOW_FIELDS;
use crate::telemetry::{Metrics, View};

const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

/// How often the orchestrators' leaders are counted.
const LEADER_COUNT_INTERVAL: Duration = Duration::from_secs(10);

/// Spawns the comparison thread, which runs until the process exits. Returns a handle to the latest
/// results.
///
/// # Errors
/// Fails if the thread or its runtime cannot be created.
pub fn spawn(
    endpoints: Vec<Endpoint>,
    status: Arc<ArcSwap<Status>>,
    metrics: Arc<Metrics>,
) -> io::Result<Arc<ArcSwap<Shadow>>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let url = endpoints.first().map(|endpoint| endpoint.url.clone()).unwrap_or_default();
    let results = Arc::new(ArcSwap::from_pointee(Shadow { url, ..Shadow::default() }));

    let shadow = Arc::clone(&results);
    thread::Builder::new().name("shadow".to_owned()).spawn(move || {
        // Both loops share one thread, so their updates of the results cannot race.
        runtime.block_on(async {
            tokio::join!(
                compare_loop(&endpoints, &status, &metrics, &shadow),
                count_leaders_loop(&endpoints, &shadow)
            )
        });
    })?;
    Ok(results)
}

async fn compare_loop(
    endpoints: &[Endpoint],
    status: &ArcSwap<Status>,
    metrics: &Metrics,
    shadow: &ArcSwap<Shadow>,
) {
    let Some(endpoint) = endpoints.first() else { return };
    loop {
        let requested_at = SystemClock.now();
        let response = fetch_status(endpoint).await;

        let previous = shadow.load_full();
        let mut next = Shadow::clone(&previous);
        match response {
            Ok(theirs) => {
                next.error = None;
                next.compared_at = Some(requested_at);
                let status = status.load();
                next.fields = compare(
                    &View::new(&status, SystemClock.now()),
                    &theirs,
                    &previous,
                    requested_at,
                );

                for (gauge, field) in metrics.totals.shadow_disagrees.iter().zip(&next.fields) {
                    gauge.set(field.differs_since.is_some().into());
                }
                metrics.totals.shadow_succeeded_at.set(SystemClock.unix().as_secs());
                log_changes(&previous, &next);
            }
            Err(why) => {
                if previous.error.is_none() {
                    info!(url = endpoint.url, why, "the orchestrator is not responding");
                }
                metrics.totals.shadow_failures.add(1);
                next.error = Some(why);
            }
        }
        shadow.store(Arc::new(next));

        sleep(COMPARE_INTERVAL).await;
    }
}

async fn fetch_status(endpoint: &Endpoint) -> Result<Value, String> {
    let body = endpoint.status().await?;
    match serde_json::from_slice::<Value>(&body) {
        Ok(status) if status.is_object() => Ok(status),
        _ => Err("its /status response is not a JSON object".to_owned()),
    }
}

/// Periodically polls all orchestrators concurrently, and records which of them claim to be the
/// leader.
async fn count_leaders_loop(endpoints: &[Endpoint], shadow: &ArcSwap<Shadow>) {
    loop {
        let mut requests = JoinSet::new();
        for endpoint in endpoints {
            let endpoint = endpoint.clone();
            requests.spawn(async move {
                let body = endpoint.status().await.ok()?;
                claimed_leader(&serde_json::from_slice(&body).ok()?)
            });
        }
        let leaders: BTreeSet<NodeId> = requests.join_all().await.into_iter().flatten().collect();

        let mut next = Shadow::clone(&shadow.load());
        if leaders.len() > 1 && !next.leaders.iter().eq(&leaders) {
            let names: Vec<&str> = leaders.iter().map(NodeId::as_str).collect();
            warn!(leaders = names.join(", "), "the Python cluster has more than one leader");
        }
        next.leaders = leaders.into_iter().collect();
        shadow.store(Arc::new(next));

        sleep(LEADER_COUNT_INTERVAL).await;
    }
}

/// Returns the name of an orchestrator if its status claims leadership.
fn claimed_leader(status: &Value) -> Option<NodeId> {
    let is_leader = status["is_leader"] == true || status["role"] == "leader";
    if !is_leader {
        return None;
    }
    status["node_id"].as_str()?.parse().ok()
}

/// Logs each field that has started or stopped differing.
fn log_changes(previous: &Shadow, next: &Shadow) {
    for field in &next.fields {
        let did_differ = previous
            .fields
            .iter()
            .any(|earlier| earlier.name == field.name && earlier.differs_since.is_some());
        let ShadowField { name, ours, theirs, .. } = field;
        match (did_differ, field.differs_since.is_some()) {
            (false, true) => {
                info!(field = name, %ours, %theirs, "disagrees with the orchestrator");
            }
            (true, false) => info!(field = name, %ours, %theirs, "agrees with the orchestrator"),
            _ => {}
        }
    }
}

/// Compares each field, in the order of [`SHADOW_FIELDS`]. A field that the orchestrator omits
/// counts as agreeing.
fn compare(
    ours: &View<'_>,
    theirs: &Value,
    previous: &Shadow,
    requested_at: Instant,
) -> Vec<ShadowField> {
    let [leader, peers, voters] = SHADOW_FIELDS;
    let our_leader = ours.leader.map_or(Value::Null, |id| json!(id.as_str()));
    let our_peers = ours.peers.reachable();
    let comparisons = [
        (leader, our_leader, leaders_differ(ours, theirs.get(leader))),
        (peers, json!(our_peers), counts_differ(our_peers, theirs.get(peers))),
        (voters, json!(ours.voters_alive), counts_differ(ours.voters_alive, theirs.get(voters))),
    ];

    let mut fields = Vec::new();
    for (name, ours, differs) in comparisons {
        let earlier = previous.fields.iter().find(|field| field.name == name);
        let since = earlier.and_then(|field| field.differs_since).unwrap_or(requested_at);
        let theirs = theirs.get(name).cloned().unwrap_or(Value::Null);
        fields.push(ShadowField { name, ours, theirs, differs_since: differs.then_some(since) });
    }
    fields
}

fn counts_differ(ours: usize, theirs: Option<&Value>) -> bool {
    theirs.and_then(Value::as_u64).is_some_and(|count| count != ours as u64)
}

fn leaders_differ(ours: &View<'_>, theirs: Option<&Value>) -> bool {
    let theirs = match theirs {
        // The field is missing.
        None => return false,
        Some(Value::Null) => return ours.leader.is_some(),
        // The orchestrator reports an empty name between two leaders.
        Some(Value::String(name)) if name.is_empty() => return ours.leader.is_some(),
        Some(theirs) => theirs.as_str().and_then(|name| name.parse::<NodeId>().ok()),
    };

    match (ours.leader, theirs) {
        (_, None) => true,
        (Some(ours), Some(theirs)) => ours != theirs,
        (None, Some(theirs)) => !ours.is_reachable(theirs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures::{self, NOW, VOTERS};

    /// Returns the names of the fields that differ.
    fn differing(status: &Status, theirs: &Value) -> Vec<&'static str> {
        let fields = compare(&View::new(status, NOW), theirs, &Shadow::default(), NOW);
        fields
            .iter()
            .filter(|field| field.differs_since.is_some())
            .map(|field| field.name)
            .collect()
    }

    #[test]
    fn compares_each_field() {
        let status = fixtures::follower();
        let matching = json!({ "leader_id": VOTERS[0], "alive_peers": 4, "voters_alive": 5 });
        assert_eq!(differing(&status, &matching), [""; 0]);
        let mismatching = json!({ "leader_id": VOTERS[1], "alive_peers": 3, "voters_alive": 4 });
        assert_eq!(differing(&status, &mismatching), SHADOW_FIELDS);
        for no_leader in [json!(null), json!("")] {
            assert_eq!(differing(&status, &json!({ "leader_id": no_leader })), ["leader_id"]);
        }
        assert_eq!(differing(&status, &json!({})), [""; 0], "missing fields agree");
    }

    #[test]
    fn leaderless_shadow_accepts_reachable_leader() {
        let status = fixtures::no_leader();
        let leader = |name: &str| json!({ "leader_id": name });
        assert_eq!(differing(&status, &leader(VOTERS[3])), [""; 0]);
        assert_eq!(differing(&status, &leader(VOTERS[0])), ["leader_id"], "their leader is dead");
        assert_eq!(differing(&status, &leader("unknown")), ["leader_id"]);
        for no_leader in [json!(null), json!("")] {
            assert_eq!(differing(&status, &json!({ "leader_id": no_leader })), [""; 0]);
        }
    }

    #[test]
    fn disagreement_keeps_its_start_time() {
        let (status, theirs) = (fixtures::follower(), json!({ "alive_peers": 1 }));
        let view = View::new(&status, NOW);
        let first = Shadow {
            fields: compare(&view, &theirs, &Shadow::default(), NOW),
            ..Shadow::default()
        };
        let later = NOW + Duration::from_secs(9);
        assert_eq!(compare(&view, &theirs, &first, later)[1].differs_since, Some(NOW));
        let matching = json!({ "alive_peers": 4 });
        assert_eq!(compare(&view, &matching, &first, later)[1].differs_since, None);
    }
}
