//! A Serf cluster with default settings (the `lan` profile), for comparison in the membership
//! benchmark.
//!
//! Serf's log has a resolution of one second, so each membership event is timestamped when its line
//! arrives.

use rustix::process::Pid;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::SystemTime;

use super::gossip::{Change, GossipCluster, member_name};
use support::lab::{Lab, TIMING};

/// The membership events that one agent has logged.
#[derive(Default)]
struct View {
    is_alive: BTreeMap<String, bool>,
    changes: Vec<(String, Change, SystemTime)>,
}

impl View {
    fn apply(&mut self, line: &str) {
        let Some((_, event)) = line.split_once("serf: EventMember") else { return };
        let mut words = event.split(' ');
        let (Some(kind), Some(name)) = (words.next(), words.next()) else { return };
        self.is_alive.insert(name.to_owned(), matches!(kind, "Join:" | "Update:"));
        let change = match kind {
            "Join:" => Change::Started,
            "Leave:" => Change::Left,
            "Failed:" => Change::Died,
            _ => return,
        };
        self.changes.push((name.to_owned(), change, SystemTime::now()));
    }

    fn deaths(&self) -> usize {
        self.changes.iter().filter(|(_, change, _)| *change == Change::Died).count()
    }
}

/// A running agent, which is killed on drop.
struct Agent {
    child: Child,
    view: Arc<Mutex<View>>,
}

impl Agent {
    fn view(&self) -> MutexGuard<'_, View> {
        self.view.lock().expect("the log reader does not panic")
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _may_have_exited = self.child.kill().and_then(|()| self.child.wait());
    }
}

pub struct Serf {
    agents: BTreeMap<usize, Agent>,
    /// Provides only the namespace and the addresses.
    lab: Lab,
}

impl GossipCluster for Serf {
    const SUFFIX: &str = ": Serf";

    fn new(size: usize) -> Self {
        let lab = Lab::with_names(TIMING, (0..size).map(member_name))
            .expect("the lab should have network namespaces");
        Self { agents: BTreeMap::new(), lab }
    }

    fn lab(&self) -> &Lab {
        &self.lab
    }

    fn spawn(&mut self, node: usize) {
        let address = self.lab.http(node).ip();
        let seed = self.lab.http(usize::from(node == 0)).ip();
        let mut command = self.lab.command(node, "serf");
        command.args(["agent", "-node", &member_name(node), "-bind", &address.to_string()]);
        command.args(["-rpc-addr", &format!("{address}:7373")]);
        command.args(["-retry-join", &seed.to_string(), "-retry-interval", "1s"]);
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("spawn serf");

        let log = BufReader::new(child.stdout.take().expect("standard output is piped"));
        let view = Arc::new(Mutex::new(View::default()));
        let shared = Arc::clone(&view);
        thread::spawn(move || {
            for line in log.lines().map_while(Result::ok) {
                shared.lock().expect("the benchmark has not panicked").apply(&line);
            }
        });
        self.agents.insert(node, Agent { child, view });
    }

    fn kill(&mut self, node: usize) {
        self.agents.remove(&node);
    }

    fn pid(&self, node: usize) -> Pid {
        Pid::from_child(&self.agents[&node].child)
    }

    fn logged_at(
        &self,
        node: usize,
        subject: usize,
        change: Change,
        since: SystemTime,
    ) -> Option<SystemTime> {
        let name = member_name(subject);
        let view = self.agents[&node].view();
        let mut recent = view.changes.iter().filter(|(.., at)| *at >= since);
        recent.find(|(member, kind, _)| *member == name && *kind == change).map(|&(.., at)| at)
    }

    fn has_converged(&mut self) -> bool {
        let alive = |agent: &Agent| agent.view().is_alive.values().filter(|&&alive| alive).count();
        self.agents.values().all(|agent| alive(agent) == self.lab.len())
    }

    fn deaths(&self) -> f64 {
        self.agents.values().map(|agent| agent.view().deaths()).sum::<usize>() as f64
    }

    fn event_loop_stalls(&mut self) -> Option<f64> {
        None
    }
}
