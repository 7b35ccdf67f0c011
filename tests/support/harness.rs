//! The harness of tests that need more than Rust. What a machine lacks is found when a test runs: the test ends there, and
//! is shown as ignored with the reason. No test that has not run is shown as passed.
//!
//! A crate that uses it has `harness = false` in Cargo.toml, and in its `main.rs`
//! `#[macro_use] extern crate ringrift_test;` and `fn main() { support::harness::run(); }`.

use libtest_mimic::{Arguments, Completion, Failed, Trial};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use std::env;
use std::fs;
use std::panic::{catch_unwind, resume_unwind};
use std::process::Command;
use std::thread;

use super::{net, scratch};
use ringrift_proto::hash::fnv1a;

/// Each program that tests start and a machine may lack, with the package of Debian that has it. `.ci/run` reads it, too.
const PACKAGES: &str = include_str!("packages.txt");

/// How many tests run at once for each core: they mostly wait, but some start programs that do not.
const SIDE_BY_SIDE: usize = 5;

/// What many tests of 10 s and more have in their paths: they begin in the first half.
const SLOW: [&str; 7] = [
    "::recipes::",
    "::gray::",
    "::rented::",
    "::tampered::",
    "::rolling::",
    "::voters::",
    "::page::",
];

/// The first argument of a process that [`become_test`] turns into one test.
const ONE_TEST: &str = "--one-test";

/// A function under `#[test]`.
pub struct Test {
    /// Its path, from the name of the crate on.
    pub name: &'static str,
    /// Why it only runs when asked for.
    pub ignored: Option<&'static str>,
    /// What it does.
    pub function: fn(),
}

inventory::collect!(Test);

/// What a test lacks, as the payload of its unwinding.
struct Lack(String);

/// Ends the calling test: it is ignored, since it needs `what`.
pub fn lacks(what: &str) -> ! {
    // Unlike a panic this prints nothing.
    resume_unwind(Box::new(Lack(format!("needs {what}"))))
}

/// Ends the calling test as ignored unless this machine has these programs.
pub fn needs(programs: &[&str]) {
    let directories = env::var_os("PATH").unwrap_or_default();
    let lacking =
        |program: &&&str| !env::split_paths(&directories).any(|it| it.join(program).exists());
    let lacking: Vec<&str> = programs.iter().filter(lacking).copied().collect();
    if !lacking.is_empty() {
        let packages: Vec<&str> = lacking.iter().map(|program| package(program)).collect();
        lacks(&format!("{}: apt install {}", lacking.join(", "), packages.join(" ")));
    }
}

/// Ends the calling test as ignored unless it is run by root of the machine: others are root of their own namespaces only.
pub fn needs_root() {
    let users = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    if !users.split_whitespace().eq(["0", "0", "4294967295"]) {
        lacks("root");
    }
}

/// The package that has a program.
fn package(program: &str) -> &'static str {
    let mut lines = PACKAGES.lines().filter_map(|line| line.split_once(' '));
    let found = lines.find(|(name, _)| *name == program);
    found.unwrap_or_else(|| panic!("add {program} to tests/support/packages.txt")).1
}

/// The command that runs a program which this machine may lack; see [`needs`].
pub fn tool(program: &str) -> Command {
    needs(&[program]);
    Command::new(program)
}

/// Runs a function on a thread of that name, which what it starts does not outlive; an error says what it lacks.
pub fn complete(name: &str, function: fn()) -> Result<(), String> {
    let thread = thread::Builder::new().name(name.to_owned()).spawn(function);
    thread.expect("a thread").join().map_err(|payload| match payload.downcast::<Lack>() {
        Ok(lack) => lack.0,
        Err(panic) => resume_unwind(panic),
    })
}

impl Test {
    /// The same for `libtest_mimic`, which prints a reason only of tests that end with one: so a test that is ignored
    /// until asked for counts as ignored there only once it is asked for.
    fn trial(&'static self, asked_for: bool) -> Trial {
        let name = self.name.split_once("::").map_or(self.name, |(_crate, name)| name);
        let run = move || match self.ignored {
            Some(reason) if !asked_for => Ok(Completion::ignored_with(reason)),
            _ => run_alone(self.name),
        };
        Trial::ignorable_test(name, run).with_ignored_flag(asked_for && self.ignored.is_some())
    }
}

/// How a test has ended, as its process tells the harness.
#[derive(Serialize, Deserialize)]
enum Verdict {
    Passed,
    Ignored(String),
    Failed(String),
}

/// Runs a test in a process of its own. That is faster than one process with the threads and open files of all, and the
/// code in `src/work` ends every child of its process.
fn run_alone(name: &str) -> Result<Completion, Failed> {
    let report = tempfile::NamedTempFile::new()?;
    // This very file, also when cargo has built another in its place.
    let mut command = Command::new("/proc/self/exe");
    let status = command.args([ONE_TEST, name]).arg(report.path()).status()?;
    match serde_json::from_reader(report.as_file()) {
        Ok(Verdict::Passed) => Ok(Completion::Completed),
        Ok(Verdict::Ignored(why)) => Ok(Completion::ignored_with(why)),
        Ok(Verdict::Failed(why)) => Err(why.into()),
        Err(_) => Err(format!("its process ended too early, with {status}").into()),
    }
}

/// Runs the test and exits, if [`run_alone`] has started this process.
fn become_test() {
    let words: Vec<_> = env::args_os().collect();
    let [_, first, name, report] = words.as_slice() else { return };
    if first != ONE_TEST {
        return;
    }
    set_parent_process_death_signal(Some(Signal::KILL)).expect("any process may ask for it");
    let test = inventory::iter::<Test>().find(|test| name == test.name).expect("a test");
    let verdict = match scratch::around(|| catch_unwind(|| complete(test.name, test.function))) {
        Ok(Ok(())) => Verdict::Passed,
        Ok(Err(lack)) => Verdict::Ignored(lack),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            Verdict::Failed(text.or(panic.downcast_ref().copied()).unwrap_or("a panic").to_owned())
        }
    };
    fs::write(report, serde_json::to_vec(&verdict).expect("plain data")).expect("a file");
    std::process::exit(0);
}

/// With Rust's own harness this is the only test that runs.
#[core::prelude::v1::test]
fn the_crate_has_this_harness() {
    panic!("add this crate to those with `harness = false` in Cargo.toml");
}

/// Runs the tests of the crate that the command line asks for.
pub fn run() -> ! {
    net::become_program();
    become_test();
    net::become_root();
    let mut arguments = Arguments::from_args();
    let cores = thread::available_parallelism().map_or(1, usize::from);
    arguments.test_threads.get_or_insert(SIDE_BY_SIDE * cores);
    let asked_for = arguments.ignored || arguments.include_ignored;
    let mut tests: Vec<&Test> = inventory::iter::<Test>().collect();
    assert!(!tests.is_empty(), "main.rs lacks `#[macro_use] extern crate ringrift_test;`");
    // In an order that says nothing, always the same: those of one module are busy, or wait, at the same time. At the end
    // nothing should be left that all others have to wait for.
    let is_slow = |test: &Test| SLOW.iter().any(|module| test.name.contains(module));
    tests.sort_by_key(|test| fnv1a(test.name.bytes()) >> u32::from(is_slow(test)));
    let trials = tests.into_iter().map(|test| test.trial(asked_for)).collect();
    libtest_mimic::run(&arguments, trials).exit()
}
