//! A model of a cluster and its machines, which checks after every request that it still works.

use core::time::Duration;
use ringrift_client::api::summary::{Summary, WorkSetup, WorkState, WorkSummary};
use ringrift_client::api::{
    CandidateInfo, GossipKeys, KnownPeer, LockInfo, LocksResponse, Problem, ServiceInfo,
    StandbyEntry, StatusResponse, VoterEntry, VoterInfo, VotersResponse, WorkInfo,
};
use ringrift_wire::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::config::{self, Activation, Config, Probe, Scope};
use crate::exit::{Exit, Failure};
use crate::net::encryption::keyring::Keyring;
use crate::rollout::Options;
use crate::rollout::cluster::Role;
use crate::rollout::machine::{Access, Environment, Error, Request, Session};
use crate::rollout::routes::Route;
use crate::terminal::text::line;

pub const CONFIG: &str = "/etc/ringrift/distributed_hosts.yaml";
pub const KEYS: &str = "/etc/ringrift/keys";

/// A file with this text passes `check`, but the node does not start.
pub const CRASHES: &str = "# crashes";

/// A health check of this URL fails.
pub const BAD_URL: &str = "http://localhost:8080/";

/// The warning of `check` about `http.bind`, which is longer than a line.
pub const LOOPBACK_WARNING: &str =
    "the other nodes cannot connect to this one, so forwarded ports and summaries do not work";

/// How long the work may take to start, in seconds.
const ALLOWANCE: f64 = 60.0;

/// How long a restarted node takes to rejoin, and a lock to move.
const DELAY: Duration = Duration::from_millis(300);

/// Returns a key file with one key for each letter, which must be a hexadecimal digit.
pub fn key_file(letters: &str) -> String {
    letters.chars().map(|letter| letter.to_string().repeat(64) + "\n").collect()
}

pub fn ring(key_file: &str) -> Vec<String> {
    Keyring::from_bytes(Path::new(KEYS), key_file.as_bytes()).unwrap().id_strings()
}

pub fn without(nodes: &[&str]) -> Options {
    Options {
        without: nodes.iter().map(|node| node.parse().unwrap()).collect(),
        ..Options::default()
    }
}

#[derive(Clone)]
pub struct Process {
    config: Arc<Config>,
    pub gossip: GossipKeys,
    joins_at: Duration,
}

/// What is unusual about a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quirk {
    /// Its node answers over the network, but not on the machine, and is no systemd service.
    Container,
    /// The same, but the other nodes take it for dead.
    CutOffContainer,
    /// Its service is active, but answers nobody.
    Frozen,
    /// Its node was started from a shell.
    Unmanaged,
    /// Its node has the same name, but follows the leader of another cluster.
    Foreign,
    /// Another rollout has locked it.
    Locked,
    /// It keeps its lock although it is drained.
    KeepsLock,
    /// The others no longer hear it once it has restarted with a new file.
    Unheard,
    /// It fails its own health check once it has restarted with a new file.
    Unhealthy,
    /// Its work has failed once it has restarted with a new file, so it may not lead.
    WorkFails,
}

pub struct Host {
    pub role: Role,
    pub files: BTreeMap<String, String>,
    /// The paths that not every user can read.
    pub private_paths: BTreeSet<String>,
    pub process: Option<Process>,
    pub has_failed: bool,
    /// Whether its node runs with `--join`.
    pub is_joined: bool,
    pub has_sshd: bool,
    pub has_program: bool,
    pub quirk: Option<Quirk>,
    pub journal: Vec<String>,
    pub drained_at: Option<Duration>,
    pub restarts: u32,
    /// When its key file was last changed by hand. Its node notices that after five seconds.
    pub keys_changed_at: Option<Duration>,
}

/// What happens to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It has no effect, and returns an error.
    Fails,
    /// It takes effect, but that machine's connection is lost.
    Disconnects,
    /// It takes effect, and then the rollout is killed.
    Interrupts,
}

#[derive(Default)]
pub struct State {
    pub hosts: BTreeMap<&'static str, Host>,
    pub leader: Option<&'static str>,
    pub is_work_stopped: bool,
    pub work_moves: u32,
    work_started_at: Duration,
    /// How long the work takes to serve on a new leader.
    pub start_time: Duration,
    /// Whether a leader whose work fails gives way to a voter on which it does not.
    pub has_work_failover: bool,
    /// The holder of a service with a short TTL, followed by its waiters.
    pub service: Vec<&'static str>,
    /// The SSH names that lead to another machine.
    pub aliases: BTreeMap<&'static str, &'static str>,
    /// The nodes that are allowed to be cut off.
    pub expelled: Vec<&'static str>,
    pub allows_outage: bool,
    /// The voter that wins after a step-down, although it is not the highest-ranked.
    pub unexpected_successor: Option<&'static str>,
    /// A node that crashes when the leader steps down.
    pub crashes_at_step_down: Option<&'static str>,
    /// A machine whose connection is lost when a node fails to start.
    pub disconnects_at_failed_start: Option<&'static str>,
    /// A node that does not start with any file but this one.
    pub only_starts_with: Option<(&'static str, &'static str)>,
    pub answer: Option<bool>,
    pub now: Duration,
    idle_sleeps: u32,
    pub requests: usize,
    /// The numbers of the requests that have changed a machine.
    pub changes: Vec<usize>,
    pub fault: Option<(usize, Fault)>,
    disconnected: Vec<&'static str>,
    pub logins: Vec<String>,
    pub read_paths: Vec<String>,
    /// Each configuration file that a rollout has installed, with its machine.
    pub installs: Vec<(&'static str, String)>,
    pub output: String,
    /// The length of `output` at the last request. What follows it is a summary.
    pub summary_start: usize,
}

#[derive(Clone)]
pub struct Model(Arc<Mutex<State>>);

impl Model {
    /// Starts the voters `a`, `b` and `c`, of which `a` leads and runs the rollouts.
    pub fn new(config: &str) -> Self {
        let state = State { leader: Some("a"), now: Duration::from_secs(100), ..State::default() };
        let model = Self(Arc::new(Mutex::new(state)));
        for name in ["a", "b", "c"] {
            model.add(name, Role::Voter, config);
        }
        model
    }

    pub fn add(&self, name: &'static str, role: Role, config: &str) {
        let files = [(CONFIG.to_owned(), config.to_owned()), (KEYS.to_owned(), key_file("a"))];
        let mut host = Host {
            role,
            files: files.into(),
            private_paths: BTreeSet::new(),
            process: None,
            has_failed: false,
            is_joined: false,
            has_sshd: true,
            has_program: true,
            quirk: None,
            journal: Vec::new(),
            drained_at: None,
            restarts: 0,
            keys_changed_at: None,
        };
        host.start(Duration::ZERO);
        self.state().hosts.insert(name, host);
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub fn edit<T>(&self, name: &str, edit: impl FnOnce(&mut Host) -> T) -> T {
        edit(self.state().hosts.get_mut(name).unwrap())
    }

    pub fn write(&self, name: &str, path: &str, contents: &str) {
        self.edit(name, |host| host.files.insert(path.to_owned(), contents.to_owned()));
    }

    /// Runs a rollout, and checks that status 75 or 64 follows no change.
    pub fn run(&self, rollout: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
        let changes = self.state().changes.len();
        let result = rollout();

        let mut state = self.state();
        if result.as_ref().is_err_and(|failure| failure.exit != Exit::Unavailable) {
            assert_eq!(state.changes.len(), changes, "{result:?}");
        }
        state.fault = None;
        state.idle_sleeps = 0;
        state.disconnected.clear();
        state.now += DELAY;
        result
    }
}

impl Host {
    pub fn start(&mut self, joins_at: Duration) {
        let config = parse(&self.files[CONFIG]);
        self.has_failed = self.files[CONFIG].contains(CRASHES);
        self.process =
            (!self.has_failed).then(|| Process { config, gossip: self.read_keys(), joins_at });
    }

    fn read_keys(&self) -> GossipKeys {
        let gossip = parse(&self.files[CONFIG]).gossip.clone();
        let Some(path) = gossip.key_file else { return GossipKeys::default() };
        GossipKeys {
            plaintext: Some(gossip.plaintext.as_str().to_owned()),
            keys: ring(&self.files[path.to_str().unwrap()]),
            key_file: path.to_str().map(str::to_owned),
            ..GossipKeys::default()
        }
    }

    pub fn reload(&mut self) {
        self.process.as_mut().unwrap().gossip = self.read_keys();
    }

    /// Returns whether its node answers commands on its own machine.
    pub fn answers(&self) -> bool {
        let is_hidden =
            matches!(self.quirk, Some(Quirk::Container | Quirk::CutOffContainer | Quirk::Frozen));
        self.process.is_some() && !is_hidden
    }

    fn has_since_restart(&self, quirk: Quirk) -> bool {
        self.quirk == Some(quirk) && self.restarts == 1
    }

    /// Returns whether its node is running with the settings of this file, whatever its comments.
    pub fn has_settings_of(&self, file: &str) -> bool {
        let Some(process) = &self.process else { return false };
        let mut config =
            Config { hash: process.config.hash.clone(), ..Config::clone(&parse(file)) };
        if self.role == Role::Worker {
            config.health.clone_from(&process.config.health);
            config.voters.clone_from(&process.config.voters);
        }
        config == *process.config
    }

    /// Returns whether its node is running with this file.
    pub fn runs(&self, file: &str) -> bool {
        self.process.as_ref().unwrap().config.hash == parse(file).hash
    }
}

/// Parses a configuration only once, because every status needs it.
fn parse(file: &str) -> Arc<Config> {
    static CACHE: Mutex<BTreeMap<String, Arc<Config>>> = Mutex::new(BTreeMap::new());
    let mut cache = CACHE.lock().unwrap();
    let entry = cache.entry(file.to_owned());
    Arc::clone(entry.or_insert_with(|| Arc::new(config::parse(file).unwrap().config)))
}

fn understands(receiver: &GossipKeys, sender: &GossipKeys) -> bool {
    match sender.plaintext.as_deref() {
        None | Some("send") => receiver.plaintext.as_deref() != Some("deny"),
        Some(_) => receiver.keys.contains(&sender.keys[0]),
    }
}

fn fails_check(config: &Config) -> bool {
    config.health.as_ref().is_some_and(|check| check.probe == Probe::Http(BAD_URL.parse().unwrap()))
}

/// Returns what `check` prints.
fn check_report(file: &[u8]) -> String {
    let loaded = config::parse(str::from_utf8(file).unwrap()).unwrap();
    let mut report = line("valid", CONFIG);
    for warning in &loaded.warnings {
        report += &line("warning", &warning.to_string());
    }
    if loaded.config.http.bind.is_some() {
        report += &line("warning", LOOPBACK_WARNING);
    }
    report + &line("quorum", "2 of 3 voters")
}

fn failed(reason: &str) -> Error {
    Error::Failed(reason.to_owned())
}

impl State {
    /// Returns whether a node is running, and can talk to `a`.
    pub fn is_alive(&self, name: &str) -> bool {
        if matches!(self.hosts[name].quirk, Some(Quirk::Frozen | Quirk::CutOffContainer)) {
            return false;
        }
        let Some(process) = &self.hosts[name].process else { return false };
        let entry = self.hosts["a"].process.as_ref();
        process.joins_at <= self.now
            && entry.is_none_or(|entry| understands(&entry.gossip, &process.gossip))
    }

    fn voters(&self) -> impl Iterator<Item = &'static str> {
        self.hosts.iter().filter(|(_, host)| host.role == Role::Voter).map(|(name, _)| *name)
    }

    fn has_quorum_without(&self, lost: &str) -> bool {
        let alive = self.voters().filter(|name| *name != lost && self.is_alive(name)).count();
        alive > self.voters().count() / 2
    }

    fn successor(&self, of: &str) -> Option<&'static str> {
        self.voters().find(|name| {
            let host = &self.hosts[name];
            let may_lead = host.drained_at.is_none() && !host.has_since_restart(Quirk::WorkFails);
            *name != of && self.is_alive(name) && may_lead
        })
    }

    pub fn elect(&mut self, leader: Option<&'static str>) {
        self.work_moves += u32::from(leader.is_some());
        self.work_started_at = self.now;
        self.leader = leader;
    }

    /// Restarts the leader's work, which from now on is slow to start.
    pub fn restart_slow_work(&mut self) {
        self.start_time = Duration::from_secs(25);
        self.work_started_at = self.now;
    }

    pub fn is_work_starting(&self) -> bool {
        self.now - self.work_started_at < self.start_time
    }

    fn service_successor(&self) -> Option<usize> {
        let is_ready = |name: &&str| self.is_alive(name) && self.hosts[name].drained_at.is_none();
        Some(1 + self.service.iter().skip(1).position(is_ready)?)
    }

    /// Lets the cluster react to the last request and to the time, and checks that it works.
    pub fn advance(&mut self) {
        if !self.has_quorum_without("") {
            assert!(self.allows_outage, "the quorum is lost\n{}", self.output);
            self.leader = None;
        } else if self.leader.is_none_or(|leader| !self.is_alive(leader)) {
            self.elect(self.successor(""));
        }

        // A leader gives way if it lacks the program that half of the voters have.
        let equipped: Vec<_> = self.voters().filter(|name| self.hosts[name].has_program).collect();
        let must_give_way = match self.leader.map(|leader| self.work_state(leader)) {
            Some(WorkState::Idle) => 2 * equipped.len() >= self.voters().count(),
            Some(WorkState::Unhealthy) => self.has_work_failover,
            _ => false,
        };
        if must_give_way
            && let Some(voter) = equipped
                .into_iter()
                .find(|name| self.is_alive(name) && self.work_state(name) == WorkState::Serving)
        {
            self.elect(Some(voter));
        }

        if let Some(holder) = self.service.first()
            && self.hosts[holder].drained_at.is_some_and(|at| at + DELAY <= self.now)
            && self.hosts[holder].quirk != Some(Quirk::KeepsLock)
            && let Some(successor) = self.service_successor()
        {
            self.service.swap(0, successor);
        }

        let hosts = self.hosts.iter().filter(|(name, _)| !self.expelled.contains(name));
        let rings: Vec<_> =
            hosts.filter_map(|(_, host)| Some(&host.process.as_ref()?.gossip)).collect();
        for receiver in &rings {
            let is_connected = rings.iter().all(|sender| understands(receiver, sender));
            assert!(is_connected, "the cluster is partitioned\n{}", self.output);
        }
    }

    fn status(&self, name: &str) -> Result<StatusResponse, Error> {
        let host = &self.hosts[name];
        let process = host.process.as_ref().ok_or_else(|| failed("no node is listening"))?;
        let leader = self.leader.filter(|_| self.is_alive(name));
        // A follower fetches the summary over HTTP.
        let has_summary = leader == Some(name) || process.config.http.bind.is_none();
        let mut status = StatusResponse {
            node_id: name.to_owned(),
            is_leader: leader == Some(name),
            leader_id: leader.map(str::to_owned),
            work: Some(WorkInfo {
                command: host.has_program.then(|| "app".to_owned()),
                ..WorkInfo::default()
            }),
            gossip: process.gossip.clone(),
            summary: leader.filter(|_| has_summary).map(|leader| self.summary(leader)),
            voter_quorum_size: self.voters().count() / 2 + 1,
            drained: Some(host.drained_at.is_some()),
            pid: 7,
            ..StatusResponse::default()
        };
        let is_noticed = host.keys_changed_at.is_none_or(|at| (self.now - at).as_secs() >= 5);
        status.gossip.keys_in_file =
            if is_noticed { host.read_keys().keys } else { process.gossip.keys.clone() };
        if host.quirk == Some(Quirk::Foreign) {
            status.this.leader_term = Some(99);
        }
        status.config_version.hash.clone_from(&process.config.hash);
        status.config_version.path = (!host.is_joined).then(|| CONFIG.to_owned());

        for (&other, other_host) in &self.hosts {
            let alive = self.is_alive(other);
            if other != name {
                let peer = KnownPeer { is_alive: alive, ..KnownPeer::default() };
                status.all_peers.insert(other.to_owned(), peer);
            }
            if other_host.role == Role::Voter {
                let ineligible = if other_host.has_since_restart(Quirk::Unhealthy) {
                    Some("unhealthy".to_owned())
                } else if other_host.has_since_restart(Quirk::WorkFails) {
                    Some("work_failed".to_owned())
                } else {
                    other_host.drained_at.map(|_| "drained".to_owned())
                };
                let voter =
                    VoterInfo { alive, is_self: other == name, ineligible, ..VoterInfo::default() };
                status.voters.insert(other.to_owned(), voter);
            }
        }

        let running = process.config.with_active_keys(&process.gossip);
        if running.activation(&parse(&host.files[CONFIG]), Scope::Voter) != Activation::Nothing {
            status.problems.push(Problem { code: "file_changed".to_owned(), ..Problem::default() });
        }
        Ok(status)
    }

    /// Returns the state that the work would reach on this leader.
    pub fn work_state(&self, leader: &str) -> WorkState {
        let host = &self.hosts[leader];
        let Some(Process { config, .. }) = &host.process else { return WorkState::Other };
        if self.is_work_stopped {
            WorkState::Stopped
        } else if !host.has_program && !config.hooks.has_work() {
            WorkState::Idle
        } else if fails_check(config) {
            WorkState::Unhealthy
        } else {
            WorkState::Serving
        }
    }

    fn summary(&self, leader: &str) -> Summary {
        let age = self.now - self.work_started_at;
        let state =
            if self.is_work_starting() { WorkState::Unhealthy } else { self.work_state(leader) };
        let setup =
            |name| WorkSetup { has_exec: self.hosts[name].has_program, ..WorkSetup::default() };
        let work = WorkSummary {
            state,
            program: self.hosts[leader].has_program.then(|| "app".to_owned()),
            running_seconds: Some(age.as_secs_f64()),
            unserved_seconds: (state == WorkState::Unhealthy).then_some(age.as_secs_f64()),
            allowance_seconds: ALLOWANCE,
            voters: self.voters().map(|name| (name.to_owned(), setup(name))).collect(),
            ..WorkSummary::default()
        };
        Summary { leader_id: leader.to_owned(), work: Some(work), ..Summary::default() }
    }

    fn voter_list(&self) -> VotersResponse {
        let mut list =
            VotersResponse { leader_id: self.leader.map(str::to_owned), ..Default::default() };
        for name in self.voters() {
            let is_heard =
                self.is_alive(name) && !self.hosts[name].has_since_restart(Quirk::Unheard);
            let state = if is_heard { "alive" } else { "dead" }.to_owned();
            list.voters.push(VoterEntry {
                node_id: name.to_owned(),
                state,
                ..VoterEntry::default()
            });
            if !self.has_quorum_without(name) || self.successor(name).is_none() {
                list.indispensable.push(name.to_owned());
            }
        }
        for (name, _) in self.hosts.iter().filter(|(_, host)| host.role == Role::Standby) {
            list.standbys
                .push(StandbyEntry { node_id: (*name).to_owned(), ..StandbyEntry::default() });
        }
        list
    }

    fn locks(&self) -> LocksResponse {
        let mut locks = LocksResponse::default();
        let Some((holder, waiters)) = self.service.split_first() else { return locks };
        let successor = self.service_successor().map(|index| self.service[index].to_owned());
        locks.locks.push(LockInfo {
            lock: "web".to_owned(),
            holder: (*holder).to_owned(),
            waiting: waiters.iter().map(|&name| name.to_owned()).collect(),
            ttl_seconds: Some(3.4),
            ..LockInfo::default()
        });
        locks.services.push(ServiceInfo {
            lock: "web".to_owned(),
            health: Some("passing".to_owned()),
            candidates: Vec::from_iter(
                successor.clone().map(|node| CandidateInfo { node, ..CandidateInfo::default() }),
            ),
            successor,
            ..ServiceInfo::default()
        });
        locks
    }

    /// Answers a request, unless it changes how the machine behaves.
    fn read(&mut self, name: &str, request: Request<'_>) -> Option<Result<Vec<u8>, Error>> {
        let now = self.now;
        let host = self.hosts.get_mut(name).unwrap();
        let is_service = !matches!(
            host.quirk,
            Some(Quirk::Container | Quirk::CutOffContainer | Quirk::Unmanaged)
        );
        Some(match request {
            Request::Lock if host.quirk == Some(Quirk::Locked) => {
                Err(failed("another rollout is running there"))
            }
            Request::Lock | Request::CheckWritable(_) => Ok(Vec::new()),
            Request::Permissions(path) if host.private_paths.contains(path) => Ok("640 0:7".into()),
            Request::Permissions(_) => Ok("644 0:0".into()),
            Request::SecondsSinceChange(_) => {
                let age = host.keys_changed_at.map_or(Duration::MAX, |at| now - at);
                Ok(age.as_secs().to_string().into_bytes())
            }
            Request::Record(command) => {
                host.journal.push(command.to_owned());
                Ok(Vec::new())
            }
            Request::Service => {
                Ok(match (host.process.as_ref().filter(|_| is_service), host.has_failed) {
                    (Some(_), _) => b"MainPID=7\nActiveState=active".to_vec(),
                    (None, true) => b"MainPID=0\nActiveState=failed".to_vec(),
                    (None, false) => b"MainPID=0\nActiveState=inactive".to_vec(),
                })
            }
            Request::Read(path) => {
                self.read_paths.push(path.to_owned());
                Ok(host.files.get(path).cloned().unwrap_or_default().into())
            }
            Request::CheckConfig { contents, .. }
                if contents.ends_with(format!("# not on {name}").as_bytes()) =>
            {
                Err(failed("the node on this machine would not start"))
            }
            Request::CheckHealth { check, .. }
                if check.probe == Probe::Http(BAD_URL.parse().unwrap()) =>
            {
                Err(failed("connection refused"))
            }
            Request::CheckConfig { contents, .. } => Ok(check_report(contents).into()),
            Request::CheckHealth { .. } => Ok(Vec::new()),
            _ => return None,
        })
    }

    fn change(&mut self, name: &'static str, request: Request<'_>) -> Result<(), Error> {
        self.changes.push(self.requests);
        self.idle_sleeps = 0;
        let now = self.now;
        let can_move_service =
            self.service.first() == Some(&name) && self.service_successor().is_some();
        let successor = self.unexpected_successor.or(self.successor(name));
        let host = self.hosts.get_mut(name).unwrap();

        match request {
            Request::StepDown => {
                assert_eq!(self.leader, Some(name));
                self.elect(Some(successor.ok_or_else(|| failed("no successor is ready"))?));
                if let Some(crashed) = self.crashes_at_step_down {
                    self.hosts.get_mut(crashed).unwrap().process = None;
                }
            }
            Request::Drain => host.drained_at = Some(now),
            Request::Resume | Request::ReloadKeys if !host.answers() => {
                return Err(failed("no node is listening"));
            }
            Request::Resume => host.drained_at = None,
            Request::ReloadKeys => host.reload(),
            Request::Restart => {
                let is_harmless = !can_move_service || host.process.is_none();
                assert!(is_harmless, "{name} restarts with a lock that could have moved");
                host.restarts += 1;
                host.start(now + DELAY);
                if let Some((node, file)) = self.only_starts_with
                    && node == name
                    && host.files[CONFIG] != file
                {
                    host.process = None;
                    host.has_failed = true;
                }
                if host.has_failed {
                    self.disconnected.extend(self.disconnects_at_failed_start);
                    return Err(failed("the service has failed"));
                }
            }
            Request::Write { path, contents, access } => {
                let is_private = match access {
                    Access::Like(model) => host.private_paths.contains(model),
                    Access::Saved(permissions) => !permissions.is_world_readable(),
                    Access::UserOf(_) => true,
                };
                if is_private {
                    host.private_paths.insert(path.to_owned());
                } else {
                    host.private_paths.remove(path);
                }

                let contents = String::from_utf8(contents.to_vec()).unwrap();
                if path == CONFIG {
                    self.installs.push((name, contents.clone()));
                }
                host.files.insert(path.to_owned(), contents);
            }
            Request::Remove(path) => drop(host.files.remove(path)),
            _ => unreachable!(),
        }
        Ok(())
    }
}

impl Environment for Model {
    fn connect(&self, route: &Route) -> Result<Box<dyn Session>, Error> {
        let mut state = self.state();
        let name = match route {
            Route::Local => "a",
            Route::Ssh(destination) => &destination.host,
        };
        state.logins.push(name.to_owned());

        let name = state.aliases.get(name).copied().unwrap_or(name);
        match state.hosts.get_key_value(name) {
            Some((name, host)) if host.has_sshd => Ok(Box::new(ModelSession(self.clone(), name))),
            _ => Err(Error::Disconnected("connection refused".to_owned())),
        }
    }

    fn elapsed(&self) -> Duration {
        self.state().now
    }

    fn sleep(&self, duration: Duration) {
        // Time speeds up while nothing changes, or long waits would dominate the time of the tests.
        let mut state = self.state();
        state.idle_sleeps += 1;
        let factor = 5 * state.idle_sleeps.pow(2);
        state.now += duration * factor;
        state.advance();
    }

    fn print(&self, text: &str) {
        self.state().output += &format!("{text}\n");
    }

    fn confirm(&self, _question: &str) -> Option<bool> {
        self.state().answer
    }
}

struct ModelSession(Model, &'static str);

impl Session for ModelSession {
    fn send(&self, request: Request<'_>) -> Result<Vec<u8>, Error> {
        self.with_faults(|state| {
            if let Some(result) = state.read(self.1, request) {
                return result;
            }
            let result = state.change(self.1, request);
            state.advance();
            result.map(|()| Vec::new())
        })
    }

    fn status(&self, node: Option<NodeId>) -> Result<StatusResponse, Error> {
        self.with_faults(|state| match node {
            None if state.hosts[self.1].answers() => state.status(self.1),
            Some(node) if state.hosts[node.as_str()].quirk != Some(Quirk::Frozen) => {
                state.status(node.as_str())
            }
            _ => Err(failed("no node is listening")),
        })
    }

    fn voters(&self) -> Result<VotersResponse, Error> {
        self.with_faults(|state| Ok(state.voter_list()))
    }

    fn locks(&self) -> Result<LocksResponse, Error> {
        self.with_faults(|state| match state.leader {
            Some(_) => Ok(state.locks()),
            None => Err(failed("there is no leader")),
        })
    }
}

impl ModelSession {
    fn with_faults<T>(
        &self,
        request: impl FnOnce(&mut State) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let Self(model, name) = self;
        let mut state = model.state();
        let disconnection = Error::Disconnected("broken pipe".to_owned());
        if state.disconnected.contains(name) {
            return Err(disconnection);
        }

        state.requests += 1;
        state.summary_start = state.output.len();
        let fault =
            state.fault.filter(|(number, _)| *number == state.requests).map(|(_, fault)| fault);
        if fault == Some(Fault::Fails) {
            return Err(failed("injected failure"));
        }
        let result = request(&mut state);

        match fault {
            Some(Fault::Disconnects) => state.disconnected.push(name),
            Some(Fault::Interrupts) => state.disconnected = state.hosts.keys().copied().collect(),
            Some(Fault::Fails) | None => return result,
        }
        Err(disconnection)
    }
}

/// Runs `rollout` on a new model for each fault of each request, repeats it, and has `verify` judge the
/// result. An interruption is tried after each change, because a read leaves the same state.
pub fn fail_every_step(
    new_model: impl Fn() -> Model,
    rollout: impl Fn(&Model) -> Result<(), Failure>,
    verify: impl Fn(&State, Fault, Result<(), Failure>),
) {
    let reference = new_model();
    let _ = rollout(&reference);
    let State { requests, ref changes, .. } = *reference.state();
    assert!(changes.len() >= 10, "{changes:?}");

    for number in 1..=requests {
        let faults: &[Fault] = if changes.contains(&number) {
            &[Fault::Fails, Fault::Disconnects, Fault::Interrupts]
        } else {
            &[Fault::Fails, Fault::Disconnects]
        };
        for &fault in faults {
            println!("request {number}: {fault:?}");
            let model = new_model();
            model.state().fault = Some((number, fault));
            let mut result = rollout(&model);
            if result.is_err() {
                result = rollout(&model);
            }
            verify(&model.state(), fault, result);
        }
    }
}

#[track_caller]
pub fn assert_fails(result: Result<(), Failure>, exit: Exit, expected: &str) {
    let failure = result.unwrap_err();
    assert!(failure.exit == exit && failure.message.contains(expected), "{failure:?}");
}
