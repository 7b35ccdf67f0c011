//! Reports problems with services, from the leader's summary.

use core::time::Duration;
use ringrift_client::api::summary::{
    Affected, FailingClaim, LapsingService, MissingClaim, Outage, ServicesSummary, SharedAddress,
    StoppedService, TiedPreference, UnreachableAddress, Unserved,
};
use ringrift_client::api::{CandidateInfo, ServiceInfo};
use ringrift_proto::time::format_duration;
use ringrift_wire::{Health, NodeId};

use super::advice::{admin_command, can_administer, command, join, keepalived_hint};
use super::network::stranded_remedy;
use super::{Kind, Problems};
use crate::state::services::{candidate_fault, is_healthy_name};
use crate::state::stuck_holder;
use crate::state::summary::duration;

const CHANGE_OPTIONS: &str =
    "To change the options of an installed service, repeat its command with --install";

impl Problems<'_> {
    pub(super) fn check_services(&mut self, services: &ServicesSummary, age: Duration) {
        let stuck_holders = &services.stuck.first;
        for stuck in stuck_holders {
            self.add(Kind::HolderStuck, stuck_holder::describe(stuck), stuck_holder::remedy(stuck));
        }
        let unnamed = services.stuck.count.saturating_sub(stuck_holders.len());
        if unnamed > 0 {
            let text =
                format!("Locks that are kept for a process that cannot be killed: {unnamed} more");
            let fix = "They are named once the others have been freed".to_owned();
            self.add(Kind::HolderStuck, text, fix);
        }

        for lock in &services.down.first {
            if let Some(stuck) = stuck_holders.iter().find(|stuck| stuck.lock == *lock) {
                let text = format!("The service {lock} is down: {}", stuck_holder::describe(stuck));
                self.add(Kind::ServiceDown, text, stuck_holder::remedy(stuck));
                continue;
            }

            let service = services.listed.iter().find(|info| info.lock == *lock);
            match (services.outages.iter().find(|outage| outage.lock == *lock), service) {
                (Some(outage), _) => self.report_outage(outage, service, age),
                (None, Some(service)) => self.report_no_healthy_machine(service),
                (None, None) => {}
            }
        }
        self.report_rest(Kind::ServiceDown, &services.down, "Services that are down");
        self.report_stopped(&services.stopped);

        for lock in &services.crash_loops.first {
            self.report_crash_loop(lock);
        }
        self.report_rest(Kind::ProgramFailing, &services.crash_loops, "Programs that keep failing");

        for claim in &services.failing_claims.first {
            self.report_claim(claim);
        }
        let what = "Services whose --claim command fails";
        self.report_rest(Kind::ServiceClaimFailing, &services.failing_claims, what);

        for lapsing in &services.lapsing.first {
            self.report_lapsing(lapsing);
        }
        let what = "Services whose address lapses because renewals are late";
        self.report_rest(Kind::ServiceAddressLapsing, &services.lapsing, what);

        for service in named(services, &services.no_failover) {
            self.report_no_failover(service);
        }
        let what = "Services that no other machine could take over";
        self.report_rest(Kind::ServiceNoFailover, &services.no_failover, what);

        for unreachable in &services.unreachable.first {
            self.report_unreachable(unreachable);
        }
        let what = "Services with an address that a waiting machine cannot reach";
        self.report_rest(Kind::ServiceUnreachable, &services.unreachable, what);

        for tie in &services.tied_preferences.first {
            self.report_tie(tie);
        }
        let what = "Services whose machines disagree about --prefer";
        self.report_rest(Kind::ServicePreferenceTied, &services.tied_preferences, what);

        for service in named(services, &services.addresses_differ) {
            self.report_disagreement(service);
        }
        let what = "Services whose machines disagree about the addresses";
        self.report_rest(Kind::ServiceAddressesDiffer, &services.addresses_differ, what);

        for claim in &services.missing_claims.first {
            self.report_missing_claim(claim);
        }
        let what = "Services with a machine that lacks --claim";
        self.report_rest(Kind::ServiceAddressesDiffer, &services.missing_claims, what);

        for shared in &services.shared_addresses.first {
            self.report_shared(shared);
        }
        let what = "Addresses that are claimed more than once";
        self.report_rest(Kind::ServiceAddressShared, &services.shared_addresses, what);
    }

    /// Counts the cases that the summary does not name.
    fn report_rest<T>(&mut self, kind: Kind, affected: &Affected<T>, what: &str) {
        let rest = affected.count.saturating_sub(affected.first.len());
        if rest > 0 {
            let fix = "To list the services: `ringrift-p2p locks`".to_owned();
            self.add(kind, format!("{what}: {rest} more"), fix);
        }
    }

    /// Reports a service that has not been served for its allowance. `service` is `None` if it has no
    /// candidate left.
    fn report_outage(&mut self, outage: &Outage, service: Option<&ServiceInfo>, age: Duration) {
        let Outage { lock, seconds, cause } = outage;
        let candidates: &[CandidateInfo] = match service {
            Some(service) => &service.candidates,
            None => &[],
        };
        let holder = service.and_then(|service| service.holder.as_deref()).unwrap_or("its holder");

        let mut text = format!(
            "The service {lock} has been down for {}: {}",
            format_duration(duration(*seconds) + age),
            describe_cause(*cause, holder)
        );
        let faults = faults(candidates.iter());
        if !faults.is_empty() {
            text += &format!(". {faults}");
        }

        let log = format!(
            "If it was started with --install, its log is `sudo journalctl -u ringrift-lock@{lock}.service`"
        );
        let fix = match cause {
            Unserved::NoAddress | Unserved::NoClaim => {
                format!("Use the same options on every machine. {CHANGE_OPTIONS}")
            }
            Unserved::Claiming => format!("{}. {log}", claim_remedy(holder)),
            Unserved::Unused => format!(
                "If the link from {holder} to the leader is slow, use a longer --ttl. {CHANGE_OPTIONS}"
            ),
            _ if candidates.iter().any(is_faulty) => self.repair_or_resume(lock, candidates),
            _ => log,
        };
        self.add(Kind::ServiceDown, text, fix);
    }

    fn report_no_healthy_machine(&mut self, service: &ServiceInfo) {
        let ServiceInfo { lock, candidates, .. } = service;
        let place = match &service.holder {
            Some(holder) => format!("It stays on {holder} for now"),
            None => "No machine holds it".to_owned(),
        };
        let faults = faults(candidates.iter());
        let text = format!("The service {lock} has no healthy machine: {faults}. {place}");
        self.add(Kind::ServiceDown, text, self.repair_or_resume(lock, candidates));
    }

    /// Returns how to give a service a healthy machine that is not drained.
    fn repair_or_resume(&self, lock: &str, candidates: &[CandidateInfo]) -> String {
        let mut fix = repair(lock, candidates.iter());
        let drained = candidates.iter().find(|c| c.drained && is_healthy_name(&c.health));
        if let Some(drained) = drained
            && let Ok(node) = drained.node.parse::<NodeId>()
        {
            let resume = command(self.context, node, "resume");
            let separator = if can_administer(self.context, node) { ':' } else { '.' };
            fix += &format!(". Or end the drain of {node}{separator} {resume}");
        }
        fix
    }

    fn report_stopped(&mut self, stopped: &Affected<StoppedService>) {
        for StoppedService { lock, enabled_on } in &stopped.first {
            let text = format!(
                "The service {lock} is down: no machine holds it or waits for it, although it is enabled on {}",
                join(enabled_on, enabled_on.len())
            );
            let unit = format!("ringrift-lock@{lock}.service");
            let fix = format!(
                "Start it there: `sudo systemctl restart {unit}`. If it exits again, see `sudo \
                 journalctl -u {unit}`. If it is retired: `sudo systemctl disable {unit}`"
            );
            self.add(Kind::ServiceDown, text, fix);
        }

        let rest = stopped.count.saturating_sub(stopped.first.len());
        if rest > 0 {
            let text = format!("Services that are enabled, but stopped everywhere: {rest} more");
            let fix = "To list a machine's units: `systemctl list-units --all 'ringrift-lock@*'`";
            self.add(Kind::ServiceDown, text, fix.to_owned());
        }
    }

    fn report_crash_loop(&mut self, lock: &str) {
        let text = format!(
            "The program of {lock} keeps failing within five minutes of its start, on every machine that runs it"
        );
        let fix = format!(
            "See its log there: `sudo journalctl -u ringrift-lock@{lock}.service`. A program that \
             ends on purpose must exit with status 0"
        );
        self.add(Kind::ProgramFailing, text, fix);
    }

    fn report_claim(&mut self, FailingClaim { lock, node }: &FailingClaim) {
        let text = format!("The --claim command of the service {lock} has failed on {node}");
        let move_lock = admin_command(self.context, &format!("locks move {lock} {node}"));
        let unit = format!("ringrift-lock@{lock}.service");
        let fix = format!(
            "{}. If it was started with --install, its log there is `sudo journalctl -u {unit}`. \
             This clears when a claim succeeds on {node}, for example after {move_lock}, or when \
             its lock command restarts: `sudo systemctl restart {unit}`",
            claim_remedy(node)
        );
        self.add(Kind::ServiceClaimFailing, text, fix);
    }

    fn report_lapsing(&mut self, LapsingService { lock, holder }: &LapsingService) {
        let text = format!(
            "{holder} holds the service {lock}, but its renewals arrive so late that the address \
             is down or keeps lapsing"
        );
        let fix = format!(
            "Look for congestion or overload on {holder} and on the voters: `ringrift-p2p \
             members` shows the round trips. To ride it out, give the lock command a longer --ttl \
             on every machine. {CHANGE_OPTIONS}"
        );
        self.add(Kind::ServiceAddressLapsing, text, fix);
    }

    fn report_no_failover(&mut self, service: &ServiceInfo) {
        let ServiceInfo { lock, holder: Some(holder), no_failover_reason: Some(reason), .. } =
            service
        else {
            return;
        };
        let mut text = format!(
            "If {holder} fails, no other machine could take over the service {lock}, because {reason}"
        );

        let others = service.candidates.iter().filter(|other| other.node != *holder);
        let next = others.clone().next();
        if let Some(next) = next
            && is_healthy_name(&next.health)
            && next.addresses.is_empty()
            && let Ok(node) = next.node.parse()
            && self.view.status.paths.stranded.contains_key(&node)
        {
            self.add(Kind::ServiceNoFailover, text, stranded_remedy(&[node]));
            return;
        }

        let fix = match next {
            None => format!(
                "Run the same lock command on another machine. Where it is already installed: \
                 `sudo systemctl restart ringrift-lock@{lock}.service`"
            ),
            Some(next) if is_healthy_name(&next.health) => {
                "Start or resume the other voters, or add one if there are fewer than three. To \
                 list them: `ringrift-p2p voters`"
                    .to_owned()
            }
            Some(_) => {
                text += &format!(": {}", faults(others.clone()));
                repair(lock, others)
            }
        };
        self.add(Kind::ServiceNoFailover, text, fix);
    }

    fn report_unreachable(&mut self, unreachable: &UnreachableAddress) {
        let UnreachableAddress { lock, address, holder, waiter } = unreachable;
        let text = format!(
            "{waiter} gets no reply from {address}, which {holder} holds for the service {lock}. \
             Either clients cannot reach it now, or they could not after a failover"
        );
        let move_lock = admin_command(self.context, &format!("locks move {lock} {waiter}"));
        let fix = format!(
            "Check the switch ports and VLANs of {holder} and {waiter}. If clients cannot reach {address}: {move_lock}"
        );
        self.add(Kind::ServiceUnreachable, text, fix);
    }

    fn report_tie(&mut self, tie: &TiedPreference) {
        let TiedPreference { lock, nodes: [first, second], position } = tie;
        let text = format!(
            "{first} and {second} both claim position {} in --prefer for the service {lock}, so \
             it does not return from one to the other",
            u16::from(*position) + 1
        );
        let fix = format!("Use the same --prefer list on every machine. {CHANGE_OPTIONS}");
        self.add(Kind::ServicePreferenceTied, text, fix);
    }

    fn report_disagreement(&mut self, service: &ServiceInfo) {
        let Some((first, others)) = service.candidates.split_first() else { return };
        let Some(other) = others.iter().find(|other| other.addresses != first.addresses) else {
            return;
        };

        let text = format!(
            "The machines of the service {} disagree about its addresses, so a failover would change them: {}, but {}",
            service.lock,
            describe_addresses(first),
            describe_addresses(other)
        );
        let fix = format!("Use the same --address options on every machine. {CHANGE_OPTIONS}");
        self.add(Kind::ServiceAddressesDiffer, text, fix);
    }

    fn report_missing_claim(&mut self, claim: &MissingClaim) {
        let MissingClaim { lock, missing_on, present_on } = claim;
        let text = format!(
            "{missing_on} lacks the --claim that {present_on} has for the service {lock}, so \
             traffic would not follow the service there"
        );
        let fix = format!("Use --claim on every machine. {CHANGE_OPTIONS}");
        self.add(Kind::ServiceAddressesDiffer, text, fix);
    }

    fn report_shared(&mut self, shared: &SharedAddress) {
        let SharedAddress { address, services: Affected { count, first }, is_leaders } = shared;
        let text = format!(
            "{address} is claimed by {}the service{} {}, so two machines may compete for it",
            if *is_leaders { "the leader's `address` and by " } else { "" },
            if *count == 1 { "" } else { "s" },
            join(first, *count)
        );
        let fix = format!("Give each service an address of its own. {CHANGE_OPTIONS}");
        self.add(Kind::ServiceAddressShared, text, fix);
    }
}

/// Returns the listed services that `affected` names.
fn named<'a>(services: &'a ServicesSummary, affected: &Affected<String>) -> Vec<&'a ServiceInfo> {
    services.listed.iter().filter(|info| affected.first.contains(&info.lock)).collect()
}

fn describe_addresses(CandidateInfo { node, addresses, .. }: &CandidateInfo) -> String {
    match addresses.len() {
        0 => format!("{node} has none"),
        count => format!("{node} has {}", join(addresses, count)),
    }
}

fn describe_cause(cause: Unserved, holder: &str) -> String {
    let state = match cause {
        Unserved::NoHolder => return "no machine holds it".to_owned(),
        Unserved::Silent => "has stopped renewing the lock",
        Unserved::NoAddress => "lacks the --address that another machine has",
        Unserved::NoClaim => "lacks the --claim that another machine has",
        Unserved::Unhealthy => "is not healthy",
        Unserved::Unused => "has not begun to use the lock",
        Unserved::Assigning => "has not assigned the address",
        Unserved::Starting => "its program has not passed a check yet",
        Unserved::Claiming => "its --claim command has not succeeded",
        Unserved::Stopping => "its program is stopping",
        Unserved::Other => "does not provide it",
    };
    format!("{holder} holds it, but {state}")
}

fn claim_remedy(node: &str) -> String {
    format!(
        "Check the provider, and the credentials on {node}. If the calls time out, raise --claim-timeout"
    )
}

fn is_faulty(candidate: &CandidateInfo) -> bool {
    !is_healthy_name(&candidate.health) || candidate.failed_recently
}

fn faults<'a>(candidates: impl Iterator<Item = &'a CandidateInfo>) -> String {
    candidates.filter_map(candidate_fault).collect::<Vec<_>>().join("; ")
}

/// Returns how to make one of `candidates` healthy.
fn repair<'a>(lock: &str, candidates: impl Iterator<Item = &'a CandidateInfo>) -> String {
    let mut faulty: Vec<&CandidateInfo> =
        candidates.filter(|candidate| is_faulty(candidate)).collect();
    faulty.dedup_by_key(|candidate| &candidate.node);

    let is_network = faulty.iter().all(|candidate| candidate.health == Health::Unable.as_str());
    let subject = if is_network { "network link or the address" } else { "service" };
    let nodes: Vec<&str> = faulty.iter().map(|candidate| candidate.node.as_str()).collect();
    let hint = keepalived_hint(faulty.iter().filter_map(|candidate| candidate.reason.as_deref()));
    format!(
        "Repair the {subject} on {}{hint}. If it was started with --install, its log there is \
         `sudo journalctl -u ringrift-lock@{lock}.service`",
        nodes.join(" or ")
    )
}
