//! `POST /work/...` and `GET /work`: control the leader's work, and report on the run that results.

use core::time::Duration;
use hyper::{StatusCode, Uri};
use ringrift_client::api::ErrorCode;
use ringrift_proto::election::WorkOperation;
use ringrift_proto::node::status::MemberStatus;
use ringrift_proto::node::{Command, Refused, Reply, format_list};
use ringrift_wire::{Eligibility, NodeId, WorkStop};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::operator::parse;
use super::summary;
use crate::http::context::{RequestContext, seconds};
use crate::http::response::HttpResponse;
use crate::http::server::state::Server;
use crate::peer::Reader;
use crate::state::leader_work::{WorkPart, allowance};
use crate::state::summary::{duration, truncate};
use crate::state::work_run::{PATH, RunRequest, RunState, StopRequest, WorkResponse, stop_report};
use crate::telemetry::work::Phase;

/// How long another node may take to send its report.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

const MAX_REPORT_BYTES: usize = 64 << 10;

/// How long a restart waits for a running `on_gain` hook, which may hang.
const GAIN_HOOK_TIMEOUT: Duration = Duration::from_secs(10);

const GAIN_HOOK_POLL_MILLIS: u32 = 50;

/// The time that a stop is planned for by default, and the longest one, in seconds.
const DEFAULT_STOP_SECONDS: f64 = 3_600.0;
const MAX_STOP_SECONDS: f64 = 366.0 * 86_400.0;

pub(super) fn restart(body: &[u8], _: SystemTime) -> Result<WorkOperation, HttpResponse> {
    parse::<Map<String, Value>>(body).map(|_| WorkOperation::Restart)
}

pub(super) fn start(body: &[u8], _: SystemTime) -> Result<WorkOperation, HttpResponse> {
    parse::<Map<String, Value>>(body).map(|_| WorkOperation::Start)
}

pub(super) fn stop(body: &[u8], now: SystemTime) -> Result<WorkOperation, HttpResponse> {
    let StopRequest { for_seconds } = parse(body)?;
    let length = for_seconds.unwrap_or(DEFAULT_STOP_SECONDS);
    if !(1.0..=MAX_STOP_SECONDS).contains(&length) {
        let message = "a stop must be planned for between a second and a year; nothing has changed";
        return Err(HttpResponse::bad_request(message));
    }

    let since_unix = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let overdue_unix = since_unix.saturating_add(length.ceil() as u64);
    Ok(WorkOperation::Stop(WorkStop { since_unix, overdue_unix }))
}

impl Server {
    /// Executes a `work` command, and adds to its reply what the operator should know.
    ///
    /// # Errors
    /// See [`Server::command`]. Also returns a 500 response if a stop is stored, but `on_lose` has failed.
    pub(in crate::http) async fn control_work(
        &self,
        operation: WorkOperation,
        body: &[u8],
    ) -> Result<Reply, HttpResponse> {
        let is_stop = matches!(operation, WorkOperation::Stop(_));
        if is_stop && self.with_context(leads_without_any_work) {
            return Ok(Reply::Refused(Refused::NoWork { leader: self.shared.info.node }));
        }

        if !is_stop {
            let mut waited = duration(parse::<RunRequest>(body)?.waited_seconds);
            let has_gain_hook = self.shared.info.config.hooks.on_gain.is_some();
            if operation == WorkOperation::Restart && has_gain_hook {
                waited = waited.saturating_add(self.wait_for_gain_hook().await);
            }
            if self.with_context(|context| was_stopped_within(context, waited)) {
                return Ok(Reply::Refused(Refused::StopIntervened));
            }
        }

        let mut reply = self.command(Command::Work(operation)).await?;
        let Reply::Done { note, .. } = &mut reply else { return Ok(reply) };
        *note = if is_stop {
            Some(self.verify_stop().await?)
        } else {
            self.with_context(describe_other_voters)
        };
        Ok(reply)
    }

    /// Lets a running `on_gain` hook finish, and returns how long that took. After an interrupted hook,
    /// `on_lose` may fail for lack of anything to stop, and so fail the restart.
    async fn wait_for_gain_hook(&self) -> Duration {
        let started_at = Instant::now();
        while started_at.elapsed() < GAIN_HOOK_TIMEOUT && self.with_context(is_preparing) {
            // Waiting restarts wake at the same instants, so that they share the next run.
            let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let millis = GAIN_HOOK_POLL_MILLIS - wall.subsec_millis() % GAIN_HOOK_POLL_MILLIS;
            sleep(Duration::from_millis(u64::from(millis))).await;
        }
        started_at.elapsed()
    }

    /// Asks every reachable voter whether its `on_lose` has failed, and returns the note for a stop that
    /// has succeeded. The summary would not do, because it lags behind a failure and behind `resume`.
    async fn verify_stop(&self) -> Result<String, HttpResponse> {
        let status = self.shared.status.load_full();
        let has_lose_hook = self.shared.info.config.hooks.on_lose.is_some();
        let mut unverified = BTreeSet::new();
        let mut fetches = JoinSet::new();
        for id in status.voter_set.ids().filter(|&id| id != status.node) {
            unverified.insert(id);
            if status.member(id).is_some_and(MemberStatus::is_reachable) {
                let reader = Reader::new(Arc::clone(&self.shared.peers), id);
                fetches.spawn(async move { (id, fetch_report(reader).await) });
            }
        }

        let mut reports = BTreeMap::from([(status.node, self.with_context(report))]);
        for (id, fetched) in fetches.join_all().await {
            if let Ok(report) = fetched {
                unverified.remove(&id);
                reports.insert(id, report);
            }
        }
        if let Some(message) = describe_lose_failures(&reports) {
            return Err(HttpResponse::error(
                StatusCode::INTERNAL_SERVER_ERROR,
                ErrorCode::HookFailed,
                message,
            ));
        }

        let mut note = self.with_context(describe_stopped_work);
        if has_lose_hook && !unverified.is_empty() {
            let names = format_list(&Vec::from_iter(unverified));
            note += &format!(
                ". {names} cannot be reached, so a failed `on_lose` there would go unnoticed"
            );
        }
        Ok(note)
    }

    /// Serves `GET /work`, for this node or for the one that `?node=` names.
    pub(in crate::http) async fn work(&self, uri: &Uri) -> Result<HttpResponse, HttpResponse> {
        let report = match super::target_node(uri)? {
            Some(node) if node != self.shared.info.node => {
                let reader = Reader::new(Arc::clone(&self.shared.peers), node);
                fetch_report(reader).await.map_err(|problem| {
                    let status = StatusCode::SERVICE_UNAVAILABLE;
                    HttpResponse::error(status, ErrorCode::NoAnswer, format!("{node} {problem}"))
                })?
            }
            _ => self.with_context(report),
        };
        Ok(HttpResponse::json(StatusCode::OK, &report))
    }
}

/// Fetches the report of another node. The error is a predicate.
async fn fetch_report(mut reader: Reader) -> Result<WorkResponse, String> {
    match timeout(FETCH_TIMEOUT, reader.get(PATH, MAX_REPORT_BYTES)).await {
        Ok(Ok((StatusCode::OK, body))) => serde_json::from_slice(&body)
            .map_err(|error| format!("sent an invalid response: {error}")),
        Ok(Ok((status, _))) => Err(format!("responded with {status}")),
        Ok(Err(error)) => Err(format!("is unreachable: {error}")),
        Err(_) => Err("did not respond".to_owned()),
    }
}

/// Names the voters on which the work may have outlived a stop, if there are any.
fn describe_lose_failures(reports: &BTreeMap<NodeId, WorkResponse>) -> Option<String> {
    let mut failures = Vec::new();
    for (id, report) in reports {
        if let Some(why) = &report.on_lose_failure {
            failures.push(format!("on {id}, {}", truncate(why)));
        }
    }
    if failures.is_empty() {
        return None;
    }

    Some(format!(
        "the stop is stored, so no leader will start the work, but an earlier run may not have stopped: {}. \
         Stop it by hand, and then run `ringrift-p2p resume --keep-drain` there to clear this failure",
        failures.join("; ")
    ))
}

/// Returns whether this node leads, and no voter is known to have any work.
fn leads_without_any_work(context: &RequestContext<'_>) -> bool {
    if !context.view.is_leader || context.info.work.load().configured {
        return false;
    }
    let work = summary::current(context).and_then(|summary| summary.work);
    work.is_none_or(|work| work.voters.values().all(|&setup| WorkPart::main_of(setup).is_none()))
}

/// Returns whether the `on_gain` hook is running, or is about to for an earlier restart or start.
fn is_preparing(context: &RequestContext<'_>) -> bool {
    let work = context.info.work.load_full();
    match work.phase(context.view.now) {
        Phase::Preparing => true,
        // Until the previous run has ended, a restart can still share the next one.
        Phase::Stopping => false,
        _ => {
            let Some(run) = context.info.summary.work_run.load_full() else { return false };
            let is_stop = run.stopped_in_term == Some(run.term);
            run.state == RunState::Pending && !is_stop && work.term != Some(run.term)
        }
    }
}

/// Returns whether this node leads, and an operator has stopped the work within the last `period`.
fn was_stopped_within(context: &RequestContext<'_>, period: Duration) -> bool {
    if !context.view.is_leader {
        return false;
    }
    if let Some(stopped_at) = context.info.summary.work_stopped_at.load_full()
        && context.view.now.since(*stopped_at) < period
    {
        return true;
    }

    // A stop from before this process started has only its wall-clock time, in whole seconds.
    stop_report(context).is_some_and(|stop| stop.seconds < period.as_secs().saturating_sub(1))
}

fn describe_stopped_work(context: &RequestContext<'_>) -> String {
    let config = &context.info.config;
    let mut parts = Vec::new();
    if let Some(program) = &context.info.work.load().command {
        parts.push(format!("`{program}`"));
    }
    if config.hooks.on_gain.is_some() {
        parts.push("the `on_gain` hook".to_owned());
    }
    if let Some(address) = config.virtual_ip {
        parts.push(format!("the virtual IP {address}"));
    }

    let work = if parts.is_empty() { "the leader's work".to_owned() } else { parts.join(" or ") };
    let mut note = format!("no voter runs {work} until `work start`. ");
    if config.hooks.on_gain.is_some() && config.hooks.on_lose.is_none() {
        note += "There is no `on_lose` hook to undo what `on_gain` has done. ";
    }
    note + "Programs that follow /leader or hold a lock continue"
}

/// Warns of the voters that may lead later, and that a deployment may have missed.
fn describe_other_voters(context: &RequestContext<'_>) -> Option<String> {
    let mut absent = Vec::new();
    for voter in context.voters() {
        let may_lead = voter.priority.eligibility != Eligibility::NeverLeads;
        if may_lead && !context.view.is_reachable(voter.id) {
            absent.push(voter.id);
        }
    }
    if absent.is_empty() {
        return None;
    }

    Some(format!("{} cannot be reached, and may have missed a deployment", format_list(&absent)))
}

pub(in crate::http) fn report(context: &RequestContext<'_>) -> WorkResponse {
    let lease = context.view.status.election.lease_length;
    WorkResponse {
        node_id: context.node_id(),
        stop: stop_report(context),
        run: context.info.summary.work_run.load().as_deref().cloned(),
        allowance_seconds: seconds(allowance(&context.info.config, lease)),
        on_lose_failure: context.info.work.load().lose_hook_failure.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixtures::{context, info};
    use crate::state::work_run::WorkRun;
    use crate::telemetry::fixtures::{self, NOW};
    use crate::telemetry::work::WorkStatus;

    #[test]
    fn restart_waits_only_until_a_run_is_prepared() {
        let status = fixtures::leader();
        let node = info();
        for (state, term, is_ready, expected) in [
            (RunState::Pending, 7, true, true),
            (RunState::Pending, 8, false, true),
            (RunState::Pending, 8, true, false),
            (RunState::Failed, 7, true, false),
            // An election has begun this run.
            (RunState::Serving, 9, false, true),
        ] {
            let run = WorkRun { term: 8, state, ..WorkRun::default() };
            let work = WorkStatus { term: Some(term), is_ready, ..WorkStatus::default() };
            node.summary.work_run.store(Some(Arc::new(run)));
            node.work.store(Arc::new(work));
            assert_eq!(is_preparing(&context(&status, &node)), expected);

            let stopping = WorkStatus { term: Some(7), is_stopping: true, ..WorkStatus::default() };
            node.work.store(Arc::new(stopping));
            assert!(!is_preparing(&context(&status, &node)));
        }
    }

    #[test]
    fn stop_overrules_only_the_commands_that_were_issued_before_it() {
        let periods = [0, 9, 12].map(Duration::from_secs);
        let mut status = fixtures::leader();

        let own = info();
        own.summary.work_stopped_at.store(Some(Arc::new(NOW - Duration::from_secs(10))));
        let verdicts = periods.map(|period| was_stopped_within(&context(&status, &own), period));
        assert_eq!(verdicts, [false, false, true]);

        let successor = info();
        let wall = context(&status, &successor).wall;
        let now_unix = wall.duration_since(UNIX_EPOCH).unwrap().as_secs();
        let stop = WorkStop { since_unix: now_unix - 10, overdue_unix: now_unix };
        Arc::make_mut(&mut status.voter_set).work_stop = Some(stop);
        let verdicts =
            periods.map(|period| was_stopped_within(&context(&status, &successor), period));
        assert_eq!(verdicts, [false, false, true]);
    }

    #[test]
    fn stop_is_planned_for_an_hour_unless_the_body_says_otherwise() {
        let now = UNIX_EPOCH + Duration::from_secs(1_000);
        for (body, overdue_unix) in [("", 4_600), ("{}", 4_600), (r#"{"for_seconds":1.5}"#, 1_002)]
        {
            let expected = WorkOperation::Stop(WorkStop { since_unix: 1_000, overdue_unix });
            assert_eq!(stop(body.as_bytes(), now), Ok(expected), "{body}");
        }

        for length in ["0", "-5", "1e300", r#""1h""#] {
            let body = format!(r#"{{"for_seconds":{length}}}"#);
            assert_eq!(stop(body.as_bytes(), now).unwrap_err().status, StatusCode::BAD_REQUEST);
        }
    }
}
