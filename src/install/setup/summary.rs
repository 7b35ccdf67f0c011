//! The last phase of `setup`: waits for the cluster to settle, and summarizes its state.

use core::time::Duration;
use ringrift_client::api::{
    Ineligibility, MemberState, MembersResponse, StatusResponse, VotersResponse,
};
use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;
use std::thread::sleep;
use std::time::{Instant, SystemTime};

use super::layout::Layout;
use super::leader_view::{LeaderView, Standing};
use super::options::SetupOptions;
use super::plan::Plan;
use super::{join_token, replace, restore, service};
use crate::config;
use crate::config::local::LocalNode;
use crate::exit::Failure;
use crate::node_client::target::local;
use crate::terminal::Progress;

const SETTLE_TIMEOUT: Duration = Duration::from_secs(45);

/// How long a new node may take to discover all running peers.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// How often to look for a reason why waiting for a leader is futile.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

const NOT_READY: &str = "this machine is set up, but the cluster is not ready.";

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The cluster as the local node sees it.
struct ClusterState {
    leader: String,
    voters: Vec<NodeId>,
    /// The number of further voter failures that the cluster can survive.
    failure_tolerance: usize,
    /// The number of further voter failures that leave a quorum, even if it could elect no leader.
    quorum_tolerance: usize,
    /// The target number of voters.
    target_size: usize,
    /// The live nodes, including this one.
    alive: Vec<NodeId>,
    /// The number of live nodes that are voters or may become voters.
    potential_voters: usize,
    /// Whether every known node has either responded or been declared dead.
    knows_all_peers: bool,
    /// The voters that never lead.
    witnesses: Vec<NodeId>,
    /// How the leader regards this node, if it is a standby by its own file.
    standing: Option<Standing>,
    /// This node's gossip address.
    address: String,
}

/// The run of `setup` that is waiting for the cluster.
struct Waiter<'a> {
    layout: &'a Layout,
    plan: &'a Plan,
    has_joined: bool,
    /// Whether the leader may disagree with the local file about which nodes are standbys.
    asks_leader: bool,
    /// The time of the first step.
    started: SystemTime,
}

/// Waits for a leader, completes the plan, and describes the cluster once it has as many voters as
/// are available.
///
/// # Errors
/// Exit status 69 if the node has exited since `started`, or if the cluster has no leader.
pub(super) fn settle(
    layout: &Layout,
    plan: &Plan,
    options: &SetupOptions,
    has_joined: bool,
    started: SystemTime,
) -> Result<String, Failure> {
    let _progress = Progress::start("waiting for the cluster".to_owned());
    let Plan { name, replaces, .. } = *plan;
    let has_voter_count =
        config::load(&layout.config).is_ok_and(|loaded| loaded.config.election.voter_count > 0);
    // The leader learns that a former worker has become a standby only when it next probes that node.
    // Until then it would deny a promotion that is about to follow.
    let is_certain = options.non_voting == Some(false) || (has_joined && has_voter_count);
    let waiter = Waiter { layout, plan, has_joined, asks_leader: !is_certain, started };

    if let Some(old) = replaces {
        waiter.wait(|_, _| true)?;
        retry(|| replace::attempt(&layout.config, old))
            .map_err(|error| unfinished_replacement(name, old, &error))?;
    }

    let cluster = waiter.wait(|cluster, waited| {
        cluster.is_settled(waited >= DISCOVERY_TIMEOUT)
            && replaces.is_none_or(|old| !cluster.voters.contains(&old))
    })?;
    let mut text = match replaces {
        // A leader accepts its own removal before a successor carries it out. That can take longer than
        // the wait, as with a long grace period, so it is not an error.
        Some(old) if cluster.voters.contains(&old) => format!(
            "{name} has joined, but the removal of {old} is pending. Do not stop {old} while \
             `ringrift-p2p voters` lists it as a voter.\n"
        ),
        Some(old) => format!("{name} has replaced {old}. "),
        None => String::new(),
    };
    text += &describe(&cluster, name, has_joined && replaces.is_none());
    let program = format!("{}{}", layout.sudo_prefix(), layout.command());
    text += &describe_standby(&cluster, name, has_voter_count, &program);

    if !cluster.voters.contains(&name)
        && let Some(dead_voter) = cluster.voters.iter().find(|voter| !cluster.alive.contains(voter))
    {
        text += &format!(
            "{dead_voter} is unreachable. If it is permanently lost, run {} to replace it now.\n",
            layout.setup_hint(&format!("--replace {dead_voter}"))
        );
    }
    // A cluster need not accept tokens.
    if !has_joined
        && cluster.alive.len() < cluster.target_size
        && let Ok(token) = join_token::local_token(Some(&layout.config))
    {
        text += "To add a machine, ";
        text += &join_token::default_instructions(&token);
    }
    Ok(text)
}

impl Waiter<'_> {
    /// Polls the node until it knows a leader and `is_done` holds, until the cluster turns out to need
    /// an operator, or until the timeout.
    fn wait(
        &self,
        is_done: impl Fn(&ClusterState, Duration) -> bool,
    ) -> Result<ClusterState, Failure> {
        let layout = self.layout;
        let start = Instant::now();
        let mut next_check = CHECK_INTERVAL;
        loop {
            let waited = start.elapsed();
            match fetch_state(layout, self.asks_leader) {
                Ok(cluster) if is_done(&cluster, waited) || waited >= SETTLE_TIMEOUT => {
                    return Ok(cluster);
                }
                Err(error) if waited >= SETTLE_TIMEOUT => {
                    if self.has_joined
                        && let Some(advice) = unreachable_seeds_advice(layout)
                    {
                        return Err(Failure::unavailable(format!("{NOT_READY} {advice}")));
                    }
                    return Err(with_diagnosis(layout, error));
                }
                Err(_) if waited >= next_check => {
                    next_check = waited + CHECK_INTERVAL;
                    self.check_running()?;
                    if waited >= DISCOVERY_TIMEOUT {
                        self.check_electable()?;
                    }
                }
                _ => sleep(POLL_INTERVAL),
            }
        }
    }

    /// Fails if the service's node has exited.
    fn check_running(&self) -> Result<(), Failure> {
        if self.layout.is_service()
            && let Some(error) = service::error_since(self.started)
        {
            let message = format!("this machine is set up, but its node has exited: {error}");
            return Err(Failure::unavailable(message));
        }
        Ok(())
    }

    /// Fails if the cluster needs `voters init` or a rescue. A machine with a join token has no part
    /// in those, and waits for their result.
    fn check_electable(&self) -> Result<(), Failure> {
        if !self.has_joined
            && let Ok(node) = local(Some(&self.layout.config))
            && let Ok((_, voters)) = node.read::<VotersResponse>("/voters")
            && let Ok((_, status)) = node.read::<StatusResponse>("/status")
            && let Some(step) =
                restore::next_step(&voters, self.plan.is_restored, status.alive_peers > 0)
        {
            return Err(Failure::unavailable(format!("{NOT_READY} {step}")));
        }
        Ok(())
    }
}

/// Retries a voter change, which may be refused until the other nodes have discovered this one.
fn retry(change: impl Fn() -> Result<(), Failure>) -> Result<(), Failure> {
    let deadline = Instant::now() + DISCOVERY_TIMEOUT;
    loop {
        match change() {
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

/// The machine has been set up by now, so this is never a refusal, whatever `error` is.
fn unfinished_replacement(name: NodeId, old: NodeId, error: &Failure) -> Failure {
    Failure::unavailable(format!("{name} has joined, but has not replaced {old} yet: {error}"))
}

fn fetch_state(layout: &Layout, asks_leader: bool) -> Result<ClusterState, Failure> {
    let node = local(Some(&layout.config))?;
    let (_, voters) = node.read::<VotersResponse>("/voters")?;
    let (_, members) = node.read::<MembersResponse>("/members")?;
    let leader = voters
        .leader_id
        .clone()
        .ok_or_else(|| Failure::unavailable("there is no leader yet".to_owned()))?;
    let (_, status) = node.read::<StatusResponse>("/status")?;

    // The leader's opinion matters only to a standby, and to a cluster that may be about to grow.
    let is_standby = |name: &str| voters.standbys.iter().any(|standby| standby.node_id == name);
    let may_grow = voters.voters.len() < voters.wanted && !voters.standbys.is_empty();
    let leader_view = if asks_leader && (may_grow || is_standby(&voters.node_id)) {
        LeaderView::fetch(layout, &status)
    } else {
        None
    };
    let standing =
        |name: &str| leader_view.as_ref().map_or(Standing::Standby, |view| view.standing(name));

    let mut alive = Vec::new();
    let mut potential_voters = 0;
    let mut knows_all_peers = true;
    for member in &members.members {
        if member.is_self || member.state() == Some(MemberState::Alive) {
            alive.extend(member.node_id.parse::<NodeId>().ok());
            let name = &member.node_id;
            if status.voters.contains_key(name)
                || (is_standby(name) && standing(name) != Standing::Observer)
            {
                potential_voters += 1;
            }
        } else if member.state() == Some(MemberState::Unknown) {
            knows_all_peers = false;
        }
    }

    let witnesses = status
        .voters
        .iter()
        .filter(|(_, voter)| voter.ineligibility() == Some(Ineligibility::NeverLeads))
        .filter_map(|(id, _)| id.parse().ok())
        .collect();
    let own_entry = members.members.iter().find(|member| member.is_self);
    Ok(ClusterState {
        potential_voters,
        witnesses,
        standing: is_standby(&voters.node_id).then(|| standing(&voters.node_id)),
        address: own_entry.and_then(|member| member.address.clone()).unwrap_or_default(),
        knows_all_peers,
        leader,
        failure_tolerance: if voters.indispensable.is_empty() { voters.survives } else { 0 },
        quorum_tolerance: voters.quorum_tolerance,
        target_size: voters.wanted,
        alive,
        voters: voters.voters.iter().filter_map(|voter| voter.node_id.parse().ok()).collect(),
    })
}

impl ClusterState {
    fn is_settled(&self, discovery_timed_out: bool) -> bool {
        let all_voters_alive = self.voters.iter().all(|voter| self.alive.contains(voter));
        // A voter's vote starts to count shortly after the voter is first seen, so wait until the
        // reported tolerance includes every live voter.
        let has_full_tolerance =
            !all_voters_alive || self.quorum_tolerance == (self.voters.len() - 1) / 2;
        let is_discovered = self.knows_all_peers && self.standing != Some(Standing::Undiscovered);
        self.voters.len() >= self.attainable_size()
            && (discovery_timed_out || (is_discovered && has_full_tolerance))
    }

    /// Returns the number of voters that the live nodes allow. Below its target, a cluster grows
    /// only to an odd size.
    const fn attainable_size(&self) -> usize {
        if self.potential_voters >= self.target_size {
            self.target_size
        } else if self.potential_voters.is_multiple_of(2) {
            self.potential_voters.saturating_sub(1)
        } else {
            self.potential_voters
        }
    }
}

/// Returns the advice for a node that has reached none of the addresses that it stored when it joined.
/// A repeated join keeps those addresses, so only a purge replaces a wrong one.
fn unreachable_seeds_advice(layout: &Layout) -> Option<String> {
    let node = local(Some(&layout.config)).ok()?;
    let (_, voters) = node.read::<VotersResponse>("/voters").ok()?;
    let (_, status) = node.read::<StatusResponse>("/status").ok()?;
    // A voter may repeat its join during an outage, and must never be advised to erase its votes.
    let has_voter_set = voters.version > 0;
    if has_voter_set || status.alive_peers > 0 {
        return None;
    }

    let saved = LocalNode::load(&layout.config).ok()??;
    let mut seeds = Vec::new();
    for (name, address) in &saved.seeds {
        seeds.push(format!("{name} at {address}"));
    }
    if seeds.is_empty() {
        return None;
    }

    Some(format!(
        "This node has had no response from {}. Run `ringrift-p2p check --net` to diagnose the \
         connection. If the address is wrong, correct it with `setup --address IP` on that machine. \
         Repeating the join keeps the stored address, so then run {} here, and join with a new token",
        seeds.join(" or "),
        layout.setup_hint("--remove --purge")
    ))
}

/// Replaces `error` with the node's most severe problem and its fix, if it reports any.
fn with_diagnosis(layout: &Layout, error: Failure) -> Failure {
    let Ok(node) = local(Some(&layout.config)) else { return error };
    let Ok((_, status)) = node.read::<StatusResponse>("/status") else { return error };
    let Some(worst) = status.problems.first() else { return error };

    let fix = worst.fix.as_ref().map(|fix| format!(" {fix}")).unwrap_or_default();
    Failure::unavailable(format!("{NOT_READY} {}{fix}", worst.text))
}

fn describe(cluster: &ClusterState, name: NodeId, has_joined: bool) -> String {
    let ClusterState { leader, voters, failure_tolerance, alive, witnesses, .. } = cluster;

    let others: Vec<NodeId> = alive.iter().copied().filter(|id| *id != name).collect();
    let joined = match (has_joined, others.as_slice()) {
        (true, [other]) => format!("{name} has joined {other}. "),
        (true, _) => format!("{name} has joined. "),
        (false, _) => String::new(),
    };

    let voter_list = match voters.len() {
        1 => format!("The only voter is {}", format_list(voters)),
        _ => format!("The voters are {}", format_list(voters)),
    };
    let tolerance = match (voters.len(), alive.len(), failure_tolerance) {
        (1, 1, _) => format!("{leader} is the leader of a single-node cluster."),
        (1, 2, _) if cluster.potential_voters == 2 && cluster.target_size > 1 => {
            "Two machines cannot survive a failure: add a third.\n\
            A small one will do if it joins with `--witness`: it then votes, but never leads."
                .to_owned()
        }
        (_, _, 0) => format!("{voter_list}: the cluster cannot survive a failure."),
        (_, _, 1) => format!("{voter_list}: the cluster survives the loss of one machine."),
        (_, _, more) => format!("{voter_list}: the cluster survives the loss of {more} machines."),
    };

    let witness_note = match witnesses.len() {
        0 => String::new(),
        1 => format!(" {} never leads.", format_list(witnesses)),
        _ => format!(" {} never lead.", format_list(witnesses)),
    };
    format!("{joined}{tolerance}{witness_note}\n")
}

/// Says when the node `name` will vote, if it is a standby by its own file. Only with
/// `election.voter_count` does the leader fill a vacancy as soon as there are enough standbys.
fn describe_standby(
    cluster: &ClusterState,
    name: NodeId,
    has_voter_count: bool,
    program: &str,
) -> String {
    let ClusterState { leader, voters, address, .. } = cluster;
    let Some(standing) = cluster.standing else { return String::new() };

    let command = format!("run `{program} voters add {name}={address}` on {leader}");
    if standing != Standing::Standby {
        format!(
            "The leader does not count {name} as a standby.\n\
             To make it a voter, {command}.\n"
        )
    } else if voters.len() >= cluster.target_size {
        format!(
            "{name} is a standby: it can replace a voter that stays down, so install the same \
             software on it.\n"
        )
    } else if !has_voter_count {
        format!("{name} is a standby. To make it a voter now, {command}.\n")
    } else if voters.len() > 1 && cluster.potential_voters == voters.len() + 1 {
        format!(
            "{name} will vote once another machine has joined, because the number of voters stays \
             odd.\n"
        )
    } else {
        String::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(
        voters: &[&str],
        alive: &[&str],
        failure_tolerance: usize,
        joined: Option<&str>,
    ) -> String {
        summary_with_target(3, voters, alive, failure_tolerance, joined)
    }

    fn summary_with_target(
        target_size: usize,
        voters: &[&str],
        alive: &[&str],
        failure_tolerance: usize,
        joined: Option<&str>,
    ) -> String {
        let names = |names: &[&str]| -> Vec<NodeId> {
            names.iter().map(|name| name.parse().unwrap()).collect()
        };
        let (voter_names, voters, alive) = (voters, names(voters), names(alive));
        let is_standby = joined.is_some_and(|name| !voter_names.contains(&name));
        let cluster = ClusterState {
            leader: "a".to_owned(),
            voters,
            failure_tolerance,
            quorum_tolerance: failure_tolerance,
            target_size,
            potential_voters: alive.len(),
            alive,
            knows_all_peers: true,
            standing: is_standby.then_some(Standing::Standby),
            address: String::new(),
            witnesses: names(&["w1", "w2"])
                .into_iter()
                .filter(|id| voter_names.contains(&id.as_str()))
                .collect(),
        };
        let name = joined.unwrap_or("a").parse().unwrap();
        describe(&cluster, name, joined.is_some()) + &describe_standby(&cluster, name, true, "")
    }

    #[test]
    fn fourth_of_five_learns_when_it_will_vote() {
        let text = summary_with_target(5, &["a", "b", "c"], &["a", "b", "c", "d"], 1, Some("d"));
        assert!(text.contains("\nd will vote once another machine has joined"), "{text}");
    }

    fn three_voters() -> ClusterState {
        let voters: Vec<NodeId> = ["a", "b", "c"].map(|name| name.parse().unwrap()).into();
        ClusterState {
            leader: "a".to_owned(),
            alive: voters.clone(),
            voters,
            failure_tolerance: 0,
            quorum_tolerance: 1,
            target_size: 3,
            potential_voters: 3,
            knows_all_peers: true,
            witnesses: Vec::new(),
            standing: None,
            address: "10.0.0.4:8770".to_owned(),
        }
    }

    #[test]
    fn vote_is_promised_only_if_the_leader_is_about_to_promote() {
        for (standing, target_size, has_voter_count, names_command) in [
            (Standing::Standby, 5, true, false),
            (Standing::Standby, 3, false, false),
            (Standing::Standby, 5, false, true),
            (Standing::Observer, 5, true, true),
            (Standing::Observer, 3, false, true),
        ] {
            let standing = Some(standing);
            let cluster =
                ClusterState { standing, target_size, potential_voters: 4, ..three_voters() };
            let text = describe_standby(&cluster, "d".parse().unwrap(), has_voter_count, "");
            assert_eq!(text.contains("voters add d=10.0.0.4:8770"), names_command, "{text}");
            assert_eq!(text.contains("will vote"), target_size == 5 && !names_command, "{text}");
        }
    }

    #[test]
    fn standby_waits_until_the_leader_has_heard_from_it() {
        let cluster = ClusterState { standing: Some(Standing::Undiscovered), ..three_voters() };
        assert!(!cluster.is_settled(false) && cluster.is_settled(true));
    }

    #[test]
    fn cluster_without_a_successor_settles_at_once() {
        let mut cluster = three_voters();
        assert!(cluster.is_settled(false));

        cluster.quorum_tolerance = 0;
        assert!(!cluster.is_settled(false));
    }

    #[test]
    fn summary_states_fault_tolerance() {
        assert_eq!(summary(&["a"], &["a"], 0, None), "a is the leader of a single-node cluster.\n");
        let second = summary(&["a"], &["a", "b"], 0, Some("b"));
        assert!(
            second.starts_with(
                "b has joined a. Two machines cannot survive a failure: add a third.\n"
            )
        );
        assert!(second.contains("--witness"));
        let one_witness = summary(&["a", "b", "w1"], &["a", "b", "w1"], 1, None);
        let two_witnesses = summary(&["a", "w1", "w2"], &["a", "w1", "w2"], 0, None);
        assert!(
            one_witness.ends_with("the loss of one machine. w1 never leads.\n"),
            "{one_witness}"
        );
        assert!(
            two_witnesses.ends_with("cannot survive a failure. w1 and w2 never lead.\n"),
            "{two_witnesses}"
        );
        let all = ["a", "b", "c"];
        let third = summary(&all, &all, 1, Some("c"));
        assert_eq!(
            third,
            "c has joined. The voters are a, b and c: the cluster survives the loss of one machine.\n"
        );
        assert!(!second.contains("standby"), "{second}");
        assert!(summary(&all, &["a", "b", "c", "d"], 1, Some("d")).contains("\nd is a standby"));
        assert!(summary(&all, &["a", "b"], 0, None).contains("cannot survive a failure"));
    }

    #[test]
    fn refused_replacement_does_not_claim_that_the_machine_is_unchanged() {
        let [new, old] = ["d", "a"].map(|name| name.parse().unwrap());
        let failure = unfinished_replacement(new, old, &Failure::refused("NOT_READY"));
        assert_eq!(failure.exit.code(), 69);
    }
}
