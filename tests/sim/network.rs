//! The simulated network, which decides whether, when and how often each datagram arrives.
//!
//! Links are directed, so a pair of hosts may be connected in one direction only. Each datagram
//! draws its own delay, so datagrams can be reordered.

use ringrift_proto::rng::Rng;

use crate::options::{LinkQuality, Nanos, between, chance};

/// The set of working links. Numbers are host indices unless noted.
#[derive(Clone, Debug)]
pub(crate) enum Topology {
    /// All links work.
    Connected,
    /// A partition. The vector holds each host's group.
    Split(Vec<usize>),
    /// Only links to and from the hub work.
    Star(usize),
    /// Each host reaches only its neighbours in this order.
    Chain(Vec<usize>),
    /// Two halves joined by one host. The vector holds each host's half.
    Bridge(Vec<usize>, usize),
    /// In each pair, the first host is connected only to the second.
    OnlyThrough(Vec<(usize, usize)>),
    /// The host can send but not receive.
    Deaf(usize),
    /// The host can receive but not send.
    Mute(usize),
    /// These directed links are down.
    Links(Vec<(usize, usize)>),
}

impl Topology {
    /// Returns whether the link from `from` to `to` works.
    fn open(&self, from: usize, to: usize) -> bool {
        match self {
            Self::Connected => true,
            Self::Split(groups) => groups.get(from) == groups.get(to),
            Self::Star(hub) => from == *hub || to == *hub,
            Self::Chain(order) => {
                let position = |host| order.iter().position(|&other| other == host);
                match (position(from), position(to)) {
                    (Some(a), Some(b)) => a.abs_diff(b) == 1,
                    _ => true,
                }
            }
            Self::Bridge(halves, bridge) => {
                from == *bridge || to == *bridge || halves.get(from) == halves.get(to)
            }
            Self::OnlyThrough(pairs) => {
                pairs.iter().all(|&(host, through)| match (from == host, to == host) {
                    (true, _) => to == through,
                    (_, true) => from == through,
                    _ => true,
                })
            }
            Self::Deaf(host) => to != *host,
            Self::Mute(host) => from != *host,
            Self::Links(cut) => !cut.contains(&(from, to)),
        }
    }
}

/// A link that alternates between up and down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flap {
    pub(crate) from: usize,
    pub(crate) to: usize,
    /// The duration of each up or down phase.
    pub(crate) period: Nanos,
}

/// The fate of one datagram.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Delivery {
    /// Its delay, or `None` if it is lost.
    pub(crate) delay: Option<Nanos>,
    /// The delay of a duplicate, if there is one.
    pub(crate) duplicate_delay: Option<Nanos>,
    /// The first copy is corrupted.
    pub(crate) damaged: bool,
    /// It is delayed or lost because its stream has stalled.
    pub(crate) stalled: bool,
    /// It is lost because its stream is disconnected.
    pub(crate) disconnected: bool,
}

/// One direction of a TCP stream that replaces UDP. Delivery is in order, so a stall delays
/// everything behind it. After a disconnect, everything is lost until the stream reconnects.
#[derive(Clone, Copy, Debug, Default)]
struct StreamLink {
    last_arrival: Nanos,
    stalled_until: Nanos,
    /// Number of datagrams queued behind the current stall.
    queued: u32,
    broken_until: Nanos,
}

/// Maximum number of datagrams queued in a stream, as in the daemon's TCP transport.
const MAX_QUEUED: u32 = 16;

#[derive(Clone, Debug)]
pub(crate) struct Network {
    hosts: usize,
    /// The state of each link that uses a stream.
    streams: Vec<Option<StreamLink>>,
    longest_stall: Nanos,
    open: Vec<bool>,
    flaps: Vec<Flap>,
    /// Additional outbound loss of each host, in permille.
    egress_loss: Vec<u64>,
    /// Additional round-trip time of each host's links.
    congestion: Vec<Nanos>,
    quality: LinkQuality,
    healed: Vec<bool>,
    healed_quality: LinkQuality,
}

impl StreamLink {
    fn transmit(
        &mut self,
        rng: &mut Rng,
        now: Nanos,
        delay: Nanos,
        is_open: bool,
        longest_stall: Nanos,
    ) -> Delivery {
        if now < self.broken_until {
            return Delivery { disconnected: true, ..Delivery::default() };
        }
        // The stream disconnects in the middle of this datagram.
        if !is_open || chance(rng, 3) {
            self.broken_until = now + between(rng, longest_stall / 8, longest_stall / 2);
            *self = Self { broken_until: self.broken_until, ..Self::default() };
            return Delivery { disconnected: true, ..Delivery::default() };
        }
        if now >= self.stalled_until {
            self.queued = 0;
            if chance(rng, 3) {
                self.stalled_until = now + between(rng, longest_stall / 8, longest_stall);
            }
        }
        self.queued += 1;
        let is_stalled = self.stalled_until > now;
        if is_stalled && self.queued > MAX_QUEUED {
            return Delivery { stalled: true, ..Delivery::default() };
        }
        self.last_arrival = (now + delay).max(self.stalled_until).max(self.last_arrival + 1);
        Delivery {
            delay: Some(self.last_arrival - now),
            stalled: is_stalled,
            ..Delivery::default()
        }
    }
}

impl Network {
    /// Creates a fully connected network.
    pub(crate) fn new(hosts: usize, quality: LinkQuality) -> Self {
        Self {
            hosts,
            streams: vec![None; hosts * hosts],
            longest_stall: 0,
            open: vec![true; hosts * hosts],
            flaps: Vec::new(),
            egress_loss: vec![0; hosts],
            congestion: vec![0; hosts],
            quality,
            healed: vec![false; hosts],
            healed_quality: quality,
        }
    }

    /// Switches each pair of hosts to streams with probability `permille`.
    pub(crate) fn use_streams(&mut self, rng: &mut Rng, permille: u64, longest_stall: Nanos) {
        self.longest_stall = longest_stall;
        for host in 0..self.hosts {
            for other in 0..host {
                if chance(rng, permille) {
                    for link in [host * self.hosts + other, other * self.hosts + host] {
                        self.streams[link] = Some(StreamLink::default());
                    }
                }
            }
        }
    }

    pub(crate) fn set_topology(&mut self, topology: &Topology) {
        for from in 0..self.hosts {
            for to in 0..self.hosts {
                self.open[from * self.hosts + to] = topology.open(from, to);
            }
        }
    }

    /// Brings one directed link up or down.
    pub(crate) fn link(&mut self, from: usize, to: usize, open: bool) {
        self.open[from * self.hosts + to] = open;
    }

    /// Makes a link flap from now on.
    pub(crate) fn flap(&mut self, flap: Flap) {
        self.flaps.push(flap);
    }

    /// Drops `permille` of the datagrams that `host` sends from now on.
    pub(crate) fn set_egress_loss(&mut self, host: usize, permille: u64) {
        self.egress_loss[host] = permille;
    }

    /// Adds `round_trip` to the links of `host` from now on.
    pub(crate) fn set_congestion(&mut self, host: usize, round_trip: Nanos) {
        self.congestion[host] = round_trip;
    }

    pub(crate) const fn set_quality(&mut self, quality: LinkQuality) {
        self.quality = quality;
    }

    /// Stops all flapping.
    pub(crate) fn stop_flapping(&mut self) {
        self.flaps.clear();
    }

    /// Permanently heals the links among these hosts. Other links keep their state and quality.
    pub(crate) fn heal(&mut self, among: &[usize], healed_quality: LinkQuality) {
        self.healed_quality = healed_quality;
        for &host in among {
            self.healed[host] = true;
        }
        self.flaps.retain(|flap| !among.contains(&flap.from) || !among.contains(&flap.to));
        for &from in among {
            for &to in among {
                self.link(from, to, true);
            }
        }
    }

    /// Returns whether the link is permanently healed.
    pub(crate) fn is_healed(&self, from: usize, to: usize) -> bool {
        self.healed[from] && self.healed[to]
    }

    /// Returns whether the link is up at `now`.
    pub(crate) fn is_open(&self, now: Nanos, from: usize, to: usize) -> bool {
        self.open[from * self.hosts + to]
            && !self.flaps.iter().any(|flap| {
                flap.from == from && flap.to == to && (now / flap.period.max(1)) % 2 == 1
            })
    }

    /// Draws the fate of one datagram.
    pub(crate) fn transmit(
        &mut self,
        rng: &mut Rng,
        now: Nanos,
        from: usize,
        to: usize,
    ) -> Delivery {
        let is_healed = self.is_healed(from, to);
        let quality = if is_healed { self.healed_quality } else { self.quality };
        let is_open = self.is_open(now, from, to);
        if let Some(stream) = self.streams[from * self.hosts + to].as_mut().filter(|_| !is_healed) {
            let delay = between(rng, quality.delay_min, quality.delay_max);
            return stream.transmit(rng, now, delay, is_open, self.longest_stall);
        }
        if !is_open || chance(rng, quality.loss) {
            return Delivery::default();
        }
        if self.egress_loss[from] > 0 && chance(rng, self.egress_loss[from]) {
            return Delivery::default();
        }
        let delay = |rng: &mut Rng| {
            if chance(rng, quality.late) {
                between(rng, quality.delay_max, quality.late_max)
            } else {
                between(rng, quality.delay_min, quality.delay_max)
            }
        };
        let queueing = self.congestion[from].max(self.congestion[to]) / 2;
        Delivery {
            delay: Some(queueing + delay(rng)),
            duplicate_delay: chance(rng, quality.duplicate).then(|| queueing + delay(rng)),
            damaged: chance(rng, quality.corrupt),
            ..Delivery::default()
        }
    }
}
