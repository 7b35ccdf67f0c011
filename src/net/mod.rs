//! Sends and receives datagrams between nodes, and resolves their addresses.
//!
//! | module | purpose |
//! |---|---|
//! | [`udp`], [`peer_sockets`] | UDP sockets, with a dedicated receive queue per voter |
//! | [`transport`], [`streams`] | the TCP fallback for peers that UDP does not reach |
//! | [`multipath`], [`probe`] | probes and copies for the hosts that have an address list |
//! | [`encryption`] | gossip keys and datagram encryption |
//! | [`bind_addr`], [`ports`], [`advertise_addr`] | the addresses that a node binds and advertises |
//! | [`address_tracker`] | changes of the advertised address |
//! | [`source_pin`] | the source address of gossip on a machine with several IPv6 addresses |
//! | `check` | the probe datagrams of `check --net` |
//! | [`peer_names`], [`resolver`] | resolution of peers' host names |
//! | [`tailscale`] | the state of Tailscale on this machine |

pub mod address_tracker;
pub mod advertise_addr;
pub mod bind_addr;
pub(crate) mod check;
pub mod encryption;
pub mod multipath;
pub mod peer_names;
pub mod peer_sockets;
pub mod ports;
pub mod probe;
pub mod resolver;
pub mod source_pin;
pub mod streams;
pub mod tailscale;
pub mod transport;
pub mod udp;
