//! `lock`, `once` and `locks` with real nodes: one holder at a time, whoever is killed or frozen.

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

use super::ALL;
use crate::support::clients::{self, write};
use crate::support::cluster::{Cluster, Timing, on_loopback};
use crate::support::harness::needs;
use crate::support::process::program;
use crate::support::{NAMES, wait_for};

/// A lease that a busy machine does not outlast: jobs end with their locks if no voter leads for long.
const STEADY: Timing = Timing { heartbeat_ms: 100, lease_ms: 1_000 };

/// What every job does first: two at once are noted, and so is the token, as a storage would.
const JOB: &str = "exec 9>held; flock -n 9 || echo two >>wrong; \
                   [ $(tail -n1 tokens) -lt $RINGRIFT_TOKEN ] || echo $RINGRIFT_TOKEN late >>wrong; \
                   echo $RINGRIFT_TOKEN >>tokens; echo $NAME >>ran; ";

/// Five nodes with a leader, and a directory for the work.
struct Shop {
    cluster: Cluster,
    dir: PathBuf,
}

impl Shop {
    fn open() -> Self {
        let mut shop = Self::closed();
        shop.cluster.start_all();
        shop.cluster.wait_agreed(&ALL);
        shop
    }

    /// The same before any node is started.
    fn closed() -> Self {
        needs(&["flock", "sh"]);
        let cluster = on_loopback(STEADY);
        let dir = cluster.dir.path().join("work");
        let shop = Self { cluster, dir };
        shop.room("");
        shop
    }

    /// A directory for the work of one lock.
    fn room(&self, lock: &str) -> PathBuf {
        let dir = self.dir.join(lock);
        fs::create_dir_all(&dir).expect("a directory");
        fs::write(dir.join("tokens"), "0\n").expect("a file");
        dir
    }

    /// `lock` or `once`, typed beside a node, for a job that goes on like this.
    fn command(&self, node: usize, words: &[&str], job: &str) -> Command {
        let mut command = program(self.cluster.net(node));
        let at = self.cluster.http(node).to_string();
        command.args(words).args(["--url", &at, "--", "sh", "-c", &format!("{JOB}{job}")]);
        command.env("NAME", NAMES[node]).current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    fn start(&self, node: usize, words: &[&str], job: &str) -> Child {
        self.command(node, words, job).stderr(Stdio::piped()).spawn().expect("it starts")
    }

    fn run(&self, node: usize, words: &[&str], job: &str) -> Output {
        self.command(node, words, job).output().expect("it starts")
    }

    /// The processes with that word at that place of their command line.
    fn processes(&self, place: usize, word: &str) -> Vec<Pid> {
        let is_one = |pid: &i32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split(|byte| *byte == 0).nth(place) == Some(word.as_bytes())
        };
        let all = self.cluster.net(0).pids().into_iter().filter(is_one);
        all.filter_map(Pid::from_raw).collect()
    }

    /// Who has run the job, in order.
    fn ran(&self) -> Vec<String> {
        let text = fs::read_to_string(self.dir.join("ran")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    #[track_caller]
    fn wait_ran(&self, count: usize) {
        wait_for("the next holder", || (self.ran().len() >= count).then_some(()));
        self.judge();
    }

    /// There were never two at once, and the tokens have risen.
    #[track_caller]
    fn judge(&self) {
        let wrong = fs::read_to_string(self.dir.join("wrong")).unwrap_or_default();
        assert_eq!(wrong, "", "{:?}", self.ran());
    }
}

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("it runs");
}

/// What a program has said, and its exit code.
fn end(child: Child) -> (Option<i32>, String) {
    let output = child.wait_with_output().expect("it was started");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// At the hour of all jobs the machine is busy, and its node answers late: the job must not be left out.
#[test]
fn a_job_runs_although_the_node_is_busy_when_it_is_asked() {
    let mut shop = Shop::open();
    shop.cluster.signal(4, Signal::STOP);
    let mut job = shop.start(4, &["once", "--within", "1s", "nightly"], "true");
    // Longer than any other answer may take.
    thread::sleep(Duration::from_secs(3));
    let ended = job.try_wait().expect("a child can be waited for");
    shop.cluster.signal(4, Signal::CONT);
    assert!(ended.is_none(), "it gave up: {ended:?}");
    shop.wait_ran(1);
    assert!(job.wait().expect("a child can be waited for").success());
}

#[test]
fn a_lock_has_one_holder_whoever_is_killed_or_frozen() {
    let mut shop = Shop::open();
    let first = shop.start(0, &["lock", "x"], "sleep 600");
    shop.wait_ran(1);
    let busy = shop.run(1, &["lock", "-n", "x"], "");
    assert_eq!(busy.status.code(), Some(75));
    assert!(String::from_utf8_lossy(&busy.stderr).contains("holds x"), "{busy:?}");
    let table = shop.cluster.asking(2, &["locks"]).output().expect("it starts");
    let table = String::from_utf8_lossy(&table.stdout).into_owned();
    assert!(table.contains(NAMES[0]) && table.starts_with("LOCK"), "{table}");

    // `lock` is killed: so is its job, and the next one begins at once.
    let second = shop.start(1, &["lock", "--ttl", "3", "x"], "sleep 600");
    signal(&first, Signal::KILL);
    shop.wait_ran(2);
    // `lock` is frozen: its job ends with the loan.
    let third = shop.start(2, &["lock", "x"], "exec sleep 600");
    signal(&second, Signal::STOP);
    shop.wait_ran(3);
    signal(&second, Signal::CONT);
    let (code, said) = end(second);
    assert!(code == Some(75) && said.contains("the lock x was lost"), "{code:?} {said}");
    // The node of the holder is restarted, and the work goes on.
    shop.cluster.kill(2);
    shop.cluster.start(2);
    let (leader, _) = shop.cluster.wait_agreed(&ALL);
    // The only lock, as that node says: its holder, and perhaps who waits for it.
    let held = |cluster: &Cluster, node: usize, waits: &str| {
        let said = cluster.asking(node, &["locks"]).output().expect("it starts");
        let table = String::from_utf8_lossy(&said.stdout).into_owned();
        let line = table.lines().nth(1).map(str::trim_end);
        line.is_some_and(|it| it.contains(NAMES[2]) && it.ends_with(waits)).then_some(())
    };
    // A loan outlasts one loss, and not always two in a row: it has to be renewed in between.
    let mut before = f64::MAX;
    wait_for("the third holder to renew its loan", || {
        let said = shop.cluster.ask(leader, "GET", "/locks")?.body;
        let said: Value = serde_json::from_str(&said).expect("JSON");
        let left = said["locks"][0]["seconds_left"].as_f64()?;
        let is_renewed = left > core::mem::replace(&mut before, left);
        is_renewed.then_some(())
    });
    // The leader is lost, and the work goes on.
    shop.cluster.kill(leader);
    let next = (leader + 1) % 5;
    let fourth = shop.start(next, &["lock", "x"], "exit 7");
    // The next leader knows both: the third one holds it still.
    wait_for("the third holder, and one that waits", || held(&shop.cluster, next, NAMES[next]));
    assert_eq!(shop.ran().len(), 3);
    signal(&third, Signal::TERM);
    assert_eq!(end(third).0, Some(143));
    assert_eq!(end(fourth).0, Some(7));
    assert!(end(first).0.is_none());
    shop.judge();
}

#[test]
fn a_job_that_every_machine_starts_runs_once() {
    let shop = Shop::open();
    // What a job leaves behind ends with it, and is no reason to run it again.
    let jobs = [("plain", ""), ("child", "sleep 600 &"), ("daemon", "setsid sleep 600 &")];
    let start = |name, job, node| {
        let mut command = shop.command(node, &["once", "--grace", "200ms", name], job);
        command.current_dir(shop.dir.join(name)).stderr(Stdio::piped()).spawn().expect("it starts")
    };
    jobs.iter().for_each(|(name, _)| drop(shop.room(name)));
    let all: Vec<Child> =
        jobs.iter().flat_map(|(name, job)| ALL.map(|node| start(name, job, node))).collect();
    for child in all {
        assert_eq!(end(child), (Some(0), String::new()));
    }
    for (name, _) in jobs {
        let ran = fs::read_to_string(shop.dir.join(name).join("ran")).expect("it ran");
        assert_eq!(ran.lines().count(), 1, "{name}: {ran}");
    }
}

/// The command on a machine that was started earlier than the test's, so that its clock is ahead.
fn on_another_clock(command: &Command, node: usize) -> Command {
    let mut other = Command::new("unshare");
    let ahead = 20 * (node + 1);
    other.args(["--time", &format!("--boottime={ahead}"), &format!("--monotonic={ahead}")]);
    other.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => other.env(name, value),
            None => other.env_remove(name),
        };
    }
    other.current_dir(command.get_current_dir().expect("it has one"));
    other
}

#[test]
fn fifty_jobs_that_every_machine_starts_run_once_each() {
    let mut shop = Shop::closed();
    let may = Command::new("unshare").args(["--time", "true"]).status();
    let has_clocks = may.is_ok_and(|it| it.success());
    let with_clock = |command: Command, node| match has_clocks {
        true => on_another_clock(&command, node),
        false => command,
    };
    for node in ALL {
        let command = with_clock(shop.cluster.command(node), node);
        shop.cluster.start_as(node, command);
    }
    shop.cluster.wait_agreed(&ALL);
    let names: Vec<String> = (0..50).map(|it| format!("job-{it}")).collect();
    let start = |name: &str, node| {
        let mut command = shop.command(node, &["once", name], "");
        command.current_dir(shop.dir.join(name));
        let mut command = with_clock(command, node);
        command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it starts")
    };
    let ran = |name: &str| {
        let text = fs::read_to_string(shop.dir.join(name).join("ran")).unwrap_or_default();
        text.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let mut all = Vec::new();
    for (occasion, name) in names.iter().enumerate() {
        shop.room(name);
        // Another machine is first each time.
        let four = (0..4).map(|more| (occasion + more) % 5);
        all.extend(four.map(|node| (name, node, start(name, node))));
    }
    // One is so late that the job has run.
    for (occasion, name) in names.iter().enumerate() {
        wait_for("a job", || (!ran(name).is_empty()).then_some(()));
        let late = (occasion + 4) % 5;
        all.push((name, late, start(name, late)));
    }
    for (name, node, child) in all {
        assert_eq!(end(child), (Some(0), String::new()), "{name} on {}", NAMES[node]);
        assert_eq!(ran(name).len(), 1, "{name}");
    }
}

#[test]
fn a_job_whose_machine_is_lost_runs_once_more() {
    let mut shop = Shop::open();
    let job = "[ $(wc -l <ran) = 2 ] || sleep 600";
    let mut all: Vec<(usize, Child)> = ALL
        .iter()
        .map(|&node| (node, shop.start(node, &["once", "--ttl", "4", "nightly"], job)))
        .collect();
    shop.wait_ran(1);
    let runs = NAMES.iter().position(|name| *name == shop.ran()[0]).expect("a node");
    let (_, lost) = all.remove(runs);
    shop.cluster.kill(runs);
    signal(&lost, Signal::KILL);
    for (node, child) in all {
        assert_eq!(end(child), (Some(0), String::new()), "{}", NAMES[node]);
    }
    assert_eq!(shop.ran().len(), 2);
    end(lost);
    shop.judge();
}

#[test]
fn a_lock_moves_if_an_operator_wants_it_or_drains_its_machine() {
    let shop = Shop::open();
    let first = shop.start(0, &["lock", "x"], "sleep 600");
    shop.wait_ran(1);
    let second = shop.start(1, &["lock", "x"], "sleep 600");
    let third = shop.start(2, &["lock", "x", "--rank", "1"], "sleep 600");
    let table = || {
        let said = shop.cluster.asking(3, &["locks"]).output().expect("it starts");
        String::from_utf8_lossy(&said.stdout).into_owned()
    };
    let wait = format!("{}, {}", NAMES[1], NAMES[2]);
    wait_for("two that wait", || table().contains(&wait).then_some(()));
    let moves = |to| {
        let said = shop.cluster.asking(3, &["locks", "move", "x", to]).output().expect("it starts");
        String::from_utf8_lossy(&[said.stdout, said.stderr].concat()).into_owned()
    };
    assert!(moves(NAMES[4]).contains("is not waiting for x"));
    assert_eq!(moves(NAMES[2]), format!("{} holds x\n", NAMES[2]));
    let (code, said) = end(first);
    assert!(code == Some(75) && said.contains("the lock x is moving"), "{said}");
    let holds = |node| shop.cluster.ask(node, "GET", "/locks/x/leader").expect("an answer");
    assert_eq!((holds(2).status, holds(1).status), (200, 503));
    assert_eq!(holds(1).header("x-leader-id"), Some(NAMES[2]));
    let drained = shop.cluster.asking(2, &["drain"]).output().expect("it starts");
    assert!(drained.status.success(), "{drained:?}");
    assert_eq!(end(third).0, Some(75));
    shop.wait_ran(3);
    assert_eq!(shop.ran(), [0, 2, 1].map(|node| NAMES[node]));
    signal(&second, Signal::TERM);
    end(second);
    shop.judge();
}

/// The port of a service, and the one that leads there.
const SERVICE: u16 = 6_379;
const HERE: u16 = 16_379;

/// Starts a service beside every node, which answers each line with the name of that node.
fn serve(cluster: &Cluster) {
    for node in ALL {
        let at = SocketAddr::new(cluster.address(node).into(), SERVICE);
        let listener = cluster.net(node).within(|| TcpListener::bind(at)).expect("a free port");
        let answer = move |stream: TcpStream| -> std::io::Result<()> {
            for line in BufReader::new(&stream).lines() {
                line?;
                writeln!(&stream, "{}", NAMES[node])?;
            }
            Ok(())
        };
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || answer(stream));
            }
        });
    }
}

fn connect(cluster: &Cluster, node: usize) -> std::io::Result<BufReader<TcpStream>> {
    let at = SocketAddr::new(cluster.address(node).into(), HERE);
    cluster.net(node).within(|| clients::open(at, Duration::from_secs(20)))
}

/// A client on the machine of `node` that has reached the service of `holder`.
#[track_caller]
fn reach(cluster: &Cluster, node: usize, holder: usize) -> BufReader<TcpStream> {
    wait_for("a way to the holder", || {
        let mut client = connect(cluster, node).ok()?;
        (write(&mut client).ok()? == holder).then_some(client)
    })
}

/// The client sees that its connection is over, although it only waits for an answer.
#[track_caller]
fn sees_the_end(mut client: BufReader<TcpStream>) {
    match client.read_line(&mut String::new()) {
        Err(error) => assert_ne!(error.kind(), ErrorKind::WouldBlock, "it was left waiting"),
        Ok(length) => assert_eq!(length, 0, "an answer to nothing"),
    }
}

#[test]
fn a_port_leads_to_the_holder_of_a_lock_wherever_that_is() {
    let mut shop = Shop::closed();
    let text = fs::read_to_string(&shop.cluster.config).expect("the configuration");
    let more = format!("forward: {{{HERE}: db:{SERVICE}, wait: 500ms}}\n");
    fs::write(&shop.cluster.config, text + &more).expect("a file");
    serve(&shop.cluster);
    shop.cluster.start_all();
    shop.cluster.make_lead(4);
    let mut client = connect(&shop.cluster, 4).expect("a connection");
    write(&mut client).expect_err("no machine holds the lock");

    let first = shop.start(0, &["lock", "db"], "sleep 600");
    let mut clients = [0, 1, 2, 3].map(|node| reach(&shop.cluster, node, 0));
    // The leader is lost, and the work goes on.
    shop.cluster.kill(4);
    shop.cluster.wait_agreed(&[0, 1, 2, 3]);
    for client in &mut clients {
        assert_eq!(write(client).expect("the connection is whole"), 0);
    }
    shop.cluster.start(4);
    // The holder ends.
    let second = shop.start(1, &["lock", "--ttl", "4", "db"], "sleep 600");
    signal(&first, Signal::TERM);
    clients.into_iter().for_each(sees_the_end);
    let others = [0, 1, 2, 3, 4].map(|node| reach(&shop.cluster, node, 1));
    // The machine of the holder is lost: nothing on it ends a connection.
    let third = shop.start(2, &["lock", "db"], "sleep 600");
    signal(&second, Signal::STOP);
    shop.cluster.signal(1, Signal::STOP);
    for (node, client) in ALL.into_iter().zip(others) {
        if node != 1 {
            sees_the_end(client);
            reach(&shop.cluster, node, 2);
        }
    }
    assert_eq!(end(first).0, Some(143));
    signal(&second, Signal::KILL);
    assert_eq!(end(second).0, None);
    signal(&third, Signal::TERM);
    assert_eq!(end(third).0, Some(143));
    shop.judge();
}

/// Works for a moment, and finds the token of nobody else when it ends.
const WRITES: &str =
    "sleep 0.2; [ $(tail -n1 tokens) = $RINGRIFT_TOKEN ] || echo $RINGRIFT_TOKEN overtaken >>wrong";

/// What fails at random, until `SOAK_SECONDS` are over.
struct Faults {
    rng: Rng,
    began: Instant,
    /// Until when, and which process.
    frozen: Vec<(Instant, Pid)>,
    /// Commands of operators, which may take long if nobody leads.
    errands: Vec<Child>,
    /// What has failed, and when.
    done: Vec<(Duration, String)>,
}

impl Faults {
    fn new(seed: u64) -> Self {
        let (rng, began) = (Rng::new(seed), Instant::now());
        Self { rng, began, frozen: Vec::new(), errands: Vec::new(), done: Vec::new() }
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> Option<T> {
        let at = self.rng.below(all.len().max(1) as u64);
        all.get(usize::try_from(at).expect("few")).copied()
    }

    fn freeze(&mut self, pid: Pid) {
        // It may have ended meanwhile.
        let _gone = kill_process(pid, Signal::STOP);
        let length = Duration::from_millis(self.rng.below(8_000));
        self.frozen.push((Instant::now() + length, pid));
    }

    /// Lets those go on whose time has come.
    fn thaw(&mut self, now: Instant) {
        self.frozen.retain(|(until, pid)| {
            let is_over = now >= *until;
            let _gone = is_over.then(|| kill_process(*pid, Signal::CONT));
            !is_over
        });
        self.errands.retain_mut(|it| matches!(it.try_wait(), Ok(None)));
    }

    /// Does some harm.
    fn next(&mut self, shop: &mut Shop, locks: &[&str]) {
        let node = self.pick(&ALL).expect("five");
        let claimant = self.pick(&shop.processes(1, "lock"));
        let reaper = self.pick(&shop.processes(0, "leader-work"));
        let what = match (self.rng.below(12), claimant, reaper) {
            (0..3, Some(pid), _) => {
                let _gone = kill_process(pid, Signal::KILL);
                format!("killed a claimant, {pid:?}")
            }
            (3..6, Some(pid), _) => {
                self.freeze(pid);
                format!("froze a claimant, {pid:?}")
            }
            // One that is frozen does not see that its work has lost its parent.
            (6, _, Some(pid)) if self.frozen.is_empty() => {
                let _gone = kill_process(pid, Signal::KILL);
                format!("killed the parent of some work, {pid:?}")
            }
            (7, ..) => {
                shop.cluster.kill(node);
                shop.cluster.start(node);
                format!("restarted {}", NAMES[node])
            }
            (8, ..) => {
                let pid = shop.cluster.process(node).pid();
                self.freeze(pid);
                format!("froze {}", NAMES[node])
            }
            (9, ..) => {
                let (lock, to) = (self.pick(locks).expect("some"), self.pick(&ALL).expect("five"));
                self.ask(shop, node, &["locks", "move", lock, NAMES[to]])
            }
            _ => self.ask(shop, node, &["step-down"]),
        };
        self.done.push((self.began.elapsed(), what));
    }

    fn ask(&mut self, shop: &Shop, node: usize, words: &[&str]) -> String {
        let mut command = shop.cluster.asking(node, words);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        self.errands.push(command.spawn().expect("it starts"));
        format!("{} on {}", words.join(" "), NAMES[node])
    }
}

/// `SOAK_SECONDS` (8) is for how long things fail, `SOAK_SEED` (1) which.
#[test]
fn three_locks_have_one_holder_each_whatever_fails() {
    let mut shop = Shop::open();
    let setting = |name| std::env::var(name).ok().map(|it| it.parse().expect("a whole number"));
    let (seconds, seed) = (setting("SOAK_SECONDS"), setting("SOAK_SEED").unwrap_or(1));
    let locks = ["x", "y", "z"];
    let mut loops = Vec::new();
    for lock in locks {
        let dir = shop.room(lock);
        for node in ALL {
            // As a service manager starts it again.
            let mut command = shop.cluster.net(node).command("sh");
            let again = "while :; do \"$0\" lock --ttl 3 $LOCK --url $AT -- sh -c \"$JOB\" 2>/dev/null; sleep 0.1; done";
            command.args(["-c", again, env!("CARGO_BIN_EXE_ringrift-p2p")]).current_dir(&dir);
            command.env("LOCK", lock).env("AT", shop.cluster.http(node).to_string());
            command.env("JOB", format!("{JOB}{WRITES}")).env("NAME", NAMES[node]);
            loops.push(command.stdin(Stdio::null()).spawn().expect("it starts"));
        }
    }
    let read =
        |dir: &Path, lock, file| fs::read_to_string(dir.join(lock).join(file)).unwrap_or_default();
    let judge = |faults: &Faults, dir: &Path| {
        for lock in locks {
            let wrong = read(dir, lock, "wrong");
            let last = &faults.done[faults.done.len().saturating_sub(20)..];
            assert_eq!(wrong, "", "{lock}, with SOAK_SEED={seed}, after {last:#?}");
        }
    };
    let mut faults = Faults::new(seed);
    let end = faults.began + Duration::from_secs(seconds.unwrap_or(8));
    while Instant::now() < end {
        thread::sleep(Duration::from_millis(100 + faults.rng.below(900)));
        faults.thaw(Instant::now());
        faults.next(&mut shop, &locks);
        judge(&faults, &shop.dir);
    }
    faults.thaw(end + Duration::from_secs(3_600));
    // All of them are held again and again.
    let count = |lock| read(&shop.dir, lock, "ran").lines().count();
    for lock in locks {
        let before = count(lock);
        wait_for("another holder", || (count(lock) > before + 1).then_some(()));
    }
    for mut again in loops {
        again.kill().and_then(|()| again.wait()).expect("it runs for ever");
    }
    judge(&faults, &shop.dir);
    if seconds.is_some() {
        println!("{} faults, holders of {locks:?}: {:?}", faults.done.len(), locks.map(count));
    }
}
