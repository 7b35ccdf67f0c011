//! The `lock` process of one machine: the production candidate, with models of its driver and of the
//! watchdog.

use ringrift_client::api::{Health, ServiceReport, Stage};
use ringrift_client::session::CandidateReport;
use ringrift_p2p::internals::holder::{
    Action, AddressState, Candidate, Event, Parts, candidate_from_report,
};
use ringrift_wire::Ttl;

use super::provider::{Call, Provider};
use super::runs::Run;
use super::service::{Environment, Kind, MOVE_GRACE, START_PERIOD, Server, Spec};
use crate::host::duration;
use crate::locks::client::{Client, Phase};
use crate::options::{Nanos, SECOND};
use crate::world::World;

const RELEASE_TIMEOUT: Nanos = 2 * SECOND;

/// docs/reference/services.md, "Claims" and "Services with a command".
const MIN_PENALTY: Nanos = 60 * SECOND;
const MAX_PENALTY: Nanos = 600 * SECOND;

/// What has happened since the lock was acquired.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tenure {
    /// When the program was started, and when it was told to stop.
    started_at: Option<Nanos>,
    pub(super) stopping_since: Option<Nanos>,
    /// The running claim, and when it started.
    pub(super) call: Option<(Call, Nanos)>,
    pub(super) has_failed_call: bool,
    has_claimed: bool,
    /// When the last grant that the candidate has seen arrived.
    granted_at: Nanos,
}

/// A health check that runs once a second.
#[derive(Debug, Default)]
struct Check {
    next_at: Nanos,
    verdict: Option<bool>,
    /// The number of consecutive results that contradict the verdict.
    contradictions: u32,
}

pub(super) struct Unit {
    pub(super) host: usize,
    pub(super) environment: Environment,
    pub(super) tenure: Option<Tenure>,
    /// The report that requests carry.
    pub(super) report: CandidateReport,
    /// Until when a failure of the program or the claim may count against this machine.
    pub(super) penalized_until: Nanos,
    claim_penalty: Nanos,
    pub(super) has_exited: bool,
    spec: Spec,
    candidate: Candidate,
    client: Client,
    check: Check,
    healthy_since: Nanos,
    /// When the lock was last acquired, and when its release began.
    acquired_at: Option<Nanos>,
    released_at: Option<Nanos>,
    is_claim_due: bool,
    /// Whether the process exits after its release, instead of waiting again.
    is_exiting: bool,
}

fn new_client(world: &mut World, host: usize, spec: &Spec) -> Client {
    let mut client = Client::new(world, host, spec.name, Ttl::Auto { grace_ms: 2_000 }, Nanos::MAX);
    client.rank = spec.ranks[host];
    client
}

impl Unit {
    pub(super) fn start(
        world: &mut World,
        host: usize,
        spec: Spec,
        environment: Environment,
    ) -> Self {
        let has_command = spec.kind.has_command();
        let parts = Parts {
            has_command,
            has_check: spec.has_check,
            has_claim: spec.kind == Kind::FloatingIp && !environment.lacks_option,
            start_timeout: duration(spec.start_timeout),
            stop_timeout: duration(if has_command { MOVE_GRACE } else { 0 }),
        };
        let mut unit = Self {
            host,
            environment: Environment { is_link_down: false, ..environment },
            tenure: None,
            report: CandidateReport::default(),
            penalized_until: 0,
            claim_penalty: 0,
            has_exited: false,
            candidate: Candidate::new(parts),
            client: new_client(world, host, &spec),
            spec,
            check: Check::default(),
            healthy_since: world.now,
            acquired_at: None,
            released_at: None,
            is_claim_due: false,
            is_exiting: false,
        };
        unit.handle(world, Event::Waiting);
        unit
    }

    pub(super) fn has_address(&self) -> bool {
        let is_wanted = self.tenure.is_some_and(|tenure| tenure.stopping_since.is_none());
        is_wanted && !self.environment.lacks_option && !self.environment.is_link_down
    }

    pub(super) fn has_claimed(&self) -> bool {
        self.tenure.is_some_and(|tenure| tenure.has_claimed)
    }

    pub(super) fn call_started_at(&self) -> Option<Nanos> {
        self.tenure?.call.map(|(_, started_at)| started_at)
    }

    /// Returns whether the server or the program answers a request that reaches this machine.
    pub(super) fn responds(&self, now: Nanos) -> bool {
        let is_up = !self.spec.kind.has_command()
            || self.run_time(now).is_some_and(|time| time >= self.spec.start_time);
        is_up && self.environment.server != Server::Hangs
    }

    /// Returns whether the server has just failed, and the check has not failed three times yet.
    pub(super) fn is_check_outdated(&self, now: Nanos) -> bool {
        self.check.verdict == Some(true) && !self.responds(now)
    }

    fn run_time(&self, now: Nanos) -> Option<Nanos> {
        Some(now - self.tenure?.started_at?)
    }

    /// Returns the run that has ended, if the leader has confirmed its release in time.
    pub(super) fn ended_run(&self) -> Option<Run> {
        if self.client.is_active() || self.client.min_time_left.is_zero() {
            return None;
        }
        Some(Run {
            host: self.host,
            started_at: self.acquired_at?,
            ended_at: self.released_at?,
            has_failed: self.report.condition.health == Health::Failing,
        })
    }

    /// Releases the lock and exits, as for a restart of the unit.
    pub(super) fn terminate(&mut self, now: Nanos) {
        self.is_exiting = true;
        if let Some(evidence) = &mut self.report.evidence {
            evidence.stage = Stage::Stopping;
        }
        self.release(now);
    }

    fn release(&mut self, now: Nanos) {
        if self.spec.kind == Kind::FloatingIp && self.tenure.is_some() && !self.has_claimed() {
            self.claim_penalty = (self.claim_penalty * 2).clamp(MIN_PENALTY, MAX_PENALTY);
            self.penalized_until = now + RELEASE_TIMEOUT + self.claim_penalty;
        }
        (self.tenure, self.is_claim_due) = (None, false);
        self.released_at.get_or_insert(now);
        self.client.finish();
    }

    pub(super) fn step(
        &mut self,
        world: &mut World,
        environment: Environment,
        provider: &mut Provider,
    ) {
        self.client.advance(world);
        if !self.is_exiting {
            self.observe(world, environment);
            self.run_check(world);
            self.follow_grant(world);
            self.run_claim(world, provider);
            if self.spec.kind.has_command() {
                self.supervise(world);
            }
        }
        self.finish_release(world);
        self.send_report(world);
    }

    fn handle(&mut self, world: &World, event: Event) {
        let local_now = world.hosts[self.host].clock.local(world.now);
        for action in self.candidate.handle(local_now, event) {
            match action {
                Action::PrepareClaim { .. } => self.handle(world, Event::ClaimPrepared),
                Action::StartClaim => self.is_claim_due = true,
                Action::GiveUp(_) => self.release(world.now),
                // A claim ends with its tenure, and the segment answers every probe.
                _ => {}
            }
        }
        let is_stopping = self.tenure.is_some_and(|tenure| tenure.stopping_since.is_some());
        if !is_stopping && !self.is_exiting {
            if self.candidate.report().is_urgent_after(&self.report) {
                self.client.resend();
            }
            self.report.clone_from(self.candidate.report());
        }
    }

    fn observe(&mut self, world: &World, environment: Environment) {
        let previous = core::mem::replace(&mut self.environment, environment);
        if previous.is_link_down != environment.is_link_down {
            self.handle(world, Event::AddressProblem(self.address_problem()));
            self.assign(world);
        }
        let local_now = world.hosts[self.host].clock.local(world.now);
        if self.candidate.next_deadline().is_some_and(|deadline| deadline <= local_now) {
            self.handle(world, Event::Tick);
        }
    }

    fn address_problem(&self) -> Option<String> {
        let Environment { is_link_down, lacks_option, .. } = self.environment;
        (is_link_down && !lacks_option).then(|| "no carrier".to_owned())
    }

    fn assign(&mut self, world: &World) {
        if self.tenure.is_some() {
            let state = self.address_problem().map_or(AddressState::Assigned, AddressState::Failed);
            self.handle(world, Event::Assignment(state));
        }
    }

    fn run_check(&mut self, world: &World) {
        let now = world.now;
        if !self.spec.has_check || now < self.check.next_at {
            return;
        }
        self.check.next_at = now + SECOND;
        let passes = self.responds(now);
        let is_starting =
            self.spec.kind == Kind::Program && self.run_time(now) < Some(START_PERIOD);
        let needed = match self.check.verdict {
            None if is_starting && !passes => return,
            None => 1,
            Some(verdict) if verdict == passes => {
                self.check.contradictions = 0;
                return;
            }
            Some(false) => 2,
            Some(true) => 3,
        };
        self.check.contradictions += 1;
        if self.check.contradictions >= needed {
            (self.check.verdict, self.check.contradictions) = (Some(passes), 0);
            let result = if passes { Ok(()) } else { Err("timed out".to_owned().into()) };
            self.handle(world, Event::Checked(result));
        }
    }

    /// Passes on the grant that has just arrived, or its loss.
    fn follow_grant(&mut self, world: &World) {
        let Some((token, deadline)) = self.client.token().zip(self.client.deadline(world)) else {
            if self.released_at.is_none() && self.client.phase != Phase::Waiting {
                self.on_grant_ended(world);
            }
            return;
        };
        let (is_new, (_, granted_at)) = (self.tenure.is_none(), self.client.last_renewal);
        let tenure = self.tenure.get_or_insert_default();
        if core::mem::replace(&mut tenure.granted_at, granted_at) == granted_at {
            return;
        }
        let deadline = world.hosts[self.host].clock.local(deadline);
        self.handle(
            world,
            Event::Granted { token, deadline, yields: self.client.was_asked_to_yield },
        );
        if is_new {
            self.acquired_at = Some(world.now);
            self.assign(world);
        }
    }

    /// Without a command, only the candidate ends a tenure, and nobody tells it of an expiry.
    fn on_grant_ended(&mut self, world: &World) {
        if self.spec.kind.has_command() || self.tenure.is_none() {
            self.end_tenure(world.now);
        } else if self.client.was_revoked {
            self.handle(world, Event::Revoked("the lock was lost".to_owned()));
        }
    }

    /// Releases the lock. `lock` then exits if it has run a program.
    fn end_tenure(&mut self, now: Nanos) {
        match self.run_time(now) {
            Some(_) => self.terminate(now),
            None => self.release(now),
        }
    }

    fn run_claim(&mut self, world: &World, provider: &mut Provider) {
        let now = world.now;
        let Some(tenure) = &mut self.tenure else { return };
        if core::mem::take(&mut self.is_claim_due) {
            let is_authorized = !self.environment.has_wrong_credentials;
            tenure.call =
                Some((provider.call(now, self.host, self.spec.start_time, is_authorized), now));
        }
        let timeout = self.spec.start_timeout;
        let ended = tenure.call.take_if(|(call, since)| now >= call.ends_at.min(*since + timeout));
        let Some((call, _)) = ended else { return };
        let result = if call.succeeds && now >= call.ends_at {
            (tenure.has_claimed, self.claim_penalty) = (true, 0);
            Ok(())
        } else {
            tenure.has_failed_call = true;
            Err("the call failed".to_owned().into())
        };
        self.handle(world, Event::ClaimExited(result));
    }

    /// Starts and stops the program, as the watchdog does.
    fn supervise(&mut self, world: &World) {
        let (now, is_assigned) = (world.now, self.address_problem().is_none());
        let Some(tenure) = &mut self.tenure else { return };
        let is_failing =
            self.environment.server != Server::Works || self.check.verdict == Some(false);
        if is_failing {
            self.penalized_until = now + MAX_PENALTY;
        }
        let yields = self.client.was_asked_to_yield;
        match (tenure.started_at, self.environment.server) {
            (None, _) if is_assigned => {
                tenure.started_at = Some(now);
                self.handle(world, Event::CommandStarted);
            }
            (None, _) if yields => self.end_tenure(now),
            (Some(_), _) if yields => {
                if let Some(evidence) = &mut self.report.evidence {
                    evidence.stage = Stage::Stopping;
                }
                if now >= *tenure.stopping_since.get_or_insert(now) + self.spec.stop_time {
                    self.end_tenure(now);
                }
            }
            (Some(started_at), Server::CrashesAfter(time)) if now >= started_at + time => {
                self.report.condition.health = Health::Failing;
                self.end_tenure(now);
            }
            _ => {}
        }
    }

    fn finish_release(&mut self, world: &mut World) {
        let Some(released_at) = self.released_at else { return };
        if self.client.is_active() && world.now < released_at + RELEASE_TIMEOUT {
            return;
        }
        if self.is_exiting {
            self.has_exited = true;
            return;
        }
        self.client = new_client(world, self.host, &self.spec);
        (self.released_at, self.healthy_since) = (None, world.now);
        self.handle(world, Event::Waiting);
    }

    fn send_report(&mut self, world: &mut World) {
        if !self.report.condition.health.is_healthy() {
            self.healthy_since = world.now;
        }
        // A plain lock describes itself only to report a failure.
        let has_report =
            self.spec.kind != Kind::Plain || self.report.condition.health == Health::Failing;
        if has_report && self.client.may_send(world) {
            self.client.candidate = Some(self.describe(world));
        }
        self.client.poll(world);
    }

    fn describe(&self, world: &World) -> ringrift_wire::Candidate {
        let mut service = ServiceReport::default();
        if matches!(self.spec.kind, Kind::VirtualIp | Kind::Program)
            && !self.environment.lacks_option
        {
            service.addresses.push([10, 0, 1, self.spec.kind as u8].into());
        }
        service.prefer.clone_from(&self.spec.prefer);
        service.has_program = self.spec.kind.has_command();
        service.short_ttl = !service.has_program;
        service.claim_failing = self.report.is_claim_failing;
        service.health = self.report.condition.health;
        service.reason.clone_from(&self.report.condition.reason);
        service.healthy_seconds = duration(world.now - self.healthy_since).as_secs_f64();
        candidate_from_report(&service, self.report.evidence, world.hosts[self.host].id)
            .expect("the report should be valid")
    }
}
