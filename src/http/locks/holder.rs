//! `GET /locks/NAME/leader`.

use core::time::Duration;
use hyper::{StatusCode, Uri};
use ringrift_client::api::{LeaderResponse, LockInfo, LocksResponse};
use ringrift_wire::LockName;
use tokio::time::{Instant, sleep};

use super::PATH;
use crate::http::context::RequestContext;
use crate::http::leader_wait::LeaderWait;
use crate::http::probes;
use crate::http::response::HttpResponse;
use crate::http::server::Server;

/// What stands behind it in a question for the holder.
const HOLDER: &str = "/leader";

/// Between two looks for another holder.
const BETWEEN_LOOKS: Duration = Duration::from_millis(250);

/// The longest wait for a lock in one request.
const LONGEST_WAIT: Duration = Duration::from_secs(10);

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

impl Server {
    /// `GET /locks/NAME/leader`: as `GET /leader`, of who holds the lock. Its token takes the place of the term.
    pub(in crate::http) async fn holder(&self, uri: &Uri) -> Result<HttpResponse, HttpResponse> {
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
}
