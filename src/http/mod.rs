//! The HTTP server: status endpoints for operators, scripts and Prometheus, and the admin commands.
//!
//! | Route | Purpose |
//! |---|---|
//! | `GET /` | the web page |
//! | `GET /health` | 200 as soon as the process is listening |
//! | `GET /ready` | 200 once a leader is known, otherwise 503 with the reason |
//! | `GET /status` | the full status; `?alive_only=false` includes unreachable peers |
//! | `GET /election/status` | voters, lease, promise, ranking and past elections |
//! | `POST /election/trigger`, `POST /election/start` | moves leadership to another voter, or starts an election if there is no leader |
//! | `POST /election/step_down`, `POST /election/transfer` | transfers leadership to the highest-priority voter or to a named one |
//! | `POST /election/drain`, `POST /election/resume` | excludes this node from leadership, or includes it again |
//! | `POST /keys/reload` | reloads the gossip keyring |
//! | `GET /leader` | 200 on the leader while its lease is valid, otherwise 503; `?wait=30s` long-polls for a change |
//! | `GET /summary` | the leader's summary of the work, which nodes fetch from each other |
//! | `GET /members` | the membership table |
//! | `GET /voters`, `POST /voters` | lists, adds, removes and replaces voters |
//! | `POST /join` | admits a machine that presents a join token |
//! | `GET /locks`, `POST /locks` | lists held locks; ends a quarantine |
//! | `POST /locks/NAME` | acquires, renews or releases a lock |
//! | `GET /locks/NAME/leader` | 200 on the node that holds the lock, otherwise 503 |
//! | `GET /jobs`, `GET /jobs/NAME` | job history |
//! | `GET /sd` | Prometheus service discovery |
//! | `GET /events` | a resumable stream of server-sent events |
//! | `GET /metrics`, `GET /metrics/prometheus` | Prometheus metrics |
//!
//! Every GET route also supports HEAD, and the probes support OPTIONS. An unknown path gets 404, and
//! an unsupported method gets 405 with `Allow`. Every error body is an
//! [`ErrorResponse`](ringrift_client::api::ErrorResponse).
//!
//! A response is built from one immutable [`Status`](ringrift_proto::node::Status) and the current
//! time, using the types of [`ringrift_client::api`]. A POST becomes a command that reaches the
//! node through a bounded queue.
//!
//! A request passes through these layers, each of which imports only from those below it:
//!
//! | Layer | Modules |
//! |---|---|
//! | threads and listeners | `server`, `accept` |
//! | dispatch and routing | `dispatch`, `forwarded`, `route` |
//! | handlers | `status`, `summary`, `nodes`, `work`, `election`, `members`, `voters`, `probes`, `discovery`, `page`, `operator`, `locks`, `admission`, `leader_wait`, `events` |
//! | server state | `state`, `client`, `access`, `guard`, `context`, `connections`, `event_log`, `reader_quota`, `join_conflicts`, `join_limiter` |
//! | shared with the driver | `shared`, `known_locks`, `feed`, `limits` |
//! | basic types | `socket`, `accounts`, `peer`, `response` |
//!
//! Invariants:
//! 1. The server runs on its own two threads and can never block the protocol loop: it loads
//!    snapshots, sends to bounded queues and updates atomics.
//! 2. Whether this node is the leader is computed at request time.
//! 3. [`Limits`] bounds the number of connections and the time for each phase of a request. A
//!    client that fills all slots with idle connections loses them to active clients.
//! 4. A subscriber of `/events` that stops reading uses bounded memory and is disconnected. The
//!    protocol loop is unaffected.
//! 5. A cross-origin POST never reaches the node, and a cross-origin page cannot read a response.

mod accept;
mod access;
mod accounts;
mod admission;
mod client;
mod connections;
pub(crate) mod context;
mod discovery;
mod dispatch;
pub(crate) mod election;
mod event_log;
mod events;
mod feed;
#[cfg(test)]
pub(crate) mod fixtures;
mod forwarded;
mod guard;
mod history;
mod invocations;
mod join_conflicts;
mod join_limiter;
mod known_locks;
mod leader_wait;
mod limits;
mod locks;
mod logins;
mod members;
mod nodes;
mod operator;
mod page;
mod peer;
mod probes;
mod reader_quota;
pub(crate) mod response;
mod route;
mod server;
mod shared;
mod socket;
mod state;
pub(crate) mod status;
mod summary;
mod voters;
mod work;

pub use access::NO_EXPLANATION;
pub use feed::{Feed, feed};
pub use limits::{Limits, MAX_CONNECTIONS, MAX_UNIX_CONNECTIONS};
pub use locks::candidate as candidate_from_report;
pub use logins::recorded_user;
pub use route::routes;
pub use server::{Handle, spawn};
pub use shared::{LockCall, ReloadRequest, Request, Shared};
pub use socket::Listeners;
