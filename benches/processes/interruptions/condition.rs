//! Degrades one server's disk, or its link to the other nodes.

use core::any::Any;
use core::fmt;
use core::time::Duration;
use socket2::SockRef;
use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use super::trial::{WITNESS, net};
use support::delay::PacketDelay;
use support::lab::Lab;
use support::tracer::Tracer;

/// Latency builds up over this time, as it does when a queue fills.
const RAMP_TIME: Duration = Duration::from_secs(5);
const RAMP_STEPS: u32 = 10;

/// A slow link with an oversized buffer.
const BOTTLENECK: &str = "tbf rate 10mbit burst 16kb latency 900ms";
const DOWNLOADS: usize = 8;

#[derive(Clone, Copy)]
pub enum Condition {
    /// Half of this time is added in each direction.
    RoundTrip(Duration),
    /// This share of the packets is lost in each direction.
    Loss { percent: u8 },
    /// Downloads fill the [`BOTTLENECK`].
    SaturatedLink,
    /// Each `fdatasync` of the node takes this long.
    SlowDisk(Duration),
}

impl Condition {
    /// Applies the condition to `victim`, and returns a guard that must be kept for it to last.
    pub fn apply(self, lab: &Lab, victim: usize) -> Box<dyn Any> {
        match self {
            Self::RoundTrip(round_trip) => Box::new(delay_packets(lab, victim, round_trip)),
            Self::Loss { percent } => {
                drop_packets(lab, victim, percent);
                Box::new(())
            }
            Self::SaturatedLink => Box::new(saturate_link(lab, victim)),
            Self::SlowDisk(delay) => Box::new(delay_syncs(lab, victim, delay)),
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RoundTrip(time) => write!(f, "round trip of {} s", time.as_secs_f64()),
            Self::Loss { percent } => write!(f, "loss of {percent}%"),
            Self::SaturatedLink => write!(f, "saturated link"),
            Self::SlowDisk(time) => write!(f, "disk syncs of {} s", time.as_secs_f64()),
        }
    }
}

fn delay_packets(lab: &Lab, victim: usize, round_trip: Duration) -> PacketDelay {
    let address = lab.http(victim).ip();
    let hosts: Vec<_> = (0..lab.len()).map(|host| net(lab, host)).collect();
    for host in &hosts {
        // All other packets bypass the delay.
        host.iptables(&format!("-A INPUT ! -s {address} ! -d {address} -j ACCEPT"));
    }
    let delay = PacketDelay::start(hosts.iter().map(AsRef::as_ref), Duration::ZERO..Duration::ZERO);
    for step in 1..=RAMP_STEPS {
        let one_way = round_trip / 2 * step / RAMP_STEPS;
        delay.set_delay(one_way..one_way);
        thread::sleep(RAMP_TIME / RAMP_STEPS);
    }
    delay
}

fn drop_packets(lab: &Lab, victim: usize, percent: u8) {
    let address = lab.http(victim).ip();
    // The receiver drops the packets, because a sender would be told of the loss.
    for host in 0..lab.len() {
        let field = if host == victim { "daddr" } else { "saddr" };
        net(lab, host).nft(&format!(
            "add table inet loss\n\
             add chain inet loss input {{ type filter hook input priority 0; }}\n\
             add rule inet loss input iif eth0 ip {field} {address} \
             numgen random mod 100 < {percent} drop\n"
        ));
    }
}

fn delay_syncs(lab: &Lab, victim: usize, delay: Duration) -> Tracer {
    let pid = lab.node_pid(victim).as_raw_pid().unsigned_abs();
    Tracer::attach_to(pid.into(), &format!("delay_enter={}", delay.as_micros()))
}

fn saturate_link(lab: &Lab, victim: usize) -> Vec<Download> {
    lab.bridge().shape(victim, BOTTLENECK);
    (0..DOWNLOADS).map(|_| Download::start(lab, victim).expect("start a download")).collect()
}

/// Both ends of an endless TCP transfer from the witness, which stops on drop.
struct Download([TcpStream; 2]);

impl Download {
    fn start(lab: &Lab, victim: usize) -> io::Result<Self> {
        lab.enter(WITNESS);
        let listener = TcpListener::bind((lab.http(WITNESS).ip(), 0))?;
        // Every kernel has Reno, which fills the buffer. The default may be BBR, which does not.
        SockRef::from(&listener).set_tcp_congestion(b"reno")?;
        lab.enter(victim);
        let mut receiver = TcpStream::connect(listener.local_addr()?)?;
        let (mut sender, _) = listener.accept()?;
        let download = Self([sender.try_clone()?, receiver.try_clone()?]);
        thread::spawn(move || io::copy(&mut io::repeat(0), &mut sender));
        thread::spawn(move || io::copy(&mut receiver, &mut io::sink()));
        Ok(download)
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        for stream in &self.0 {
            let _may_be_closed = stream.shutdown(Shutdown::Both);
        }
    }
}
