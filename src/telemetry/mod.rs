//! A node's observability: logs, events and Prometheus metrics.
//!
//! Nothing here can block the protocol loop: log lines go through a lossy queue, and metrics are
//! atomics.
//!
//! | Module | Contents |
//! |---|---|
//! | `view` | [`View`]: a status evaluated at one instant, such as who the leader is |
//! | `why` | the explanations of `status --why`; the reasons for having no leader come from the protocol crate |
//! | [`events`] | each event's log line, JSON fields and sentence |
//! | [`logs`] | the log filter and format |
//! | [`log_targets`] | the documented log targets |
//! | [`log_queue`] | the queue in front of standard error |
//! | [`metrics`] | the metric declarations and their rendering |
//! | [`tailscale`] | the state of Tailscale on this machine |
//! | [`work`] | the state of leader work |

pub mod events;
#[cfg(test)]
pub(crate) mod fixtures;
pub mod log_queue;
pub mod log_targets;
pub mod logs;
pub mod metrics;
pub mod tailscale;
mod view;
mod why;
pub mod work;

pub use metrics::Metrics;
pub use view::View;
