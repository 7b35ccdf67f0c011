//! `rollout config` never lets every user read a file that was private.

use std::path::Path;

use super::config::{OLD, SETTING, roll_out, with};
use super::model::{CONFIG, CRASHES, Model, assert_fails};
use crate::exit::Exit;
use crate::rollout::Options;
use crate::rollout::config::{self, NewFile, Overrides};

const NAMES: [&str; 3] = ["a", "b", "c"];
const PREVIOUS: &str = "/etc/ringrift/distributed_hosts.yaml.previous";
const SECRET: &str = "# password: sesame";

fn make_private(model: &Model, name: &str, path: &str) {
    model.edit(name, |host| host.private_paths.insert(path.to_owned()));
}

/// Returns a cluster whose installed files are private, and contain a secret.
fn private_cluster() -> Model {
    let model = Model::new(&with(SECRET));
    for name in NAMES {
        make_private(&model, name, CONFIG);
    }
    model
}

fn make_public(model: &Model, name: &str) {
    model.edit(name, |host| host.private_paths.remove(CONFIG));
}

#[track_caller]
fn assert_secret_is_private(model: &Model) {
    for (name, host) in &model.state().hosts {
        for (path, contents) in &host.files {
            assert!(
                !contents.contains(SECRET) || host.private_paths.contains(path),
                "{name}:{path}"
            );
        }
    }
}

#[test]
fn private_file_is_installed_only_where_it_stays_private() {
    let model = Model::new(OLD);
    let file = NewFile::parse(Path::new("new.yaml"), with(SECRET).into(), true).unwrap();
    let roll_out =
        || model.run(|| config::run(&model, &Options::default(), &file, Overrides::default()));

    make_private(&model, "c", CONFIG);
    assert_fails(roll_out(), Exit::Refused, "every user on a and b");

    make_private(&model, "a", CONFIG);
    make_private(&model, "b", CONFIG);
    roll_out().unwrap();
    assert_secret_is_private(&model);
}

#[test]
fn failed_rollout_keeps_the_previous_file_private() {
    let model = private_cluster();
    roll_out(&model, OLD).unwrap();
    for name in NAMES {
        make_public(&model, name);
    }

    let bad_file = with(&format!("{SETTING}\n{CRASHES}"));
    assert_fails(roll_out(&model, &bad_file), Exit::Unavailable, "The previous file is back");
    assert_eq!(model.edit("b", |host| host.files[PREVIOUS].clone()), with(SECRET));
    assert_secret_is_private(&model);

    // The copy of a public file is public again, so that an ordinary user can roll it out.
    roll_out(&model, &with(SETTING)).unwrap();
    assert!(model.edit("b", |host| host.private_paths.is_empty()));
}

#[test]
fn private_file_is_not_kept_beside_a_public_edit() {
    let model = private_cluster();
    model.write("a", CONFIG, &with(SETTING));
    make_public(&model, "a");
    assert_fails(roll_out(&model, &with(SETTING)), Exit::Refused, "every user on a could");

    make_private(&model, "a", CONFIG);
    roll_out(&model, &with(SETTING)).unwrap();
    assert_secret_is_private(&model);
}
