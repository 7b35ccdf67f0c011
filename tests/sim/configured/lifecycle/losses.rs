//! Lets every node keep its data, lose it, disappear or be cut off, and then follows the advice in
//! `status`.
//!
//! Once the network is back, there must be one leader if any node may lead. There must never be two,
//! and a stop of the work must not be lost without a warning. The machines that have disappeared
//! then [return](super::aftermath).

use ringrift_proto::election::VoterChange;
use ringrift_proto::node::{Command, Refused, Reply};
use ringrift_proto::rng::Rng;
use ringrift_wire::NodeId;
use std::collections::BTreeMap;

use super::aftermath::{LostMachines, check_return};
use super::deployment::{Deployment, File, Name, name_of};
use super::pick;
use crate::configured::net::{Conditions, id};

/// How often the operator looks at the cluster and acts, during the partition and after it.
const ROUNDS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    KeepsRunning,
    Restarts,
    LosesData,
    Gone,
    CutOff,
}

/// A remedy that a problem recommends.
#[derive(Clone, Debug)]
enum Remedy {
    Rescue {
        on: Name,
        lost: Vec<Name>,
    },
    Init {
        on: Name,
        missing: Vec<Name>,
    },
    /// List the remaining machines under `voters`.
    EditFile,
    /// Delete the data of the machines that belong to another cluster than the leader.
    DeleteData(Vec<Name>),
}

/// Returns the names after `option` in a command line.
fn names_after(option: &str, command: &str) -> Vec<Name> {
    let list = command.split(' ').skip_while(|word| *word != option).nth(1);
    list.map_or_else(Vec::new, |list| list.split(',').map(name_of).collect())
}

fn ids(names: &[Name]) -> Vec<NodeId> {
    names.iter().map(|name| id(name)).collect()
}

struct Operator {
    cluster: Deployment,
    rng: Rng,
    /// Whether a remedy that was applied has warned that a stop of the work is lost.
    was_warned: bool,
    log: String,
}

impl Operator {
    /// Reads the remedy in the text of one of `node`'s problems.
    fn read(&self, node: Name, text: &str) -> Option<Remedy> {
        if text.contains("delete its data directory") && self.cluster.leaders() == [node] {
            let mut named = self.cluster.running();
            named.retain(|name| {
                text.split([' ', ','])
                    .take_while(|word| !word.starts_with("belong"))
                    .any(|word| word == *name)
            });
            return Some(Remedy::DeleteData(named));
        }
        if text.contains("under `voters`") {
            return Some(Remedy::EditFile);
        }

        let text = text.replace("`sudo ", "`");
        let (before, command) = text.split_once("`ringrift-p2p voters ")?;
        let (command, _) = command.split_once('`')?;
        let mut machines = self.cluster.running().into_iter();
        let on = machines.find(|name| before.ends_with(&format!("On {name}: "))).unwrap_or(node);
        if command.starts_with("init") {
            return Some(Remedy::Init { on, missing: names_after("--missing", command) });
        }
        if !command.starts_with("rescue") || before.contains("A witness cannot lead") {
            return None;
        }

        let mut lost = names_after("--lost", command);
        if command.contains("--lost-workers") {
            let status = self.cluster.status(on);
            for &worker in &status.non_voting_members {
                if status.member(worker).is_some_and(|member| !member.is_reachable()) {
                    lost.push(name_of(worker.as_str()));
                }
            }
        }
        Some(Remedy::Rescue { on, lost })
    }

    /// Returns whether a remedy would declare a running machine lost, or ignore a warning in `text`.
    fn is_ruled_out(&self, remedy: &Remedy, text: &str) -> bool {
        let running = self.cluster.running();
        let is_partitioned = !self.cluster.net.cut.is_empty();
        if is_partitioned && text.contains("merely cut off") {
            return true;
        }

        match remedy {
            Remedy::Rescue { lost: names, .. } | Remedy::Init { missing: names, .. } => {
                names.iter().any(|name| running.contains(name))
            }
            Remedy::EditFile => {
                let has_data = running.iter().any(|name| !self.cluster.voter_set(name).is_empty());
                let may_lead =
                    running.iter().any(|name| !self.cluster.file.witnesses.contains(name));
                !may_lead || (has_data && text.contains("no other node"))
            }
            Remedy::DeleteData(_) => false,
        }
    }

    /// Returns whether the remedy is a rescue by a node that has only a few seconds, on a lossy network,
    /// to learn the voter set and which of its voters can vote.
    fn may_miss_lost_stores(&self, remedy: &Remedy) -> bool {
        let Remedy::Rescue { on, .. } = remedy else { return false };
        self.cluster.voter_set(on).is_empty() && self.cluster.net.conditions.loss > 0
    }

    fn apply(&mut self, remedy: Remedy) -> Option<Reply> {
        let cluster = &mut self.cluster;
        match remedy {
            Remedy::Rescue { on, lost } => {
                Some(cluster.command(on, Command::Rescue { lost: ids(&lost) }))
            }
            Remedy::Init { on, missing } => {
                let command = Command::StartWithout { missing: ids(&missing) };
                match cluster.command(on, command.clone()) {
                    Reply::NotBootstrapNode { bootstrap_node: Some(other) } => {
                        Some(cluster.command(name_of(other.as_str()), command))
                    }
                    reply => Some(reply),
                }
            }
            Remedy::EditFile => {
                let remaining = cluster.running();
                cluster.file.add_hosts(&remaining);
                cluster.file.voters.clone_from(&remaining);
                cluster.restart(&remaining);
                None
            }
            Remedy::DeleteData(names) => {
                cluster.wipe(&names);
                cluster.start(&names);
                None
            }
        }
    }

    /// Looks at the nodes in a random order, and applies the first remedy that is not ruled out.
    fn act(&mut self) {
        let mut nodes = self.cluster.running();
        self.rng.shuffle(&mut nodes);
        for node in nodes {
            for problem in self.cluster.problems(node) {
                let text = format!("{} {}", problem.text, problem.fix.unwrap_or_default());
                let Some(remedy) = self.read(node, &text) else { continue };
                if self.is_ruled_out(&remedy, &text) {
                    continue;
                }

                self.log += &format!("{node} advises {remedy:?}\n");
                let may_miss_lost_stores = self.may_miss_lost_stores(&remedy);
                match self.apply(remedy) {
                    None => self.was_warned |= text.contains("`work stop`"),
                    Some(Reply::Done { note, .. }) => {
                        self.was_warned |= note.unwrap_or_default().contains("`work stop`");
                    }
                    // The node has learned the voter set, and gives other advice from now on.
                    Some(Reply::Refused(Refused::ClusterExists)) => {}
                    // The manual says to repeat the command.
                    Some(Reply::Refused(Refused::HasQuorum)) if may_miss_lost_stores => {}
                    // Only the rescuer knows all its members, so the refusal completes the advice.
                    Some(Reply::Refused(Refused::OthersUnresponsive { .. })) => continue,
                    Some(refusal) => {
                        panic!("{refusal:?} in {}{}", self.log, self.cluster.describe())
                    }
                }
                return;
            }
        }
    }

    /// Gives the leader's address to the nodes that know no running machine, as the manual says of lost
    /// workers. Their own advice would be a second rescue. Returns whether there were any.
    fn rejoin_stranded_nodes(&mut self) -> bool {
        let cluster = &mut self.cluster;
        let [leader] = cluster.leaders()[..] else { return false };
        let running = cluster.running();
        if running.iter().any(|name| cluster.file.hosts.contains(name)) {
            return false;
        }

        let mut stranded = running.clone();
        stranded.retain(|name| {
            let voters = cluster.voter_set(name);
            !voters.is_empty() && !running.iter().any(|other| voters.contains(id(other)))
        });
        if stranded.is_empty() {
            return false;
        }

        self.log += &format!("{stranded:?} are joined again\n");
        cluster.file.add_hosts(&[leader]);
        cluster.restart(&stranded);
        true
    }

    fn work_on_the_cluster(&mut self) {
        for _ in 0..ROUNDS {
            self.cluster.run(50);
            if self.cluster.agreed_leader().is_some() {
                return;
            }
            if !self.rejoin_stranded_nodes() {
                self.act();
            }
        }
    }
}

/// Builds a cluster whose work is stopped, and which has removed a dead worker.
fn random_cluster(rng: &mut Rng, seed: u64) -> Deployment {
    let voters = &["a", "b", "c", "d", "e"][..[1, 3, 3, 5][rng.below(4) as usize]];
    let mut others = vec!["s1", "w1"];
    others.retain(|_| rng.below(3) > 0);

    let mut file = File::listing(voters);
    match rng.below(4) {
        0 => {}
        1 => {
            file.add_hosts(&others);
            file.add_hosts(&["w2"]);
            file.has_key = rng.below(2) == 0;
        }
        _ => file = File::from_setup(voters),
    }
    if file.voters.len() > 1 && rng.below(2) == 0 {
        file.witnesses.push(pick(rng, voters));
    }

    let mut cluster = Deployment::new(file, 1, seed);
    others.push("w2");
    cluster.bootstrap(voters, &others);
    cluster.stop_work();
    cluster.wipe(&["w2"]);
    cluster.run(10);
    cluster.change_voters(VoterChange::Remove(id("w2")));
    cluster
}

/// Returns whether the voters bootstrap by themselves, as in a new cluster. No command is involved
/// that could warn of the lost stop, so the manual states this limit.
fn looks_like_a_new_cluster(file: &File, fates: &BTreeMap<Name, Fate>) -> bool {
    let reports_the_set =
        |host| matches!(fates.get(host), Some(Fate::KeepsRunning | Fate::Restarts));
    file.voter_count.is_none()
        && file.voters.iter().all(|voter| fates[voter] == Fate::LosesData)
        && !file.hosts.iter().any(reports_the_set)
}

fn check_recovery(seed: u64) {
    let mut rng = Rng::new(seed);
    let mut cluster = random_cluster(&mut rng, seed);
    let voter_set = cluster.voter_set(cluster.leaders()[0]);
    let mut lost = LostMachines { names: Vec::new(), file: cluster.file.clone(), voter_set };
    cluster.net.conditions = Conditions::random(&mut rng);
    // The lease adapts to the network.
    cluster.run(10);

    // Each seed favors one fate, so that all nodes often share it.
    let mut choices =
        vec![Fate::KeepsRunning, Fate::Restarts, Fate::LosesData, Fate::Gone, Fate::CutOff];
    choices.extend(
        [[Fate::LosesData, Fate::LosesData, Fate::Gone, Fate::CutOff][rng.below(4) as usize]; 4],
    );
    let mut fates = BTreeMap::new();
    for name in cluster.running() {
        fates.insert(name, choices[rng.below(choices.len() as u64) as usize]);
    }

    let mut returning = Vec::new();
    let mut cut_off = Vec::new();
    for (&name, fate) in &fates {
        match fate {
            Fate::KeepsRunning => {}
            Fate::Restarts => cluster.power_off(&[name]),
            Fate::LosesData => cluster.wipe(&[name]),
            Fate::Gone => lost.names.push(name),
            Fate::CutOff => cut_off.push(name),
        }
        if matches!(fate, Fate::Restarts | Fate::LosesData) {
            returning.push(name);
        }
    }
    cluster.power_off(&lost.names);
    let group_size = [1, fates.len()][rng.below(2) as usize];
    for side in cut_off.chunks(group_size) {
        cluster.partition(side);
    }
    cluster.run(5 + rng.below(20) as u32);
    cluster.start(&returning);

    let may_lose_stop = looks_like_a_new_cluster(&cluster.file, &fates);
    let log = format!("seed {seed}: {fates:?}\n");
    let mut operator = Operator { cluster, rng, was_warned: false, log };
    if !cut_off.is_empty() {
        operator.work_on_the_cluster();
        operator.log += "the network is back\n";
        operator.cluster.net.cut.clear();
    }
    operator.work_on_the_cluster();

    let Operator { mut cluster, mut rng, was_warned, log } = operator;
    if cluster.running().iter().all(|name| cluster.file.witnesses.contains(name)) {
        return;
    }
    cluster.wait_until(&format!("a leader in {log}"), |cluster| cluster.agreed_leader().is_some());
    let is_stopped = cluster.voter_set(cluster.leaders()[0]).work_stop.is_some();
    assert!(
        is_stopped || was_warned || may_lose_stop,
        "the stop was lost in {log}{}",
        cluster.describe()
    );

    if !lost.names.is_empty() {
        check_return(cluster, &mut rng, lost, log);
    }
}

#[test]
fn losses_sweep() {
    super::sweep("LOSSES_SEED", check_recovery);
}

#[test]
fn voters_that_have_all_lost_their_stores_report_it_and_can_be_rescued() {
    for rescuer in ["b", "w1"] {
        let mut cluster = Deployment::three_voters(&["w1"]);
        cluster.file.add_hosts(&["w1"]);
        cluster.wipe(&["a", "b", "c"]);
        cluster.start(&["a", "b", "c"]);
        cluster.wait_until("every node to report the lost quorum", |cluster| {
            cluster.running().iter().all(|name| cluster.problem(name, "no_quorum").is_some())
        });

        cluster.command(rescuer, Command::Rescue { lost: Vec::new() });
        assert_eq!(cluster.wait_for_leader(), rescuer);
    }
}

#[test]
fn init_is_refused_if_an_unlisted_worker_has_a_voter_set() {
    let mut cluster = Deployment::three_voters(&["w1"]);
    cluster.wipe(&["a", "b", "c"]);
    cluster.run(20);
    cluster.start(&["a", "b"]);
    cluster.run(20);

    let reply = cluster.command("a", Command::StartWithout { missing: vec![id("c")] });
    assert_eq!(reply, Reply::Refused(Refused::ClusterExists));
}
