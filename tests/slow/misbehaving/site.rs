//! Three voters that run the work, with the program under test in one [`Place`].

use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::thread;
use std::time::Instant;

use super::{EXIT_DELAY, Misbehaviour, Place};
use support::cluster::{Cluster, Timing, on_loopback};
use support::daemon::lock_command::{is_running, pid};
use support::harness::needs;
use support::hung_device::HungDevice;
use support::process::Process;
use support::releases::current_binary;
use support::usage::Usage;
use support::{NAMES, poll_until, wait_for};

const ALL: [usize; 3] = [0, 1, 2];

/// The machine on which the program misbehaves.
const FAULTY: usize = 0;

/// The machine to which the work moves from there.
const HEALTHY: usize = 1;

/// Covers the minute after which a stuck holder is reported, and the allowance of leader work.
const REPORT_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a move may take before it is requested again.
const MOVE_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The work. The test deletes the file `pulse` to see whether it runs.
const WORKER: &str = "while :; do : >pulse; sleep 0.1; done";

pub(super) struct Site {
    place: Place,
    misbehaviour: Misbehaviour,
    device: Option<HungDevice>,
    /// The `lock` or `once` commands.
    clients: Vec<Process>,
    cluster: Cluster,
}

impl Site {
    pub(super) fn start(place: Place, misbehaviour: Misbehaviour) -> Self {
        needs(&["bash"]);
        let cluster = on_loopback(ALL.len(), Timing::STEADY);
        let path = cluster.dir.path().join("device");
        let device = match misbehaviour {
            Misbehaviour::SlowToDisappear => Some(HungDevice::mount(&path, Some(EXIT_DELAY))),
            Misbehaviour::CannotDisappear => Some(HungDevice::mount(&path, None)),
            _ => None,
        };
        let mut site = Self { place, misbehaviour, device, clients: Vec::new(), cluster };

        let rest = if place.is_long_running() { "exec ./worker" } else { "exit 0" };
        site.write_script("worker", WORKER);
        site.write_script(
            "program",
            &format!("[ ! -e fault-$MACHINE ] || . ./fault-$MACHINE\n{rest}"),
        );

        site.configure();
        for node in ALL {
            let verb = if site.is_leader_work() { "exec" } else { "run" };
            let command = match place {
                Place::Exec => "-- ./program",
                _ if site.is_leader_work() => "-- ./worker",
                _ => "",
            };
            let service = site.service(node, &format!("{verb} --node $MACHINE {command}"));
            site.cluster.start_with(node, service);
        }
        site.cluster.wait_agreed(&ALL);

        if let Some(options) = site.lock_options() {
            for node in ALL {
                let url = site.cluster.url(node);
                site.start_client(site.service(node, &format!("lock work --url {url} {options}")));
            }
        }
        site
    }

    fn path(&self, file: &str) -> PathBuf {
        self.cluster.dir.path().join(file)
    }

    fn lines(&self, file: &str) -> Vec<String> {
        let text = fs::read_to_string(self.path(file)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn write_script(&self, name: &str, code: &str) {
        let (path, dir) = (self.path(name), self.cluster.dir.path().display());
        fs::write(&path, format!("#!/bin/sh\ncd {dir}\n{code}\n")).expect("write the script");
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("make it executable");
    }

    fn is_leader_work(&self) -> bool {
        self.lock_options().is_none() && self.place != Place::Once
    }

    /// Returns the interval of a health check, which is also its time limit. A run that times out loses
    /// its daemon, so a check whose daemons must survive gets enough time even on a busy machine.
    fn check_interval(&self) -> &'static str {
        let needs_daemons = self.misbehaviour == Misbehaviour::LeavesDaemon
            && self.place.keeps_daemons() == Some(true);
        if needs_daemons { "3s" } else { "300ms" }
    }

    /// Returns the options of `lock`, if the place is one of them.
    fn lock_options(&self) -> Option<String> {
        let health = format!("--health ./program --health-interval {}", self.check_interval());
        Some(match self.place {
            Place::Lock => "--grace 300ms -- ./program".to_owned(),
            Place::LockHealth => health,
            Place::CommandHealth => format!("{health} -- ./worker"),
            Place::Claim => "--claim ./program --claim-timeout 1s --health true".to_owned(),
            Place::Notify => "--notify ./program --health true".to_owned(),
            _ => return None,
        })
    }

    fn configure(&self) {
        let program = self.path("program");
        let program = program.display();
        let hook = |name| format!("hooks: {{{name}: [{program}], deadline: 1s}}\n");
        let settings = match self.place {
            Place::HealthCommand => {
                let interval = self.check_interval();
                format!(
                    "health: {{command: [{program}], interval: {interval}, start_period: 2s}}\n"
                )
            }
            Place::OnGain => hook("on_gain"),
            Place::OnLose => hook("on_lose"),
            Place::OnLeaderChange => hook("on_leader_change"),
            _ => return,
        };
        self.cluster.config.append(&settings);
    }

    /// Returns a command that runs a script on the machine `node`. `$P` is the binary.
    fn script(&self, node: usize, script: &str) -> std::process::Command {
        let mut command = self.cluster.net(node).command("bash");
        command.args(["-c", script]).current_dir(self.cluster.dir.path());
        command.env("P", current_binary()).env("MACHINE", NAMES[node]);
        command
    }

    /// Returns a command that runs the binary, and restarts it as a service manager would.
    fn service(&self, node: usize, arguments: &str) -> std::process::Command {
        self.script(node, &format!("while :; do $P {arguments}; sleep 0.05; done"))
    }

    fn start_client(&mut self, command: std::process::Command) {
        self.clients.push(Process::start(command, self.cluster.dir.path(), "clients"));
    }

    fn start_job(&mut self, node: usize, command: &str) {
        let url = self.cluster.url(node);
        let once = format!(
            "exec $P once work --url {url} --force --grace 100ms --linger 200ms -- {command}"
        );
        self.start_client(self.script(node, &once));
    }

    fn lock_table(&self) -> Option<Value> {
        serde_json::from_str(&self.cluster.request(HEALTHY, "GET", "/locks")?.body).ok()
    }

    /// Returns the machine that leads or holds the lock.
    fn active_machine(&self) -> Option<usize> {
        let name = if self.is_leader_work() {
            self.cluster.try_status(HEALTHY)?.0["leader_id"].clone()
        } else {
            self.lock_table()?["locks"][0]["holder"].clone()
        };
        NAMES.iter().position(|candidate| name == *candidate)
    }

    /// Asks for the work to move to `node`, without waiting for the outcome.
    fn request_move(&mut self, node: usize) {
        let name = NAMES[node];
        let mut command = if self.is_leader_work() {
            // A failed hook bars its voter until `resume`.
            self.cluster.request(node, "POST", "/election/resume");
            self.cluster.cli(self.active_machine().unwrap_or(node), &["transfer", "--to", name])
        } else {
            self.cluster.cli(node, &["locks", "move", "work", name])
        };
        command.current_dir(self.cluster.dir.path());
        Process::start(command, self.cluster.dir.path(), "moves").wait_timeout(MOVE_RETRY_INTERVAL);
    }

    /// Moves the work to `node`, and waits until it runs there.
    #[track_caller]
    fn move_to(&mut self, node: usize) {
        if self.place == Place::Once {
            return;
        }
        let moved = poll_until(REPORT_TIMEOUT, || {
            if self.active_machine() == Some(node) && self.is_working() {
                return Some(());
            }
            self.request_move(node);
            None
        });
        assert!(moved.is_some(), "the work does not move to {}{}", NAMES[node], self.report());
    }

    /// Returns whether the work shows a sign of life within a moment.
    fn is_working(&self) -> bool {
        if matches!(self.place, Place::LockHealth | Place::Claim | Place::Notify) {
            return self
                .lock_table()
                .is_some_and(|table| table["services"][0]["health"] == "passing");
        }
        let pulse = self.path("pulse");
        let _ = fs::remove_file(&pulse);
        poll_until(MOVE_RETRY_INTERVAL, || pulse.exists().then_some(())).is_some()
    }

    pub(super) fn usage(&self) -> Usage {
        Usage::total(core::slice::from_ref(self.cluster.net(0)))
    }

    /// Returns the usage while all is well. The work visits every machine first, because a node keeps
    /// the connections that it has once needed.
    pub(super) fn measure_level(&mut self) -> Usage {
        for node in [2, FAULTY, HEALTHY] {
            self.move_to(node);
        }
        self.expect_work();

        // The lowest of several samples excludes the checks and hooks that are running at the moment.
        thread::sleep(Duration::from_secs(1));
        let mut samples = Vec::new();
        for _ in 0..20 {
            samples.push(self.usage());
            thread::sleep(Duration::from_millis(35));
        }
        samples.into_iter().min_by_key(|usage| usage.descriptors).expect("there are samples")
    }

    /// Makes the program misbehave until it has done so in `runs` runs, the last of which is stopped.
    pub(super) fn misbehave(&mut self, runs: usize) {
        if self.place.is_check() || self.place == Place::OnLose {
            self.move_to(FAULTY);
        }
        let code = self.misbehaviour.code(self.place);
        let fault = format!("echo >>started\n{code}\n");
        fs::write(self.path("fault"), fault).expect("write the fault");
        let target = self.path(&format!("fault-{}", NAMES[FAULTY]));
        fs::rename(self.path("fault"), target).expect("rename the fault");

        for run in 1..=runs {
            self.cause_run(run);
        }
        if let Some(device) = &self.device {
            device.wait_until_blocked();
        }
        if self.place.is_long_running() {
            self.request_move(HEALTHY);
        }
    }

    /// Returns once the program has begun its misbehaving run number `run`.
    fn cause_run(&mut self, run: usize) {
        if self.place == Place::Once {
            self.start_job(FAULTY, "./program");
        }
        let started = poll_until(REPORT_TIMEOUT, || {
            if self.lines("started").len() >= run {
                return Some(());
            }
            let needs_move = match self.place {
                Place::HealthCommand | Place::LockHealth | Place::Once => false,
                // This check runs only on the holder.
                Place::CommandHealth => self.active_machine() != Some(FAULTY),
                // A second move could interrupt the first run just as it begins.
                Place::OnGain if run == 1 => self.active_machine() != Some(FAULTY),
                _ => true,
            };
            if needs_move {
                let is_active = self.active_machine() == Some(FAULTY);
                self.request_move(if is_active { HEALTHY } else { FAULTY });
            }
            None
        });
        assert!(started.is_some(), "run {run} does not start{}", self.report());
    }

    /// Returns the critical problems that the faulty machine and a healthy one both report.
    fn critical_problems(&self) -> Vec<String> {
        let codes_on = |node| {
            let status = self.cluster.try_status(node)?.0;
            let mut codes = Vec::new();
            for problem in status["problems"].as_array()? {
                if problem["severity"] == "critical" {
                    codes.push(problem["code"].as_str()?.to_owned());
                }
            }
            Some(codes)
        };
        let elsewhere = codes_on(HEALTHY).unwrap_or_default();
        let mut codes = codes_on(FAULTY).unwrap_or_default();
        codes.retain(|code| elsewhere.contains(code));
        codes
    }

    /// Requires that the work runs despite the misbehaviour, unless it must wait for a process that
    /// cannot be killed. `status` must then say so.
    pub(super) fn expect_work_or_explanation(&mut self) {
        let keeps_lock = matches!(self.place, Place::Lock | Place::Once);
        if self.misbehaviour == Misbehaviour::CannotDisappear && keeps_lock {
            let is_reported = || (self.critical_problems() == ["holder_stuck"]).then_some(());
            let reported = poll_until(REPORT_TIMEOUT, is_reported);
            assert!(reported.is_some(), "the lock is kept unnoticed{}", self.report());
            assert_eq!(self.active_machine(), Some(FAULTY));
            assert!(!self.is_working());
            return;
        }

        let precedes_work = matches!(self.place, Place::OnGain | Place::OnLeaderChange);
        if self.misbehaviour == Misbehaviour::CannotDisappear && precedes_work {
            self.expect_leader_to_wait_for_its_hook();
            return;
        }

        // Let every time limit take effect first.
        if self.device.is_some() || self.misbehaviour == Misbehaviour::IgnoresSigterm {
            thread::sleep(self.time_limit());
        }
        self.expect_work();
    }

    /// Requires that a leader waits for a killed hook, which `on_lose` must not overtake, that `status`
    /// reports the outage, and that an operator can move the work.
    fn expect_leader_to_wait_for_its_hook(&mut self) {
        // `on_leader_change` also runs on a follower, and beside work that has already started.
        if self.place == Place::OnLeaderChange {
            self.move_to(HEALTHY);
            wait_for("the transfer", || {
                self.request_move(FAULTY);
                (self.active_machine() == Some(FAULTY)).then_some(())
            });
        }

        let is_reported = || (self.critical_problems() == ["leader_unhealthy"]).then_some(());
        let reported = poll_until(REPORT_TIMEOUT, is_reported);
        assert!(reported.is_some(), "the work is down unnoticed{}", self.report());
        assert_eq!(self.active_machine(), Some(FAULTY));
        self.move_to(HEALTHY);
    }

    /// Returns how long a program that hangs may run.
    const fn time_limit(&self) -> Duration {
        match self.place {
            Place::Notify => Duration::from_secs(32),
            _ => Duration::from_secs(3),
        }
    }

    #[track_caller]
    pub(super) fn expect_work(&mut self) {
        if self.place == Place::Once {
            self.start_job(HEALTHY, "true");
            let job = self.clients.last_mut().expect("the job has been started");
            assert!(job.wait().success(), "{}", job.log());
            return;
        }
        let started_at = Instant::now();
        while !self.is_working() {
            assert!(started_at.elapsed() < REPORT_TIMEOUT, "the work is down{}", self.report());
            thread::sleep(MOVE_RETRY_INTERVAL);
        }
    }

    fn daemons(&self) -> Vec<Pid> {
        self.lines("daemons").iter().map(|line| pid(line)).collect()
    }

    /// Requires that all the daemons are still running once the work has left their machine, or none.
    pub(super) fn expect_daemons(&mut self, are_kept: bool) {
        self.end_fault();
        self.move_to(HEALTHY);

        let daemons = self.daemons();
        assert!(daemons.len() > 1, "the program has left no daemons");
        wait_for("the daemons to be in the documented state", || {
            daemons.iter().all(|&daemon| is_running(daemon) == are_kept).then_some(())
        });
    }

    fn end_fault(&self) {
        let _may_be_gone = fs::remove_file(self.path(&format!("fault-{}", NAMES[FAULTY])));
    }

    /// Ends the misbehaviour and the processes that it has left, and puts the work where it was.
    pub(super) fn repair(&mut self) {
        self.end_fault();
        if let Some(device) = &self.device {
            device.recover();
        }
        self.move_to(HEALTHY);

        let ours = self.cluster.net(0).pids();
        for daemon in self.daemons() {
            if ours.contains(&daemon.as_raw_pid()) {
                let _may_be_gone = kill_process(daemon, Signal::KILL);
            }
        }
    }

    fn report(&self) -> String {
        let problems = self.cluster.try_status(HEALTHY).map(|status| status.0["problems"].clone());
        let (clients, moves) = (self.lines("clients.log"), self.lines("moves.log"));
        let active = self.active_machine();
        format!("\nactive: {active:?}\n{problems:#?}\n{}\n{:?}", clients.join("\n"), moves.last())
    }
}
