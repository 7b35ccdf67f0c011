//! A bounded model of one lock, over the production
//! [`LockManager`](ringrift_proto::locks::LockManager) and the client's
//! [`Attempt`](ringrift_client::attempt::Attempt).
//!
//! The election and replication are taken as given (see [`crate::replication`]): there is one
//! leader at a time, and each recovers the committed changes plus any prefix of the uncommitted
//! ones. Clients send every message that production can send. The last request of each kind may be
//! lost, delayed, duplicated or retransmitted at any later time, and so may a grant.
//!
//! Each test checks every history of a few steps after a scripted prefix. Random walks then combine
//! all features.

mod late_table;
mod system;

use ringrift_wire::Ttl;

use crate::search::{Search, Violation};
use system::Call::{Acquire, Renew, TryAcquire};
use system::Step::{Call, DelayGrant, Elect, Expire, Tick, ToggleReplication};
use system::{Client, Locks, OlderTable, Step};

const OVERLAP: Violation = "two clients hold the lock";
const TOKEN_ORDER: Violation = "a holder's token is not above all earlier ones";
const REPEATED_JOB: Violation = "a job starts again after it finished, or despite no-retry";

const SHORT: Ttl = Ttl::Fixed { ms: 2_000 };
const MEDIUM: Ttl = Ttl::Fixed { ms: 10_000 };
const LONG: Ttl = Ttl::Fixed { ms: 60_000 };
const AUTO: Ttl = Ttl::Auto { grace_ms: 2_000 };

/// A rule that the model disables without modifying production code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A grant belongs to an attempt, whichever node it comes from.
    IgnoresNode,
    /// A grant belongs to a node, whichever attempt requests it.
    IgnoresAttempt,
    /// A report releases the lock, whoever holds it.
    ReportReleases,
    /// A report during the grace period after failover proves that the lock is free.
    ReportEndsGracePeriod,
    /// A new leader derives the default TTL from its own lease instead of the record.
    TrustsOwnLease,
    /// A renewal with a longer TTL is not recorded.
    KeepsFirstTtl,
    /// A client releases the lock while a process that it could not kill is still running.
    ReleasesUnkillable,
    /// The leader responds before the change is committed.
    AnswersBeforeCommit,
    /// A deposed leader still responds after its lease has expired.
    AnswersAfterLease,
    /// The leader ignores clock drift when it computes how long a grant is valid.
    IgnoresDrift,
    /// A client measures its grant from the reply instead of from the request.
    CountsFromReply,
    /// Fencing tokens do not depend on the term.
    TokensIgnoreTerm,
    /// A job's history is lost on failover.
    ForgetsRuns,
    /// A new leader grants locks immediately, although its table may lack a grant.
    SkipsGracePeriod,
    /// A leader grants locks immediately after a rescue.
    SkipsQuarantine,
    /// The quarantine ends without the late voter's changes.
    MergesNothing,
    /// `locks break` frees the lock, whoever holds it by then.
    BreaksAnyToken,
}

/// A system, and a scripted prefix of steps after which the search begins.
struct Scenario {
    name: &'static str,
    system: Locks,
    prefix: Vec<Step>,
}

impl Scenario {
    fn new(name: &'static str, clients: [Client; 2], prefix: &[Step]) -> Self {
        let system = Locks { clients: clients.to_vec(), ..Locks::default() };
        Self { name, system, prefix: prefix.to_vec() }
    }

    fn with(mut self, configure: impl FnOnce(&mut Locks)) -> Self {
        configure(&mut self.system);
        self
    }

    fn then(mut self, steps: &[Step]) -> Self {
        self.prefix.extend(steps);
        self
    }

    fn search(&self) -> Search<'_, Locks> {
        Search { name: self.name, system: &self.system, prefix: &self.prefix }
    }

    /// Asserts that the invariants hold to `depth`, and that each mutation violates one of them
    /// within that depth.
    fn check(mut self, depth: usize, mutations: &[(Mutation, Violation)]) {
        self.search().assert_safe(depth);
        for &(mutation, violation) in mutations {
            self.system.mutation = Some(mutation);
            let name = format!("{}, {mutation:?}", self.name);
            Search { name: &name, ..self.search() }.assert_finds(violation, depth);
        }
    }
}

/// The first client holds the lock, and the second waits for it.
const CONTENDED: &[Step] = &[Call(0, Acquire), Call(1, Acquire)];

fn lock_clients() -> [Client; 2] {
    [Client::new(0, &[SHORT, LONG]), Client::new(1, &[SHORT])]
}

fn job_clients(retry: bool) -> [Client; 2] {
    [0, 1].map(|node| Client::new(node, &[SHORT]).job(retry, false))
}

#[test]
fn equal_attempts_on_two_nodes() {
    let mutations = [(Mutation::IgnoresNode, OVERLAP), (Mutation::TokensIgnoreTerm, TOKEN_ORDER)];
    Scenario::new("equal attempts", lock_clients(), &[]).check(4, &mutations);
}

#[test]
fn two_attempts_on_one_node() {
    let clients = [1, 2].map(|attempt| Client { attempt, ..Client::new(0, &[SHORT]) });
    Scenario::new("one node", clients, &[]).check(4, &[(Mutation::IgnoresAttempt, OVERLAP)]);
}

#[test]
fn contended_lock_with_mixed_ttls() {
    let mutations = [(Mutation::ReleasesUnkillable, OVERLAP), (Mutation::KeepsFirstTtl, OVERLAP)];
    Scenario::new("contended", lock_clients(), CONTENDED).check(4, &mutations);
}

#[test]
fn leader_change_during_a_grant() {
    let scenario =
        Scenario::new("uncommitted", lock_clients(), &[ToggleReplication, Call(0, Acquire)]);
    scenario.check(4, &[(Mutation::AnswersBeforeCommit, OVERLAP)]);
}

#[test]
fn renewal_after_a_leader_change() {
    let prefix = [Call(0, Acquire), Elect(0), Call(1, Acquire)];
    Scenario::new("new leader", lock_clients(), &prefix)
        .check(3, &[(Mutation::AnswersAfterLease, OVERLAP)]);
}

#[test]
fn clocks_drift_and_grants_are_slow() {
    let scenario = Scenario::new("drift", lock_clients(), &[DelayGrant(0)]).then(CONTENDED);
    let mutations = [(Mutation::IgnoresDrift, OVERLAP), (Mutation::CountsFromReply, OVERLAP)];
    scenario.with(|system| system.drift = true).check(4, &mutations);
}

/// The default TTL follows the lease, which is shortened from 30 s to 1 s while the lock is held.
#[test]
fn lease_is_shortened_node_by_node() {
    let clients = [0, 1].map(|node| Client::new(node, &[AUTO]));
    let scenario = Scenario::new("shorter lease", clients, &[Call(0, Acquire)]);
    scenario
        .with(|system| system.leases = vec![30, 1])
        .check(4, &[(Mutation::TrustsOwnLease, OVERLAP)]);
}

#[test]
fn finished_job_does_not_start_again() {
    let scenario = Scenario::new("job", job_clients(true), &[Call(0, Acquire)]);
    scenario.check(4, &[(Mutation::ForgetsRuns, REPEATED_JOB)]);
}

#[test]
fn leader_change_during_a_report() {
    let scenario = Scenario::new(
        "uncommitted report",
        job_clients(true),
        &[Call(0, Acquire), ToggleReplication],
    );
    scenario.check(4, &[(Mutation::AnswersBeforeCommit, REPEATED_JOB)]);
}

/// A client reports with a renewal, which its release may overtake.
#[test]
fn report_arrives_after_the_release() {
    let prefix = [Call(0, Acquire), Step::DelayRequest(0)];
    Scenario::new("overtaken report", job_clients(true), &prefix).check(4, &[]);
}

#[test]
fn no_retry_job_starts_at_most_once() {
    let scenario = Scenario::new("no retry", job_clients(false), &[Call(0, Acquire), Expire]);
    scenario.check(3, &[(Mutation::ForgetsRuns, REPEATED_JOB)]);
}

/// The job of the first client has lapsed, the second client holds the lock with `ttl`, and a third
/// wants it.
fn late_report(name: &'static str, ttl: Ttl, prefix: &[Step]) -> Scenario {
    let clients = [Client::new(0, &[SHORT]).job(true, false), Client::new(1, &[ttl])];
    Scenario::new(name, clients, prefix)
        .with(|system| system.clients.push(Client::new(2, &[SHORT])))
}

#[test]
fn late_report_frees_nothing() {
    let scenario = late_report("late report", LONG, CONTENDED).then(&[Expire]);
    scenario.check(3, &[(Mutation::ReportReleases, OVERLAP)]);
}

/// The next leader has no record of the second client's grant.
#[test]
fn late_report_does_not_end_grace_period() {
    let prefix = [Call(0, Acquire), Expire, Call(1, TryAcquire), Step::Settle];
    let scenario = late_report("late report, grace period", MEDIUM, &prefix)
        .with(|system| system.settling = true);
    scenario.check(
        3,
        &[(Mutation::ReportEndsGracePeriod, OVERLAP), (Mutation::SkipsGracePeriod, OVERLAP)],
    );
}

#[test]
fn rescue_loses_a_grant() {
    let scenario =
        Scenario::new("rescue", lock_clients(), &[Call(0, Acquire), Tick, Call(0, Renew(0))]);
    scenario
        .with(|system| system.operator = true)
        .check(3, &[(Mutation::SkipsQuarantine, OVERLAP)]);
}

/// Checks the histories after `prefix`, whose latest commit only a late voter still has.
fn check_late_merge(
    name: &'static str,
    clients: [Client; 2],
    prefix: &[Step],
    older: OlderTable,
    violation: Violation,
) {
    Scenario::new(name, clients, prefix)
        .then(&[Step::LoseTables(older)])
        .with(|system| system.table_losses = true)
        .check(4, &[(Mutation::MergesNothing, violation)]);
}

fn long_lock_clients() -> [Client; 2] {
    [Client::new(0, &[LONG]), Client::new(1, &[LONG])]
}

#[test]
fn late_table_has_a_grant() {
    let prefix = [Call(0, Acquire)];
    check_late_merge("late grant", long_lock_clients(), &prefix, OlderTable::Lagging, OVERLAP);
}

#[test]
fn late_table_has_a_raised_ttl() {
    let prefix = [Call(0, Acquire), Call(0, Renew(1)), Call(1, TryAcquire)];
    Scenario::new("late TTL", lock_clients(), &prefix)
        .then(&[Step::LoseTables(OlderTable::Lagging), Step::MergeLateTable])
        .with(|system| system.table_losses = true)
        .check(3, &[(Mutation::MergesNothing, OVERLAP)]);
}

#[test]
fn late_table_has_a_finished_run() {
    let prefix = [Call(0, Acquire), Call(0, system::Call::ReleaseFinished)];
    check_late_merge("late run", job_clients(true), &prefix, OlderTable::Lagging, REPEATED_JOB);
}

/// The job finishes while only the late voter knows that it has started.
#[test]
fn report_arrives_before_the_late_table() {
    let prefix = [Call(0, Acquire), Step::LoseTables(OlderTable::Lagging)];
    Scenario::new("early report", job_clients(true), &prefix)
        .then(&[Call(0, system::Call::ReleaseFinished), Step::MergeLateTable])
        .with(|system| system.table_losses = true)
        .check(3, &[(Mutation::MergesNothing, REPEATED_JOB)]);
}

/// The first client missed its grant, which expired in favour of the second without a commit. The
/// next leader still had that grant, and confirmed it to the first client.
#[test]
fn late_table_has_a_lower_token() {
    let uncommitted =
        [DelayGrant(0), Call(0, Acquire), ToggleReplication, Expire, Call(1, Acquire)];
    let confirmed = [Elect(0), ToggleReplication, Call(0, Acquire)];
    let clients = [Client::new(0, &[LONG]), Client::new(1, &[SHORT])];
    let prefix = [&uncommitted[..], &confirmed].concat();
    check_late_merge("lower token", clients, &prefix, OlderTable::Diverged, OVERLAP);
}

/// While the operator confirms, the dead holder's grant expires and the second client gets the lock.
#[test]
fn break_frees_only_the_token_shown() {
    let prefix = [Call(0, Acquire), Step::PowerOff(0), Expire, Call(1, Acquire)];
    Scenario::new("break", long_lock_clients(), &prefix)
        .with(|system| {
            system.operator = true;
            system.clients.push(Client::new(2, &[SHORT]));
        })
        .check(3, &[(Mutation::BreaksAnyToken, OVERLAP)]);
}

#[test]
fn random_walks_send_every_message() {
    let mixed = vec![
        Client::new(0, &[SHORT, LONG, AUTO]),
        Client::new(1, &[AUTO]).job(true, false),
        Client::new(2, &[LONG, SHORT]).job(true, false),
        Client { attempt: 43, ..Client::new(2, &[SHORT]).job(true, true) },
    ];
    let all_jobs =
        |retry| (0..4).map(|node| Client::new(node, &[SHORT, AUTO]).job(retry, false)).collect();
    let short_lived = vec![
        Client::new(0, &[SHORT, MEDIUM]),
        Client::new(1, &[MEDIUM]).job(true, false),
        Client::new(2, &[SHORT]).job(true, false),
    ];
    let base = Locks { leases: vec![1, 30], ..Locks::default() };
    let systems = [
        Locks { clients: mixed.clone(), operator: true, ..base.clone() },
        Locks { clients: mixed.clone(), drift: true, ..base.clone() },
        Locks { clients: mixed, table_losses: true, ..base.clone() },
        Locks { clients: short_lived, settling: true, ..base.clone() },
        Locks { clients: all_jobs(true), table_losses: true, ..base.clone() },
        Locks { clients: all_jobs(true), drift: true, ..base.clone() },
        Locks { clients: all_jobs(false), ..base },
    ];
    for system in &systems {
        Search { name: "random walks", system, prefix: &[] }.assert_safe_on_walks();
    }
    // Thirteen operations, and the report of a job whose lock has lapsed.
    let coverage = systems[0].coverage.borrow();
    assert_eq!(coverage.len(), 14, "{coverage:?}");
    assert!(systems[2].coverage.borrow().contains("late table"));
}
