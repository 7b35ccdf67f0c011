//! Reloads the gossip keys at run time, on SIGHUP or an HTTP request.
//!
//! The files are read outside the event loop. Valid keys are sent to the loop, and invalid ones
//! change nothing. A reload never enables or disables encryption; that requires a restart.

use ringrift_client::api::GossipKeys;
use std::sync::Arc;
use tokio::signal::unix::Signal;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use crate::config::{self, Config, GossipConfig};
use crate::http::ReloadRequest;
use crate::net::encryption::PlaintextPolicy;
use crate::net::encryption::keyring::{Keyring, KeyringError};
use crate::peer::Peers;
use crate::state::{ActiveKeys, NodeInfo};

/// Reads the key ring that the configuration names, if any.
///
/// # Errors
/// The key file is unreadable or invalid.
pub fn read_keyring(
    gossip: &GossipConfig,
) -> Result<Option<(Arc<Keyring>, PlaintextPolicy)>, KeyringError> {
    let Some(path) = &gossip.key_file else { return Ok(None) };
    Ok(Some((Arc::new(Keyring::read(path)?), gossip.plaintext)))
}

/// Describes the keys that were read for these settings.
#[must_use]
pub fn active_keys(gossip: &GossipConfig, keyring: Option<&Arc<Keyring>>) -> ActiveKeys {
    let Some(keyring) = keyring else { return ActiveKeys::default() };
    let ids = keyring.id_strings();
    let public = GossipKeys {
        sealed: gossip.plaintext != PlaintextPolicy::Send,
        plaintext: Some(gossip.plaintext.as_str().to_owned()),
        keys: ids.clone(),
        keys_in_file: ids,
        key_file: gossip.key_file.as_ref().map(|path| path.to_string_lossy().into_owned()),
    };
    let required = gossip.requires_key().then(|| Arc::clone(keyring));
    ActiveKeys { public, file: gossip.key_file.clone(), required }
}

/// The task that reloads the keys.
pub struct Reloader {
    /// Provides the startup configuration, and receives the keys that the HTTP API uses.
    pub info: Arc<NodeInfo>,
    /// Receives the new keys for its connections.
    pub peers: Arc<Peers>,
    /// Sends the new keys to the event loop.
    pub keyrings: mpsc::Sender<(Arc<Keyring>, PlaintextPolicy)>,
    pub requests: mpsc::Receiver<ReloadRequest>,
}

impl Reloader {
    /// Reloads the keys on each signal or request, until the node stops.
    pub async fn run(mut self, mut hang_up: Signal) {
        loop {
            tokio::select! {
                signal = hang_up.recv() => match signal {
                    Some(()) => { let _ = self.reload().await; }
                    None => return,
                },
                request = self.requests.recv() => match request {
                    // The client may have disconnected.
                    Some(reply) => { let _ = reply.send(self.reload().await); }
                    None => return,
                },
            }
        }
    }

    async fn reload(&self) -> Result<GossipKeys, String> {
        let result = self.try_reload().await;
        match &result {
            Ok(key_info) => {
                let first = key_info.keys.first().map(String::as_str);
                info!(
                    first,
                    keys = key_info.keys.len(),
                    plaintext = key_info.plaintext,
                    "keys reloaded"
                );
            }
            Err(error) => warn!(error, "cannot reload the keys; keeping the current ones"),
        }
        result
    }

    async fn try_reload(&self) -> Result<GossipKeys, String> {
        if self.info.config.gossip.key_file.is_none() {
            return Err(
                "this node was started without `gossip.key_file`; restart it to enable encryption"
                    .to_owned(),
            );
        }

        let config = Arc::clone(&self.info.config);
        let read = spawn_blocking(move || reload_keyring(&config)).await;
        let (gossip, keyring) = read.map_err(|error| error.to_string())??;

        let active = Arc::new(active_keys(&gossip, Some(&keyring)));
        self.peers.set_keys(keyring.keys(), gossip.plaintext);
        self.keyrings
            .send((keyring, gossip.plaintext))
            .await
            .map_err(|_| "the node is stopping".to_owned())?;
        self.info.keys.store(Arc::clone(&active));
        Ok(active.public.clone())
    }
}

/// Rereads the configuration, which may name a different key file, and then reads that file.
fn reload_keyring(config: &Config) -> Result<(GossipConfig, Arc<Keyring>), String> {
    let gossip = match &config.path {
        Some(path) => config::load(path).map_err(|errors| errors.to_string())?.config.gossip,
        None => config.gossip.clone(),
    };

    match read_keyring(&gossip).map_err(|error| error.to_string())? {
        Some((keyring, _)) => Ok((gossip, keyring)),
        None => Err("the configuration no longer sets `gossip.key_file`; restart the node to \
                     disable encryption"
            .to_owned()),
    }
}
