//! Voters that list a Tailscale and a public address, and a worker that has only Tailscale.

use std::fs;

use crate::config::KEY;
use crate::node::Node;
use crate::process::Process;
use crate::tailnet::cluster::Cluster;
use crate::tailnet::{Machine, Mode, PROXY, Tailnet};
use crate::wait_for;

const KEY_FILE: &str = "/etc/ringrift/keys";

/// The timings of the shipped file. Without failback, only a fault moves leadership.
const ELECTION: &str =
    "{heartbeat_interval: 15, peer_timeout: 60, election_timeout: 30, failback: false}";

/// A running cluster with a gossip key.
pub struct Site {
    processes: Vec<Process>,
    pub workers: Vec<Machine>,
    pub voters: Cluster,
}

impl Site {
    /// Starts the first `voter_count` machines as voters, and the others as workers.
    pub fn start(mut tailnet: Tailnet, voter_count: usize, has_exec: bool) -> Self {
        tailnet.wait_direct();
        let key = format!("{KEY:02x}").repeat(32);
        for machine in &tailnet.machines {
            machine.run(&format!("echo {key} | install -D -m 600 /dev/stdin {KEY_FILE}"));
        }
        let workers = tailnet.machines.split_off(voter_count);
        tailnet.machines.iter().for_each(Machine::publish_port);

        let mut voters = Cluster::on(tailnet);
        if has_exec {
            voters = voters.with_exec();
        }
        voters.configure(
            |machine| format!("address: [{}, {}]", machine.ip(), machine.public_ip()),
            &format!("gossip: {{key_file: {KEY_FILE}}}\nelection: {ELECTION}"),
        );
        // In userspace mode, the first voter gets its UDP port only if nobody is sending to it yet.
        voters.start(0);
        voters[0].wait_until("curl -s localhost:8770/health");
        (1..voter_count).for_each(|voter| voters.start(voter));
        voters.wait_leader();

        let processes = workers.iter().map(start_worker).collect();
        let site = Self { processes, workers, voters };
        site.wait_long_lease(false);
        site
    }

    /// Waits until the leader has Tailscale's long lease, or no longer does.
    #[track_caller]
    pub fn wait_long_lease(&self, is_long: bool) {
        self.voters.wait("the lease to change", || {
            let leader = self.voters.wait_followed(false);
            let lease = self.voters[leader].status()["lease_length"].as_f64()?;
            ((lease >= 10.0) == is_long).then_some(())
        });
    }

    /// Runs a service and a program on the voter `holder`, for which the other voters wait, and
    /// another pair on the first worker.
    pub fn start_work(&mut self, holder: usize) {
        self.processes.extend(start_locks(&self.workers[0], "worker"));
        self.processes.extend(start_locks(&self.voters[holder], "voter"));
        self.voters.wait("the work to start", || {
            (self.starts("worker").len() == 2 && self.starts("voter").len() == 2).then_some(())
        });
        for (index, machine) in self.voters.tailnet.machines.iter().enumerate() {
            if index != holder {
                self.processes.extend(start_locks(machine, "voter"));
            }
        }
    }

    /// Lets a voter wait for the worker's service and program. A service with only one machine
    /// raises `service_no_failover`.
    pub fn add_waiter_for_worker(&mut self, voter: usize) {
        let machine = &self.voters[voter];
        self.processes.extend(start_locks(machine, "worker"));
    }

    /// Returns a machine's name for each start of the service or the program of `group`, which is
    /// `voter` or `worker`.
    pub fn starts(&self, group: &str) -> Vec<String> {
        let text = fs::read_to_string(self.voters.tailnet.shared(group)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Returns how often any work has started, including the leader's.
    pub fn start_count(&self) -> usize {
        self.voters.starts().len() + self.starts("voter").len() + self.starts("worker").len()
    }

    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.voters.tailnet.machines.iter().chain(&self.workers)
    }
}

/// Returns the text of the problem `path_down`, if the machine's node reports it.
pub fn path_problem(machine: &Machine) -> Option<String> {
    let status = machine.status();
    let problem =
        status["problems"].as_array()?.iter().find(|problem| problem["code"] == "path_down")?;
    problem["text"].as_str().map(str::to_owned)
}

/// Starts a worker. In userspace mode it gets the voters' file, and so knows their public addresses.
fn start_worker(machine: &Machine) -> Process {
    let node = Node::named(machine.name).address(&format!("{}:8770", machine.ip()));
    let process = machine.start_node(match machine.mode {
        Mode::Kernel => node.option("--join", "100.64.0.1").option("--key-file", KEY_FILE),
        Mode::Userspace => node.config("../hosts.yaml").option("--proxy", PROXY),
    });
    wait_for("the worker to join", || machine.status()["leader_id"].is_string().then_some(()));
    process
}

/// Starts a service and a program. Both record each start, and try again if they lose their lock.
fn start_locks(machine: &Machine, group: &str) -> [Process; 2] {
    let record = format!("hostname >>../{group}");
    let service = format!(
        "ringrift-p2p lock {group}-service --claim true --notify '[ $RINGRIFT_STATE != holding ] || {record}'"
    );
    let program =
        format!("ringrift-p2p lock {group}-program -- sh -c '{record}; exec sleep infinity'");
    [
        machine.spawn(&format!("{group}-service"), &service),
        machine.spawn(
            &format!("{group}-program"),
            &format!("sh -c \"while :; do {program}; sleep 0.5; done\""),
        ),
    ]
}
