//! Announces the virtual IP to the other hosts on the link, and detects duplicates.
//!
//! A reply to ARP or neighbor discovery does not prove that a host has the address. A switch with
//! ARP suppression replies from its table, which names the previous holder until the next one has
//! announced the address. So a reply only supplies a MAC address, and the address is a duplicate if
//! the host there answers a probe.

use core::net::IpAddr;
use core::time::Duration;
use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::libc;
use nix::sys::socket::{LinkAddr, MsgFlags, recvfrom, sendto};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::{fs, io};

use crate::alarm::{now, wait_readable};
use crate::frame::{self, Claim, Codec, ETHERTYPE_ARP, ETHERTYPE_HOLD, ETHERTYPE_IPV6, Mac};
use crate::interface::Interface;
use crate::{netlink, pace};

/// How often a request is sent, and the timeout for each. A host on the same Ethernet responds
/// within a millisecond. Both are small, because every failover waits for all attempts.
pub(crate) const ATTEMPTS: u32 = 3;
const TIMEOUT: Duration = Duration::from_millis(30);

/// The timeout of [`Neighbors::gets_reply`], for which no failover waits.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum number of MAC addresses that are probed at once.
const MAX_SUSPECTS: usize = 4;

/// Another host that has the virtual IP.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Duplicate {
    pub(crate) mac: Mac,
    /// Identifies the hold, if that host's helper has assigned the address.
    hold_id: Option<u64>,
}

/// The hosts on the link of a virtual IP.
///
/// Closing a packet socket blocks for tens of milliseconds, so this is not dropped while a failover
/// is waiting.
pub(crate) struct Neighbors {
    codec: Codec,
    interface_name: String,
    /// The socket for ARP or neighbor discovery.
    discovery: PacketSocket,
    /// The socket for hold queries.
    holds: PacketSocket,
}

impl Neighbors {
    pub(crate) fn open(ip: IpAddr, interface: &Interface) -> io::Result<Self> {
        let mut addresses = netlink::addresses(ip)?;
        // Requests from another virtual IP would keep diverting its clients after it has moved.
        addresses
            .retain(|own| own.interface == interface.index && own.ip != ip && !own.is_virtual());
        // A host may ignore a request from another subnet.
        let source = addresses.iter().min_by_key(|own| !own.is_neighbor(ip)).map(|own| own.ip);

        let ethertype = if ip.is_ipv4() { ETHERTYPE_ARP } else { ETHERTYPE_IPV6 };
        let link = link_address(interface)?;
        Ok(Self {
            codec: Codec { ip, mac: interface.mac, source },
            interface_name: interface.name.clone(),
            discovery: PacketSocket::open(ethertype, link)?,
            holds: PacketSocket::open(ETHERTYPE_HOLD, link)?,
        })
    }

    /// Announces the address, so that neighbors do not keep sending to the previous machine until
    /// their caches expire.
    pub(crate) fn announce(&self) -> io::Result<()> {
        if self.codec.ip.is_ipv4() {
            pace::count_announcement();
        }
        self.discovery.send(&self.codec.announcement(self.is_ipv6_router()))
    }

    fn is_ipv6_router(&self) -> bool {
        let setting = format!("/proc/sys/net/ipv6/conf/{}/forwarding", self.interface_name);
        self.codec.ip.is_ipv6()
            && fs::read_to_string(setting).is_ok_and(|value| value.trim() != "0")
    }

    fn request(&self, frame: &[u8]) -> io::Result<()> {
        if self.codec.ip.is_ipv4() {
            pace::wait_for_request();
        }
        self.discovery.send(frame)
    }

    /// Sends one request for the address, and returns whether a host or a switch replies.
    pub(crate) fn gets_reply(&self) -> io::Result<bool> {
        self.request(&self.codec.lookup())?;
        Ok(self.discovery.receive(REPLY_TIMEOUT, |frame| self.codec.claim(frame))?.is_some())
    }

    /// Returns another host that has the address. If there is none, this sends `lookups` requests,
    /// and waits 30 ms for each.
    pub(crate) fn find_duplicate(&self, lookups: u32) -> io::Result<Option<Duplicate>> {
        let Some(mac) = self.find_host(lookups)? else { return Ok(None) };
        let mut hold_id = None;
        for _ in 0..ATTEMPTS {
            if hold_id.is_none() {
                self.holds.send(&self.codec.hold_query(mac))?;
                hold_id = self.holds.receive(TIMEOUT, |frame| self.codec.hold_id(frame))?;
            }
        }
        Ok(Some(Duplicate { mac, hold_id }))
    }

    fn find_host(&self, lookups: u32) -> io::Result<Option<Mac>> {
        // Discard what has arrived since the last search.
        self.discovery.pending().for_each(drop);

        // Linux answers ARP on every interface, so a holder may hear from its own other ports.
        let local_macs: Vec<Mac> = netlink::links()?.iter().filter_map(|link| link.mac).collect();

        let mut suspects: Vec<Mac> = Vec::new();
        let mut attempts_left = lookups;
        while attempts_left > 0 {
            let requests = match suspects.as_slice() {
                [] => vec![self.codec.lookup()],
                suspects => suspects.iter().flat_map(|mac| self.codec.probes(*mac)).collect(),
            };
            requests.iter().try_for_each(|request| self.request(request))?;

            let is_news = |claim: &Claim| match suspects.contains(&claim.mac) {
                true => claim.is_from_host,
                false => suspects.len() < MAX_SUSPECTS && !local_macs.contains(&claim.mac),
            };
            let news = |frame: &[u8]| self.codec.claim(frame).filter(is_news);
            match self.discovery.receive(TIMEOUT, news)? {
                Some(Claim { mac, .. }) if suspects.contains(&mac) => return Ok(Some(mac)),
                Some(Claim { mac, .. }) => {
                    suspects.push(mac);
                    attempts_left = ATTEMPTS;
                }
                None => attempts_left -= 1,
            }
        }

        Ok(None)
    }

    /// Returns a file descriptor that is readable when there may be queries to answer.
    pub(crate) fn queries(&self) -> BorrowedFd<'_> {
        self.holds.as_fd()
    }

    /// Answers the pending hold queries.
    pub(crate) fn answer_queries(&self, hold_id: u64) -> io::Result<()> {
        let queries = self.holds.pending();
        let mut replies = queries.filter_map(|query| self.codec.hold_reply(&query, hold_id));
        replies.try_for_each(|reply| self.holds.send(&reply))
    }
}

/// Checks that this process may send and receive frames.
pub(crate) fn check_privileges() -> io::Result<()> {
    packet_socket(0).map(drop)
}

fn packet_socket(ethertype: u16) -> io::Result<Socket> {
    let protocol = Protocol::from(i32::from(ethertype.to_be()));
    Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))
}

/// Returns the socket address for sending frames through `interface`.
fn link_address(interface: &Interface) -> io::Result<LinkAddr> {
    let mut links = getifaddrs()?.filter_map(|entry| entry.address?.as_link_addr().copied());
    Ok(links.find(|link| link.ifindex() == interface.index as usize).ok_or(Errno::ENODEV)?)
}

/// Sends and receives frames on one interface.
struct PacketSocket {
    socket: Socket,
    link: LinkAddr,
}

impl PacketSocket {
    fn open(ethertype: u16, link: LinkAddr) -> io::Result<Self> {
        // The socket stays unbound, because binding is as slow as closing.
        let socket = packet_socket(ethertype)?;

        if ethertype == ETHERTYPE_IPV6 {
            // On a busy server, other traffic would crowd the replies out of the socket's buffer.
            let instruction = |code: u32, skip_if_false, operand| {
                SockFilter::new(code as u16, 0, skip_if_false, operand)
            };
            let next_header = frame::NEXT_HEADER_OFFSET as u32;
            socket.attach_filter(&[
                instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 0, next_header),
                instruction(libc::BPF_JMP | libc::BPF_JEQ, 1, frame::ICMPV6.into()),
                instruction(libc::BPF_RET, 0, u32::MAX),
                instruction(libc::BPF_RET, 0, 0),
            ])?;
        }

        Ok(Self { socket, link })
    }

    fn send(&self, frame: &[u8]) -> io::Result<()> {
        match sendto(self.socket.as_raw_fd(), frame, &self.link, MsgFlags::empty()) {
            // A frame that a full queue drops is lost like any other.
            Ok(_) | Err(Errno::ENOBUFS | Errno::EAGAIN) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Passes frames to `handle` until it returns a value, or until `timeout` has passed.
    fn receive<T>(
        &self,
        timeout: Duration,
        mut handle: impl FnMut(&[u8]) -> Option<T>,
    ) -> io::Result<Option<T>> {
        let deadline = now() + timeout;
        loop {
            // Read once more after the deadline, in case this process was descheduled.
            let is_last = now() >= deadline;
            let result = self.pending().find_map(|frame| handle(&frame));
            if result.is_some() || is_last {
                return Ok(result);
            }
            wait_readable([self.as_fd()], Some(deadline))?;
        }
    }

    /// Returns the frames that have arrived, up to a limit, so that a flood cannot stall the caller.
    fn pending(&self) -> impl Iterator<Item = Vec<u8>> {
        let receive = |_| {
            let mut buffer = [0; 256];
            let (length, from) = recvfrom::<LinkAddr>(self.socket.as_raw_fd(), &mut buffer).ok()?;
            let is_ours = from.is_some_and(|from| {
                from.ifindex() == self.link.ifindex() && from.pkttype() != libc::PACKET_OTHERHOST
            });
            Some(is_ours.then(|| buffer[..length].to_vec()))
        };
        (0..1_000).map_while(receive).flatten()
    }
}

impl AsFd for PacketSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
