//! A lock that its holder keeps for processes that it cannot kill.
//!
//! The holder's watchdog reports them with each renewal, as the reason of a failing candidate. That is
//! the only part of a lock request that carries text. The format of
//! the reason is therefore exchanged between releases, and must not be reworded.

use ringrift_client::api::summary::{StuckHolder, Survivors};
use ringrift_proto::locks::CandidateStatus;
use ringrift_wire::{Health, LockName};

const JOB_PREFIX: &str = "job ";
const PREFIX: &str = "watchdog ";
const SEPARATOR: &str = " cannot kill ";

/// Returns the reason with which a watchdog reports `survivors`. The processes come last, because a long
/// reason is truncated.
pub(crate) fn format_reason(survivors: &Survivors) -> String {
    let Survivors { watchdog, is_job, processes } = survivors;
    let job_prefix = if *is_job { JOB_PREFIX } else { "" };
    format!("{job_prefix}{PREFIX}{watchdog}{SEPARATOR}{processes}")
}

/// Returns the survivors that a candidate reports, if it is the holder and has any.
pub(crate) fn survivors(entry: &CandidateStatus) -> Option<Survivors> {
    if !entry.is_holder || entry.candidate.health != Health::Failing {
        return None;
    }
    parse_reason(entry.candidate.reason.as_str())
}

fn parse_reason(reason: &str) -> Option<Survivors> {
    let without_job = reason.strip_prefix(JOB_PREFIX);
    let rest = without_job.unwrap_or(reason).strip_prefix(PREFIX)?;
    let (watchdog, processes) = rest.split_once(SEPARATOR)?;
    Some(Survivors {
        watchdog: watchdog.parse().ok()?,
        is_job: without_job.is_some(),
        // A process chooses its own name, and backticks mark commands in our own text.
        processes: processes.replace(|c: char| c == '`' || c.is_control(), "?"),
    })
}

/// Describes the holder of `lock`, if it reports survivors.
pub(crate) fn find(lock: LockName, entry: &CandidateStatus) -> Option<StuckHolder> {
    let survivors = survivors(entry)?;
    Some(StuckHolder { lock: lock.to_string(), holder: entry.node.to_string(), survivors })
}

/// Describes the fault, in a sentence without its full stop.
pub(crate) fn describe(stuck: &StuckHolder) -> String {
    let StuckHolder { lock, holder, survivors } = stuck;
    format!(
        "{holder} keeps the lock {lock}, because it has been unable to kill {} for over a minute",
        survivors.processes
    )
}

/// Explains how to move the work, and what that risks.
pub(crate) fn remedy(stuck: &StuckHolder) -> String {
    let StuckHolder { holder, survivors, .. } = stuck;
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
            assert_eq!(format_reason(&survivors), reason);
            assert_eq!(parse_reason(reason), Some(survivors));
        }
    }

    #[test]
    fn other_reasons_are_not_reports() {
        for reason in
            ["", "`watchdog` failed with exit status 1", "watchdog 1; reboot cannot kill x"]
        {
            assert_eq!(parse_reason(reason), None, "{reason}");
        }
    }

    #[test]
    fn long_or_hostile_names_stay_text() {
        let processes = "pid 7 (`reboot`\x1b), ".repeat(20);
        let reason =
            Reason::new(&format_reason(&Survivors { watchdog: 6, is_job: false, processes }));
        let survivors = parse_reason(reason.as_str()).unwrap();
        assert_eq!(survivors.watchdog, 6);
        assert!(survivors.processes.starts_with("pid 7 (?reboot??), "), "{survivors:?}");
    }
}
