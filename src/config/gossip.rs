//! The `gossip` section: encryption of datagrams.

use ringrift_wire::Key;
use serde_json::Value as Json;
use std::path::PathBuf;

use super::group::group;
use super::raw::Value;
use super::scalar::strip_quotes;
use super::section::Section;
use super::yaml::ToValue;

group! {
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct GossipConfig = "gossip" {
        /// Absolute path of the file that holds the [encryption
        /// keys](../networks.md#encrypt-the-gossip). If unset, gossip is not encrypted.
        key_file: Option<PathBuf> = key_file();
        /// How a node with keys treats unencrypted gossip: `deny` rejects it, `accept` accepts it,
        /// and `send` also sends unencrypted. Used to [enable encryption on a running
        /// cluster](../changes.md#turn-on-encryption).
        plaintext: PlaintextPolicy = choice(PlaintextPolicy::from_keyword, "use `send`, `accept` or `deny`"), "deny";
    }
}

impl GossipConfig {
    pub(super) fn from_section(section: Section<'_>) -> Self {
        let (gossip, section) = Self::defaults().read(section);
        if gossip.key_file.is_none() && section.position_if_valid("plaintext").is_some() {
            let problem = "has no effect without a key";
            let remedy = "remove it, or set `gossip.key_file`";
            section.error("plaintext", problem, remedy);
        }
        gossip
    }

    /// Returns whether nodes need the key to take part.
    #[must_use]
    pub fn requires_key(&self) -> bool {
        self.key_file.is_some() && self.plaintext == PlaintextPolicy::Deny
    }
}

impl Section<'_> {
    /// Takes the path of the key ring.
    fn key_file(&mut self, name: &str) -> Option<PathBuf> {
        if let Some(text) = self.peek(name).and_then(Value::text)
            && strip_quotes(text).parse::<Key>().is_ok()
        {
            self.take(name);
            let remedy =
                "save the key to a file that only root can read, and give that file's path";
            self.error(name, "expected a path, got an encryption key", remedy);
        }

        // This is only a warning, because there is no key that the node could use instead.
        if self.peek(name).is_some_and(Value::is_null) {
            self.take(name);
            let remedy = "give the path of the key file, or remove the key";
            self.warn(name, "is empty, so nothing is encrypted or authenticated", remedy);
        }

        self.path(name)
    }
}

/// How a node with a key ring treats unencrypted gossip.
///
/// To enable encryption on a running cluster, roll out each variant in order, on all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PlaintextPolicy {
    /// Sends plaintext and accepts both forms. Used until every node has the keys.
    Send,
    /// Encrypts and accepts both forms. Used until every node encrypts.
    Accept,
    /// Encrypts and rejects plaintext.
    #[default]
    Deny,
}

impl PlaintextPolicy {
    pub(crate) fn from_keyword(word: &str) -> Option<Self> {
        [Self::Send, Self::Accept, Self::Deny].into_iter().find(|choice| choice.as_str() == word)
    }

    /// Returns the keyword used in the configuration, logs and JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Send => "send",
            Self::Accept => "accept",
            Self::Deny => "deny",
        }
    }
}

impl ToValue for PlaintextPolicy {
    fn to_value(&self) -> Option<Json> {
        Some(self.as_str().into())
    }
}
