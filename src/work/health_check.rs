//! Runs the health check of the configuration, again and again, on a thread of its own.
//!
//! What it finds means nothing by itself: a program that only the leader starts fails everywhere else.
//! The loop judges.

use arc_swap::ArcSwapOption;
use core::cell::Cell;
use core::net::IpAddr;
use core::time::Duration;
use hyper::Uri;
use ringrift_wire::NodeId;
use std::io;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::process::ChildStderr;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::config::{HealthCheck, Probe};
use crate::net::ways;
use crate::system::clock::{Clock as _, SystemClock};
use crate::telemetry::work::exit_in_words;
use crate::work::{Job, THIS_PROGRAM, held_address, reaper};
use ringrift_proto::time::Instant;

/// How much of what a failed command says is read.
const LONGEST_ERROR: usize = 1_000;

/// How long a killed command may take to end, and how often that is looked for.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// What the check has found so far.
#[derive(Debug, Default)]
pub struct Finding {
    /// Why it fails; `None` while it passes, and until it has failed often enough.
    pub problem: ArcSwapOption<String>,
    /// When the last check began that has passed.
    pub passed_at: ArcSwapOption<Instant>,
}

/// How often to check.
#[derive(Clone, Copy)]
struct Rhythm {
    interval: Duration,
    rise: u32,
    fall: u32,
}

/// Starts the check of the configuration, on a thread that ends with the process.
///
/// # Errors
/// The system gives no thread.
pub fn spawn(me: NodeId, check: HealthCheck) -> io::Result<Arc<Finding>> {
    let HealthCheck { interval, rise, fall, .. } = check;
    let rhythm = Rhythm { interval, rise, fall };
    match check.probe {
        Probe::Command(words) => {
            let command = CommandCheck::new(me, &words, interval);
            repeat(rhythm, async move || command.run().await)
        }
        Probe::Http(url) => repeat(rhythm, async move || ask(&url, interval).await),
    }
}

/// The same for the question whether this machine could have the leader's address. Without that, the leader is lost to its
/// clients.
///
/// # Errors
/// The system gives no thread.
pub fn spawn_for_address(ip: IpAddr) -> io::Result<Arc<Finding>> {
    let rhythm = Rhythm { interval: Duration::from_secs(2), rise: 1, fall: 2 };
    repeat(rhythm, async move || held_address::check(ip).await)
}

/// Why this machine cannot have the address of the leader at present, if it cannot.
#[must_use]
pub fn address_problem(ip: IpAddr) -> Option<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    runtime.block_on(held_address::check(ip)).err()
}

fn repeat(
    rhythm: Rhythm,
    check: impl AsyncFn() -> Result<(), String> + Send + 'static,
) -> io::Result<Arc<Finding>> {
    let finding = Arc::<Finding>::default();
    let told = Arc::clone(&finding);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = move || runtime.block_on(run(rhythm, check, &told));
    thread::Builder::new().name("health".into()).spawn(run)?;
    Ok(finding)
}

async fn run(rhythm: Rhythm, check: impl AsyncFn() -> Result<(), String>, finding: &Finding) {
    let mut turns = interval(rhythm.interval);
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // How often in a row the check has contradicted what it is known for.
    let mut contradictions = 0;
    loop {
        turns.tick().await;
        let began = SystemClock.now();
        let result = check().await;
        if result.is_ok() {
            finding.passed_at.store(Some(Arc::new(began)));
        }
        let is_failing = finding.problem.load().is_some();
        if result.is_err() == is_failing {
            contradictions = 0;
            // It may fail for another reason by now.
            if let Err(why) = result {
                finding.problem.store(Some(Arc::new(why)));
            }
            continue;
        }
        contradictions += 1;
        if contradictions >= if is_failing { rhythm.rise } else { rhythm.fall } {
            finding.problem.store(result.err().map(Arc::new));
            contradictions = 0;
        }
    }
}

/// The command of a health check.
struct CommandCheck {
    job: Job,
    /// How long it may take.
    longest: Duration,
    /// The reaper of a run that was killed and has not ended: a program that waits for a dead disk cannot. It is not started
    /// again beside itself.
    stuck: Cell<Option<Child>>,
}

impl CommandCheck {
    fn new(me: NodeId, command: &[String], longest: Duration) -> Self {
        let environment = vec![("RINGRIFT_NODE_ID".to_owned(), me.to_string())];
        let job = Job { command: command.to_vec(), environment, store: None };
        Self { job, longest, stuck: Cell::default() }
    }

    async fn run(&self) -> Result<(), String> {
        let shown = self.job.command.join(" ");
        let is_slow = || format!("`{shown}` takes longer than {} s", self.longest.as_secs_f32());
        if let Some(stuck) = self.stuck.take() {
            self.wait_for_end(stuck).await;
            if let Some(stuck) = self.stuck.take() {
                self.stuck.set(Some(stuck));
                return Err(is_slow());
            }
        }
        let failed = |error: io::Error| format!("cannot run `{shown}`: {error}");
        let mut command = Command::new(THIS_PROGRAM);
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let (mut reaper, stream) =
            reaper::start_as(command, &self.job, Instant::NEVER).map_err(failed)?;
        let stderr = reaper.stderr.take().map(ChildStderr::from_std);
        let mut said = LastWords {
            stderr: stderr.transpose().map_err(failed)?,
            bytes: Vec::with_capacity(8 * LONGEST_ERROR),
        };
        stream.set_nonblocking(true).map_err(failed)?;
        let mut stream = UnixStream::from_std(stream).map_err(failed)?;
        let Ok(answer) = timeout(self.longest, said.read_until_answer(&mut stream)).await else {
            // The reaper kills all of it.
            drop(stream);
            self.wait_for_end(reaper).await;
            return Err(is_slow());
        };
        // What the program has left running on purpose goes on.
        let _ = reaper.kill().and_then(|()| reaper.wait());
        match answer.as_slice() {
            [0] => Ok(()),
            [code] => {
                let code = exit_in_words(*code);
                Err(format!("`{shown}` ends with {code}{}", said.last_line().unwrap_or_default()))
            }
            [_, why @ ..] => Err(String::from_utf8_lossy(why).into_owned()),
            [] => Err(format!("`{shown}` was killed")),
        }
    }

    /// Waits a moment for the end of a killed run.
    async fn wait_for_end(&self, mut reaper: Child) {
        for _ in 0..KILL_TIMEOUT.as_millis() / LOOK_EVERY.as_millis() {
            if !matches!(reaper.try_wait(), Ok(None)) {
                return;
            }
            sleep(LOOK_EVERY).await;
        }
        self.stuck.set(Some(reaper));
    }
}

/// What a program has said last. All of it is read: the program would wait for that.
struct LastWords {
    stderr: Option<ChildStderr>,
    bytes: Vec<u8>,
}

impl LastWords {
    /// Waits until the reaper says how the program has ended. Others that it has started may keep the pipe open.
    async fn read_until_answer(&mut self, stream: &mut UnixStream) -> Vec<u8> {
        let mut answer = Vec::new();
        loop {
            tokio::select! {
                biased;
                more = self.read() => if !more {
                    self.stderr = None;
                },
                _ = stream.read_buf(&mut answer) => {
                    // What it said last may not be read yet.
                    if self.stderr.is_some() {
                        let rest = async { while self.read().await {} };
                        let _ = timeout(Duration::from_millis(10), rest).await;
                    }
                    return answer;
                }
            }
        }
    }

    /// Reads a piece. Returns whether more can come.
    async fn read(&mut self) -> bool {
        let Some(stderr) = &mut self.stderr else { return core::future::pending().await };
        let length = stderr.read_buf(&mut self.bytes).await;
        let surplus = self.bytes.len().saturating_sub(LONGEST_ERROR);
        self.bytes.drain(..surplus);
        matches!(length, Ok(1..))
    }

    /// The last line, after a colon.
    fn last_line(&self) -> Option<String> {
        let said = String::from_utf8_lossy(&self.bytes);
        Some(format!(": {}", said.lines().rfind(|line| !line.trim().is_empty())?.trim()))
    }
}

async fn ask(url: &Uri, longest: Duration) -> Result<(), String> {
    match timeout(longest, ways::status_of(url)).await {
        Ok(Ok(status)) if status.as_u16() < 400 => Ok(()),
        Ok(Ok(status)) => Err(format!("{url} answers {status}")),
        Ok(Err(error)) => Err(format!("{url}: {error}")),
        Err(_) => Err(format!("{url} has not answered within {} s", longest.as_secs_f32())),
    }
}
