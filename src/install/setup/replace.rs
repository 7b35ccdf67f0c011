//! `setup --replace`: makes this node take the place of another one.
//!
//! Without systemd, `setup` exits before the node has started. It therefore leaves a marker in the
//! data directory, and the node performs the replacement unless `setup` has removed that marker.

use core::error::Error;
use core::time::Duration;
use ringrift_client::api::{VoterChangeRequest, VotersResponse};
use ringrift_wire::NodeId;
use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, io, thread};
use tracing::{info, warn};

use super::layout::Layout;
use crate::config;
use crate::exit::Failure;
use crate::node_client::target::local;
use crate::node_client::{NodeUrl, voters};
use crate::system::entry::Entry;

/// The marker file, which contains the name of the node to replace.
pub(super) const MARKER: &str = "replaces";

/// How long the node keeps trying. The limit keeps a forgotten marker from removing a machine much
/// later.
const TIMEOUT: Duration = Duration::from_secs(600);

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long the node leaves the replacement to `setup`, whose command is recorded with its user.
const HEAD_START: Duration = Duration::from_secs(5);

/// Makes one attempt on behalf of `setup`, and keeps the node from repeating one that has succeeded.
pub(super) fn attempt(config: &Path, old: NodeId) -> Result<(), Failure> {
    let (node, membership) = read_voters(config)?;
    request(&node, &membership, old)?;
    // A marker that remains only makes the node send the same request again.
    let _ = remove_marker(config, &membership.node_id);
    Ok(())
}

fn remove_marker(config: &Path, name: &str) -> Result<(), Box<dyn Error>> {
    let configured = config::load(config)?.config.data_dir;
    let data_dir = Layout::find()?.data_dir(configured.as_deref(), name.parse()?);
    Ok(Entry::resolve(&data_dir.join(MARKER))?.remove_file()?)
}

/// Returns the node on this machine and its voter set, if there is a leader.
fn read_voters(config: &Path) -> Result<(NodeUrl, VotersResponse), Failure> {
    let node = local(Some(config))?;
    let (_, membership) = node.read::<VotersResponse>("/voters")?;
    if membership.leader_id.is_none() {
        return Err(Failure::unavailable("there is no leader"));
    }
    Ok((node, membership))
}

/// Asks for `old` to be replaced with `node`. It is idempotent.
fn request(node: &NodeUrl, membership: &VotersResponse, old: NodeId) -> Result<(), Failure> {
    let old = old.to_string();
    let new = membership.node_id.clone();
    let is_voter = |name: &str| membership.voters.iter().any(|voter| voter.node_id == name);
    let mut request = VoterChangeRequest::default();
    // If both or neither are voters, there is nothing to swap. Remove the old node anyway, so that
    // it cannot become a voter later.
    if is_voter(&old) == is_voter(&new) {
        request.remove = Some(old);
        request.if_version = Some(membership.version);
    } else {
        request.replace = Some([old, new]);
    }
    voters::post(node, &request).map(drop)
}

/// Performs a pending replacement on a background thread of the node.
pub fn resume(config: PathBuf, data_dir: &Path) -> io::Result<()> {
    let marker = data_dir.join(MARKER);
    let Ok(name) = fs::read_to_string(&marker) else { return Ok(()) };
    let Ok(old) = name.parse() else { return Ok(()) };

    let deadline = Instant::now() + TIMEOUT;
    thread::Builder::new().name("replace".to_owned()).spawn(move || {
        while read_voters(&config).is_err() && Instant::now() < deadline {
            thread::sleep(RETRY_INTERVAL);
        }
        thread::sleep(HEAD_START);
        if !marker.exists() {
            return;
        }

        retry_until(deadline, &config, old);
        if let Err(error) = fs::remove_file(&marker) {
            warn!(%error, "cannot remove the marker of a replacement");
        }
    })?;
    Ok(())
}

fn retry_until(deadline: Instant, config: &Path, old: NodeId) {
    loop {
        match read_voters(config).and_then(|(node, membership)| request(&node, &membership, old)) {
            Ok(()) => info!(%old, "replacement of a node accepted"),
            Err(_) if Instant::now() < deadline => {
                thread::sleep(RETRY_INTERVAL);
                continue;
            }
            Err(error) => {
                warn!(%old, %error, "cannot replace a node; see `voters replace`");
            }
        }
        break;
    }
}
