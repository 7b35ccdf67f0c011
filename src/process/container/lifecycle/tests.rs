//! Plays Docker's replies to the state machine. Times are in milliseconds.

use super::*;
use crate::process::container::LOCK_TIMEOUT;
use Action::{Cancel, Confirm, GiveUp, Start};

struct Scenario {
    lifecycle: Lifecycle,
    now: Duration,
    is_cgroup_empty: bool,
}

impl Scenario {
    fn new(options: &str) -> Self {
        let line = format!("docker run {options} app");
        let run = AttachedRun::parse(&line.split_whitespace().collect::<Vec<_>>()).unwrap();
        Self {
            lifecycle: Lifecycle::new(run, Duration::ZERO),
            now: Duration::ZERO,
            is_cgroup_empty: false,
        }
    }

    /// Returns a scenario in which the container `c` has been inspected, and has run for a while.
    fn running(options: &str, stop_signal: &str) -> Self {
        let mut scenario = Self::new(options);
        assert_eq!(scenario.advance(500), [Start(Request::Find)]);
        assert_eq!(scenario.reply("exited old\nrunning c"), [Start(Request::Inspect(id()))]);
        let found = Action::FindCgroup { id: id(), pid: 7 };
        assert_eq!(scenario.reply(&format!("7 {stop_signal}")), [found]);
        assert_eq!(scenario.lifecycle.next_deadline(), None);
        assert_eq!(scenario.advance(10_000), []);
        scenario
    }

    /// Handles an event, and the tick that follows it.
    fn handle(&mut self, event: Event) -> Vec<Action> {
        let mut actions = self.lifecycle.handle(self.now, event);
        actions.extend(self.advance(0));
        actions
    }

    fn advance(&mut self, ms: u64) -> Vec<Action> {
        self.now += Duration::from_millis(ms);
        self.lifecycle.handle(self.now, Event::Tick { is_cgroup_empty: self.is_cgroup_empty })
    }

    fn reply(&mut self, output: &str) -> Vec<Action> {
        self.handle(Event::Reply(Some(output.to_owned())))
    }

    fn fail(&mut self) -> Vec<Action> {
        self.handle(Event::Reply(None))
    }

    /// Lets the client exit, and begins the stop under a lock.
    fn exit(&mut self, status: Option<u8>) -> Vec<Action> {
        let mut actions = self.handle(Event::ClientExited(status));
        actions.extend(self.handle(Event::Stop { timeout: LOCK_TIMEOUT }));
        actions
    }

    /// Fails every request from now on, and returns the seconds until the last action, with that action.
    fn refuse(&mut self) -> (u64, Action) {
        let since = self.now;
        loop {
            let mut actions = self.fail();
            actions.extend(self.advance(100));
            if let Some(last @ (Confirm | GiveUp)) = actions.pop() {
                return ((self.now - since).as_secs(), last);
            }
        }
    }
}

fn id() -> String {
    "c".to_owned()
}

fn signal(name: &str) -> Action {
    Start(Request::Signal(id(), StopSignal::new(name)))
}

fn report_kill(after: Option<&str>) -> Action {
    Action::ReportKill { id: id(), after: after.map(StopSignal::new) }
}

#[test]
fn sigterm_goes_only_through_a_client_that_forwards_it() {
    let mut scenario = Scenario::running("", "");
    assert_eq!(scenario.handle(Event::StopRequested), []);
    assert!(scenario.lifecycle.needs_sigterm());

    let mut scenario = Scenario::running("--sig-proxy=false", "");
    assert_eq!(scenario.handle(Event::StopRequested), [signal("TERM")]);
    assert!(!scenario.lifecycle.needs_sigterm());
}

#[test]
fn stop_signal_is_sent_once_for_each_stop() {
    let mut scenario = Scenario::running("", "SIGINT");
    assert_eq!(scenario.handle(Event::StopRequested), [signal("INT")]);
    assert!(!scenario.lifecycle.needs_sigterm());
    assert_eq!(scenario.fail(), []);
    assert_eq!(scenario.advance(500), [signal("INT")]);
    assert_eq!(scenario.reply(""), []);
    assert_eq!(scenario.handle(Event::StopRequested), []);

    assert_eq!(scenario.handle(Event::StopReset), []);
    assert_eq!(scenario.handle(Event::StopRequested), [signal("INT")]);
    assert_eq!(scenario.reply(""), []);

    scenario.exit(None);
    assert!(scenario.lifecycle.needs_sigterm(), "the client's leftovers get SIGTERM");
    assert_eq!(scenario.reply("running c"), [Start(Request::Wait(id()))]);
}

#[test]
fn early_stop_begins_with_sigterm() {
    for (stop_signal, follow_up) in [("SIGTERM", None), ("SIGINT", Some(signal("INT")))] {
        let mut scenario = Scenario::new("");
        assert_eq!(scenario.handle(Event::StopRequested), [Start(Request::Find)]);
        assert!(scenario.lifecycle.needs_sigterm());

        scenario.reply("running c");
        assert_eq!(scenario.reply(&format!("7 {stop_signal}")).get(1), follow_up.as_ref());
    }
}

#[test]
fn inspection_waits_for_a_pull_and_ends_with_the_client() {
    let mut scenario = Scenario::new("");
    assert_eq!(scenario.advance(499), []);
    assert_eq!(scenario.advance(1), [Start(Request::Find)]);
    assert_eq!(scenario.reply("created c"), []);
    assert_eq!(scenario.advance(500), [Start(Request::Find)]);

    assert_eq!(scenario.handle(Event::ClientExited(Some(0))), [Cancel]);
    assert_eq!(scenario.advance(10_000), []);
}

#[test]
fn only_a_death_by_the_signal_that_was_sent_counts_as_sigterm() {
    let mut scenario = Scenario::running("", "SIGINT");
    assert_eq!(scenario.lifecycle.status_after_sigterm(130), 130);

    scenario.handle(Event::StopRequested);
    let statuses = [0, 130, 131].map(|status| scenario.lifecycle.status_after_sigterm(status));
    assert_eq!(statuses, [0, 143, 131]);
}

#[test]
fn container_that_outlives_its_client_is_signalled_and_then_killed() {
    for (details, name) in [(Some("7 SIGQUIT"), "QUIT"), (None, "TERM")] {
        let mut scenario = Scenario::new("");
        assert_eq!(scenario.exit(None), [Start(Request::List)]);
        assert_eq!(scenario.reply("running c"), [Start(Request::Inspect(id()))]);
        assert_eq!(scenario.handle(Event::Reply(details.map(str::to_owned))), [signal(name)]);
        assert_eq!(scenario.reply(""), [Start(Request::Wait(id()))]);

        assert_eq!(scenario.handle(Event::GracePeriodEnded), [Cancel, Start(Request::List)]);
        assert_eq!(scenario.reply("running c"), [Start(Request::Kill(id()))]);
        assert_eq!(scenario.reply(""), [report_kill(Some(name)), Confirm]);
    }
}

#[test]
fn failed_kill_falls_back_to_a_forced_stop() {
    let mut scenario = Scenario::running("", "");
    scenario.exit(None);
    scenario.handle(Event::GracePeriodEnded);
    scenario.reply("Up 5 seconds ago c");
    assert_eq!(scenario.fail(), [Start(Request::ForceStop(id()))]);
    assert_eq!(scenario.reply(""), [report_kill(None), Confirm]);
}

#[test]
fn newest_container_is_stopped_although_it_has_exited() {
    let mut scenario = Scenario::running("", "");
    scenario.is_cgroup_empty = true;
    assert_eq!(scenario.exit(Some(0)), [Start(Request::List)]);
    assert_eq!(scenario.reply("exited c\nexited old"), [Start(Request::Stop(id()))]);
    assert_eq!(scenario.reply(""), [Confirm]);
}

#[test]
fn kill_names_only_a_signal_that_had_time_to_arrive() {
    for (delay, after) in [(1, None), (15_000, Some("TERM"))] {
        let mut scenario = Scenario::running("", "");
        scenario.handle(Event::StopRequested);
        scenario.advance(delay);
        scenario.exit(None);
        scenario.handle(Event::GracePeriodEnded);
        scenario.reply("running c");
        assert_eq!(scenario.reply(""), [report_kill(after), Confirm]);
    }
}

#[test]
fn kill_of_a_restarted_container_names_its_stop_signal() {
    let mut scenario = Scenario::running("", "SIGINT");
    scenario.exit(Some(0));
    scenario.reply("exited c");
    scenario.handle(Event::GracePeriodEnded);
    scenario.reply("running c");
    assert_eq!(scenario.reply(""), [report_kill(Some("INT")), Confirm]);
}

#[test]
fn kill_is_reported_if_the_cgroup_empties_before_docker_replies() {
    let mut scenario = Scenario::running("--rm", "");
    scenario.exit(Some(125));
    scenario.handle(Event::GracePeriodEnded);
    assert_eq!(scenario.reply("running c"), [Start(Request::Kill(id()))]);

    scenario.is_cgroup_empty = true;
    assert_eq!(scenario.advance(1), [report_kill(None), Cancel, Confirm]);
}

#[test]
fn failed_request_is_followed_by_a_new_listing() {
    let mut scenario = Scenario::new("");
    scenario.exit(None);
    assert_eq!(scenario.reply("created c"), [Start(Request::Remove(id()))]);
    assert_eq!(scenario.fail(), []);
    assert_eq!(scenario.advance(100), [Start(Request::List)]);
    assert_eq!(scenario.reply("removing c"), [Confirm]);
}

#[test]
fn empty_cgroup_confirms_only_a_container_that_cannot_start_again() {
    for (options, status, expected) in [
        ("--rm", Some(125), Confirm),
        ("--rm", Some(0), Confirm),
        ("", Some(125), Confirm),
        ("--rm", None, Start(Request::List)),
        ("--restart on-failure", Some(125), Start(Request::List)),
    ] {
        let mut scenario = Scenario::running(options, "");
        scenario.is_cgroup_empty = true;
        assert_eq!(scenario.exit(status), [expected], "{options} {status:?}");
    }

    let mut scenario = Scenario::running("", "");
    scenario.is_cgroup_empty = true;
    scenario.exit(Some(0));
    assert_eq!(scenario.fail(), [Confirm]);
}

#[test]
fn container_without_its_daemon_holds_the_lock_while_it_has_processes() {
    let mut scenario = Scenario::running("--rm", "");
    scenario.exit(Some(125));
    assert_eq!(scenario.advance(15_000), []);
    scenario.is_cgroup_empty = true;
    assert_eq!(scenario.advance(1), [Cancel, Confirm]);
}

#[test]
fn refusing_daemon_is_awaited_only_by_a_lock_whose_client_has_lost_it() {
    let mut scenario = Scenario::running("--rm", "");
    scenario.exit(Some(125));
    scenario.handle(Event::GracePeriodEnded);
    assert_eq!(scenario.refuse(), (60, GiveUp));

    let mut scenario = Scenario::running("--rm", "");
    scenario.exit(Some(0));
    assert_eq!(scenario.refuse(), (5, GiveUp));

    let mut leader = Scenario::running("--rm", "");
    leader.handle(Event::ClientExited(Some(125)));
    leader.handle(Event::Stop { timeout: WORK_TIMEOUT });
    assert_eq!(leader.refuse(), (5, GiveUp));

    let mut never_started = Scenario::new("--rm");
    never_started.exit(Some(125));
    assert_eq!(never_started.fail(), [Confirm]);
}

#[test]
fn kill_has_time_even_after_a_long_grace_period() {
    let mut scenario = Scenario::running("", "");
    scenario.exit(None);
    assert_eq!(scenario.advance(100_000), []);
    scenario.handle(Event::GracePeriodEnded);
    assert_eq!(scenario.advance(1_999), []);
    assert_eq!(scenario.advance(1), [Cancel, GiveUp]);
}
