//! Where UDP works, the only TCP connections that remain between nodes are the long polls for the
//! summary, however the nodes were started or interrupted. Where it is blocked, the limit on dials
//! costs no member its place in a large cluster.

use core::fmt::Write as _;
use core::time::Duration;
use serde_json::Value;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::thread::sleep;
use std::time::Instant;
use tempfile::TempDir;

use support::harness::needs;
use support::http::Client;
use support::net::Net;
use support::node::Node;
use support::process::{Process, program};
use support::{WAIT_TIMEOUT, wait_for};

/// Nodes on the loopback addresses of one namespace. The first five are voters.
struct LoopbackCluster {
    nodes: Vec<Process>,
    net: Net,
    dir: TempDir,
}

fn address(node: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 1).to_bits() + node)
}

/// Returns the number of TCP sockets in a namespace, apart from those in `TIME_WAIT`.
pub(super) fn tcp_sockets(net: &Net) -> usize {
    let in_use = |(file, label): (&str, &str)| {
        let text = net.within(|| fs::read_to_string(format!("/proc/thread-self/net/{file}")));
        let text = text.unwrap_or_default();
        let count = text.lines().find_map(|line| line.strip_prefix(label)?.split(' ').next());
        count.map_or(0, |count| count.parse().expect("parse the number"))
    };
    [("sockstat", "TCP: inuse "), ("sockstat6", "TCP6: inuse ")].map(in_use).iter().sum()
}

impl LoopbackCluster {
    /// Starts the nodes 100 ms apart. UDP is blocked for node `first_without_udp` and all later
    /// ones.
    fn start(size: u32, first_without_udp: u32) -> Self {
        needs(&["nft"]);
        let dir = tempfile::tempdir().expect("create the directory");
        let mut cluster = Self { nodes: Vec::new(), net: Net::new(&[]), dir };
        let mut config = "voters: [n0, n1, n2, n3, n4]\nhosts:\n".to_owned();
        for node in 0..size {
            writeln!(config, "  n{node}: {{address: {}}}", address(node))
                .expect("write to a string");
        }
        fs::write(cluster.dir.path().join("hosts.yaml"), config).expect("write the configuration");
        let blocked = format!("{}-127.1.255.255 meta l4proto udp drop", address(first_without_udp));
        cluster.add_filter("firewall", &format!("ip saddr {blocked}\nip daddr {blocked}"));
        for node in 0..size {
            let name = format!("n{node}");
            let options = Node::named(&name).config("hosts.yaml").data_dir(&name);
            let mut command = options.without_supervisor().command(program(&cluster.net));
            command.current_dir(cluster.dir.path());
            cluster.nodes.push(Process::start(command, cluster.dir.path(), &name));
            sleep(Duration::from_millis(100));
        }
        cluster
    }

    fn add_filter(&self, table: &str, rules: &str) {
        let chain = format!("chain input {{ type filter hook input priority 0\n{rules}\n}}");
        self.net.nft(&format!("table inet {table} {{ {chain}\n}}"));
    }

    fn interrupt(&self, duration: Duration) {
        self.add_filter("outage", "ip daddr 127.1.0.0/16 drop");
        sleep(duration);
        self.net.nft("delete table inet outage");
    }

    /// Returns whether `node` knows a leader and reaches all other nodes.
    fn is_connected(&self, node: u32) -> bool {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let status = self.net.within(|| {
            let mut client = Client::connect(SocketAddr::new(address(node).into(), 8_770)).ok()?;
            let response = client.request("GET", "/status", || Instant::now() > deadline).ok()?;
            serde_json::from_str::<Value>(&response.body).ok()
        });
        status.is_some_and(|status| {
            status["alive_peers"] == self.nodes.len() - 1 && status["leader_id"].is_string()
        })
    }

    /// Waits 30 s, and then asserts that the cluster is connected and each node has at most ten TCP
    /// sockets, apart from one for each observer at the voters.
    fn assert_no_mesh(&self, after: &str) {
        let mut peak = 0;
        for _ in 0..30 {
            sleep(Duration::from_secs(1));
            peak = peak.max(tcp_sockets(&self.net));
        }
        let is_tcp = |entry: &fs::DirEntry, inodes: &str| {
            let target = fs::read_link(entry.path()).unwrap_or_default().display().to_string();
            let inode = target.strip_prefix("socket:[").and_then(|rest| rest.strip_suffix(']'));
            inode.is_some_and(|inode| inodes.contains(&format!(" {inode} ")))
        };
        let table = self.net.within(|| fs::read_to_string("/proc/thread-self/net/tcp"));
        let table = table.expect("read the socket table");
        let count_tcp_sockets = |node: &Process| {
            let files = fs::read_dir(format!("/proc/{}/fd", node.pid().as_raw_nonzero()));
            files
                .expect("the node is running")
                .flatten()
                .filter(|file| is_tcp(file, &table))
                .count()
        };
        let counts: Vec<usize> = self.nodes.iter().map(count_tcp_sockets).collect();
        let (total, max_per_node) = (counts.iter().sum::<usize>(), counts.iter().max());
        println!(
            "after {after}: {total} TCP sockets, at most {max_per_node:?} on a node; peak {peak}"
        );
        let (voters, observers) = counts.split_at(5);
        assert!(observers.iter().all(|count| (1..=10).contains(count)), "{counts:?}");
        assert!(voters.iter().sum::<usize>() <= voters.len() * 10 + observers.len(), "{counts:?}");
        assert!(self.is_connected(0));
    }
}

#[test]
#[ignore = "200 nodes: cargo test --release --test slow netns::mesh -- --ignored --test-threads 1"]
fn staggered_start_and_outage_leave_no_mesh() {
    let cluster = LoopbackCluster::start(200, 200);
    cluster.assert_no_mesh("a staggered start");
    cluster.interrupt(Duration::from_secs(5));
    cluster.assert_no_mesh("an outage");
}

#[test]
#[ignore = "60 nodes: cargo test --release --test slow netns::mesh -- --ignored --test-threads 1"]
fn many_hosts_without_udp_join_and_recover() {
    let cluster = LoopbackCluster::start(60, 20);
    let all_connected = || (0..60).all(|node| cluster.is_connected(node)).then_some(());
    wait_for("every node to reach every other", all_connected);
    cluster.interrupt(Duration::from_secs(5));
    wait_for("every node to reconnect after an outage", all_connected);
}

#[test]
#[ignore = "43 nodes: cargo test --release --test slow netns::mesh -- --ignored --test-threads 1"]
fn hosts_without_udp_survive_the_loss_of_most_others() {
    let mut cluster = LoopbackCluster::start(43, 40);
    let all_connected = || (0..43).all(|node| cluster.is_connected(node)).then_some(());
    wait_for("every node to reach every other", all_connected);
    let survivors = [0, 1, 2, 3, 4, 40, 41, 42];
    let log_offsets = survivors.map(|node| (node, cluster.nodes[node].log().len()));

    // A lost machine does not refuse connections, so dials to it must time out.
    let lost = format!("{}-{} drop", address(5), address(39));
    cluster.add_filter("loss", &format!("ip saddr {lost}\nip daddr {lost}"));
    cluster.nodes[5..40].iter_mut().for_each(Process::kill);
    let lost_at = Instant::now();

    let has_declared_dead = |(viewer, offset): (usize, usize), member: usize| {
        let field = format!("member=\"n{member}\"");
        let log = cluster.nodes[viewer].log();
        log[offset..].lines().any(|line| line.contains("member died") && line.contains(&field))
    };
    for viewer in log_offsets {
        for member in 5..40 {
            wait_for("a lost member to die", || has_declared_dead(viewer, member).then_some(()));
        }
    }
    println!("detected everywhere after {:.1?}", lost_at.elapsed());
    for viewer in log_offsets {
        let false_death = survivors.into_iter().find(|&member| has_declared_dead(viewer, member));
        assert_eq!(false_death, None, "{}", cluster.nodes[viewer.0].log());
    }
}
