//! `setup --replace`: makes this node take the place of another one.
//!
//! Without systemd, `setup` exits before the node has started. It therefore leaves a marker in the
//! data directory, and the node performs the replacement.

use core::time::Duration;
use ringrift_client::api::{VoterChangeRequest, VotersResponse};
use ringrift_wire::NodeId;
use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, io, thread};
use tracing::{info, warn};

use crate::exit::Failure;
use crate::node_client::target::local;
use crate::node_client::voters;

/// The marker file, which contains the name of the node to replace.
pub(super) const MARKER: &str = "replaces";

/// How long the node keeps trying. The limit keeps a forgotten marker from removing a machine much
/// later.
const TIMEOUT: Duration = Duration::from_secs(600);

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Makes one attempt to replace `old` with the node on this machine. It is idempotent.
pub(super) fn attempt(config: &Path, old: NodeId) -> Result<(), Failure> {
    let node = local(Some(config))?;
    let (_, membership) = node.read::<VotersResponse>("/voters")?;
    if membership.leader_id.is_none() {
        return Err(Failure::unavailable("there is no leader"));
    }

    let old = old.to_string();
    let new = membership.node_id;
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
    voters::post(&node, &request).map(drop)
}

/// Performs a pending replacement on a background thread of the node.
pub fn resume(config: PathBuf, data_dir: &Path) -> io::Result<()> {
    let marker = data_dir.join(MARKER);
    let Ok(name) = fs::read_to_string(&marker) else { return Ok(()) };
    let Ok(old) = name.parse() else { return Ok(()) };

    let deadline = Instant::now() + TIMEOUT;
    thread::Builder::new().name("replace".to_owned()).spawn(move || {
        retry_until(deadline, &config, old);
        if let Err(error) = fs::remove_file(&marker) {
            warn!(%error, "cannot remove the marker of a replacement");
        }
    })?;
    Ok(())
}

fn retry_until(deadline: Instant, config: &Path, old: NodeId) {
    loop {
        thread::sleep(RETRY_INTERVAL);
        match attempt(config, old) {
            Ok(()) => info!(%old, "replacement of a node accepted"),
            Err(_) if Instant::now() < deadline => continue,
            Err(error) => {
                warn!(%old, %error, "cannot replace a node; see `voters replace`");
            }
        }
        break;
    }
}
