//! The wire format of ringrift-p2p: typed messages and their checksummed binary encoding.
//!
//! [`encode`] turns an [`Envelope`] into a datagram, and [`decode`] turns it back. The crate has no
//! clock, no I/O and no state.
//!
//! | module | contents |
//! |---|---|
//! | `message`, `update`, `voter_set`, `priority`, `bulletin`, `labels` | the messages and their fields |
//! | `lock`, `lock_table` | lock requests, and replication of the lock table |
//! | `candidate` | what a client of a service reports with each lock request |
//! | `kind` | the wire code of each message kind |
//! | `id` | node names and process identities |
//! | `envelope` | a message with its sender, and the header |
//! | `codec`, `encoding`, `piggyback` | the payload encoding |
//! | `seal` | encryption of datagrams |
//! | `error` | encoding and decoding errors |
//!
//! The rest of this page specifies version 1 of the format.
//!
//! # The datagram
//!
//! A datagram is a 22-byte header followed by a payload, at most [`MAX_DATAGRAM`] bytes in total.
//! Integers in the header are little-endian.
//!
//! | offset | length | field | value |
//! |---|---|---|---|
//! | 0 | 2 | magic | `52 52`, ASCII "RR" |
//! | 2 | 1 | version | 1 |
//! | 3 | 1 | flags | bit 0: encrypted; every other bit is 0 |
//! | 4 | 4 | cluster tag | CRC32 of the cluster's name, [`cluster_tag`] |
//! | 8 | 2 | length | length of the whole datagram |
//! | 10 | 4 | checksum | CRC32 of the whole datagram, with these four bytes set to 0 |
//! | 14 | 8 | nonce | the sender's [`Boot::nonce`] |
//! | 22 | | payload | |
//!
//! CRC32 is the IEEE variant used by Ethernet and zlib. It detects any single flipped bit and any
//! burst error of up to 32 bits, but does not protect against forgery.
//!
//! # The payload
//!
//! | length | field | value |
//! |---|---|---|
//! | 1 | name length | 1 to 63 |
//! | 1 to 63 | name | the sender's name: letters, digits, `.`, `_`, `-` |
//! | 1 to 9 | sequence | the sender's [`Boot::sequence`], as a variable-length integer |
//! | 1 | kind | the code of the message's [`Kind`] |
//! | rest | body | the fields of the message, in declaration order |
//!
//! Fields use the standard configuration of bincode 2:
//!
//! | type | encoding |
//! |---|---|
//! | `u8` | one byte |
//! | `u16`, `u32`, `u64` | one byte if below 251; otherwise the shortest of `fb` and two bytes, `fc` and four, or `fd` and eight, little-endian |
//! | `bool` | 0 or 1 |
//! | `Option` | 0, or 1 followed by the value |
//! | enum | the zero-based index of the variant as a `u32`, then its fields |
//! | [`NodeId`] | its length in one byte, then its bytes |
//! | [`VoterSet`] | its ID, cluster, target size and `next`; the number of voters in one byte, at most [`MAX_VOTERS`]; then the voters, sorted by name; then a [`WorkStop`], if bit 7 of that byte is set |
//! | [`Labels`] | their number in one byte; then each key and its value, sorted by key, as a `u16` length followed by UTF-8 |
//! | `SocketAddr` | 0 and four bytes of IPv4, or 1 and sixteen bytes of IPv6; then the port as a `u16`. IPv6 scope and flow label are not carried |
//!
//! The most frequent messages are packed more tightly. The digest in [`Ping`] and [`Ack`] is four
//! bytes, little-endian, and [`Ping`], [`Ack`], [`PingReq`] and [`Gossip`] end with their
//! piggybacked data:
//!
//! | length | field | value |
//! |---|---|---|
//! | 1 | descriptor | bit 7: `wants_beacon` in a ping, `notice` in an ack; bit 6: a beacon follows (never in a ping-req); bits 0 to 5: the number of updates, at most [`MAX_UPDATES`] |
//! | | beacon | the fields of [`Beacon`], if flagged |
//! | | updates | that number of [`Update`]s |
//! | | notice | the fields of [`VoterNotice`], if flagged |
//!
//! # Canonical encoding
//!
//! Each envelope has exactly one encoding. Unknown flags and enum values, integers that are longer
//! than necessary, and trailing bytes are rejected. Any input therefore decodes either to an error
//! or to an envelope that encodes to the same bytes. [`DecodeError`] lists the possible errors. The
//! header is checked before anything else is read.
//!
//! # Evolving the format
//!
//! New kinds and enum variants are appended, and never change their meaning. A node that does not
//! know them harmlessly rejects the datagram ([`DecodeError::UnknownKind`],
//! [`DecodeError::Choice`]). New fields and changes to the header require a new version. A node
//! sends a version later than [`OLDEST_VERSION`] only to voters, and only while all of them can
//! read it ([`encode_as`]). The magic and the version keep their offsets in every version.
//!
//! # Encrypted datagrams
//!
//! [`seal`] encrypts a datagram written by [`encode`], and [`open`] decrypts it. Flag bit 0 is set,
//! and the header is otherwise laid out as above. The payload is:
//!
//! | length | field | value |
//! |---|---|---|
//! | 8 | counter | little-endian; never reused by a process |
//! | | ciphertext | the encrypted payload |
//! | 16 | tag | the authentication tag |
//!
//! The cipher is XChaCha20-Poly1305. The associated data is the header with its checksum set to 0,
//! and the nonce is the boot nonce, the counter and eight zero bytes.
//! The additional [`SEAL_LEN`] bytes count towards [`MAX_DATAGRAM`].

mod bulletin;
mod candidate;
mod codec;
mod encoding;
mod envelope;
mod error;
mod id;
mod kind;
mod labels;
mod lock;
mod lock_table;
mod message;
mod piggyback;
mod priority;
mod seal;
mod update;
mod voter_set;

pub use bulletin::{Bulletin, MAX_REMOVALS, MAX_SECTIONS, Removal, RemovalState};
pub use candidate::{
    Addresses, Candidate, Evidence, Health, MAX_ADDRESSES, Marks, Reason, ServiceRequest, Stage,
};
pub use codec::{decode, encode, encode_as};
pub use envelope::{Envelope, OLDEST_VERSION, VERSION, cluster_tag};
pub use error::{DecodeError, EncodeError};
pub use id::{Boot, NodeId, NodeIdError};
pub use kind::Kind;
pub use labels::{LabelError, Labels, MAX_LABEL_BYTES, MAX_LABELS, MemberLabels};
pub use lock::{
    BadLockName, Caller, Invocation, JobRequest, LAST_RANK, LOCK_REVISION, Limit, LockName, LockOp,
    LockProbe, LockRequest, LockResponse, LockResult, Outcome, Report, Run, Ttl, UserName,
};
pub use lock_table::{
    Batch, Change, Entry, Grant, JobKey, Payload, Position, ReplicaHealth, ReplicaStatus,
    TableFlags, TableSync, TableVersion, Transfer,
};
pub use message::{
    Ack, Beacon, Conflict, ForwardedTrigger, Gossip, Heartbeat, HeartbeatReply, MAX_ROW, Message,
    Nack, Ping, PingReq, PreVote, PreVoteReply, PreVoteResult, Pull, Reachability, Refusal,
    RelayedAck, Release, TimeoutNow, TransferRejection, TransferReply, TransferRequest, Verdict,
    VoteReply, VoteRequest, VoterSetReply, VoterSetRequest,
};
pub use priority::{Eligibility, LeaderNotice, Priority, VoterNotice};
pub use seal::{
    BadKey, BlobKind, Decrypted, Key, KeyId, SEAL_LEN, is_sealed, open, peek_nonce_and_counter,
    seal,
};
pub use update::{MAX_UPDATES, MemberState, Update, Updates};
pub use voter_set::{MAX_VOTERS, Voter, VoterSet, VoterSetId, WorkStop};

/// The largest datagram that a node sends or accepts, in bytes, header included.
///
/// Tailscale's MTU is 1,280; IPv6 and UDP headers take 48 of it.
pub const MAX_DATAGRAM: usize = 1_200;
