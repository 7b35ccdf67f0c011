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
//! | `POST /election/clear_failures` | clears this node's failures, and keeps a drain |
//! | `POST /keys/reload` | reloads the gossip keyring |
//! | `GET /leader` | 200 on the leader while its lease is valid, otherwise 503; `?wait=30s` long-polls for a change |
//! | `GET /summary` | the leader's summary of the work, which nodes fetch from each other |
//! | `GET /members` | the membership table |
//! | `GET /voters`, `POST /voters` | lists, adds, removes and replaces voters |
//! | `POST /join/v2` | admits a machine that presents a join token |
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
//! | Module | Contents |
//! |---|---|
//! | `server` | threads, listeners, connections and dispatch |
//! | `access` | who a caller is, and what it may do |
//! | `audit` | the record of each admin command |
//! | `routes` | the route table and the handlers |
//! | `context`, `response` | the input and output of a handler |
//! | `shared`, `feed`, `known_locks` | the state and queues shared with the driver |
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

mod access;
mod audit;
mod context;
mod feed;
#[cfg(test)]
pub(crate) mod fixtures;
mod known_locks;
mod response;
mod routes;
mod server;
mod shared;

pub use feed::{Feed, feed};
pub use routes::locks::candidate as candidate_from_report;
pub use routes::routes;
pub use server::limits::{Limits, MAX_CONNECTIONS, MAX_UNIX_CONNECTIONS};
pub use server::socket::Listeners;
pub use server::{Handle, spawn};
pub use shared::{LockCall, ReloadRequest, Request, Shared};
