//! Detects name and address conflicts between a joining node and the existing members.

use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use hyper::StatusCode;
use ringrift_client::api::ErrorCode;
use ringrift_proto::node::status::Status;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use crate::config::Config;
use crate::http::response::HttpResponse;

/// How long an admitted name stays reserved, giving the machine time to start its node.
const RESERVATION_TTL: Duration = Duration::from_secs(600);

const MAX_RESERVATIONS: usize = 1_024;

/// A joining node that has presented a valid token.
#[derive(Clone, Copy, Debug)]
pub(in crate::http) struct Applicant {
    pub(in crate::http) name: NodeId,
    pub(in crate::http) address: SocketAddr,
    /// Whether the operator chose the name, as opposed to a host name that another machine may
    /// happen to share.
    pub(in crate::http) is_name_explicit: bool,
    pub(in crate::http) replaces: Option<NodeId>,
}

/// The names that this node has recently admitted, each with the machine's address and the time of
/// admission.
#[derive(Debug, Default)]
pub(in crate::http) struct Reservations(Mutex<BTreeMap<NodeId, (IpAddr, Instant)>>);

impl Reservations {
    /// Reserves the applicant's name. A dry run only checks that it is available.
    pub(in crate::http) fn reserve(
        &self,
        applicant: &Applicant,
        now: Instant,
        is_dry_run: bool,
    ) -> Result<(), HttpResponse> {
        let Applicant { name, address, is_name_explicit, .. } = *applicant;
        let mut reserved = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reserved.retain(|_, (_, reserved_at)| now.since(*reserved_at) < RESERVATION_TTL);

        if let Some((holder, _)) = reserved.get(&name)
            && *holder != address.ip()
            && !is_name_explicit
        {
            return Err(name_taken(name, *holder, ""));
        }

        if !is_dry_run && reserved.len() < MAX_RESERVATIONS {
            reserved.insert(name, (address.ip(), now));
        }
        Ok(())
    }
}

/// Checks the applicant against the known members. `own_address` is this node's address.
pub(super) fn check(
    applicant: &Applicant,
    config: &Config,
    status: &Status,
    own_address: SocketAddr,
) -> Result<(), HttpResponse> {
    check_name(applicant, status, own_address)?;
    check_address(applicant, status)?;
    check_listed_name(applicant, config, status)?;
    check_replaced(applicant, status)
}

fn check_name(
    applicant: &Applicant,
    status: &Status,
    own_address: SocketAddr,
) -> Result<(), HttpResponse> {
    let Applicant { name, address, is_name_explicit, replaces } = *applicant;
    // The address of the node that already has this name, and whether it is reachable.
    let (holder, is_reachable) = if name == status.node {
        (own_address.ip(), true)
    } else if let Some(member) = status.member(name)
        && let Some(member_address) = member.address
    {
        (member_address.ip(), member.is_reachable())
    } else {
        return Ok(());
    };
    if holder == address.ip() {
        return Ok(());
    }

    // Voters are identified by name, so the old machine could take the vote back if it returned.
    if replaces == Some(name) {
        let hint = ". A replacement needs a name of its own, so that the old machine stays out if \
                    it returns";
        return Err(name_taken(name, holder, hint));
    }
    if is_reachable {
        return Err(name_taken(name, holder, ""));
    }
    if status.voter_set.contains(name) && !is_name_explicit {
        let hint = format!(". That machine is down; to replace it, also add `--replace {name}`");
        return Err(name_taken(name, holder, &hint));
    }
    Ok(())
}

fn check_address(applicant: &Applicant, status: &Status) -> Result<(), HttpResponse> {
    let Applicant { name, address, replaces, .. } = *applicant;
    let voters = status.voter_set.voters();
    if let Some(holder) = voters.iter().find(|voter| voter.address == address && voter.id != name)
        && replaces != Some(holder.id)
    {
        let replaced = holder.id;
        let message = format!(
            "{} is the address of voter {replaced}; to replace it, add `--replace {replaced}`",
            address.ip()
        );
        return Err(HttpResponse::error(StatusCode::CONFLICT, ErrorCode::AddressTaken, message));
    }
    Ok(())
}

/// Checks that a host name does not give a configured host a second name.
fn check_listed_name(
    applicant: &Applicant,
    config: &Config,
    status: &Status,
) -> Result<(), HttpResponse> {
    let Applicant { name, address, is_name_explicit, replaces } = *applicant;
    if is_name_explicit {
        return Ok(());
    }

    for member in &status.members {
        let listed = member.id;
        let Some(host) = config.hosts.get(&listed) else { continue };
        let has_address = member.address == Some(address)
            || (host.port == address.port() && host.more_addresses.contains(&address.ip()));
        // The file keeps listing a founder that has been replaced, whose address may be reused.
        let is_replaced = replaces == Some(listed)
            || (config.voters.contains(&listed)
                && !status.voter_set.is_empty()
                && !status.voter_set.contains(listed));

        if has_address && listed != name && !is_replaced && config.address_of(listed).is_some() {
            let message = format!(
                "the cluster's configuration lists {} as {listed}: add `--node {listed}`. If that \
                 entry is outdated, add `--node {name}` instead",
                address.ip()
            );
            return Err(HttpResponse::error(
                StatusCode::CONFLICT,
                ErrorCode::AddressTaken,
                message,
            ));
        }
    }
    Ok(())
}

/// Checks that the node to be replaced exists.
fn check_replaced(applicant: &Applicant, status: &Status) -> Result<(), HttpResponse> {
    if let Some(replaced) = applicant.replaces
        && replaced != applicant.name
        && replaced != status.node
        && status.member(replaced).is_none()
    {
        let voters: Vec<String> = status.voter_set.ids().map(|id| id.to_string()).collect();
        let message = format!(
            "--replace: there is no member named {replaced}; the voters are {}",
            voters.join(", ")
        );
        return Err(HttpResponse::error(StatusCode::CONFLICT, ErrorCode::NoMember, message));
    }
    Ok(())
}

fn name_taken(name: NodeId, holder: IpAddr, hint: &str) -> HttpResponse {
    let message = format!(
        "the name {name} is in use by the machine at {holder}; choose another with `--node NAME`{hint}"
    );
    HttpResponse::error(StatusCode::CONFLICT, ErrorCode::NameTaken, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservation_blocks_other_addresses_until_expiry() {
        let applicant = |last_octet: u8| Applicant {
            name: "ubuntu".parse().unwrap(),
            address: ([10, 0, 0, last_octet], 8_770).into(),
            is_name_explicit: false,
            replaces: None,
        };
        let (reservations, now) = (Reservations::default(), Instant::ZERO);
        assert!(reservations.reserve(&applicant(1), now, true).is_ok());
        assert!(reservations.reserve(&applicant(2), now, false).is_ok());
        assert!(reservations.reserve(&applicant(2), now, false).is_ok());
        assert!(reservations.reserve(&applicant(3), now, false).is_err());
        assert!(reservations.reserve(&applicant(3), now + RESERVATION_TTL, false).is_ok());
    }
}
