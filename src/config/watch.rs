//! Detects whether the configuration file has changed since the node started.

use ringrift_client::api::GossipKeys;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use super::file::load;
use super::{Activation, Config, GossipConfig, Scope};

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

    /// Checks the file, reloading it if it was modified. `keys` are the keys that the node is using.
    pub fn poll(&mut self, keys: &GossipKeys) -> FileState {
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
        // A worker reports the changes for voters too, because it must restart before it becomes one.
        match self.config.with_active_keys(keys).activation(on_disk, Scope::Voter) {
            Activation::Nothing => FileState::Unchanged,
            Activation::Reload | Activation::Restart => FileState::Changed,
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
        let file = |voters: &str, policy: &str| {
            format!("voters: [{voters}]\ngossip: {{key_file: /k, plaintext: {policy}}}\n")
        };
        let keys = |policy: &str| GossipKeys {
            key_file: Some("/k".to_owned()),
            plaintext: Some(policy.to_owned()),
            ..GossipKeys::default()
        };

        write(&file("a, b", "send"));
        let mut watch = FileWatch::new(Arc::new(load(&path).unwrap().config));
        assert_eq!(watch.poll(&keys("send")), FileState::Unchanged);
        write(&(file("a, b", "send") + "# why\n"));
        assert_eq!(watch.poll(&keys("send")), FileState::Unchanged);

        write(&file("a, b", "accept"));
        assert_eq!(watch.poll(&keys("send")), FileState::Changed);
        assert_eq!(watch.poll(&keys("accept")), FileState::Unchanged, "the keys were reloaded");
        write(&(file("a, b", "accept") + "http: {port: 80}\n"));
        assert_eq!(watch.poll(&keys("accept")), FileState::Changed);
        write(&file("b, a", "accept"));
        assert_eq!(watch.poll(&keys("accept")), FileState::Changed, "the order ranks the voters");

        write("voters: [a\n");
        assert_eq!(watch.poll(&keys("accept")), FileState::Invalid);
        std::fs::remove_file(&path).unwrap();
        assert_eq!(watch.poll(&keys("accept")), FileState::Invalid);
    }
}
