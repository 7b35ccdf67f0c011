//! What the probes have shown about one host. Ages are in rounds, where 0 is the current one.

use core::net::SocketAddr;
use std::collections::VecDeque;

use super::outage::Outage;
use super::{Answer, LASTING, RECENT, Reply};
use crate::latest::push_bounded;
use crate::time::Instant;

const NEVER: u32 = u32::MAX;

/// For this many rounds, a TCP connection shows that the first address works.
const TCP_VALIDITY: u32 = RECENT + 2;

/// For this many rounds, a valid datagram vouches for the echoes from its address. That is too short
/// for forged echoes to strand anybody.
const DATAGRAM_VALIDITY: u32 = LASTING - 2 * RECENT;

/// One address of a host.
#[derive(Clone, Debug)]
pub(super) struct Path {
    pub(super) address: SocketAddr,
    pub(super) is_tailscale: bool,
    /// The nonces of the unanswered probes, oldest first.
    pub(super) nonces: VecDeque<u64>,
    answer: Answer,
    answer_age: u32,
    echo_age: u32,
    /// The age of the last datagram from this address, over any transport.
    datagram_age: u32,
    outage: Outage,
}

impl Path {
    fn new(address: SocketAddr) -> Self {
        Self {
            address,
            is_tailscale: false,
            nonces: VecDeque::new(),
            answer: Answer::default(),
            answer_age: NEVER,
            echo_age: NEVER,
            datagram_age: NEVER,
            outage: Outage::default(),
        }
    }

    pub(super) fn on_reply(&mut self, nonce: u64, reply: Reply) {
        let Some(index) = self.nonces.iter().position(|&sent| sent == nonce) else { return };
        match reply {
            // Anybody on the path can forge an echo, so it must not use up the nonce.
            Reply::Echo => self.echo_age = 0,
            Reply::Answer(answer) => {
                self.nonces.drain(..=index);
                self.answer = answer;
                self.answer_age = 0;
            }
        }
    }

    pub(super) fn on_probe_sent(&mut self, nonce: u64) {
        push_bounded(&mut self.nonces, RECENT as usize, nonce);
    }

    /// Returns whether an answer has arrived in this round or the previous one.
    pub(super) const fn is_answering(&self) -> bool {
        self.answer_age <= 1
    }

    /// Returns whether the host has stopped recognizing this node's source address, or never did.
    pub(super) const fn only_echoes(&self) -> bool {
        self.echo_age < RECENT && self.echo_age.saturating_add(1) < self.answer_age
    }

    pub(super) const fn takes_copies(&self) -> bool {
        self.answer.is_authentic && self.answer_age < LASTING && !self.only_echoes()
    }

    /// Several interruptions in a row are routine for Tailscale, but not for a path that a short
    /// lease relies on.
    pub(super) const fn is_down(&self) -> bool {
        if self.is_tailscale { self.outage.is_lasting() } else { self.outage.is_unreliable() }
    }

    const fn bypasses_tailscale(&self) -> bool {
        self.answer.is_authentic
            && !self.is_tailscale
            && !self.answer.came_over_tailscale
            && !self.is_down()
    }
}

/// Another host that has an address list, or a voter without one.
#[derive(Clone, Debug)]
pub(super) struct Host {
    /// In the order of the list.
    pub(super) paths: Vec<Path>,
    /// The age of the last TCP connection to its first address.
    pub(super) tcp_age: u32,
    pub(super) stranded_since: Option<Instant>,
}

impl Host {
    pub(super) fn new(addresses: &[SocketAddr]) -> Self {
        let paths = addresses.iter().copied().map(Path::new).collect();
        Self { paths, tcp_age: NEVER, stranded_since: None }
    }

    pub(super) fn on_datagram(&mut self, from: SocketAddr) {
        if let Some(path) = self.paths.iter_mut().find(|path| path.address == from) {
            path.datagram_age = 0;
        }
    }

    fn is_alive(&self) -> bool {
        self.answer(RECENT).is_some() || self.paths.iter().any(|path| path.datagram_age < RECENT)
    }

    /// Returns the latest answer on any path, if it is younger than `max_age`.
    pub(super) fn answer(&self, max_age: u32) -> Option<Answer> {
        let latest = self.paths.iter().min_by_key(|path| path.answer_age)?;
        (latest.answer_age < max_age).then_some(latest.answer)
    }

    /// Returns whether the host only echoes probes, because it has no list for this node.
    fn is_unknown(&self) -> bool {
        self.answer(RECENT).is_none() && self.paths.iter().any(Path::only_echoes)
    }

    pub(super) const fn is_reached_over_tcp(&self) -> bool {
        self.tcp_age < TCP_VALIDITY
    }

    /// Returns whether the host connects to this node's first address.
    pub(super) fn connects_over_tcp(&self) -> bool {
        self.answer(RECENT).is_some_and(|answer| answer.reaches_you_over_tcp)
    }

    /// Returns the first address if the host answers, but not there.
    pub(super) fn address_to_connect(&self) -> Option<SocketAddr> {
        let first = self.paths.first()?;
        (first.answer_age >= RECENT && self.answer(RECENT).is_some()).then_some(first.address)
    }

    /// Returns whether Tailscale has connected this node with the host within `max_age`.
    pub(super) fn is_on_tailnet(&self, max_age: u32) -> bool {
        if self.is_reached_over_tcp() && self.paths.first().is_some_and(|path| path.is_tailscale) {
            return true;
        }

        let mut paths = self.paths.iter().filter(|path| path.is_tailscale);
        if self.is_unknown() {
            paths.any(|path| path.echo_age < max_age && path.datagram_age < DATAGRAM_VALIDITY)
        } else {
            paths.any(|path| path.answer_age < max_age && path.answer.came_over_tailscale)
        }
    }

    /// Returns whether the host cannot answer, but echoes probes at its Tailscale address.
    pub(super) fn echoes_on_tailnet(&self) -> bool {
        self.is_unknown() && self.paths.iter().any(|path| path.is_tailscale && path.only_echoes())
    }

    pub(super) fn has_second_path(&self) -> bool {
        self.paths.iter().any(Path::bypasses_tailscale)
    }

    /// Judges the paths by the round that has just ended.
    pub(super) fn end_round(&mut self, now: Instant) {
        let is_stranded = self.answer(LASTING).is_some_and(|answer| answer.is_stranded);
        self.stranded_since = is_stranded.then(|| self.stranded_since.unwrap_or(now));

        if self.is_unknown() {
            for path in &mut self.paths {
                path.answer.is_authentic = false;
                path.outage = Outage::default();
            }
        } else if self.is_alive() {
            // The paths of a lost host keep their state, so that its loss leaves the lease short.
            // A connection from the host excuses only Tailscale, which userspace mode may be unable to
            // dial. It must not hide a first address that is mistyped beyond Tailscale's range.
            let starts_with_tailscale = self.paths.first().is_some_and(|path| path.is_tailscale);
            let has_tcp =
                self.is_reached_over_tcp() || (starts_with_tailscale && self.connects_over_tcp());
            for (index, path) in self.paths.iter_mut().enumerate() {
                path.outage.record(path.answer_age == 0 || (index == 0 && has_tcp));
            }
        }
    }

    pub(super) fn begin_round(&mut self) {
        self.tcp_age = self.tcp_age.saturating_add(1);
        for path in &mut self.paths {
            path.answer_age = path.answer_age.saturating_add(1);
            path.echo_age = path.echo_age.saturating_add(1);
            path.datagram_age = path.datagram_age.saturating_add(1);
        }
    }
}
