//! The lock table's part in a rescue: fetches the newest table of the surviving voters.
//!
//! This preserves as many grants and runs as possible, but proves nothing. The lost voters may have
//! committed more, so a quarantine follows in any case (rule 4 of [`crate::locks`]).

use core::time::Duration;
use ringrift_wire::{NodeId, ReplicaStatus, TableSync, TableVersion, Transfer};
use std::collections::BTreeMap;

use super::fetch::{Fetch, Retry};
use super::replica::Replica;
use crate::time::Instant;

/// The term in a rescuer's queries, which their replies echo. No leader has this term, so none can
/// mistake a delayed reply for a current one.
const NO_TERM: u64 = 0;

/// How long the rescue waits for a survivor without progress.
const SURVIVOR_TIMEOUT: Duration = Duration::from_secs(5);

/// Fetches the newest table of the surviving voters into this node's replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RescueFetch {
    /// The version of each survivor's table, once it has reported it.
    survivors: BTreeMap<NodeId, Option<TableVersion>>,
    query_retry: Retry,
    fetch: Fetch,
    gives_up_at: Instant,
}

impl RescueFetch {
    #[must_use]
    pub fn new(now: Instant, survivors: &[NodeId]) -> Self {
        Self {
            survivors: survivors.iter().map(|&id| (id, None)).collect(),
            query_retry: Retry::default(),
            fetch: Fetch::default(),
            gives_up_at: now + SURVIVOR_TIMEOUT,
        }
    }

    /// Returns the survivors whose table `replica` may lack.
    pub fn unread(&self, replica: &Replica) -> impl Iterator<Item = NodeId> {
        let own_version = replica.version();
        let unread = self
            .survivors
            .iter()
            .filter(move |(_, version)| version.is_none_or(|version| version > own_version));
        unread.map(|(&id, _)| id)
    }

    /// Returns whether every survivor's table has been read or given up.
    #[must_use]
    pub fn is_finished(&self, now: Instant, replica: &Replica) -> bool {
        now >= self.gives_up_at || self.unread(replica).next().is_none()
    }

    /// Returns when [`RescueFetch::poll`] has something to retransmit.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let is_querying = self.survivors.values().any(Option::is_none);
        let query_at = is_querying.then_some(self.query_retry.due_at);
        query_at.into_iter().chain(self.fetch.next_deadline()).min()
    }

    pub fn on_status(&mut self, from: NodeId, status: ReplicaStatus) {
        if let Some(version) = self.survivors.get_mut(&from).filter(|_| status.term == NO_TERM) {
            *version = Some(status.position.version);
        }
    }

    /// Applies a part of a survivor's table.
    pub fn on_transfer(&mut self, now: Instant, transfer: &Transfer, replica: &mut Replica) {
        // This node may have missed elections, so the table's term can be above its own.
        let max_term = self.survivors.values().flatten().map(|version| version.term).max();
        let position_before = replica.position();
        self.fetch.on_transfer(now, max_term.unwrap_or(NO_TERM), transfer, replica);
        if replica.position() > position_before {
            self.gives_up_at = now + SURVIVOR_TIMEOUT;
        }
    }

    /// Returns the messages to send.
    pub fn poll(&mut self, now: Instant, replica: &Replica) -> Vec<(NodeId, TableSync)> {
        if let Some(source) = self.fetch.take_stalled(now) {
            self.survivors.insert(source, None);
        }

        let mut messages = Vec::new();
        if self.query_retry.fire(now) {
            let unknown = self.survivors.iter().filter(|(_, version)| version.is_none());
            messages.extend(unknown.map(|(&id, _)| (id, TableSync::Query { term: NO_TERM })));
        }

        let newest = self.survivors.iter().max_by_key(|(_, version)| **version);
        match newest.filter(|(_, version)| **version > Some(replica.version())) {
            Some((&source, _)) => {
                let request = self.fetch.poll(now, NO_TERM, source, replica);
                messages.extend(request.map(|request| (source, request)));
            }
            None => self.fetch.finish(),
        }

        messages
    }
}
