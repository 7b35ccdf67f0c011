//! The machines of the soak: three voters and two standbys, each in its own network namespace.

use core::fmt::Write as _;
use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use support::NAMES;
use support::cluster::{Cluster, Timing};
use support::network::Network;
use support::node::Node;

pub const MACHINES: usize = 5;

/// The values of `election.lease`. The first is the initial one.
pub const LEASES: [&str; 4] = ["auto", "1s", "2s", "6s"];

pub struct Machines {
    pub cluster: Cluster,
    pub network: Network,
    pub voters: Vec<usize>,
    /// Whether each machine can start new clients.
    pub is_up: [bool; MACHINES],
    /// The lease in each machine's configuration file.
    pub leases: [&'static str; MACHINES],
}

impl Machines {
    pub fn boot() -> Self {
        let network = Network::slow(MACHINES, Duration::ZERO..Duration::ZERO);
        let mut machines = Self {
            cluster: network.cluster(Timing::AUTO),
            network,
            voters: vec![0, 1, 2],
            is_up: [true; MACHINES],
            leases: [LEASES[0]; MACHINES],
        };
        (0..MACHINES).for_each(|machine| machines.start_node(machine));
        machines
    }

    pub fn dir(&self) -> &Path {
        self.cluster.dir.path()
    }

    /// Returns a command that runs the binary under test on `machine`.
    pub fn command(&self, machine: usize) -> Command {
        let program = env::var_os("SOAK_PROGRAM");
        let program = program.unwrap_or_else(|| env!("CARGO_BIN_EXE_ringrift-p2p").into());
        let mut command = self.cluster.net(machine).command(program);
        command.current_dir(self.dir());
        command.env("RINGRIFT_CONFIG", self.dir().join(format!("{machine}.yaml")));
        command.env("RINGRIFT_NODE_ID", NAMES[machine]);
        command
    }

    pub fn start_node(&mut self, machine: usize) {
        let path = self.dir().join(format!("{machine}.yaml"));
        fs::write(path, self.config(machine)).expect("write the configuration");
        let command = Node::default().without_supervisor().command(self.command(machine));
        self.cluster.start_with(machine, command);
    }

    fn config(&self, machine: usize) -> String {
        let mut text = format!(
            "cluster: test\ndata_dir: {}\nvoters: [{}]\nelection:\n  lease: {}\nhosts:\n",
            self.dir().join("data").display(),
            NAMES[..3].join(", "),
            self.leases[machine],
        );
        for (host, name) in NAMES.iter().enumerate() {
            let _ = writeln!(text, "  {name}:\n    address: {}", self.cluster.address(host));
        }
        text
    }

    /// Returns the leader, if every machine that is up names the same one.
    ///
    /// [`Cluster::agreed`] is unsuitable here because it also compares terms, and a standby that
    /// started without a store derives its term from its clock.
    pub fn agreed_leader(&self) -> Option<usize> {
        let mut views = (0..MACHINES).filter(|&machine| self.is_up[machine]).map(|machine| {
            let status = self.cluster.try_status(machine)?;
            NAMES.iter().position(|&name| status.text("leader_id") == Some(name))
        });
        let leader = views.next()??;
        (self.is_up[leader] && views.all(|view| view == Some(leader))).then_some(leader)
    }

    /// Returns the voters according to `machine`.
    pub fn voters_seen_by(&self, machine: usize) -> Option<Vec<usize>> {
        let status = self.cluster.try_status(machine)?;
        Some((0..MACHINES).filter(|&node| status.0["voters"].get(NAMES[node]).is_some()).collect())
    }

    /// Returns the live processes in the namespace of `machine`, all of which this test has
    /// started.
    pub fn processes(&self, machine: usize) -> Vec<Pid> {
        let pids = self.cluster.net(machine).pids().into_iter();
        pids.filter(|pid| pid.cast_unsigned() != std::process::id())
            .filter_map(Pid::from_raw)
            .collect()
    }
}

/// Signals processes that may have exited since they were listed.
pub fn signal_all(pids: &[Pid], signal: Signal) {
    for &pid in pids {
        let _ = kill_process(pid, signal);
    }
}
