//! Machines come and go: who votes, changed by commands, by the leader, and after lost disks.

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

use crate::support::flood;
use crate::support::http::Client;
use crate::support::net::Net;
use crate::support::process::{ALONE, Process, program};
use crate::support::watch::Watch;
use crate::support::{wait_for, within};

/// Hosts on one loopback.
const HOSTS: [&str; 10] = ["a", "b", "c", "d", "e", "v", "w", "x", "y", "z"];

/// By when something happens on a machine that has much to do.
const PATIENCE: Duration = Duration::from_secs(40);

/// How long a node has for one answer.
const ANSWER: Duration = Duration::from_secs(5);

struct Site {
    dir: TempDir,
    net: Arc<Net>,
    nodes: Vec<Option<Process>>,
}

fn address(host: usize) -> SocketAddr {
    // Not 127.0.0.1, from where this test asks.
    let [high, low] = [host / 200 + 1, host % 200 + 1].map(|part| part as u8);
    SocketAddr::from(([127, 0, high, low], 8770))
}

/// Those after [`HOSTS`] are not in the configuration.
fn name(host: usize) -> String {
    HOSTS.get(host).map_or_else(|| format!("rented-{host}"), |name| (*name).to_owned())
}

impl Drop for Site {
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

impl Site {
    /// The first so many hosts found the cluster; the file has `more` in it.
    fn new(voters: usize, more: &str) -> Self {
        let lines: Vec<(String, &str)> =
            (0..).zip(HOSTS).map(|(at, name)| (address(at).ip().to_string(), name)).collect();
        let net = Arc::new(Net::new(&lines));
        let dir = tempfile::Builder::new().prefix("ringrift-").tempdir().expect("a directory");
        let site = Self { dir, net, nodes: HOSTS.iter().map(|_| None).collect() };
        let mut text = format!("cluster: test\nvoters: [{}]\n{more}", HOSTS[..voters].join(", "));
        text += "election:\n  heartbeat_interval: 100ms\n  lease: 400ms\n  peer_timeout: 1s\n";
        text += "  election_timeout: 500ms\nhosts:\n";
        for (at, name) in (0..).zip(HOSTS) {
            writeln!(text, "  {name}: {{address: {}}}", address(at).ip()).expect("a text takes it");
        }
        std::fs::write(site.config(), text).expect("a file");
        site
    }

    /// All of them run, and the first leads: a leader that is killed gives its lease up when it is started again.
    fn running(voters: usize, nodes: usize, more: &str) -> (Self, Watch) {
        let mut site = Self::new(voters, more);
        (0..nodes).for_each(|node| site.start(node));
        site.wait_voters(&HOSTS[..voters]);
        wait_for("the first to lead", || {
            let leader = site.leader()?;
            if leader != 0 {
                let mut transfer = program(&site.net);
                transfer.args(["transfer", "--to", HOSTS[0], "--url"]);
                let _again = transfer.arg(address(leader).to_string()).output();
            }
            (leader == 0).then_some(())
        });
        let watch = site.watch(0..nodes);
        let is_heard = || (0..nodes).all(|node| watch.answers(node) > 0);
        wait_for("answers to the watch", || is_heard().then_some(()));
        (site, watch)
    }

    fn watch(&self, nodes: impl Iterator<Item = usize>) -> Watch {
        Watch::start(nodes.map(|node| (Arc::clone(&self.net), address(node))))
    }

    fn config(&self) -> PathBuf {
        self.dir.path().join("config.yaml")
    }

    fn data(&self, node: usize) -> PathBuf {
        self.dir.path().join("data").join(name(node))
    }

    fn start(&mut self, node: usize) {
        self.start_at(node, address(node));
    }

    fn start_at(&mut self, node: usize, at: SocketAddr) {
        let (name, ip) = (name(node), at.ip().to_string());
        let mut command = program(&self.net);
        command.args(["run", ALONE, "--promise-in-data-dir", "--node", &name, "--address", &ip]);
        // A file of its own, since a test may write the next one before a slow start has read this.
        let own = self.dir.path().join(format!("{name}.yaml"));
        std::fs::copy(self.config(), &own).expect("a file");
        command.arg("--config").arg(own).arg("--data-dir").arg(self.data(node));
        let process = Process::start(command, self.dir.path(), &name);
        self.nodes.resize_with(self.nodes.len().max(node + 1), || None);
        self.nodes[node] = Some(process);
    }

    fn kill(&mut self, node: usize) {
        self.nodes[node].take().expect("it runs").kill();
    }

    fn get(&self, node: usize, path: &str) -> Option<(u16, Value)> {
        let end = Instant::now() + ANSWER;
        let answer = self.net.within(|| {
            Client::connect(address(node)).ok()?.request("GET", path, || Instant::now() > end).ok()
        })?;
        Some((answer.status, serde_json::from_str(&answer.body).ok()?))
    }

    fn leader(&self) -> Option<usize> {
        let leads = |&node: &usize| {
            self.nodes[node].is_some()
                && self.get(node, "/leader").is_some_and(|(status, _)| status == 200)
        };
        (0..self.nodes.len()).find(leads)
    }

    /// The voters, as the leader has them.
    fn voters(&self) -> Option<Vec<String>> {
        let answer = self.get(self.leader()?, "/voters")?.1;
        let voters = answer["voters"].as_array()?.iter();
        let names: Vec<&str> = voters.filter_map(|voter| voter["node_id"].as_str()).collect();
        let is_done = answer["confirmed"] == true && answer["next"].is_null();
        is_done.then(|| names.into_iter().map(str::to_owned).collect())
    }

    fn version(&self) -> Option<u64> {
        self.get(self.leader()?, "/voters")?.1["version"].as_u64()
    }

    #[track_caller]
    fn wait_voters(&self, expected: &[&str]) {
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        let found = within(PATIENCE, || self.voters().filter(|voters| *voters == expected));
        assert!(found.is_some(), "{expected:?} are not the voters:\n{}", self.command(0, &[]).1);
    }

    /// `ringrift-p2p voters` with these words, asked of a node: its exit code, and what it says.
    fn command(&self, node: usize, words: &[&str]) -> (Option<i32>, String) {
        let mut command = program(&self.net);
        command.arg("voters").args(words).args(["--url", &address(node).to_string()]);
        let output = command.output().expect("the program runs");
        let said = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&said).into_owned())
    }

    #[track_caller]
    fn done(&self, node: usize, words: &[&str]) -> String {
        let (code, said) = self.command(node, words);
        assert_eq!(code, Some(0), "voters {words:?}: {said}");
        said
    }
}

/// One command each, asked of any node; no restart, and no other file.
#[test]
fn all_five_voters_are_replaced_one_after_the_other() {
    let (site, watch) = Site::running(5, 10, "");
    for (at, (old, new)) in HOSTS[..5].iter().zip(&HOSTS[5..]).enumerate() {
        // Whoever is asked sends the command on to the leader.
        site.done(9 - at, &["replace", old, new]);
        let expected: Vec<&str> = HOSTS[at + 1..=at + 5].to_vec();
        site.wait_voters(&expected);
    }
    let leader = site.leader().expect("somebody leads");
    assert!(leader >= 5, "{} leads", HOSTS[leader]);
    watch.judge(false);
}

/// Machines die for ever, and others with other names are rented. Nobody types a command.
/// `VOTERS_DEATHS=50` goes on for longer.
#[test]
fn the_cluster_outlives_its_machines() {
    let deaths = std::env::var("VOTERS_DEATHS").map_or(5, |text| text.parse().expect("a number"));
    let keys = tempfile::tempdir().expect("a directory");
    let key = keys.path().join("key");
    let more = "standbys: all\nvoters_replace_after: 2s\n";
    let mut site =
        Site::new(3, &format!("gossip: {{key_file: {}, plaintext: deny}}\n{more}", key.display()));
    std::fs::write(&key, "1".repeat(64) + "\n").expect("a file");
    std::fs::set_permissions(&key, Permissions::from_mode(0o600)).expect("our own file");
    let rented = HOSTS.len()..HOSTS.len() + deaths;
    let watch = site.watch((0..3).chain(rented.clone()));
    (0..3).for_each(|node| site.start(node));
    site.wait_voters(&HOSTS[..3]);
    let text = std::fs::read_to_string(site.config()).expect("the file");
    let timings = text.split_once("hosts:").expect("the hosts").0.replace("voters: [a, b, c]", "");
    for machine in rented {
        let leader = wait_for("a leader", || site.leader());
        // A new machine gets a new file: it has to find somebody who lives.
        let present = site.done(leader, &["export"]);
        std::fs::write(site.config(), format!("{timings}{present}")).expect("a file");
        site.start(machine);
        let voters = wait_for("three voters", || site.voters().filter(|voters| voters.len() == 3));
        // The leader dies every other time.
        let follower = (0..machine).find(|&it| it != leader && voters.contains(&name(it)));
        let dead = if machine % 2 == 0 { leader } else { follower.expect("there are two") };
        site.kill(dead);
        let is_replaced =
            || site.voters().filter(|voters| voters.len() == 3 && voters.contains(&name(machine)));
        let replaced = within(PATIENCE, is_replaced);
        let log = || site.nodes[machine].as_ref().map(Process::log).unwrap_or_default();
        assert!(replaced.is_some(), "{} stays; {} says\n{}", name(dead), name(machine), log());
    }
    watch.judge(true);
}

/// A new container on an empty volume has the name of a voter and none of its votes.
#[test]
fn a_voter_that_has_lost_its_disk_comes_back_by_itself() {
    let (mut site, watch) = Site::running(3, 3, "");
    for node in [1, 2, 0, 1] {
        let before = wait_for("a version", || site.version());
        site.kill(node);
        std::fs::remove_dir_all(site.data(node)).expect("it had a directory");
        site.start(node);
        // It leaves, and joins again.
        wait_for("a newer version", || site.version().filter(|&now| now >= before + 2));
        site.wait_voters(&HOSTS[..3]);
    }
    watch.judge(true);
}

/// A rented machine is stopped and started, keeps its disk, and gets another address. The other voters
/// find it by what an operator says to one of them, and later ones by the voter set.
#[test]
fn a_voter_that_has_moved_votes_again_after_a_word_of_the_operator() {
    let (mut site, watch) = Site::running(3, 3, "");
    let leader = site.leader().expect("somebody leads");
    let [moved, other] = [1, 2].map(|next| (leader + next) % 3);
    let version = site.version();
    site.kill(moved);
    let at = address(HOSTS.len());
    site.start_at(moved, at);
    let command = format!("voters add {}={at}", name(moved));
    wait_for("the remedy is told", || site.command(other, &[]).1.contains(&command).then_some(()));
    assert_eq!(site.version(), version, "its votes may be those of a copy of its disk");
    site.kill(leader);
    wait_for("without its vote there is no leader", || {
        let status = site.get(other, "/status")?.1;
        status["no_leader_reason"].as_str()?.contains(&command).then_some(())
    });
    site.done(other, &["add", &format!("{}={at}", name(moved))]);
    let leads = |site: &Site, node| {
        wait_for("a leader", || {
            site.get(node, "/status")?.1["leader_id"].is_string().then_some(())
        });
    };
    leads(&site, other);
    // This one was not there when the operator spoke.
    site.start(leader);
    let knows = || site.get(leader, "/voters").filter(|(_, it)| it["version"].as_u64() > version);
    let log = || site.nodes[other].as_ref().map(Process::log).unwrap_or_default();
    assert!(within(PATIENCE, knows).is_some(), "{:?} {}", site.get(other, "/voters"), log());
    site.kill(other);
    leads(&site, leader);
    watch.judge(false);
}

/// A machine that comes back from an old backup knows voters that are none any more.
#[test]
fn a_disk_from_before_two_changes_disturbs_nobody() {
    let (mut site, watch) = Site::running(3, 5, "");
    site.kill(2);
    let backup = site.dir.path().join("backup");
    std::fs::create_dir(&backup).expect("a directory");
    for file in std::fs::read_dir(site.data(2)).expect("its directory").flatten() {
        if file.file_type().is_ok_and(|kind| kind.is_file()) {
            std::fs::copy(file.path(), backup.join(file.file_name())).expect("a copy");
        }
    }
    site.start(2);
    site.done(0, &["replace", "b", "d"]);
    site.done(0, &["replace", "c", "e"]);
    site.wait_voters(&["a", "d", "e"]);
    // If one of those that were taken out led, it has handed over.
    watch.judge(false);
    let watch = site.watch(0..5);
    site.kill(2);
    std::fs::remove_dir_all(site.data(2)).expect("it had a directory");
    std::fs::rename(&backup, site.data(2)).expect("the old files are back");
    site.start(2);
    wait_for("c knows that it is no voter", || {
        let status = site.get(2, "/status")?.1;
        (status["role"] == "observer" && status["leader_id"].is_string()).then_some(())
    });
    site.wait_voters(&["a", "d", "e"]);
    watch.judge(true);
}

/// A file is only good for a new cluster.
#[test]
fn two_files_with_other_voters_change_nothing() {
    let (mut site, watch) = Site::running(3, 3, "");
    let text = std::fs::read_to_string(site.config()).expect("the file");
    for (node, others) in [(1, "[b, d]"), (2, "[c, e]")] {
        site.kill(node);
        let other = text.replace("[a, b, c]", others);
        std::fs::write(site.config(), other).expect("a file");
        site.start(node);
        site.wait_voters(&HOSTS[..3]);
    }
    watch.judge(true);
}

/// The leader is cut off with most of its lease ahead. Of the other two one has lost its disk, with
/// its promise, and the file of the other has a short lease.
#[test]
fn a_lost_disk_and_different_leases_make_no_second_leader() {
    let mut site = Site::new(3, "");
    let text = std::fs::read_to_string(site.config()).expect("the file");
    let long = text.replace("lease: 400ms", "lease: 8s");
    std::fs::write(site.config(), &long).expect("a file");
    let watch = site.watch(0..3);
    (0..3).for_each(|node| site.start(node));
    site.wait_voters(&HOSTS[..3]);
    let leader = wait_for("a leader", || site.leader());
    let [wiped, short] = [1, 2].map(|next| (leader + next) % 3);
    site.kill(short);
    std::fs::write(site.config(), &text).expect("a file");
    site.start(short);
    site.wait_voters(&HOSTS[..3]);
    let ip = address(leader).ip();
    site.net.nft(&format!(
        "add table inet cut\n\
         add chain inet cut input {{ type filter hook input priority 0; }}\n\
         add rule inet cut input ip saddr {ip} ip daddr 127.0.1.0/24 drop\n\
         add rule inet cut input ip daddr {ip} ip saddr 127.0.1.0/24 drop\n"
    ));
    site.kill(wiped);
    std::fs::remove_dir_all(site.data(wiped)).expect("it had a directory");
    std::fs::write(site.config(), &long).expect("a file");
    site.start(wiped);
    wait_for("the lease ends", || site.leader().is_none().then_some(()));
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(site.leader(), None, "one vote store of three is no majority");
    site.net.nft("delete table inet cut\n");
    site.wait_voters(&HOSTS[..3]);
    watch.judge(true);
}

/// Whoever is on the way can send again what the leader said of earlier voters, with its address. One
/// voter has just started, and one has an empty disk: they know nothing better.
#[test]
fn no_earlier_voters_come_back_with_what_was_said_of_them() {
    const SAID: usize = 300;
    let (mut site, watch) = Site::running(3, 5, "");
    let listeners = [1, 2].map(|node| match address(node) {
        SocketAddr::V4(at) => (node, at),
        SocketAddr::V6(_) => unreachable!("it is an IPv4 address"),
    });
    let recorded = std::thread::scope(|scope| {
        let net = &site.net;
        let listen = |(_, at)| scope.spawn(move || flood::overhear(net, at, SAID));
        let listening = listeners.map(listen);
        while !listening.iter().all(|it| it.is_finished()) {
            site.done(0, &["add", "d"]);
            site.done(0, &["remove", "d"]);
        }
        listening.map(|it| it.join().expect("a recording"))
    });
    site.done(0, &["add", "e"]);
    site.wait_voters(&["a", "b", "c", "e"]);
    // If d led when it was taken out, it has handed over.
    watch.judge(false);
    let watch = site.watch(0..5);
    let before = site.version();
    site.kill(1);
    site.kill(2);
    std::fs::remove_dir_all(site.data(2)).expect("it had a directory");
    site.start(1);
    site.start(2);
    for ((_, at), said) in listeners.iter().zip(&recorded) {
        flood::repeat(&site.net, *at, said, Duration::from_millis(3));
    }
    site.wait_voters(&["a", "b", "c", "e"]);
    // c has left and joined again, for its disk.
    assert_eq!(site.version(), before.map(|version| version + 2));
    // Two of four were away for a moment, so that another than a may lead now.
    wait_for("a leader", || site.leader());
    watch.judge(true);
}

/// One waits for the other.
#[test]
fn two_operators_change_the_voters_at_once() {
    let (site, watch) = Site::running(3, 5, "");
    let (one, two) = std::thread::scope(|scope| {
        let one = scope.spawn(|| site.command(0, &["add", "d"]));
        let two = scope.spawn(|| site.command(1, &["add", "e"]));
        (one.join().expect("an answer"), two.join().expect("an answer"))
    });
    assert_eq!((one.0, two.0), (Some(0), Some(0)), "{one:?}, {two:?}");
    site.wait_voters(&HOSTS[..5]);
    watch.judge(true);
}

#[test]
fn a_new_cluster_starts_without_a_missing_machine_only_when_told() {
    let mut site = Site::new(3, "");
    site.start(0);
    site.start(1);
    let waiting = || site.get(0, "/voters")?.1["waiting"].as_str().map(str::to_owned);
    let command = "ringrift-p2p voters init --missing c";
    wait_for("the reason", || waiting().filter(|it| it.contains(command)));
    let (code, said) = site.command(0, &["init", "--missing", "b"]);
    assert_eq!(code, Some(75), "b answers: {said}");
    site.done(1, &["init", "--missing", "c"]);
    site.wait_voters(&["a", "b"]);
    site.start(2);
    site.wait_voters(&["a", "b", "c"]);
}

#[test]
fn a_cluster_that_has_lost_its_majority_goes_on_after_a_word_of_the_operator() {
    let mut site = Site::new(3, "");
    (0..4).for_each(|node| site.start(node));
    site.wait_voters(&HOSTS[..3]);
    site.kill(1);
    let (code, said) = site.command(0, &["rescue", "--lost", "b", "--yes-these-are-off", "b"]);
    assert_eq!(code, Some(75), "there is a majority: {said}");
    site.kill(2);
    wait_for("there is no leader", || site.leader().is_none().then_some(()));
    let (code, said) = site.command(0, &["rescue", "--lost", "b,c", "--yes-these-are-off", "b"]);
    assert_eq!(code, Some(75), "other names: {said}");
    wait_for("the names of all that are silent", || {
        let (code, said) = site.command(0, &["rescue", "--lost", "b", "--yes-these-are-off", "b"]);
        (code == Some(75) && said.contains("add c,e,v,w,x,y,z")).then_some(())
    });
    let all = "b,c,e,v,w,x,y,z";
    let (_, said) = site.command(0, &[]);
    assert!(said.contains(&format!("`ringrift-p2p voters rescue --lost {all}`")), "{said}");
    site.done(0, &["rescue", "--lost", all, "--yes-these-are-off", all]);
    wait_for("a leads", || site.leader().filter(|&leader| leader == 0));
    // The lost ones come back without their disks, and are taken in again.
    for node in [1, 2] {
        std::fs::remove_dir_all(site.data(node)).expect("it had a directory");
        site.start(node);
    }
    site.wait_voters(&["a", "b", "c"]);
}

/// `d` is imaged as a standby, becomes a voter, is cut off and is removed. A machine that starts from the image is
/// added under the same name. The original then returns on the minority side of a partition.
#[test]
fn image_of_a_standby_does_not_share_its_vote() {
    let (mut site, _) = Site::running(2, 4, "");
    let (original, image) = (3, site.dir.path().join("image"));
    let restore = |from: &Path, to: &Path| {
        std::fs::create_dir_all(to).expect("a directory");
        std::fs::copy(from.join("votes"), to.join("votes")).expect("a copy");
    };
    let role = |site: &Site, expected: &str| {
        wait_for(expected, || {
            let status = site.get(original, "/status")?.1;
            (status["role"] == expected && status["leader_id"].is_string()).then_some(())
        });
    };
    role(&site, "observer");
    site.kill(original);
    restore(&site.data(original), &image);
    site.start(original);
    site.done(0, &["add", "d"]);
    role(&site, "follower");

    // The original keeps its disk while it is away. The image runs at the same address.
    site.kill(original);
    site.done(0, &["remove", "d", "--yes"]);
    let disk = site.dir.path().join("original");
    std::fs::rename(site.data(original), &disk).expect("its directory");
    restore(&image, &site.data(original));
    site.start(original);
    role(&site, "observer");
    site.done(0, &["add", "d"]);
    role(&site, "follower");
    let version = wait_for("a version", || site.version());
    wait_for("b to store the voter set", || {
        site.get(1, "/voters").filter(|(_, voters)| voters["version"] == version)
    });

    // `a` and the image are a majority on the far side, so `b` and the original must not be one.
    site.kill(0);
    site.kill(original);
    std::fs::remove_dir_all(site.data(original)).expect("its directory");
    std::fs::rename(&disk, site.data(original)).expect("the original disk");
    wait_for("the lease to end", || site.leader().is_none().then_some(()));
    site.start(original);
    wait_for("b to reject the original's store", || {
        assert_eq!(site.leader(), None, "the original votes in place of the image");
        let status = site.get(1, "/status")?.1;
        status["no_leader_reason"].as_str()?.contains("without their vote store: d").then_some(())
    });
}
