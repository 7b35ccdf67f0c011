//! The slot of a systemd timer: the last time of its calendar before it fired.
//!
//! The `TRIGGER_` variables stay set for later starts by hand, so only the units' state can tell
//! whether the timer has started the service.

use core::time::Duration;
use std::process::Command;
use std::time::Instant;

use super::calendar::{self, parse_utc};
use super::{MAX_SCRIPT_AGE, Slot};
use crate::system::clock::{Clock as _, SystemClock};
use crate::system::enclosing_unit::{Properties, Service};
use crate::system::query::output_within;

/// The time for all questions together. A machine that has just booted can be slow to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

const SERVICE_PROPERTIES: &str = "MainPID,Type,TriggeredBy,InactiveExitTimestamp";
const TIMER_PROPERTIES: &str =
    "SubState,LastTriggerUSec,TimersCalendar,TimersMonotonic,OnClockChange,OnTimezoneChange";

/// Returns the slot of the enclosing service. `topmost_pid` is the manager's child from which this
/// process descends.
pub(super) fn slot(topmost_pid: i32) -> Option<Slot> {
    let deadline = Instant::now() + TIMEOUT;
    let remaining = || deadline.saturating_duration_since(Instant::now());

    let service = Service::enclosing()?;
    let properties = service.show(SERVICE_PROPERTIES, remaining())?;
    let is_wrapped = topmost_pid.cast_unsigned() != std::process::id();
    let started = started_at(&properties, topmost_pid, is_wrapped)?;

    for unit in properties.get("TriggeredBy")?.split_whitespace() {
        if !unit.ends_with(".timer") {
            continue;
        }
        let timer = service.show_unit(unit, TIMER_PROPERTIES, remaining())?;
        let Some(fired) = fired_at(&timer, started, SystemClock.unix()) else { continue };

        let analyze = |command: &mut Command| output_within(command, remaining());
        return calendar::last_slot(&calendars(&timer)?, fired, analyze);
    }
    None
}

/// Returns when the service was started, if this process is the job that it was started for.
fn started_at(service: &Properties, topmost_pid: i32, is_wrapped: bool) -> Option<Duration> {
    // `ExecReload=` is not the main process, and the script of any other type may be a server.
    let is_main = service.get("MainPID")?.parse() == Ok(topmost_pid);
    if !is_main || (is_wrapped && service.get("Type")? != "oneshot") {
        return None;
    }
    parse_utc(service.get("InactiveExitTimestamp")?)
}

/// Returns when the timer fired, if that has started the service at `started`.
fn fired_at(timer: &Properties, started: Duration, now: Duration) -> Option<Duration> {
    // A timer is also running if it has found its service started by hand.
    let fired = parse_utc(timer.get("LastTriggerUSec")?)?;
    let has_started_service = timer.get("SubState")? == "running" && fired <= started;
    (has_started_service && now < fired + MAX_SCRIPT_AGE).then_some(fired)
}

/// Returns the timer's calendar expressions, unless it has other triggers, which belong to no slot.
fn calendars(timer: &Properties) -> Option<Vec<&str>> {
    let has_monotonic = timer.all("TimersMonotonic").any(|value| !value.is_empty());
    let has_change = ["OnClockChange", "OnTimezoneChange"].map(|name| timer.get(name));
    if has_monotonic || has_change.contains(&Some("yes")) {
        return None;
    }

    let mut expressions = Vec::new();
    for value in timer.all("TimersCalendar") {
        expressions.push(value.strip_prefix("{ OnCalendar=")?.split_once(" ; ")?.0);
    }
    Some(expressions)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-08 03:00:07 UTC.
    const FIRED: Duration = Duration::from_secs(1_799_377_207);
    const SECOND: Duration = Duration::from_secs(1);

    const TIMER: &str = "\
TimersCalendar={ OnCalendar=*-*-* 03:00:00 ; next_elapse=(null) }
TimersCalendar={ OnCalendar=Sun *-*-* 12:00:00 UTC ; next_elapse=(null) }
OnClockChange=no
LastTriggerUSec=Fri 2027-01-08 03:00:07 UTC
SubState=running
";

    fn timer(old: &str, new: &str) -> Properties {
        Properties::from(TIMER.replace(old, new))
    }

    #[test]
    fn wrapper_counts_only_in_a_oneshot_service() {
        let started = |kind: &str, pid, is_wrapped| {
            let text = format!(
                "MainPID=7\nType={kind}\nInactiveExitTimestamp=Fri 2027-01-08 03:00:07 UTC"
            );
            started_at(&Properties::from(text), pid, is_wrapped)
        };
        assert_eq!(started("simple", 7, false), Some(FIRED));
        assert_eq!(started("oneshot", 7, true), Some(FIRED));
        assert_eq!(started("simple", 7, true), None);
        assert_eq!(started("oneshot", 8, false), None);
    }

    #[test]
    fn timer_must_have_started_the_service_recently() {
        let running = Properties::from(TIMER.to_owned());
        assert_eq!(fired_at(&running, FIRED, FIRED + SECOND), Some(FIRED));
        assert_eq!(fired_at(&running, FIRED - SECOND, FIRED + SECOND), None);
        assert_eq!(fired_at(&running, FIRED, FIRED + MAX_SCRIPT_AGE), None);
        assert_eq!(fired_at(&timer("running", "waiting"), FIRED, FIRED), None);
    }

    #[test]
    fn timer_must_have_only_a_calendar() {
        let plain = Properties::from(TIMER.to_owned());
        assert_eq!(calendars(&plain), Some(vec!["*-*-* 03:00:00", "Sun *-*-* 12:00:00 UTC"]));

        let monotonic = "TimersMonotonic={ OnBootUSec=1min ; next_elapse=0 }";
        assert_eq!(calendars(&timer("OnClockChange=no", monotonic)), None);
        assert_eq!(calendars(&timer("OnClockChange=no", "OnClockChange=yes")), None);
        assert_eq!(calendars(&timer("{ OnCalendar=Sun", "[Sun")), None);
    }
}
