//! Decodes the kernel's rtnetlink(7) messages about addresses, links and routes.

use core::net::IpAddr;
use ipnet::{IpNet, Ipv4Net};
use nix::errno::Errno;
use nix::libc;

use crate::frame::Mac;

/// The sizes of `nlmsghdr`, `ifaddrmsg`, `ifinfomsg`, `rtmsg` and `rtattr`.
pub(crate) const HEADER_LEN: usize = 16;
pub(crate) const ADDRESS_HEADER_LEN: usize = 8;
pub(crate) const LINK_HEADER_LEN: usize = 16;
pub(crate) const ROUTE_HEADER_LEN: usize = 12;
pub(crate) const ATTRIBUTE_HEADER_LEN: usize = 4;

/// A gateway of the other address family. `libc` lacks this constant for musl.
const RTA_VIA: u16 = 18;

/// The response to one request, which may span several datagrams.
#[derive(Default)]
pub struct Response {
    /// The messages that precede the acknowledgment or the end of the dump.
    pub payloads: Vec<Vec<u8>>,
    /// The list has changed during the dump, so an entry may be missing.
    pub is_interrupted: bool,
}

impl Response {
    /// Adds a datagram, and returns whether the response is complete.
    ///
    /// # Errors
    /// Fails with the kernel's error, or with `EBADMSG`.
    pub fn push(&mut self, mut datagram: &[u8]) -> nix::Result<bool> {
        while let Some(&[length @ .., kind_0, kind_1, flags_0, flags_1]) =
            datagram.first_chunk::<8>()
        {
            let length = u32::from_ne_bytes(length) as usize;
            let payload = datagram.get(HEADER_LEN..length).ok_or(Errno::EBADMSG)?;
            let kind = libc::c_int::from(u16::from_ne_bytes([kind_0, kind_1]));
            let flags = libc::c_int::from(u16::from_ne_bytes([flags_0, flags_1]));
            self.is_interrupted |= flags & libc::NLM_F_DUMP_INTR != 0;

            if kind == libc::NLMSG_ERROR || kind == libc::NLMSG_DONE {
                let code = i32::from_ne_bytes(*payload.first_chunk().ok_or(Errno::EBADMSG)?);
                return if code < 0 { Err(Errno::from_raw(code.wrapping_neg())) } else { Ok(true) };
            }

            self.payloads.push(payload.to_vec());
            datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
        }

        Ok(false)
    }
}

/// An address of one of this machine's interfaces.
pub struct Assigned {
    pub(crate) ip: IpAddr,
    pub(crate) prefix_len: u8,
    pub(crate) interface: u32,
    flags: u32,
}

impl Assigned {
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        let (&[_, prefix_len, flags, _, index @ ..], attributes) =
            payload.split_first_chunk::<ADDRESS_HEADER_LEN>()?;
        // If both are present, `IFA_ADDRESS` may be the peer's.
        let ip = find(attributes, libc::IFA_LOCAL).or(find(attributes, libc::IFA_ADDRESS))?;
        let ip = address(ip)?;
        Some(Self { ip, prefix_len, interface: u32::from_ne_bytes(index), flags: flags.into() })
    }

    /// Returns whether the address has the form that the helper gives it. Any other belongs to the
    /// machine or to another program, and is never changed.
    pub(crate) fn is_virtual(&self) -> bool {
        let flags = self.flags & (libc::IFA_F_DEPRECATED | libc::IFA_F_PERMANENT);
        self.prefix_len == host_prefix_len(self.ip) && flags == libc::IFA_F_DEPRECATED
    }

    /// Returns whether `ip` is another address in this one's subnet.
    pub(crate) fn is_neighbor(&self, ip: IpAddr) -> bool {
        ip != self.ip && share_prefix(ip, self.ip, self.prefix_len)
    }

    /// Returns whether `ip` is the broadcast address of this one's subnet.
    pub(crate) fn has_broadcast(&self, ip: IpAddr) -> bool {
        let (IpAddr::V4(ip), IpAddr::V4(own)) = (ip, self.ip) else { return false };
        // A point-to-point subnet has none.
        self.prefix_len < 31
            && Ipv4Net::new(own, self.prefix_len).is_ok_and(|subnet| subnet.broadcast() == ip)
    }
}

fn share_prefix(left: IpAddr, right: IpAddr, prefix_len: u8) -> bool {
    IpNet::new(right, prefix_len).is_ok_and(|subnet| subnet.contains(&left))
}

pub(crate) const fn host_prefix_len(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

/// A network interface of any kind.
#[derive(Default)]
pub struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    /// `None` unless the link is Ethernet.
    pub(crate) mac: Option<Mac>,
    pub(crate) flags: libc::c_int,
    /// The driver of a virtual link, such as `bridge`. It is empty for a network card.
    pub(crate) kind: String,
    /// The bridge or bond of which this is a port.
    pub(crate) master: Option<u32>,
    /// The link in this namespace that carries this one, as for a VLAN, or the peer of a veth.
    pub(crate) parent: Option<u32>,
}

impl Link {
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        let (header, attributes) = payload.split_first_chunk::<LINK_HEADER_LEN>()?;
        let is_ethernet = header[2..4] == libc::ARPHRD_ETHER.to_ne_bytes();
        let mac = find(attributes, libc::IFLA_ADDRESS).filter(|_| is_ethernet);
        let info = find(attributes, libc::IFLA_LINKINFO).unwrap_or_default();
        let is_parent_local = find(attributes, libc::IFLA_LINK_NETNSID).is_none();

        Some(Self {
            index: number(&header[4..])?,
            name: text(find(attributes, libc::IFLA_IFNAME)?),
            mac: mac.and_then(|mac| mac.try_into().ok()).map(Mac),
            flags: number(&header[8..])?.cast_signed(),
            kind: text(find(info, libc::IFLA_INFO_KIND).unwrap_or_default()),
            master: find(attributes, libc::IFLA_MASTER).and_then(number),
            parent: find(attributes, libc::IFLA_LINK).and_then(number).filter(|_| is_parent_local),
        })
    }

    pub(crate) const fn has_flags(&self, flags: libc::c_int) -> bool {
        self.flags & flags == flags
    }
}

/// A route without a gateway, other than a default route.
pub struct DirectRoute {
    pub(crate) interface: u32,
    destination: IpAddr,
    pub(crate) prefix_len: u8,
    pub(crate) metric: u32,
    /// It is in the main table, or it is the local route of an assigned address.
    pub(crate) is_main: bool,
}

impl DirectRoute {
    /// Returns `None` for any other route.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        let (&[_, prefix_len, _, _, table, _, _, kind, flags @ ..], attributes) =
            payload.split_first_chunk::<ROUTE_HEADER_LEN>()?;
        let has_gateway = find(attributes, libc::RTA_GATEWAY).or(find(attributes, RTA_VIA));
        // Linux before 4.13 returns a made-up host route instead of the one that has matched.
        let is_made_up = u32::from_ne_bytes(flags) & libc::RTM_F_CLONED != 0;
        if has_gateway.is_some() || is_made_up || prefix_len == 0 {
            return None;
        }

        Some(Self {
            interface: number(find(attributes, libc::RTA_OIF)?)?,
            destination: address(find(attributes, libc::RTA_DST)?)?,
            prefix_len,
            metric: find(attributes, libc::RTA_PRIORITY).and_then(number).unwrap_or(0),
            is_main: table == libc::RT_TABLE_MAIN || kind == libc::RTN_LOCAL,
        })
    }

    pub(crate) fn leads_to(&self, ip: IpAddr) -> bool {
        share_prefix(ip, self.destination, self.prefix_len)
    }
}

/// Returns the value of the first attribute of this kind.
fn find(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let &[length @ .., kind_0, kind_1] = attributes.first_chunk::<ATTRIBUTE_HEADER_LEN>()?;
        let length = usize::from(u16::from_ne_bytes(length));
        let value = attributes.get(ATTRIBUTE_HEADER_LEN..length)?;
        if u16::from_ne_bytes([kind_0, kind_1]) & libc::NLA_TYPE_MASK as u16 == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn address(value: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(value).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from)).ok()
}

fn number(value: &[u8]) -> Option<u32> {
    value.first_chunk().copied().map(u32::from_ne_bytes)
}

fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).trim_end_matches('\0').to_owned()
}
