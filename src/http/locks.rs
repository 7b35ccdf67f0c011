//! `GET /locks` and `POST /locks/NAME`: named locks, which the leader lends.
//!
//! Each request is one question to the leader, so the node can be restarted while the work of a holder runs.

use core::time::Duration;
use hyper::body::Bytes;
use hyper::{Request, StatusCode, Uri};
use ringrift_client::api::{LeaderResponse, LockInfo, LockRequest, LockResponse, LocksResponse};
use ringrift_wire::{LockName, LockState, LockWish, NodeId};
use std::net::SocketAddr;
use tokio::time::{Instant, sleep, timeout};

use super::context::{RequestContext, names, seconds};
use super::exchange::exchange;
use super::host_metrics::HostUsage;
use super::leader_wait::LeaderWait;
use super::response::HttpResponse;
use super::server::Server;
use super::{MAX_BODY, Shared, operator, probes};
use ringrift_proto::election::Refused;
use ringrift_proto::locks::{Attempt, MAX_ATTEMPT};
use ringrift_proto::node::status::LockStatus;
use ringrift_proto::node::{Command, Reply};
use ringrift_proto::time::Instant as Time;

/// What stands before the name of a lock.
const PATH: &str = "/locks/";

/// What stands behind it in a question for the holder.
const HOLDER: &str = "/leader";

/// Between two looks for another holder.
const BETWEEN_LOOKS: Duration = Duration::from_millis(250);

/// The longest wait for a lock in one request.
const LONGEST_WAIT: Duration = Duration::from_secs(10);

/// How long the leader may take to answer, besides.
const PATIENCE: Duration = Duration::from_millis(500);

/// How long it usually takes.
const SOON: Duration = Duration::from_millis(150);

/// Who waits for a lock asks again every few seconds, and the leader does not know it for a moment in between.
const REJOINING: Duration = Duration::from_secs(1);

/// How long another node may take for the table.
const TABLE_PATIENCE: Duration = Duration::from_secs(3);

/// The query with which a node asks the leader for the table: that one does not pass it on.
const ASKED_BY_NODE: &str = "here";

/// What this node has lent, if it leads.
pub(super) fn table(context: &RequestContext<'_>) -> Option<LocksResponse> {
    let view = &context.view;
    let leader = view.leader.filter(|_| view.is_leader)?;
    let lent = view.status.locks.iter().filter(|it| view.now < it.loan.until);
    let info = |it: &LockStatus| LockInfo {
        lock: it.lock.to_string(),
        holder: it.loan.by.to_string(),
        token: it.loan.token,
        since_seconds: context.seconds_since(it.loan.began),
        seconds_left: context.seconds_until(it.loan.until),
        done: it.loan.is_done,
        waiting: names(it.waiting.iter().copied()),
    };
    let (leader_id, term) = (leader.to_string(), view.leader_term.unwrap_or_default());
    Some(LocksResponse { leader_id, term, locks: lent.map(info).collect() })
}

impl RequestContext<'_> {
    /// 200 where the lock is held.
    fn holder(
        &self,
        lock: LockName,
        table: &Result<LocksResponse, (&'static str, String)>,
        held: Option<&LockInfo>,
    ) -> HttpResponse {
        let here = held.is_some_and(|it| it.holder == self.node_id());
        let refusal = match (table, held) {
            _ if here => None,
            (Err((code, why)), _) => Some((*code, why.clone())),
            (Ok(_), Some(it)) => Some(("NOT_HOLDER", format!("{} holds {lock}", it.holder))),
            (Ok(_), None) => Some(("NO_HOLDER", format!("no machine holds {lock}"))),
        };
        let (error_code, error) = refusal.map(|(code, why)| (code.to_owned(), why)).unzip();
        let holder = held.and_then(|it| it.holder.parse().ok());
        let body = LeaderResponse {
            leader_id: held.map(|it| it.holder.clone()),
            address: holder.map(|holder| self.http_address(holder)),
            term: held.map_or(0, |it| it.token),
            lease_ttl: held.filter(|_| here).map_or(0.0, |it| it.seconds_left),
            error,
            error_code,
        };
        let status = if here { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        probes::with_headers(status, &body)
    }
}

impl Shared {
    fn with_context<T>(&self, make: impl FnOnce(&RequestContext<'_>) -> T) -> T {
        self.with_usage(HostUsage::default(), make)
    }

    /// What the leader has lent, wherever that is asked for; or a code, and why that is not known.
    pub(super) async fn lent(
        &self,
        is_asked_by_node: bool,
    ) -> Result<LocksResponse, (&'static str, String)> {
        if let Some(table) = self.with_context(table) {
            return Ok(table);
        }
        let leader = self.with_context(|it| {
            let leader = it.view.leader?;
            Some((leader, it.gossip_address(leader)?))
        });
        let Some((leader, at)) = leader.filter(|_| !is_asked_by_node) else {
            let why = self.with_context(|it| it.no_leader_reason());
            return Err((
                "NO_LEADER",
                why.unwrap_or_else(|| "the leader has just changed".to_owned()),
            ));
        };
        let answer = timeout(TABLE_PATIENCE, self.table_of(at)).await;
        let why = match answer {
            Ok(Ok((StatusCode::OK, table))) => match serde_json::from_slice(&table) {
                Ok(table) => return Ok(table),
                Err(error) => format!("answers what cannot be read: {error}"),
            },
            Ok(Ok((StatusCode::NOT_FOUND, _))) => {
                let why = Refused::OldLeader { leader };
                return Err((why.code(), why.to_string()));
            }
            Ok(Ok((status, _))) => format!("answers {status}"),
            Ok(Err(error)) => format!("cannot be asked: {error}"),
            Err(_) => "does not answer".to_owned(),
        };
        Err(("NO_ANSWER", format!("{leader} leads and {why}")))
    }

    async fn table_of(&self, at: SocketAddr) -> Result<(StatusCode, Bytes), String> {
        let stream = (self.dial.0)(at).await.map_err(|error| error.to_string())?;
        let path = format!("/locks?{ASKED_BY_NODE}");
        let request = Request::get(path).header("host", at.to_string());
        exchange(stream, request, String::new(), 4 * MAX_BODY).await
    }
}

impl Server {
    /// `GET /locks`.
    pub(super) async fn locks(&self, uri: &Uri) -> HttpResponse {
        match self.shared.lent(uri.query() == Some(ASKED_BY_NODE)).await {
            Ok(table) => HttpResponse::json(StatusCode::OK, &table),
            Err((code, why)) => HttpResponse::error(StatusCode::SERVICE_UNAVAILABLE, code, why),
        }
    }

    /// `GET /locks/NAME/leader`: as `GET /leader`, of who holds the lock. Its token takes the place of the term.
    pub(super) async fn holder(&self, uri: &Uri) -> Result<HttpResponse, HttpResponse> {
        let name = uri.path().strip_prefix(PATH).and_then(|it| it.strip_suffix(HOLDER));
        let lock: LockName = name
            .unwrap_or_default()
            .parse()
            .map_err(|error| HttpResponse::bad_request(format!("{error}")))?;
        let wait = LeaderWait::read(uri)?;
        let end = Instant::now() + wait.map_or(Duration::ZERO, |it| it.longest.min(LONGEST_WAIT));
        let mut known = wait.and_then(|it| it.after);
        loop {
            let table = self.shared.lent(false).await;
            let held = table
                .as_ref()
                .ok()
                .and_then(|it| it.locks.iter().find(|it| it.lock == lock.as_str()));
            let token = held.map_or(0, |it| it.token);
            if *known.get_or_insert(token) != token || Instant::now() >= end {
                return Ok(self.with_context(|it| it.holder(lock, &table, held)));
            }
            sleep(BETWEEN_LOOKS).await;
        }
    }

    /// `POST /locks/NAME`.
    pub(super) async fn lock(&self, path: &str, body: &[u8]) -> Result<HttpResponse, HttpResponse> {
        let name = path.strip_prefix(PATH).unwrap_or_default();
        let lock: LockName =
            name.parse().map_err(|error| HttpResponse::bad_request(format!("{error}")))?;
        let request: LockRequest = operator::parse(body)?;
        let attempt = match request.attempt {
            Some(attempt) if attempt >= MAX_ATTEMPT => {
                return Err(HttpResponse::bad_request("`attempt` is a random number below 2^53"));
            }
            Some(attempt) => attempt,
            None => (self.shared.random)().unwrap_or_default() % MAX_ATTEMPT,
        };
        let (wish, wait) = wish(&request)?;
        if request.ended {
            self.shared.locks.ended(lock, attempt);
        }
        let asked = (self.shared.now)();
        let ask = || {
            let term = request.term;
            let first = if matches!(wish, LockWish::Take { .. }) { wait + PATIENCE } else { SOON };
            self.ask_leader(first, move |after| {
                let wish = later(wish, after);
                Command::Lock { lock, attempt, term, wish }
            })
        };
        let mut reply = ask().await?;
        let end = Instant::now() + REJOINING;
        while is_refused(wish, &reply) && Instant::now() < end {
            sleep(PATIENCE / 10).await;
            reply = ask().await?;
        }
        let answer = LockResponse { lock: name.to_owned(), attempt, ..LockResponse::default() };
        if let Reply::Lock { state: Some(state), .. } = reply
            && !matches!(wish, LockWish::Move { .. })
        {
            self.note(lock, attempt, asked, state);
        }
        Ok(match reply {
            Reply::Lock { state: Some(state), .. } if let LockWish::Move { to } = wish => {
                moved(lock, to, state)?;
                HttpResponse::json(StatusCode::OK, &answer)
            }
            Reply::Lock { term, state } => response(lock, LockResponse { term, ..answer }, state),
            Reply::Refused(why) => {
                operator::refused(StatusCode::SERVICE_UNAVAILABLE, why.code(), why.to_string())
            }
            _ => self.no_answer(),
        })
    }

    /// Each question is one datagram, and its answer another, so it is asked again after `first`.
    async fn ask_leader(
        &self,
        first: Duration,
        command: impl Fn(Duration) -> Command,
    ) -> Result<Reply, HttpResponse> {
        if let Ok(reply) = timeout(first, self.command(command(Duration::ZERO))).await {
            return reply;
        }
        let again = timeout(PATIENCE - SOON, self.command(command(first))).await;
        again.unwrap_or_else(|_| Err(self.no_answer()))
    }

    /// Remembers whether a process of this machine holds a lock.
    fn note(&self, lock: LockName, attempt: u64, asked: Time, state: LockState) {
        let Shared { now, locks, .. } = &self.shared;
        match state {
            LockState::Yours { token, for_ms } | LockState::Yields { token, for_ms } => {
                let (loan, length) =
                    ((token, Attempt::new(attempt)), Duration::from_millis(for_ms.into()));
                locks.lent(now(), asked, lock, loan, length);
            }
            _ => locks.ended(lock, attempt),
        }
    }

    fn no_answer(&self) -> HttpResponse {
        let leader = self.with_context(|it| it.view.leader);
        let why = match leader {
            Some(leader) => format!(
                "{leader} leads and has not answered: it has just been lost, or is of an earlier release, which has no locks"
            ),
            None => Refused::NoLeader.to_string(),
        };
        operator::refused(StatusCode::SERVICE_UNAVAILABLE, "NO_ANSWER", why)
    }
}

/// What a request wants, and how long the answer may wait.
fn wish(request: &LockRequest) -> Result<(LockWish, Duration), HttpResponse> {
    let length = |what: &str, seconds: Option<f64>| {
        let wrong = |_| HttpResponse::bad_request(format!("`{what}` is a number of seconds"));
        Duration::try_from_secs_f64(seconds.unwrap_or_default()).map_err(wrong)
    };
    let millis = |length: Duration| u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
    let short = |length: Duration| u32::try_from(length.as_millis()).unwrap_or(u32::MAX);
    if request.ended {
        return Ok((LockWish::End, Duration::ZERO));
    }
    if let Some(token) = request.token {
        if request.term.is_none() {
            return Err(HttpResponse::bad_request(
                "with `token` there has to be the `term` of the answer before",
            ));
        }
        let worked_ms = millis(length("worked_seconds", request.worked_seconds)?);
        let wish = LockWish::Keep { token, worked_ms, is_done: request.done, yields: false };
        return Ok((wish, Duration::ZERO));
    }
    if let Some(to) = &request.move_to {
        let to =
            to.parse().map_err(|error| HttpResponse::bad_request(format!("`move_to`: {error}")))?;
        return Ok((LockWish::Move { to }, Duration::ZERO));
    }
    let wait = length("wait_seconds", request.wait_seconds)?.min(LONGEST_WAIT);
    let within = length("once_within_seconds", request.once_within_seconds)?;
    let wish = LockWish::Take {
        waited_ms: millis(length("waited_seconds", request.waited_seconds)?),
        once_within_ms: request.once_within_seconds.map(|_| short(within)),
        patience_ms: short(wait),
        rank: request.rank,
    };
    Ok((wish, wait))
}

/// The same wish when it is told again after so long.
fn later(mut wish: LockWish, after: Duration) -> LockWish {
    if let LockWish::Take { waited_ms: ms, .. } | LockWish::Keep { worked_ms: ms, .. } = &mut wish {
        *ms = ms.saturating_add(u64::try_from(after.as_millis()).unwrap_or(0));
    }
    wish
}

/// Whether the lock does not move, since no process there waits for it.
fn is_refused(wish: LockWish, reply: &Reply) -> bool {
    let Reply::Lock { state: Some(LockState::Held { by, .. }), .. } = reply else { return false };
    matches!(wish, LockWish::Move { to } if to != *by)
}

/// Whether the holder gives way.
fn moved(lock: LockName, to: NodeId, state: LockState) -> Result<(), HttpResponse> {
    let why = match state {
        LockState::Held { by, .. } if by != to => Refused::NotWaiting { lock, by, to },
        LockState::Free => Refused::NotHeld { lock },
        _ => return Ok(()),
    };
    Err(operator::refused(StatusCode::CONFLICT, why.code(), why.to_string()))
}

/// The answer of the leader.
fn response(lock: LockName, answer: LockResponse, state: Option<LockState>) -> HttpResponse {
    let from_ms = |ms: u64| Some(seconds(Duration::from_millis(ms)));
    let is = |state: &str| LockResponse { state: state.to_owned(), ..answer.clone() };
    let refused = |why: Refused, it: LockResponse| {
        let (error_code, error) = (Some(why.code().to_owned()), Some(why.to_string()));
        HttpResponse::json(StatusCode::CONFLICT, &LockResponse { error_code, error, ..it })
    };
    let done = match state {
        None => is("new_leader"),
        Some(LockState::Yours { token, for_ms } | LockState::Yields { token, for_ms }) => {
            let (token, seconds_left) = (Some(token), from_ms(for_ms.into()));
            let yields = matches!(state, Some(LockState::Yields { .. }));
            LockResponse { token, seconds_left, yields, ..is("yours") }
        }
        Some(LockState::Done) => is("done"),
        Some(LockState::Free) => is("free"),
        Some(LockState::Held { by, token, since_ms }) => {
            let (holder, since_seconds) = (Some(by.to_string()), from_ms(since_ms));
            let it = LockResponse { token: Some(token), holder, since_seconds, ..is("held") };
            return refused(Refused::Held { lock, by }, it);
        }
        Some(LockState::Unsettled { for_ms }) => {
            let seconds_left = from_ms(for_ms.into());
            let why = Refused::Unsettled { lock, seconds: for_ms.div_ceil(1_000) };
            return refused(why, LockResponse { seconds_left, ..is("unsettled") });
        }
        Some(LockState::TooMany) => return refused(Refused::TooManyLocks, is("refused")),
        Some(LockState::OldVoter(voter)) => {
            return refused(Refused::OldVoter { voter }, is("refused"));
        }
    };
    HttpResponse::json(StatusCode::OK, &done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wish_that_is_told_again_has_waited_for_longer() {
        let keep = |worked_ms| LockWish::Keep { token: 5, worked_ms, is_done: true, yields: false };
        assert_eq!(later(keep(7), Duration::from_secs(1)), keep(1_007));
        assert_eq!(later(LockWish::End, Duration::from_secs(1)), LockWish::End);
    }

    #[test]
    fn a_request_takes_holds_on_or_ends() {
        let read = |body: &str| wish(&operator::parse(body.as_bytes())?);
        let take = |waited_ms, once_within_ms, patience_ms| LockWish::Take {
            waited_ms,
            once_within_ms,
            patience_ms,
            rank: 0,
        };
        assert_eq!(read(""), Ok((take(0, None, 0), Duration::ZERO)));
        assert_eq!(read(r#"{"wait_seconds":60}"#), Ok((take(0, None, 10_000), LONGEST_WAIT)));
        let once = r#"{"waited_seconds":1.5,"once_within_seconds":30}"#;
        assert_eq!(read(once), Ok((take(1_500, Some(30_000), 0), Duration::ZERO)));
        let keep = LockWish::Keep { token: 5, worked_ms: 0, is_done: true, yields: false };
        assert_eq!(read(r#"{"token":5,"term":7,"done":true}"#), Ok((keep, Duration::ZERO)));
        assert_eq!(read(r#"{"token":5,"ended":true}"#), Ok((LockWish::End, Duration::ZERO)));
        for bad in [r#"{"token":5}"#, r#"{"wait_seconds":-1}"#, "[]", r#"{"attempt":"x"}"#] {
            assert_eq!(read(bad).map_err(|it| it.status), Err(StatusCode::BAD_REQUEST), "{bad}");
        }
    }

    #[test]
    fn a_lock_that_somebody_else_holds_is_a_conflict_that_names_it() {
        let asked = LockResponse { lock: "x".to_owned(), ..LockResponse::default() };
        let (lock, by) = ("x".parse().unwrap(), "b".parse().unwrap());
        let held =
            response(lock, asked.clone(), Some(LockState::Held { by, token: 3, since_ms: 1_500 }));
        assert_eq!(held.status, StatusCode::CONFLICT);
        let said: LockResponse = serde_json::from_str(&held.body).unwrap();
        assert_eq!((said.holder.as_deref(), said.since_seconds), (Some("b"), Some(1.5)));
        assert_eq!(said.error.as_deref(), Some("b holds x"));
        let yours = response(lock, asked, Some(LockState::Yours { token: 4, for_ms: 3_700 }));
        assert_eq!(yours.status, StatusCode::OK);
        assert!(yours.body.contains(r#""token":4,"seconds_left":3.7"#), "{}", yours.body);
    }
}
