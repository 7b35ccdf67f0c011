//! Machines with a durable Redis each, which can be rebooted. Either the recipe or Redis Sentinel
//! manages them.

use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::PathBuf;

use super::redis::{ALL, SCRIPT, configured_cluster, redis_conf};
use support::cluster::Cluster;
use support::harness::needs;
use support::network::Network;
use support::process::Process;
use support::{NAMES, WAIT_TIMEOUT, poll_until, wait_for};

pub(super) const SENTINEL_PORT: u16 = 26_379;

/// The software that chooses the primary.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Manager {
    Recipe,
    Sentinel,
}

/// How a machine goes down.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Shutdown {
    /// Every service gets SIGTERM at once.
    Orderly,
    /// The link goes down and every process is killed.
    PowerCut,
}

/// The machines of one test, and their network.
pub(super) struct Machines {
    pub(super) cluster: Cluster,
    manager: Manager,
    /// The Redis server of each machine, and its Sentinel.
    servers: Vec<Vec<Process>>,
    network: Network,
}

impl Machines {
    /// Configures three machines without booting them.
    pub(super) fn new(manager: Manager) -> Self {
        Self::with_count(manager, ALL.len())
    }

    pub(super) fn with_count(manager: Manager, count: usize) -> Self {
        needs(&["curl", "jq", "redis-server"]);
        // The delay varies, so that the replicas are rarely at the same offset.
        let network = Network::slow(count, Duration::from_millis(1)..Duration::from_millis(20));
        let cluster = configured_cluster(&network);
        cluster.encrypt();
        let servers = (0..count).map(|_| Vec::new()).collect();
        let machines = Self { cluster, manager, servers, network };
        for node in 0..count {
            machines.configure(node);
        }
        machines
    }

    fn dir(&self, node: usize) -> PathBuf {
        self.cluster.dir.path().join("redis").join(NAMES[node])
    }

    fn configure(&self, node: usize) {
        let (dir, first_address) = (self.dir(node), self.cluster.address(0));
        fs::create_dir_all(&dir).unwrap();
        let mut lines = vec![format!("dir {}", dir.display()), "repl-diskless-sync-delay 0".into()];
        match self.manager {
            Manager::Recipe => {
                lines.push("bind 127.0.0.1".into());
                lines.extend(redis_conf().map(str::to_owned));
            }
            Manager::Sentinel => {
                lines.push("protected-mode no".into());
                lines.extend(redis_conf().skip(1).map(str::to_owned));
                lines.extend((node != 0).then(|| format!("replicaof {first_address} 6379")));
                // Detect failures in about the recipe's lease, instead of Sentinel's default of 30
                // s.
                let sentinel = format!(
                    "port {SENTINEL_PORT}\nprotected-mode no\ndir {}\nsentinel monitor main {first_address} 6379 2\n\
                     sentinel down-after-milliseconds main 4000\nsentinel failover-timeout main 10000\n",
                    dir.display()
                );
                fs::write(dir.join("sentinel.conf"), sentinel).unwrap();
            }
        }
        fs::write(dir.join("redis.conf"), lines.join("\n") + "\n").unwrap();
    }

    fn start_server(&mut self, node: usize, name: &str, options: &[&str]) {
        let mut command = self.cluster.net(node).command("redis-server");
        command.arg(self.dir(node).join(format!("{name}.conf"))).args(options);
        let name = format!("{name}-{}", NAMES[node]);
        self.servers[node].push(Process::start(command, self.cluster.dir.path(), &name));
    }

    pub(super) fn start_redis(&mut self, node: usize) {
        self.start_server(node, "redis", &[]);
    }

    pub(super) fn kill_redis(&mut self, node: usize) {
        self.servers[node].clear();
    }

    pub(super) fn freeze_redis(&self, node: usize) {
        self.servers[node].iter().for_each(|server| server.signal(Signal::STOP));
    }

    pub(super) fn unplug(&self, node: usize) {
        self.network.link(node, "down");
    }

    pub(super) fn plug_in(&self, node: usize) {
        self.network.link(node, "up");
    }

    pub(super) fn boot(&mut self, node: usize) {
        self.network.link(node, "up");
        self.start_redis(node);
        match self.manager {
            Manager::Recipe => self.cluster.start_with(node, self.cluster.supervised_command(node)),
            Manager::Sentinel => self.start_server(node, "sentinel", &["--sentinel"]),
        }
    }

    /// Takes these machines down at the same moment.
    pub(super) fn shut_down(&mut self, nodes: &[usize], shutdown: Shutdown) {
        let has_node = self.manager == Manager::Recipe;
        if shutdown == Shutdown::Orderly {
            for &node in nodes {
                self.servers[node].iter().for_each(|server| server.signal(Signal::TERM));
                if has_node {
                    self.cluster.signal(node, Signal::TERM);
                }
            }
            for &node in nodes {
                // Redis refuses to exit while it writes its first append-only file.
                for server in &mut self.servers[node] {
                    server.wait_timeout(Duration::from_secs(15));
                }
                if has_node {
                    self.cluster.process(node).wait();
                }
            }
        }
        nodes.iter().for_each(|&node| self.signal_all(node, Signal::STOP));
        for &node in nodes {
            self.network.link(node, "down");
            self.signal_all(node, Signal::KILL);
            self.servers[node].clear();
            if has_node {
                self.cluster.kill(node);
                self.cluster.forget_promises(node);
            }
            wait_for("a machine without processes", || {
                self.signal_all(node, Signal::KILL);
                self.cluster.net(node).pids().is_empty().then_some(())
            });
        }
    }

    pub(super) fn signal_all(&self, node: usize, signal: Signal) {
        for pid in self.cluster.net(node).pids().into_iter().filter_map(Pid::from_raw) {
            let _already_exited = kill_process(pid, signal);
        }
    }

    /// Leaves a machine with an append-only file that holds the result of these commands.
    pub(super) fn restore(&mut self, node: usize, commands: &[&[&str]]) {
        self.start_redis(node);
        wait_for("Redis", || {
            (self.redis_cli(node, &["replicaof", "no", "one"]) == "OK").then_some(())
        });
        for command in commands {
            let reply = self.redis_cli(node, command);
            assert!(!reply.starts_with("ERR"), "{command:?}: {reply}");
        }
        self.kill_redis(node);
    }

    /// Waits until a node's status gives this reason for not promoting its Redis, and checks that
    /// none is promoted.
    #[track_caller]
    pub(super) fn wait_read_only(&self, reason: &str) {
        let running = self.cluster.running();
        self.wait_problem(reason);
        assert!(running.iter().all(|&node| !self.redis_cli(node, &["role"]).starts_with("master")));
    }

    /// Waits until a node's status lists a problem that contains `text`.
    #[track_caller]
    pub(super) fn wait_problem(&self, text: &str) {
        let mut latest = Vec::new();
        let found = poll_until(WAIT_TIMEOUT, || {
            let nodes = self.cluster.running().into_iter();
            let statuses = nodes.filter_map(|node| self.cluster.try_status(node));
            latest = statuses.map(|status| status.0["problems"].to_string()).collect();
            latest.iter().any(|problems| problems.contains(text)).then_some(())
        });
        assert!(found.is_some(), "timed out waiting for {text:?} in {}", latest.join("\n"));
    }

    /// Starts `redis.sh force` on a machine.
    pub(super) fn start_force(&self, node: usize) -> Process {
        let mut force = self.cluster.net(node).command(SCRIPT);
        force.arg("force");
        Process::start(force, self.cluster.dir.path(), "force")
    }

    /// Runs `redis.sh force` to completion.
    #[track_caller]
    pub(super) fn force_promotion(&self, node: usize) {
        assert!(self.start_force(node).wait().success());
    }

    /// Runs `redis-cli` on a machine.
    pub(super) fn redis_cli(&self, node: usize, arguments: &[&str]) -> String {
        let output = self.cluster.net(node).command("redis-cli").args(arguments).output();
        String::from_utf8_lossy(&output.expect("failed to spawn").stdout).trim().to_owned()
    }

    /// Returns the primary among `nodes`, if all the others replicate from it.
    pub(super) fn primary(&self, nodes: &[usize]) -> Option<usize> {
        nodes.iter().copied().find(|&node| {
            let info = self.redis_cli(node, &["info", "replication"]);
            info.contains("role:master") && info.matches("state=online").count() == nodes.len() - 1
        })
    }
}
