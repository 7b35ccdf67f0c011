//! Automatic voter changes in a cluster that has zones, and fewer voters than `voter_count`.

use ringrift_p2p::internals::config;
use ringrift_proto::node::Command;
use std::collections::BTreeMap;

use super::net::{Net, SECOND, addr, id};

/// Machines that are named `a`, `b` and so on, with a target of five voters.
struct Cluster {
    net: Net,
    processes: BTreeMap<char, usize>,
}

impl Cluster {
    /// Bootstraps a cluster of `a`, `b` and `c`. `hosts` has the settings of each machine, of which
    /// the first `configured_voters` are listed as voters.
    fn new(configured_voters: usize, hosts: &[&str]) -> Self {
        let voters: Vec<String> = ('a'..).take(configured_voters).map(String::from).collect();
        let mut text = format!(
            "voters: [{}]\nvoters_replace_after: 10s\n\
             election: {{voter_count: 5, heartbeat_interval: 1s, lease: 4s}}\nhosts:\n",
            voters.join(", ")
        );
        for (name, settings) in ('a'..).zip(hosts) {
            text += &format!("  {name}: {{address: {}, {settings}}}\n", ip(name));
        }
        let config = config::parse(&text).expect("the file should be valid").config;
        let mut cluster = Self { net: Net::new(config, 1), processes: BTreeMap::new() };

        cluster.start("abc");
        if configured_voters > 3 {
            let missing = voters[3..].iter().map(|name| id(name)).collect();
            cluster.net.command(0, Command::StartWithout { missing });
        }
        cluster.net.wait_for_leader();
        cluster
    }

    fn start(&mut self, names: &str) {
        for name in names.chars() {
            let address = addr(&format!("{}:8770", ip(name)));
            let process = match self.processes.get(&name) {
                Some(&previous) => self.net.start_again(previous, false),
                None => self.net.start(&name.to_string(), address, None),
            };
            self.processes.insert(name, process);
        }
        self.net.run(SECOND * 50);
    }

    fn kill(&mut self, name: char) {
        self.net.kill(self.processes[&name]);
        self.net.run(SECOND * 50);
    }

    fn voters(&mut self) -> String {
        let leader = self.net.wait_for_leader();
        self.net.node(leader).core().voters().ids().map(|id| id.to_string()).collect()
    }

    /// Returns why the leader does not replace the lost voter.
    fn obstacle(&mut self) -> &'static str {
        let leader = self.net.wait_for_leader();
        let replacement = self.net.node(leader).status(self.net.now).replacement;
        replacement.expect("a voter should be lost").plan.expect_err("there should be no plan")
    }
}

fn ip(name: char) -> String {
    format!("10.0.0.{}", u32::from(name))
}

#[test]
fn replacement_gives_no_zone_a_majority() {
    let mut cluster = Cluster::new(3, &["zone: east", "zone: west", "zone: north", "zone: east"]);
    cluster.kill('c');
    assert!(cluster.obstacle().contains("no standby"));

    cluster.start("d");
    assert_eq!(cluster.voters(), "abc");
    assert!(cluster.obstacle().contains("zone"));
}

#[test]
fn returning_voter_in_a_shared_zone_waits_for_a_fifth() {
    let hosts = ["zone: east", "zone: west", "zone: north", "zone: north", "zone: east"];
    let mut cluster = Cluster::new(3, &hosts);
    cluster.start("d");
    cluster.kill('c');
    cluster.start("c");
    assert_eq!(cluster.voters(), "abd");

    cluster.start("e");
    assert_eq!(cluster.voters(), "abcde");
}

#[test]
fn returning_voter_without_a_shared_zone_is_added_alone() {
    for hosts in [["zone: east", "zone: west", "zone: north", "zone: south"], [""; 4]] {
        let mut cluster = Cluster::new(3, &hosts);
        cluster.start("d");
        cluster.kill('c');
        assert_eq!(cluster.voters(), "abd");

        cluster.start("c");
        assert_eq!(cluster.voters(), "abcd");
    }
}

#[test]
fn late_configured_voters_are_added_alone() {
    let hosts =
        ["zone: east", "zone: west", "zone: north", "zone: east, standby: false", "zone: west"];
    let mut cluster = Cluster::new(5, &hosts);
    cluster.start("d");
    assert_eq!(cluster.voters(), "abcd");

    cluster.start("e");
    assert_eq!(cluster.voters(), "abcde");
}
