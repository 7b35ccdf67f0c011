//! Compares this machine's gossip keys with those of the voters, by their public IDs.

use ringrift_client::api::GossipKeys;
use serde_json::Value;

use crate::config::Config;
use crate::diagnosis::advice::{
    doubts_own_key, fetch_key_remedy, send_key_remedy, share_key_remedy,
};
use crate::driver::key_reload::active_keys;
use crate::net::encryption::keyring::Keyring;

/// The gossip keys of this machine.
#[derive(Debug)]
pub(super) struct LocalKeys {
    keys: GossipKeys,
    file: String,
    is_suspect: bool,
}

impl LocalKeys {
    /// Takes the keys from the local node's `/status`, or from the key file if no node is running.
    pub(super) fn new(config: &Config, status: &Value) -> Self {
        let file = match &config.gossip.key_file {
            Some(path) => path.display().to_string(),
            None => "the key file".to_owned(),
        };
        let is_suspect =
            doubts_own_key(status["leader_id"].is_string(), status["voter_quorum_ok"] == true);
        Self { keys: from_status(status).unwrap_or_else(|| from_file(config)), file, is_suspect }
    }

    /// Returns whether either side cannot decrypt the other. In a rotation, their lists may differ.
    pub(super) fn conflict_with(&self, theirs: &GossipKeys) -> bool {
        lacks_key_of(&self.keys, theirs) || lacks_key_of(theirs, &self.keys)
    }

    /// Describes the conflict with these voters, and its remedy.
    pub(super) fn advice(&self, voters: &[&str]) -> String {
        let voters = voters.join(", ");
        let remedy = if self.is_suspect {
            fetch_key_remedy(&self.file)
        } else {
            send_key_remedy(&self.file, &voters)
        };
        format!(
            "this machine's gossip key differs from the key on {voters}. {}",
            share_key_remedy(&remedy)
        )
    }
}

/// Returns the keys that a node reports in its `/status`.
pub(super) fn from_status(status: &Value) -> Option<GossipKeys> {
    serde_json::from_value(status["gossip"].clone()).ok()
}

/// Returns no keys if the file is unreadable, as it is for most users.
fn from_file(config: &Config) -> GossipKeys {
    let keyring = config.gossip.key_file.as_deref().and_then(|path| Keyring::read(path).ok());
    active_keys(&config.gossip, keyring.map(Into::into).as_ref()).public
}

/// Returns whether `receiver` has keys, but not the one with which `sender` encrypts.
fn lacks_key_of(receiver: &GossipKeys, sender: &GossipKeys) -> bool {
    let Some(key) = sender.keys.first() else { return false };
    sender.sealed && !receiver.keys.is_empty() && !receiver.keys.contains(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a key for each letter.
    fn keys(ids: &str) -> GossipKeys {
        let keys = ids.chars().map(String::from).collect();
        GossipKeys { sealed: true, keys, ..GossipKeys::default() }
    }

    #[test]
    fn advice_excludes_an_expelled_machine_before_it_copies_the_key() {
        for is_suspect in [true, false] {
            let advice =
                LocalKeys { keys: keys("n"), file: String::new(), is_suspect }.advice(&["b"]);
            let (exceptions, _) = advice.split_once("reload-keys").unwrap();
            assert!(exceptions.contains("expelled") && exceptions.contains("rebuilt"), "{advice}");
        }
    }

    #[test]
    fn only_adjacent_steps_of_a_rotation_are_compatible() {
        let steps = ["o", "on", "no", "n"];
        for (own_step, own) in steps.into_iter().enumerate() {
            let local = LocalKeys { keys: keys(own), file: String::new(), is_suspect: true };
            for (step, theirs) in steps.into_iter().enumerate() {
                let expected = own_step.abs_diff(step) > 1;
                assert_eq!(local.conflict_with(&keys(theirs)), expected, "{own}, {theirs}");
            }
            assert!(!local.conflict_with(&keys("")));
        }
    }
}
