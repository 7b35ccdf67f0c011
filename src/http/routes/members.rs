//! `GET /members`: the membership table, and the reachability between voters.

use core::net::SocketAddr;
use ringrift_client::api::{
    Accusation, LinkInfo, MemberInfo, MembersResponse, ProbeCounts, RefutationInfo, SuspicionInfo,
    VoterReachability,
};
use ringrift_proto::node::status::{LinkQuality, MemberStatus, ReachabilityRow};

use crate::diagnosis::peers::{address_refused, conflict};
use crate::http::context::{RequestContext, millis, name, names};
use crate::state::member_filter::MemberFilter;

/// Builds the response. This node is listed first.
pub(super) fn response(context: &RequestContext<'_>, filter: &MemberFilter) -> MembersResponse {
    let status = context.view.status;
    let local_member = MemberInfo {
        node_id: context.node_id(),
        is_self: true,
        state: context.view.health_of(status.node).into_str().to_owned(),
        since_seconds: context.seconds_since(status.started_at),
        boot_sequence: Some(status.boot.sequence),
        incarnation: status.incarnation,
        address: Some(context.info.address.get().to_string()),
        last_seen_seconds: Some(0.0),
        ..MemberInfo::default()
    };
    let others = status.members.iter().map(|member| (member.id, member_info(context, member)));

    let mut members = Vec::new();
    for (id, member) in core::iter::once((status.node, local_member)).chain(others) {
        if filter.matches(&member.state, status.labels_of(id)) {
            members.push(MemberInfo { labels: status.labels_of(id).clone(), ..member });
        }
    }

    let rows = status.reachability.iter();
    MembersResponse {
        node_id: context.node_id(),
        local_health: status.local_health,
        members,
        voter_reachability: rows
            .map(|row| (row.reporter.to_string(), reachability(context, row)))
            .collect(),
    }
}

fn member_info(context: &RequestContext<'_>, member: &MemberStatus) -> MemberInfo {
    let accusations = &member.accusations;
    MemberInfo {
        node_id: member.id.to_string(),
        is_self: false,
        state: context.view.health_of(member.id).into_str().to_owned(),
        since_seconds: context.seconds_since(member.since),
        boot_sequence: member.sequence,
        incarnation: member.incarnation,
        address: context.gossip_address(member.id).map(|address| address.to_string()),
        via: member.address.map(|address| transport_name(context, address).to_owned()),
        rtt_ms: member.round_trip.map(millis),
        packet_loss_rate: f64::from(member.loss_permille) / 1e3,
        last_seen_seconds: member.last_heard.map(|heard_at| context.seconds_since(heard_at)),
        suspected_by: names(accusations.accusers.iter().map(|(accuser, _)| *accuser)),
        suspicion: suspicion(context, member),
        declared_dead_by: name(accusations.declared_dead_by),
        last_refutation: accusations.refuted.as_ref().map(|refutation| RefutationInfo {
            how: refutation.how.into_str().to_owned(),
            seconds_ago: context.seconds_since(refutation.at),
            accused_by: names(refutation.accusers.iter().copied()),
        }),
        held_off: accusations.suppressed_until.is_some(),
        held_off_seconds_left: accusations
            .suppressed_until
            .map(|until| context.seconds_until(until)),
        probes: Some(ProbeCounts {
            answered: member.probes_answered,
            failed: member.probes_failed,
            late: accusations.late_acks,
        }),
        conflict: conflict(member),
        address_refused: address_refused(member),
        ..MemberInfo::default()
    }
}

fn transport_name(context: &RequestContext<'_>, address: SocketAddr) -> &'static str {
    if context.info.tcp_peers.load().contains(&address) { "tcp" } else { "udp" }
}

/// Describes a suspicion. The first accuser raised it, and the others confirmed it.
fn suspicion(context: &RequestContext<'_>, member: &MemberStatus) -> Option<SuspicionInfo> {
    let mut accusers = member.accusations.accusers.iter().map(|&(by, since)| Accusation {
        by: by.to_string(),
        since_seconds: context.seconds_since(since),
    });
    let Accusation { by, since_seconds } = accusers.next()?;
    Some(SuspicionInfo { by, since_seconds, confirmed_by: accusers.collect() })
}

fn reachability(context: &RequestContext<'_>, row: &ReachabilityRow) -> VoterReachability {
    VoterReachability {
        told_seconds_ago: context.seconds_since(row.received_at),
        hears: row
            .links
            .iter()
            .map(|(peer, quality)| (peer.to_string(), quality.map(link_info)))
            .collect(),
    }
}

fn link_info(quality: LinkQuality) -> LinkInfo {
    LinkInfo {
        rtt_ms_below: millis(quality.round_trip),
        packet_loss_rate_up_to: f64::from(quality.loss) / 1e3,
    }
}
