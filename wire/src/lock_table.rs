//! The changes that make up the replicated lock table, and the messages that replicate them.
//!
//! ```text
//! leader                                voter
//!     Query                      ->
//!                                <-     Status
//!     Fetch                      ->                   only if the voter's table is newer
//!                                <-     Transfer ...
//!     Transfer ...               ->
//!                                <-     Status        on receipt, and again once it is on disk
//! ```

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use core::iter::Peekable;

use crate::encoding::{BAD_FLAG, CONFIG, encoded_len};
use crate::{Invocation, LockName, NodeId, Run, Ttl, UserName};

/// Identifies a state of the table: two replicas with the same version have the same contents. The
/// newer one is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct TableVersion {
    /// The term of the leader that made the last change.
    pub term: u64,
    /// The number of changes so far.
    pub index: u64,
}

/// Flags that apply to the whole table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct TableFlags {
    /// A leader has found too few intact tables to rule out unrecorded grants.
    pub settling: bool,
    /// Recorded grants may have been lost.
    pub quarantined: bool,
    /// The cluster has issued a grant, so the loss of too many tables requires a quarantine.
    pub has_granted: bool,
}

/// The current holder of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Grant {
    pub node: NodeId,
    /// The ID of the acquisition, as in [`LockRequest::attempt`](crate::LockRequest::attempt).
    pub attempt: u64,
    pub token: u64,
    /// The TTL that the holder requested.
    pub ttl: Ttl,
    /// The holder's deadline is at most this long after some instant at which the granting leader
    /// held its lease. This is about the TTL, but less once the holder has been silent for a while.
    pub bound_ms: u32,
    /// Whether a new leader must count the whole bound from its election. No leader sets this, but
    /// a table that was stored beside a 0.2.0 voter may have it.
    pub is_unanchored: bool,
}

/// Identifies the history of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct JobKey {
    pub lock: LockName,
    pub user: UserName,
}

impl JobKey {
    #[must_use]
    pub const fn new(lock: LockName, invocation: &Invocation) -> Self {
        Self { lock, user: invocation.user }
    }
}

/// One change to the table. A snapshot is a list of changes to an empty table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Change {
    Flags(TableFlags),
    /// Sets or replaces the holder of a lock.
    Grant {
        lock: LockName,
        grant: Grant,
    },
    Release {
        lock: LockName,
    },
    /// Adds a run, or replaces the one with the same token.
    Run {
        lock: LockName,
        run: Run,
    },
    /// Sets the time of a job's last success, which may be older than its recorded runs.
    LastSuccess {
        job: JobKey,
        at_ms: u64,
    },
    ForgetJob {
        job: JobKey,
    },
}

/// A change, with the term of the leader that made it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Entry {
    pub term: u64,
    pub change: Change,
}

impl Change {
    /// Appends the encoding of this change, which is also its form on disk.
    pub fn encode_to(&self, bytes: &mut Vec<u8>) {
        let start = bytes.len();
        bytes.resize(start + encoded_len(self), 0);
        // Cannot fail: the slice has exactly the required length.
        let _ = bincode::encode_into_slice(self, &mut bytes[start..], CONFIG);
    }

    /// Decodes a change from the front of `bytes`, and advances past it.
    #[must_use]
    pub fn decode_from(bytes: &mut &[u8]) -> Option<Self> {
        let (change, length) = bincode::decode_from_slice(bytes, CONFIG).ok()?;
        *bytes = bytes.get(length..)?;
        Some(change)
    }
}

/// The maximum number of items in a [`Batch`].
const MAX_BATCH: usize = 32;

/// The maximum encoded size of a [`Batch`], chosen so that a [`Transfer`] fits in an encrypted
/// datagram with any sender name.
const BATCH_BYTES: usize = 960;

/// A list of items that fits in one datagram. It is encoded as a one-byte count followed by the
/// items.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Batch<T>(Vec<T>);

impl<T: Encode> Batch<T> {
    /// Takes items from the front of `items` until the batch is full.
    pub fn take(items: &mut Peekable<impl Iterator<Item = T>>) -> Self {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < MAX_BATCH
            && let Some(item) = items.next_if(|item| bytes + encoded_len(item) <= BATCH_BYTES)
        {
            bytes += encoded_len(&item);
            batch.push(item);
        }
        Self(batch)
    }
}

impl<T> core::ops::Deref for Batch<T> {
    type Target = [T];
    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T: Encode> Encode for Batch<T> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.0.len() as u8).encode(encoder)?;
        self.0.iter().try_for_each(|item| item.encode(encoder))
    }
}

impl<Context, T: Decode<Context>> Decode<Context> for Batch<T> {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let count = usize::from(u8::decode(decoder)?);
        if count > MAX_BATCH {
            return Err(DecodeError::Other(BAD_FLAG));
        }
        (0..count).map(|_| T::decode(decoder)).collect::<Result<_, _>>().map(Self)
    }
}

bincode::impl_borrow_decode!(Batch<Entry>);
bincode::impl_borrow_decode!(Batch<Change>);

/// How far a replica can be trusted. A leader resets it to `Intact` by bringing the replica up to
/// date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub enum ReplicaHealth {
    #[default]
    Intact,
    /// The replica has everything that it acknowledged, but its file does not record the node's
    /// previous start.
    Stale,
    /// The replica's file was missing or damaged, so it may lack changes that it acknowledged.
    Lost,
    /// The node has made itself the only voter, so it may lack changes that the previous majority
    /// committed.
    Rescued,
}

/// The progress of a replica. A greater position is further ahead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Position {
    pub version: TableVersion,
    /// The version of the snapshot being received, and the number of its changes received so far.
    pub snapshot: Option<(TableVersion, u32)>,
}

/// A voter's description of its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct ReplicaStatus {
    /// The term of the leader that sent the query.
    pub term: u64,
    /// The ID of the voter's vote store.
    pub store: u64,
    pub position: Position,
    /// The version that is on stable storage.
    pub durable: TableVersion,
    pub health: ReplicaHealth,
}

/// A part of the table.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Payload {
    /// The changes that follow the version `after`.
    Entries { after: TableVersion, entries: Batch<Entry> },
    /// The changes starting at `offset`, out of the `total` that make up the table at `version`.
    Snapshot { version: TableVersion, total: u32, offset: u32, changes: Batch<Change> },
}

/// One chunk of table replication, unrelated to leadership transfer. Chunks are sent in windows of
/// several datagrams to bring a replica up to date.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Transfer {
    /// The leader's term.
    pub term: u64,
    /// A process nonce and a table version, set only by a leader. That process's replica counts as
    /// intact once it reaches that version.
    pub intact_at: Option<(u64, TableVersion)>,
    /// Marks the last datagram of a window, which the receiver acknowledges.
    pub is_last: bool,
    pub payload: Payload,
}

/// A message between the replicas of the lock table.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum TableSync {
    /// Never sent. It keeps the later variants at their positions on the wire.
    Reserved,
    /// The leader of this term asks for a [`ReplicaStatus`].
    Query {
        term: u64,
    },
    Status(ReplicaStatus),
    /// A new leader asks for the changes that follow its own position.
    Fetch {
        term: u64,
        position: Position,
    },
    Transfer(Transfer),
    /// The reply to a [`LockProbe`](crate::LockProbe), with the sender's
    /// [revision](crate::LOCK_REVISION).
    Revision(u8),
    /// Replaces `Status` in reply to a `Query`, if the voter knows how long ago it last made a
    /// promise to an earlier leadership.
    StatusWithAge {
        status: ReplicaStatus,
        promise_age_ms: u32,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Boot, Envelope, MAX_DATAGRAM, Message, Outcome, SEAL_LEN};

    fn run(name: &str) -> Change {
        let (max, user) = (u64::MAX, name.parse().unwrap());
        let invocation =
            Invocation { user, due_ms: max, within_ms: u32::MAX, force: true, retry: true };
        let run = Run {
            token: max,
            node: name.parse().unwrap(),
            attempt: max,
            invocation,
            started_ms: max,
            outcome: Outcome::Finished,
            exit_status: Some(1),
            duration_ms: Some(max),
        };
        Change::Run { lock: name.parse().unwrap(), run }
    }

    #[test]
    fn full_batch_fits_encrypted_datagram() {
        let version = TableVersion { term: u64::MAX, index: u64::MAX };
        for length in 1..=63 {
            let changes = Batch::take(&mut core::iter::repeat(run(&"x".repeat(length))).peekable());
            assert!(changes.len() >= 3);
            let payload = Payload::Snapshot { version, total: u32::MAX, offset: u32::MAX, changes };
            let transfer = Transfer {
                term: u64::MAX,
                intact_at: Some((u64::MAX, version)),
                is_last: true,
                payload,
            };
            let envelope = Envelope {
                sender: "x".repeat(63).parse().unwrap(),
                boot: Boot { sequence: u64::MAX, nonce: 1 },
                message: Message::TableSync(TableSync::Transfer(transfer)),
            };
            assert!(envelope.encoded_len() + SEAL_LEN <= MAX_DATAGRAM, "names of {length} bytes");
        }
    }

    #[test]
    fn stored_changes_round_trip_and_detect_truncation() {
        let mut bytes = Vec::new();
        run("a").encode_to(&mut bytes);
        run("b").encode_to(&mut bytes);
        let mut rest = &bytes[..bytes.len() - 1];
        assert_eq!(Change::decode_from(&mut rest), Some(run("a")));
        assert_eq!(Change::decode_from(&mut rest), None);
    }
}
