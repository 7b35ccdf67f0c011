use std::path::Path;

use super::model::{
    CONFIG, KEYS, Model, Quirk, State, assert_fails, fail_every_step, key_file, ring, without,
};
use crate::exit::{Exit, Failure};
use crate::rollout::Options;
use crate::rollout::cluster::Role;
use crate::rollout::key::{self, NewKey};

const ENCRYPTED: &str = "voters: [a, b, c]\ngossip.key_file: /etc/ringrift/keys\n";

fn with_worker() -> Model {
    let model = Model::new(ENCRYPTED);
    model.add("w", Role::Worker, ENCRYPTED);
    model
}

/// Rotates to the key `b`.
fn rotate(model: &Model, named: &str, options: &Options) -> Result<(), Failure> {
    let new_key = NewKey::parse(Path::new("new.key"), key_file("b").as_bytes())?;
    let named: Vec<_> = named.split_whitespace().map(|name| name.parse().unwrap()).collect();
    model.run(|| key::run(model, options, &new_key, &named))
}

#[track_caller]
fn assert_keys(state: &State, names: &str, letters: &str) {
    let expected = ring(&key_file(letters));
    for name in names.split(' ') {
        let host = &state.hosts[name];
        assert_eq!(ring(&host.files[KEYS]), expected, "{name}");
        assert_eq!(host.process.as_ref().unwrap().gossip.keys, expected, "{name}");
    }
}

#[test]
fn same_command_finishes_after_any_fault() {
    fail_every_step(
        with_worker,
        |model| rotate(model, "a b c w", &Options::default()),
        |state, _, result| {
            result.unwrap();
            assert_keys(state, "a b c w", "b");
            assert!(state.work_moves == 0 && state.hosts.values().all(|host| host.restarts == 0));
            assert!(state.output.contains("your vaults") && !state.output.contains("bbbb"));
        },
    );
}

#[test]
fn no_member_is_contacted_before_it_is_named_or_confirmed() {
    let model = with_worker();
    model.add("-Fx", Role::Worker, ENCRYPTED);
    model.state().expelled = vec!["-Fx"];

    assert_fails(
        rotate(&model, "", &Options::default()),
        Exit::Usage,
        "check that -Fx, a, b, c and w",
    );
    model.state().answer = Some(false);
    assert_fails(rotate(&model, "", &Options::default()), Exit::Refused, "--without");
    assert_fails(
        rotate(&model, "a b c w", &Options::default()),
        Exit::Refused,
        "add `--without=-Fx`",
    );
    assert!(!model.state().logins.contains(&"-Fx".to_owned()));

    model.state().answer = Some(true);
    rotate(&model, "", &without(&["-Fx"])).unwrap();
    assert_keys(&model.state(), "a b c w", "b");
    assert_keys(&model.state(), "-Fx", "a");
}

#[test]
fn machine_that_was_left_out_is_updated_only_if_it_is_named() {
    let model = with_worker();
    model.state().expelled = vec!["w"];
    rotate(&model, "a b c", &without(&["w"])).unwrap();
    let changes = model.state().changes.len();

    rotate(&model, "a b c", &Options::default()).unwrap();
    assert_eq!(model.state().changes.len(), changes);
    assert!(model.state().output.contains("Skipped w: not alive"));

    rotate(&model, "w", &Options::default()).unwrap();
    assert_keys(&model.state(), "a b c w", "b");
    assert_eq!(model.state().changes.len(), changes + 2, "only w should have changed");
    assert_eq!(model.state().output.matches("are revoked").count(), 1);
}

#[test]
fn without_overrides_a_name_and_is_reported_truthfully() {
    let model = with_worker();
    model.state().expelled = vec!["w"];
    assert_fails(rotate(&model, "w", &without(&["w"])), Exit::Usage, "every machine");
    rotate(&model, "a b c w", &without(&["w", "ww"])).unwrap();

    let state = model.state();
    assert_keys(&state, "w", "a");
    for text in ["ww is not a member", "keeps its keys", "Skipped w: left out"] {
        assert!(state.output.contains(text), "{}", state.output);
    }
}

#[test]
fn container_without_sshd_is_updated_by_hand_without_a_partition() {
    let model = with_worker();
    model.edit("w", |host| host.has_sshd = false);
    let update_by_hand = |letters| {
        model.write("w", KEYS, &key_file(letters));
        model.edit("w", |host| host.reload());
    };

    assert_fails(rotate(&model, "a b c", &Options::default()), Exit::Refused, "append the new key");
    update_by_hand("ab");
    assert_fails(
        rotate(&model, "a b c", &Options::default()),
        Exit::Unavailable,
        "w: by hand, make",
    );
    assert_keys(&model.state(), "a b c", "ba");
    update_by_hand("b");
    rotate(&model, "a b c", &Options::default()).unwrap();
    assert_keys(&model.state(), "a b c w", "b");
}

#[test]
fn joined_worker_gets_the_key_in_its_key_file() {
    let model = with_worker();
    model.edit("w", |host| host.is_joined = true);
    rotate(&model, "a b c w", &Options::default()).unwrap();
    assert_keys(&model.state(), "a b c w", "b");
}

#[test]
fn unreachable_voter_must_be_left_out_explicitly() {
    let model = Model::new(ENCRYPTED);
    model.edit("c", |host| host.process = None);
    model.edit("c", |host| host.has_sshd = false);
    assert_fails(rotate(&model, "a b", &Options::default()), Exit::Refused, "add `--without=c`");

    model.edit("c", |host| host.has_sshd = true);
    rotate(&model, "a b c", &Options::default()).unwrap();
    assert_eq!(model.edit("c", |host| ring(&host.files[KEYS])), ring(&key_file("b")));
}

#[test]
fn voters_that_get_the_key_must_be_a_quorum() {
    let model = Model::new(ENCRYPTED);
    assert_fails(rotate(&model, "a", &without(&["b", "c"])), Exit::Refused, "no quorum");
    model.edit("b", |host| host.process = None);
    assert_fails(rotate(&model, "a b", &without(&["c"])), Exit::Refused, "no quorum");
}

#[test]
fn key_files_that_were_replaced_by_hand_are_repaired_while_one_has_the_old_key() {
    let model = Model::new(ENCRYPTED);
    for name in ["a", "b", "c"] {
        model.write(name, KEYS, &key_file("b"));
    }
    assert_fails(
        rotate(&model, "a b c", &Options::default()),
        Exit::Refused,
        "in no machine's key file",
    );

    model.write("c", KEYS, &key_file("a"));
    rotate(&model, "a b c", &Options::default()).unwrap();
    assert_keys(&model.state(), "a b c", "b");
}

#[test]
fn reload_never_applies_a_pending_plaintext_policy() {
    let model = Model::new(ENCRYPTED);
    model.write("b", CONFIG, &format!("{ENCRYPTED}gossip.plaintext: send"));
    assert_fails(
        rotate(&model, "a b c", &Options::default()),
        Exit::Refused,
        "Run `rollout config` first",
    );
}

#[test]
fn cluster_without_a_key_only_gets_the_file() {
    let model = Model::new("voters: [a, b, c]");
    rotate(&model, "a b c", &Options::default()).unwrap();

    let state = model.state();
    assert!(state.output.contains("plaintext: send"), "{}", state.output);
    for host in state.hosts.values() {
        assert_eq!(ring(&host.files[KEYS]), ring(&key_file("b")));
        assert!(host.process.as_ref().unwrap().gossip.keys.is_empty());
    }
}

#[test]
fn dry_run_changes_nothing() {
    let model = with_worker();
    rotate(&model, "a b c w", &Options { dry_run: true, ..Options::default() }).unwrap();
    let state = model.state();
    assert!(state.changes.is_empty() && state.output.contains("w  encrypts with the key"));
}

#[test]
fn file_must_have_one_key_and_is_never_quoted() {
    for contents in [key_file("ab"), key_file("a").replacen('a', "x", 1), String::new()] {
        let Err(failure) = NewKey::parse(Path::new("new.key"), contents.as_bytes()) else {
            panic!()
        };
        assert!(failure.exit == Exit::Usage && !failure.message.contains("aaaa"), "{failure:?}");
    }
}

#[test]
fn node_in_a_container_gets_no_key_and_is_named() {
    let model = with_worker();
    model.edit("b", |host| host.quirk = Some(Quirk::Container));
    assert_fails(
        rotate(&model, "a b c w", &Options::default()),
        Exit::Refused,
        "b: its node is running",
    );
}

#[test]
fn key_in_use_revokes_nothing_and_leaves_no_record() {
    let model = with_worker();
    rotate(&model, "a b c w", &Options::default()).unwrap();
    model.state().output.clear();
    rotate(&model, "a b c w", &Options::default()).unwrap();

    let state = model.state();
    assert!(
        state.output.contains("already in use, so this run has revoked nothing"),
        "{}",
        state.output
    );
    for host in state.hosts.values() {
        assert_eq!(host.journal, [format!("rollout key {}", ring(&key_file("b"))[0])]);
    }
}

#[test]
fn machine_that_missed_encryption_is_told_so() {
    let model = Model::new(ENCRYPTED);
    model.state().expelled = vec!["w"];
    model.add("w", Role::Worker, "voters: [a, b, c]");
    rotate(&model, "a b c w", &Options::default()).unwrap();
    model.state().output.clear();

    rotate(&model, "w", &Options::default()).unwrap();
    let output = model.state().output.clone();
    assert!(
        output.contains("w has the key file, but does not use it")
            && !output.contains("not encrypted"),
        "{output}"
    );
}
