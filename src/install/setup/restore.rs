//! Recognizes a restore from a backup, during which no leader can exist until the operator has run
//! `voters init` or `voters rescue`.

use ringrift_client::api::VotersResponse;
use ringrift_proto::node::status::VoteProblem;
use ringrift_wire::NodeId;

use super::kept_data::KeptData;
use super::plan::Context;
use crate::config;
use crate::diagnosis::advice::{LOST_VOTERS_RISK, RESCUE_CONDITION};

/// Returns whether the machine has the files of an earlier `setup`, but not the data of its node.
pub(super) fn is_restored(context: Context<'_>, name: NodeId) -> bool {
    let Context { layout, manifest, .. } = context;
    let Ok(installed) = config::load(&layout.config) else { return false };
    manifest.files().next().is_some()
        && KeptData::find(layout, &installed.config, name).is_none()
        && layout.running_node().is_none()
}

/// Returns the note for a machine that [is restored](is_restored). With the user's own file, the
/// voters may bootstrap by themselves, so that no later command could give this warning.
pub(super) fn note(name: NodeId) -> String {
    format!(
        "{name} starts without data. If you are restoring a lost cluster, wipe the lost voters. \
         {LOST_VOTERS_RISK}\n"
    )
}

/// Returns the operator's next step, if the cluster cannot elect a leader without one. `voters` must
/// come from a node that has had the time to discover its peers, and `has_peers` says whether it has.
pub(super) fn next_step(
    voters: &VotersResponse,
    is_restored: bool,
    has_peers: bool,
) -> Option<String> {
    let step = match (&voters.waiting, &voters.rescue) {
        // Several configured voters bootstrap by themselves, once all of them are running. If a single
        // one has not done so yet, it awaits `voters init`. A node that has reached nobody may merely be
        // cut off from a healthy cluster, or not have been found by it yet.
        (Some(reason), _) if is_restored && has_peers && voters.voters.len() == 1 => {
            format!("There is no leader, because {reason}")
        }
        (None, Some(rescue)) if has_lost_its_data(voters) => {
            format!("Too many voters have lost their data. {RESCUE_CONDITION} {rescue}")
        }
        _ => return None,
    };
    Some(format!("If other voters remain to be restored, do that first.\n{step}"))
}

/// Returns whether lost vote stores explain the lack of a quorum. After the rebuild of one machine,
/// a second voter may merely be restarting, which is worth waiting for.
fn has_lost_its_data(voters: &VotersResponse) -> bool {
    let mut lost = 0;
    let mut available = 0;
    for voter in &voters.voters {
        if voter.problem.as_deref() == Some(VoteProblem::LostStore.into_str()) {
            lost += 1;
        } else if voter.can_vote() {
            available += 1;
        }
    }
    lost > 0 && (available == 0 || voters.voters.len() - lost < voters.quorum_size)
}

#[cfg(test)]
mod tests {
    use ringrift_client::api::VoterEntry;

    use super::*;

    /// Creates a voter for each word: `lost` responds without its vote store.
    fn voters(states: &str) -> VotersResponse {
        let mut voters = Vec::new();
        for state in states.split(' ') {
            let is_lost = state == "lost";
            voters.push(VoterEntry {
                state: if is_lost { "alive" } else { state }.to_owned(),
                problem: is_lost.then(|| VoteProblem::LostStore.into_str().to_owned()),
                ..VoterEntry::default()
            });
        }
        VotersResponse { quorum_size: voters.len() / 2 + 1, voters, ..VotersResponse::default() }
    }

    #[test]
    fn rescue_is_the_next_step_only_after_a_loss_of_data() {
        for (case, states, is_next) in [
            ("first restored voter", "lost dead dead", true),
            ("last restored voter", "lost lost lost", true),
            ("one survivor", "lost lost alive", true),
            ("rebuild during a reboot", "lost dead alive", false),
            ("power cut", "alive dead dead", false),
            ("worker after a power cut", "dead dead dead", false),
        ] {
            let voters = VotersResponse { rescue: Some("COMMAND".to_owned()), ..voters(states) };
            let step = next_step(&voters, false, true);
            assert_eq!(step.is_some_and(|step| step.ends_with("COMMAND")), is_next, "{case}");
        }
    }

    #[test]
    fn init_is_the_next_step_only_for_a_restored_cluster_with_one_founder() {
        for (states, is_restored, is_next) in
            [("alive", true, true), ("dead", false, false), ("alive alive dead", true, false)]
        {
            let voters = VotersResponse { waiting: Some("REASON".to_owned()), ..voters(states) };
            let step = next_step(&voters, is_restored, true);
            assert_eq!(step.is_some_and(|step| step.ends_with("REASON")), is_next, "{states}");
        }
    }

    #[test]
    fn founder_without_a_peer_keeps_waiting() {
        let voters = VotersResponse { waiting: Some("REASON".to_owned()), ..voters("alive") };
        assert_eq!(voters.voters[0].node_id, voters.node_id);
        assert_eq!(next_step(&voters, true, false), None);
        assert!(next_step(&voters, true, true).is_some());
    }
}
