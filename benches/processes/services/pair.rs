//! The two servers of a trial, with nginx and every tool running on each.

use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;

use super::Tool;
use crate::keepalived::{BACKUP_PRIORITY, Keepalived, MASTER_PRIORITY};
use support::address_log::AddressLog;
use support::lab::{ALL, Lab};
use support::lan::{self, Lan};
use support::net::Net;
use support::process::Process;
use support::{probe, wait_for};

pub const SERVERS: [usize; 2] = [0, 1];
pub const WITNESS: usize = 2;

/// The names of the services. Each prefers the server with the same index.
pub const SERVICES: [&str; 2] = ["web", "api"];

const HEALTH_URL: &str = "http://localhost/";

/// Returns the address that `tool` keeps on the server `preferred` while both are healthy.
pub fn address(tool: Tool, preferred: usize) -> Ipv4Addr {
    lan::address(100 + 10 * tool as u8 + preferred as u8)
}

/// The hosts and their processes, which are killed on drop.
pub struct Pair {
    // Fields are dropped in this order, so that processes exit before their hosts are removed.
    nginx: [Option<Process>; 2],
    locks: [Vec<Process>; 2],
    keepalived: [Option<Keepalived>; 2],
    pub addresses: AddressLog,
    pub lan: Lan,
    pub lab: Lab,
}

impl Pair {
    /// Starts everything with the binary `program`, and waits until each address is on its preferred
    /// server.
    pub fn start(program: String) -> Self {
        let lab = Lab::start_with_witness(program);
        let lan = Lan::new(SERVERS.map(|server| net(&lab, server)).iter().map(AsRef::as_ref));
        let addresses = AddressLog::start(&lan);
        let (locks, keepalived) = Default::default();
        let mut pair = Self { nginx: [None, None], locks, keepalived, addresses, lan, lab };
        for server in SERVERS {
            pair.start_nginx(server);
            pair.start_keepalived(server);
        }
        pair.lab.wait_settled();

        // The preferred candidates start first. Otherwise a lock could take a minute to reach them.
        SERVERS.into_iter().for_each(|server| pair.start_lock(server, server));
        pair.wait_for_preferred(Tool::Ringrift);
        SERVERS.into_iter().for_each(|server| pair.start_lock(server, 1 - server));
        Tool::ALL.into_iter().for_each(|tool| pair.wait_for_preferred(tool));
        pair
    }

    fn start_keepalived(&mut self, server: usize) {
        let (name, config) = (format!("keepalived-{server}"), keepalived_config(server));
        self.keepalived[server] = Some(Keepalived::start(&self.lab, server, &name, &config));
    }

    /// Connects or disconnects all cables of `machine`.
    pub fn set_cables(&self, machine: usize, are_plugged: bool) {
        self.lab.bridge().set_cable(machine, are_plugged);
        if machine != WITNESS {
            self.lan.switch.set_cable(machine, are_plugged);
        }
    }

    pub fn signal_all(&self, machine: usize, signal: Signal) {
        for pid in self.processes(machine) {
            let _may_be_gone = kill_process(pid, signal);
        }
    }

    pub fn power_off(&mut self, machine: usize) {
        // Stop the processes first, so that none can react to the death of another.
        self.signal_all(machine, Signal::STOP);
        self.set_cables(machine, false);
        wait_for("the processes to die", || {
            self.signal_all(machine, Signal::KILL);
            self.processes(machine).is_empty().then_some(())
        });
        self.lab.wait_exit(machine);
        self.lab.forget_promise(machine);
        if machine != WITNESS {
            (self.nginx[machine], self.locks[machine], self.keepalived[machine]) =
                Default::default();
            for address in
                Tool::ALL.into_iter().flat_map(|tool| SERVERS.map(|server| address(tool, server)))
            {
                net(&self.lab, machine).ip(&format!("-4 address flush to {address}"));
            }
        }
    }

    pub fn power_on(&mut self, machine: usize) {
        self.set_cables(machine, true);
        self.lab.start(machine);
        if machine != WITNESS {
            self.start_nginx(machine);
            self.start_keepalived(machine);
            SERVERS.into_iter().for_each(|service| self.start_lock(machine, service));
        }
    }

    pub fn wait_for_preferred(&self, tool: Tool) {
        for server in SERVERS {
            self.wait_for_holder(address(tool, server), server);
        }
    }

    /// Waits until only `server` has `address`.
    pub fn wait_for_holder(&self, address: Ipv4Addr, server: usize) {
        let has_arrived = || (self.addresses.holders(address) == [server]).then_some(());
        wait_for(&format!("{address} to be on server {server}"), has_arrived);
    }

    fn start_lock(&mut self, server: usize, service: usize) {
        let name = SERVICES[service];
        let mut command = self.lab.command(server, &self.lab.program);
        command.args(["lock", name, "--address", &address(Tool::Ringrift, service).to_string()]);
        command.args(["--health", HEALTH_URL]);
        command.args(["--prefer", &format!("{},{}", ALL[service], ALL[1 - service])]);
        self.locks[server].push(Process::start(
            command,
            &self.lab.path(""),
            &format!("{name}-{server}"),
        ));
    }

    pub fn start_nginx(&mut self, server: usize) {
        let name = format!("nginx-{server}");
        let path = self.lab.path(&format!("{name}.conf"));
        let config = format!(
            "daemon off; master_process off; pid {name}.pid; error_log stderr; events {{}}\n\
             http {{ access_log off; server {{ listen 80; return 200 ok; }} }}\n"
        );
        fs::write(&path, config).expect("write the configuration");
        let mut command = self.lab.command(server, "nginx");
        command.args(["-e", "stderr", "-p"]).arg(self.lab.path("")).arg("-c").arg(path);
        self.nginx[server] = Some(Process::start(command, &self.lab.path(""), &name));
        self.lab.enter(server);
        wait_for("nginx", || probe::request(Ipv4Addr::LOCALHOST).ok()?.then_some(()));
    }

    pub fn stop_nginx(&mut self, server: usize) {
        self.nginx[server] = None;
    }

    /// Returns every process of `server`.
    pub fn processes(&self, server: usize) -> Vec<Pid> {
        net(&self.lab, server).pids().into_iter().filter_map(Pid::from_raw).collect()
    }

    /// Silences `server`, whose `processes` were listed beforehand because that takes a while. The
    /// switches' ports stay up, as when a virtual machine or a host behind another switch fails.
    pub fn lose(&self, server: usize, processes: &[Pid]) {
        for &pid in processes {
            let _may_be_gone = kill_process(pid, Signal::STOP);
        }
        // Without addresses, the kernel answers nothing either.
        net(&self.lab, server).ip("-4 address flush scope global");
    }
}

fn net(lab: &Lab, host: usize) -> Arc<Net> {
    lab.net(host).expect("the lab should have network namespaces")
}

/// Returns a configuration with one VRRP instance for each address of both keepalived tools.
fn keepalived_config(server: usize) -> String {
    let lan = lan::interface(server);
    let mut config = format!(
        r#"global_defs {{
    script_user root
}}
vrrp_script nginx {{
    script "/usr/bin/curl --fail --silent --output /dev/null {HEALTH_URL}"
    interval 1
    fall 3
    rise 2
}}
"#
    );
    for (tool, interface) in [(Tool::VrrpOnLan, lan.as_str()), (Tool::VrrpOnCluster, "eth0")] {
        for service in SERVERS {
            let address = address(tool, service);
            let id = address.octets()[3];
            let priority = if service == server { MASTER_PRIORITY } else { BACKUP_PRIORITY };
            // keepalived tracks the interface of each address without being told to.
            config += &format!(
                "vrrp_instance router{id} {{
    interface {interface}
    virtual_router_id {id}
    priority {priority}
    advert_int 1
    virtual_ipaddress {{
        {address}/24 dev {lan}
    }}
    track_script {{
        nginx
    }}
}}
"
            );
        }
    }
    config
}
