use core::time::Duration;
use std::path::Path;

use super::model::{
    BAD_URL, CONFIG, CRASHES, Fault, KEYS, LOOPBACK_WARNING, Model, State, assert_fails,
    fail_every_step, key_file, without,
};
use crate::exit::{Exit, Failure};
use crate::rollout::Options;
use crate::rollout::cluster::Role;
use crate::rollout::config::{self, NewFile, Overrides};

pub const OLD: &str = "voters: [a, b, c]\nelection.failback: false\n";
pub const SETTING: &str = "voters_replace_after: 20m";
pub const HEALTH: &str = "health.http: http://localhost:8000/";
pub const FORCE: Overrides = Overrides { force: true, allow_outage: false };
pub const ALLOW_OUTAGE: Overrides = Overrides { force: false, allow_outage: true };

pub fn with(line: &str) -> String {
    format!("{OLD}{line}")
}

pub fn encrypted(policy: &str) -> String {
    with(&format!("gossip: {{key_file: {KEYS}, plaintext: {policy}}}"))
}

pub fn roll_out_with(
    model: &Model,
    file: &str,
    options: &Options,
    overrides: Overrides,
) -> Result<(), Failure> {
    let file = NewFile::parse(Path::new("new.yaml"), file.into(), false)?;
    model.run(|| config::run(model, options, &file, overrides))
}

pub fn roll_out(model: &Model, file: &str) -> Result<(), Failure> {
    roll_out_with(model, file, &Options::default(), Overrides::default())
}

pub fn restarts(model: &Model) -> String {
    let mut state = model.state();
    let hosts = state.hosts.iter_mut();
    hosts.map(|(name, host)| name.repeat(core::mem::take(&mut host.restarts) as usize)).collect()
}

/// Three voters and a worker. The leader holds a service, and an operator has drained the worker.
fn busy_cluster() -> Model {
    let model = Model::new(OLD);
    model.add("w", Role::Worker, OLD);
    model.state().service = vec!["a", "b", "w"];
    model.edit("w", |host| host.drained_at = Some(Duration::ZERO));
    model
}

#[track_caller]
fn assert_busy_cluster_runs(state: &State, file: &str) {
    for (name, host) in &state.hosts {
        assert!(host.files[CONFIG] == file && host.runs(file), "{name}\n{}", state.output);
        assert_eq!(host.drained_at.is_some(), *name == "w", "{name}\n{}", state.output);
        assert!(
            !host.files.keys().any(|path| path.ends_with(".rollout")),
            "{name}\n{}",
            state.output
        );
    }
}

#[test]
fn followers_restart_first_and_the_work_moves_once() {
    let model = busy_cluster();
    roll_out(&model, &with(SETTING)).unwrap();

    let expected = "\
--- the file on a, b, c and w
+++ the new file
@@ -1,2 +1,3 @@
 voters: [a, b, c]
 election.failback: false
+voters_replace_after: 20m
\\ No newline at end of file

Install the file and restart the node: a, b, c and w.

b  installed the file; restarting
b  is running with the file
c  installed the file; restarting
c  is running with the file
w  installed the file; restarting
w  is running with the file
a  stepped down
a  drained, to move the lock web
a  installed the file; restarting
a  is running with the file
a  resumed
b  waiting: the leader's program has not run for 10 s

The file is installed on a, b, c and w.
b leads, and its work serves.
";
    assert_eq!(model.state().output, expected);
    assert_busy_cluster_runs(&model.state(), &with(SETTING));
    assert_eq!(model.state().work_moves, 1);

    let changes = model.state().changes.len();
    roll_out(&model, &with(SETTING)).unwrap();
    assert_eq!(model.state().changes.len(), changes);
}

#[test]
fn same_command_finishes_after_any_fault() {
    fail_every_step(
        busy_cluster,
        |model| roll_out(model, &with(SETTING)),
        |state, fault, result| {
            result.unwrap();
            assert_busy_cluster_runs(state, &with(SETTING));
            // A restart that fails is undone, which can move the work.
            assert!(state.work_moves == 1 || fault == Fault::Fails, "{}", state.output);
        },
    );
}

#[test]
fn harmful_file_is_undone_after_any_fault() {
    let file = with(&format!("health.http: {BAD_URL}"));
    let roll_out = |model: &Model| roll_out_with(model, &file, &Options::default(), FORCE);
    fail_every_step(busy_cluster, roll_out, |state, _, result| {
        assert_fails(result, Exit::Unavailable, "The previous file is back");
        assert_busy_cluster_runs(state, OLD);
    });
}

#[test]
fn service_that_has_gone_since_an_interruption_blocks_no_rollout_for_ever() {
    for (next_file, failures) in [(with(SETTING), 1), (with(HEALTH), 0)] {
        let reference = busy_cluster();
        roll_out(&reference, &with(SETTING)).unwrap();
        let third_change = reference.state().changes[2];

        let model = busy_cluster();
        model.state().fault = Some((third_change, Fault::Interrupts));
        assert_fails(roll_out(&model, &with(SETTING)), Exit::Unavailable, "unfinished");
        model.state().service.clear();

        for _ in 0..failures {
            assert_fails(roll_out(&model, &next_file), Exit::Unavailable, "has not helped");
        }
        roll_out(&model, &next_file).unwrap();
    }
}

#[test]
fn node_that_does_not_start_gets_its_file_back() {
    let model = busy_cluster();
    let result = roll_out(&model, &with(&format!("{SETTING}\n{CRASHES}")));
    assert_fails(result, Exit::Unavailable, "b does not start");
    assert_busy_cluster_runs(&model.state(), OLD);
    assert_eq!((restarts(&model).as_str(), model.state().work_moves), ("bb", 0));
}

#[test]
fn lost_connection_does_not_keep_another_node_down() {
    let model = Model::new(OLD);
    model.state().only_starts_with = Some(("c", OLD));
    model.state().disconnects_at_failed_start = Some("b");

    assert_fails(roll_out(&model, &with(SETTING)), Exit::Unavailable, "failed too: b: broken pipe");
    assert!(model.edit("c", |host| host.runs(OLD)));
}

#[test]
fn former_leader_is_not_restarted_if_a_voter_fails_during_the_handover() {
    let model = Model::new(OLD);
    model.state().crashes_at_step_down = Some("c");

    assert_fails(
        roll_out(&model, &with(SETTING)),
        Exit::Unavailable,
        "a: the cluster cannot spare",
    );
    assert_eq!(restarts(&model), "bc");
}

#[test]
fn file_must_keep_admitting_a_joined_worker() {
    let open = with("membership.open: true");
    let model = Model::new(&open);
    model.add("w", Role::Worker, &open);
    model.edit("w", |host| host.is_joined = true);

    assert_fails(roll_out(&model, OLD), Exit::Refused, "w: it runs with --join, and the new file");
    roll_out(&model, &with("hosts.w: 10.0.0.9")).unwrap();
}

#[test]
fn only_the_nodes_that_need_it_restart() {
    let model = Model::new(OLD);
    model.add("s", Role::Standby, OLD);
    model.add("w", Role::Worker, OLD);

    for (file, expected) in [
        (with("# a comment"), ""),
        (with("# another\nother_program: 1"), ""),
        (with("# a third"), ""),
        (with(HEALTH), "abcs"),
        (with(&format!("{HEALTH}\nhealth.only_leader: false")), "abcsw"),
        (with(&format!("{HEALTH}\nhealth.only_leader: false")).replace("a, b", "b, a"), "abcs"),
    ] {
        roll_out(&model, &file).unwrap();
        assert_eq!(restarts(&model), expected, "{file}");
        assert!(model.state().hosts.values().all(|host| host.files[CONFIG] == file));
    }
}

#[test]
fn lock_without_a_waiter_causes_no_drain() {
    let model = Model::new(OLD);
    model.state().service = vec!["b"];
    roll_out(&model, &with(SETTING)).unwrap();
    assert!(!model.state().output.contains("drained"));
}

#[test]
fn workers_that_share_a_service_restart_one_at_a_time() {
    let model = Model::new(OLD);
    for name in ["v", "w", "x", "y"] {
        model.add(name, Role::Worker, OLD);
    }
    model.state().service = vec!["v", "w"];
    roll_out(&model, &with(SETTING)).unwrap();

    let output = model.state().output.clone();
    assert!(output.contains("v  resumed\nw  drained, to move the lock web"), "{output}");
}

#[test]
fn stopped_work_and_stopped_nodes_stay_stopped() {
    let model = Model::new(OLD);
    for name in ["d", "e"] {
        model.add(name, Role::Voter, OLD);
    }
    model.edit("e", |host| host.process = None);
    model.state().is_work_stopped = true;

    roll_out(&model, &with(SETTING)).unwrap();
    assert_eq!(restarts(&model), "abcd");
    let output = model.state().output.clone();
    assert!(
        output.contains(
            "b leads, and the work is still stopped.\ne does not answer, so only its file"
        ),
        "{output}"
    );
}

#[test]
fn summary_announces_failback() {
    let model = Model::new(OLD);
    roll_out(&model, &OLD.replace("false", "true")).unwrap();
    assert!(model.state().output.contains("Failback will move the work again, to a."));
}

#[test]
fn unsafe_changes_are_refused_even_with_force() {
    let model = Model::new(OLD);
    for (file, reason) in [
        (with("cluster: other"), "a new `cluster` name"),
        (with("http.port: 8771"), "a new port"),
        (with("hosts.b: {address: b, port: 8771}"), "a new port"),
        (with("data_dir: /srv"), "a new `data_dir`"),
        (with("hooks.grace: 10m"), "reject the longer one"),
        (encrypted("accept"), "with `plaintext: send` first"),
        (encrypted("deny"), "with `plaintext: send` first"),
        (with("# not on c"), "c: the node on this machine would not start"),
    ] {
        assert_fails(
            roll_out_with(&model, &file, &Options::default(), FORCE),
            Exit::Refused,
            reason,
        );
    }

    assert_fails(
        roll_out(&Model::new(&with("hooks.grace: 10m")), OLD),
        Exit::Refused,
        "longer one",
    );
    assert_fails(roll_out(&Model::new(&encrypted("deny")), OLD), Exit::Refused, "accept` first");
    assert_fails(roll_out(&model, &with("hooks.grace: soon")), Exit::Usage, "soon");
}

#[test]
fn encryption_is_turned_on_and_off_in_steps() {
    let model = Model::new(OLD);
    model.write("c", KEYS, &key_file("b"));
    assert_fails(roll_out(&model, &encrypted("send")), Exit::Refused, "gossip keys differ");
    model.write("c", KEYS, &key_file("a"));

    for (file, expected) in [
        (encrypted("send"), "abc"),
        (encrypted("accept"), ""),
        (encrypted("deny"), "abc"),
        (encrypted("accept"), "abc"),
        (encrypted("send"), ""),
        (OLD.to_owned(), "abc"),
    ] {
        roll_out(&model, &file).unwrap();
        assert_eq!(restarts(&model), expected, "{file}");
    }
}

#[test]
fn joined_worker_is_skipped_unless_it_would_be_cut_off() {
    let model = Model::new(OLD);
    model.add("w", Role::Worker, OLD);
    model.edit("w", |host| host.is_joined = true);
    model.edit("w", |host| host.has_sshd = false);

    roll_out(&model, &encrypted("send")).unwrap();
    assert!(model.state().output.contains("Skipped w: runs with --join"));
    assert_fails(roll_out(&model, &encrypted("accept")), Exit::Refused, "w: it runs with --join");
}

#[test]
fn new_health_check_must_pass_on_the_leader() {
    let model = Model::new(&with(HEALTH));
    let result = roll_out(&model, &with(&format!("health.http: {BAD_URL}")));
    assert_fails(result, Exit::Refused, "changed:\n- a: the new health check fails");

    // The check is broken already, so this may be the repair.
    let model = Model::new(&with(&format!("health.http: {BAD_URL}")));
    roll_out(&model, &with(HEALTH)).unwrap();
}

#[test]
fn edit_on_one_machine_is_shown_and_needs_force() {
    let model = Model::new(OLD);
    model.write("c", CONFIG, &with("# do not lose this\n"));
    assert_fails(roll_out(&model, &with(SETTING)), Exit::Refused, "installed files differ");
    assert!(model.state().output.contains("-# do not lose this"));
    roll_out_with(&model, &with(SETTING), &Options::default(), FORCE).unwrap();
}

#[test]
fn file_that_was_edited_in_place_is_applied_and_never_lost() {
    let model = Model::new(OLD);
    model.write("a", CONFIG, &with(SETTING));
    roll_out(&model, &with(SETTING)).unwrap();
    assert_eq!(restarts(&model), "abc");

    let model = Model::new(OLD);
    let file = with(&format!("health.http: {BAD_URL}"));
    model.write("a", CONFIG, &file);
    assert_fails(
        roll_out_with(&model, &file, &Options::default(), FORCE),
        Exit::Unavailable,
        "is back",
    );
    let files = model.edit("a", |host| host.files.clone());
    assert_eq!([&files[CONFIG], &files[&format!("{CONFIG}.undone")]], [OLD, &file]);
}

#[test]
fn file_that_was_copied_everywhere_cannot_be_checked() {
    let model = Model::new(OLD);
    for name in ["a", "b", "c"] {
        model.write(name, CONFIG, &with(SETTING));
    }
    assert_fails(roll_out(&model, &with(SETTING)), Exit::Refused, "neither checked nor undone");
    roll_out_with(&model, &with(SETTING), &Options::default(), FORCE).unwrap();
    assert_eq!(restarts(&model), "abc");
}

#[test]
fn machine_that_was_left_out_catches_up() {
    let model = busy_cluster();
    model.edit("w", |host| host.has_sshd = false);
    assert_fails(roll_out(&model, &with(SETTING)), Exit::Refused, "add `--without=w`");
    let misspelt = roll_out_with(&model, &with(SETTING), &without(&["ww"]), Overrides::default());
    assert_fails(misspelt, Exit::Usage, "ww is not a member");
    roll_out_with(&model, &with(SETTING), &without(&["w"]), Overrides::default()).unwrap();
    assert_eq!(restarts(&model), "abc");

    model.edit("w", |host| host.has_sshd = true);
    roll_out(&model, &with("voters_replace_after: 30m")).unwrap();
    assert_busy_cluster_runs(&model.state(), &with("voters_replace_after: 30m"));
}

#[test]
fn non_voters_that_are_dead_or_need_no_change_are_listed() {
    let model = Model::new(OLD);
    for name in ["v", "w"] {
        model.add(name, Role::Worker, OLD);
        model.edit(name, |host| host.has_sshd = false);
    }
    model.edit("v", |host| host.process = None);

    roll_out(&model, &with(HEALTH)).unwrap();
    let output = model.state().output.clone();
    assert!(
        output.contains("Skipped v: not alive") && output.contains("Skipped w: not reached"),
        "{output}"
    );
}

#[test]
fn outage_needs_permission() {
    let model = Model::new(OLD);
    model.edit("c", |host| host.process = None);
    model.edit("c", |host| host.has_sshd = false);
    assert_fails(roll_out(&model, &with(SETTING)), Exit::Refused, "c: connection refused");
    let result = roll_out_with(&model, &with(SETTING), &without(&["c"]), Overrides::default());
    assert_fails(result, Exit::Refused, "cannot spare a and b");

    model.state().allows_outage = true;
    roll_out_with(&model, &with(SETTING), &without(&["c"]), ALLOW_OUTAGE).unwrap();
    assert_eq!(restarts(&model), "ab");
}

#[test]
fn cluster_that_a_bad_file_has_stopped_is_repaired() {
    let model = Model::new(OLD);
    for name in ["b", "c"] {
        model.write(name, CONFIG, &with(CRASHES));
        model.edit(name, |host| host.start(Duration::ZERO));
    }
    model.state().leader = None;
    model.state().allows_outage = true;

    assert_fails(
        roll_out(&model, OLD),
        Exit::Refused,
        "no leader. To go ahead anyway, add `--allow-outage`",
    );
    roll_out_with(&model, OLD, &Options::default(), ALLOW_OUTAGE).unwrap();
    assert_eq!(restarts(&model), "bc");
}

#[test]
fn ssh_name_of_another_machine_is_refused() {
    let model = Model::new(OLD);
    model.state().aliases.insert("c", "b");
    assert_fails(roll_out(&model, &with(SETTING)), Exit::Refused, "`ssh c` leads to the node b");
}

#[test]
fn dry_run_changes_nothing() {
    let model = busy_cluster();
    let options = Options { dry_run: true, via: Some("b".to_owned()), ..Options::default() };
    roll_out_with(&model, &with(SETTING), &options, Overrides::default()).unwrap();
    let state = model.state();
    assert!(state.changes.is_empty() && state.output.contains("restart the node: a, b, c and w."));
}

#[test]
fn dry_run_says_if_there_is_nothing_to_do() {
    let model = busy_cluster();
    let options = Options { dry_run: true, ..Options::default() };
    roll_out_with(&model, OLD, &options, Overrides::default()).unwrap();
    assert_eq!(model.state().output, "Every machine that was checked already has this file.\n");
}

#[test]
fn difference_ignores_line_endings() {
    let model = busy_cluster();
    roll_out(&model, &with(SETTING).replace('\n', "\r\n")).unwrap();

    let state = model.state();
    let changed_lines: Vec<&str> =
        state.output.lines().skip(2).filter(|line| line.starts_with(['+', '-'])).collect();
    assert_eq!(changed_lines, [format!("+{SETTING}")]);
}

/// Rolls out `file`, and kills the rollout after the first change that makes `is_due` true.
pub fn interrupt(
    new_model: impl Fn() -> Model,
    file: &str,
    is_due: impl Fn(&State) -> bool,
) -> Model {
    let reference = new_model();
    let earlier = reference.state().changes.len();
    let _ = roll_out_with(&reference, file, &Options::default(), FORCE);
    for &number in &reference.state().changes[earlier..] {
        let model = new_model();
        model.state().fault = Some((number, Fault::Interrupts));
        let _ = roll_out_with(&model, file, &Options::default(), FORCE);
        if is_due(&model.state()) {
            return model;
        }
    }
    panic!("the rollout never gets that far");
}

#[test]
fn interrupted_file_that_every_node_ran_with_is_restored() {
    let is_everywhere = |state: &State| state.hosts.values().all(|host| host.runs(&with(SETTING)));
    let model = interrupt(|| Model::new(OLD), &with(SETTING), is_everywhere);

    assert_fails(
        roll_out(&model, &with(&format!("{HEALTH}\n{CRASHES}"))),
        Exit::Unavailable,
        "is back",
    );
    assert!(is_everywhere(&model.state()));
}

#[test]
fn interrupted_file_is_restored_although_its_work_was_still_starting() {
    let is_everywhere = |state: &State| state.hosts.values().all(|host| host.runs(&with(SETTING)));
    let starting_cluster = || {
        let model = interrupt(|| Model::new(OLD), &with(SETTING), is_everywhere);
        model.state().restart_slow_work();
        model
    };

    for overrides in [Overrides::default(), FORCE] {
        let model = starting_cluster();
        let file = with(&format!("{HEALTH}\n{CRASHES}"));
        let result = roll_out_with(&model, &file, &Options::default(), overrides);
        assert_fails(result, Exit::Unavailable, "is back");
        assert!(is_everywhere(&model.state()), "{overrides:?}");
    }

    let model = starting_cluster();
    let previous = NewFile::parse(Path::new("copy.previous"), OLD.into(), false).unwrap();
    model.run(|| config::run(&model, &Options::default(), &previous, FORCE)).unwrap();
    assert!(!model.state().output.contains("which is starting"));
}

#[test]
fn node_that_has_tried_a_harmful_file_runs_the_previous_one_again() {
    let bad = with(&format!("health.http: {BAD_URL}"));
    for tried in [&bad, &format!("{bad}\n{SETTING}")] {
        let model = Model::new(OLD);
        model.write("c", CONFIG, tried);
        model.edit("c", |host| host.start(Duration::ZERO));
        model.write("c", CONFIG, &bad);

        let result = roll_out_with(&model, &bad, &Options::default(), FORCE);
        assert_fails(result, Exit::Unavailable, "is back on a, b and c.");
        assert_busy_cluster_runs(&model.state(), OLD);
    }
}

#[test]
fn edit_in_place_survives_an_interruption_and_an_undo() {
    let file = with(SETTING);
    let edited_cluster = || {
        let model = Model::new(OLD);
        model.write("c", CONFIG, &file);
        model
    };
    let previous = NewFile::parse(Path::new("copy.previous"), OLD.into(), false).unwrap();
    let reference = interrupt(edited_cluster, &file, |state| state.hosts["c"].runs(&file));
    let last_request = reference.state().requests;

    fail_every_step(
        || {
            let model = edited_cluster();
            model.state().fault = Some((last_request, Fault::Interrupts));
            roll_out_with(&model, &file, &Options::default(), FORCE).unwrap_err();
            model.state().requests = 0;
            model.state().changes.clear();
            model
        },
        |model| model.run(|| config::run(model, &Options::default(), &previous, FORCE)),
        |state, _, result| {
            result.unwrap();
            assert_busy_cluster_runs(state, OLD);
            assert_eq!(state.hosts["c"].files[&format!("{CONFIG}.undone")], file);
        },
    );
}

#[test]
fn new_order_that_was_copied_everywhere_is_not_skipped() {
    let file = OLD.replace("a, b, c", "c, b, a");
    let model = Model::new(OLD);
    for name in ["a", "b", "c"] {
        model.write(name, CONFIG, &file);
    }

    assert_fails(roll_out(&model, &file), Exit::Refused, "add `--force`");
    roll_out_with(&model, &file, &Options::default(), FORCE).unwrap();
    assert_busy_cluster_runs(&model.state(), &file);
}

#[test]
fn interrupted_file_that_breaks_the_work_does_not_become_the_previous_file() {
    let bad = with(&format!("health.http: {BAD_URL}"));
    let model = interrupt(|| Model::new(OLD), &bad, |state| state.leader == Some("b"));
    // The operator finishes the last step by hand.
    model.write("a", CONFIG, &bad);
    model.edit("a", |host| host.start(Duration::ZERO));

    roll_out(&model, &with(HEALTH)).unwrap();
    for host in model.state().hosts.values() {
        assert_eq!(host.files[&format!("{CONFIG}.previous")], OLD);
    }
}

#[test]
fn work_that_has_started_since_an_interruption_is_guarded() {
    let stopped_cluster = || {
        let model = Model::new(OLD);
        model.state().is_work_stopped = true;
        model
    };
    let bad = with(&format!("health.http: {BAD_URL}"));
    let model = interrupt(stopped_cluster, &bad, |state| state.hosts["b"].runs(&bad));
    model.state().is_work_stopped = false;

    let result = roll_out_with(&model, &bad, &Options::default(), FORCE);
    assert_fails(result, Exit::Unavailable, "The previous file is back");
}

#[test]
fn machine_that_has_tried_the_file_first_gets_the_same_previous_file() {
    let model = Model::new(OLD);
    roll_out(&model, &with(HEALTH)).unwrap();
    model.write("a", CONFIG, &with(SETTING));
    model.edit("a", |host| host.start(Duration::ZERO));

    roll_out(&model, &with(SETTING)).unwrap();
    for host in model.state().hosts.values() {
        assert_eq!(host.files[&format!("{CONFIG}.previous")], with(HEALTH));
    }
}

#[test]
fn key_file_that_has_just_changed_is_noticed() {
    let file = encrypted("deny");
    let model = Model::new(&file);
    model.write("b", KEYS, &key_file("b"));
    let now = model.state().now;
    model.edit("b", |host| host.keys_changed_at = Some(now));

    let result = roll_out(&model, &format!("{file}\n{SETTING}"));
    assert_fails(result, Exit::Refused, "gossip keys differ");
}

#[test]
fn work_that_an_interrupted_rollout_has_broken_must_serve_again() {
    let bad = with(&format!("health.http: {BAD_URL}"));
    let broken_cluster = || interrupt(|| Model::new(OLD), &bad, |state| state.leader == Some("b"));

    let model = broken_cluster();
    assert_fails(
        roll_out(&model, &format!("{bad}\n{SETTING}")),
        Exit::Unavailable,
        "is back on a, b and c.",
    );
    assert!(model.state().hosts.values().all(|host| host.runs(OLD)));

    roll_out(&broken_cluster(), &with(HEALTH)).unwrap();
}

#[test]
fn drain_in_a_marker_of_2_0_0_is_undone() {
    let model = Model::new(OLD);
    let marker = include_str!("../../../tests/fixtures/2.0.0/distributed_hosts.yaml.rollout");
    model.write("b", &format!("{CONFIG}.rollout"), marker);
    model.edit("b", |host| host.drained_at = Some(Duration::ZERO));

    roll_out(&model, OLD).unwrap();
    assert_busy_cluster_runs(&model.state(), OLD);
}

#[test]
fn edit_beside_the_previous_files_of_an_undo_by_2_0_0_needs_force() {
    let model = Model::new(OLD);
    for name in ["a", "b", "c"] {
        model.write(name, &format!("{CONFIG}.previous"), OLD);
    }
    model.write("b", CONFIG, &with(HEALTH));
    for file in [OLD, &with(SETTING)] {
        assert_fails(roll_out(&model, file), Exit::Refused, "installed files differ");
    }
}

#[test]
fn survivor_gets_the_file_of_its_new_voters() {
    let model = Model::new(OLD);
    model.write("a", CONFIG, &OLD.replace("b, c", "x, y"));
    model.edit("a", |host| host.start(Duration::ZERO));
    roll_out(&model, OLD).unwrap();
    assert_busy_cluster_runs(&model.state(), OLD);
}

#[test]
fn each_warning_is_printed_once_and_a_follower_undoes_a_loopback_binding() {
    let model = Model::new(OLD);
    roll_out(&model, &with("http.bind: loopback\nelection.failbck: true")).unwrap();
    let output = model.state().output.clone();
    for warning in [&format!("on a, b and c: {LOOPBACK_WARNING}\n"), "did you mean"] {
        assert_eq!(output.matches(warning).count(), 1, "{output}");
    }

    assert_eq!(model.state().leader, Some("b"));
    roll_out(&model, OLD).unwrap();
}

#[test]
fn key_file_that_is_in_use_is_not_read() {
    let model = Model::new(&encrypted("deny"));
    let file = format!("{}\n{SETTING}", encrypted("deny"));
    roll_out(&model, &file).unwrap();
    assert!(!model.state().read_paths.contains(&KEYS.to_owned()));

    model.write("c", KEYS, &key_file("b"));
    assert_fails(roll_out(&model, &encrypted("deny")), Exit::Refused, "gossip keys differ");
}

#[test]
fn each_changed_machine_has_one_record() {
    let model = busy_cluster();
    for _ in 0..2 {
        roll_out(&model, &with(SETTING)).unwrap();
    }
    let hash = crate::config::parse(&with(SETTING)).unwrap().config.hash;
    for host in model.state().hosts.values() {
        assert_eq!(host.journal, [format!("rollout config {hash}")]);
    }
}

#[test]
fn undo_needs_force_only_if_most_voters_were_left_out() {
    let previous = NewFile::parse(Path::new("copy.previous"), OLD.into(), false).unwrap();
    for (left_out, needs_force) in [(&["c"][..], false), (&["b", "c"], true)] {
        let model = Model::new(OLD);
        roll_out_with(&model, &with(SETTING), &without(left_out), Overrides::default()).unwrap();

        let undo = |overrides| {
            model.run(|| config::run(&model, &Options::default(), &previous, overrides))
        };
        assert_eq!(undo(Overrides::default()).is_err(), needs_force, "{left_out:?}");
        undo(FORCE).unwrap();
        assert_busy_cluster_runs(&model.state(), OLD);
    }
}
