//! What a node sends its supervisor.
//!
//! Each message replaces the one before of its kind, so the supervisor keeps only the latest state.

use core::net::{IpAddr, SocketAddr};
use serde::{Deserialize, Serialize};

use crate::work::Job;
use ringrift_proto::time::Instant;

/// One message of a node to its supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SupervisorMessage {
    /// The gossip socket is bound.
    Bound {
        /// To this address; `None` for every address of the machine.
        ip: Option<IpAddr>,
        port: u16,
    },
    /// What to send if the node dies.
    LastWill {
        /// The datagram, ready to be sent; empty when there is nothing to send.
        datagram: Vec<u8>,
        to: Vec<SocketAddr>,
    },
    /// The node runs work that must end with its lease.
    Working(WorkDeadline),
    /// The hook to run if the node dies while it works; `None` for none.
    LoseHook(Option<Job>),
    /// The node runs no work that must end with its lease.
    Idle,
}

impl SupervisorMessage {
    /// There is nothing to send if the node dies.
    pub const NO_WILL: Self = Self::LastWill { datagram: Vec::new(), to: Vec::new() };
}

/// The latest message of each kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReportedState {
    pub(super) bound: Option<(Option<IpAddr>, u16)>,
    pub(super) last_will: Option<(Vec<u8>, Vec<SocketAddr>)>,
    pub(super) lose_hook: Option<Job>,
    pub(super) working: Option<WorkDeadline>,
}

/// By when a node must have ended its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkDeadline {
    /// Without a newer message by then, the node cannot end its work: kill it.
    pub act_at: Instant,
    /// Everything must have ended by then.
    pub end_at: Instant,
    /// The address that must be gone from this machine then.
    pub address: Option<IpAddr>,
}

impl ReportedState {
    pub(super) fn update(&mut self, message: SupervisorMessage) {
        match message {
            SupervisorMessage::Bound { ip, port } => self.bound = Some((ip, port)),
            SupervisorMessage::LastWill { datagram, to } => {
                self.last_will = (!datagram.is_empty()).then_some((datagram, to));
            }
            SupervisorMessage::Working(deadline) => self.working = Some(deadline),
            SupervisorMessage::LoseHook(job) => self.lose_hook = job,
            SupervisorMessage::Idle => (self.working, self.lose_hook) = (None, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_message_counts_and_idle_ends_all_work() {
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
            SupervisorMessage::LastWill {
                datagram: vec![0, 10, 255],
                to: vec!["[::1]:9".parse().unwrap()],
            },
            working(4),
            working(5),
            SupervisorMessage::LoseHook(Some(job)),
        ] {
            state.update(message);
        }
        assert_eq!(state.working.map(|it| it.act_at), Some(at(5)));
        assert!(state.lose_hook.is_some() && state.last_will.is_some());
        state.update(SupervisorMessage::Idle);
        assert_eq!((state.lose_hook.clone(), state.working), (None, None));
        state.update(SupervisorMessage::NO_WILL);
        assert_eq!(state.last_will, None);
    }
}
