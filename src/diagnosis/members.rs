//! Describes what is wrong with a member, for the problems and for `/members`.

use ringrift_proto::membership::Event as MemberEvent;
use ringrift_proto::node::Event;
use ringrift_proto::node::status::MemberStatus;

use crate::telemetry::events;

/// Describes a second live process that uses the member's name, in the words of the corresponding
/// event.
pub(crate) fn conflict(member: &MemberStatus) -> Option<String> {
    let second = member.duplicate?;
    let address = member.address.unwrap_or(second);
    let event = MemberEvent::NameInConflict { member: member.id, address, second };
    Some(events::sentence(&Event::Member(event)))
}

/// Describes an advertised address that this node rejected, in the words of the corresponding
/// event.
pub(crate) fn address_refused(member: &MemberStatus) -> Option<String> {
    let (address, why) = member.unroutable_address?;
    let event = MemberEvent::AddressRefused { member: member.id, address, why };
    Some(events::sentence(&Event::Member(event)))
}
