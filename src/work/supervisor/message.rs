//! Messages from a node to its supervisor.
//!
//! Each message replaces the previous one of its kind, so the supervisor keeps only the latest
//! state.

use core::net::{IpAddr, SocketAddr};
use ringrift_proto::time::Instant;
use serde::{Deserialize, Serialize};

use crate::process::reaper::Job;

/// A message from a node to its supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SupervisorMessage {
    /// The gossip socket is bound.
    Bound {
        /// The bind address, or `None` for all addresses.
        ip: Option<IpAddr>,
        port: u16,
    },
    /// The crash release: the datagram to send if the node dies.
    #[serde(rename = "LastWill")]
    CrashRelease {
        /// The encoded datagram, or empty if there is nothing to send.
        datagram: Vec<u8>,
        to: Vec<SocketAddr>,
    },
    /// The node is configured with leader work. This precedes the start of any such work.
    HasWork,
    /// The node is running leader work, which must stop before its lease expires.
    Working(WorkDeadline),
    /// The `on_lose` hook to run if the node dies while it is running leader work.
    LoseHook(Option<Job>),
    /// The node is not running leader work.
    Idle,
}

impl SupervisorMessage {
    /// Withdraws the crash release.
    pub const NO_CRASH_RELEASE: Self = Self::CrashRelease { datagram: Vec::new(), to: Vec::new() };
}

/// The latest message of each kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReportedState {
    pub(super) bound: Option<(Option<IpAddr>, u16)>,
    pub(super) crash_release: Option<(Vec<u8>, Vec<SocketAddr>)>,
    pub(super) has_work: bool,
    pub(super) lose_hook: Option<Job>,
    pub(super) working: Option<WorkDeadline>,
}

/// The deadlines for stopping a node's leader work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkDeadline {
    /// When to kill the node, unless a newer message has arrived.
    pub act_at: Instant,
    /// When all work must have stopped.
    pub end_at: Instant,
    /// The virtual IP, which must have been removed by `end_at`.
    pub address: Option<IpAddr>,
}

impl ReportedState {
    pub(super) fn update(&mut self, message: SupervisorMessage) {
        match message {
            SupervisorMessage::Bound { ip, port } => self.bound = Some((ip, port)),
            SupervisorMessage::CrashRelease { datagram, to } => {
                self.crash_release = (!datagram.is_empty()).then_some((datagram, to));
            }
            SupervisorMessage::HasWork => self.has_work = true,
            SupervisorMessage::Working(deadline) => self.working = Some(deadline),
            SupervisorMessage::LoseHook(job) => self.lose_hook = job,
            SupervisorMessage::Idle => {
                self.working = None;
                self.lose_hook = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_message_wins_and_idle_clears_work() {
        let job = Job {
            command: vec!["/bin/true".into()],
            environment: Vec::new(),
            store: Some("/store".into()),
        };
        let mut state = ReportedState::default();
        let at = Instant::from_nanos;
        let working = |act_at| {
            let act_at = at(act_at);
            SupervisorMessage::Working(WorkDeadline { act_at, end_at: at(9), address: None })
        };
        for message in [
            SupervisorMessage::CrashRelease {
                datagram: vec![0, 10, 255],
                to: vec!["[::1]:9".parse().unwrap()],
            },
            working(4),
            working(5),
            SupervisorMessage::LoseHook(Some(job)),
        ] {
            state.update(message);
        }
        assert_eq!(state.working.map(|deadline| deadline.act_at), Some(at(5)));
        assert!(state.lose_hook.is_some() && state.crash_release.is_some());
        state.update(SupervisorMessage::Idle);
        assert_eq!((state.lose_hook.clone(), state.working), (None, None));
        state.update(SupervisorMessage::NO_CRASH_RELEASE);
        assert_eq!(state.crash_release, None);
    }
}
