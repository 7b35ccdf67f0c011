//! Changes to the voter set: by command, automatically by the leader, and after disk loss.

use core::time::Duration;
use serde_json::Value;
use std::fmt::Write as _;
use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;
use tempfile::TempDir;

use support::flood;
use support::http::Client;
use support::net::Net;
use support::process::{Process, SUPERVISED_FLAG, program};
use support::watch::Watch;
use support::{poll_until, wait_for};

/// The hosts in the configuration, all on one loopback interface.
const HOSTS: [&str; 10] = ["a", "b", "c", "d", "e", "v", "w", "x", "y", "z"];

/// The timeout for a voter change on a busy machine.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(40);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A cluster whose size, node names and addresses change during a test.
struct DynamicCluster {
    dir: TempDir,
    net: Arc<Net>,
    nodes: Vec<Option<Process>>,
}

fn address(host: usize) -> SocketAddr {
    // Avoid 127.0.0.1, which is the source address of the test's own requests.
    let [high, low] = [host / 200 + 1, host % 200 + 1].map(|part| part as u8);
    SocketAddr::from(([127, 0, high, low], 8770))
}

/// Returns a host's name. Hosts beyond [`HOSTS`] are not in the configuration.
fn name(host: usize) -> String {
    HOSTS.get(host).map_or_else(|| format!("rented-{host}"), |name| (*name).to_owned())
}

impl Drop for DynamicCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (host, process) in self.nodes.iter().enumerate() {
                let log = process.as_ref().map(Process::log).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                eprintln!("-- {}", name(host));
                lines[lines.len().saturating_sub(40)..].iter().for_each(|line| eprintln!("{line}"));
            }
        }
    }
}

impl DynamicCluster {
    /// Configures the first `voters` hosts to bootstrap a cluster, with `extra` settings.
    fn new(voters: usize, extra: &str) -> Self {
        let lines: Vec<(String, &str)> =
            (0..).zip(HOSTS).map(|(index, name)| (address(index).ip().to_string(), name)).collect();
        let net = Arc::new(Net::new(&lines));
        let dir =
            tempfile::Builder::new().prefix("ringrift-").tempdir().expect("create the directory");
        let cluster = Self { dir, net, nodes: HOSTS.iter().map(|_| None).collect() };
        let mut text = format!("cluster: test\nvoters: [{}]\n{extra}", HOSTS[..voters].join(", "));
        text += "election:\n  heartbeat_interval: 100ms\n  lease: 2500ms\n  peer_timeout: 2500ms\n";
        text += "  election_timeout: 500ms\nhosts:\n";
        for (index, name) in (0..).zip(HOSTS) {
            writeln!(text, "  {name}: {{address: {}}}", address(index).ip())
                .expect("write to a string");
        }
        std::fs::write(cluster.config(), text).expect("write the configuration");
        cluster
    }

    /// Starts the nodes and transfers leadership to the first. Tests then know which node leads,
    /// which matters because a restarted leader releases its lease early.
    fn running(voters: usize, nodes: usize, extra: &str) -> (Self, Watch) {
        let mut cluster = Self::new(voters, extra);
        (0..nodes).for_each(|node| cluster.start(node));
        cluster.wait_voters(&HOSTS[..voters]);
        wait_for("the first node to lead", || {
            let leader = cluster.leader()?;
            if leader != 0 {
                let mut transfer = program(&cluster.net);
                transfer.args(["transfer", "--to", HOSTS[0], "--url"]);
                let _may_be_refused = transfer.arg(address(leader).to_string()).output();
            }
            (leader == 0).then_some(())
        });
        let watch = cluster.watch(0..nodes);
        (cluster, watch)
    }

    fn watch(&self, nodes: impl Iterator<Item = usize>) -> Watch {
        Watch::start(nodes.map(|node| (Arc::clone(&self.net), address(node))))
    }

    fn config(&self) -> PathBuf {
        self.dir.path().join("config.yaml")
    }

    fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join("data").join(name(node))
    }

    fn start(&mut self, node: usize) {
        self.start_at(node, address(node));
    }

    fn start_at(&mut self, node: usize, listen_address: SocketAddr) {
        let (name, ip) = (name(node), listen_address.ip().to_string());
        let mut command = program(&self.net);
        command.args([
            "run",
            SUPERVISED_FLAG,
            "--promise-in-data-dir",
            "--node",
            &name,
            "--address",
            &ip,
        ]);
        // Use a private copy, since the test may rewrite the file before a slow node has read it.
        let config_copy = self.dir.path().join(format!("{name}.yaml"));
        std::fs::copy(self.config(), &config_copy).expect("write the configuration");
        command.arg("--config").arg(config_copy).arg("--data-dir").arg(self.data_dir(node));
        let process = Process::start(command, self.dir.path(), &name);
        self.nodes.resize_with(self.nodes.len().max(node + 1), || None);
        self.nodes[node] = Some(process);
    }

    fn kill(&mut self, node: usize) {
        self.nodes[node].take().expect("the process is running").kill();
    }

    fn get(&self, node: usize, path: &str) -> Option<(u16, Value)> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let response = self.net.within(|| {
            Client::connect(address(node))
                .ok()?
                .request("GET", path, || Instant::now() > deadline)
                .ok()
        })?;
        Some((response.status, serde_json::from_str(&response.body).ok()?))
    }

    fn leader(&self) -> Option<usize> {
        let is_leader = |&node: &usize| {
            self.nodes[node].is_some()
                && self.get(node, "/leader").is_some_and(|(status, _)| status == 200)
        };
        (0..self.nodes.len()).find(is_leader)
    }

    /// Returns the leader's voter set, unless a change is in progress.
    fn voters(&self) -> Option<Vec<String>> {
        let body = self.get(self.leader()?, "/voters")?.1;
        let voters = body["voters"].as_array()?.iter();
        let names: Vec<&str> = voters.filter_map(|voter| voter["node_id"].as_str()).collect();
        let is_done = body["confirmed"] == true && body["next"].is_null();
        is_done.then(|| names.into_iter().map(str::to_owned).collect())
    }

    fn version(&self) -> Option<u64> {
        self.get(self.leader()?, "/voters")?.1["version"].as_u64()
    }

    #[track_caller]
    fn wait_voters(&self, expected: &[&str]) {
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        let matched =
            poll_until(CHANGE_TIMEOUT, || self.voters().filter(|voters| *voters == expected));
        assert!(
            matched.is_some(),
            "the voter set never became {expected:?}:\n{}",
            self.command(0, &[]).1
        );
    }

    /// Runs `ringrift-p2p voters` against `node`, and returns its exit status and combined output.
    fn command(&self, node: usize, args: &[&str]) -> (Option<i32>, String) {
        self.run(node, &[&["voters"], args].concat())
    }

    fn run(&self, node: usize, args: &[&str]) -> (Option<i32>, String) {
        let mut command = program(&self.net);
        command.args(args).args(["--url", &address(node).to_string()]);
        let output = command.output().expect("run the binary");
        let printed = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&printed).into_owned())
    }

    #[track_caller]
    fn command_ok(&self, node: usize, args: &[&str]) -> String {
        let (code, printed) = self.command(node, args);
        assert_eq!(code, Some(0), "voters {args:?}: {printed}");
        printed
    }
}

/// Each replacement is one command to any node, without restarts or configuration changes.
#[test]
fn replace_all_five_voters() {
    let (cluster, watch) = DynamicCluster::running(5, 10, "");
    for (index, (old, new)) in HOSTS[..5].iter().zip(&HOSTS[5..]).enumerate() {
        // The node forwards the command to the leader.
        let is_leader = cluster.leader() == Some(index);
        cluster.command_ok(9 - index, &["replace", old, new]);
        if is_leader {
            let (_, current) = cluster.get(9 - index, "/voters").expect("the node should respond");
            let mut voters = current["voters"].as_array().expect("a list of voters").iter();
            assert!(voters.all(|voter| voter["node_id"] != *old), "returned early: {current}");
        }
        let expected: Vec<&str> = HOSTS[index + 1..=index + 5].to_vec();
        cluster.wait_voters(&expected);
    }
    let leader = cluster.leader().expect("expected a leader");
    assert!(leader >= 5, "{} leads", HOSTS[leader]);
    watch.check(/* no_early_release */ false);
}

/// Machines are lost permanently and new ones start under other names, with no operator commands.
/// Set `VOTERS_DEATHS=50` for a longer run.
#[test(part = "slow")]
fn standbys_replace_lost_voters() {
    let deaths =
        std::env::var("VOTERS_DEATHS").map_or(5, |text| text.parse().expect("parse the number"));
    let keys = tempfile::tempdir().expect("create the directory");
    let key = keys.path().join("key");
    let extra = "standbys: all\nvoters_replace_after: 2s\n";
    let mut cluster = DynamicCluster::new(
        3,
        &format!("gossip: {{key_file: {}, plaintext: deny}}\n{extra}", key.display()),
    );
    std::fs::write(&key, "1".repeat(64) + "\n").expect("write the key file");
    std::fs::set_permissions(&key, Permissions::from_mode(0o600)).expect("set permissions");
    let new_hosts = HOSTS.len()..HOSTS.len() + deaths;
    let watch = cluster.watch((0..3).chain(new_hosts.clone()));
    (0..3).for_each(|node| cluster.start(node));
    cluster.wait_voters(&HOSTS[..3]);
    let text = std::fs::read_to_string(cluster.config()).expect("read the configuration");
    let timings = text
        .split_once("hosts:")
        .expect("find the hosts section")
        .0
        .replace("voters: [a, b, c]", "");
    for machine in new_hosts {
        let leader = wait_for("a leader", || cluster.leader());
        // A new machine needs a current file to find a live node.
        let exported = cluster.command_ok(leader, &["export"]);
        std::fs::write(cluster.config(), format!("{timings}{exported}"))
            .expect("write the configuration");
        cluster.start(machine);
        let voters =
            wait_for("three voters", || cluster.voters().filter(|voters| voters.len() == 3));
        // Every other round kills the leader.
        let follower = (0..machine).find(|&node| node != leader && voters.contains(&name(node)));
        let dead = if machine % 2 == 0 { leader } else { follower.expect("expected a follower") };
        cluster.kill(dead);
        let is_replaced = || {
            cluster.voters().filter(|voters| voters.len() == 3 && voters.contains(&name(machine)))
        };
        let replaced = poll_until(CHANGE_TIMEOUT, is_replaced);
        let log = || cluster.nodes[machine].as_ref().map(Process::log).unwrap_or_default();
        assert!(
            replaced.is_some(),
            "{} was not replaced; log of {}:\n{}",
            name(dead),
            name(machine),
            log()
        );
    }
    watch.check(/* no_early_release */ true);
}

#[test]
fn drained_standby_stays_drained_and_is_not_promoted() {
    let (mut cluster, watch) =
        DynamicCluster::running(3, 5, "standbys: all\nvoters_replace_after: 1s\n");
    let (code, printed) = cluster.run(3, &["drain"]);
    assert!(code == Some(0) && printed.starts_with("d is drained; "), "{printed}");
    cluster.kill(3);
    cluster.start(3);
    let status = wait_for("d to restart", || cluster.get(3, "/election/status")).1;
    assert_eq!(status["drained"], true);
    cluster.kill(2);
    cluster.wait_voters(&["a", "b", "e"]);

    let (code, printed) = cluster.run(3, &["resume"]);
    assert!(code == Some(0) && !printed.contains("may lead"), "{printed}");
    cluster.kill(1);
    cluster.wait_voters(&["a", "d", "e"]);
    watch.check(/* no_early_release */ false);
}

#[test]
fn output_distinguishes_witnesses_and_standbys() {
    let mut cluster = DynamicCluster::new(3, "standbys: all\n");
    let config = std::fs::read_to_string(cluster.config()).expect("read the configuration");
    std::fs::write(cluster.config(), config.replace("  c: {", "  c: {priority: never, "))
        .expect("write the configuration");
    (0..4).for_each(|node| cluster.start(node));
    cluster.wait_voters(&HOSTS[..3]);
    let leader = wait_for("a leader", || cluster.leader());
    let printed = cluster.command_ok(leader, &[]);
    let marked: Vec<&str> = printed.lines().filter(|line| line.contains("witness")).collect();
    assert!(matches!(marked[..], [line] if line.starts_with("c ")), "{printed}");
    let (code, printed) = cluster.run(2, &["resume"]);
    assert!(code == Some(0) && !printed.contains("may lead"), "{printed}");
    let printed = cluster.command_ok(leader, &["remove", "d"]);
    assert!(printed.starts_with("removed d, which was a standby"), "{printed}");
    let printed = cluster.command_ok(leader, &["remove", "typo"]);
    assert!(printed.starts_with("typo is not a member"), "{printed}");

    cluster.kill(0);
    cluster.kill(1);
    let advice = wait_for("the rescue command", || {
        cluster.get(2, "/voters")?.1["rescue"].as_str().map(str::to_owned)
    });
    assert!(advice.starts_with("On d: "), "a witness cannot run the rescue: {advice}");
}

/// A new container with an empty volume has a voter's name but none of its votes.
#[test(part = "slow")]
fn voter_rejoins_automatically_after_disk_loss() {
    let (mut cluster, watch) = DynamicCluster::running(3, 3, "");
    for node in [1, 2, 0, 1] {
        let before = wait_for("a version", || cluster.version());
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.data_dir(node)).expect("remove the data directory");
        cluster.start(node);
        // The voter is removed and added again.
        wait_for("a newer version", || cluster.version().filter(|&version| version >= before + 2));
        cluster.wait_voters(&HOSTS[..3]);
    }
    watch.check(/* no_early_release */ true);
}

/// A machine restarts with the same disk at a new address. An operator gives that address to one
/// voter, and the others learn it from the voter set.
#[test]
fn moved_voter_votes_after_operator_confirms() {
    let (mut cluster, watch) = DynamicCluster::running(3, 3, "");
    let leader = cluster.leader().expect("expected a leader");
    let [moved, other] = [1, 2].map(|next| (leader + next) % 3);
    let version = cluster.version();
    cluster.kill(moved);
    let new_address = address(HOSTS.len());
    cluster.start_at(moved, new_address);
    let command = format!("voters add {}={new_address}", name(moved));
    wait_for("the suggested command", || {
        cluster.command(other, &[]).1.contains(&command).then_some(())
    });
    assert_eq!(cluster.version(), version, "the moved voter might be a copy of the disk");
    cluster.kill(leader);
    wait_for("the missing vote to be reported", || {
        let status = cluster.get(other, "/status")?.1;
        status["no_leader_reason"].as_str()?.contains(&command).then_some(())
    });
    cluster.command_ok(other, &["add", &format!("{}={new_address}", name(moved))]);
    let wait_for_leader = |cluster: &DynamicCluster, node| {
        wait_for("a leader", || {
            cluster.get(node, "/status")?.1["leader_id"].is_string().then_some(())
        });
    };
    wait_for_leader(&cluster, other);
    // This node was down when the operator ran the command.
    cluster.start(leader);
    let has_newer_version = || {
        cluster.get(leader, "/voters").filter(|(_, voters)| voters["version"].as_u64() > version)
    };
    let log = || cluster.nodes[other].as_ref().map(Process::log).unwrap_or_default();
    assert!(
        poll_until(CHANGE_TIMEOUT, has_newer_version).is_some(),
        "{:?} {}",
        cluster.get(other, "/voters"),
        log()
    );
    cluster.kill(other);
    wait_for_leader(&cluster, leader);
    watch.check(/* no_early_release */ false);
}

/// A machine restored from an old backup has an outdated voter set.
#[test]
fn outdated_backup_does_not_disturb_cluster() {
    let (mut cluster, watch) = DynamicCluster::running(3, 5, "");
    cluster.kill(2);
    let backup = cluster.dir.path().join("backup");
    std::fs::create_dir(&backup).expect("create the directory");
    for file in std::fs::read_dir(cluster.data_dir(2)).expect("the data directory exists").flatten()
    {
        if file.file_type().is_ok_and(|kind| kind.is_file()) {
            std::fs::copy(file.path(), backup.join(file.file_name())).expect("copy the file");
        }
    }
    cluster.start(2);
    cluster.command_ok(0, &["replace", "b", "d"]);
    cluster.command_ok(0, &["replace", "c", "e"]);
    cluster.wait_voters(&["a", "d", "e"]);
    // A removed leader releases its lease early.
    watch.check(/* no_early_release */ false);
    let watch = cluster.watch(0..5);
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.data_dir(2)).expect("remove the data directory");
    std::fs::rename(&backup, cluster.data_dir(2)).expect("restore the backup");
    cluster.start(2);
    wait_for("c to learn that it is an observer", || {
        let status = cluster.get(2, "/status")?.1;
        (status["role"] == "observer" && status["leader_id"].is_string()).then_some(())
    });
    cluster.wait_voters(&["a", "d", "e"]);
    watch.check(/* no_early_release */ true);
}

/// The configured voter list is used only for bootstrap.
#[test]
fn conflicting_voter_lists_are_ignored() {
    let (mut cluster, watch) = DynamicCluster::running(3, 3, "");
    let text = std::fs::read_to_string(cluster.config()).expect("read the configuration");
    for (node, others) in [(1, "[b, d]"), (2, "[c, e]")] {
        cluster.kill(node);
        let other = text.replace("[a, b, c]", others);
        std::fs::write(cluster.config(), other).expect("write the configuration");
        cluster.start(node);
        cluster.wait_voters(&HOSTS[..3]);
    }
    watch.check(/* no_early_release */ true);
}

/// The leader is partitioned with most of its lease remaining. One follower has lost its disk,
/// including its promise, and the other is configured with a short lease.
#[test(part = "slow")]
fn disk_loss_and_mixed_leases_elect_no_second_leader() {
    let mut cluster = DynamicCluster::new(3, "");
    let text = std::fs::read_to_string(cluster.config()).expect("read the configuration");
    let [short_lease_config, long_lease_config] =
        ["lease: 400ms", "lease: 8s"].map(|lease| text.replace("lease: 2500ms", lease));
    std::fs::write(cluster.config(), &long_lease_config).expect("write the configuration");
    let watch = cluster.watch(0..3);
    (0..3).for_each(|node| cluster.start(node));
    cluster.wait_voters(&HOSTS[..3]);
    let leader = wait_for("a leader", || cluster.leader());
    let [wiped, short_lease_voter] = [1, 2].map(|next| (leader + next) % 3);
    cluster.kill(short_lease_voter);
    std::fs::write(cluster.config(), &short_lease_config).expect("write the configuration");
    cluster.start(short_lease_voter);
    cluster.wait_voters(&HOSTS[..3]);
    let ip = address(leader).ip();
    cluster.net.nft(&format!(
        "add table inet cut\n\
         add chain inet cut input {{ type filter hook input priority 0; }}\n\
         add rule inet cut input ip saddr {ip} ip daddr 127.0.1.0/24 drop\n\
         add rule inet cut input ip daddr {ip} ip saddr 127.0.1.0/24 drop\n"
    ));
    cluster.kill(wiped);
    std::fs::remove_dir_all(cluster.data_dir(wiped)).expect("remove the data directory");
    std::fs::write(cluster.config(), &long_lease_config).expect("write the configuration");
    cluster.start(wiped);
    wait_for("the lease to expire", || cluster.leader().is_none().then_some(()));
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(cluster.leader(), None, "one intact store of three is not a quorum");
    cluster.net.nft("delete table inet cut\n");
    cluster.wait_voters(&HOSTS[..3]);
    watch.check(/* no_early_release */ true);
}

/// An on-path attacker replays the leader's datagrams about earlier voter sets, from the leader's
/// address. The targets have no newer state: one has just restarted, and the other has an empty
/// disk.
#[test]
fn replay_does_not_restore_old_voter_set() {
    const CAPTURED: usize = 300;
    let (mut cluster, watch) = DynamicCluster::running(3, 5, "");
    let listeners = [1, 2].map(|node| match address(node) {
        SocketAddr::V4(target) => (node, target),
        SocketAddr::V6(_) => unreachable!("the hosts have IPv4 addresses"),
    });
    let recorded = std::thread::scope(|scope| {
        let net = &cluster.net;
        let listen = |(_, target)| scope.spawn(move || flood::capture(net, target, CAPTURED));
        let listening = listeners.map(listen);
        while !listening.iter().all(|thread| thread.is_finished()) {
            cluster.command_ok(0, &["add", "d"]);
            cluster.command_ok(0, &["remove", "d"]);
        }
        listening.map(|thread| thread.join().expect("join the capture thread"))
    });
    cluster.command_ok(0, &["add", "e"]);
    cluster.wait_voters(&["a", "b", "c", "e"]);
    // If d led when it was removed, it released its lease early.
    watch.check(/* no_early_release */ false);
    let watch = cluster.watch(0..5);
    let before = cluster.version();
    cluster.kill(1);
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.data_dir(2)).expect("remove the data directory");
    cluster.start(1);
    cluster.start(2);
    for ((_, target), datagrams) in listeners.iter().zip(&recorded) {
        flood::replay(&cluster.net, *target, datagrams, Duration::from_millis(3));
    }
    cluster.wait_voters(&["a", "b", "c", "e"]);
    // c was removed and added again because it lost its disk.
    assert_eq!(cluster.version(), before.map(|version| version + 2));
    // Two of four voters were down briefly, so the leader may have changed.
    wait_for("a leader", || cluster.leader());
    watch.check(/* no_early_release */ true);
}

/// The second change waits for the first.
#[test]
fn concurrent_changes_are_serialized() {
    let (cluster, watch) = DynamicCluster::running(3, 5, "");
    let (add_d, add_e) = std::thread::scope(|scope| {
        let add_d = scope.spawn(|| cluster.command(0, &["add", "d"]));
        let add_e = scope.spawn(|| cluster.command(1, &["add", "e"]));
        (add_d.join().expect("join the thread"), add_e.join().expect("join the thread"))
    });
    assert_eq!((add_d.0, add_e.0), (Some(0), Some(0)), "{add_d:?}, {add_e:?}");
    cluster.wait_voters(&HOSTS[..5]);
    watch.check(/* no_early_release */ true);
}

#[test]
fn bootstrap_without_voter_requires_init() {
    let mut cluster = DynamicCluster::new(3, "");
    cluster.start(0);
    cluster.start(1);
    let wait_reason = || cluster.get(0, "/voters")?.1["waiting"].as_str().map(str::to_owned);
    let command = "ringrift-p2p voters init --missing c";
    wait_for("the reason", || wait_reason().filter(|reason| reason.contains(command)));
    let (code, printed) = cluster.command(0, &["init", "--missing", "b"]);
    assert_eq!(code, Some(75), "b is reachable: {printed}");
    cluster.command_ok(1, &["init", "--missing", "c"]);
    cluster.wait_voters(&["a", "b"]);
    cluster.start(2);
    cluster.wait_voters(&["a", "b", "c"]);
}

#[test(part = "slow")]
fn rescue_recovers_from_quorum_loss() {
    let mut cluster = DynamicCluster::new(3, "");
    (0..4).for_each(|node| cluster.start(node));
    cluster.wait_voters(&HOSTS[..3]);
    cluster.kill(1);
    let (code, printed) =
        cluster.command(0, &["rescue", "--lost", "b", "--yes-these-are-off", "b"]);
    assert_eq!(code, Some(75), "there is a majority: {printed}");
    cluster.kill(2);
    wait_for("the leader to step down", || cluster.leader().is_none().then_some(()));
    let (code, printed) =
        cluster.command(0, &["rescue", "--lost", "b,c", "--yes-these-are-off", "b"]);
    assert_eq!(code, Some(75), "the two lists differ: {printed}");
    wait_for("the list of all unresponsive nodes", || {
        let (code, printed) =
            cluster.command(0, &["rescue", "--lost", "b", "--yes-these-are-off", "b"]);
        (code == Some(75) && printed.contains("add c,e,v,w,x,y,z")).then_some(())
    });
    let unresponsive = "b,c,e,v,w,x,y,z";
    let (_, printed) = cluster.command(0, &[]);
    assert!(
        printed.contains(&format!("`ringrift-p2p voters rescue --lost {unresponsive}`")),
        "{printed}"
    );
    cluster.command_ok(0, &["rescue", "--lost", unresponsive, "--yes-these-are-off", unresponsive]);
    wait_for("a to lead", || cluster.leader().filter(|&leader| leader == 0));
    // The lost voters return with empty disks and are admitted again.
    for node in [1, 2] {
        std::fs::remove_dir_all(cluster.data_dir(node)).expect("remove the data directory");
        cluster.start(node);
    }
    cluster.wait_voters(&["a", "b", "c"]);
}

/// `d` is imaged as a standby, becomes a voter, is partitioned and is removed. A machine that
/// starts from the image is added under the same name. The original then returns on the minority
/// side of a partition.
#[test]
fn image_of_a_standby_does_not_share_its_vote() {
    let (mut cluster, _) = DynamicCluster::running(2, 4, "");
    let (original, image) = (3, cluster.dir.path().join("image"));
    let restore = |from: &Path, to: &Path| {
        std::fs::create_dir_all(to).expect("create the directory");
        std::fs::copy(from.join("votes"), to.join("votes")).expect("copy the file");
    };
    let wait_for_role = |cluster: &DynamicCluster, expected: &str| {
        wait_for(expected, || {
            let status = cluster.get(original, "/status")?.1;
            (status["role"] == expected && status["leader_id"].is_string()).then_some(())
        });
    };
    wait_for_role(&cluster, "observer");
    cluster.kill(original);
    restore(&cluster.data_dir(original), &image);
    cluster.start(original);
    cluster.command_ok(0, &["add", "d"]);
    wait_for_role(&cluster, "follower");

    // The original keeps its disk while it is away. The image runs at the same address.
    cluster.kill(original);
    cluster.command_ok(0, &["remove", "d", "--yes"]);
    let disk = cluster.dir.path().join("original");
    std::fs::rename(cluster.data_dir(original), &disk).expect("the data directory exists");
    restore(&image, &cluster.data_dir(original));
    cluster.start(original);
    wait_for_role(&cluster, "observer");
    cluster.command_ok(0, &["add", "d"]);
    wait_for_role(&cluster, "follower");
    let version = wait_for("a version", || cluster.version());
    wait_for("b to store the voter set", || {
        cluster.get(1, "/voters").filter(|(_, voters)| voters["version"] == version)
    });

    // `a` and the image form a majority on the other side of the partition, so `b` and the original
    // must not form one too.
    cluster.kill(0);
    cluster.kill(original);
    std::fs::remove_dir_all(cluster.data_dir(original)).expect("the data directory exists");
    std::fs::rename(&disk, cluster.data_dir(original)).expect("restore the original disk");
    wait_for("the lease to end", || cluster.leader().is_none().then_some(()));
    cluster.start(original);
    wait_for("b to reject the original's store", || {
        assert_eq!(cluster.leader(), None, "the original votes in place of the image");
        let status = cluster.get(1, "/status")?.1;
        status["no_leader_reason"].as_str()?.contains("vote store lost on d").then_some(())
    });
}
