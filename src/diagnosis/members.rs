//! Describes what is wrong with a member, for the problems and for `/members`.

use ringrift_proto::membership::Event as MemberEvent;
use ringrift_proto::node::Event;
use ringrift_proto::node::status::MemberStatus;

use crate::telemetry::events;

/// Describes a second live process that uses the member's name, in the words of the corresponding
/// event.
pub(crate) fn conflict(member: &MemberStatus) -> Option<String> {
    let second = member.duplicate?;
    let (member, address) = (member.id, member.address.unwrap_or(second));
    Some(events::sentence(&Event::Member(MemberEvent::NameInConflict { member, address, second })))
}

/// Describes an advertised address that this node rejected, in the words of the corresponding
/// event.
pub(crate) fn address_refused(member: &MemberStatus) -> Option<String> {
    let ((address, why), member) = (member.unroutable_address?, member.id);
    Some(events::sentence(&Event::Member(MemberEvent::AddressRefused { member, address, why })))
}
