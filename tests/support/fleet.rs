//! A cluster of rented machines. Unlike in a `Cluster`, each machine can change its address, node
//! name and binary, can have its disk copied, and keeps the configuration file that it was
//! provisioned with.

use core::time::Duration;
use serde_json::Value;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;
use tempfile::TempDir;

use crate::config::{KEY, write_key_file};
use crate::http::Client;
use crate::net::Net;
use crate::network::Network;
use crate::node::{Node, promise_file};
use crate::poll_until;
use crate::process::{Process, program};
use crate::releases::current_binary;
use crate::watch::Watch;

/// A machine and the node that runs on it.
pub struct Machine {
    net: Arc<Net>,
    /// The machine's current address.
    pub at: Ipv4Addr,
    pub name: String,
    dir: PathBuf,
    /// An additional `hosts` entry in this machine's configuration.
    extra_host: String,
    process: Option<Process>,
}

/// All machines, connected to one network.
pub struct Fleet {
    machines: Vec<Machine>,
    _network: Network,
    dir: TempDir,
    /// The original configuration, with the initial voters and their addresses.
    base_config: String,
    has_key: bool,
    /// The binary for nodes that start from now on.
    program: PathBuf,
    /// The last octet of the next address to assign.
    next_address: u8,
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.dir.disable_cleanup(true);
            eprintln!("logs and disks are kept in {}", self.dir.path().display());
        }
    }
}

/// How long the simulated operator waits for automatic recovery before intervening.
const OPERATOR_DELAY: Duration = Duration::from_secs(4);

const HTTP: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8770);

impl Fleet {
    /// Creates `machines` machines, and starts voters `a`, `b` and so on on the first `voters` of
    /// them.
    pub fn new(machines: usize, voters: usize, has_key: bool) -> Self {
        Self::of(current_binary(), machines, voters, has_key)
    }

    /// Like [`Self::new`], with another binary.
    pub fn of(program: PathBuf, machines: usize, voters: usize, has_key: bool) -> Self {
        let network = Network::new(machines);
        let dir =
            tempfile::Builder::new().prefix("ringrift-").tempdir().expect("create the directory");
        let machine = |(index, net): (u8, &Arc<Net>)| Machine {
            net: Arc::clone(net),
            at: Ipv4Addr::new(10, 77, 0, index + 1),
            name: char::from(b'a' + index).to_string(),
            dir: dir.path().join(format!("disk{index}")),
            extra_host: String::new(),
            process: None,
        };
        let machines: Vec<Machine> = (0..).zip(network.hosts()).map(machine).collect();
        let names: Vec<&str> =
            machines.iter().take(voters).map(|machine| machine.name.as_str()).collect();
        let mut base_config = format!("voters: [{}]\n", names.join(", "));
        if has_key {
            base_config += &write_key_file(dir.path(), KEY);
        }
        base_config += "hosts:\n";
        for Machine { name, at, .. } in machines.iter().take(voters) {
            base_config += &format!("  {name}: {{address: {at}}}\n");
        }
        let next_address = 100;
        let mut fleet =
            Self { machines, _network: network, dir, base_config, has_key, program, next_address };
        (0..voters).for_each(|index| fleet.start(index));
        fleet
    }

    pub fn machine(&self, index: usize) -> &Machine {
        &self.machines[index]
    }

    /// Starts watching all machines for leadership claims.
    pub fn watch(&self) -> Watch {
        Watch::start(self.machines.iter().map(|machine| (Arc::clone(&machine.net), HTTP)))
    }

    pub fn running(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|&index| self.machines[index].process.is_some()).collect()
    }

    pub fn start(&mut self, index: usize) {
        let Machine { net, name, dir, at: ip, extra_host, .. } = &self.machines[index];
        let file = self.dir.path().join(format!("{index}.yaml"));
        let entry_prefix = format!("  {name}: {{address: ");
        // A node that is not in the original configuration adds itself.
        let own_host = if self.base_config.contains(&entry_prefix) {
            String::new()
        } else {
            format!("{entry_prefix}{ip}}}\n")
        };
        fs::write(&file, self.base_config.clone() + extra_host + &own_host)
            .expect("write the configuration");
        let node = Node::named(name).config(file).data_dir(dir).without_supervisor();
        let command = node.command(net.command(&self.program));
        let process = Process::start(command, self.dir.path(), &format!("{index}-{name}"));
        self.machines[index].process = Some(process);
    }

    /// Selects the binary for nodes that start from now on.
    pub fn install(&mut self, program: PathBuf) {
        self.program = program;
    }

    /// Simulates a power loss: kills the node and removes its promise file.
    pub fn lose(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        machine.process.take().expect("the process was started").kill();
        let _may_be_gone = fs::remove_file(promise_file(&machine.name, &machine.dir));
    }

    /// Assigns a fresh address to the machine.
    pub fn readdress(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        machine.net.ip(&format!("address del {}/24 dev eth0", machine.at));
        machine.at = Ipv4Addr::new(10, 77, 0, self.next_address);
        machine.net.ip(&format!("address add {}/24 dev eth0", machine.at));
        self.next_address = if self.next_address == 250 { 100 } else { self.next_address + 1 };
    }

    /// Wipes the machine's disk and gives it a new node name.
    pub fn reprovision(&mut self, index: usize, name: String) {
        let _may_not_exist = fs::remove_dir_all(&self.machines[index].dir);
        self.machines[index].name = name;
    }

    /// Adds machine `to` to the configuration of machine `index`. Without a key, a node joins only
    /// through hosts that it lists.
    pub fn introduce(&mut self, index: usize, to: usize) {
        let Machine { name, at: ip, .. } = &self.machines[to];
        let entry_prefix = format!("  {name}: {{address: ");
        let is_new = !self.base_config.contains(&entry_prefix);
        self.machines[index].extra_host =
            if is_new { format!("{entry_prefix}{ip}}}\n") } else { String::new() };
    }

    /// Clones the vote store and node name of machine `from` onto machine `to`.
    pub fn copy(&mut self, from: usize, to: usize) {
        self.reprovision(to, self.machines[from].name.clone());
        fs::create_dir(&self.machines[to].dir).expect("create the directory");
        let owner_only = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        fs::set_permissions(&self.machines[to].dir, owner_only).expect("set permissions");
        let (from, to) =
            (self.machines[from].dir.join("votes"), self.machines[to].dir.join("votes"));
        fs::copy(from, to).expect("copy the vote store");
    }

    /// Partitions the network into these groups. An empty list heals it.
    pub fn cut(&self, groups: &[&[usize]]) {
        let group = |index: usize| groups.iter().position(|group| group.contains(&index));
        for (receiver, machine) in self.machines.iter().enumerate() {
            let mut rules = String::from(
                "add table inet cut\nadd chain inet cut input { type filter hook input priority 0; }\n\
                 flush chain inet cut input\n",
            );
            for (sender, other) in self.machines.iter().enumerate() {
                if !groups.is_empty() && group(receiver) != group(sender) {
                    rules += &format!("add rule inet cut input ip saddr {} drop\n", other.at);
                }
            }
            machine.net.nft(&rules);
        }
    }

    pub fn get(&self, index: usize, path: &str) -> Option<Value> {
        let deadline = Instant::now() + Duration::from_secs(5);
        let response = self.machines[index].net.within(|| {
            Client::connect(HTTP).ok()?.request("GET", path, || Instant::now() > deadline).ok()
        });
        serde_json::from_str(&response?.body).ok()
    }

    /// Runs a subcommand on a machine, and returns whether it succeeded.
    pub fn command(&self, index: usize, args: &[&str]) -> bool {
        let output =
            program(&self.machines[index].net).args(args).output().expect("run the command");
        let printed =
            String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        println!(
            "    {}$ ringrift-p2p {}: {}",
            self.machines[index].name,
            args.join(" "),
            printed.trim()
        );
        output.status.success()
    }

    /// Runs the `voters add` commands that this machine's status suggests for moved voters.
    pub fn follow_advice(&self, index: usize) {
        let Some(status) = self.get(index, "/status") else { return };
        let problems = status["problems"].as_array().cloned().unwrap_or_default();
        let fixes = problems.iter().filter_map(|problem| problem["fix"].as_str());
        let commands = fixes.filter_map(|fix| {
            fix.split('`').nth(1)?.trim_start_matches("sudo ").strip_prefix("ringrift-p2p ")
        });
        for command in commands.filter(|command| command.starts_with("voters add ")) {
            self.command(index, &command.split(' ').collect::<Vec<_>>());
        }
    }

    /// Returns the leader if all of `machines` agree on one.
    pub fn leader_of(&self, machines: &[usize]) -> Option<usize> {
        let leader =
            |&index: &usize| Some(self.get(index, "/status")?["leader_id"].as_str()?.to_owned());
        let leaders: Vec<String> = machines.iter().map(leader).collect::<Option<_>>()?;
        let mut candidates = machines.iter().copied().chain(self.running());
        let leader = candidates.find(|&index| self.machines[index].name == leaders[0])?;
        leaders.iter().all(|name| *name == leaders[0]).then_some(leader)
    }

    /// Waits until `machines` agree on a leader, and returns it with the time taken.
    #[track_caller]
    pub fn wait_for_leader(&self, machines: &[usize], context: &str) -> (usize, Duration) {
        let started_at = Instant::now();
        let Some(leader) = poll_until(crate::WAIT_TIMEOUT, || self.leader_of(machines)) else {
            let views = machines.iter().map(|&index| {
                format!(
                    "{index}: {:#}\n",
                    self.get(index, "/status").unwrap_or_default()["problems"]
                )
            });
            panic!("{context}: {machines:?} have no leader\n{}", views.collect::<String>());
        };
        (leader, started_at.elapsed())
    }

    /// Waits until the cluster can tolerate the loss of any machine, and returns the leader.
    /// Meanwhile it follows the advice in `status`: without a key or a leader, an operator has to
    /// supply the new address of a moved node.
    #[track_caller]
    pub fn wait_redundant(&self) -> usize {
        let mut advice_followed_at = Instant::now();
        let leader_once_redundant = poll_until(crate::WAIT_TIMEOUT, || {
            let leader = self.leader_of(&self.running());
            let voters = leader.and_then(|leader| self.get(leader, "/voters")).unwrap_or_default();
            let is_redundant = voters["survives"].as_u64() > Some(0) && voters["next"].is_null();
            if !is_redundant && advice_followed_at.elapsed() > OPERATOR_DELAY {
                // With a key, the leader recovers automatically.
                let targets = leader.map_or_else(|| self.running(), |leader| vec![leader]);
                let targets = targets.into_iter().filter(|_| leader.is_none() || !self.has_key);
                targets.for_each(|index| self.follow_advice(index));
                advice_followed_at = Instant::now();
            }
            leader.filter(|_| is_redundant)
        });
        leader_once_redundant.unwrap_or_else(|| {
            let running = self.running();
            let view = |index: &usize| {
                let [voters, members] = ["/voters", "/members"].map(|path| self.get(*index, path));
                let reachability = members.unwrap_or_default()["voter_reachability"].clone();
                format!("{index}: {}\n{reachability}\n", voters.unwrap_or_default())
            };
            panic!(
                "the cluster cannot tolerate a failure:\n{}",
                running.iter().map(view).collect::<String>()
            )
        })
    }
}
