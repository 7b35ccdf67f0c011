//! Machines that share one configuration file, and keep their names, addresses and disks.

use core::net::{Ipv4Addr, SocketAddr};
use core::time::Duration;
use ringrift_p2p::internals::config;
use ringrift_proto::membership::Health;
use ringrift_proto::node::{Command, Status};
use ringrift_wire::NodeId;

use crate::configured::net::{MILLISECOND, Net, SECOND, id};

/// What the configuration file says.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub(super) voters: usize,
    /// Workers that are under `hosts`.
    pub(super) listed: usize,
    /// Workers that are not, as after `setup --join`.
    pub(super) unlisted: usize,
    pub(super) has_key: bool,
}

pub(super) struct Machine {
    pub(super) name: NodeId,
    pub(super) address: SocketAddr,
    /// The index of its latest process in the network, once it has had one.
    process: Option<usize>,
}

/// The machines are numbered: first the voters, then the listed workers, then the unlisted ones.
pub(super) struct Fleet {
    pub(super) net: Net,
    pub(super) machines: Vec<Machine>,
}

impl Fleet {
    /// Creates the machines without starting any.
    pub(super) fn new(layout: Layout, seed: u64) -> Self {
        let mut machines = Vec::new();
        let groups = [("v", layout.voters), ("l", layout.listed), ("u", layout.unlisted)];
        for (subnet, (prefix, count)) in (0..).zip(groups) {
            for host in (1..).take(count) {
                let address = SocketAddr::from((Ipv4Addr::new(10, 0, subnet, host), 8770));
                let name = id(&format!("{prefix}{host}"));
                machines.push(Machine { name, address, process: None });
            }
        }

        let mut text = String::from("voters:\n");
        for voter in &machines[..layout.voters] {
            text += &format!("  - {}\n", voter.name);
        }
        text += "hosts:\n";
        for host in &machines[..layout.voters + layout.listed] {
            text += &format!("  {}: {{address: {}}}\n", host.name, host.address.ip());
        }
        text += &format!("membership: {{open: {}}}\n", layout.unlisted > 0);
        if layout.has_key {
            text += "gossip: {key_file: /etc/ringrift/keys}\n";
        }

        let config = config::parse(&text).unwrap().config;
        Self { net: Net::new(config, seed), machines }
    }

    /// Starts every machine, and waits until the fleet is idle.
    pub(super) fn settled(layout: Layout, seed: u64) -> Self {
        let mut fleet = Self::new(layout, seed);
        fleet.start(&fleet.all());
        fleet.net.wait_for_leader();
        fleet.net.run(SECOND * 30);
        assert_eq!(fleet.first_unlisted(&fleet.all()), None);
        fleet
    }

    pub(super) fn all(&self) -> Vec<usize> {
        (0..self.machines.len()).collect()
    }

    pub(super) fn running(&self) -> Vec<usize> {
        self.all().into_iter().filter(|&machine| self.process(machine).is_some()).collect()
    }

    /// Returns the process that is running on a machine.
    pub(super) fn process(&self, machine: usize) -> Option<usize> {
        self.machines[machine].process.filter(|&process| !self.net.processes[process].stopped)
    }

    pub(super) fn status(&self, machine: usize) -> Status {
        let process = self.process(machine).expect("the machine is running");
        self.net.node(process).status(self.net.now)
    }

    /// Starts those of the machines that are not running.
    pub(super) fn start(&mut self, machines: &[usize]) {
        for &machine in machines {
            if self.process(machine).is_some() {
                continue;
            }
            let Machine { name, address, process } = self.machines[machine];
            let disk = process.map(|previous| self.net.processes[previous].disk.clone());
            self.machines[machine].process = Some(self.net.start(name.as_str(), address, disk));
        }
    }

    pub(super) fn kill(&mut self, machines: &[usize]) {
        for &machine in machines {
            if let Some(process) = self.process(machine) {
                self.net.kill(process);
            }
        }
    }

    /// Stops the machines' nodes cleanly, and waits until all have exited.
    pub(super) fn stop(&mut self, machines: &[usize]) {
        let mut stopping: Vec<usize> =
            machines.iter().filter_map(|&machine| self.process(machine)).collect();
        for &process in &stopping {
            self.net.command(process, Command::Stop);
        }

        // A leader looks for a successor first.
        while let Some(process) = stopping.pop() {
            let has_left = |net: &Net| !net.node(process).is_leaving();
            self.net.run_until(SECOND * 30, has_left).expect("a node stops when asked to");
            self.net.kill(process);
        }
    }

    /// Cuts every link between `side` and the other machines.
    pub(super) fn partition(&mut self, side: &[usize]) {
        for (other, outside) in self.machines.iter().enumerate() {
            if side.contains(&other) {
                continue;
            }
            for &machine in side {
                let inside = self.machines[machine].address;
                self.net.cut.extend([(inside, outside.address), (outside.address, inside)]);
            }
        }
    }

    /// Describes a machine of `group` that does not list another's current process as alive.
    pub(super) fn first_unlisted(&self, group: &[usize]) -> Option<String> {
        group.iter().find_map(|&viewer| self.first_unlisted_by(viewer, group))
    }

    /// Describes a machine of `group` whose current process `viewer` does not list as alive.
    pub(super) fn first_unlisted_by(&self, viewer: usize, group: &[usize]) -> Option<String> {
        let status = self.status(viewer);
        for &machine in group.iter().filter(|&&machine| machine != viewer) {
            let process = self.process(machine).expect("the machine is running");
            let process = &self.net.processes[process];
            let Some(member) = status.member(process.name) else {
                return Some(format!("{} does not know {}", status.node, process.name));
            };
            if member.health != Health::Alive {
                return Some(format!("{} lists {} as {:?}", status.node, member.id, member.health));
            }
            if member.sequence != Some(process.boot.sequence) {
                return Some(format!("{} lists an earlier process of {}", status.node, member.id));
            }
        }
        None
    }

    /// Runs until `fault` finds nothing, and returns how long that took. After `timeout`, returns
    /// what it has found.
    pub(super) fn time_until_none(
        &mut self,
        timeout: Duration,
        fault: impl Fn(&Self) -> Option<String>,
    ) -> Result<Duration, String> {
        let started_at = self.net.now;
        loop {
            let elapsed = self.net.now.since(started_at);
            match fault(self) {
                None => return Ok(elapsed),
                Some(fault) if elapsed >= timeout => {
                    return Err(format!("after {timeout:?}, {fault}"));
                }
                Some(_) => self.net.run(MILLISECOND * 50),
            }
        }
    }
}
