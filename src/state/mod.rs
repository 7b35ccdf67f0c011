//! The state that the threads of the process share, apart from the protocol's own status.
//!
//! The driver and its tasks publish to [`NodeInfo`]. Readers combine it with the protocol's status
//! in a [`Snapshot`], and never wait for a writer.

pub mod history;
mod host_metrics;
mod installation;
pub mod leader_work;
pub(crate) mod member_filter;
pub(crate) mod member_version;
mod node_info;
mod rejected;
pub(crate) mod services;
pub(crate) mod shadow;
mod shared_names;
mod snapshot;
pub(crate) mod stuck_holder;
pub(crate) mod succession;
pub mod summary;
pub(crate) mod verdicts;
pub(crate) mod work_run;

pub(crate) use host_metrics::{HostMetrics, HostUsage};
pub use installation::{DEMO_VARIABLE, Installation};
pub use node_info::{ActiveKeys, ForwardLimit, NodeInfo, plaintext_warning};
pub use rejected::{Series, UnreadablePeers};
pub use snapshot::Snapshot;
