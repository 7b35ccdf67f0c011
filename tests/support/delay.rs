//! Simulates network latency. Each inbound UDP or TCP packet gets its own random delay, so packets
//! are also reordered.
//!
//! The kernel holds each packet in an NFQUEUE until this process accepts it, so the packet itself
//! is unchanged.

use core::cmp::Reverse;
use core::ops::Range;
use core::time::Duration;
use socket2::{Domain, Protocol, Socket, Type};
use std::collections::BinaryHeap;
use std::io::{self, Read as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use crate::net::Net;

/// How often an idle thread checks the stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Delays packets, with one thread per host.
pub struct PacketDelay {
    stop: Arc<AtomicBool>,
    delay: Arc<Mutex<Range<Duration>>>,
    threads: Vec<JoinHandle<()>>,
}

impl PacketDelay {
    /// Starts delaying every packet that arrives at `hosts`, except on their loopback interfaces.
    pub fn start<'a>(hosts: impl IntoIterator<Item = &'a Net>, delay: Range<Duration>) -> Self {
        Self::with_rule(hosts, "-A INPUT ! -i lo", delay)
    }

    /// Starts delaying the packets that arrive on `eth0`, before any firewall can accept them.
    /// Tunnelled packets are therefore delayed exactly once.
    pub fn on_uplink(host: &Net, delay: Duration) -> Self {
        Self::with_rule([host], "-t mangle -A PREROUTING -i eth0", delay..delay)
    }

    fn with_rule<'a>(
        hosts: impl IntoIterator<Item = &'a Net>,
        rule: &str,
        delay: Range<Duration>,
    ) -> Self {
        let (stop, delay) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(delay)));
        let start_for_host = |(index, host): (u64, &Net)| {
            let queue = host.within(Queue::open).expect("open the netfilter queue");
            host.iptables(&format!("{rule} -j NFQUEUE --queue-num 0"));
            let (stop, delay) = (Arc::clone(&stop), Arc::clone(&delay));
            thread::spawn(move || release_when_due(index, &queue, &stop, &delay))
        };
        let threads = (0..).zip(hosts).map(start_for_host).collect();
        Self { stop, delay, threads }
    }

    /// Changes the delay of future packets.
    pub fn set_delay(&self, delay: Range<Duration>) {
        *self.delay.lock().unwrap_or_else(PoisonError::into_inner) = delay;
    }
}

impl Drop for PacketDelay {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let result = thread.join();
            assert!(result.is_ok() || thread::panicking(), "a delay thread panicked");
        }
    }
}

/// Accepts each queued packet once its delay has passed.
fn release_when_due(host: u64, queue: &Queue, stop: &AtomicBool, delay: &Mutex<Range<Duration>>) {
    let mut rng_state = 0x9e37_79b9_7f4a_7c15 ^ host;
    let mut queued: BinaryHeap<Reverse<(Instant, u32)>> = BinaryHeap::new();
    while !stop.load(Ordering::Relaxed) {
        let now = Instant::now();
        while let Some(&Reverse((due, packet))) = queued.peek()
            && due <= now
        {
            queued.pop();
            queue.accept(packet).expect("accept a packet");
        }
        let until_next_due =
            queued.peek().map_or(POLL_INTERVAL, |Reverse((due, _))| due.duration_since(now));
        let Some(packet) = queue.next(until_next_due.min(POLL_INTERVAL)) else { continue };
        let Range { start, end } = delay.lock().unwrap_or_else(PoisonError::into_inner).clone();
        rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let fraction = f64::from(u32::try_from(rng_state >> 32).unwrap_or(0)) / f64::from(u32::MAX);
        queued.push(Reverse((Instant::now() + start + (end - start).mul_f64(fraction), packet)));
    }
}

/// A host's netfilter queue; see `linux/netfilter/nfnetlink_queue.h`.
struct Queue(Socket);

/// Message types of netfilter subsystem 3, `NFNL_SUBSYS_QUEUE`.
const PACKET: u16 = 3 << 8;
const VERDICT: u16 = PACKET + 1;
const CONFIG: u16 = PACKET + 2;

impl Queue {
    /// Opens queue 0 of the calling thread's namespace.
    fn open() -> io::Result<Self> {
        let (netlink, netfilter) = (Domain::from(16), Protocol::from(12));
        let queue = Self(Socket::new(netlink, Type::RAW, Some(netfilter))?);
        // Bind the queue, request only packet metadata, and allow 65,536 queued packets.
        queue.send(CONFIG, 1, &[1, 0, 0, 0])?;
        queue.send(CONFIG, 2, &[0, 0, 0, 0, 1])?;
        queue.send(CONFIG, 3, &65_536_u32.to_be_bytes())?;
        Ok(queue)
    }

    /// Returns the ID of the next packet, if one arrives within `timeout`.
    fn next(&self, timeout: Duration) -> Option<u32> {
        self.0
            .set_read_timeout(Some(timeout.max(Duration::from_micros(1))))
            .expect("set the timeout");
        let mut message = [0; 1_024];
        let length = (&self.0).read(&mut message).ok()?;
        // The ID follows the netlink header, the netfilter header and the first attribute's header.
        let id = message[..length].get(24..28)?.try_into().ok()?;
        (message[4..6] == PACKET.to_ne_bytes()).then(|| u32::from_be_bytes(id))
    }

    fn accept(&self, packet: u32) -> io::Result<()> {
        self.send(VERDICT, 2, &[1_u32, packet].map(u32::to_be_bytes).concat())
    }

    /// Sends the kernel a request with one attribute.
    fn send(&self, kind: u16, attribute: u16, value: &[u8]) -> io::Result<()> {
        let length = u16::try_from(4 + value.len()).expect("the length should fit in u16");
        let total = 20 + u32::from(length).next_multiple_of(4);
        let mut message = total.to_ne_bytes().to_vec();
        message.extend([kind, 1].map(u16::to_ne_bytes).concat());
        // Sequence number, port ID and queue number are all zero.
        message.extend([0; 12]);
        message.extend([length, attribute].map(u16::to_ne_bytes).concat());
        message.extend(value);
        message.resize(total as usize, 0);
        self.0.send(&message).map(drop)
    }
}
