//! A Consul cluster with one server agent on each host of a [`Lab`].

use rustix::process::Pid;
use std::net::{Ipv4Addr, SocketAddr};

use support::http::Client;
use support::lab::Lab;
use support::process::Process;
use support::wait_for;

const HTTP_PORT: u16 = 8500;

/// The agents, which are killed on drop.
pub struct Consul<'a> {
    lab: &'a Lab,
    agents: Vec<Process>,
}

impl<'a> Consul<'a> {
    /// Starts the agents with default settings, apart from these fragments of HCL.
    pub fn start(lab: &'a Lab, settings: &[&str]) -> Self {
        let start_agent = |host| {
            let name = format!("consul-{host}");
            let mut command = lab.command(host, "consul");
            command.args(["agent", "-server", "-node", &name]);
            command.args(["-bootstrap-expect", &lab.len().to_string()]);
            command.args(["-bind", &lab.http(host).ip().to_string()]);
            command.args(["-retry-join", &lab.http(0).ip().to_string(), "-retry-interval", "1s"]);
            command.args(["-hcl", "disable_update_check = true"]);
            command.args(settings.iter().flat_map(|&setting| ["-hcl", setting]));
            command.arg("-data-dir").arg(lab.path(&name));
            Process::start(command, &lab.path(""), &name)
        };
        Self { lab, agents: (0..lab.len()).map(start_agent).collect() }
    }

    pub fn pid(&self, host: usize) -> Pid {
        self.agents[host].pid()
    }

    /// Waits until every agent is healthy, which sessions require, and returns the leader's host.
    pub fn wait_ready(&self) -> usize {
        wait_for("Consul's agents to become healthy", || {
            let passing = self.get("/v1/health/state/passing")?.matches("serfHealth").count();
            let leader = self.get("/v1/status/leader").filter(|_| passing == self.lab.len())?;
            (0..self.lab.len())
                .find(|&host| leader.contains(&format!("{}:", self.lab.http(host).ip())))
        })
    }

    fn get(&self, path: &str) -> Option<String> {
        self.lab.enter(0);
        let mut client =
            Client::connect(SocketAddr::from((Ipv4Addr::LOCALHOST, HTTP_PORT))).ok()?;
        Some(client.request("GET", path, || true).ok()?.body)
    }
}
