//! Polls nodes in turn for leadership claims.
//!
//! One thread sends all requests over keep-alive connections, so a round of five takes a few tenths
//! of a millisecond. That, plus the interval between rounds, is the resolution of the measurements.

use core::time::Duration;
use std::thread;
use std::time::Instant;

use support::WAIT_TIMEOUT;
use support::http::Client;
use support::lab::Lab;

/// A 200 response to `GET /leader`.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// When the response was read.
    pub at: Instant,
    /// The remaining lease, rounded down to a millisecond.
    pub left: Duration,
}

/// Connections to the polled nodes.
pub struct Sampler<'a> {
    lab: &'a Lab,
    nodes: Vec<usize>,
    clients: Vec<Option<Client>>,
}

impl<'a> Sampler<'a> {
    /// Creates a sampler, and connects to the nodes that are already listening.
    pub fn new(lab: &'a Lab, nodes: Vec<usize>) -> Self {
        let clients = nodes.iter().map(|&node| connect(lab, node)).collect();
        Self { lab, nodes, clients }
    }

    /// Polls one node, and returns its claim if it is the leader.
    pub fn poll(&mut self, node: usize) -> Option<Claim> {
        let index = self.nodes.iter().position(|&polled| polled == node)?;
        self.poll_at(index)
    }

    /// Stops polling `node`.
    pub fn forget(&mut self, node: usize) {
        if let Some(index) = self.nodes.iter().position(|&polled| polled == node) {
            self.nodes.remove(index);
            self.clients.remove(index);
        }
    }

    /// Polls until any node claims leadership.
    ///
    /// # Panics
    /// Panics if no node does so in time.
    pub fn poll_until_first_claim(&mut self, interval: Duration) -> Claim {
        let started_at = Instant::now();
        loop {
            if let Some(claim) = self.round() {
                return claim;
            }
            assert!(started_at.elapsed() < WAIT_TIMEOUT, "no leader after {WAIT_TIMEOUT:?}");
            thread::sleep(interval);
        }
    }

    /// Polls each node once, stopping at the first claim.
    pub fn round(&mut self) -> Option<Claim> {
        (0..self.nodes.len()).find_map(|index| self.poll_at(index))
    }

    fn poll_at(&mut self, index: usize) -> Option<Claim> {
        let node = self.nodes[index];
        let client = &mut self.clients[index];
        if client.is_none() {
            *client = connect(self.lab, node);
        }
        let Ok(response) = client.as_mut()?.request("GET", "/leader", || true) else {
            *client = None;
            return None;
        };
        let left = response.header("x-lease-remaining-ms").and_then(|text| text.parse().ok());
        let left = Duration::from_millis(left.unwrap_or(0));
        (response.status == 200).then(|| Claim { at: Instant::now(), left })
    }
}

fn connect(lab: &Lab, node: usize) -> Option<Client> {
    lab.enter(node);
    Client::connect(lab.http(node)).ok()
}
