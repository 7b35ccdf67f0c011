//! The items that this repository's own integration tests, benchmarks and fuzz targets use.
//!
//! They may change or disappear in any release, so other programs should use `ringrift_client`. A Cargo
//! feature would hide them better, but `cargo build` and `cargo test` would then each compile the daemon.

pub mod cli {
    pub use crate::cli::Arguments;
}

pub mod config {
    pub use crate::config::local::LocalNode;
    pub use crate::config::{
        Address, Config, Env, GossipConfig, Hooks, Host, HostPriority, KillMode, Layout,
        LoadedConfig, MAX_FILE_BYTES, PlaintextPolicy, Position, Warning, add_seeds,
        derived_params, documented_keys, generate, known_keys, load, loopback, node_params,
        on_loopback, open, parse, promise_file, scalar, static_ranks,
    };
}

pub mod diagnosis {
    pub use crate::diagnosis::problems;
    pub use crate::driver::summary::{Compiler, WorkTracker};
    pub use crate::state::Snapshot;
    pub use crate::state::summary::LatestSummary;
}

pub mod health {
    pub use crate::process::health_check::{CheckResults, Streak};
    pub use crate::telemetry::work::WorkStatus;
    pub use crate::work::policy::health::HealthTracker;
}

pub mod holder {
    pub use crate::holder::candidate::{Action, Candidate, Event, Parts};
    pub use crate::http::candidate_from_report;
    pub use crate::process::virtual_ip::AddressState;
}

pub mod http {
    pub use crate::diagnosis::problem_codes;
    pub use crate::http::{Handle, Limits, ReloadRequest, Request, Shared, feed, routes, spawn};
    pub use crate::state::NodeInfo;
}

pub mod net {
    pub use crate::net::encryption::keyring::Keyring;
    pub use crate::net::probe::Probe;
}

pub mod peer {
    pub use crate::peer::dial::Dialer;
    pub use crate::peer::secure_stream::SecureStream;
    pub use crate::peer::{Peers, Purpose, invitation, noise, upgrade};
}

pub mod store {
    pub use crate::store::{
        OpenedStore, Store, StoreError, StoreOptions, UncleanStarts, mark_clean, open,
    };
}

pub mod system {
    pub use crate::system::clock::{Clock, SystemClock};
}

pub mod telemetry {
    pub use crate::telemetry::metrics::{FAMILIES, Family, MetricType};
    pub use crate::telemetry::{Metrics, View, events};
}

pub mod work {
    pub use crate::process::reaper::Job;
    pub use crate::process::{descendants, reaper};
    pub use crate::state::work_run::{RunState, WorkRun};
    pub use crate::work::policy::{Action, Observation, WorkPolicy};
    pub use crate::work::supervisor::SupervisorMessage;
    pub use crate::work::{
        Gain, Hook, RestartPolicy, RunnerCommand, RunnerHandle, RunnerReport, Work, WorkAction,
        WorkCommand, WorkConfig, runner,
    };
}
