//! Waits for the other voters of a new cluster, which the user sets up one machine at a time.

use core::time::Duration;
use ringrift_client::api::{MemberState, VotersResponse};
use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;
use std::thread::sleep;
use std::time::{Instant, SystemTime};

use super::layout::Layout;
use super::options::SetupOptions;
use super::summary::POLL_INTERVAL;
use super::{advice, service};
use crate::exit::Failure;
use crate::node_client::target::local;
use crate::terminal::print;

const TIMEOUT: Duration = Duration::from_secs(15);

/// A node that has just started needs a moment to hear from the voters that are running.
const FIRST_CONTACT: Duration = Duration::from_secs(1);

/// Returns those of `voters` for which the node is still waiting after the timeout. Returns none as
/// soon as all have responded, or the node has a voter set, or has exited since `started`.
pub(super) fn wait(
    layout: &Layout,
    voters: &[NodeId],
    started: SystemTime,
) -> Result<Vec<NodeId>, Failure> {
    let start = Instant::now();
    let mut is_announced = false;
    loop {
        let waited = start.elapsed();
        match fetch(layout, voters) {
            Ok(missing) if missing.is_empty() || waited >= TIMEOUT => return Ok(missing),
            Ok(missing) if waited >= FIRST_CONTACT && !is_announced => {
                let missing = format_list(&missing);
                print(&format!("Waiting up to {} s for {missing}.\n", TIMEOUT.as_secs()))?;
                is_announced = true;
            }
            Err(_) if waited >= TIMEOUT || service::error_since(started).is_some() => {
                return Ok(Vec::new());
            }
            _ => sleep(POLL_INTERVAL),
        }
    }
}

fn fetch(layout: &Layout, voters: &[NodeId]) -> Result<Vec<NodeId>, Failure> {
    let (_, response) = local(Some(&layout.config))?.read::<VotersResponse>("/voters")?;
    if response.waiting.is_none() {
        return Ok(Vec::new());
    }

    // The response omits a voter whose name does not resolve.
    let mut missing = voters.to_vec();
    for voter in &response.voters {
        if voter.state() == Some(MemberState::Alive) {
            missing.retain(|id| id.as_str() != voter.node_id);
        }
    }
    Ok(missing)
}

/// Tells the user how to continue on the `missing` voters.
pub(super) fn next_step(
    name: NodeId,
    missing: &[NodeId],
    options: &SetupOptions,
    layout: &Layout,
) -> String {
    // These options describe only this machine.
    let node = options.node.as_ref().map(|_| "NAME".to_owned());
    let shared_options = SetupOptions {
        node,
        address: None,
        proxy: None,
        non_voting: None,
        label: Vec::new(),
        ..options.clone()
    };
    let file = options.config.as_deref().unwrap_or(&layout.config);
    format!(
        "{name} is set up. The cluster starts once all its voters are running.\n\
         Next, run this on {}, with the same binary and file:\n\n    {}\n\n\
         If the cluster already exists, this machine cannot reach it: run `{} check --net`.\n",
        format_list(missing),
        advice::config_command(file, &shared_options, layout),
        layout.command()
    )
}
