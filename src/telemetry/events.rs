//! Declares how each protocol event appears in the log, in `GET /events` and in the terminal.
//!
//! Each entry of the `events!` table gives the event's name and its description for docs/reference/events.md.
//! Each of its arms gives the log level, the static log message, the fields, and a human-readable
//! sentence.
//!
//! Invariants:
//! 1. An event that any datagram can trigger at will is logged at `DEBUG` and is not published.
//! 2. An event's JSON is at most [`MAX_FIELDS_BYTES`] long.
//! 3. Text supplied by a peer is logged as a field, never as the message.

use ringrift_proto::audit::AdminCommand;
use ringrift_proto::election::{Event as ElectionEvent, WorkCause, refusal_reason};
use ringrift_proto::locks::LockEvent;
use ringrift_proto::membership::{Event as Member, Refutation};
use ringrift_proto::node::Event;
use ringrift_proto::time::format_duration;
use ringrift_wire::{JobKey, NodeId, Outcome, UserName};
use serde_json::{Map, Value, json};
use tracing::Level;

/// The maximum size of the fields that [`describe`] returns, in bytes of JSON.
pub const MAX_FIELDS_BYTES: usize = 768;

// The log targets. Events are logged from this file, but filtered by the protocol module that emits
// them.
const ELECTION: &str = "ringrift_proto::election";
const MEMBERSHIP: &str = "ringrift_proto::membership";
const AUDIT: &str = "ringrift_proto::audit";
const LOCKS: &str = "ringrift_proto::locks";

/// A kind of event that is published on `GET /events`.
#[derive(Clone, Copy, Debug)]
pub struct EventKind {
    /// The event's name, in snake case.
    pub name: &'static str,
    pub fields: &'static [&'static str],
    pub meaning: &'static str,
}

/// Builds the JSON fields, which default to the log fields unless a `json` block overrides them.
macro_rules! fields {
    ({ $($log_field:ident = $value:expr),* }) => {
        [$((stringify!($log_field), json!($value))),*]
    };
    ({ $($log_field:ident = $value:expr),* } { $($field:ident = $json_value:expr),* }) => {
        [$((stringify!($field), json!($json_value))),*]
    };
}

macro_rules! field_names {
    ({ $($log_field:ident = $value:expr),* }) => { &[$(stringify!($log_field)),*] };
    ({ $($log_field:ident = $value:expr),* } { $($field:ident = $json_value:expr),* }) => {
        &[$(stringify!($field)),*]
    };
}

macro_rules! first {
    ($first:expr $(, $more:expr)*) => {
        $first
    };
}

macro_rules! events {
    ($($name:ident: $meaning:literal {
        $($pattern:pat $(if $guard:expr)? => $target:ident $level:ident $message:literal
            { $($log_field:ident = $value:expr),* } $(json { $($field:ident = $json_value:expr),* })?
            says $text:expr;)+
    })*) => {
        /// Every kind of event, including the unpublished ones.
        const ALL_KINDS: &[(Level, EventKind)] = &[$(
            first!($((Level::$level, EventKind {
                name: stringify!($name),
                fields: field_names!({ $($log_field = $value),* } $({ $($field = $json_value),* })?),
                meaning: $meaning,
            })),+)
        ),*];

        /// Logs an event of this node.
        pub fn log_event(event: &Event, node: NodeId) {
            let node = node.as_str();
            match event {
                $($($pattern $(if $guard)? => {
                    tracing::event!(
                        target: $target, Level::$level, node, $($log_field = $value,)* $message
                    );
                })+)*
            }
        }

        /// Returns an event's name and JSON fields, or `None` if it is not published.
        #[must_use]
        pub fn describe(event: &Event) -> Option<(&'static str, Map<String, Value>)> {
            let (level, name, mut fields) = match event {
                $($($pattern $(if $guard)? => (
                    Level::$level,
                    stringify!($name),
                    Map::from_iter(
                        fields!({ $($log_field = $value),* } $({ $($field = $json_value),* })?)
                            .map(|(name, value)| (name.to_owned(), value)),
                    ),
                ),)+)*
            };
            fields.insert("text".to_owned(), sentence(event).into());
            (level != Level::DEBUG).then_some((name, fields))
        }

        /// Describes an event in one sentence, as shown in the terminal and on the web page.
        #[must_use]
        #[expect(unused_variables, reason = "a sentence uses only some of the fields")]
        pub fn sentence(event: &Event) -> String {
            match event {
                $($($pattern $(if $guard)? => $text.to_string(),)+)*
            }
        }
    };
}

events! {
    leader_changed: "this node learned of a new leader, or no longer knows of one" {
        Event::Election(ElectionEvent::LeaderChanged { leader: Some(leader), term }) =>
            ELECTION INFO "leader changed" { leader = leader.as_str(), term = term }
            json { leader_id = leader.as_str(), term = term }
            says format_args!("{leader} is the leader in term {term}");
        // Every failover begins with a period without a leader, so this is not a warning. An alert
        // fires if the period lasts.
        Event::Election(ElectionEvent::LeaderChanged { leader: None, term }) =>
            ELECTION INFO "no leader" { term = term }
            json { leader_id = None::<&str>, term = term }
            says "no leader is known";
    }
    leadership_gained: "this node became the leader" {
        Event::Election(ElectionEvent::LeadershipGained { term, took }) =>
            ELECTION INFO "leadership gained"
            { term = term, took_ms = took.as_micros() as f64 / 1e3 }
            says format_args!("this node was elected leader in term {term} after {}", format_duration(*took));
    }
    leadership_lost: "this node is no longer the leader" {
        Event::Election(ElectionEvent::LeadershipLost { term, cause }) if cause.consequences().is_abnormal =>
            ELECTION WARN "leadership lost" { term = term, cause = cause.as_str() }
            says format_args!("this node is no longer the leader: {cause}");
        Event::Election(ElectionEvent::LeadershipLost { term, cause }) =>
            ELECTION INFO "leadership resigned" { term = term, cause = cause.as_str() }
            says format_args!("this node is no longer the leader: {cause}");
    }
    term_raised: "this node remains the leader in a higher term" {
        Event::Election(ElectionEvent::TermRaised { term }) =>
            ELECTION INFO "term raised" { term = term }
            says format_args!("this node remains the leader in term {term}");
    }
    work_restarted: "this leader is restarting its work in place, in a new term" {
        Event::Election(ElectionEvent::WorkControlled {
            term,
            cause: cause @ (WorkCause::Restart | WorkCause::FailingCheck),
        }) =>
            ELECTION INFO "restarting leader work" { term = term, cause = cause.as_str() }
            says format_args!("this node runs its work again in term {term}: {cause}");
        // Every node reports these, with the next two events.
        Event::Election(ElectionEvent::WorkControlled { term, cause }) =>
            ELECTION DEBUG "work command applied" { term = term, cause = cause.as_str() }
            says cause;
    }
    work_stopped: "this node learned that an operator has stopped the leader's work" {
        Event::Election(ElectionEvent::WorkStopped { term }) =>
            ELECTION INFO "leader work stopped by an operator" { term = term }
            says "an operator has stopped the leader's work";
    }
    work_started: "this node learned that an operator has ended the stop" {
        Event::Election(ElectionEvent::WorkStarted { term }) =>
            ELECTION INFO "leader work started by an operator" { term = term }
            says "an operator has started the leader's work";
    }
    campaign_started: "this node started a pre-vote" {
        Event::Election(ElectionEvent::CampaignStarted { cause }) =>
            ELECTION INFO "campaign started" { cause = cause.as_str() }
            says format_args!("this node started a pre-vote: {cause}");
    }
    election_started: "this node became a candidate and requested votes" {
        Event::Election(ElectionEvent::ElectionStarted { term, cause }) =>
            ELECTION INFO "election started" { term = term, cause = cause.as_str() }
            says format_args!("this node is a candidate in term {term}");
    }
    election_lost: "this node did not win a majority" {
        Event::Election(ElectionEvent::ElectionLost { term, why }) =>
            ELECTION INFO "election lost" { term = term, why = why.as_str() }
            says format_args!("this node lost the election in term {term}: {why}");
    }
    vote_granted: "this voter granted its vote" {
        Event::Election(ElectionEvent::VoteGranted { candidate, term }) =>
            ELECTION INFO "vote granted" { candidate = candidate.as_str(), term = term }
            says format_args!("this node voted for {candidate} in term {term}");
    }
    vote_refused: "this voter refused its vote" {
        Event::Election(ElectionEvent::VoteRefused { candidate, term, why }) =>
            ELECTION DEBUG "vote refused"
            { candidate = candidate.as_str(), term = term, why = refusal_reason(*why).code }
            says format_args!("this node refused to vote for {candidate} in term {term}");
    }
    promise_released: "this voter was released from its promise to `holder`, and may vote before the lease expires" {
        Event::Election(ElectionEvent::PromiseReleased { holder, term }) =>
            ELECTION INFO "promise released" { holder = holder.as_str(), term = term }
            says format_args!("{holder} released its lease, so a new leader can be elected immediately");
    }
    cluster_founded: "this node bootstrapped a new cluster; `voters` is the number of voters" {
        Event::Election(ElectionEvent::ClusterBootstrapped { voters }) =>
            ELECTION INFO "cluster bootstrapped" { voters = voters }
            says format_args!("bootstrapped a new cluster with {}", count_voters(*voters));
    }
    voters_changed: "the voter set changed; `voters` is its new size" {
        Event::Election(ElectionEvent::VotersChanged { version, voters, joined, left }) =>
            ELECTION INFO "voters changed" {
                version = version, voters = voters,
                joined = joined.as_ref().map(NodeId::as_str), left = left.as_ref().map(NodeId::as_str)
            }
            says voters_changed(*voters, *joined, *left);
    }
    transfer_ended: "a leadership transfer from this node to `to` completed or failed" {
        Event::Election(ElectionEvent::TransferEnded { term, cause, to, outcome }) =>
            ELECTION INFO "transfer ended" {
                term = term, cause = cause.as_str(), to = to.as_ref().map(NodeId::as_str),
                outcome = outcome.as_str()
            }
            says match to {
                Some(to) => format!("{outcome} to {to}"),
                None => outcome.to_string(),
            };
    }
    lease_changed: "this leader changed its lease length; `worst_gap_seconds` is the longest pause between a leader and its voters within `election.lease_memory`" {
        Event::Election(ElectionEvent::LeaseChanged { length, worst_gap }) =>
            ELECTION INFO "lease changed"
            { seconds = length.as_secs_f64(), worst_gap_seconds = worst_gap.as_secs_f64() }
            says format_args!("the lease is now {}, which is how long failover waits for an unresponsive leader", format_duration(*length));
    }
    store_health: "the vote store failed or recovered" {
        Event::Election(ElectionEvent::StoreHealth { works: true }) =>
            ELECTION INFO "vote store recovered" {} json { works = true }
            says "the vote store has recovered";
        Event::Election(ElectionEvent::StoreHealth { works: false }) =>
            ELECTION WARN "vote store failed" {} json { works = false }
            says "the vote store has failed";
    }
    member_joined: "a node joined the cluster" {
        Event::Member(Member::MemberJoined { member, address }) =>
            MEMBERSHIP INFO "member joined" { member = member.as_str(), address = address.to_string() }
            says format_args!("{member} joined");
    }
    member_suspected: "`by` suspects `member`, which did not respond to a probe" {
        Event::Member(Member::MemberSuspected { member, by }) =>
            MEMBERSHIP INFO "member suspected" { member = member.as_str(), by = by.as_str() }
            says format_args!("{member} is suspected: it did not respond to {by}");
    }
    suspicion_confirmed: "another node confirmed the suspicion" {
        Event::Member(Member::SuspicionConfirmed { member, by }) =>
            MEMBERSHIP INFO "suspicion confirmed" { member = member.as_str(), by = by.as_str() }
            says format_args!("{member} did not respond to {by} either");
    }
    member_held_off: "a flapping member is responding again, but counts as alive only after `seconds`" {
        Event::Member(Member::MemberSuppressed { member, length }) =>
            MEMBERSHIP INFO "member held off"
            { member = member.as_str(), seconds = length.as_secs_f64() }
            says format_args!("{member} is flapping: it counts as alive after responding for {}", format_duration(*length));
    }
    member_refuted: "a suspected or dead member is alive; `how` is `answered`, `incarnation` or `returned`" {
        Event::Member(Member::MemberRefuted { member, how }) =>
            MEMBERSHIP INFO "member refuted a suspicion"
            { member = member.as_str(), how = how.into_str() }
            says match how {
                Refutation::Returned => format!("{member} is back"),
                Refutation::Answered | Refutation::Incarnation => format!("{member} is responding again"),
            };
    }
    member_died: "`by` declared `member` dead" {
        Event::Member(Member::MemberDied { member, by }) =>
            MEMBERSHIP INFO "member died" { member = member.as_str(), by = by.as_str() }
            says format_args!("{member} was declared dead by {by}");
    }
    member_left: "a member shut down gracefully" {
        Event::Member(Member::MemberLeft { member }) =>
            MEMBERSHIP INFO "member left" { member = member.as_str() }
            says format_args!("{member} was stopped");
    }
    member_restarted: "a member restarted" {
        Event::Member(Member::MemberRestarted { member }) =>
            MEMBERSHIP INFO "member restarted" { member = member.as_str() }
            says format_args!("{member} was restarted");
    }
    member_moved: "a member responds from a new address" {
        Event::Member(Member::MemberMoved { member, address }) =>
            MEMBERSHIP INFO "member moved" { member = member.as_str(), address = address.to_string() }
            says format_args!("{member} moved to {address}");
    }
    address_refused: "a member advertises an address that this node cannot use" {
        Event::Member(Member::AddressRefused { member, address, why }) =>
            MEMBERSHIP WARN "unroutable address"
            { member = member.as_str(), address = address.to_string(), why = why.into_str() }
            says format_args!("{member} advertises an unusable address, {address}: {why}");
    }
    name_in_conflict: "a second live process uses a member's name" {
        Event::Member(Member::NameInConflict { member, address, second }) =>
            MEMBERSHIP WARN "duplicate node name rejected"
            { member = member.as_str(), address = address.to_string(), second = second.to_string() }
            says format_args!("a second process at {second} uses the name {member} and was rejected");
    }
    name_taken: "another process already uses this node's name, so this node stops" {
        Event::Member(Member::NameTaken { address }) =>
            MEMBERSHIP ERROR "node name already in use"
            { address = address.to_string() }
            says format_args!("the process at {address} already uses this node's name, so this node is stopping");
    }
    lock_taken: "this leader granted a lock" {
        Event::Lock(LockEvent::Acquired { lock, holder, token }) =>
            LOCKS INFO "lock acquired"
            { lock = lock.as_str(), holder = holder.as_str(), token = token }
            says format_args!("{holder} acquired the lock {lock}");
    }
    lock_ended: "a lock became free; `cause` is `ended` if it was released, or `lost` if it expired" {
        Event::Lock(LockEvent::Released { lock, holder, token }) =>
            LOCKS INFO "lock released"
            { lock = lock.as_str(), holder = holder.as_str(), token = token, cause = "ended" }
            says format_args!("{holder} released the lock {lock}");
        Event::Lock(LockEvent::Expired { lock, holder, token }) =>
            LOCKS WARN "lock expired"
            { lock = lock.as_str(), holder = holder.as_str(), token = token, cause = "lost" }
            says format_args!("the lock {lock} expired because {holder} stopped renewing it");
    }
    job_started: "this leader allowed `holder` to run a job" {
        Event::Lock(LockEvent::JobStarted { job, node: holder, token }) =>
            LOCKS INFO "job started"
            { job = job.lock.as_str(), user = job.user.as_str(), holder = holder.as_str(), token = token }
            says format_args!("job {} started on {holder}", job.lock);
    }
    job_ended: "a run ended as `finished`, `interrupted`, `not_started` or `lost`; a lost run ends again if its report arrives late" {
        Event::Lock(LockEvent::JobEnded { job, node: holder, token, outcome, exit_status, duration_ms })
            if outcome.is_success(*exit_status) =>
            LOCKS INFO "job ended" {
                job = job.lock.as_str(), user = job.user.as_str(), holder = holder.as_str(), token = token,
                outcome = outcome.as_str(), exit_status = exit_status,
                duration_seconds = duration_ms.map(|ms| ms as f64 / 1e3)
            }
            says job_ended(*job, *holder, *outcome, *exit_status);
        Event::Lock(LockEvent::JobEnded { job, node: holder, token, outcome, exit_status, duration_ms }) =>
            LOCKS WARN "job ended" {
                job = job.lock.as_str(), user = job.user.as_str(), holder = holder.as_str(), token = token,
                outcome = outcome.as_str(), exit_status = exit_status,
                duration_seconds = duration_ms.map(|ms| ms as f64 / 1e3)
            }
            says job_ended(*job, *holder, *outcome, *exit_status);
    }
    machine_admitted: "this node gave the configuration and the gossip key to a machine with a join token" {
        Event::MachineAdmitted { name, address } =>
            MEMBERSHIP INFO "machine admitted"
            { member = name.as_str(), address = address.to_string() }
            says format_args!("{name} at {address} presented a join token and received the gossip keys");
    }
    admin_command: "this node executed an admin command; `succeeded` is false if it failed after it had begun, and `user` is null over TCP" {
        Event::AdminCommand(command @ AdminCommand { origin, has_succeeded, .. }) =>
            AUDIT INFO "admin command" {
                command = command.to_string(), user = origin.user.as_ref().map(UserName::as_str),
                machine = origin.machine.to_string(), succeeded = has_succeeded
            }
            says admin_command(command);
    }
    foreign_address: "a message claiming to be from a voter came from an unknown address" {
        Event::ForeignAddress { voter } =>
            ELECTION WARN "voter message from a foreign address" { voter = voter.as_str() }
            json { member = voter.as_str() }
            says format_args!("a message claiming to be from {voter} came from an unknown address");
    }
}

/// Returns the kinds of event that are published.
pub fn kinds() -> impl Iterator<Item = &'static EventKind> {
    ALL_KINDS.iter().filter(|(level, _)| *level != Level::DEBUG).map(|(_, kind)| kind)
}

/// Returns whether an event is published on `GET /events`.
#[must_use]
pub const fn is_published(event: &Event) -> bool {
    !matches!(
        event,
        Event::Election(
            ElectionEvent::VoteRefused { .. }
                | ElectionEvent::WorkControlled { cause: WorkCause::Stop | WorkCause::Start, .. }
        )
    )
}

fn admin_command(command: &AdminCommand) -> String {
    let user = command.origin.user.as_ref().map_or("an admin", UserName::as_str);
    let outcome = if command.has_succeeded { "" } else { ", which failed after it had begun" };
    format!("{user} on {} ran `{command}`{outcome}", command.origin.machine)
}

fn job_ended(job: JobKey, node: NodeId, outcome: Outcome, exit_status: Option<u8>) -> String {
    let name = job.lock;
    match (outcome, exit_status) {
        (Outcome::Finished, Some(status @ 1..)) => {
            format!("job {name} failed on {node} with exit status {status}")
        }
        (Outcome::Finished | Outcome::Running, _) => format!("job {name} finished on {node}"),
        (Outcome::Interrupted, _) => format!("job {name} was interrupted on {node}"),
        (Outcome::NotStarted, _) => format!("job {name} could not start on {node}"),
        (Outcome::Lost, _) => format!("job {name} was lost on {node}: its lock expired"),
    }
}

fn voters_changed(voters: usize, joined: Option<NodeId>, left: Option<NodeId>) -> String {
    let change = match (joined, left) {
        (Some(joined), Some(left)) if joined == left => format!("{joined} votes again; "),
        (Some(joined), Some(left)) => format!("{joined} replaced {left}; "),
        (Some(joined), None) => format!("{joined} became a voter; "),
        (None, Some(left)) => format!("{left} is no longer a voter; "),
        (None, None) => String::new(),
    };
    format!("{change}the cluster has {}", count_voters(voters))
}

fn count_voters(count: usize) -> String {
    format!("{count} voter{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::fixtures::id;
    use crate::telemetry::logs::tests::events;
    use core::any;
    use core::net::SocketAddr;
    use ringrift_proto::membership;
    use std::collections::BTreeSet;

    #[test]
    fn samples_cover_every_kind() {
        let covered: BTreeSet<&str> =
            events().iter().filter_map(|(event, _)| Some(describe(event)?.0)).collect();
        let missing: Vec<_> = kinds().filter(|kind| !covered.contains(kind.name)).collect();
        assert!(missing.is_empty(), "add to `events` in logs.rs: {missing:?}");
    }

    #[test]
    fn fields_match_documentation() {
        for (event, _) in events() {
            let Some((name, fields)) = describe(&event) else { continue };
            let kind = kinds().find(|kind| kind.name == name).unwrap();
            let documented: BTreeSet<&str> = kind.fields.iter().copied().chain(["text"]).collect();
            assert_eq!(fields.keys().map(String::as_str).collect::<BTreeSet<_>>(), documented);
        }
    }

    #[test]
    fn sentences_are_single_formatted_lines() {
        for (event, _) in events() {
            let text = sentence(&event);
            assert!(text.contains(' ') && !text.contains(['_', '{', '\n']), "{text}");
        }
    }

    #[test]
    fn log_targets_match_protocol_modules() {
        assert!(any::type_name::<ElectionEvent>().starts_with(ELECTION));
        assert!(any::type_name::<Member>().starts_with(MEMBERSHIP));
    }

    /// An event is published unless it is logged at `DEBUG` (invariant 1).
    #[test]
    fn debug_events_are_not_published() {
        let unpublished: Vec<_> =
            events().into_iter().filter(|(event, _)| describe(event).is_none()).collect();
        for (event, _) in events() {
            assert_eq!(is_published(&event), describe(&event).is_some(), "{event:?}");
        }
        assert!(unpublished.iter().all(|(_, level)| *level == "DEBUG"), "{unpublished:?}");
        assert_eq!(
            unpublished.len(),
            events().iter().filter(|(_, level)| *level == "DEBUG").count()
        );
    }

    /// No event exceeds `MAX_FIELDS_BYTES` (invariant 2).
    #[test]
    fn largest_events_fit_size_limit() {
        let longest = id(&"x".repeat(63));
        let address: SocketAddr =
            "[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff%4294967295]:65535".parse().unwrap();
        let why = membership::Unroutable::Loopback;
        for event in [
            membership::Event::NameInConflict { member: longest, address, second: address },
            membership::Event::AddressRefused { member: longest, address, why },
            membership::Event::MemberSuspected { member: longest, by: longest },
        ] {
            let (_, fields) = describe(&Event::Member(event)).unwrap();
            let length = Value::Object(fields).to_string().len();
            assert!(length <= MAX_FIELDS_BYTES, "{length}");
        }
    }
}
