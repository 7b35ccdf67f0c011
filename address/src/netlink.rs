//! The few rtnetlink(7) operations that the helper needs: listing, adding and removing addresses,
//! listing and watching links, and finding routes.

use core::net::IpAddr;
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, send,
    socket,
};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use crate::frame::octets;
use crate::rtnetlink::{
    ADDRESS_HEADER_LEN, ATTRIBUTE_HEADER_LEN, Assigned, DirectRoute, HEADER_LEN, LINK_HEADER_LEN,
    Link, ROUTE_HEADER_LEN, Response, host_prefix_len,
};

/// The kernel splits a dump into datagrams of at most this size.
const MAX_DATAGRAM: usize = 32 * 1024;

// Flags of a route lookup from <linux/rtnetlink.h>, which `libc` does not define for musl.
const RTM_F_LOOKUP_TABLE: u32 = 0x1000;
const RTM_F_FIB_MATCH: u32 = 0x2000;

/// How often an interrupted dump is attempted.
const DUMP_ATTEMPTS: u32 = 5;

/// How many routes are read at most. A router may have a million.
const MAX_ROUTES: usize = 10_000;

/// Lists this machine's addresses in the family of `ip`.
pub(crate) fn addresses(ip: IpAddr) -> io::Result<Vec<Assigned>> {
    let mut message = [0; ADDRESS_HEADER_LEN];
    message[0] = family(ip);
    let payloads = consistent(|| request(libc::RTM_GETADDR, libc::NLM_F_DUMP, &message))?;
    Ok(payloads.iter().filter_map(|payload| Assigned::decode(payload)).collect())
}

/// Lists this machine's links.
pub(crate) fn links() -> io::Result<Vec<Link>> {
    let message = [0; LINK_HEADER_LEN];
    let payloads = consistent(|| request(libc::RTM_GETLINK, libc::NLM_F_DUMP, &message))?;
    Ok(payloads.iter().filter_map(|payload| Link::decode(payload)).collect())
}

/// Repeats a dump until it is not interrupted. On a machine that changes constantly, this settles
/// for the last attempt, because an error would cause a failover.
fn consistent(mut dump: impl FnMut() -> nix::Result<Response>) -> nix::Result<Vec<Vec<u8>>> {
    for _ in 1..DUMP_ATTEMPTS {
        let response = dump()?;
        if !response.is_interrupted {
            return Ok(response.payloads);
        }
    }
    Ok(dump()?.payloads)
}

/// Returns the route that a packet to `ip` would take, if it is direct. With `interface`, routes
/// through any other are ignored.
pub(crate) fn direct_route(ip: IpAddr, interface: Option<u32>) -> Option<DirectRoute> {
    let mut message = vec![family(ip), host_prefix_len(ip)];
    message.resize(ROUTE_HEADER_LEN - 4, 0);
    message.extend((RTM_F_FIB_MATCH | RTM_F_LOOKUP_TABLE).to_ne_bytes());
    push_attribute(&mut message, libc::RTA_DST, &octets(ip));
    if let Some(interface) = interface {
        push_attribute(&mut message, libc::RTA_OIF, &interface.to_ne_bytes());
    }
    // The kernel reports the lack of a route with one of several errors.
    let response = request(libc::RTM_GETROUTE, libc::NLM_F_ACK, &message).ok()?;
    let route = DirectRoute::decode(response.payloads.first()?)?;
    interface.is_none_or(|interface| interface == route.interface).then_some(route)
}

/// Lists the main table's direct routes to `ip`, among this machine's first [`MAX_ROUTES`] routes.
pub(crate) fn main_routes(ip: IpAddr) -> Vec<DirectRoute> {
    let mut message = [0; ROUTE_HEADER_LEN];
    message[0] = family(ip);
    let response = request_up_to(MAX_ROUTES, libc::RTM_GETROUTE, libc::NLM_F_DUMP, &message);
    let payloads = response.unwrap_or_default().payloads;
    let routes = payloads.iter().filter_map(|payload| DirectRoute::decode(payload));
    routes.filter(|route| route.is_main && route.leads_to(ip)).collect()
}

/// Adds the address, or refreshes it, with a lifetime of `seconds`.
pub(crate) fn add(ip: IpAddr, interface: u32, seconds: u32) -> io::Result<()> {
    let mut message = address_message(ip, interface);
    // The preferred lifetime is zero, so outgoing connections keep using the machine's own address.
    let lifetimes = [0, seconds, 0, 0].map(u32::to_ne_bytes);
    push_attribute(&mut message, libc::IFA_CACHEINFO, lifetimes.as_flattened());
    // The helper has probed already, and the kernel's duplicate address detection takes a second.
    let flags = libc::IFA_F_NODAD | libc::IFA_F_NOPREFIXROUTE;
    push_attribute(&mut message, libc::IFA_FLAGS, &flags.to_ne_bytes());
    let flags = libc::NLM_F_ACK | libc::NLM_F_CREATE | libc::NLM_F_REPLACE;
    request(libc::RTM_NEWADDR, flags, &message)?;
    Ok(())
}

/// Removes the address from every interface on which [`add`] may have put it.
pub(crate) fn remove_virtual(ip: IpAddr) -> io::Result<()> {
    let addresses = addresses(ip)?;
    let mut ours = addresses.iter().filter(|address| address.ip == ip && address.is_virtual());
    ours.try_for_each(|address| remove(ip, address.interface))
}

/// Removes the address from an interface, if both exist.
pub(crate) fn remove(ip: IpAddr, interface: u32) -> io::Result<()> {
    match request(libc::RTM_DELADDR, libc::NLM_F_ACK, &address_message(ip, interface)) {
        Ok(_) | Err(Errno::EADDRNOTAVAIL | Errno::ENODEV) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Checks that this process may change addresses, without changing any.
pub(crate) fn check_privileges() -> io::Result<()> {
    // No interface has the index zero.
    remove(IpAddr::from([0; 4]), 0)
}

/// A subscription to changes of this machine's links, such as the loss of a carrier. Its file
/// descriptor is readable after a change.
#[derive(Debug)]
pub struct LinkChanges(OwnedFd);

impl LinkChanges {
    /// Subscribes. This needs no privileges.
    ///
    /// # Errors
    /// Fails if this process may not open netlink sockets.
    pub fn subscribe() -> io::Result<Self> {
        let socket = open()?;
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, libc::RTMGRP_LINK as u32))?;
        Ok(Self(socket))
    }

    /// Discards the pending notifications. The caller looks up the current state instead, because
    /// the kernel drops notifications when there are too many.
    pub fn clear(&self) {
        let receive = || recv(self.as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT);
        while matches!(receive(), Ok(_) | Err(Errno::ENOBUFS)) {}
    }
}

impl AsFd for LinkChanges {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for LinkChanges {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

const fn family(ip: IpAddr) -> u8 {
    (if ip.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 }) as u8
}

fn address_message(ip: IpAddr, interface: u32) -> Vec<u8> {
    // With a host prefix, the address is neither the primary nor a secondary address of its subnet,
    // so removing it never removes another.
    let mut message = vec![family(ip), host_prefix_len(ip), 0, 0];
    message.extend(interface.to_ne_bytes());
    for kind in [libc::IFA_LOCAL, libc::IFA_ADDRESS] {
        push_attribute(&mut message, kind, &octets(ip));
    }
    message
}

/// Appends an attribute, whose length must be a multiple of four.
fn push_attribute(message: &mut Vec<u8>, kind: u16, value: &[u8]) {
    message.extend(((ATTRIBUTE_HEADER_LEN + value.len()) as u16).to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(value);
}

fn open() -> nix::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC;
    socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkRoute)
}

fn request(kind: u16, flags: libc::c_int, payload: &[u8]) -> nix::Result<Response> {
    request_up_to(usize::MAX, kind, flags, payload)
}

/// Sends a request, and stops reading the response once it has `limit` messages.
fn request_up_to(
    limit: usize,
    kind: u16,
    flags: libc::c_int,
    payload: &[u8],
) -> nix::Result<Response> {
    let length = ((HEADER_LEN + payload.len()) as u32).to_ne_bytes();
    let flags = ((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes();
    // The socket is used once, so the sequence number and the port ID can stay zero.
    let message = [&length[..], &kind.to_ne_bytes(), &flags, &[0; 8], payload].concat();

    let socket = open()?;
    send(socket.as_raw_fd(), &message, MsgFlags::empty())?;

    let mut response = Response::default();
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let length = recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        if response.push(&buffer[..length])? || response.payloads.len() >= limit {
            return Ok(response);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a dump of one entry, whose end has these flags.
    fn dump(entry: u8, flags: libc::c_int) -> nix::Result<Response> {
        let message = |kind: u16, flags: u16, payload: [u8; 4]| {
            let fields = [kind, flags].map(u16::to_ne_bytes);
            [&20_u32.to_ne_bytes()[..], fields.as_flattened(), &[0; 8], &payload].concat()
        };
        let mut response = Response::default();
        assert!(!response.push(&message(libc::RTM_NEWADDR, 0, [entry; 4]))?);
        assert!(response.push(&message(libc::NLMSG_DONE as u16, flags as u16, [0; 4]))?);
        Ok(response)
    }

    #[test]
    fn interrupted_dump_is_repeated_a_few_times() {
        for (interruptions, expected) in [(0, 1), (2, 3), (100, 5)] {
            let mut attempt = 0;
            let payloads = consistent(|| {
                attempt += 1;
                dump(attempt, if attempt <= interruptions { libc::NLM_F_DUMP_INTR } else { 0 })
            });
            assert_eq!(payloads, Ok(vec![vec![expected; 4]]));
        }
    }
}
