//! Finds the *slot* for which cron, anacron or a systemd timer has started this process: the time at
//! which its schedule was due, however late the start was.
//!
//! No scheduler states the slot, and little of what reveals it is documented. A wrong slot could skip
//! a job, so any doubt or error means that there is none.
//!
//! | file | purpose |
//! |---|---|
//! | `ancestry.rs` | finds the program that has started this process, behind shells and wrappers |
//! | `cron.rs` | the slots of cron and anacron |
//! | `timer.rs` | the slot of a systemd timer |
//! | `calendar.rs` | evaluates a timer's `OnCalendar=` |

mod ancestry;
mod calendar;
mod cron;
mod timer;

use core::time::Duration;

pub(crate) use self::ancestry::may_descend_from_cron;
use self::ancestry::{Ancestry, Starter};

/// A script that cron or a timer has started longer ago is probably a daemon, whose calls belong to no
/// slot.
const MAX_SCRIPT_AGE: Duration = Duration::from_hours(2);

/// A time at which a schedule was due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    /// The time since the Unix epoch.
    pub(crate) at: Duration,
    /// The time since the previous slot, if that is known to be under a minute.
    pub(crate) short_period: Option<Duration>,
}

/// Returns the slot of this process. Under systemd, this runs other programs, and can block for a few
/// seconds.
pub(crate) fn find_slot() -> Option<Slot> {
    let ancestry = Ancestry::of_this_process()?;
    let at = match ancestry.starter {
        Starter::Cron { daemon_started, forked } => cron::minute(daemon_started, forked)?,
        Starter::Anacron { pid, started } => cron::anacron_midnight(pid, started)?,
        Starter::ServiceManager => return timer::slot(ancestry.topmost_pid),
    };
    Some(Slot { at, short_period: None })
}
