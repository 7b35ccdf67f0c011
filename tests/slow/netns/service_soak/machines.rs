//! Two servers and a witness, with separate networks for gossip and for the client.
//!
//! Each server runs a web server, and a `lock` for each service.

use core::fmt::Write as _;
use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use std::{env, fs, thread};

use support::NAMES;
use support::address_log::AddressLog;
use support::cluster::{Cluster, Timing};
use support::lan::{self, Lan};
use support::network::Network;
use support::node::Node;
use support::probe::Probe;
use support::process::Process;

pub const MACHINES: usize = 3;
pub const SERVERS: [usize; 2] = [0, 1];

/// The services of the active/active pair, each of which prefers the server with the same index.
pub const PAIR: [usize; 2] = [0, 1];

/// A service with a command, because only that has a watchdog. It has no health check.
pub const WITH_COMMAND: usize = 2;

/// A service without an address, whose claim writes the name of its node to a file.
const WITH_CLAIM: usize = 3;

/// The services that have an address.
pub const SERVICES: [usize; 3] = [PAIR[0], PAIR[1], WITH_COMMAND];
const SERVICE_NAMES: [&str; 4] = ["web", "api", "worker", "cloud"];

/// `RestartSec=` of the unit that runs `lock`.
const RESTART_DELAY: Duration = Duration::from_secs(1);

pub const fn virtual_ip(service: usize) -> Ipv4Addr {
    lan::address(100 + service as u8)
}

/// How the web server of a server behaves.
#[derive(Clone, Copy)]
pub enum Health {
    Up,
    Down,
    /// Fails for `down` at the start of each `period`.
    Flapping {
        since: Instant,
        down: Duration,
        period: Duration,
    },
}

/// A `lock` process, which is restarted like a unit.
struct Candidate {
    server: usize,
    service: usize,
    process: Option<Process>,
    starts_at: Instant,
}

pub struct Machines {
    // Fields are dropped in this order, so that processes exit before their hosts are removed.
    candidates: Vec<Candidate>,
    /// The client of each service.
    pub probes: [Probe; 3],
    pub addresses: AddressLog,
    pub cluster: Cluster,
    pub lan: Lan,
    pub network: Network,
    pub health: [Health; 2],
    /// Whether each machine restarts a `lock` that has exited.
    pub restarts_locks: [bool; MACHINES],
}

impl Machines {
    pub fn boot() -> Self {
        let network = Network::new(MACHINES);
        let lan = Lan::new(SERVERS.map(|server| network.hosts()[server].as_ref()));
        let candidate = |(server, service)| {
            // The preferred candidates start first, so that each server begins with an address.
            let delay = if server == service { Duration::ZERO } else { 3 * RESTART_DELAY };
            Candidate { server, service, process: None, starts_at: Instant::now() + delay }
        };
        let cluster = network.cluster(Timing::AUTO);
        let mut machines = Self {
            candidates: SERVERS
                .map(|server| {
                    Vec::from_iter((0..SERVICE_NAMES.len()).map(|service| (server, service)))
                })
                .concat()
                .into_iter()
                .map(candidate)
                .collect(),
            probes: SERVICES.map(|service| Probe::start(&lan.client, virtual_ip(service))),
            addresses: AddressLog::start(&lan),
            cluster,
            lan,
            network,
            health: [Health::Up; 2],
            restarts_locks: [true; MACHINES],
        };
        machines.cluster.config.write(&machines.config());
        (0..MACHINES).for_each(|machine| machines.start_node(machine));
        SERVERS.into_iter().for_each(|server| machines.start_web_server(server));
        machines
    }

    fn config(&self) -> String {
        let mut text = format!(
            "cluster: test\ndata_dir: {}\nvoters: [{}]\n\
             election: {{failback: false}}\nhosts:\n",
            self.dir().join("data").display(),
            NAMES[..MACHINES].join(", "),
        );
        for (machine, name) in NAMES.iter().enumerate().take(MACHINES) {
            let priority = if SERVERS.contains(&machine) { "" } else { ", priority: never" };
            let address = self.cluster.address(machine);
            let _ = writeln!(text, "  {name}: {{address: {address}{priority}}}");
        }
        text
    }

    pub fn dir(&self) -> &Path {
        self.cluster.dir.path()
    }

    /// Returns a command that runs the binary under test on `machine`.
    pub fn command(&self, machine: usize) -> Command {
        let program = env::var_os("SOAK_PROGRAM");
        let program = program.unwrap_or_else(|| env!("CARGO_BIN_EXE_ringrift-p2p").into());
        let mut command = self.cluster.net(machine).command(program);
        command.env("RINGRIFT_CONFIG", self.cluster.config.path());
        command.env("RINGRIFT_NODE_ID", NAMES[machine]);
        command
    }

    pub fn start_node(&mut self, machine: usize) {
        let command = Node::default().without_supervisor().command(self.command(machine));
        self.cluster.start_with(machine, command);
    }

    /// Returns the file that exists while the web server of `server` fails.
    fn failure_marker(&self, server: usize) -> PathBuf {
        self.dir().join(format!("failing-{server}"))
    }

    fn start_web_server(&self, server: usize) {
        let bind = || TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80));
        let listener = self.cluster.net(server).within(bind).expect("bind the port");
        let marker = self.failure_marker(server);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let is_checked =
                    stream.local_addr().is_ok_and(|local| local.ip() != virtual_ip(WITH_COMMAND));
                let status = if is_checked && marker.exists() {
                    "503 Service Unavailable"
                } else {
                    "200 OK"
                };
                let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
                // A client whose request is lost must not hold up the health checks.
                let _may_be_gone = stream
                    .set_read_timeout(Some(Duration::from_millis(200)))
                    .and_then(|()| stream.read(&mut [0; 1024]))
                    .and_then(|_| stream.write_all(response.as_bytes()));
            }
        });
    }

    fn start_lock(&self, server: usize, service: usize) -> Process {
        let name = SERVICE_NAMES[service];
        let mut command = self.command(server);
        command.args(["lock", name]);
        if service != WITH_CLAIM {
            command.args(["--address", &virtual_ip(service).to_string()]);
        }
        if service == WITH_CLAIM {
            let claim =
                format!("echo $RINGRIFT_NODE_ID >'{}'", self.dir().join("claimed").display());
            command.args(["--health", "http://localhost/", "--claim", &claim]);
        } else if service == WITH_COMMAND {
            command.args(["--ttl", "3400ms", "--", "sleep", "infinity"]);
        } else {
            // One service is checked by a URL, and the other by a command.
            let test = format!("test ! -e '{}'", self.failure_marker(server).display());
            command.args(["--health", ["http://localhost/", &test][service]]);
            command.args(["--prefer", &format!("{},{}", NAMES[service], NAMES[1 - service])]);
        }
        Process::start(command, self.dir(), &format!("{name}-{server}"))
    }

    /// Applies [`Self::health`], and restarts each `lock` that is due.
    pub fn tick(&mut self) {
        for server in SERVERS {
            let is_failing = match self.health[server] {
                Health::Up => false,
                Health::Down => true,
                Health::Flapping { since, down, period } => {
                    since.elapsed().as_millis() % period.as_millis() < down.as_millis()
                }
            };
            let marker = self.failure_marker(server);
            if is_failing != marker.exists() {
                let changed =
                    if is_failing { fs::write(marker, "") } else { fs::remove_file(marker) };
                changed.expect("change the marker");
            }
        }
        for index in 0..self.candidates.len() {
            let Candidate { server, service, ref mut process, ref mut starts_at } =
                self.candidates[index];
            if process.take_if(|process| process.wait_timeout(Duration::ZERO).is_some()).is_some() {
                *starts_at = Instant::now() + RESTART_DELAY;
            }
            if process.is_none() && self.restarts_locks[server] && Instant::now() >= *starts_at {
                self.candidates[index].process = Some(self.start_lock(server, service));
            }
        }
    }

    /// Returns the TTL of each service, if all machines follow one leader and each service has a holder that
    /// responds or has made its claim, and a waiter.
    pub fn settled_ttls(&self) -> Option<Vec<f64>> {
        if !self.probes.iter().all(Probe::is_served) {
            return None;
        }
        let (leader, _) = self.cluster.agreed(&Vec::from_iter(0..MACHINES))?;
        let response = self.cluster.request(leader, "GET", "/locks")?;
        let table: Value = serde_json::from_str(&response.body).ok()?;
        let claimed = fs::read_to_string(self.dir().join("claimed")).ok()?;
        table["locks"].as_array()?.iter().find(|lock| {
            lock["lock"] == SERVICE_NAMES[WITH_CLAIM] && lock["holder"] == claimed.trim()
        })?;
        let ttl = |name| {
            let lock = table["locks"].as_array()?.iter().find(|lock| lock["lock"] == name)?;
            lock["waiting"].as_array()?.iter().find(|&waiter| *waiter != lock["holder"])?;
            lock["ttl_seconds"].as_f64()
        };
        SERVICE_NAMES.into_iter().map(ttl).collect()
    }

    /// Returns `Some` once the leader names a successor for every service.
    pub fn failover_ready(&self) -> Option<()> {
        let (leader, _) = self.cluster.agreed(&Vec::from_iter(0..MACHINES))?;
        let response = self.cluster.request(leader, "GET", "/locks")?;
        let table: Value = serde_json::from_str(&response.body).ok()?;
        let services = table["services"].as_array()?;
        services.iter().all(|service| service["successor"].is_string()).then_some(())
    }

    /// Returns a problem with a service that any node reports.
    pub fn service_warning(&self) -> Option<Value> {
        let statuses = (0..MACHINES).filter_map(|machine| self.cluster.try_status(machine));
        let mut problems = statuses
            .flat_map(|status| status.0["problems"].as_array().cloned().unwrap_or_default());
        problems.find(|problem| {
            problem["code"].as_str().is_some_and(|code| code.starts_with("service_"))
        })
    }

    /// Returns the `lock` processes of `machine`.
    pub fn locks(&self, machine: usize) -> Vec<Pid> {
        let candidates = self.candidates.iter().filter(|candidate| candidate.server == machine);
        candidates.filter_map(|candidate| Some(candidate.process.as_ref()?.pid())).collect()
    }

    /// Returns the live processes in the namespace of `machine`, all of which this test has
    /// started.
    pub fn processes(&self, machine: usize) -> Vec<Pid> {
        let pids = self.cluster.net(machine).pids().into_iter();
        pids.filter(|pid| pid.cast_unsigned() != std::process::id())
            .filter_map(Pid::from_raw)
            .collect()
    }

    /// Returns the processes of `machine` whose name starts with `prefix`.
    pub fn processes_named(&self, machine: usize, prefix: &str) -> Vec<Pid> {
        let name = |pid| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        self.processes(machine).into_iter().filter(|&pid| name(pid).starts_with(prefix)).collect()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        let name = format!("service-soak-{}", std::process::id());
        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        match self.cluster.save_files(&target) {
            Ok(()) => eprintln!("the logs are in {}", target.display()),
            Err(error) => eprintln!("cannot save the logs in {}: {error}", target.display()),
        }
    }
}

/// Signals processes that may have exited since they were listed.
pub fn signal_all(pids: &[Pid], signal: Signal) {
    for &pid in pids {
        let _ = kill_process(pid, signal);
    }
}
