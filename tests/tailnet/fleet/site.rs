//! Machines that boot systemd and Tailscale, each with a public address and its own latency.

use core::ops::{Deref, Index, RangeInclusive};
use core::time::Duration;
use serde_json::Value;
use std::fs;
use std::sync::Arc;
use tempfile::TempDir;

use super::runs::Runs;
use support::delay::PacketDelay;
use support::harness::needs;
use support::net::Net;
use support::systemd::coordinator::running_version;
use support::systemd::machine::Machine;
use support::systemd::workstation::{CREATE_ADMIN, Workstation};
use support::tailnet::{Tailnet, binaries_dir, login_command};

const INSTALL_TAILSCALE: &str = "
rm -f /etc/resolv.conf
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
rm -rf /var/lib/tailscale
mv /tmp/dist/tailscale /tmp/dist/tailscaled /usr/local/bin
cat >/etc/systemd/system/tailscaled.service <<END
[Service]
Type=notify
Environment=TS_NO_LOGS_NO_SUPPORT=true TS_PANIC_IF_HIT_MAIN_CONTROL=1 TS_DEBUG_FIREWALL_MODE=nftables
ExecStartPre=sh -c 'mkdir -p /dev/net; test -e /dev/net/tun || mknod /dev/net/tun c 10 200'
ExecStart=tailscaled --port=41641 --statedir=/var/lib/tailscale
[Install]
WantedBy=multi-user.target
END
systemctl enable --now tailscaled
";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Voter,
    Worker,
    Monitor,
}

/// The machine at 198.18.0.`number` and 100.64.0.`number`.
pub struct Host {
    pub machine: Machine,
    pub role: Role,
    pub number: u8,
    /// The delay of every packet that it receives.
    latency: Duration,
    _delay: PacketDelay,
    pub net: Arc<Net>,
}

impl Host {
    pub fn ip(&self) -> String {
        format!("100.64.0.{}", self.number)
    }

    pub fn public_ip(&self) -> String {
        format!("198.18.0.{}", self.number)
    }

    /// Returns the injected round trip, with a margin because all machines share the CPUs.
    pub fn plausible_round_trip_ms(&self, other: &Self) -> RangeInclusive<f64> {
        let injected = (self.latency + other.latency).as_secs_f64() * 1e3;
        injected * 0.9..=injected + 30.0
    }

    pub fn write(&self, path: &str, text: &str) {
        self.run(&format!("mkdir -p $(dirname {path}); cat >{path} <<'END'\n{text}\nEND"));
    }

    /// Returns the `/status` of its node, or `Null` if that does not respond.
    pub fn status(&self) -> Value {
        let (_, output) = self.try_run("curl -s -m 2 localhost:8770/status");
        serde_json::from_str(&output).unwrap_or_default()
    }
}

impl Deref for Host {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}

/// The machines that have not been lost.
pub struct Site {
    hosts: Vec<Host>,
    pub runs: Runs,
    last_number: u8,
    binaries: TempDir,
    tailnet: Tailnet,
}

impl Site {
    pub fn new() -> Self {
        needs(&["jq", "pkill", "prometheus", "promtool", "setpriv", "systemd-analyze"]);
        let tailnet = Tailnet::new(&[]);
        let binaries = tempfile::tempdir().unwrap();
        fs::copy(env!("CARGO_BIN_EXE_ringrift-p2p"), binaries.path().join("ringrift-p2p")).unwrap();
        for program in ["tailscale", "tailscaled"] {
            fs::copy(binaries_dir().join(program), binaries.path().join(program)).unwrap();
        }
        Self { hosts: Vec::new(), runs: Runs::default(), last_number: 0, binaries, tailnet }
    }

    /// Boots a machine that is on the tailnet, and has the binary in its working directory.
    pub fn boot(&mut self, name: &'static str, role: Role, latency_ms: u64) {
        self.last_number += 1;
        let number = self.last_number;
        let net = Arc::new(self.tailnet.add_public_host(number));
        let latency = Duration::from_millis(latency_ms);
        let delay = PacketDelay::on_uplink(&net, latency);

        let machine = Machine::boot_with_disk(name, &net, self.binaries.path());
        machine.run("mv /tmp/dist/ringrift-p2p .");
        self.runs.record_on(&machine);
        machine.run(CREATE_ADMIN);
        machine.run(INSTALL_TAILSCALE);
        machine.run(&login_command());
        let host = Host { machine, role, number, latency, _delay: delay, net };
        assert_eq!(host.run("tailscale ip -4"), host.ip());
        self.hosts.push(host);
    }

    pub fn reboot(&mut self, name: &str) {
        let host = self.hosts.iter_mut().find(|host| host.name == name).expect(name);
        host.machine.power_off();
        host.machine.power_on();
    }

    pub fn set_connected(&self, name: &str, is_connected: bool) {
        self.tailnet.set_connected(self[name].number, is_connected);
    }

    /// Destroys a machine, without letting it send another packet.
    pub fn lose(&mut self, name: &str) {
        self.set_connected(name, false);
        self.hosts.retain(|host| host.name != name);
    }

    /// Like [`Self::lose`], but keeps the machine's disk, except for its Tailscale identity. The hub
    /// cannot delete a device, and either way the machine boots without a Tailscale address.
    pub fn lose_and_delete_device(&mut self, name: &str) -> Host {
        self.set_connected(name, false);
        let index = self.hosts.iter().position(|host| host.name == name).expect(name);
        let mut host = self.hosts.remove(index);
        host.run("systemctl stop tailscaled; rm -r /var/lib/tailscale");
        host.machine.power_off();
        host
    }

    /// Boots a lost machine at its old public address.
    pub fn bring_back(&self, host: &mut Host) {
        self.tailnet.set_connected(host.number, true);
        host.machine.power_on();
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.role != Role::Monitor)
    }

    /// Returns a workstation that reaches all nodes.
    pub fn workstation(&self) -> Workstation {
        Workstation::new(self.nodes().map(|node| &node.machine))
    }

    pub fn voters(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.role == Role::Voter)
    }

    /// Waits until all nodes follow one leader, and the coordinator runs only there.
    #[track_caller]
    pub fn wait_leader(&self) -> &Host {
        support::wait_for("one leader that runs the coordinator", || {
            let leader = self.coordinator()?;
            self.nodes().all(|node| node.status()["leader_id"] == leader.name).then_some(leader)
        })
    }

    /// Returns the machine that runs the coordinator, if exactly one does.
    pub fn coordinator(&self) -> Option<&Host> {
        let mut running = self.voters().filter(|voter| running_version(voter).is_some());
        match (running.next(), running.next()) {
            (Some(only), None) => Some(only),
            _ => None,
        }
    }
}

impl Index<&str> for Site {
    type Output = Host;

    fn index(&self, name: &str) -> &Host {
        self.hosts.iter().find(|host| host.name == name).expect(name)
    }
}
