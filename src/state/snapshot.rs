//! The state of the node at one instant.

use core::net::SocketAddr;
use ringrift_wire::NodeId;
use std::time::SystemTime;

use super::{HostUsage, NodeInfo};
use crate::config::FileState;
use crate::telemetry::View;

/// The protocol's status, the process's state and the host's usage at one instant.
#[derive(Clone, Copy, Debug)]
pub struct Snapshot<'a> {
    pub(crate) view: View<'a>,
    /// The wall-clock time, used only for display.
    pub(crate) wall: SystemTime,
    pub(crate) info: &'a NodeInfo,
    pub(crate) usage: HostUsage,
}

impl<'a> Snapshot<'a> {
    /// Creates a snapshot of a simulated node, which has neither a host nor a wall clock.
    #[must_use]
    pub fn simulated(view: View<'a>, info: &'a NodeInfo) -> Self {
        Self { view, wall: SystemTime::UNIX_EPOCH, info, usage: HostUsage::default() }
    }

    /// Returns the IDs of the keys in the key file, or none if it is unusable.
    pub(crate) fn keys_in_file(&self) -> Vec<String> {
        match self.usage.pending_keys {
            Some(ids) => ids.iter().flatten().map(ToString::to_string).collect(),
            None if self.usage.file == FileState::InvalidKeyFile => Vec::new(),
            // A reload since the last sample has read the file more recently.
            None => self.info.keys.load().public.keys.clone(),
        }
    }

    /// Returns a node's gossip address, or `None` until its host name is resolved.
    pub(crate) fn gossip_address(&self, id: NodeId) -> Option<SocketAddr> {
        if id == self.view.status.node {
            return Some(self.info.address.get());
        }
        self.view.status.listed_address(id)
    }
}
