//! The few rtnetlink(7) operations that the helper needs: listing, adding and removing addresses,
//! and watching links.

use core::net::IpAddr;
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, send,
    socket,
};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

/// The sizes of `nlmsghdr`, `ifaddrmsg` and `rtattr`.
const HEADER_LEN: usize = 16;
const ADDRESS_HEADER_LEN: usize = 8;
const ATTRIBUTE_HEADER_LEN: usize = 4;

/// The kernel splits a dump into datagrams of at most this size.
const MAX_DATAGRAM: usize = 32 * 1024;

/// An address of one of this machine's interfaces.
pub(crate) struct Assigned {
    pub(crate) ip: IpAddr,
    pub(crate) prefix_len: u8,
    pub(crate) interface: u32,
    flags: u32,
}

impl Assigned {
    /// Returns whether the address has the form that [`add`] gives it. Any other belongs to the
    /// machine or to another program, and is never changed.
    pub(crate) fn is_virtual(&self) -> bool {
        let flags = self.flags & (libc::IFA_F_DEPRECATED | libc::IFA_F_PERMANENT);
        self.prefix_len == host_prefix_len(self.ip) && flags == libc::IFA_F_DEPRECATED
    }

    fn decode(payload: &[u8]) -> Option<Self> {
        let (&[_, prefix_len, flags, _, index @ ..], mut attributes) =
            payload.split_first_chunk::<ADDRESS_HEADER_LEN>()?;
        let mut ip = None;
        while let Some(&[length @ .., kind_0, kind_1]) = attributes.first_chunk::<4>() {
            let length = usize::from(u16::from_ne_bytes(length));
            let value = attributes.get(ATTRIBUTE_HEADER_LEN..length)?;
            let v4 = <[u8; 4]>::try_from(value).map(IpAddr::from);
            let value = v4.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from)).ok();
            // If both are present, `IFA_ADDRESS` may be the peer's.
            match u16::from_ne_bytes([kind_0, kind_1]) {
                libc::IFA_LOCAL => ip = value,
                libc::IFA_ADDRESS => ip = ip.or(value),
                _ => {}
            }
            attributes = attributes.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        let interface = u32::from_ne_bytes(index);
        Some(Self { ip: ip?, prefix_len, interface, flags: flags.into() })
    }
}

/// Lists this machine's addresses in the family of `ip`.
pub(crate) fn addresses(ip: IpAddr) -> io::Result<Vec<Assigned>> {
    let mut message = [0; ADDRESS_HEADER_LEN];
    message[0] = family(ip);
    let payloads = request(libc::RTM_GETADDR, libc::NLM_F_DUMP, &message)?;
    Ok(payloads.iter().filter_map(|payload| Assigned::decode(payload)).collect())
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

const fn host_prefix_len(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

fn address_message(ip: IpAddr, interface: u32) -> Vec<u8> {
    // With a host prefix, the address is neither the primary nor a secondary address of its subnet,
    // so removing it never removes another.
    let mut message = vec![family(ip), host_prefix_len(ip), 0, 0];
    message.extend(interface.to_ne_bytes());
    for kind in [libc::IFA_LOCAL, libc::IFA_ADDRESS] {
        push_attribute(&mut message, kind, &crate::frame::octets(ip));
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

/// Sends a request, and returns the payloads that precede the acknowledgment or the end of the
/// dump.
fn request(kind: u16, flags: libc::c_int, payload: &[u8]) -> nix::Result<Vec<Vec<u8>>> {
    let length = ((HEADER_LEN + payload.len()) as u32).to_ne_bytes();
    let flags = ((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes();
    // The socket is used once, so the sequence number and the port ID can stay zero.
    let message = [&length[..], &kind.to_ne_bytes(), &flags, &[0; 8], payload].concat();
    let socket = open()?;
    send(socket.as_raw_fd(), &message, MsgFlags::empty())?;

    let mut payloads = Vec::new();
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let length = recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        let mut messages = &buffer[..length];
        while let Some(&[length @ .., kind_0, kind_1]) = messages.first_chunk::<6>() {
            let length = u32::from_ne_bytes(length) as usize;
            let payload = messages.get(HEADER_LEN..length).ok_or(Errno::EBADMSG)?;
            let kind = libc::c_int::from(u16::from_ne_bytes([kind_0, kind_1]));
            if kind == libc::NLMSG_ERROR || kind == libc::NLMSG_DONE {
                let code = i32::from_ne_bytes(*payload.first_chunk().ok_or(Errno::EBADMSG)?);
                return if code < 0 { Err(Errno::from_raw(-code)) } else { Ok(payloads) };
            }
            payloads.push(payload.to_vec());
            messages = messages.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
