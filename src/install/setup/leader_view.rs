//! Asks the leader which nodes it counts as standbys.
//!
//! Each node derives its list of standbys from its own configuration file, but only the leader
//! promotes them. A new machine is often installed with a newer file than the leader's.

use core::time::Duration;
use ringrift_client::api::{MemberState, MembersResponse, StatusResponse, VotersResponse};
use serde::de::DeserializeOwned;
use std::sync::Arc;

use super::layout::Layout;
use super::proxy;
use crate::config::Address;
use crate::config::local::LocalNode;
use crate::node_client::{NodeUrl, block_on, get_with_timeout, parse};

/// Short, because `setup` can do without the answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How the leader regards a node that is a standby by the local file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The leader may promote it, or has just done so.
    Standby,
    /// Only `voters add` or `voters replace` can promote it.
    Observer,
    /// The leader has not heard from it yet.
    Undiscovered,
}

pub(super) struct LeaderView {
    members: MembersResponse,
    voters: VotersResponse,
}

impl LeaderView {
    /// Queries the leader that is named in the local node's `status`. Returns `None` if that is the
    /// local node, or if this machine cannot read its API.
    pub(super) fn fetch(layout: &Layout, status: &StatusResponse) -> Option<Self> {
        let leader = status.all_peers.get(status.leader_id.as_ref()?)?;
        let host = match leader.host.parse() {
            Ok(ip) => Address::Ip(ip),
            Err(_) => Address::Name(leader.host.clone()),
        };
        let proxy = match LocalNode::load(&layout.config) {
            Ok(Some(LocalNode { proxy: Some(url), .. })) => proxy::parse(&url).ok(),
            _ => None,
        };
        let url = NodeUrl::parse(&host.with_port(leader.port)).ok()?.through(proxy.map(Arc::new));

        // In this order, a member that joins in between is not mistaken for an observer.
        let members = read(&url, "/members")?;
        let voters = read(&url, "/voters")?;
        Some(Self { members, voters })
    }

    pub(super) fn standing(&self, name: &str) -> Standing {
        let is_voter = self.voters.voters.iter().any(|voter| voter.node_id == name);
        if is_voter || self.voters.standbys.iter().any(|standby| standby.node_id == name) {
            return Standing::Standby;
        }

        let member = self.members.members.iter().find(|member| member.node_id == name);
        if member.is_some_and(|member| member.state() == Some(MemberState::Alive)) {
            Standing::Observer
        } else {
            Standing::Undiscovered
        }
    }
}

fn read<T: DeserializeOwned>(url: &NodeUrl, path: &str) -> Option<T> {
    let (status, body) = block_on(get_with_timeout(TIMEOUT, url, path)).ok()?.ok()?;
    if status.is_success() { parse(&body).ok() } else { None }
}
