//! Drives the model through random histories, and checks the rules of both procedures after each step.
//!
//! The seed determines the events and the numbers of the requests that fail. Machines are served in
//! parallel, so the request that has a number may vary, and a violation is shown with its transcript.

use core::time::Duration;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use ringrift_client::api::summary::WorkState;
use std::collections::BTreeMap;
use std::path::Path;

use super::model::{BAD_URL, CONFIG, CRASHES, Fault, Host, KEYS, Model, Quirk, State, ring};
use crate::exit::Failure;
use crate::rollout::Options;
use crate::rollout::cluster::Role;
use crate::rollout::config::{self, NewFile, Overrides};
use crate::rollout::key::{self, NewKey};

const BASE: &str =
    "voters: [a, b, c]\nelection.failback: false\ngossip.key_file: /etc/ringrift/keys\n";
const NAMES: [&str; 4] = ["a", "b", "c", "w"];
const EDIT: &str = "# edited by hand";

type Verdict = Result<(), TestCaseError>;
type Files = BTreeMap<&'static str, BTreeMap<String, String>>;

/// A fault, and the number of requests that precede it.
type Mishap = Option<(usize, Fault)>;

#[derive(Clone, Copy, Debug)]
enum Change {
    Setting,
    Comment,
    Crash,
    BadCheck,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    RollOut {
        change: Change,
        force: bool,
        mishap: Mishap,
    },
    /// Repeats the last `rollout config`.
    Repeat(Mishap),
    /// Rolls out a setting, undoes that as the manual says, and repeats the undo.
    Undo(Mishap),
    Rotate {
        is_new: bool,
        mishap: Mishap,
    },
    Edit {
        name: &'static str,
        restarts: bool,
    },
    Stop(&'static str),
    Hide(&'static str, Quirk),
    RemoveProgram(&'static str),
    /// Brings back the nodes that are stopped or hidden, and the program.
    Recover,
}

fn mishap(requests: usize) -> impl Strategy<Value = Mishap> {
    let fault = prop_oneof![4 => Just(Fault::Interrupts), 1 => Just(Fault::Disconnects), 1 => Just(Fault::Fails)];
    prop::option::weighted(0.6, (1..requests, fault))
}

fn event() -> impl Strategy<Value = Event> {
    use prop::sample::select;
    let change = select(
        &[Change::Setting, Change::Setting, Change::Comment, Change::Crash, Change::BadCheck][..],
    );
    let other = || select(&["b", "c", "w", "w"][..]);
    let quirk = select(&[Quirk::Container, Quirk::CutOffContainer, Quirk::Frozen][..]);
    prop_oneof![
        12 => (change, prop::bool::weighted(0.25), mishap(170))
            .prop_map(|(change, force, mishap)| Event::RollOut { change, force, mishap }),
        2 => mishap(170).prop_map(Event::Repeat),
        1 => mishap(170).prop_map(Event::Undo),
        3 => (any::<bool>(), mishap(70)).prop_map(|(is_new, mishap)| Event::Rotate { is_new, mishap }),
        2 => (select(&NAMES[..]), any::<bool>()).prop_map(|(name, restarts)| Event::Edit { name, restarts }),
        1 => other().prop_map(Event::Stop),
        1 => (other(), quirk).prop_map(|(name, quirk)| Event::Hide(name, quirk)),
        1 => select(&["a", "b"][..]).prop_map(Event::RemoveProgram),
        3 => Just(Event::Recover),
    ]
}

/// The model, and what the rules need to know about its past.
struct History {
    model: Model,
    /// Makes each file and key unique.
    serial: usize,
    key: String,
    /// The last file that has been rolled out with status 0.
    installed: String,
    last_command: (String, bool),
    /// The files that a failed rollout may leave on each machine.
    fallbacks: BTreeMap<&'static str, Vec<String>>,
    /// The files that the voters have had since the worker last had theirs.
    missed: Vec<String>,
    /// Whether a rollout with `--force` is unfinished.
    is_forced: bool,
}

impl History {
    fn new() -> Self {
        let model = Model::new(BASE);
        model.add("w", Role::Worker, BASE);
        model.state().allows_outage = true;
        let key = model.edit("a", |host| host.files[KEYS].clone());
        Self {
            model,
            serial: 0,
            key,
            installed: BASE.to_owned(),
            last_command: (BASE.to_owned(), false),
            fallbacks: NAMES.map(|name| (name, vec![BASE.to_owned()])).into(),
            missed: Vec::new(),
            is_forced: false,
        }
    }

    fn apply(&mut self, event: Event) -> Verdict {
        self.serial += 1;
        self.model.state().output += &format!("\n=== {event:?}\n");
        match event {
            Event::RollOut { change, force, mishap } => {
                self.last_command = (self.file_with(change), force);
                self.apply(Event::Repeat(mishap))?;
            }
            Event::Repeat(mishap) => {
                let (file, force) = self.last_command.clone();
                self.roll_out("new.yaml", &file, force, mishap)?;
            }
            Event::Undo(mishap) => self.undo(mishap)?,
            Event::Rotate { is_new, mishap } => self.rotate(is_new, mishap)?,
            Event::Edit { name, restarts } => self.edit(name, restarts),
            Event::Stop(name) => self.disturb(name, |host| host.process = None),
            Event::Hide(name, quirk) => self.disturb(name, |host| host.quirk = Some(quirk)),
            Event::RemoveProgram(keeper) => self.remove_program(keeper),
            Event::Recover => self.recover(),
        }
        self.model.state().advance();
        Ok(())
    }

    fn file_with(&self, change: Change) -> String {
        let setting = format!("{BASE}voters_replace_after: {}m\n", 20 + self.serial);
        match change {
            Change::Setting => setting,
            Change::Comment => format!("{}# comment {}\n", self.installed, self.serial),
            Change::Crash => format!("{setting}{CRASHES}\n"),
            Change::BadCheck => format!("{setting}health.http: {BAD_URL}\n"),
        }
    }

    fn files(&self) -> Files {
        self.model.state().hosts.iter().map(|(name, host)| (*name, host.files.clone())).collect()
    }

    /// Runs a command, and returns whether it has succeeded and all that it has printed.
    fn run(&self, mishap: Mishap, command: impl FnOnce() -> Result<(), Failure>) -> (bool, String) {
        let requests = self.model.state().requests;
        let start = self.model.state().output.len();
        self.model.state().fault = mishap.map(|(offset, fault)| (requests + offset, fault));
        let result = self.model.run(command);

        let mut state = self.model.state();
        if let Err(failure) = &result {
            state.output += &format!("error: {failure}\n");
        }
        (result.is_ok(), state.output[start..].to_owned())
    }

    /// Runs `rollout config`, checks its rules, and returns whether it has succeeded.
    fn roll_out(
        &mut self,
        path: &str,
        file: &str,
        force: bool,
        mishap: Mishap,
    ) -> Result<bool, TestCaseError> {
        self.note_common_file(file);
        let before = self.files();
        let was_serving = is_serving(&self.model.state());
        let new_file = NewFile::parse(Path::new(path), file.into(), false).unwrap();
        let overrides = Overrides { force, allow_outage: false };
        let (has_succeeded, output) = self
            .run(mishap, || config::run(&self.model, &Options::default(), &new_file, overrides));

        self.check_silent_nodes(&before, CONFIG, has_succeeded, &output)?;
        self.check_force(&before, force, &output)?;
        if has_succeeded {
            self.check_success(file, was_serving, &output)?;
        } else if output.contains("The previous file is back") {
            self.check_restoration(&output)?;
        }

        let is_unfinished =
            self.files().values().flatten().any(|(path, _)| path.ends_with(".rollout"));
        self.is_forced = (self.is_forced || force) && is_unfinished;
        if has_succeeded {
            file.clone_into(&mut self.installed);
            for (name, files) in self.files().into_iter().filter(|(_, files)| files[CONFIG] == file)
            {
                self.fallbacks.insert(name, vec![files[CONFIG].clone()]);
            }
        }
        Ok(has_succeeded)
    }

    /// Makes a file the one to restore if every node has run with it, unless it is rolled out `next`.
    fn note_common_file(&mut self, next: &str) {
        let state = self.model.state();
        let file = &state.hosts["b"].files[CONFIG];
        let has_file = |name: &str| {
            let host = &state.hosts[name];
            let is_stopped = !host.answers() && !host.has_failed;
            host.files[CONFIG] == *file && (is_stopped || host.has_settings_of(file))
        };

        if has_file("w") {
            self.missed.clear();
        } else if !self.missed.contains(file) {
            self.missed.push(file.clone());
        }

        // A rollout cannot see a worker that is down, nor tell why the work does not serve. It may then
        // come to either conclusion.
        let is_certain = file != next
            && is_serving(&state)
            && NAMES.into_iter().all(|name| has_file(name) && state.hosts[name].answers());
        if NAMES[..3]
            .iter()
            .all(|name| has_file(name) || state.hosts[name].files[CONFIG].contains(EDIT))
        {
            for (_, fallbacks) in self.fallbacks.iter_mut().filter(|(name, _)| has_file(name)) {
                if is_certain {
                    fallbacks.clear();
                }
                fallbacks.push(file.clone());
            }
        }
    }

    fn check_silent_nodes(
        &self,
        before: &Files,
        path: &str,
        has_succeeded: bool,
        output: &str,
    ) -> Verdict {
        let state = self.model.state();
        for (name, host) in
            state.hosts.iter().filter(|(_, host)| !host.answers() && !host.has_failed)
        {
            let has_changed = host.files[path] != before[name][path];
            prop_assert!(
                !has_changed || host.quirk != Some(Quirk::Container),
                "a live member that does not answer was changed"
            );
            let is_named = output.contains(&format!("{name} does not answer, so only its"));
            prop_assert!(
                !has_changed || !has_succeeded || is_named,
                "the summary omits a silent node"
            );
        }
        Ok(())
    }

    fn check_force(&self, before: &Files, force: bool, output: &str) -> Verdict {
        let after = self.files();
        let edited: Vec<_> =
            NAMES.into_iter().filter(|name| before[name][CONFIG].contains(EDIT)).collect();
        let is_overwritten = edited.iter().any(|name| after[name][CONFIG] != before[name][CONFIG]);
        prop_assert!(
            !is_overwritten || force || self.is_forced,
            "an edit was overwritten without --force"
        );

        let is_explained = !edited.is_empty() || self.missed.len() > 1;
        prop_assert!(
            !output.contains("installed files differ") || is_explained,
            "--force was demanded without an edit"
        );
        Ok(())
    }

    fn check_success(&self, file: &str, was_serving: bool, output: &str) -> Verdict {
        let state = self.model.state();
        for (name, host) in state.hosts.iter().filter(|(name, _)| state.is_alive(name)) {
            let is_skipped = output.contains(&format!("Skipped {name}:"));
            prop_assert!(
                host.has_settings_of(file),
                "status 0, but a live node lacks the settings"
            );
            prop_assert!(
                host.files[CONFIG] == file || is_skipped,
                "status 0, but a live node lacks the file"
            );
        }
        prop_assert!(is_serving(&state) || !was_serving, "status 0, but the work no longer serves");
        prop_assert!(
            is_serving(&state) || !output.contains("its work serves"),
            "the summary says that the work serves"
        );
        Ok(())
    }

    fn check_restoration(&self, output: &str) -> Verdict {
        let state = self.model.state();
        for (name, host) in &state.hosts {
            let file = &host.files[CONFIG];
            let is_seen = *name != "w" || host.answers();
            prop_assert!(
                !is_seen || self.fallbacks[name].contains(file),
                "a failed rollout left the wrong file"
            );
            let is_applied = !host.answers() || file.contains(EDIT) || host.has_settings_of(file);
            prop_assert!(is_applied, "the restored file is not in effect");
        }
        prop_assert!(
            is_serving(&state)
                || output.contains("has not helped")
                || !output.contains("no longer is"),
            "the summary conceals that the work is down"
        );
        Ok(())
    }

    fn undo(&mut self, mishap: Mishap) -> Verdict {
        let unwanted = self.file_with(Change::Setting);
        if !self.roll_out("new.yaml", &unwanted, false, None)? {
            return Ok(());
        }

        let path = format!("{CONFIG}.previous");
        let wanted = self.files()["a"][&path].clone();
        for mishap in [mishap, None] {
            let file = self.files()["a"].get(&path).cloned();
            prop_assert!(
                file.as_ref() == Some(&wanted),
                "a repeated undo would install another file"
            );
            self.roll_out(&path, &wanted, false, mishap)?;
        }
        Ok(())
    }

    fn rotate(&mut self, is_new: bool, mishap: Mishap) -> Verdict {
        if is_new {
            self.key = format!("{:064x}\n", self.serial);
        }
        let before = self.files();
        let expected = ring(&self.key);
        let has_key = |host: &Host| {
            host.process.as_ref().is_some_and(|process| process.gossip.keys == expected)
        };
        let was_in_use = self.model.state().hosts.values().all(has_key);

        let new_key = NewKey::parse(Path::new("new.key"), self.key.as_bytes()).unwrap();
        let names = NAMES.map(|name| name.parse().unwrap());
        let (has_succeeded, output) =
            self.run(mishap, || key::run(&self.model, &Options::default(), &new_key, &names));

        self.check_silent_nodes(&before, KEYS, has_succeeded, &output)?;
        if has_succeeded {
            let state = self.model.state();
            for (_, host) in state.hosts.iter().filter(|(name, _)| state.is_alive(name)) {
                prop_assert!(has_key(host), "status 0, but a live node has another key");
            }
            prop_assert!(
                !was_in_use || output.contains("revoked nothing"),
                "the key in use is reported as new"
            );
        }
        Ok(())
    }

    /// Edits one machine's file. Only one edit is outstanding, and it builds on a file that works.
    fn edit(&mut self, name: &'static str, restarts: bool) {
        let is_edited = self.files().values().any(|files| files[CONFIG].contains(EDIT));
        if is_edited || !self.model.edit(name, |host| host.answers()) {
            return;
        }

        self.note_common_file("");
        let file = format!("{}{EDIT}\n", self.file_with(Change::Setting));
        self.model.write(name, CONFIG, &file);
        if restarts {
            self.model.edit(name, |host| host.start(Duration::ZERO));
        }
        self.fallbacks.insert(name, vec![file]);
    }

    /// Takes one node out of service, if all are in service.
    fn disturb(&self, name: &'static str, disturbance: impl FnOnce(&mut Host)) {
        if self.model.state().hosts.values().all(Host::answers) {
            self.model.edit(name, disturbance);
            self.model.state().expelled = vec![name];
        }
    }

    /// Leaves the program only on the leader and on `keeper`.
    fn remove_program(&self, keeper: &str) {
        let mut state = self.model.state();
        let leader = state.leader;
        for (name, host) in &mut state.hosts {
            host.has_program = *name == keeper || leader == Some(name);
        }
    }

    fn recover(&self) {
        let mut state = self.model.state();
        let keys = state.hosts["a"].files[KEYS].clone();
        for name in core::mem::take(&mut state.expelled) {
            let host = state.hosts.get_mut(name).unwrap();
            host.quirk = None;
            host.files.insert(KEYS.to_owned(), keys.clone());
            host.start(Duration::ZERO);
        }
        for host in state.hosts.values_mut() {
            host.has_program = true;
        }
    }
}

fn is_serving(state: &State) -> bool {
    state.leader.is_some_and(|leader| state.work_state(leader) == WorkState::Serving)
}

proptest! {
    // `PROPTEST_CASES` runs more histories.
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn rules_hold_after_every_step(events in prop::collection::vec(event(), 1..12)) {
        let mut history = History::new();
        for event in events {
            if let Err(violation) = history.apply(event) {
                prop_assert!(false, "{violation}\n{}", history.model.state().output);
            }
        }
    }
}
