//! `lock` and `once`: run a command while this machine holds a named lock. See [`holder`].

mod options;

use clap::Args;
use core::time::Duration;
use ringrift_client::session::{Config, Job};
use ringrift_proto::time::format_duration;
use ringrift_wire::LockName;
use sha2::{Digest as _, Sha256};
use std::ffi::OsString;
use std::sync::Arc;

use self::options::ServiceArgs;
use super::duration::parse_duration;
use super::target::TargetArgs;
use crate::config::KillMode;
use crate::config::programs::locate;
use crate::exit::{Exit, Failure};
use crate::holder::{self, FindNode, Options};
use crate::install;
use crate::process::container::command_line::{AttachedRun, RestartConflict};
use crate::system::clock::{Clock as _, SystemClock};
use crate::system::schedule::find_slot;
use crate::telemetry::log_queue::write_with_timeout;

/// The longest window that the job history can store.
const MAX_WINDOW: Duration = Duration::from_millis(u32::MAX as u64);

/// The window without `--within`.
const DEFAULT_WINDOW: Duration = Duration::from_secs(30);

/// How long a command that is expected to finish may leave work behind, unless `--linger` is given.
const DEFAULT_LINGER: Duration = Duration::from_secs(15 * 60);

/// The part of the help that both commands share.
macro_rules! command_help {
    () => {
        "\
The command runs as it would under flock(1), with the same standard input, terminal, job control, environment and \
priority. The differences:
  - SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM and SIGWINCH are forwarded, unless they were ignored at \
startup, as under nohup.
  - Processes that the command leaves behind are stopped before the lock is released, except the daemons of a job that has \
finished. Those that --linger does not wait for get the grace period to finish, then SIGTERM, then SIGKILL after a second grace period. \
If SIGTERM was received, they have at least 15s (or --grace) from then, unless the lock expires.
  - If the command is an attached `docker run`, its container gets its own stop signal in place of SIGTERM and is stopped with it, and --restart always or unless-stopped is refused.
  - RINGRIFT_CLUSTER_AUTH_TOKEN is removed from the command's environment; RINGRIFT_CLUSTER_AUTH_TOKEN_FILE is passed through.
  - An empty file, or a binary for another processor, fails to start with status 126 instead of being run by /bin/sh.
  - A command that stays suspended (Ctrl-Z) until its TTL runs out is killed.
  - If a process cannot be killed (e.g. it was started with sudo), a warning identifies it, and the lock is kept while it runs."
    };
}

const LOCK_HELP: &str = concat!(
    "\
Examples:
  ringrift-p2p lock --kill-mode mixed train -- ./train.py
  ringrift-p2p lock --ttl 5m --grace 1m --kill-mode mixed train -- ./train.py
  ringrift-p2p lock -n backup -- ./backup.sh
  ringrift-p2p lock -w 10m deploy -- make deploy
  sudo ringrift-p2p lock web --address 10.0.0.100 --health http://localhost/ --prefer a,b --install
  ringrift-p2p lock web --health http://localhost/ --claim ./assign-floating-ip

",
    command_help!(),
    "

Exit status: the command's exit status, or 128 plus the signal that killed it. Otherwise:
   64  invalid arguments, the command is missing or not executable (checked before locking), or the caller holds the lock itself
   69  the node did not respond within a minute (less with -n or --wait)
   75  the lock was not acquired, was lost, or moved to another machine
  124  the command succeeded, but the processes that it left behind were stopped after --linger
  126, 127  the lock was acquired, but the command could not be executed (127: not found)
  137  the command succeeded, but the work that it left behind was killed by SIGKILL"
);

const ONCE_HELP: &str = concat!(
    "\
Example, in /etc/cron.d/nightly on every machine:
  PATH=/usr/local/bin:/usr/bin:/bin
  0 3 * * *  root  ringrift-p2p once nightly -- /usr/local/bin/nightly

The shell runs the rest of the line on every machine, so `| gzip > FILE` after the command destroys a shared backup. Put \
pipes, redirections and && inside the job, with a script or with:
  ringrift-p2p once backup -- bash -o pipefail -c 'dump | gzip > FILE'

Use each name for one command line. Give each command its own name, or put all of them in one script.

A run is finished when the command exits on its own, with any status. A run that is interrupted (by a signal to `once` from outside the job, \
or the loss of the lock), fails during a shutdown, or cannot start goes to another machine that is waiting. `ringrift-p2p jobs` shows the \
recorded runs.

Missed runs do not pile up: a waiting invocation is superseded by a later one that is outside its window and has the same \
node, user, name and command line.

",
    command_help!(),
    "

Exit status: the command's exit status, also on the machines that have left the run to another. Otherwise:
   64  invalid arguments, the command is missing or not executable (checked before locking), the caller holds the lock itself, or this machine has another command under this name
   69  the node did not respond within a minute (less with --wait)
   75  the lock was lost, --wait expired, a later invocation superseded this one, --no-retry prevented repeating an interrupted run, or this invocation is so late that the history no longer shows whether the job ran
  124  the command succeeded, but the processes that it left behind were stopped after --linger
  126, 127  the lock was acquired, but the command could not be executed (127: not found)
  137  the command succeeded, but the work that it left behind was killed by SIGKILL"
);

/// The arguments of `lock`.
#[derive(Debug, Args)]
#[command(after_long_help = LOCK_HELP)]
#[command(mut_arg("command", |arg| arg.required(false).required_unless_present_any(["addresses", "health", "claim", "notify"])))]
pub struct LockArgs {
    /// Exit with status 75 instead of waiting if the lock is held
    #[arg(long, short, visible_alias = "nonblock", conflicts_with = "wait")]
    pub no_wait: bool,
    /// Exit with status 75 if the lock is not acquired within this time, such as 10s or 5m
    #[arg(long, short, visible_alias = "timeout", value_name = "DURATION", value_parser = parse_duration)]
    pub wait: Option<Duration>,
    /// Rank among waiters, from 0 to 254; the lowest rank acquires the lock first
    #[arg(long, value_name = "NUMBER", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=254))]
    pub rank: u8,
    /// Run this command line as the systemd unit ringrift-lock@NAME, now and at boot
    ///
    /// Run it again to apply changed options. It refuses a command that only asks systemd or Docker
    /// to run the program, because that could outlive the unit.
    #[arg(long, conflicts_with_all = ["no_wait", "wait"])]
    pub install: bool,
    /// The arguments shared with `once`.
    #[command(flatten)]
    pub job: JobArgs,
    /// The options of a service.
    #[command(flatten)]
    pub service: ServiceArgs,
}

/// The arguments of `once`.
#[derive(Debug, Args)]
#[command(after_long_help = ONCE_HELP)]
pub struct OnceArgs {
    /// Invocations within this window count as the same run (default: 30s, or the same slot of a schedule)
    ///
    /// By default, invocations that cron, anacron or a calendar timer has started for the same time
    /// also count as one run if they have the same command line, and `once` usually fails rather than
    /// skip a command for another one of this machine. With this option, only the window counts.
    ///
    /// It must be longer than the spread between the machines' start times, and shorter than the time
    /// between two runs. It is capped at about 49 days.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub within: Option<Duration>,
    /// Exit with status 75 if the job has neither started here nor finished elsewhere within this
    /// time
    #[arg(long, short, visible_alias = "timeout", value_name = "DURATION", value_parser = parse_duration)]
    pub wait: Option<Duration>,
    /// Do not repeat a run that was interrupted or could not start
    ///
    /// For jobs that must never run twice. Use it on every machine.
    #[arg(long)]
    pub no_retry: bool,
    /// Run the job even if it has already run in this window
    ///
    /// It still waits for a run that is in progress, and is never superseded. A scheduled run that is
    /// due within --within of a forced one is skipped.
    #[arg(long)]
    pub force: bool,
    /// The arguments shared with `lock`.
    #[command(flatten)]
    pub job: JobArgs,
}

/// A command and its lock.
#[derive(Debug, Args)]
pub struct JobArgs {
    /// Cluster-wide name: up to 63 letters, digits, `.`, `_` and `-`, starting with a letter or
    /// digit
    #[arg(value_name = "NAME")]
    pub name: LockName,
    /// How long the lock outlives its last renewal, from 2s to 1h (default: normally 15s)
    ///
    /// If this machine is lost, another takes over after the TTL. The command keeps running through
    /// a short outage of its node, the network or the quorum. With the defaults, it survives any
    /// outage of 10s.
    ///
    /// Default: long enough for a leader failover plus --grace, allowing for clock drift and the
    /// round-trip time. For a service without a command, it is the shortest that is safe,
    /// normally 3.4s.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub ttl: Option<Duration>,
    /// Time between SIGTERM and SIGKILL when the command must stop (default: normally 2s)
    ///
    /// It must be shorter than --ttl.
    ///
    /// Default: 2s or a quarter of the TTL, whichever is less; 15s when `locks move` or `drain`
    /// moves the lock, and for processes that outlive the command after a SIGTERM.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub grace: Option<Duration>,
    /// Which processes get SIGTERM when the command must stop (default: control-group)
    ///
    /// Use `mixed` for a program that needs its child processes in order to save its state. SIGKILL
    /// always goes to every process.
    #[arg(long, value_name = "MODE")]
    pub kill_mode: Option<KillMode>,
    /// How long to keep the lock for processes that the command leaves behind (default: 15m for a job)
    ///
    /// They may finish their work, as under flock. At the limit they are stopped, and the run has
    /// failed. Daemons, which are in another session as ssh-agent is, are not waited for: `once` leaves
    /// them running, and `lock` stops them. With 0, nothing is waited for, and daemons are stopped too.
    ///
    /// `lock` waits only if its command exits with status 0.
    ///
    /// Default: 15m for `once`, and for `lock` with -n or -w. Otherwise `lock` does not wait, nor does a
    /// service, because another machine should take over.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub linger: Option<Duration>,
    /// The node to request the lock from.
    #[command(flatten)]
    pub target: TargetArgs,
    /// The command and its arguments, after `--`
    ///
    /// Its environment has the lock's name in RINGRIFT_LOCK and a fencing token in RINGRIFT_TOKEN.
    /// The token increases with each holder, so storage that remembers the highest one can reject
    /// writes from a stale holder.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

impl LockArgs {
    fn install_request(&self) -> install::lock::Request<'_> {
        let Self { job, service, .. } = self;
        install::lock::Request {
            name: &job.name,
            target: job.target.as_target(),
            grace: job.grace,
            command: &job.command,
            is_server: service.health.is_some() || !service.addresses.is_empty(),
            has_shell_code: service.notify.is_some()
                || service.claim.is_some()
                || service.health.as_deref().is_some_and(|check| !check.starts_with("http://")),
        }
    }
}

impl OnceArgs {
    /// Describes this invocation. Without `--within`, that involves asking the scheduler for its slot.
    fn invocation(&self) -> Job {
        let slot = if self.within.is_none() && !self.force { find_slot() } else { None };
        let within = match (self.within, slot.and_then(|slot| slot.short_period)) {
            (Some(within), _) => cap_window(within),
            // The default would reach the previous slot.
            (None, Some(period)) => period / 2,
            (None, None) => DEFAULT_WINDOW,
        };

        Job {
            within,
            due: SystemClock.unix(),
            force: self.force,
            no_retry: self.no_retry,
            command_digest: Some(digest(&self.job.command)),
            // Both options promise one run, even if the arguments contain the time.
            distinct_commands: self.within.is_none() && !self.no_retry,
            slot: slot.map(|slot| slot.at),
        }
    }
}

impl JobArgs {
    /// Checks the command, finds the node, and returns a plain lock's configuration.
    fn config(&self) -> Result<Config, Failure> {
        if let Some(program) = self.command.first()
            && let Err(problem) = locate(program)
        {
            return Err(Failure::usage(format!("cannot run the command: {problem}")));
        }
        if let Some(run) = AttachedRun::parse(&self.command)
            && let Some(RestartConflict { is_refused, explanation }) = run.restart_conflict()
        {
            if is_refused {
                return Err(Failure::usage(format!("cannot run the command: {explanation}")));
            }
            write_with_timeout(&format!("warning: {explanation}\n"));
        }

        Ok(Config {
            admin_token: ringrift_client::token::find()?,
            node: self.target.find()?.authority(),
            name: self.name.to_string(),
            ttl: self.ttl,
            grace: self.grace,
            rank: 0,
            job: None,
            service: None,
        })
    }

    /// Returns the options of a plain lock. `is_task` says that the command is expected to finish.
    fn into_options(self, wait: Option<Duration>, is_task: bool) -> Options {
        let kill_mode = self.kill_mode.unwrap_or_default();
        let mut linger = self.linger;
        if is_task {
            // Any leftover gets the grace period, so the default must not cut that short.
            linger.get_or_insert(DEFAULT_LINGER.max(self.grace.unwrap_or_default()));
        }

        let find_node = FindNode(Arc::new(move || self.target.find().ok()));
        Options { wait, command: self.command, kill_mode, linger, find_node, ..Options::default() }
    }
}

/// `lock`: runs the command once the lock is acquired.
///
/// # Errors
/// See the exit statuses in the help.
pub fn lock(args: LockArgs) -> Result<Exit, Failure> {
    let service = args.service.service(&args.job).map_err(Failure::usage)?;
    let check = args.service.check(&args.job).map_err(Failure::usage)?;
    let claim_timeout = args.service.claim_timeout().map_err(Failure::usage)?;
    let config = Config { rank: args.rank, service, ..args.job.config()? };
    config.validate().map_err(Failure::usage)?;
    for warning in args.service.warnings(&config.node) {
        write_with_timeout(&format!("warning: {warning}\n"));
    }

    if args.install {
        return install::lock::run(&args.install_request());
    }

    let wait = if args.no_wait { Some(Duration::ZERO) } else { args.wait };
    let ServiceArgs { claim, notify, .. } = args.service;
    let is_task = wait.is_some() && config.service.is_none();
    let options = args.job.into_options(wait, is_task);
    holder::run(&config, &Options { check, claim, claim_timeout, notify, ..options })
}

/// `once`: runs the command on one of the machines that invoke it.
///
/// # Errors
/// See the exit statuses in the help.
pub fn once(args: OnceArgs) -> Result<Exit, Failure> {
    let config = Config { job: Some(args.invocation()), ..args.job.config()? };
    config.validate().map_err(Failure::usage)?;
    holder::run(&config, &args.job.into_options(args.wait, true))
}

/// Limits `--within` to what the job history can store.
fn cap_window(within: Duration) -> Duration {
    if within > MAX_WINDOW {
        write_with_timeout(&format!(
            "warning: --within is capped at {}, instead of {}\n",
            format_duration(MAX_WINDOW),
            format_duration(within)
        ));
    }
    within.min(MAX_WINDOW)
}

/// Identifies a command line without revealing it to the node. Machines compare digests through their
/// runs, so all releases must agree on it.
fn digest(command: &[OsString]) -> u64 {
    let mut hasher = Sha256::new();
    for word in command {
        // An argument cannot contain a NUL byte.
        hasher.update(word.as_encoded_bytes());
        hasher.update([0]);
    }
    hasher.finalize().iter().take(8).fold(0, |digest, &byte| digest << 8 | u64::from(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_is_stable_and_keeps_arguments_apart() {
        let digest = |words: &[&str]| digest(&words.iter().map(Into::into).collect::<Vec<_>>());
        // The first eight bytes of `printf 'rm\0a\0b\0' | sha256sum`.
        assert_eq!(digest(&["rm", "a", "b"]), 0xfb31_a475_a60d_a1c6);
        assert_ne!(digest(&["rm", "a", "b"]), digest(&["rm", "ab"]));
        assert_ne!(digest(&["rm", "a", "b"]), digest(&["rm", "a b"]));
    }

    #[test]
    fn durations_take_an_optional_unit() {
        assert_eq!(parse_duration("10"), Ok(Duration::from_secs(10)));
        assert_eq!(parse_duration("1.5"), Ok(Duration::from_millis(1_500)));
        assert_eq!(parse_duration("5m"), Ok(Duration::from_secs(300)));
        assert!(parse_duration("soon").is_err() && parse_duration("-1").is_err());
    }
}
