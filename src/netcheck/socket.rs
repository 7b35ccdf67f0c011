//! The probe socket of a network check. It echoes the probes of other checks, and `GET /check`
//! reports which ones arrived.
//!
//! Invariants:
//! 1. A reply has the same length as its probe and goes to the probe's source, so it cannot amplify
//!    traffic.
//! 2. State about unauthenticated peers is limited to [`MAX_PEERS`] entries of [`MAX_PROBES`]
//!    probes each.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use ringrift_wire::{MAX_DATAGRAM, NodeId};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::Semaphore;

use crate::config::Config;
use crate::net::check::Datagram;
use crate::net::udp::Families;
use crate::system::clock::{Clock as _, SystemClock};

/// The maximum number of remote checks whose probes are recorded.
const MAX_PEERS: usize = 256;

/// The maximum number of probes recorded per remote check.
const MAX_PROBES: usize = 256;

/// The maximum number of concurrent HTTP connections.
const MAX_CONNECTIONS: usize = 64;

const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// A record of the probes that were sent and received.
#[derive(Debug, Default)]
pub(super) struct ProbeLog {
    /// Our own probes by nonce and sequence number, with the send time and, once answered, the
    /// round-trip time.
    sent: BTreeMap<(u64, u16), (Instant, Option<Duration>)>,
    /// The sequence numbers of the probes received from other checks, by nonce.
    received: BTreeMap<u64, BTreeSet<u16>>,
    /// The nodes from which any datagram has arrived.
    senders: BTreeSet<NodeId>,
}

impl ProbeLog {
    /// Returns the round-trip time of each answered probe with this nonce, by sequence number.
    pub(super) fn round_trips(&self, nonce: u64) -> BTreeMap<u16, Duration> {
        let probes = self.sent.range((nonce, 0)..=(nonce, u16::MAX));
        probes.filter_map(|(&(_, sequence), (_, rtt))| Some((sequence, (*rtt)?))).collect()
    }

    /// Returns whether any datagram has arrived from this node.
    pub(super) fn has_received_from(&self, from: NodeId) -> bool {
        self.senders.contains(&from)
    }
}

/// A UDP socket that sends probes and echoes those of other checks.
#[derive(Debug)]
pub(super) struct Prober {
    socket: UdpSocket,
    families: Families,
    me: NodeId,
    log: Mutex<ProbeLog>,
}

impl Prober {
    /// Wraps a socket, which must be non-blocking.
    pub(super) fn new(socket: std::net::UdpSocket, me: NodeId) -> io::Result<Self> {
        let families = Families::of(&socket)?;
        Ok(Self { socket: UdpSocket::from_std(socket)?, families, me, log: Mutex::default() })
    }

    /// Returns whether the socket supports the address family of `ip`.
    pub(super) fn supports(&self, ip: IpAddr) -> bool {
        self.families.contains(ip)
    }

    /// Locks the log. The guard must not be held across an `await`.
    pub(super) fn log(&self) -> MutexGuard<'_, ProbeLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a probe of `length` bytes.
    pub(super) async fn send_probe(
        &self,
        nonce: u64,
        sequence: u16,
        length: usize,
        to: SocketAddr,
    ) {
        self.log().sent.insert((nonce, sequence), (Instant::now(), None));
        let probe = Datagram { is_reply: false, from: self.me, nonce, request_id: sequence };
        self.send(&probe.encode(length), to).await;
    }

    async fn send(&self, bytes: &[u8], to: SocketAddr) {
        // A send error is treated like packet loss.
        let _ = self.socket.send_to(bytes, self.families.map_destination(to)).await;
    }

    /// Records replies and echoes probes. Never returns.
    pub(super) async fn serve(&self) {
        let mut buffer = [0; MAX_DATAGRAM + 1];
        loop {
            // Receive errors reflect ICMP messages, such as port unreachable, and are not fatal.
            let Ok((length, from)) = self.socket.recv_from(&mut buffer).await else { continue };
            let bytes = buffer.get(..length).unwrap_or_default();
            let Some(datagram) = Datagram::decode(bytes) else { continue };

            self.record(&datagram);
            if !datagram.is_reply {
                let reply = Datagram { is_reply: true, from: self.me, ..datagram };
                // Reply with the probe's own length, so that traffic is not amplified.
                self.send(&reply.encode(length), from).await;
            }
        }
    }

    fn record(&self, datagram: &Datagram) {
        let mut log = self.log();
        if log.senders.len() < MAX_PEERS {
            log.senders.insert(datagram.from);
        }

        if datagram.is_reply {
            // Only replies to our own probes are recorded, which bounds the state. Duplicates are
            // ignored.
            if let Some((sent_at, rtt)) = log.sent.get_mut(&(datagram.nonce, datagram.request_id)) {
                rtt.get_or_insert(sent_at.elapsed());
            }
            return;
        }

        let is_known_nonce = log.received.contains_key(&datagram.nonce);
        if is_known_nonce || log.received.len() < MAX_PEERS {
            let sequences = log.received.entry(datagram.nonce).or_default();
            if sequences.len() < MAX_PROBES {
                sequences.insert(datagram.request_id);
            }
        }
    }

    /// Returns the body of `GET /check`.
    fn report(&self, config: &Config) -> Value {
        let log = self.log();
        let received: Map<String, Value> = log
            .received
            .iter()
            .map(|(nonce, sequences)| {
                (format!("{nonce:016x}"), sequences.iter().copied().collect::<Value>())
            })
            .collect();

        json!({
            "check": 1,
            "node_id": self.me.as_str(),
            "version": env!("CARGO_PKG_VERSION"),
            "cluster": config.cluster,
            "voter_config_hash": config.voters_hash(),
            "clock_seconds": SystemClock.now().as_nanos() as f64 / 1e9,
            "received": received,
        })
    }
}

/// The path of a response that fills several packets, which reveals an MTU black hole.
pub(super) const PADDING_PATH: &str = "/check/padding";

/// Larger than a jumbo frame.
const PADDING_BYTES: usize = 16 << 10;

/// Serves `GET /check` and [`PADDING_PATH`]. Never returns.
pub(super) async fn serve_http(listener: TcpListener, prober: Arc<Prober>, config: Arc<Config>) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else { continue };

        let prober = Arc::clone(&prober);
        let config = Arc::clone(&config);
        let service = service_fn(move |request: Request<Incoming>| {
            let response = respond(request.uri().path(), &prober, &config);
            async move { Ok::<_, !>(response) }
        });

        tokio::spawn(async move {
            let served = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_TIMEOUT)
                .keep_alive(false)
                .serve_connection(TokioIo::new(stream), service);
            let _ = tokio::time::timeout(HEADER_TIMEOUT * 2, served).await;
            drop(permit);
        });
    }
}

fn respond(path: &str, prober: &Prober, config: &Config) -> Response<Full<Bytes>> {
    let (status, body) = match path {
        "/check" => (StatusCode::OK, prober.report(config)),
        PADDING_PATH => (StatusCode::OK, json!({ "padding": " ".repeat(PADDING_BYTES) })),
        _ => (
            StatusCode::NOT_FOUND,
            json!({ "error": "this is a network check, not a node", "error_code": "NOT_FOUND" }),
        ),
    };

    let mut response = Response::new(Full::new(Bytes::from(format!("{body}\n"))));
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Unauthenticated peers cannot grow the log without limit.
    #[tokio::test]
    async fn state_is_bounded() {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let prober = Prober::new(socket, "a".parse().unwrap()).unwrap();
        for nonce in 0..1_000 {
            for sequence in 0..400 {
                let from = format!("n{nonce}").parse().unwrap();
                prober.record(&Datagram {
                    is_reply: sequence % 2 == 1,
                    from,
                    nonce,
                    request_id: sequence,
                });
            }
        }
        let log = prober.log();
        assert_eq!((log.received.len(), log.senders.len()), (MAX_PEERS, MAX_PEERS));
        assert!(log.received.values().all(|sequences| sequences.len() <= MAX_PROBES));
        assert!(log.sent.is_empty(), "unsolicited replies must be ignored");
    }
}
