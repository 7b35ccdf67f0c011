//! `examples/redis.yaml` and `redis.sh`: one of three Redis servers accepts writes, across
//! transfers, crashes, freezes and restarts.

use core::ops::Range;
use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use std::{env, fs, thread};

use support::cluster::{Cluster, Timing};
use support::harness::needs;
use support::network::Network;
use support::process::Process;
use support::watch::stale;
use support::{NAMES, WAIT_TIMEOUT, poll_until, wait_for};

const RECIPE: &str = include_str!("../../../examples/redis.yaml");

pub(super) const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/redis.sh");

pub(super) const ALL: [usize; 3] = [0, 1, 2];

/// The port that is forwarded to the leader's Redis.
pub(super) const PORT: u16 = 16_379;

/// The automatic lease, as in the recipe. It gives hooks 15 s in a planned leader change.
const TIMING: Timing = Timing::AUTO;

/// A WAN-like delay, with enough jitter to reorder packets.
const DELAY: Range<Duration> = Duration::from_millis(5)..Duration::from_millis(100);

/// An upper bound on replication lag, even on a busy machine.
const MAX_LAG: Duration = Duration::from_secs(2);

/// A fault that is applied to the leader.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// A planned step-down.
    StepDown,
    /// The node and its supervisor are killed, so its Redis is not demoted.
    Kill,
    /// The whole machine pauses and later resumes.
    Freeze,
    /// The machine is partitioned. Local clients still reach it.
    Partition,
    /// Redis crashes and restarts empty.
    RedisRestart,
}

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
struct AckedWrite {
    sequence: u64,
    /// The node whose Redis acknowledged it.
    node: usize,
    sent_at: Instant,
}

/// A client that connects to Redis through the forwarded port.
struct Client {
    stream: BufReader<TcpStream>,
    node: usize,
}

impl Client {
    fn connect() -> io::Result<Self> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, PORT))?;
        stream.set_read_timeout(Some(Duration::from_secs(3)))?;
        let mut client = Self { stream: BufReader::new(stream), node: 0 };
        // The data directory identifies the server.
        client.request("config get dir")?;
        let lines = [(); 4].map(|()| client.line());
        let dir = lines.into_iter().collect::<io::Result<Vec<_>>>()?.pop().unwrap_or_default();
        let node = NAMES.iter().position(|name| dir.ends_with(name));
        client.node = node.ok_or(io::ErrorKind::InvalidData)?;
        Ok(client)
    }

    /// Sends a command and returns the first line of the reply.
    fn request(&mut self, command: &str) -> io::Result<String> {
        self.stream.get_mut().write_all(format!("{command}\n").as_bytes())?;
        self.line()
    }

    /// Reads the list `log`. Fails unless the server is the primary, because a new leader's Redis
    /// serves stale reads until it is promoted.
    fn read_log(&mut self) -> io::Result<BTreeSet<u64>> {
        // One transaction has both commands, so that the role is the one at the time of the read.
        self.stream.get_mut().write_all(b"multi\nlrange log 0 -1\nrole\nexec\n")?;
        for expected in ["+OK", "+QUEUED", "+QUEUED", "*2"] {
            self.expect_line(expected)?;
        }

        let length = self.line()?.trim_start_matches('*').parse().map_err(io::Error::other)?;
        let mut log = BTreeSet::new();
        for _ in 0_usize..length {
            let _size = self.line()?;
            log.insert(self.line()?.parse().map_err(io::Error::other)?);
        }

        for expected in ["*3", "$6", "master"] {
            self.expect_line(expected)?;
        }
        Ok(log)
    }

    fn expect_line(&mut self, expected: &str) -> io::Result<()> {
        let line = self.line()?;
        if line == expected { Ok(()) } else { Err(io::Error::other(line)) }
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.stream.read_line(&mut line)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(line.trim_end().to_owned()),
        }
    }
}

/// Three machines, each with a voter, a Redis server and writing clients.
pub(super) struct Deployment {
    pub(super) cluster: Cluster,
    servers: Vec<Process>,
    network: Network,
    acked_writes: Arc<Mutex<Vec<AckedWrite>>>,
    /// The sequence numbers of the writes known to be lost.
    lost: BTreeSet<u64>,
}

/// The lines that the recipe adds to `redis.conf`, `replicaof` first.
pub(super) fn redis_conf() -> impl Iterator<Item = &'static str> {
    RECIPE.lines().filter_map(|line| line.strip_prefix("#   "))
}

/// Returns voters on `network` that are configured with the recipe, none of them started.
pub(super) fn configured_cluster(network: &Network) -> Cluster {
    let cluster = network.cluster(TIMING);
    for node in 0..cluster.len() {
        install_script(&cluster, node, Path::new(SCRIPT));
    }

    // The script runs the binary under test, which is not installed.
    let binaries = Path::new(env!("CARGO_BIN_EXE_ringrift-p2p")).with_file_name("");
    let path = format!("PATH={}:{}", binaries.display(), env::var("PATH").unwrap());
    let launcher = format!("exec {}/redis.sh-$RINGRIFT_NODE_ID $0", cluster.dir.path().display());
    let script = format!("/usr/bin/env, {path:?}, sh, -c, {launcher:?}");
    cluster.config.append(RECIPE);
    cluster.config.replace("/usr/local/bin/redis.sh", &script);
    cluster
}

/// Sets the version of `redis.sh` that one machine runs.
pub(super) fn install_script(cluster: &Cluster, node: usize, script: &Path) {
    let link = cluster.dir.path().join(format!("redis.sh-{}", NAMES[node]));
    let _may_be_missing = fs::remove_file(&link);
    symlink(script, link).unwrap();
}

/// Starts a machine's Redis without persistence, so that after a restart it only has replicated
/// data.
fn start_server(cluster: &Cluster, node: usize, extra_options: &[&str]) -> Process {
    let dir = cluster.dir.path().join("redis").join(NAMES[node]);
    fs::create_dir_all(&dir).unwrap();
    let line = format!("--{}", redis_conf().next().unwrap());
    let mut command = cluster.net(node).command("redis-server");
    command.args(line.split(' ')).args(["--bind", "127.0.0.1", "--dir"]).arg(dir);
    command.args(["--save", "", "--repl-diskless-sync-delay", "0"]);
    // Users may have this setting, which would allow stale writes unless the recipe overrides it.
    command.args(["--min-replicas-max-lag", "0"]).args(extra_options);
    Process::start(command, cluster.dir.path(), &format!("redis-{}", NAMES[node]))
}

impl Deployment {
    /// Starts all machines. `last_node_options` holds extra options for the first run of the last
    /// machine's Redis.
    pub(super) fn start(last_node_options: &[&str]) -> Self {
        let network = Network::slow(ALL.len(), DELAY);
        let mut cluster = configured_cluster(&network);
        let servers = ALL.map(|node| {
            start_server(&cluster, node, if node == 2 { last_node_options } else { &[] })
        });
        for node in ALL {
            cluster.start_with(node, cluster.supervised_command(node));
        }
        let (servers, acked_writes, lost) = (servers.into(), Arc::default(), BTreeSet::new());
        Self { cluster, servers, network, acked_writes, lost }
    }

    /// Runs `redis-cli` on a machine and returns its output.
    pub(super) fn redis_cli(&self, node: usize, args: &[&str]) -> String {
        let output = self.cluster.net(node).command("redis-cli").args(args).output();
        String::from_utf8_lossy(&output.expect("failed to spawn").stdout).into_owned()
    }

    /// Waits until the leader's Redis is the primary and all others replicate from it. Returns the
    /// leader.
    #[track_caller]
    pub(super) fn wait_replicated(&mut self) -> usize {
        let leader = poll_until(WAIT_TIMEOUT, || {
            self.restart_exited();
            let (leader, _) = self.cluster.agreed(&ALL)?;
            let has_expected_role = |&node: &usize| {
                let reply = self.redis_cli(node, &["info", "replication"]);
                reply.contains(if node == leader { "role:master" } else { "master_link_status:up" })
            };
            ALL.iter().all(has_expected_role).then_some(leader)
        });

        let Some(leader) = leader else {
            let roles = ALL.map(|node| self.redis_cli(node, &["role"]).replace('\n', " "));
            panic!("timed out waiting for a primary and two replicas: {roles:?}");
        };
        leader
    }

    /// Waits until the cluster reports a voter as unhealthy, or as healthy.
    #[track_caller]
    fn wait_unhealthy(&self, node: usize, is_unhealthy: bool) {
        wait_for("a health check result", || {
            let status = self.cluster.try_status((node + 1) % ALL.len())?;
            let ineligible_reason = &status.0["voters"][NAMES[node]]["ineligible"];
            ((ineligible_reason == "unhealthy") == is_unhealthy).then_some(())
        });
    }

    /// Applies a fault to the leader and waits until writes resume elsewhere. Returns the number of
    /// acknowledged writes that were lost.
    #[track_caller]
    fn survive_fault(&mut self, fault: Fault) -> usize {
        let leader = self.wait_replicated();
        let fault_started_at = Instant::now();
        self.apply_fault(fault, leader);
        let fault_applied_at = Instant::now();
        let successor = wait_for("a write to another Redis", || {
            let acked_writes = self.acked_writes.lock().expect("mutex poisoned");
            let last_write = acked_writes
                .iter()
                .rfind(|write| write.sent_at > fault_applied_at && write.node != leader);
            last_write.map(|write| write.node)
        });
        let acked_writes = self.acked_writes.lock().expect("mutex poisoned").clone();
        let stored = wait_for("a read from the primary", || {
            self.cluster.net(successor).within(|| Client::connect()?.read_log()).ok()
        });
        let is_newly_lost = |write: &AckedWrite| {
            !stored.contains(&write.sequence) && self.lost.insert(write.sequence)
        };
        let lost: Vec<_> = acked_writes.into_iter().filter(is_newly_lost).collect();
        for acked in &lost {
            let is_recent = acked.node == leader && acked.sent_at + MAX_LAG > fault_started_at;
            assert!(is_recent, "{fault:?}: {} were lost, such as {acked:?}", lost.len());
        }
        self.undo_fault(fault, leader);
        lost.len()
    }

    pub(super) fn apply_fault(&mut self, fault: Fault, leader: usize) {
        match fault {
            Fault::StepDown => self.cluster.step_down(leader),
            Fault::Kill => {
                self.cluster.signal(leader, Signal::STOP);
                self.cluster.signal_node(leader, Signal::KILL);
                self.cluster.kill(leader);
            }
            Fault::Freeze => self.signal_all(leader, Signal::STOP),
            Fault::Partition => self.network.link(leader, "down"),
            Fault::RedisRestart => self.restart_server(leader),
        }
    }

    fn restart_server(&mut self, node: usize) {
        self.servers[node].kill();
        self.servers[node] = start_server(&self.cluster, node, &[]);
    }

    /// Undoes a fault on the former leader.
    pub(super) fn undo_fault(&mut self, fault: Fault, node: usize) {
        match fault {
            Fault::StepDown | Fault::RedisRestart => {}
            Fault::Kill => self.cluster.start_with(node, self.cluster.supervised_command(node)),
            Fault::Freeze => self.signal_all(node, Signal::CONT),
            Fault::Partition => self.network.link(node, "up"),
        }
    }

    /// Restarts exited nodes, like a service manager. A node may only have exited because its
    /// supervisor killed it, which can happen on a busy machine.
    fn restart_exited(&mut self) {
        for node in ALL {
            if self.cluster.process(node).wait_timeout(Duration::ZERO).is_some() {
                let log = self.cluster.process(node).log();
                let last_run_log = log.rsplit("started node=").next().unwrap_or_default();
                assert!(last_run_log.contains("did not stop its leader work in time"), "{log}");
                self.cluster.wait_exit(node);
                self.cluster.start_with(node, self.cluster.supervised_command(node));
            }
        }
    }

    /// Sends a signal to every process on a machine, apart from the writers.
    fn signal_all(&self, node: usize, signal: Signal) {
        for pid in self.cluster.net(node).pids().into_iter().filter_map(Pid::from_raw) {
            // The process may have exited already.
            let _ = kill_process(pid, signal);
        }
    }
}

/// Writes increasing sequence numbers until `stop` is set.
fn write_until_stopped(
    next_sequence: &AtomicU64,
    stop: &AtomicBool,
    acked_writes: &Mutex<Vec<AckedWrite>>,
) {
    while !stop.load(Ordering::Relaxed) {
        let Ok(mut client) = Client::connect() else {
            thread::sleep(Duration::from_millis(20));
            continue;
        };
        while !stop.load(Ordering::Relaxed) {
            let (sequence, sent_at) =
                (next_sequence.fetch_add(1, Ordering::Relaxed), Instant::now());
            match client.request(&format!("rpush log {sequence}")) {
                Ok(reply) if reply.starts_with(':') => {
                    let acked = AckedWrite { sequence, node: client.node, sent_at };
                    acked_writes.lock().expect("mutex poisoned").push(acked);
                }
                // The server is being demoted, or has not been promoted yet.
                Ok(reply) => {
                    let refused =
                        ["-READONLY", "-NOREPLICAS"].iter().any(|error| reply.starts_with(error));
                    assert!(refused, "{reply}");
                }
                Err(_) => break,
            }
            thread::sleep(Duration::from_millis(2));
        }
    }
}

#[test]
fn redis_fails_over_with_its_data() {
    needs(&["curl", "jq", "redis-server"]);
    let mut deployment = Deployment::start(&[]);
    let watch = deployment.cluster.watch();
    let (stop, next_sequence) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let start_writer = |&node: &usize| {
        let (net, acked_writes) =
            (Arc::clone(deployment.cluster.net(node)), Arc::clone(&deployment.acked_writes));
        let (stop, next_sequence) = (Arc::clone(&stop), Arc::clone(&next_sequence));
        thread::spawn(move || {
            net.enter();
            write_until_stopped(&next_sequence, &stop, &acked_writes);
        })
    };
    let writers: Vec<_> = ALL.iter().chain(&ALL).map(start_writer).collect();
    assert_eq!(
        deployment.survive_fault(Fault::StepDown),
        0,
        "writes were lost by a planned change"
    );
    let faults = [Fault::Kill, Fault::Freeze, Fault::Partition, Fault::RedisRestart];
    let lost = faults.map(|fault| (fault, deployment.survive_fault(fault)));
    deployment.wait_replicated();
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.join().expect("a writer received an unexpected reply");
    }
    let tenures = watch.check(false);
    let acked_writes = deployment.acked_writes.lock().expect("mutex poisoned");
    println!("lost, of {} writes: {lost:?}", acked_writes.len());
    let stale = stale(&tenures, acked_writes.iter().map(|write| (write.sent_at, write.node)));
    assert!(stale.is_empty(), "{} went to a stale leader: {stale:?}", stale.len());
}

#[test]
fn unsynced_replica_is_unhealthy() {
    needs(&["curl", "jq", "redis-server"]);
    let mut deployment = Deployment::start(&["--masterauth", "wrong"]);
    // The leader's data is complete by definition, and any voter may win the first election.
    if deployment.cluster.wait_agreed(&ALL).0 == 2 {
        deployment.cluster.transfer_to(0);
    }
    deployment.wait_unhealthy(2, true);
    deployment.redis_cli(2, &["config", "set", "masterauth", ""]);
    deployment.wait_unhealthy(2, false);
    deployment.wait_replicated();
}

/// A call to the leader's Redis takes three round trips, so two calls outlast a health check.
#[test]
fn distant_replica_reattaches_after_a_restart() {
    needs(&["curl", "jq", "redis-server"]);
    let mut deployment = Deployment::start(&[]);
    let leader = deployment.wait_replicated();
    let replica = (leader + 1) % ALL.len();

    let one_way = Duration::from_millis(200);
    deployment.network.set_delay(one_way..one_way);
    deployment.restart_server(replica);
    deployment.wait_replicated();
}
