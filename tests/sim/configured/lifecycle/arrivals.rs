//! Moves machines from one cluster to another with their data. Both clusters have a random history.
//!
//! The receiving cluster must keep its voters, its locks, its standbys and any stop of its work, and
//! must have a leader. An arrival either joins, or is reported with a remedy that works.

use ringrift_proto::election::VoterChange;
use ringrift_proto::node::Command;
use ringrift_proto::rng::Rng;
use ringrift_wire::{LockName, Voter, WorkStop};

use super::deployment::{Deployment, File, Name};
use super::{flip, pick};
use crate::configured::net::{Conditions, SECOND, id};

const PRODUCTION_NAMES: [Name; 6] = ["a", "b", "c", "d", "e", "f"];
const OTHER_NAMES: [Name; 6] = ["p", "q", "r", "x", "y", "z"];

/// What has happened to a cluster since its bootstrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum History {
    Uneventful,
    ReplacedVoter,
    ReplacedVoterAndUpdatedFile,
    ShrunkToOneVoter,
    RescuedByVoter,
    RescuedByStandby,
}

#[derive(Clone, Debug)]
struct Plan {
    voters: Vec<Name>,
    /// The machine that replaces a voter, or rescues the cluster.
    spare: Name,
    is_from_setup: bool,
    history: History,
    is_stopped: bool,
    /// Decides which of the two clusters has the later terms.
    starts_after_seconds: u32,
}

impl Plan {
    fn random(rng: &mut Rng, names: [Name; 6]) -> Self {
        let count = pick(rng, &[1, 3, 3, 5]);
        // With this choice, one cluster can be bootstrapped with the names in the other's updated file.
        let mut voters = names[..=count].to_vec();
        let spare = voters.remove(pick(rng, &[count, count, count - 1]));

        let is_from_setup = flip(rng);
        let mut histories =
            vec![History::Uneventful, History::ReplacedVoter, History::RescuedByStandby];
        if !is_from_setup {
            histories.extend([History::ReplacedVoterAndUpdatedFile; 2]);
        }
        if count > 1 {
            histories.push(History::RescuedByVoter);
        }
        if count > 1 && !is_from_setup {
            histories.push(History::ShrunkToOneVoter);
        }

        let history = pick(rng, &histories);
        let starts_after_seconds = pick(rng, &[0, 3_000]);
        Self { voters, spare, is_from_setup, history, is_stopped: flip(rng), starts_after_seconds }
    }

    fn build(&self, subnet: u8, worker: Name, seed: u64) -> Deployment {
        let file = if self.is_from_setup {
            File::from_setup(&self.voters)
        } else {
            File::listing(&self.voters)
        };
        let mut cluster = Deployment::new(file, subnet, seed);
        cluster.net.now = cluster.net.now + SECOND * self.starts_after_seconds;
        cluster.bootstrap(&self.voters, &[worker]);
        cluster.acquire(&format!("lock-{subnet}"));

        self.live_through_history(&mut cluster);
        if self.is_stopped {
            cluster.stop_work();
        }
        // A machine that joins later needs the address of a current voter.
        cluster.wait_for_leader();
        let voters = cluster.voters();
        cluster.file.add_hosts(&voters);
        cluster
    }

    fn live_through_history(&self, cluster: &mut Deployment) {
        let (&last, others) = self.voters.split_last().unwrap();
        match self.history {
            History::Uneventful => {}
            History::ReplacedVoter | History::ReplacedVoterAndUpdatedFile => {
                cluster.replace(last, self.spare);
                cluster.wipe(&[last]);
            }
            History::ShrunkToOneVoter => {
                for &voter in others {
                    cluster.change_voters(VoterChange::Remove(id(voter)));
                    cluster.wipe(&[voter]);
                }
            }
            History::RescuedByVoter => cluster.lose_quorum_and_rescue(last),
            History::RescuedByStandby => {
                cluster.start(&[self.spare]);
                cluster.run(5);
                cluster.lose_quorum_and_rescue(self.spare);
            }
        }

        if self.history == History::ReplacedVoterAndUpdatedFile {
            cluster.file = File::listing(&cluster.voters());
            cluster.restart(&cluster.running());
        }
    }
}

/// Chooses the machines that leave staging: a worker, a standby, a minority of the voters, or the
/// only voter.
fn choose_arrivals(rng: &mut Rng, plan: &Plan, staging: &mut Deployment) -> Vec<Name> {
    let mut voters = staging.voters();
    rng.shuffle(&mut voters);
    match rng.below(4) {
        0 => vec!["w2"],
        1 => {
            staging.start(&["s3"]);
            staging.wait_for_leader();
            vec!["s3"]
        }
        _ if voters.len() > 1 => voters[..voters.len() / 2].to_vec(),
        // The only voter of a cluster with a longer history can look like a rescuer; see proof.md.
        _ if plan.history == History::Uneventful => voters,
        _ => vec!["w2"],
    }
}

/// What the receiving cluster must keep.
#[derive(Debug, PartialEq, Eq)]
struct Kept {
    voters: Vec<Option<Voter>>,
    work_stop: Option<WorkStop>,
    locks: Vec<(LockName, u64)>,
    removed_members: Vec<Name>,
}

struct Production {
    cluster: Deployment,
    /// The voters and the other members from before the arrival.
    voters: Vec<Name>,
    members: Vec<Name>,
    /// Describes the run in a failure's message.
    context: String,
}

impl Production {
    /// Waits until the cluster's own machines follow one leader, and returns it.
    fn wait_for_leader(&mut self) -> Name {
        let machines = [&self.voters[..], &self.members].concat();
        let what = format!("a leader in {}", self.context);
        self.cluster.wait_until(&what, |cluster| cluster.leader_of(&machines).is_some());
        self.cluster.leader_of(&machines).unwrap()
    }

    fn observe(&mut self) -> Kept {
        self.wait_for_leader();
        // A new leader has to recover the lock table first.
        self.cluster.run(5);
        let leader = self.wait_for_leader();
        let status = self.cluster.status(leader);

        let mut removed_members = self.members.clone();
        removed_members.retain(|member| self.cluster.status(member).removed);
        Kept {
            voters: self
                .voters
                .iter()
                .map(|voter| status.voter_set.get(id(voter)).copied())
                .collect(),
            work_stop: status.voter_set.work_stop,
            locks: status.locks.iter().map(|held| (held.lock, held.grant.token)).collect(),
            removed_members,
        }
    }

    #[track_caller]
    fn assert_unharmed(&mut self, before: &Kept) {
        assert_eq!(self.observe(), *before, "{}\n{}", self.context, self.cluster.describe());
    }

    /// Restarts the other members while the voters are off, and then starts the voters one by one.
    fn restart(&mut self) {
        self.cluster.power_off(&self.voters);
        self.cluster.restart(&self.members);
        for &voter in &self.voters {
            self.cluster.run(12);
            self.cluster.start(&[voter]);
        }
        self.cluster.run(40);
    }

    /// Checks that an arrival has joined, or else is reported and cannot impose its voter set.
    fn assert_joined_or_reported(&mut self, arrival: Name) {
        let leader = self.wait_for_leader();
        if self.cluster.follows(arrival, leader) {
            return;
        }

        let state = format!("{}\n{}", self.context, self.cluster.describe());
        assert!(!arrival.starts_with('w'), "a worker has not joined in {state}");
        let has_two_leaders = self.cluster.leaders().len() > 1;
        let code = if has_two_leaders { "two_clusters" } else { "other_cluster" };
        let problem = self.cluster.problem(leader, code);
        let problem = problem.unwrap_or_else(|| panic!("no {code} in {state}"));
        assert!(problem.text.split([' ', ',']).any(|word| word == arrival), "{state}");
        assert!(problem.fix.unwrap().contains("delete its data directory"), "{state}");

        // A rescue would make the arrival's voter set the newest.
        let lost =
            [PRODUCTION_NAMES, OTHER_NAMES].concat().into_iter().filter(|name| *name != arrival);
        self.cluster.command(arrival, Command::Rescue { lost: lost.map(id).collect() });
        assert_eq!(self.cluster.status(arrival).rescue, None, "{state}");
    }
}

fn check_arrival(seed: u64) {
    let mut rng = Rng::new(seed);
    let plan = Plan::random(&mut rng, PRODUCTION_NAMES);
    let names = pick(&mut rng, &[PRODUCTION_NAMES, PRODUCTION_NAMES, OTHER_NAMES]);
    let staging_plan = Plan::random(&mut rng, names);

    // Staging has removed a worker that is named like production's.
    let mut staging = staging_plan.build(9, "w2", seed);
    staging.start(&["w1"]);
    staging.run(3);
    staging.change_voters(VoterChange::Remove(id("w1")));
    let mut arrivals = choose_arrivals(&mut rng, &staging_plan, &mut staging);
    staging.power_off(&staging.running());

    // A machine with a voter's name takes its place, which must leave a majority.
    let mut cluster = plan.build(1, "w1", seed);
    let mut voters = cluster.voters();
    let displaced = arrivals.iter().filter(|name| voters.contains(name)).count();
    if 2 * displaced >= voters.len() {
        arrivals = vec!["w2"];
    }
    let members = if voters.len() > 1 { vec!["s1", "s2", "w1"] } else { vec!["w1"] };
    voters.retain(|voter| !arrivals.contains(voter));
    cluster.restart(&members);
    cluster.wait_for_leader();
    cluster.wipe(&arrivals);
    cluster.net.allows_many_leaders = true;

    let is_during_outage = flip(&mut rng);
    cluster.net.conditions = Conditions::random(&mut rng);
    // The lease adapts to the network.
    cluster.run(10);
    let context = format!(
        "seed {seed}: {arrivals:?} from {staging_plan:?} to {plan:?}, outage: {is_during_outage}"
    );
    let mut production = Production { cluster, voters, members, context };
    let before = production.observe();
    let leader = production.wait_for_leader();
    let elected_at = production.cluster.status(leader).election.leader_since;

    if is_during_outage {
        production.cluster.power_off(&production.voters);
    }
    for &arrival in &arrivals {
        production.cluster.data.insert(arrival, staging.data[arrival].clone());
    }
    production.cluster.start(&arrivals);
    production.cluster.run(30);
    if !is_during_outage {
        production.assert_unharmed(&before);
        let lease = production.cluster.status(leader).lease;
        assert_eq!(lease.map(|lease| lease.since), elected_at, "{}", production.context);
    }

    production.restart();
    production.assert_unharmed(&before);

    for &arrival in &arrivals {
        production.assert_joined_or_reported(arrival);
    }
    let leader = production.wait_for_leader();
    arrivals.retain(|arrival| !production.cluster.follows(arrival, leader));
    production.cluster.wipe(&arrivals);
    production.cluster.start(&arrivals);
    production.cluster.wait_until(&format!("one cluster in {}", production.context), |cluster| {
        let mut nodes = cluster.running().into_iter();
        cluster.agreed_leader().is_some()
            && nodes.all(|name| cluster.problem(name, "other_cluster").is_none())
    });
    production.assert_unharmed(&before);
}

#[test]
fn arrivals_sweep() {
    super::sweep("ARRIVALS_SEED", check_arrival);
}
