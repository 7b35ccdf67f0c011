//! Invariant checkers, one per module. `docs/design/proof.md` defines the numbered invariants.
//!
//! | Module | Invariant |
//! |---|---|
//! | `leases` | I1, I2 and I4: leases are exclusive and terms increase |
//! | `promises` | I3: a quorum backs every lease |
//! | `terms` | I4: votes are durable and unique |
//! | `releases` | I5: an ended lease never resumes |
//! | `pre_votes` | I6: a minority cannot raise the term |
//! | `retention`, `stability` | I7: a well-connected leader stays, during faults and after healing |
//! | `liveness` | I8: a healed quorum elects a leader |
//! | `preemptions` | I9: preemption is timely and rate-limited |
//! | `statuses`, `replies`, `outcomes` | I10: statuses and replies to operators are accurate |
//! | `leader_work` | I11: leader work never overlaps |
//! | `encoding` | I12: the encoding is canonical |
//! | `agreement` | Healed hosts agree on the members and the leader |
//! | `resurrection` | Stale gossip never revives a member |
//! | `bounds` | Traffic, queues and tables are bounded |

pub(crate) mod agreement;
pub(crate) mod bounds;
pub(crate) mod encoding;
pub(crate) mod leader_work;
pub(crate) mod leases;
pub(crate) mod liveness;
pub(crate) mod outcomes;
pub(crate) mod pre_votes;
pub(crate) mod preemptions;
pub(crate) mod promises;
pub(crate) mod releases;
pub(crate) mod replies;
pub(crate) mod resurrection;
pub(crate) mod retention;
pub(crate) mod stability;
pub(crate) mod statuses;
pub(crate) mod terms;

use crate::options::{Nanos, Options};

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) at: Nanos,
    /// The invariant's name.
    pub(crate) rule: &'static str,
    /// A description of what happened.
    pub(crate) detail: String,
}

/// All checkers of a run. The optional ones start when the quorum is healed.
#[derive(Clone, Debug)]
pub(crate) struct Checkers {
    pub(crate) leases: leases::Leases,
    pub(crate) releases: releases::Releases,
    pub(crate) replies: replies::Replies,
    pub(crate) outcomes: outcomes::Outcomes,
    pub(crate) preemptions: preemptions::Preemptions,
    pub(crate) leader_work: leader_work::LeaderWork,
    pub(crate) terms: terms::Terms,
    pub(crate) pre_votes: pre_votes::PreVotes,
    pub(crate) retention: retention::Retention,
    pub(crate) statuses: statuses::Statuses,
    pub(crate) resurrection: resurrection::Resurrection,
    pub(crate) bounds: bounds::Bounds,
    pub(crate) liveness: Option<liveness::Liveness>,
    pub(crate) stability: Option<stability::Stability>,
    pub(crate) agreement: Option<agreement::Agreement>,
}

impl Checkers {
    pub(crate) fn new(options: &Options) -> Self {
        let hosts = options.hosts();
        let voters = hosts.min(options.max_voters());
        Self {
            leases: leases::Leases::new(hosts),
            releases: releases::Releases::default(),
            replies: replies::Replies::default(),
            outcomes: outcomes::Outcomes::default(),
            preemptions: preemptions::Preemptions::new(hosts, options),
            leader_work: leader_work::LeaderWork::default(),
            terms: terms::Terms::new(hosts),
            pre_votes: pre_votes::PreVotes::new(hosts, voters, options),
            retention: retention::Retention::new(hosts, options),
            statuses: statuses::Statuses::new(hosts),
            resurrection: resurrection::Resurrection::default(),
            bounds: bounds::Bounds::new(options),
            liveness: None,
            stability: None,
            agreement: None,
        }
    }
}
