//! The Ethernet frames with which a virtual IP is probed and announced: ARP for IPv4 (RFC 826,
//! RFC 5227), and neighbor discovery for IPv6 (RFC 4861).
//!
//! The helper has one exchange of its own. A *hold query* asks a host whether its helper holds the
//! address, and the reply identifies that hold.

use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub(crate) const ETHERTYPE_ARP: u16 = 0x0806;
pub(crate) const ETHERTYPE_IPV6: u16 = 0x86dd;
/// The EtherType that IEEE 802 reserves for local use. Other hosts ignore it.
pub(crate) const ETHERTYPE_HOLD: u16 = 0x88b5;

const ETHERNET_HEADER_LEN: usize = 14;
const BROADCAST: Mac = Mac([0xff; 6]);

/// The start of an ARP packet for IPv4 over Ethernet, up to and including the operation.
const ARP_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
const ARP_REPLY: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 2];

const IPV6_HEADER_LEN: usize = 40;
/// The offset of the IPv6 next header field in a frame.
pub(crate) const NEXT_HEADER_OFFSET: usize = ETHERNET_HEADER_LEN + 6;
pub(crate) const ICMPV6: u8 = 58;
/// Neighbor discovery requires the maximum hop limit, which proves that a message was not routed.
const HOP_LIMIT: u8 = 255;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const FLAG_ROUTER: u8 = 0x80;
const FLAG_SOLICITED: u8 = 0x40;
const FLAG_OVERRIDE: u8 = 0x20;
const OPTION_SOURCE_MAC: u8 = 1;
const OPTION_TARGET_MAC: u8 = 2;

const HOLD_QUERY: &[u8] = b"ringrift-address?";
const HOLD_REPLY: &[u8] = b"ringrift-address!";

/// A MAC address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mac(pub [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

/// A reply which says that a host has the virtual IP.
#[derive(Debug, PartialEq, Eq)]
pub struct Claim {
    pub mac: Mac,
    /// The reply has a form that a switch's cached replies do not have.
    pub is_from_host: bool,
}

/// Encodes and decodes the frames for one virtual IP on one interface.
pub struct Codec {
    pub ip: IpAddr,
    pub mac: Mac,
    /// The interface's own address, if it has one in the family of `ip`.
    pub source: Option<IpAddr>,
}

impl Codec {
    /// Encodes a gratuitous ARP request, or an unsolicited neighbor advertisement. If the latter
    /// denies `is_router`, hosts stop using the address as a gateway (RFC 4861, 7.2.5).
    pub(crate) fn announcement(&self, is_router: bool) -> Vec<u8> {
        match self.ip {
            IpAddr::V4(ip) => self.arp_request(BROADCAST, ip, ip),
            IpAddr::V6(ip) => {
                let flags = if is_router { FLAG_OVERRIDE | FLAG_ROUTER } else { FLAG_OVERRIDE };
                let mut message = discovery_message(ADVERTISEMENT, flags, ip);
                message.extend(self.mac_option(OPTION_TARGET_MAC));
                self.icmpv6(multicast_mac(ALL_NODES), ip, ALL_NODES, message)
            }
        }
    }

    /// Encodes an ordinary request to resolve the virtual IP, which a switch may answer.
    pub(crate) fn lookup(&self) -> Vec<u8> {
        match (self.ip, self.source) {
            (IpAddr::V4(ip), Some(IpAddr::V4(source))) => self.arp_request(BROADCAST, source, ip),
            (IpAddr::V4(ip), _) => self.arp_request(BROADCAST, Ipv4Addr::UNSPECIFIED, ip),
            (IpAddr::V6(ip), source) => {
                let group = solicited_node(ip);
                self.solicitation(multicast_mac(group), source, group, ip)
            }
        }
    }

    /// Encodes the probes for the host at `to`, whose replies [`Self::claim`] can tell from a
    /// switch's. Unlike echo requests, they pass the host's firewall.
    ///
    /// Switches should forward unicast requests, but older Linux bridges also answer them, unless
    /// the source address is unspecified.
    pub(crate) fn probes(&self, to: Mac) -> Vec<Vec<u8>> {
        match self.ip {
            IpAddr::V4(ip) => vec![self.arp_request(to, Ipv4Addr::UNSPECIFIED, ip)],
            IpAddr::V6(ip) => {
                // Every host answers this one, but by multicast, which a switch may suppress too.
                let mut probes = vec![self.solicitation(to, None, solicited_node(ip), ip)];
                if self.source.is_some() {
                    probes.push(self.solicitation(to, self.source, ip, ip));
                }
                probes
            }
        }
    }

    /// Decodes a reply to a lookup or a probe.
    pub fn claim(&self, frame: &[u8]) -> Option<Claim> {
        let claim = match self.ip {
            IpAddr::V4(ip) => {
                let (_, packet) = split(frame, ETHERTYPE_ARP)?;
                let (mac, rest) = packet.strip_prefix(&ARP_REPLY)?.split_first_chunk()?;
                let target = rest.strip_prefix(&ip.octets())?.get(6..)?.first_chunk::<4>()?;
                // A reply to the lookup is addressed to the lookup's source.
                Claim { mac: Mac(*mac), is_from_host: self.source != Some((*target).into()) }
            }
            IpAddr::V6(ip) => {
                let (sender, packet) = split(frame, ETHERTYPE_IPV6)?;
                let (header, payload) = packet.split_first_chunk::<IPV6_HEADER_LEN>()?;
                let message = payload.get(..u16::from_be_bytes([header[4], header[5]]).into())?;
                let (&[kind, _, _, _, flags, ..], rest) = message.split_first_chunk::<8>()?;
                if (header[6], header[7], kind) != (ICMPV6, HOP_LIMIT, ADVERTISEMENT) {
                    return None;
                }

                let mac = target_mac(rest.strip_prefix(&ip.octets())?);
                // A switch's reply is solicited and includes the MAC address, which hosts omit from
                // a reply to a unicast solicitation.
                let is_from_host = flags & FLAG_SOLICITED == 0 || mac.is_none();
                Claim { mac: mac.unwrap_or(sender), is_from_host }
            }
        };

        (claim.mac != self.mac).then_some(claim)
    }

    /// Encodes a hold query.
    pub fn hold_query(&self, to: Mac) -> Vec<u8> {
        self.ethernet(to, ETHERTYPE_HOLD, &[HOLD_QUERY, &self.hold_key()])
    }

    /// Encodes the reply to `frame`, if that is a hold query for the virtual IP.
    pub fn hold_reply(&self, frame: &[u8], hold_id: u64) -> Option<Vec<u8>> {
        let (sender, payload) = split(frame, ETHERTYPE_HOLD)?;
        payload.strip_prefix(HOLD_QUERY)?.strip_prefix(&self.hold_key())?;
        let reply = [HOLD_REPLY, &self.hold_key(), &hold_id.to_be_bytes()];
        Some(self.ethernet(sender, ETHERTYPE_HOLD, &reply))
    }

    /// Decodes the reply to a hold query.
    pub fn hold_id(&self, frame: &[u8]) -> Option<u64> {
        let (_, payload) = split(frame, ETHERTYPE_HOLD)?;
        let id = payload.strip_prefix(HOLD_REPLY)?.strip_prefix(&self.hold_key())?;
        Some(u64::from_be_bytes(*id.first_chunk()?))
    }

    fn hold_key(&self) -> [u8; 16] {
        match self.ip {
            IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
            IpAddr::V6(ip) => ip.octets(),
        }
    }

    fn arp_request(&self, to: Mac, source: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
        let fields = [&ARP_REQUEST[..], &self.mac.0, &source.octets(), &[0; 6], &target.octets()];
        self.ethernet(to, ETHERTYPE_ARP, &fields)
    }

    fn solicitation(
        &self,
        to: Mac,
        source: Option<IpAddr>,
        destination: Ipv6Addr,
        target: Ipv6Addr,
    ) -> Vec<u8> {
        let mut message = discovery_message(SOLICITATION, 0, target);
        let Some(IpAddr::V6(source)) = source else {
            return self.icmpv6(to, Ipv6Addr::UNSPECIFIED, destination, message);
        };
        message.extend(self.mac_option(OPTION_SOURCE_MAC));
        self.icmpv6(to, source, destination, message)
    }

    fn mac_option(&self, kind: u8) -> impl Iterator<Item = u8> {
        [kind, 1].into_iter().chain(self.mac.0)
    }

    fn icmpv6(
        &self,
        to: Mac,
        source: Ipv6Addr,
        destination: Ipv6Addr,
        mut message: Vec<u8>,
    ) -> Vec<u8> {
        let addresses = [source.octets(), destination.octets()].concat();
        let length = (message.len() as u16).to_be_bytes();
        let checksum = checksum(&[&addresses[..], &length, &[0, ICMPV6], &message].concat());
        message[2..4].copy_from_slice(&checksum.to_be_bytes());
        let fields = [&[0x60, 0, 0, 0][..], &length, &[ICMPV6, HOP_LIMIT], &addresses, &message];
        self.ethernet(to, ETHERTYPE_IPV6, &fields)
    }

    fn ethernet(&self, to: Mac, ethertype: u16, fields: &[&[u8]]) -> Vec<u8> {
        [&to.0[..], &self.mac.0, &ethertype.to_be_bytes(), &fields.concat()].concat()
    }
}

/// Returns an address in network byte order.
pub(crate) fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

/// Returns the sender and the payload of a frame, if it has this EtherType.
fn split(frame: &[u8], ethertype: u16) -> Option<(Mac, &[u8])> {
    let (sender, rest) = frame.get(6..)?.split_first_chunk()?;
    Some((Mac(*sender), rest.strip_prefix(&ethertype.to_be_bytes())?))
}

/// Returns a neighbor solicitation or advertisement, without its checksum and options.
fn discovery_message(kind: u8, flags: u8, target: Ipv6Addr) -> Vec<u8> {
    [&[kind, 0, 0, 0, flags, 0, 0, 0][..], &target.octets()].concat()
}

/// Finds the target link-layer address among the options of a neighbor advertisement.
fn target_mac(mut options: &[u8]) -> Option<Mac> {
    loop {
        match *options.first_chunk::<8>()? {
            [_, 0, ..] => return None,
            [OPTION_TARGET_MAC, _, mac @ ..] => return Some(Mac(mac)),
            [_, length, ..] => options = options.get(8 * usize::from(length)..)?,
        }
    }
}

fn solicited_node(ip: Ipv6Addr) -> Ipv6Addr {
    let prefix = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
    Ipv6Addr::from_bits(prefix.to_bits() | ip.to_bits() & 0xff_ffff)
}

fn multicast_mac(group: Ipv6Addr) -> Mac {
    let [.., a, b, c, d] = group.octets();
    Mac([0x33, 0x33, a, b, c, d])
}

/// Returns the Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let add = |sum: u16, word: &[u8; 2]| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    };
    !bytes.as_chunks().0.iter().fold(0, add)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: Mac = Mac([2, 0, 0, 0, 0, 2]);

    fn codecs(ip: &str, source: &str) -> (Codec, Codec) {
        let ip = ip.parse().unwrap();
        let ours = Codec { ip, mac: Mac([2, 0, 0, 0, 0, 1]), source: source.parse().ok() };
        (ours, Codec { ip, mac: OTHER, source: None })
    }

    /// Asserts how `frame` is decoded, and that no truncated copy is.
    #[track_caller]
    fn assert_claim(codec: &Codec, frame: &[u8], is_from_host: bool) {
        assert_eq!(codec.claim(frame), Some(Claim { mac: OTHER, is_from_host }));
        for length in 0..frame.len() {
            assert_eq!(codec.claim(&frame[..length]), None, "{length} bytes");
        }
    }

    #[test]
    fn only_an_arp_reply_to_the_probe_is_from_the_host() {
        let (ours, theirs) = codecs("10.0.0.100", "10.0.0.1");
        let reply = |sender: [u8; 4], target: [u8; 4]| {
            let fields = [&ARP_REPLY[..], &OTHER.0, &sender, &ours.mac.0, &target];
            theirs.ethernet(ours.mac, ETHERTYPE_ARP, &fields)
        };
        assert_claim(&ours, &reply([10, 0, 0, 100], [10, 0, 0, 1]), false);
        assert_claim(&ours, &reply([10, 0, 0, 100], [0; 4]), true);
        assert_eq!(ours.claim(&reply([10, 0, 0, 101], [0; 4])), None);
        assert_eq!(ours.claim(&theirs.announcement(false)), None);
    }

    #[test]
    fn solicited_advertisement_with_a_mac_address_may_be_cached() {
        let (ours, theirs) = codecs("fd00::100", "fd00::1");
        let ip = "fd00::100".parse().unwrap();
        let reply = |options: &[u8]| {
            let mut message = discovery_message(ADVERTISEMENT, FLAG_SOLICITED, ip);
            message.extend(options);
            theirs.icmpv6(ours.mac, ip, "fd00::1".parse().unwrap(), message)
        };
        let unknown_option = [99, 1, 0, 0, 0, 0, 0, 0].into_iter();
        let options: Vec<u8> = unknown_option.chain(theirs.mac_option(OPTION_TARGET_MAC)).collect();
        assert_claim(&ours, &reply(&options), false);
        assert_claim(&ours, &reply(&[]), true);
        assert_claim(&ours, &theirs.announcement(false), true);
        assert_eq!(ours.claim(&ours.announcement(false)), None);
        assert_eq!(target_mac(&[0; 8]), None, "an empty option must not loop forever");
    }

    #[test]
    fn hold_query_is_answered_only_for_the_same_address() {
        let (ours, theirs) = codecs("10.0.0.100", "10.0.0.1");
        let query = ours.hold_query(OTHER);
        let reply = theirs.hold_reply(&query, 7).unwrap();
        assert_eq!(ours.hold_id(&reply), Some(7));
        assert_eq!(ours.hold_reply(&reply, 8), None);
        assert_eq!(codecs("10.0.0.101", "").1.hold_reply(&query, 7), None);
    }
}
