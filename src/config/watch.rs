//! Detects whether the configuration file has changed since the node started.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use super::file::load;
use super::{Config, GossipConfig};

/// The state of the file, compared with the running configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FileState {
    /// The file is equivalent to the running configuration.
    #[default]
    Unchanged,
    /// The file contains changes that the node has not applied.
    Changed,
    /// The file is unreadable or invalid, so a restart would fail.
    Invalid,
    /// The key file that it names is unusable, so a restart would fail.
    InvalidKeyFile,
}

/// Polls the configuration file of a running node.
#[derive(Debug)]
pub struct FileWatch {
    config: Arc<Config>,
    /// The file's ctime, size and inode at the last poll.
    stamp: Option<[i64; 4]>,
    /// The file's contents at the last poll, or `None` if it could not be loaded.
    on_disk: Option<Config>,
}

impl FileWatch {
    /// Creates a watcher for the file that `config` was loaded from.
    #[must_use]
    pub fn new(config: Arc<Config>) -> Self {
        Self { config, stamp: None, on_disk: None }
    }

    /// Returns the gossip settings that a restart would use, as of the last poll.
    #[must_use]
    pub fn gossip(&self) -> &GossipConfig {
        &self.on_disk.as_ref().unwrap_or(&self.config).gossip
    }

    /// Checks the file, reloading it if it was modified. `plaintext_policy` is the policy in
    /// effect. Like the gossip keys, it can change without a restart.
    pub fn poll(&mut self, plaintext_policy: Option<&str>) -> FileState {
        let Some(path) = &self.config.path else { return FileState::Unchanged };
        let stamp = file_stamp(path);
        if stamp.is_none() || stamp != self.stamp {
            self.on_disk = load(path).ok().map(|loaded| loaded.config);
            self.stamp = stamp;
            // The shared file lacks the per-machine settings, so merge the `node.json` that the
            // node started with.
            if let Some(on_disk) = &mut self.on_disk {
                on_disk.local.clone_from(&self.config.local);
                if let Some(local) = &self.config.local {
                    on_disk.merge_local_node(local.name);
                }
            }
        }

        let Some(on_disk) = &self.on_disk else { return FileState::Invalid };
        let is_encrypted = self.config.gossip.key_file.is_some();
        let is_gossip_applied = on_disk.gossip.key_file.is_some() == is_encrypted
            && plaintext_policy.is_none_or(|policy| policy == on_disk.gossip.plaintext.as_str());

        // Ignore the file's hash, which covers comments, and `voters`, which a running cluster
        // manages itself.
        let mut membership = on_disk.membership.clone();
        if on_disk.gossip != self.config.gossip {
            // The default of `open` depends on the encryption settings.
            membership.open = self.config.membership.open;
        }
        let normalized = Config {
            membership,
            path: self.config.path.clone(),
            hash: self.config.hash.clone(),
            explicit_keys: self.config.explicit_keys,
            voters: self.config.voters.clone(),
            gossip: self.config.gossip.clone(),
            ..on_disk.clone()
        };

        if is_gossip_applied && normalized == *self.config {
            FileState::Unchanged
        } else {
            FileState::Changed
        }
    }
}

fn file_stamp(path: &Path) -> Option<[i64; 4]> {
    let metadata = std::fs::metadata(path).ok()?;
    Some([
        metadata.ctime(),
        metadata.ctime_nsec(),
        metadata.size().cast_signed(),
        metadata.ino().cast_signed(),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_effective_changes_count() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hosts.yaml");
        let write = |text: &str| std::fs::write(&path, text).unwrap();
        write("voters: [a]\ngossip: {key_file: /k, plaintext: accept}\n");
        let mut watch = FileWatch::new(Arc::new(load(&path).unwrap().config));
        assert_eq!(watch.poll(Some("accept")), FileState::Unchanged);
        write("# why\nvoters: [a]\ngossip: {key_file: /k, plaintext: accept}\n");
        assert_eq!(watch.poll(Some("accept")), FileState::Unchanged);
        write("voters: [a]\ngossip: {key_file: /k}\n");
        assert_eq!(watch.poll(Some("accept")), FileState::Changed);
        assert_eq!(watch.poll(Some("deny")), FileState::Unchanged, "the keys were reloaded");
        write("voters: [a]\ngossip: {key_file: /k}\nhttp: {port: 80}\n");
        assert_eq!(watch.poll(Some("deny")), FileState::Changed);
        write("voters: [a\n");
        assert_eq!(watch.poll(Some("deny")), FileState::Invalid);
        std::fs::remove_file(&path).unwrap();
        assert_eq!(watch.poll(Some("deny")), FileState::Invalid);
    }
}
