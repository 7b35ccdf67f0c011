//! Rewrites a voter's lock messages into those that release 0.4.0 would have sent.

use ringrift_wire::{Batch, Change, Entry, Message, Payload, TableSync, Ttl};

pub(crate) fn rewrite(message: &mut Message) {
    match message {
        Message::LockClaim(probe) => probe.term = 1,
        Message::TableSync(TableSync::Revision(revision)) => *revision = 1,
        &mut Message::TableSync(TableSync::StatusWithAge { status, .. }) => {
            *message = Message::TableSync(TableSync::Status(status));
        }
        Message::TableSync(TableSync::Transfer(transfer)) => match &mut transfer.payload {
            Payload::Entries { entries, .. } => {
                let rewritten = entries
                    .iter()
                    .map(|&entry| Entry { change: with_bare_ttl(entry.change), ..entry });
                *entries = Batch::take(&mut rewritten.peekable());
            }
            Payload::Snapshot { changes, .. } => {
                *changes = Batch::take(&mut changes.iter().copied().map(with_bare_ttl).peekable());
            }
        },
        _ => {}
    }
}

/// That release records the TTL as the bound, without an allowance for the age of the anchor.
fn with_bare_ttl(mut change: Change) -> Change {
    if let Change::Grant { grant, .. } = &mut change {
        grant.bound_ms = match (grant.ttl, grant.bound_ms) {
            (Ttl::Fixed { ms }, bound_ms) => ms.min(bound_ms),
            // The default TTL of an address is 3.4 s or a multiple of 0.5 s.
            (Ttl::Auto { .. }, 3_540) => 3_400,
            (Ttl::Auto { .. }, bound_ms @ ..=5_501) => bound_ms / 500 * 500,
            (Ttl::Auto { .. }, bound_ms) => bound_ms,
        };
    }
    change
}
