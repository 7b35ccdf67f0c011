//! A leader does not resign over its disk while the known disk failures leave no successor electable,
//! and does resign once one is.

use ringrift_proto::election::LossCause;

use crate::options::{Nanos, SECOND};
use crate::services::site::Site;

/// docs/reference/timing.md, "Several faults at once": a voter that has just booted abstains for 11 s. The rest
/// covers the detection of the failure, and one search for a successor.
const HANDOVER_TIMEOUT: Nanos = 25 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Disks {
    /// When the known failures last left a successor electable.
    electable_at: Nanos,
    /// When the leader last had no reason or no opportunity to hand over.
    entitled_at: Nanos,
}

impl Disks {
    /// `loss` is why a leader has resigned since the last call.
    pub(super) fn check(&mut self, site: &Site, loss: Option<LossCause>) -> Result<(), String> {
        let now = site.world.now;
        // docs/reference/members.md, "Disk failures and wear": a failure counts once a probe has found it.
        if site.can_elect(|host| {
            site.is_connected(host)
                && site.disk_failures.get(&host).is_none_or(|&known_at| now <= known_at)
        }) {
            self.electable_at = now;
        }
        // A successor may have reported ready just before this second.
        if loss == Some(LossCause::StoreFailed) && now > self.electable_at + SECOND {
            return Err(
                "live: the leader resigned over its disk, but nobody can succeed it".to_owned()
            );
        }

        let has_failed =
            site.world.leader().is_some_and(|host| site.disk_failures.contains_key(&host));
        if !has_failed || !site.has_writable_quorum() {
            self.entitled_at = now;
        }
        if now > self.entitled_at.max(site.changed_at) + HANDOVER_TIMEOUT {
            return Err(
                "live: the leader keeps a failed disk, although it has a successor".to_owned()
            );
        }
        Ok(())
    }
}
