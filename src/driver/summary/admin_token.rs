//! Finds the voters that refuse this voter's admin token.
//!
//! Nodes cannot compare digests of their tokens, because any member could then test guesses against
//! one. A voter with a token instead sends the others a command that does nothing.

use arc_swap::ArcSwap;
use core::time::Duration;
use ringrift_proto::node::Status;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::sleep;

use super::{followers, is_voter};
use crate::peer::Peers;
use crate::state::NodeInfo;

const INTERVAL: Duration = Duration::from_secs(5);

/// A voter also refuses a process that it has not heard of yet, so one refusal proves nothing.
const MIN_REFUSALS: u32 = 2;

/// What is known of one process of another voter. Its token cannot change while it runs.
#[derive(Default)]
struct Verdict {
    process: Option<u64>,
    has_accepted: bool,
    refusals: u32,
}

/// Keeps [`SummaryFeed::token_refused_by`](crate::state::summary::SummaryFeed) up to date.
pub(super) async fn watch(status: Arc<ArcSwap<Status>>, info: Arc<NodeInfo>, peers: Arc<Peers>) {
    let mut verdicts: BTreeMap<NodeId, Verdict> = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        let status = status.load_full();
        let others = if is_voter(&status) { followers(&status, status.node) } else { Vec::new() };
        verdicts.retain(|voter, _| others.contains(voter));

        for voter in others {
            let process = status.member(voter).and_then(|member| member.nonce);
            let verdict = verdicts.entry(voter).or_default();
            if verdict.process != process {
                *verdict = Verdict { process, ..Verdict::default() };
            }
            if verdict.has_accepted {
                continue;
            }

            match peers.accepts_commands(voter).await {
                Some(true) => *verdict = Verdict { process, has_accepted: true, refusals: 0 },
                Some(false) => verdict.refusals = verdict.refusals.saturating_add(1),
                None => {}
            }
        }

        let refusing = verdicts.iter().filter(|(_, verdict)| verdict.refusals >= MIN_REFUSALS);
        let names = refusing.map(|(voter, _)| voter.to_string()).collect();
        info.summary.token_refused_by.store(Arc::new(names));
    }
}
