//! The checks and confirmations of `voters init` and `voters rescue`, which are safe only if the
//! machines that do not respond are powered off.

use clap::Args;
use ringrift_client::api::VotersResponse;

use super::confirm::confirm_off;
use crate::exit::Failure;
use crate::node_client::NodeUrl;
use crate::node_client::voters::silent_hosts;

/// The word that confirms all the machines of `--lost-workers`.
const WORKERS: &str = "workers";

/// The arguments of `voters init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// The voters to start without, separated by commas; no confirmation is needed then
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    missing: Vec<String>,
    /// Confirm without a prompt, by naming the known hosts that do not respond
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    yes_these_are_off: Vec<String>,
}

/// The arguments of `voters rescue`.
#[derive(Debug, Args)]
pub struct RescueArgs {
    /// The lost machines, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    lost: Vec<String>,
    /// Also declare the unresponsive members lost that were last known as non-voting
    #[arg(long)]
    lost_workers: bool,
    /// Confirm without a prompt: repeat the names of --lost, and add `workers` for --lost-workers
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    yes_these_are_off: Vec<String>,
}

impl InitArgs {
    /// Returns the configured voters to start without, once that is confirmed.
    pub(super) fn confirm(&self, node: &NodeUrl) -> Result<Vec<String>, Failure> {
        let (_, voters) = node.read_as_admin::<VotersResponse>("/voters")?;
        if voters.waiting.is_none() {
            // The node will refuse, because it has a voter set.
            return Ok(self.missing.clone());
        }

        let mut silent = silent_hosts(node, &self.missing)?;
        if silent.is_empty() || !self.missing.is_empty() {
            return Ok(self.missing.clone());
        }

        let prompt = format!(
            "These hosts do not respond: {}\n\
             They must be powered off now, and wiped before being reconnected. If they still run an\n\
             earlier cluster, there will be two leaders. Any `work stop` of that cluster is lost, and\n\
             its lock holders may overlap with new ones.\n\
             Type the names of these hosts to continue: ",
            silent.join(" ")
        );
        confirm_off(&silent, &self.yes_these_are_off, &prompt)?;

        silent.retain(|name| voters.voters.iter().any(|voter| voter.node_id == *name));
        Ok(silent)
    }
}

impl RescueArgs {
    /// Returns the machines to declare lost, once that is confirmed. The list is fixed before the
    /// prompt, so a worker that falls silent later still prevents the rescue.
    pub(super) fn confirm(&self, node: &NodeUrl) -> Result<Vec<String>, Failure> {
        let mut lost = self.lost.clone();
        let mut words = self.lost.clone();
        if self.lost_workers {
            let (_, voters) = node.read_as_admin::<VotersResponse>("/voters")?;
            let workers = voters.lost_workers;
            eprintln!("Unresponsive workers ({}): {}", workers.len(), workers.join(" "));
            lost.extend(workers);
            words.push(WORKERS.to_owned());
        }
        if lost.is_empty() {
            return Ok(lost);
        }

        let prompt = format!(
            "The lost machines must be powered off now, and wiped before being reconnected. If any is\n\
             still running, there can be two leaders until it reaches the other nodes.\n\
             Type `{}` to continue: ",
            words.join(" ")
        );
        confirm_off(&words, &self.yes_these_are_off, &prompt)?;
        Ok(lost)
    }
}
