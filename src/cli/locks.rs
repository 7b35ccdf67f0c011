//! `locks`: lists locks and services with their holders and waiters, and moves or breaks a lock.

use clap::{Args, Subcommand};
use core::fmt::{self, Write as _};
use core::time::Duration;
use ringrift_client::api::summary::{ServicesSummary, StuckHolder};
use ringrift_client::api::{
    ErrorCode, ErrorResponse, LockInfo, LockRequest, LockResponse, LocksRequest, LocksResponse,
    MemberState, OperatorResponse, ServiceInfo,
};
use ringrift_proto::locks::STALE_AFTER;
use ringrift_proto::node::Refused;
use ringrift_wire::{LockName, NodeId};
use std::thread::sleep;
use std::time::Instant;

use super::confirm::confirm_off;
use super::services;
use super::target::{ShowArgs, TargetArgs, admin_command};
use crate::exit::{Exit, Failure};
use crate::node_client::locks::{post, wait_for_leader};
use crate::node_client::{NodeUrl, parse};
use crate::state::services::{candidate_fault, is_healthy_name};
use crate::state::stuck_holder;
use crate::state::summary::{self, SummaryResponse};
use crate::terminal::text::{or_dash, seconds, wrap};
use crate::terminal::{Painter, table, with_header};

/// The arguments of `locks`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_precedence_over_arg = true)]
pub struct LocksArgs {
    /// The action to take. Without one, all locks are listed.
    #[command(subcommand)]
    pub action: Option<LockAction>,
    /// The node and the output format.
    #[command(flatten)]
    pub show: ShowArgs,
}

/// An administrative action on locks.
#[derive(Debug, Subcommand)]
pub enum LockAction {
    /// Move a lock to a machine that is waiting for it
    ///
    /// The holder's command gets SIGTERM, and SIGKILL after the grace period (15s unless the holder
    /// was started with --grace). A running `once` job is not moved, and a holder whose machine is
    /// lost keeps the lock until its TTL expires or you run `locks break`.
    ///
    /// A service does not leave a healthy machine for an unhealthy one, and with --prefer it returns
    /// to a preferred machine.
    Move {
        /// Name of the lock
        lock: LockName,
        /// The node to move the lock to
        to: NodeId,
        /// The node to send the request to.
        #[command(flatten)]
        node: TargetArgs,
    },
    /// Free the lock of a machine that is gone for good
    ///
    /// Shows the holder and its token, asks for the holder's name, and then expires that token
    /// without waiting for its TTL. A job becomes `lost`. The command is refused unless the machine
    /// is unreachable or removed and the leader has seen no renewal for 15s. If the holder is in
    /// fact still running, the lock has two holders until its TTL expires.
    Break {
        /// Name of the lock
        lock: LockName,
        /// Confirm without a prompt, by naming the holder's machine
        #[arg(long, value_name = "NAME", value_delimiter = ',')]
        yes_these_are_off: Vec<String>,
        /// The node to send the request to.
        #[command(flatten)]
        node: TargetArgs,
    },
    /// End a lock quarantine early
    ///
    /// After `voters rescue` or the loss of lock tables, the leader may not know every lock holder,
    /// so it grants no lock for an hour, the longest possible TTL. Run this only when all earlier
    /// holders have stopped; otherwise a lock can have two holders. Known holders keep their locks.
    EndQuarantine {
        /// The node to send the request to.
        #[command(flatten)]
        node: TargetArgs,
    },
}

/// How long `break` and `end-quarantine` wait for an election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long `move` waits for an election, like a lock request without `timeout_seconds`.
const MOVE_ELECTION_TIMEOUT: Duration = Duration::from_millis(900);

/// How long a move may take in addition to the lock's TTL, which bounds the holder's grace period.
const MOVE_TIMEOUT: Duration = Duration::from_secs(25);

/// How long a move may take before the command says what it is waiting for.
const MOVE_NOTICE_DELAY: Duration = Duration::from_secs(3);

/// The reason for a delayed move that the user was last given.
#[derive(PartialEq)]
enum MoveNotice {
    /// The holder is stopping its command.
    Stopping,
    /// The holder cannot kill a process of its command.
    Stuck,
    /// The holder has stopped renewing.
    Expiring { holder_state: Option<String> },
}

fn move_to(lock: LockName, to: NodeId, node: &TargetArgs) -> Result<String, Failure> {
    let request = LockRequest { move_to: Some(to.to_string()), ..LockRequest::default() };
    // Read it first, because the former holder is no candidate for a moment after the move.
    let service = find_service(lock, node);
    wait_for_leader(node.as_target(), MOVE_ELECTION_TIMEOUT)?;
    post::<LockResponse>(node.as_target(), &format!("/locks/{lock}"), &request, "locks")
        .map_err(|failure| explain_refusal(failure, service.as_ref(), to))?;

    let node = node.find()?;
    let start = Instant::now();
    let mut timeout = MOVE_TIMEOUT;
    let mut last_notice = None;
    let mut stuck = None;
    while start.elapsed() < timeout {
        let (_, table) = node
            .read_as_admin::<LocksResponse>("/locks")
            .map_err(|failure| failure.outcome_unknown("locks"))?;
        if let Some(held) = table.locks.iter().find(|held| held.lock == lock.as_str()) {
            if held.holder == to.as_str() {
                if let Some(note) = service.and_then(|service| failback_note(&service, to)) {
                    eprintln!("{}", wrap(&note, 0));
                }
                return Ok(format!("{to} holds {lock}\n"));
            }

            let stale_note = stale_note(held);
            let is_stale = stale_note.is_some();
            if start.elapsed() >= MOVE_NOTICE_DELAY {
                stuck = find_stuck_holder(&node, lock);
            }
            // Report again when an unresponsive holder is declared dead, since its lock can then be
            // broken.
            let reason = if is_stale {
                MoveNotice::Expiring { holder_state: held.holder_state.clone() }
            } else if stuck.is_some() {
                MoveNotice::Stuck
            } else {
                MoveNotice::Stopping
            };
            if last_notice.as_ref() != Some(&reason)
                && (is_stale || start.elapsed() >= MOVE_NOTICE_DELAY)
            {
                last_notice = Some(reason);
                let notice = match (stale_note, &stuck) {
                    (Some(note), _) => format!("Waiting for {lock} to expire. {note}"),
                    (None, Some(stuck)) => stuck_note(stuck),
                    (None, None) => {
                        format!("Waiting for {} to stop and release {lock}.", held.holder)
                    }
                };
                eprintln!("{}", wrap(&notice, 0));
            }

            // The holder's grace period may be as long as the TTL, so extend the timeout, but only
            // while the target is still waiting for the lock.
            let is_waiting = held.waiting.iter().any(|waiter| waiter == to.as_str());
            if is_waiting && let Some(ttl) = held.ttl_seconds {
                let ttl = Duration::try_from_secs_f64(ttl).unwrap_or_default();
                timeout = timeout.max(MOVE_TIMEOUT + ttl.min(start.elapsed()));
            }
        }
        sleep(Duration::from_millis(100));
    }

    let cause = match stuck {
        Some(stuck) => stuck_holder::describe(&stuck),
        None => {
            "the holder may be a `once` job, which is not moved, or unreachable, in which case the \
                 lock has to expire. It may also have a process that cannot be killed, which is \
                 reported after a minute. If the leader has changed meanwhile, repeat the command"
                .to_owned()
        }
    };
    Err(Failure::unavailable(format!(
        "{to} does not hold {lock} yet: {cause}; see `ringrift-p2p locks`"
    )))
}

fn find_stuck_holder(node: &NodeUrl, lock: LockName) -> Option<StuckHolder> {
    let holders = fetch_services_summary(node)?.stuck.first;
    holders.into_iter().find(|stuck| stuck.lock == lock.as_str())
}

fn stuck_note(stuck: &StuckHolder) -> String {
    format!("{}. {}.", stuck_holder::describe(stuck), stuck_holder::remedy(stuck))
}

fn find_service(lock: LockName, node: &TargetArgs) -> Option<ServiceInfo> {
    let table = read_table(node).ok()?;
    table.services.into_iter().find(|service| service.lock == lock.as_str())
}

fn read_table(node: &TargetArgs) -> Result<LocksResponse, Failure> {
    let (_, table) = node.find()?.read_as_admin("/locks")?;
    Ok(table)
}

/// Gives the real reason for a refused move. The leader treats an unhealthy target as not waiting.
fn explain_refusal(failure: Failure, service: Option<&ServiceInfo>, to: NodeId) -> Failure {
    if !failure.has_code(ErrorCode::NotWaiting) && !failure.has_code(ErrorCode::NotHeld) {
        return failure;
    }
    let Some(service) = service else { return failure };

    let mut on_target = service.candidates.iter().filter(|candidate| candidate.node == to.as_str());
    if on_target.clone().any(|candidate| is_healthy_name(&candidate.health)) {
        return failure;
    }
    let Some(fault) = on_target.find_map(candidate_fault) else { return failure };
    let message = format!("cannot move {}: {fault}", service.lock);
    match failure.exit {
        Exit::Refused => Failure::refused(format!("{message}; nothing has changed")),
        _ => Failure::unavailable(message).outcome_unknown("locks"),
    }
}

/// Returns a note if `--prefer` will take the service away from `to` again.
fn failback_note(service: &ServiceInfo, to: NodeId) -> Option<String> {
    let target = service.candidates.iter().find(|candidate| candidate.node == to.as_str())?;
    let (rank, preferred) = service
        .candidates
        .iter()
        .filter(|candidate| !candidate.drained)
        .filter_map(|candidate| Some((candidate.preference?, &candidate.node)))
        .min()?;
    if rank >= target.preference? {
        return None;
    }

    Some(format!(
        "--prefer will bring {} back to {preferred} once that has been healthy for a minute. To \
         keep it away, run {} there.",
        service.lock,
        admin_command("drain")
    ))
}

fn break_lock(lock: LockName, confirmed: &[String], node: &TargetArgs) -> Result<String, Failure> {
    let table = read_table(node)?;
    let Some(held) = table.locks.iter().find(|held| held.lock == lock.as_str()) else {
        return Err(Failure::refused(format!(
            "{}; nothing has changed",
            Refused::NotHeld { lock }
        )));
    };

    let holder = &held.holder;
    let token = held.token;
    // The leader decides, but do not ask for a confirmation that it is certain to refuse.
    if !is_holder_gone(held)
        && let Ok(by) = holder.parse()
    {
        let refusal = Refused::HolderAlive { lock, by };
        return Err(Failure::refused(format!("{}: {refusal}", refusal.code())));
    }

    eprintln!("{}", wrap(&format!("{} Its token is {token}.", describe_holder(held)), 0));
    let prompt = format!(
        "{holder} must be powered off. If its command is still running, {lock} will have two\n\
         holders. Type the name of the machine to continue: "
    );
    confirm_off(core::slice::from_ref(holder), confirmed, &prompt)?;

    break_grant(lock, token, node)?;
    Ok(format!("{holder} no longer holds {lock}\n"))
}

fn break_grant(lock: LockName, token: u64, node: &TargetArgs) -> Result<(), Failure> {
    // Both the leader and the holder may have changed during the prompt.
    wait_for_leader(node.as_target(), ELECTION_TIMEOUT)?;
    let table_before = read_table(node);

    let request = LocksRequest {
        break_lock: Some(lock.to_string()),
        token: Some(token),
        ..LocksRequest::default()
    };
    let refusal = match post::<OperatorResponse>(node.as_target(), "/locks", &request, "locks") {
        Err(failure) if failure.has_code(ErrorCode::NotHeld) => failure,
        result => return result.map(drop),
    };

    // If the leader's first reply is lost, the retransmission finds the lock broken already.
    let Ok(table) = table_before else { return Err(refusal.outcome_unknown("locks")) };
    let was_held = table.locks.iter().any(|held| held.lock == lock.as_str() && held.token == token);
    if was_held { Ok(()) } else { Err(refusal) }
}

fn end_quarantine(node: &TargetArgs) -> Result<String, Failure> {
    let request = LocksRequest { end_quarantine: true, ..LocksRequest::default() };
    wait_for_leader(node.as_target(), ELECTION_TIMEOUT)?;
    post::<OperatorResponse>(node.as_target(), "/locks", &request, "locks")?;
    let mut out = "locks are no longer quarantined\n".to_owned();

    // The quarantine has ended, so the command must not fail if the table is unavailable.
    let Ok(table) = read_table(node) else { return Ok(out) };
    for note in table.locks.iter().filter(|held| is_holder_gone(held)).filter_map(stale_note) {
        writeln!(out, "\n{}", wrap(&note, 0))?;
    }
    Ok(out)
}

/// Returns the text to print.
///
/// # Errors
/// Exit status 64 for an invalid URL, 69 if the node or the leader is unavailable, and 75 if an
/// action is refused.
pub fn run(args: &LocksArgs) -> Result<String, Failure> {
    match &args.action {
        Some(LockAction::Move { lock, to, node }) => return move_to(*lock, *to, node),
        Some(LockAction::Break { lock, yes_these_are_off, node }) => {
            return break_lock(*lock, yes_these_are_off, node);
        }
        Some(LockAction::EndQuarantine { node }) => return end_quarantine(node),
        None => {}
    }

    let node = args.show.node.target().find()?;
    let (json, table) = node.read_or_else::<LocksResponse>("/locks", |_, body| {
        let refusal: ErrorResponse = parse(body).unwrap_or_default();
        Failure::unavailable(format!("the lock table is unavailable: {}", refusal.error))
    })?;
    if args.show.json {
        return Ok(json);
    }

    let mut out = String::new();
    if !table.locks.is_empty() {
        render(&mut out, &table.locks, args.show.color.painter())?;
    } else if table.settling_seconds.is_some() || table.quarantine_seconds.is_some() {
        writeln!(out, "no lock is known to be held")?;
    } else {
        writeln!(out, "no lock is held")?;
    }

    let summary = fetch_services_summary(&node).unwrap_or_default();
    if !table.services.is_empty() {
        out.push('\n');
        services::render(&mut out, &table.services, &summary, args.show.color.painter())?;
    }

    let mut all_notes = Vec::from_iter(table.locks.iter().filter_map(stale_note));
    all_notes.extend(summary.stuck.first.iter().map(stuck_note));
    all_notes.extend(note(&table));
    for note in all_notes {
        writeln!(out, "\n{}", wrap(&note, 0))?;
    }
    Ok(out)
}

/// Fetches the verdict on the services, which is not part of the lock table.
fn fetch_services_summary(node: &NodeUrl) -> Option<ServicesSummary> {
    let (_, response) = node.read::<SummaryResponse>(summary::PATH).ok()?;
    Some(response.summary?.table?.services)
}

/// Writes a table of holders and waiters.
pub(super) fn render(out: &mut String, locks: &[LockInfo], painter: Painter) -> fmt::Result {
    let header = ["LOCK", "HOLDER", "SINCE", "TOKEN", "TTL", "WAITING"];
    table(out, &with_header(header, locks.iter().map(row)), painter, |_, _| None)
}

fn row(held: &LockInfo) -> [String; 6] {
    let held_for = if held.done { "finished".to_owned() } else { seconds(held.since_seconds) };
    [
        held.lock.clone(),
        held.holder.clone(),
        held_for,
        held.token.to_string(),
        or_dash(held.ttl_seconds.map(seconds)),
        held.waiting.join(", "),
    ]
}

fn is_holder_reachable(held: &LockInfo) -> bool {
    matches!(held.holder_state(), Some(MemberState::Alive | MemberState::Suspect))
}

fn is_holder_gone(held: &LockInfo) -> bool {
    held.holder_removed || !is_holder_reachable(held)
}

/// Describes the holder's machine, its last renewal and the time until its lock expires.
fn describe_holder(held: &LockInfo) -> String {
    let state = held.holder_state.as_deref().unwrap_or(MemberState::Unknown.as_str());
    let machine = match MemberState::from_name(state) {
        _ if held.holder_removed => "was removed from the cluster".to_owned(),
        Some(MemberState::Left) => "has left the cluster".to_owned(),
        Some(MemberState::Unknown) => "is unreachable".to_owned(),
        _ => format!("is {state}"),
    };
    format!(
        "{} is held by {}, which {machine}. The leader has seen no renewal for {}, and the lock \
         expires in {}.",
        held.lock,
        held.holder,
        or_dash(held.renewed_seconds.map(seconds)),
        seconds(held.seconds_left),
    )
}

/// Returns a note with a remedy if the holder has stopped renewing, or its machine is unreachable.
fn stale_note(held: &LockInfo) -> Option<String> {
    if is_holder_reachable(held) && held.renewed_seconds? < STALE_AFTER.as_secs_f64() {
        return None;
    }

    let holder = &held.holder;
    let remedy = if is_holder_gone(held) {
        let command = admin_command(&format!("locks break {}", held.lock));
        format!("If {holder} is off for good, run {command}.")
    } else {
        format!("Check the holder's process on {holder}.")
    };
    Some(format!("{} {remedy}", describe_holder(held)))
}

pub(super) fn quarantine_note(table: &LocksResponse) -> Option<String> {
    let remaining = seconds(table.quarantine_seconds?);
    let cause = table
        .quarantine_cause
        .as_deref()
        .unwrap_or("the record of earlier grants may be incomplete");
    Some(format!(
        "Locks are quarantined for another {remaining}, because {cause}. If all earlier lock \
         holders have stopped, run {}.",
        admin_command("locks end-quarantine")
    ))
}

/// Returns a note on what keeps the leader from granting locks, if anything does.
fn note(table: &LocksResponse) -> Option<String> {
    if let Some(note) = quarantine_note(table) {
        return Some(note);
    }

    let remaining = seconds(table.settling_seconds?);
    Some(format!(
        "No lock is granted for another {remaining}, because an earlier leader may have left \
         grants that are not recorded."
    ))
}
