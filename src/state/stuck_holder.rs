//! A lock that its holder keeps for processes that it cannot kill.
//!
//! The holder's watchdog reports them with each renewal, as the reason of a failing candidate. That is
//! the only part of a lock request in which every leader since 0.4.0 accepts text. The format of
//! [`Survivors`] is therefore exchanged between releases, and must not be reworded.

use core::fmt;
use ringrift_client::api::ServiceInfo;
use ringrift_proto::locks::CandidateStatus;
use ringrift_wire::{Health, LockName};
use serde::{Deserialize, Serialize};

const JOB_PREFIX: &str = "job ";
const PREFIX: &str = "watchdog ";
const SEPARATOR: &str = " cannot kill ";

/// The processes of a command that have outlived SIGKILL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Survivors {
    /// The PID of the watchdog that renews the lock for them.
    pub watchdog: u32,
    pub is_job: bool,
    /// A list such as `pid 4711 (python3)`. It comes last, because a long reason is truncated.
    pub processes: String,
}

impl fmt::Display for Survivors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let job_prefix = if self.is_job { JOB_PREFIX } else { "" };
        write!(f, "{job_prefix}{PREFIX}{}{SEPARATOR}{}", self.watchdog, self.processes)
    }
}

impl Survivors {
    /// Returns the survivors that a candidate reports, if it is the holder and has any.
    pub(crate) fn of(entry: &CandidateStatus) -> Option<Self> {
        if !entry.is_holder || entry.candidate.health != Health::Failing {
            return None;
        }
        Self::parse(entry.candidate.reason.as_str())
    }

    fn parse(reason: &str) -> Option<Self> {
        let without_job = reason.strip_prefix(JOB_PREFIX);
        let rest = without_job.unwrap_or(reason).strip_prefix(PREFIX)?;
        let (watchdog, processes) = rest.split_once(SEPARATOR)?;
        Some(Self {
            watchdog: watchdog.parse().ok()?,
            is_job: without_job.is_some(),
            // A process chooses its own name, and backticks mark commands in our own text.
            processes: processes.replace(|c: char| c == '`' || c.is_control(), "?"),
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StuckHolder {
    pub lock: String,
    pub holder: String,
    pub survivors: Survivors,
}

impl StuckHolder {
    pub(crate) fn new(lock: LockName, entry: &CandidateStatus) -> Option<Self> {
        let survivors = Survivors::of(entry)?;
        Some(Self { lock: lock.to_string(), holder: entry.node.to_string(), survivors })
    }

    /// Finds the report in what a leader on 1.2.0 or earlier takes for a failing service.
    pub(crate) fn from_service(service: &ServiceInfo) -> Option<Self> {
        if service.health.as_deref() != Some(Health::Failing.as_str()) {
            return None;
        }
        let holder = service.candidates.first()?;
        let survivors = Survivors::parse(holder.reason.as_deref()?)?;
        Some(Self { lock: service.lock.clone(), holder: holder.node.clone(), survivors })
    }

    /// Describes the fault, in a sentence without its full stop.
    pub(crate) fn describe(&self) -> String {
        let Self { lock, holder, survivors } = self;
        format!(
            "{holder} keeps the lock {lock}, because it has been unable to kill {} for over a minute",
            survivors.processes
        )
    }

    /// Explains how to move the work, and what that risks.
    pub(crate) fn remedy(&self) -> String {
        let Self { holder, survivors, .. } = self;
        // The PID may be a container's, so its name is checked first. `pkill` could do that too, but it
        // reads the command line of every process, which can block on the stuck one.
        let pid = survivors.watchdog;
        let kill = format!("sudo grep -x leader-work /proc/{pid}/comm && sudo kill -KILL {pid}");
        let mut remedy = format!(
            "The usual cause is a hung GPU or disk, and the safe remedy is to power-cycle {holder}. \
             Otherwise, run `{kill}` there, at the risk that the process still writes after the next \
             holder has started. Either way, the lock moves once its TTL has passed"
        );
        if survivors.is_job {
            remedy += ". The job then counts as lost, and may run again even if it has succeeded";
        }
        remedy + ". A process that was merely started through `sudo` can be killed as root instead"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_wire::Reason;

    #[test]
    fn report_keeps_its_released_format() {
        for (reason, is_job) in [
            ("watchdog 4700 cannot kill pid 4711 (python3)", false),
            ("job watchdog 4700 cannot kill pid 4711 (python3)", true),
        ] {
            let processes = "pid 4711 (python3)".to_owned();
            let survivors = Survivors { watchdog: 4_700, is_job, processes };
            assert_eq!(survivors.to_string(), reason);
            assert_eq!(Survivors::parse(reason), Some(survivors));
        }
    }

    #[test]
    fn other_reasons_are_not_reports() {
        for reason in
            ["", "`watchdog` failed with exit status 1", "watchdog 1; reboot cannot kill x"]
        {
            assert_eq!(Survivors::parse(reason), None, "{reason}");
        }
    }

    #[test]
    fn long_or_hostile_names_stay_text() {
        let processes = "pid 7 (`reboot`\x1b), ".repeat(20);
        let reason = Reason::new(&Survivors { watchdog: 6, is_job: false, processes }.to_string());
        let survivors = Survivors::parse(reason.as_str()).unwrap();
        assert_eq!(survivors.watchdog, 6);
        assert!(survivors.processes.starts_with("pid 7 (?reboot??), "), "{survivors:?}");
    }
}
