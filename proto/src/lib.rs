//! The ringrift-p2p protocol as sans-I/O state machines: membership, leader election and locks.
//!
//! A [`node::Node`] consumes inputs (datagrams, timeouts and commands) and produces outputs
//! (datagrams to send, state to persist and events). It has no clock, socket, file, log or hidden
//! randomness, so the same inputs always produce the same outputs. The simulator in `tests/sim`
//! therefore runs the same code as production.
//!
//! | module | responsibility |
//! |---|---|
//! | [`node`] | the top-level state machine, which connects the next three |
//! | [`membership`] | failure detection: SWIM with Lifeguard |
//! | [`election`] | electing at most one leader, which holds a lease from a quorum of voters |
//! | [`locks`] | named locks and job history, replicated among the voters |
//! | [`transport_choice`] | choosing between UDP and the TCP fallback |
//! | [`path_monitor`] | monitoring each address of the hosts that have an address list |
//! | [`time`], [`rng`] | instants without `now()`, and a seeded generator |
//! | `setup`, `sender` | the identity of this node, and of the sender of a datagram |
//! | [`past_promises`] | when a voter last made a promise |
//! | [`audit`] | the record of an admin command |
//! | [`stalls`] | a record of short outages, for advice to the operator |
//! | [`hash`], [`private_ranges`], [`tailscale`], `latest` | small helpers |
//!
//! # Failure modes and how they are prevented
//!
//! | failure mode | prevention |
//! |---|---|
//! | Split brain, because a majority is counted among the live voters only | A quorum is a strict majority of the *whole* voter set ([`ringrift_wire::VoterSet::quorum`]). Becoming leader requires a [`election::tally::QuorumProof`]. |
//! | A deposed leader resumes after a pause | Leadership means `now < lease end`, checked at the time of use on a clock that includes suspend. |
//! | Network delay extends a lease | [`election::lease`] counts from when the acknowledged request was sent, minus clock drift and a safety margin. |
//! | A voter votes twice after a crash | A vote is durable before it is sent. A restarted voter either recovers its promise or abstains. |
//! | Slow failover, because its stages run in sequence | Suspecting the leader starts the pre-vote, so the responses are in when the lease expires. |
//! | Flapping leadership | A pre-vote is not binding, and voters that follow a leader reject it. Priorities are bucketed and frozen, and a returning voter does not take over. |
//! | No leader despite a connected majority, because the preferred voter is partially partitioned | Only a voter with round trips to a quorum campaigns or claims a higher rank. |
//! | The status still names a dead leader | Knowledge of a leader expires with its lease, even if it was relayed by other nodes. |

pub mod audit;
pub mod election;
pub mod hash;
mod latest;
pub mod locks;
pub mod membership;
pub mod node;
pub mod past_promises;
pub mod path_monitor;
pub mod private_ranges;
pub mod rng;
mod sender;
mod setup;
pub mod stalls;
pub mod tailscale;
pub mod time;
pub mod transport_choice;
