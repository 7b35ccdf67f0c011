//! Drives the model through random histories, and checks the rules of both procedures after each step.
//!
//! The seed determines the events and the numbers of the requests that fail. Machines are served in
//! parallel, so the request that has a number may vary, and a violation is shown with its transcript.
//!
//! The rules judge exit statuses and the state of the machines. Of the output, they read only which nodes
//! a summary names, so that rewording a message cannot disable one.

use core::time::Duration;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use ringrift_client::api::summary::WorkState;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::model::{BAD_URL, CONFIG, CRASHES, Fault, Host, KEYS, Model, Quirk, State, ring};
use crate::exit::{Exit, Failure};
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
    /// Only the order of `voters`.
    Order,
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
    Trial(Trial),
    /// Copies a file with another order of `voters` to every machine, and then rolls it out.
    ReorderInPlace,
    /// Restarts the leader's work, which from now on is slow to start.
    RestartWork,
    Stop(&'static str),
    Hide(&'static str, Quirk),
    RemoveProgram(&'static str),
    /// Brings back the nodes that are stopped or hidden, and the program.
    Recover,
}

/// An operator edits one machine's file in place, and rolls that file out.
#[derive(Clone, Copy, Debug)]
struct Trial {
    name: &'static str,
    change: Change,
    /// Whether the operator first restarts that node by hand.
    restarts: bool,
    mishap: Mishap,
    /// Whether an unfinished rollout is undone as the manual says, rather than repeated.
    abandons: bool,
}

/// What a command has done.
struct Outcome {
    /// Its exit status, if it has failed.
    failure: Option<Exit>,
    /// Whether a fault was injected into it.
    was_disturbed: bool,
    /// What it has printed after its last request.
    summary: String,
    /// The configuration files that it has installed, with their machines.
    installs: Vec<(&'static str, String)>,
}

impl Outcome {
    /// Returns whether a line of the summary is about this node alone. `a` is never stopped or hidden.
    fn singles_out(&self, name: &str) -> bool {
        self.summary.lines().any(|line| {
            let words = line.split(|c: char| !c.is_alphanumeric());
            words.filter(|word| NAMES[1..].contains(word)).collect::<BTreeSet<_>>() == [name].into()
        })
    }
}

fn mishap(requests: usize) -> impl Strategy<Value = Mishap> {
    let fault = prop_oneof![4 => Just(Fault::Interrupts), 1 => Just(Fault::Disconnects), 1 => Just(Fault::Fails)];
    prop::option::weighted(0.6, (1..requests, fault))
}

fn event() -> impl Strategy<Value = Event> {
    use prop::sample::select;
    let change = select(
        &[
            Change::Setting,
            Change::Setting,
            Change::Comment,
            Change::Order,
            Change::Crash,
            Change::BadCheck,
        ][..],
    );
    let tried = select(&[Change::Setting, Change::Order, Change::BadCheck][..]);
    let trial = (select(&NAMES[..]), tried, any::<bool>(), mishap(170), any::<bool>());
    let other = || select(&["b", "c", "w", "w"][..]);
    let quirk = select(&[Quirk::Container, Quirk::CutOffContainer, Quirk::Frozen][..]);
    prop_oneof![
        12 => (change, prop::bool::weighted(0.25), mishap(170))
            .prop_map(|(change, force, mishap)| Event::RollOut { change, force, mishap }),
        2 => mishap(170).prop_map(Event::Repeat),
        1 => mishap(170).prop_map(Event::Undo),
        3 => (any::<bool>(), mishap(70)).prop_map(|(is_new, mishap)| Event::Rotate { is_new, mishap }),
        2 => (select(&NAMES[..]), any::<bool>()).prop_map(|(name, restarts)| Event::Edit { name, restarts }),
        3 => trial.prop_map(|(name, change, restarts, mishap, abandons)| {
            Event::Trial(Trial { name, change, restarts, mishap, abandons })
        }),
        1 => Just(Event::ReorderInPlace),
        3 => Just(Event::RestartWork),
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
    /// The file of the current trial.
    tried: Option<String>,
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
            tried: None,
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
            Event::Trial(trial) => self.try_out(trial)?,
            Event::ReorderInPlace => self.reorder_in_place()?,
            Event::RestartWork => self.model.state().restart_slow_work(),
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
            Change::Order => {
                let reordered = self.installed.replace("[c, b, a]", "[a, b, c]");
                let file = if reordered == self.installed {
                    self.installed.replace("[a, b, c]", "[c, b, a]")
                } else {
                    reordered
                };
                format!("{file}# order {}\n", self.serial)
            }
            Change::Crash => format!("{setting}{CRASHES}\n"),
            Change::BadCheck => format!("{setting}health.http: {BAD_URL}\n"),
        }
    }

    fn files(&self) -> Files {
        self.model.state().hosts.iter().map(|(name, host)| (*name, host.files.clone())).collect()
    }

    /// Returns the machines on which a rollout is unfinished.
    fn marked_machines(&self) -> Vec<&'static str> {
        let marker = format!("{CONFIG}.rollout");
        let files = self.files();
        NAMES.into_iter().filter(|name| files[name].contains_key(&marker)).collect()
    }

    /// Returns whether every node runs the last file that has been rolled out, and could serve with it.
    fn is_settled(&self) -> bool {
        let is_unfinished = !self.marked_machines().is_empty();
        let state = self.model.state();
        let is_current = |host: &Host| {
            host.answers()
                && host.has_program
                && host.files[CONFIG] == self.installed
                && host.has_settings_of(&self.installed)
        };
        !is_unfinished && is_serving(&state) && state.hosts.values().all(is_current)
    }

    fn run(&self, mishap: Mishap, command: impl FnOnce() -> Result<(), Failure>) -> Outcome {
        let requests = self.model.state().requests;
        self.model.state().fault = mishap.map(|(offset, fault)| (requests + offset, fault));
        let result = self.model.run(command);

        let mut state = self.model.state();
        let summary = state.output[state.summary_start..].to_owned();
        if let Err(failure) = &result {
            state.output += &format!("error: {failure}\n");
        }
        Outcome {
            failure: result.err().map(|failure| failure.exit),
            was_disturbed: mishap.is_some_and(|(offset, _)| requests + offset <= state.requests),
            summary,
            installs: core::mem::take(&mut state.installs),
        }
    }

    /// Runs `rollout config`, checks its rules, and returns whether it has succeeded.
    fn roll_out(
        &mut self,
        path: &str,
        file: &str,
        force: bool,
        mishap: Mishap,
    ) -> Result<bool, TestCaseError> {
        // With `--force`, work that is starting goes unguarded, and an undo does not wait for it at all.
        let is_unguarded = force && self.model.state().is_work_starting();
        let will_serve = is_serving(&self.model.state());
        let was_serving = will_serve && !is_unguarded;
        self.note_common_file(
            file,
            if path.ends_with(".previous") { was_serving } else { will_serve },
        );
        let before = self.files();
        let new_file = NewFile::parse(Path::new(path), file.into(), false).unwrap();
        let overrides = Overrides { force, allow_outage: false };
        let outcome = self
            .run(mishap, || config::run(&self.model, &Options::default(), &new_file, overrides));

        let has_succeeded = outcome.failure.is_none();
        let is_unfinished = !self.marked_machines().is_empty();
        self.check_silent_nodes(&before, CONFIG, &outcome)?;
        self.check_edits_are_kept(&before, force)?;
        match outcome.failure {
            None => self.check_success(file, was_serving, &outcome)?,
            Some(Exit::Refused) if !force && !outcome.was_disturbed => {
                self.check_refusal(file, &new_file)?;
            }
            Some(_) if !is_unfinished => self.check_restoration(file, was_serving, &outcome)?,
            Some(_) => {}
        }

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
    fn note_common_file(&mut self, next: &str, is_serving: bool) {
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
            && is_serving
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

    fn check_silent_nodes(&self, before: &Files, path: &str, outcome: &Outcome) -> Verdict {
        let state = self.model.state();
        for (name, host) in
            state.hosts.iter().filter(|(_, host)| !host.answers() && !host.has_failed)
        {
            let has_changed = host.files[path] != before[name][path];
            prop_assert!(
                !has_changed || host.quirk != Some(Quirk::Container),
                "a live member that does not answer was changed"
            );
            prop_assert!(
                !has_changed || outcome.failure.is_some() || outcome.singles_out(name),
                "the summary omits a silent node"
            );
        }
        Ok(())
    }

    fn check_edits_are_kept(&self, before: &Files, force: bool) -> Verdict {
        let after = self.files();
        let mut edited = NAMES.into_iter().filter(|name| before[name][CONFIG].contains(EDIT));
        let is_overwritten = edited.any(|name| after[name][CONFIG] != before[name][CONFIG]);
        prop_assert!(
            !is_overwritten || force || self.is_forced,
            "an edit was overwritten without --force"
        );
        Ok(())
    }

    /// Checks that `--force` would not have helped, unless there is something to force.
    fn check_refusal(&self, file: &str, new_file: &NewFile) -> Verdict {
        let is_edited = self.files().values().any(|files| files[CONFIG].contains(EDIT));
        if is_edited || self.missed.len() > 1 || file.contains(BAD_URL) {
            return Ok(());
        }

        let options = Options { dry_run: true, ..Options::default() };
        let overrides = Overrides { force: true, allow_outage: false };
        let forced = self.run(None, || config::run(&self.model, &options, new_file, overrides));
        prop_assert!(forced.failure.is_some(), "--force was demanded without an edit");
        Ok(())
    }

    fn check_success(&self, file: &str, was_serving: bool, outcome: &Outcome) -> Verdict {
        let state = self.model.state();
        for (name, host) in state.hosts.iter().filter(|(name, _)| state.is_alive(name)) {
            prop_assert!(
                host.has_settings_of(file),
                "status 0, but a live node lacks the settings"
            );
            prop_assert!(
                host.files[CONFIG] == file || (*name == "w" && outcome.singles_out(name)),
                "status 0, but a live node lacks the file"
            );
        }
        prop_assert!(is_serving(&state) || !was_serving, "status 0, but the work no longer serves");
        Ok(())
    }

    /// Checks a failed rollout of `file` that has left nothing unfinished, if it has put any file back.
    fn check_restoration(&self, file: &str, was_serving: bool, outcome: &Outcome) -> Verdict {
        let undone = outcome.installs.iter().filter(|(_, installed)| installed != file);
        let restored: Vec<&str> = undone.map(|(name, _)| *name).collect();
        if restored.is_empty() {
            return Ok(());
        }

        let state = self.model.state();
        for (name, host) in &state.hosts {
            let file = &host.files[CONFIG];
            let is_seen = *name != "w" || host.answers();
            prop_assert!(
                !is_seen || self.fallbacks[name].contains(file),
                "a failed rollout left the wrong file"
            );
            let is_untouched_edit = !restored.contains(name) && self.is_edit(file);
            let is_applied = !host.answers() || is_untouched_edit || host.has_settings_of(file);
            prop_assert!(is_applied, "the restored file is not in effect");
        }

        let has_all_programs = state.hosts.values().all(|host| host.has_program);
        let is_file_sound = state.hosts.values().all(|host| !host.files[CONFIG].contains(BAD_URL));
        prop_assert!(
            is_serving(&state) || !(was_serving && has_all_programs && is_file_sound),
            "the files are back, but the work no longer serves"
        );
        Ok(())
    }

    fn is_edit(&self, file: &str) -> bool {
        file.contains(EDIT) || self.tried.as_deref() == Some(file)
    }

    /// Runs a trial to its end, and checks that its file is either everywhere, or taken back and kept.
    fn try_out(&mut self, Trial { name, change, restarts, mishap, abandons }: Trial) -> Verdict {
        if !self.is_settled() || self.model.state().is_work_starting() {
            return Ok(());
        }

        let original = self.installed.clone();
        let file = self.file_with(change);
        self.model.write(name, CONFIG, &file);
        if restarts {
            self.model.edit(name, |host| host.start(Duration::ZERO));
        }
        self.tried = Some(file.clone());
        self.fallbacks.insert(name, vec![original.clone(), file.clone()]);

        self.roll_out(CONFIG, &file, true, mishap)?;
        if let Some(reached) = self.marked_machines().first() {
            if abandons {
                let path = format!("{CONFIG}.previous");
                let previous = self.files()[reached][&path].clone();
                prop_assert!(previous == original, "an undo would install another file");
                prop_assert!(self.roll_out(&path, &previous, true, None)?, "the undo has failed");
            } else {
                self.roll_out(CONFIG, &file, true, None)?;
            }
        }
        let is_kept = self.files().values().flatten().any(|(_, contents)| *contents == file);
        prop_assert!(is_kept, "no machine has the file that was taken back");

        // The operator reverts an edit that has got no further than its own machine.
        self.tried = None;
        let files = self.files();
        if NAMES.into_iter().all(|other| (files[other][CONFIG] == file) == (other == name)) {
            self.model.write(name, CONFIG, &original);
            self.model.edit(name, |host| host.start(Duration::ZERO));
            self.fallbacks.insert(name, vec![original]);
        }
        Ok(())
    }

    fn reorder_in_place(&mut self) -> Verdict {
        if !self.is_settled() {
            return Ok(());
        }

        let file = self.file_with(Change::Order);
        for name in NAMES {
            self.model.write(name, CONFIG, &file);
        }
        prop_assert!(self.roll_out(CONFIG, &file, true, None)?, "a new order was not applied");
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

        let new_key = NewKey::parse(Path::new("new.key"), self.key.as_bytes()).unwrap();
        let names = NAMES.map(|name| name.parse().unwrap());
        let outcome =
            self.run(mishap, || key::run(&self.model, &Options::default(), &new_key, &names));

        self.check_silent_nodes(&before, KEYS, &outcome)?;
        if outcome.failure.is_none() {
            let state = self.model.state();
            for (_, host) in state.hosts.iter().filter(|(name, _)| state.is_alive(name)) {
                prop_assert!(has_key(host), "status 0, but a live node has another key");
            }
        }
        Ok(())
    }

    /// Edits one machine's file. Only one edit is outstanding, and it builds on a file that works.
    fn edit(&mut self, name: &'static str, restarts: bool) {
        let is_edited = self.files().values().any(|files| files[CONFIG].contains(EDIT));
        if is_edited || !self.model.edit(name, |host| host.answers()) {
            return;
        }

        let was_serving = is_serving(&self.model.state());
        let is_starting = self.model.state().is_work_starting();
        self.note_common_file("", was_serving && !is_starting);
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
    // `PROPTEST_CASES` runs more histories, and `PROPTEST_RNG_SEED` other ones.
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
