//! Classifies datagrams and outputs for the engine's ordering rules.

use ringrift_proto::node::{Event, Output, Write};
use ringrift_wire::{Kind, Message};

/// Returns whether leases or votes depend on this kind of message.
pub(super) const fn is_election(kind: Kind) -> bool {
    !kind.is_gossip() && !kind.is_lock() && !matches!(kind, Kind::Reachability)
}

/// Returns whether the status must be published before this output, because the output announces a
/// leader or lets another node lead.
pub(super) const fn changes_leadership(output: &Output) -> bool {
    match output {
        Output::Notify(Event::Election(event)) => event.changes_leadership(),
        // These can be too frequent to publish for each one, especially in a large cluster.
        Output::Notify(
            Event::Member(_)
            | Event::Lock(_)
            | Event::ForeignAddress { .. }
            | Event::MachineAdmitted { .. }
            | Event::AdminCommand(_),
        ) => false,
        Output::Send { message: Message::Release(_), .. } => true,
        Output::Persist { .. }
        | Output::StoreTable(_)
        | Output::StoreRemovals(_)
        | Output::Send { .. }
        | Output::StartWork { .. }
        | Output::StopWork { .. }
        | Output::Reply { .. } => false,
    }
}

/// Returns whether the crash release may change with this output: the node campaigns in a new term,
/// or a voter has a new address.
pub(super) const fn may_change_crash_release(output: &Output) -> bool {
    matches!(
        output,
        Output::Persist { write: Write::Record { .. }, .. } | Output::Notify(Event::Member(_))
    )
}
