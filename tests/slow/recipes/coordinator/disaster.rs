//! The test bed for `docs/recovery.md`: three voters with the fleet guide's firewall and coordinator,
//! and the worker `d`. Every new machine has a new address.

use core::net::Ipv4Addr;
use core::time::Duration;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::thread;

use super::{CONFIG, SETUP, Site};
use support::documents::Markdown;
use support::harness::needs;
use support::systemd::coordinator::{self, SETUP_ARGUMENTS, running_version};
use support::systemd::machine::Machine;
use support::systemd::workstation::{CREATE_ADMIN, Workstation};
use support::wait_for;

pub const VOTERS: usize = 3;

/// The addresses in the guide's firewall rules.
const GUIDE_ADDRESSES: &str = "203.0.113.1, 203.0.113.2, 203.0.113.3, 203.0.113.4, 203.0.113.5";

const OWN_FILE: &str = "voters: [a, b, c]
hosts:
gossip.key_file: /etc/ringrift/keys
election.failback: false
http.admin_group: ringrift-admin";

/// How the cluster is installed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Setup,
    OwnFile,
}

/// Returns the manual's commands that contain `text`, to be run in a directory that has the binary.
pub fn documented(text: &str) -> String {
    let commands = Markdown::read("docs/recovery.md").block_with("sh", text);
    format!("cd /root; ln -sf /tmp/dist/ringrift-p2p; {}", commands.trim_end())
}

pub fn address(machine: &Machine) -> String {
    machine.run("hostname -I | cut -d' ' -f1")
}

/// Asserts that a command has told the operator what to do about the old machines.
#[track_caller]
pub fn assert_warns_of_lost_voters(output: &str) {
    assert!(output.replace('\n', " ").contains("the lost voters. If they boot"), "{output}");
}

impl Site {
    pub fn with_fleet(kind: Kind) -> Self {
        needs(&["nft"]);
        let mut site = Self::boot(4);
        site.bridge.add_address(Ipv4Addr::new(10, 99, 0, 254));
        site.voters().iter().for_each(coordinator::install);
        site.set_up_firewalls();

        match kind {
            Kind::Setup => {
                site.machines[0].run(&format!("{SETUP} --new-cluster {SETUP_ARGUMENTS}"));
                let token = site.machines[0].run("ringrift-p2p invite --quiet");
                for machine in &site.voters()[1..] {
                    machine.run(&format!("{SETUP} --join {token} {SETUP_ARGUMENTS}"));
                }
                site.machines[VOTERS].run(&format!("{SETUP} --join {token} --non-voting"));
            }
            Kind::OwnFile => {
                let key = site.machines[0].run("/tmp/dist/ringrift-p2p keygen");
                let install = install_command(&site.list_hosts(OWN_FILE), &key);
                site.run_on_voters(&format!("{install} {SETUP_ARGUMENTS}"));
                site.machines[VOTERS].run(&format!("{install} --non-voting"));
            }
        }
        site.wait_for_all_voters();
        site
    }

    pub fn voters(&self) -> &[Machine] {
        &self.machines[..VOTERS]
    }

    /// Runs a script on all voters at once, and returns their output.
    pub fn run_on_voters(&mut self, script: &str) -> Vec<String> {
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for machine in &mut self.machines[..VOTERS] {
                threads.push(scope.spawn(move || machine.run(script)));
            }
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        })
    }

    /// Powers off the first `count` machines.
    pub fn lose(&mut self, count: usize) {
        self.machines[..count].iter().for_each(Machine::begin_power_off);
        self.machines[..count].iter_mut().for_each(Machine::wait_powered_off);
    }

    /// Boots successors for the first machines, and gives them the firewall and the coordinator.
    pub fn prepare_successors(&mut self, names: &[&'static str]) {
        for (index, name) in names.iter().enumerate() {
            let port = self.nets.len();
            let host = u8::try_from(port + 1).unwrap();
            self.nets.push(self.bridge.add_host(port, Ipv4Addr::new(10, 99, 0, host)));

            let machine = Machine::boot_with_disk(name, &self.nets[port], self.binary.path());
            machine.run(CREATE_ADMIN);
            coordinator::install(&machine);
            self.machines[index] = machine;
        }
        self.set_up_firewalls();
    }

    /// Admits only the current machines on each of them. There is no tailnet here, so the rules list
    /// the worker too.
    pub fn set_up_firewalls(&self) {
        let guide = Markdown::read("docs/fleet.md");
        let addresses: Vec<String> = self.machines.iter().map(address).collect();
        let rules = guide.block("nft").replace(GUIDE_ADDRESSES, &addresses.join(", "));
        let commands = guide.block_with("sh", "ringrift-firewall");
        self.run_everywhere(&format!("cat >/etc/ringrift.nft <<'RULES'\n{rules}RULES\n{commands}"));
    }

    /// Replaces the entries under `hosts` in `config` with the current machines.
    pub fn list_hosts(&self, config: &str) -> String {
        let mut edited = String::new();
        for line in config.lines().filter(|line| !line.starts_with("  ")) {
            edited += &format!("{line}\n");
            if line == "hosts:" {
                for machine in &self.machines {
                    edited += &format!("  {}: {{address: {}}}\n", machine.name, address(machine));
                }
            }
        }
        edited
    }

    /// Applies the first machine's configuration on all, with `rollout`.
    pub fn apply_file(&self) {
        let config = self.machines[0].run(&format!("cat {CONFIG}")) + "\n";
        Workstation::new(&self.machines).change_setting(&config);
    }

    pub fn wait_for_all_voters(&self) {
        self.machines[0].wait_until(
            "sleep 0.5; set -o pipefail; curl -s localhost:8770/voters |
             jq -e '.leader_id and ([.voters[] | select(.problem == null)] | length == 3)'",
        );
    }

    /// Asserts that no node has a problem or an open port, and that every voter can run the coordinator.
    pub fn assert_recovered(&self) {
        self.wait_for_all_voters();
        for machine in &self.machines {
            machine.wait_until(
                "sleep 0.5; ringrift-p2p status | tee /tmp/status
                 grep -q '3 of 3 reachable (quorum 2)$' /tmp/status
                 ! grep -qE '^(critical|warning)' /tmp/status",
            );
            machine.wait_until("ringrift-p2p lock -n recovered -- true");

            let port = format!("{}:8770", address(machine)).parse().unwrap();
            let connect = || TcpStream::connect_timeout(&port, Duration::from_millis(300));
            assert_eq!(self.bridge.net().within(connect).unwrap_err().kind(), ErrorKind::TimedOut);
        }

        for voter in self.voters() {
            voter.wait_until(&format!("ringrift-p2p transfer --to {}", voter.name));
            wait_for("the coordinator to serve", || running_version(voter));
        }
    }
}

/// Returns the commands that install a node with the user's own file, without the options of `setup`.
pub fn install_command(config: &str, key: &str) -> String {
    format!(
        "echo '{key}' | install -D -m 600 /dev/stdin /etc/ringrift/keys
         echo '{config}' >/root/hosts.yaml
         {SETUP} --config /root/hosts.yaml"
    )
}
