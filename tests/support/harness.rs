//! A test harness that can skip tests at run time.
//!
//! A test that finds a prerequisite missing (root, namespaces or a program) stops there and is
//! reported as ignored, with the reason. A test that did not run is never reported as passed. The
//! run ends with a summary of the skipped tests.
//!
//! A test marked `#[test(part = "NAME")]` belongs to that part of `.ci/run`. It is listed as
//! `[NAME] path`, and runs only with `--ignored`.
//!
//! To use the harness, set `harness = false` in Cargo.toml, and add
//! `#[macro_use] extern crate ringrift_test;` and `support::main!();` to the crate root.

use libtest_mimic::{Arguments, Completion, Failed, Trial};
use ringrift_proto::hash::fnv1a;
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use std::env;
use std::fs;
use std::panic::{catch_unwind, resume_unwind};
use std::process::Command;
use std::thread;

use crate::scratch::{self, Scratch};
use crate::target::Target;
use crate::timings::Timer;
use crate::{admission, net, skipped};

#[doc(hidden)]
pub use inventory::submit;

/// The optional programs that tests run, each with its Debian package. `.ci/run` reads this file
/// too.
const PACKAGES: &str = include_str!("packages.txt");

/// The most concurrent tests per core. [`admission`] starts fewer while the CPUs are busy.
const TESTS_PER_CORE: usize = 5;

/// Modules with tests of 15 s or more. These tests are scheduled in the first half of the run.
const SLOW_MODULES: &[&str] = &[
    "::forward::",
    "::gray::",
    "::machine_churn::",
    "::page::",
    "::recipes::",
    "::rolling::",
    "::tampered::",
    "slow::addressing::",
    "slow::daemon::",
    "slow::observers::",
];

/// The first argument of a child process that runs a single test; see [`run_test_if_requested`].
const ONE_TEST: &str = "--one-test";

/// A function marked with `#[test]`.
pub struct Test {
    /// The full path, including the crate name.
    pub name: &'static str,
    /// The reason given in `#[ignore]`.
    pub ignored: Option<&'static str>,
    /// The part of `.ci/run` that runs the test, if the test names one.
    pub part: Option<&'static str>,
    pub function: fn(),
}

inventory::collect!(Test);

/// The unwinding payload of a skipped test, with the reason.
struct Skip(String);

/// Skips the calling test because it needs `what`.
pub fn skip_for_lack_of(what: &str) -> ! {
    // Unlike a panic, this prints nothing.
    resume_unwind(Box::new(Skip(format!("needs {what}"))))
}

/// Skips the calling test unless all of these programs are installed.
pub fn needs(programs: &[&str]) {
    let directories = env::var_os("PATH").unwrap_or_default();
    let is_missing =
        |program: &&&str| !env::split_paths(&directories).any(|dir| dir.join(program).exists());
    let missing: Vec<&str> = programs.iter().filter(is_missing).copied().collect();
    if !missing.is_empty() {
        let packages: Vec<&str> = missing.iter().map(|program| package(program)).collect();
        skip_for_lack_of(&format!("{}: apt install {}", missing.join(", "), packages.join(" ")));
    }
}

/// Skips the calling test unless it runs as real root, as opposed to root in a user namespace.
pub fn needs_root() {
    let uid_map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    if !uid_map.split_whitespace().eq(["0", "0", "4294967295"]) {
        skip_for_lack_of("root");
    }
}

/// Returns the Debian package that provides `program`.
fn package(program: &str) -> &'static str {
    let mut lines = PACKAGES.lines().filter_map(|line| line.split_once(' '));
    let entry = lines.find(|(name, _)| *name == program);
    entry.unwrap_or_else(|| panic!("add {program} to tests/support/packages.txt")).1
}

/// Returns a command for an optional program, or skips the calling test if it is not installed.
pub fn tool(program: &str) -> Command {
    needs(&[program]);
    Command::new(program)
}

/// Runs `function` on a new thread called `name`. The processes that it starts die with that
/// thread. Returns the reason as an error if the function was skipped.
pub fn run_on_thread(name: &str, function: fn()) -> Result<(), String> {
    let thread = thread::Builder::new().name(name.to_owned()).spawn(function);
    thread.expect("spawn the test thread").join().map_err(|payload| {
        match payload.downcast::<Skip>() {
            Ok(skip) => skip.0,
            Err(panic) => resume_unwind(panic),
        }
    })
}

impl Test {
    /// Returns why the test runs only on request, if it does.
    fn reason_to_ignore(&self) -> Option<String> {
        let reason = self.part.map(|part| format!("part of `.ci/run {part}`"));
        reason.or(self.ignored.map(str::to_owned))
    }

    /// Returns whether the test may take so long that it should not be among the last to start.
    fn is_slow(&self) -> bool {
        SLOW_MODULES.iter().any(|module| self.name.contains(module))
    }

    /// Converts the test to a `libtest_mimic` trial. That crate prints a reason only for trials
    /// that are ignored at run time, so an `#[ignore]` test gets the static flag only when ignored
    /// tests were requested.
    fn trial(&'static self, run_ignored: bool) -> Trial {
        let name = self.name.split_once("::").map_or(self.name, |(_crate, name)| name);
        let run = move || match self.reason_to_ignore() {
            Some(reason) if !run_ignored => Ok(Completion::ignored_with(reason)),
            _ => run_in_child(self.name),
        };
        Trial::ignorable_test(name, run)
            .with_kind(self.part.unwrap_or_default())
            .with_ignored_flag(run_ignored && self.reason_to_ignore().is_some())
    }
}

/// The result of a test, as its process reports it to the harness.
#[derive(Serialize, Deserialize)]
enum Verdict {
    Passed,
    Ignored(String),
    Failed(String),
}

/// Runs a test in its own process, for two reasons. A single process with the threads and open
/// files of all tests is slower, and the code in `src/process` kills every child of its process.
fn run_in_child(name: &str) -> Result<Completion, Failed> {
    let _permit = admission::admit();
    let scratch = Scratch::new()?;
    let report = tempfile::NamedTempFile::new_in(scratch.path())?;
    // Refers to the running binary even if Cargo has since replaced it.
    let mut command = Command::new("/proc/self/exe");
    command.env("TMPDIR", scratch.temp_dir());
    let status = command.args([ONE_TEST, name]).arg(report.path()).status()?;
    match serde_json::from_reader(report.as_file()) {
        Ok(Verdict::Passed) => Ok(Completion::Completed),
        Ok(Verdict::Ignored(reason)) => {
            skipped::record(&reason);
            Ok(Completion::ignored_with(reason))
        }
        Ok(Verdict::Failed(message)) => Err(message.into()),
        Err(_) => Err(format!("the test process exited without a result: {status}").into()),
    }
}

/// Runs a single test and exits, if this process was started by [`run_in_child`].
fn run_test_if_requested() {
    let args: Vec<_> = env::args_os().collect();
    let [_, flag, name, report] = args.as_slice() else { return };
    if flag != ONE_TEST {
        return;
    }
    set_parent_process_death_signal(Some(Signal::KILL)).expect("set the parent death signal");
    let test = inventory::iter::<Test>()
        .find(|test| name == test.name)
        .expect("the test should be registered");
    let timer = Timer::start();
    // A user who cannot mount cannot create namespaces either, so the tests that start nodes are
    // skipped.
    let _may_be_denied = scratch::mount_in_memory();
    let verdict = match catch_unwind(|| run_on_thread(test.name, test.function)) {
        Ok(Ok(())) => Verdict::Passed,
        Ok(Err(reason)) => Verdict::Ignored(reason),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            Verdict::Failed(text.or(panic.downcast_ref().copied()).unwrap_or("a panic").to_owned())
        }
    };
    if let Some(timer) = timer {
        timer.record(test.name);
    }
    fs::write(report, serde_json::to_vec(&verdict).expect("serialize the verdict"))
        .expect("write the verdict");
    std::process::exit(0);
}

/// Defines the `main` function of a test binary.
#[macro_export]
macro_rules! main {
    () => {
        fn main() {
            $crate::register_target!();
            $crate::harness::run();
        }

        /// Fails if the built-in harness runs this crate, since that harness would silently miss
        /// every other test.
        #[core::prelude::v1::test]
        fn custom_harness_is_enabled() {
            panic!("set `harness = false` for this target in Cargo.toml");
        }
    };
}

/// Runs the tests selected on the command line, and exits.
pub fn run() -> ! {
    net::exec_if_requested();
    run_test_if_requested();
    net::become_root();
    let mut arguments = Arguments::from_args();
    let cores = thread::available_parallelism().map_or(1, usize::from);
    arguments.test_threads.get_or_insert(TESTS_PER_CORE * cores);
    let run_ignored = arguments.ignored || arguments.include_ignored;
    let mut tests: Vec<&Test> = inventory::iter::<Test>().collect();
    assert!(
        !tests.is_empty(),
        "the crate root is missing `#[macro_use] extern crate ringrift_test;`"
    );
    assert!(
        Target::current().name == "slow" || tests.iter().all(|test| test.part.is_none()),
        "a test that names a part must be in tests/slow, where `.ci/run` looks for it"
    );

    // Shuffle deterministically, because the tests of one module tend to be busy or idle at the
    // same time. Slow tests start early so that the run does not end waiting for them.
    tests.sort_by_key(|test| fnv1a(test.name.bytes()) >> u32::from(test.is_slow()));
    let trials = tests.into_iter().map(|test| test.trial(run_ignored)).collect();
    let conclusion = libtest_mimic::run(&arguments, trials);
    skipped::report();
    conclusion.exit()
}
