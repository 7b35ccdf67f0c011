//! `lock`, `once` and `locks` on real nodes: a lock has at most one holder, whichever process is
//! killed or frozen.

use core::time::Duration;
use ringrift_proto::rng::Rng;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::Instant;

use super::{ALL, ALL_FIVE};
use support::clients::{self, write};
use support::cluster::{Cluster, Timing, on_loopback};
use support::harness::needs;
use support::process::program;
use support::{NAMES, wait_for};

/// For tests that lose the leader or a holder. Jobs lose their locks if there is no leader for long.
const SHORT_LEASE: Timing = Timing { heartbeat_ms: 100, lease_ms: 1_000 };

/// The prologue of every job. It records concurrent holders, and checks the fencing token as a
/// storage service would.
const JOB_PROLOGUE: &str = "exec 9>held; flock -n 9 || echo two >>wrong; \
                   [ $(tail -n1 tokens) -lt $RINGRIFT_TOKEN ] || echo $RINGRIFT_TOKEN late >>wrong; \
                   echo $RINGRIFT_TOKEN >>tokens; echo $NAME >>ran; ";

/// The nodes, and a working directory for jobs.
struct Fixture {
    cluster: Cluster,
    dir: PathBuf,
}

impl Fixture {
    fn started(voters: usize, timing: Timing) -> Self {
        let mut fixture = Self::stopped(voters, timing);
        fixture.cluster.start_all();
        fixture.cluster.wait_agreed(&fixture.cluster.running());
        fixture
    }

    /// Creates the fixture without starting any node.
    fn stopped(voters: usize, timing: Timing) -> Self {
        needs(&["flock", "sh"]);
        let cluster = on_loopback(voters, timing);
        let dir = cluster.dir.path().join("work");
        let fixture = Self { cluster, dir };
        fixture.lock_dir("");
        fixture
    }

    /// Creates the working directory for one lock.
    fn lock_dir(&self, lock: &str) -> PathBuf {
        let dir = self.dir.join(lock);
        fs::create_dir_all(&dir).expect("create the directory");
        fs::write(dir.join("tokens"), "0\n").expect("write the token log");
        dir
    }

    /// Returns a `lock` or `once` command on `node` that runs [`JOB_PROLOGUE`] and then `job`.
    fn command(&self, node: usize, args: &[&str], job: &str) -> Command {
        let mut command = program(self.cluster.net(node));
        let address = self.cluster.http(node).to_string();
        command.args(args).args([
            "--url",
            &address,
            "--",
            "sh",
            "-c",
            &format!("{JOB_PROLOGUE}{job}"),
        ]);
        command.env("NAME", NAMES[node]).current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    fn start(&self, node: usize, args: &[&str], job: &str) -> Child {
        self.command(node, args, job).stderr(Stdio::piped()).spawn().expect("spawn the command")
    }

    fn run(&self, node: usize, args: &[&str], job: &str) -> Output {
        self.command(node, args, job).output().expect("spawn the command")
    }

    /// Returns the processes whose argument at `index` is `arg`.
    fn processes(&self, index: usize, arg: &str) -> Vec<Pid> {
        let is_match = |pid: &i32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split(|byte| *byte == 0).nth(index) == Some(arg.as_bytes())
        };
        let pids = self.cluster.net(0).pids().into_iter().filter(is_match);
        pids.filter_map(Pid::from_raw).collect()
    }

    /// Returns the nodes that have run the job, in order.
    fn ran(&self) -> Vec<String> {
        let text = fs::read_to_string(self.dir.join("ran")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    #[track_caller]
    fn wait_for_runs(&self, count: usize) {
        wait_for("the next holder", || (self.ran().len() >= count).then_some(()));
        self.check();
    }

    /// Asserts that no two jobs overlapped and that the tokens increased.
    #[track_caller]
    fn check(&self) {
        let violations = fs::read_to_string(self.dir.join("wrong")).unwrap_or_default();
        assert_eq!(violations, "", "{:?}", self.ran());
    }
}

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("signal the process");
}

/// Waits for a child, and returns its exit status and standard error.
fn finish(child: Child) -> (Option<i32>, String) {
    let output = child.wait_with_output().expect("wait for the child");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// When many jobs start together, the machine is busy and its node responds late. The job must
/// still run.
#[test]
fn once_waits_for_slow_node() {
    let mut fixture = Fixture::started(3, Timing::LONG);
    fixture.cluster.signal(2, Signal::STOP);
    let mut job = fixture.start(2, &["once", "--within", "1s", "nightly"], "true");
    // Keep the node frozen for longer than the timeout of any other kind of request.
    thread::sleep(Duration::from_secs(3));
    let exit_status = job.try_wait().expect("wait for the child");
    fixture.cluster.signal(2, Signal::CONT);
    assert!(exit_status.is_none(), "`once` gave up: {exit_status:?}");
    fixture.wait_for_runs(1);
    assert!(job.wait().expect("wait for the child").success());
}

#[test]
fn one_holder_across_kills_and_freezes() {
    let mut fixture = Fixture::started(3, SHORT_LEASE);
    let first = fixture.start(0, &["lock", "x"], "sleep 600");
    fixture.wait_for_runs(1);
    let busy = fixture.run(1, &["lock", "-n", "x"], "");
    assert_eq!(busy.status.code(), Some(75));
    assert!(String::from_utf8_lossy(&busy.stderr).contains("holds x"), "{busy:?}");
    let table = fixture.cluster.cli(2, &["locks"]).output().expect("spawn the command");
    let table = String::from_utf8_lossy(&table.stdout).into_owned();
    assert!(table.contains(NAMES[0]) && table.starts_with("LOCK"), "{table}");

    // Killing `lock` kills its job, and the next job starts immediately.
    let second = fixture.start(1, &["lock", "--ttl", "3", "x"], "sleep 600");
    signal(&first, Signal::KILL);
    fixture.wait_for_runs(2);
    // Freezing `lock` stops its job when the grant expires.
    let third = fixture.start(2, &["lock", "x"], "exec sleep 600");
    signal(&second, Signal::STOP);
    fixture.wait_for_runs(3);
    signal(&second, Signal::CONT);
    let (code, stderr) = finish(second);
    assert!(code == Some(75) && stderr.contains("the lock x was lost"), "{code:?} {stderr}");
    // The job survives a restart of the holder's node.
    fixture.cluster.kill(2);
    fixture.cluster.start(2);
    let (leader, _) = fixture.cluster.wait_agreed(&ALL);
    // Checks that `node` lists the third client as the holder, and `waiter` last in the queue.
    let lists_holder_and_waiter = |cluster: &Cluster, node: usize, waiter: &str| {
        let output = cluster.cli(node, &["locks"]).output().expect("spawn the command");
        let table = String::from_utf8_lossy(&output.stdout).into_owned();
        let line = table.lines().nth(1).map(str::trim_end);
        line.is_some_and(|row| row.contains(NAMES[2]) && row.ends_with(waiter)).then_some(())
    };
    // A grant survives one failure. To survive a second, it must be renewed in between, so wait
    // until its remaining time increases.
    let mut previous_seconds_left = f64::MAX;
    wait_for("the third holder to renew its grant", || {
        let body = fixture.cluster.request(leader, "GET", "/locks")?.body;
        let body: Value = serde_json::from_str(&body).expect("parse the JSON");
        let seconds_left = body["locks"][0]["seconds_left"].as_f64()?;
        let is_renewed =
            seconds_left > core::mem::replace(&mut previous_seconds_left, seconds_left);
        is_renewed.then_some(())
    });
    // The job survives the loss of the leader.
    fixture.cluster.kill(leader);
    let next = (leader + 1) % ALL.len();
    let fourth = fixture.start(next, &["lock", "x"], "exit 7");
    // The next leader knows both the holder and the waiter.
    wait_for("the third holder and a waiter", || {
        lists_holder_and_waiter(&fixture.cluster, next, NAMES[next])
    });
    assert_eq!(fixture.ran().len(), 3);
    signal(&third, Signal::TERM);
    assert_eq!(finish(third).0, Some(143));
    assert_eq!(finish(fourth).0, Some(7));
    assert!(finish(first).0.is_none());
    fixture.check();
}

#[test]
fn once_runs_on_exactly_one_machine() {
    let fixture = Fixture::started(3, Timing::LONG);
    // A job's leftover processes are killed, and do not cause a rerun.
    let jobs = [("plain", ""), ("child", "sleep 600 &"), ("daemon", "setsid sleep 600 &")];
    let start = |name, job, node| {
        let mut command = fixture.command(node, &["once", "--grace", "200ms", name], job);
        command
            .current_dir(fixture.dir.join(name))
            .stderr(Stdio::piped())
            .spawn()
            .expect("spawn the command")
    };
    jobs.iter().for_each(|(name, _)| drop(fixture.lock_dir(name)));
    let children: Vec<Child> =
        jobs.iter().flat_map(|(name, job)| ALL.map(|node| start(name, job, node))).collect();
    for child in children {
        assert_eq!(finish(child), (Some(0), String::new()));
    }
    for (name, _) in jobs {
        let ran = fs::read_to_string(fixture.dir.join(name).join("ran"))
            .expect("the process was started");
        assert_eq!(ran.lines().count(), 1, "{name}: {ran}");
    }
}

/// Wraps `command` in a time namespace whose clocks are ahead, as on a machine that booted earlier.
fn in_time_namespace(command: &Command, node: usize) -> Command {
    let mut wrapped = Command::new("unshare");
    let offset_secs = 20 * (node + 1);
    wrapped.args([
        "--time",
        &format!("--boottime={offset_secs}"),
        &format!("--monotonic={offset_secs}"),
    ]);
    wrapped.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    wrapped.current_dir(command.get_current_dir().expect("the directory should be known"));
    wrapped
}

#[test]
fn fifty_jobs_run_once_each() {
    let mut fixture = Fixture::stopped(5, Timing::LONG);
    let probe = Command::new("unshare").args(["--time", "true"]).status();
    let has_time_namespaces = probe.is_ok_and(|status| status.success());
    let with_clock = |command: Command, node| match has_time_namespaces {
        true => in_time_namespace(&command, node),
        false => command,
    };
    for node in ALL_FIVE {
        let command = with_clock(fixture.cluster.command(node), node);
        fixture.cluster.start_with(node, command);
    }
    fixture.cluster.wait_agreed(&ALL_FIVE);
    let names: Vec<String> = (0..50).map(|index| format!("job-{index}")).collect();
    let start = |name: &str, node| {
        let mut command = fixture.command(node, &["once", name], "");
        command.current_dir(fixture.dir.join(name));
        let mut command = with_clock(command, node);
        command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().expect("spawn the command")
    };
    let ran = |name: &str| {
        let text = fs::read_to_string(fixture.dir.join(name).join("ran")).unwrap_or_default();
        text.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let mut children = Vec::new();
    for (job_index, name) in names.iter().enumerate() {
        fixture.lock_dir(name);
        // A different machine is first each time.
        let early_nodes = (0..4).map(|offset| (job_index + offset) % 5);
        children.extend(early_nodes.map(|node| (name, node, start(name, node))));
    }
    // The fifth machine starts only after the job has run.
    for (job_index, name) in names.iter().enumerate() {
        wait_for("a job", || (!ran(name).is_empty()).then_some(()));
        let late_node = (job_index + 4) % 5;
        children.push((name, late_node, start(name, late_node)));
    }
    for (name, node, child) in children {
        assert_eq!(finish(child), (Some(0), String::new()), "{name} on {}", NAMES[node]);
        assert_eq!(ran(name).len(), 1, "{name}");
    }
}

#[test]
fn once_reruns_after_runner_is_lost() {
    let mut fixture = Fixture::started(3, SHORT_LEASE);
    let job = "[ $(wc -l <ran) = 2 ] || sleep 600";
    let mut children: Vec<(usize, Child)> = ALL
        .iter()
        .map(|&node| (node, fixture.start(node, &["once", "--ttl", "4", "nightly"], job)))
        .collect();
    fixture.wait_for_runs(1);
    let runner = NAMES
        .iter()
        .position(|name| *name == fixture.ran()[0])
        .expect("there should be such a node");
    let (_, lost_client) = children.remove(runner);
    fixture.cluster.kill(runner);
    signal(&lost_client, Signal::KILL);
    for (node, child) in children {
        assert_eq!(finish(child), (Some(0), String::new()), "{}", NAMES[node]);
    }
    assert_eq!(fixture.ran().len(), 2);
    finish(lost_client);
    fixture.check();
}

#[test]
fn lock_moves_on_request_or_drain() {
    let fixture = Fixture::started(5, Timing::LONG);
    let first = fixture.start(0, &["lock", "x"], "sleep 600");
    fixture.wait_for_runs(1);
    let second = fixture.start(1, &["lock", "x"], "sleep 600");
    let third = fixture.start(2, &["lock", "x", "--rank", "1"], "sleep 600");
    let table = || {
        let output = fixture.cluster.cli(3, &["locks"]).output().expect("spawn the command");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let waiter_list = format!("{}, {}", NAMES[1], NAMES[2]);
    wait_for("two waiters", || table().contains(&waiter_list).then_some(()));
    let move_lock_to = |to| {
        let output = fixture
            .cluster
            .cli(3, &["locks", "move", "x", to])
            .output()
            .expect("spawn the command");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    assert!(move_lock_to(NAMES[4]).contains("is not waiting for x"));
    assert_eq!(move_lock_to(NAMES[2]), format!("{} holds x\n", NAMES[2]));
    let (code, stderr) = finish(first);
    assert!(code == Some(75) && stderr.contains("the lock x is moving"), "{stderr}");
    let probe_holder = |node| {
        fixture.cluster.request(node, "GET", "/locks/x/leader").expect("the node should respond")
    };
    assert_eq!((probe_holder(2).status, probe_holder(1).status), (200, 503));
    assert_eq!(probe_holder(1).header("x-leader-id"), Some(NAMES[2]));
    let drained = fixture.cluster.cli(2, &["drain"]).output().expect("spawn the command");
    assert!(drained.status.success(), "{drained:?}");
    assert_eq!(finish(third).0, Some(75));
    fixture.wait_for_runs(3);
    assert_eq!(fixture.ran(), [0, 2, 1].map(|node| NAMES[node]));
    signal(&second, Signal::TERM);
    finish(second);
    fixture.check();
}

/// The service's port, and the port that is forwarded to it.
const SERVICE_PORT: u16 = 6_379;
const FORWARDED_PORT: u16 = 16_379;

/// Starts a service next to every node, which responds to each line with the node's name.
fn start_services(cluster: &Cluster) {
    for node in ALL_FIVE {
        let address = SocketAddr::new(cluster.address(node).into(), SERVICE_PORT);
        let listener =
            cluster.net(node).within(|| TcpListener::bind(address)).expect("bind the port");
        let handle = move |stream: TcpStream| -> std::io::Result<()> {
            for line in BufReader::new(&stream).lines() {
                line?;
                writeln!(&stream, "{}", NAMES[node])?;
            }
            Ok(())
        };
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || handle(stream));
            }
        });
    }
}

fn connect(cluster: &Cluster, node: usize) -> std::io::Result<BufReader<TcpStream>> {
    let address = SocketAddr::new(cluster.address(node).into(), FORWARDED_PORT);
    cluster.net(node).within(|| clients::open(address, Duration::from_secs(20)))
}

/// Connects through the port of `node`, retrying until the service of `holder` responds.
#[track_caller]
fn connect_to_holder(cluster: &Cluster, node: usize, holder: usize) -> BufReader<TcpStream> {
    wait_for("a connection to the holder", || {
        let mut client = connect(cluster, node).ok()?;
        (write(&mut client).ok()? == holder).then_some(client)
    })
}

/// Asserts that a client that is only reading sees its connection close.
#[track_caller]
fn assert_closed(mut client: BufReader<TcpStream>) {
    match client.read_line(&mut String::new()) {
        Err(error) => {
            assert_ne!(error.kind(), ErrorKind::WouldBlock, "the connection is still open");
        }
        Ok(length) => assert_eq!(length, 0, "unexpected data"),
    }
}

#[test]
fn forward_follows_lock_holder() {
    let mut fixture = Fixture::stopped(5, SHORT_LEASE);
    let text = fs::read_to_string(&fixture.cluster.config).expect("read the configuration");
    let extra = format!("forward: {{{FORWARDED_PORT}: db:{SERVICE_PORT}, wait: 500ms}}\n");
    fs::write(&fixture.cluster.config, text + &extra).expect("write the configuration");
    start_services(&fixture.cluster);
    fixture.cluster.start_all();
    fixture.cluster.transfer_to(4);
    let mut client = connect(&fixture.cluster, 4).expect("connect");
    write(&mut client).expect_err("no machine holds the lock");

    let first = fixture.start(0, &["lock", "db"], "sleep 600");
    let mut clients = [0, 1, 2, 3].map(|node| connect_to_holder(&fixture.cluster, node, 0));
    // Connections survive the loss of the leader.
    fixture.cluster.kill(4);
    fixture.cluster.wait_agreed(&[0, 1, 2, 3]);
    for client in &mut clients {
        assert_eq!(write(client).expect("the connection is intact"), 0);
    }
    fixture.cluster.start(4);
    // The holder exits.
    let second = fixture.start(1, &["lock", "--ttl", "4", "db"], "sleep 600");
    signal(&first, Signal::TERM);
    clients.into_iter().for_each(assert_closed);
    let others = [0, 1, 2, 3, 4].map(|node| connect_to_holder(&fixture.cluster, node, 1));
    // The holder's machine is lost, so it cannot close any connection itself.
    let third = fixture.start(2, &["lock", "db"], "sleep 600");
    signal(&second, Signal::STOP);
    fixture.cluster.signal(1, Signal::STOP);
    for (node, client) in ALL_FIVE.into_iter().zip(others) {
        if node != 1 {
            assert_closed(client);
            connect_to_holder(&fixture.cluster, node, 2);
        }
    }
    assert_eq!(finish(first).0, Some(143));
    signal(&second, Signal::KILL);
    assert_eq!(finish(second).0, None);
    signal(&third, Signal::TERM);
    assert_eq!(finish(third).0, Some(143));
    fixture.check();
}

/// A short job that records a violation if another holder wrote a token in the meantime.
const WRITER_JOB: &str =
    "sleep 0.2; [ $(tail -n1 tokens) = $RINGRIFT_TOKEN ] || echo $RINGRIFT_TOKEN overtaken >>wrong";

/// Injects random faults.
struct Faults {
    rng: Rng,
    started_at: Instant,
    /// The frozen processes, each with the time to resume it.
    frozen: Vec<(Instant, Pid)>,
    /// Operator commands, which can take long while there is no leader.
    commands: Vec<Child>,
    /// The faults injected so far, with their times.
    history: Vec<(Duration, String)>,
}

impl Faults {
    fn new(seed: u64) -> Self {
        let (rng, started_at) = (Rng::new(seed), Instant::now());
        Self { rng, started_at, frozen: Vec::new(), commands: Vec::new(), history: Vec::new() }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> Option<T> {
        let index = self.rng.below(choices.len().max(1) as u64);
        choices.get(usize::try_from(index).expect("the index should fit in usize")).copied()
    }

    fn freeze(&mut self, pid: Pid) {
        // The process may have exited by now.
        let _may_be_gone = kill_process(pid, Signal::STOP);
        let length = Duration::from_millis(self.rng.below(8_000));
        self.frozen.push((Instant::now() + length, pid));
    }

    /// Resumes the processes that are due, and reaps finished commands.
    fn thaw(&mut self, now: Instant) {
        self.frozen.retain(|(until, pid)| {
            let is_over = now >= *until;
            let _may_be_gone = is_over.then(|| kill_process(*pid, Signal::CONT));
            !is_over
        });
        self.commands.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
    }

    /// Injects one fault.
    fn inject(&mut self, fixture: &mut Fixture, locks: &[&str]) {
        let node = self.pick(&ALL_FIVE).expect("there should be such a node");
        let client = self.pick(&fixture.processes(1, "lock"));
        let reaper = self.pick(&fixture.processes(0, "leader-work"));
        let description = match (self.rng.below(12), client, reaper) {
            (0..3, Some(pid), _) => {
                let _may_be_gone = kill_process(pid, Signal::KILL);
                format!("killed a client, {pid:?}")
            }
            (3..6, Some(pid), _) => {
                self.freeze(pid);
                format!("froze a client, {pid:?}")
            }
            // A frozen client would not notice that its reaper has died.
            (6, _, Some(pid)) if self.frozen.is_empty() => {
                let _may_be_gone = kill_process(pid, Signal::KILL);
                format!("killed a reaper, {pid:?}")
            }
            (7, ..) => {
                fixture.cluster.kill(node);
                fixture.cluster.start(node);
                format!("restarted {}", NAMES[node])
            }
            (8, ..) => {
                let pid = fixture.cluster.process(node).pid();
                self.freeze(pid);
                format!("froze {}", NAMES[node])
            }
            (9, ..) => {
                let (lock, to) = (
                    self.pick(locks).expect("expected a lock"),
                    self.pick(&ALL_FIVE).expect("there should be such a node"),
                );
                self.spawn_operator_command(fixture, node, &["locks", "move", lock, NAMES[to]])
            }
            _ => self.spawn_operator_command(fixture, node, &["step-down"]),
        };
        self.history.push((self.started_at.elapsed(), description));
    }

    fn spawn_operator_command(&mut self, fixture: &Fixture, node: usize, args: &[&str]) -> String {
        let mut command = fixture.cluster.cli(node, args);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        self.commands.push(command.spawn().expect("spawn the command"));
        format!("{} on {}", args.join(" "), NAMES[node])
    }
}

/// `SOAK_SECONDS` (default 8) sets the duration, and `SOAK_SEED` (default 1) selects the faults.
#[test(part = "slow")]
fn one_holder_under_random_faults() {
    let mut fixture = Fixture::started(5, SHORT_LEASE);
    let setting = |name| {
        std::env::var(name).ok().map(|text| text.parse().expect("parse the setting as an integer"))
    };
    let (seconds, seed) = (setting("SOAK_SECONDS"), setting("SOAK_SEED").unwrap_or(1));
    let locks = ["x", "y", "z"];
    let mut loops = Vec::new();
    for lock in locks {
        let dir = fixture.lock_dir(lock);
        for node in ALL_FIVE {
            // Restart in a loop, as a service manager would.
            let mut command = fixture.cluster.net(node).command("sh");
            let loop_script = "while :; do \"$0\" lock --ttl 3 $LOCK --url $AT -- sh -c \"$JOB\" 2>/dev/null; sleep 0.1; done";
            command.args(["-c", loop_script, env!("CARGO_BIN_EXE_ringrift-p2p")]).current_dir(&dir);
            command.env("LOCK", lock).env("AT", fixture.cluster.http(node).to_string());
            command.env("JOB", format!("{JOB_PROLOGUE}{WRITER_JOB}")).env("NAME", NAMES[node]);
            loops.push(command.stdin(Stdio::null()).spawn().expect("spawn the command"));
        }
    }
    let read =
        |dir: &Path, lock, file| fs::read_to_string(dir.join(lock).join(file)).unwrap_or_default();
    let check = |faults: &Faults, dir: &Path| {
        for lock in locks {
            let violations = read(dir, lock, "wrong");
            let recent_faults = &faults.history[faults.history.len().saturating_sub(20)..];
            assert_eq!(violations, "", "{lock}, with SOAK_SEED={seed}, after {recent_faults:#?}");
        }
    };
    let mut faults = Faults::new(seed);
    let end = faults.started_at + Duration::from_secs(seconds.unwrap_or(8));
    while Instant::now() < end {
        thread::sleep(Duration::from_millis(100 + faults.rng.below(900)));
        faults.thaw(Instant::now());
        faults.inject(&mut fixture, &locks);
        check(&faults, &fixture.dir);
    }
    faults.thaw(end + Duration::from_secs(3_600));
    // Every lock still makes progress.
    let count = |lock| read(&fixture.dir, lock, "ran").lines().count();
    for lock in locks {
        let before = count(lock);
        wait_for("another holder", || (count(lock) > before + 1).then_some(()));
    }
    for mut restart_loop in loops {
        restart_loop.kill().and_then(|()| restart_loop.wait()).expect("kill the loop");
    }
    check(&faults, &fixture.dir);
    if seconds.is_some() {
        println!("{} faults, holders of {locks:?}: {:?}", faults.history.len(), locks.map(count));
    }
}
