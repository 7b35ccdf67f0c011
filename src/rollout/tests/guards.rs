//! The conditions under which `rollout config` refuses, waits or goes back.

use core::time::Duration;

use super::config::{
    ALLOW_OUTAGE, FORCE, HEALTH, OLD, SETTING, interrupt, restarts, roll_out, roll_out_with, with,
};
use super::model::{BAD_URL, CONFIG, Model, Quirk, assert_fails, without};
use crate::exit::Exit;
use crate::rollout::Options;
use crate::rollout::cluster::Role;

fn with_quirk(name: &str, quirk: Quirk) -> Model {
    let model = Model::new(OLD);
    model.edit(name, |host| host.quirk = Some(quirk));
    model
}

fn without_program(model: &Model, names: &[&str]) {
    for name in names {
        model.edit(name, |host| host.has_program = false);
    }
}

fn bad_check() -> String {
    with(&format!("health.http: {BAD_URL}"))
}

#[test]
fn voter_that_returns_unhealthy_or_unheard_gets_its_file_back() {
    for (quirk, reason) in [
        (Quirk::Unhealthy, "b has not returned: it fails its health check"),
        (Quirk::Unheard, "b has not returned: a does not hear it"),
    ] {
        let model = with_quirk("b", quirk);
        assert_fails(roll_out(&model, &with(SETTING)), Exit::Unavailable, reason);
        assert_eq!(restarts(&model), "bb");
        assert!(model.edit("b", |host| host.runs(OLD)));
    }
}

#[test]
fn machine_that_cannot_confirm_the_change_is_refused() {
    for (quirk, reason) in [
        (Quirk::Unmanaged, "b: its node is not the systemd service"),
        (Quirk::Foreign, "`ssh b` leads to a node that has another leader"),
        (Quirk::Container, "update it by hand"),
        (Quirk::Frozen, "b: its node is running, but does not answer"),
    ] {
        assert_fails(roll_out(&with_quirk("b", quirk), &with(SETTING)), Exit::Refused, reason);
    }
}

#[test]
fn second_rollout_is_not_told_to_leave_the_machine_out() {
    let model = Model::new(OLD);
    model.add("w", Role::Worker, OLD);
    model.edit("w", |host| host.quirk = Some(Quirk::Locked));

    let failure = roll_out(&model, &with(HEALTH)).unwrap_err();
    assert!(failure.message.ends_with("w: another rollout is running there"), "{failure:?}");
}

#[test]
fn work_that_returns_to_the_old_leader_undoes_the_rollout() {
    let model = Model::new(OLD);
    model.state().has_work_failover = true;
    let result = roll_out_with(&model, &bad_check(), &Options::default(), FORCE);
    assert_fails(result, Exit::Unavailable, "could not keep the work, so a leads again");
    assert_eq!(restarts(&model), "bbcc");
}

#[test]
fn lock_that_does_not_move_stops_the_restart() {
    let model = with_quirk("b", Quirk::KeepsLock);
    model.state().service = vec!["b", "c"];
    assert_fails(roll_out(&model, &with(SETTING)), Exit::Unavailable, "the lock web has not moved");
    assert_eq!(restarts(&model), "");
    assert!(model.edit("b", |host| host.drained_at.is_none()));
}

#[test]
fn work_that_is_starting_is_awaited_unless_forced() {
    let starting_cluster = || {
        let model = Model::new(&with(HEALTH));
        model.state().restart_slow_work();
        model
    };

    let model = starting_cluster();
    assert_fails(roll_out(&model, &bad_check()), Exit::Refused, "the new health check fails");
    assert_eq!(model.state().output.matches("which is starting").count(), 1);

    let model = starting_cluster();
    roll_out_with(&model, &with(SETTING), &Options::default(), FORCE).unwrap();
    assert!(!model.state().output.contains("which is starting"));
}

#[test]
fn work_that_is_down_is_repaired_at_once() {
    let model = Model::new(&bad_check());
    roll_out(&model, &with(HEALTH)).unwrap();
    assert!(!model.state().output.contains("which is starting"));
}

#[test]
fn handover_to_a_voter_without_the_program_needs_permission() {
    let model = Model::new(OLD);
    without_program(&model, &["b", "c"]);
    assert_fails(roll_out(&model, &with(SETTING)), Exit::Refused, "add `--allow-outage`");
    roll_out(&model, &with("# no restart")).unwrap();
    roll_out_with(&model, &with(SETTING), &Options::default(), ALLOW_OUTAGE).unwrap();
}

#[test]
fn handover_to_the_only_other_voter_with_the_program_is_allowed() {
    let model = Model::new(OLD);
    for name in ["d", "e"] {
        model.add(name, Role::Voter, OLD);
    }
    without_program(&model, &["c", "d", "e"]);
    roll_out(&model, &with(SETTING)).unwrap();
    assert!(model.state().output.ends_with("b leads, and its work serves.\n"));
}

#[test]
fn removing_the_work_needs_force() {
    let hooked = with("hooks: {on_gain: [/bin/true]}");
    let misspelt = hooked.replace("hooks", "hook");
    let model = Model::new(&hooked);
    without_program(&model, &["a", "b", "c"]);

    assert_fails(roll_out(&model, &misspelt), Exit::Refused, "removes the leader's work");
    roll_out_with(&model, &misspelt, &Options::default(), FORCE).unwrap();
}

#[test]
fn leader_that_unexpectedly_has_no_work_is_no_success() {
    let model = Model::new(OLD);
    for name in ["d", "e"] {
        model.add(name, Role::Voter, OLD);
    }
    without_program(&model, &["c", "d", "e"]);
    model.state().unexpected_successor = Some("c");
    assert_fails(roll_out(&model, &with(SETTING)), Exit::Unavailable, "c leads, but has no work");
}

#[test]
fn removing_the_virtual_ip_needs_force() {
    for (has_program, rest) in [(true, ""), (false, "hooks.on_gain: [/bin/true]"), (true, HEALTH)] {
        let file = with(&format!("address: 10.0.0.100\n{rest}"));
        let misspelt = file.replace("address", "adress");
        let model = Model::new(&file);
        if !has_program {
            without_program(&model, &["a", "b", "c"]);
        }

        assert_fails(roll_out(&model, &misspelt), Exit::Refused, "lose its virtual IP");
        roll_out(&model, &file.replace(".100", ".101")).unwrap();
        roll_out_with(&model, &misspelt, &Options::default(), FORCE).unwrap();
    }
}

#[test]
fn work_stays_guarded_while_its_virtual_ip_is_removed() {
    let model = Model::new(&with("address: 10.0.0.100"));
    let result = roll_out_with(&model, &bad_check(), &Options::default(), FORCE);
    assert_fails(result, Exit::Unavailable, "The previous file is back");
}

fn followers_whose_work_fails() -> Model {
    let model = with_quirk("b", Quirk::WorkFails);
    model.edit("c", |host| host.quirk = Some(Quirk::WorkFails));
    model
}

#[test]
fn file_that_leaves_the_leader_without_a_successor_is_undone() {
    let file = with(SETTING);
    let interrupted = interrupt(followers_whose_work_fails, &file, |state| {
        state.hosts["b"].runs(&file) && state.hosts["c"].runs(&file)
    });

    for model in [followers_whose_work_fails(), interrupted] {
        let failure = roll_out(&model, &file).unwrap_err();
        assert!(failure.message.contains("fails on b and c with the new file"), "{failure:?}");
        assert!(!failure.message.contains("--allow-outage"), "{failure:?}");
        assert!(model.state().hosts.values().all(|host| host.runs(OLD)));
    }
}

#[test]
fn outage_is_not_advised_for_a_file_that_has_failed_in_a_trial() {
    let model = followers_whose_work_fails();
    for name in ["b", "c"] {
        model.write(name, CONFIG, &with(SETTING));
        model.edit(name, |host| {
            host.restarts += 1;
            host.start(Duration::ZERO);
        });
    }

    let failure = roll_out_with(&model, &with(SETTING), &Options::default(), FORCE).unwrap_err();
    assert!(failure.message.contains("fails on b and c with the new file"), "{failure:?}");
    assert!(!failure.message.contains("--allow-outage"), "{failure:?}");
}

#[test]
fn outage_is_not_advised_if_the_undo_fails() {
    let model = Model::new(OLD);
    for name in ["d", "e"] {
        model.add(name, Role::Voter, OLD);
    }
    model.edit("e", |host| host.process = None);
    model.state().crashes_at_step_down = Some("d");

    let failure = roll_out_with(&model, &bad_check(), &without(&["d", "e"]), FORCE).unwrap_err();
    assert!(failure.message.contains("failed too") && failure.message.contains("cannot spare"));
    assert!(!failure.message.contains("--allow-outage"), "{failure:?}");
}

#[test]
fn summary_says_if_the_work_does_not_serve() {
    let model = Model::new(&bad_check());
    roll_out(&model, &format!("{}\n{SETTING}", bad_check())).unwrap();
    assert!(model.state().output.contains("b leads, but its work does not serve"));
}
