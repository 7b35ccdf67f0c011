//! The `http` section: where the API listens and who may use it.

use super::bind::Bind;
use super::group::group;
use super::raw::Value;
use super::readers::{PRIVATE, Readers};
use super::scalar::{escaped, strip_quotes};
use super::section::Section;

/// The default `admin_group`. It is distinct from the service's own group, which operators use for
/// files with secrets.
pub const ADMIN_GROUP: &str = "ringrift-admin";

/// The `admin_group` that makes every local process an admin.
pub(super) const ALL_USERS: &str = "all";

group! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct HttpConfig = "http" {
        /// TCP port of the HTTP API on every host.
        port: Option<u16> = integer(1..=u16::MAX), "the host's `port`";
        /// Address that the HTTP API listens on: `loopback`, `all`, `tailscale` or an IP address.
        bind: Option<Bind> = bind_or_keyword(), "the host's `bind`";
        /// [Clients that may read the API](../http.md#access), in addition to localhost and the
        /// addresses of cluster members: a list of IP addresses, networks and `private`, or `all`.
        readers: Option<Readers> = readers(), "`private` addresses";
        /// The Unix group that may send [admin commands](../http.md#admin-commands), besides root and
        /// the node's own user. `all` admits every local process.
        admin_group: Option<String> = group_name(), "`ringrift-admin`, or none with an admin token";
        /// Whether TCP connections from localhost count as local. Set it to `false` if a
        /// [proxy](../../SECURITY.md#proxies) on the machine relays remote clients.
        trust_localhost: Option<bool> = trust_localhost(), "trusted";
    }
}

// The defaults of `readers` and `admin_group` are applied on use. As parsed values they would
// change the settings digest, and nodes of different releases would report drift.
impl HttpConfig {
    /// Returns the networks that may read the API.
    #[must_use]
    pub fn effective_readers(&self) -> &Readers {
        self.readers.as_ref().unwrap_or(&PRIVATE)
    }

    /// Returns the group whose members are admins, along with root and the node's own user. With
    /// `None`, no group is set apart: every local process is an admin, or, if the node has an admin
    /// token, whoever sends it.
    ///
    /// The default does not apply beside a token. It would make an admin of the node's own user,
    /// who runs the leader's program and is denied the token on purpose.
    #[must_use]
    pub fn effective_admin_group(&self, has_token: bool) -> Option<&str> {
        match self.admin_group.as_deref() {
            Some(group) if group.eq_ignore_ascii_case(ALL_USERS) => None,
            Some(group) => Some(group),
            None if has_token => None,
            None => Some(ADMIN_GROUP),
        }
    }

    /// Parses the `http` section of one host.
    pub(super) fn from_host_section(mut section: Section<'_>) -> Self {
        for key in ["readers", "admin_group"] {
            if section.peek(key).is_some_and(Value::is_null) {
                section.take_entry(key);
                section.warn(key, "ignored here", "set it in `http` at the top level");
            }
        }

        let (http, section) = Self::defaults().read(section);
        let cluster_wide = [
            ("readers", http.readers.is_some()),
            ("admin_group", http.admin_group.is_some()),
            ("trust_localhost", http.trust_localhost.is_some()),
        ];
        for (key, is_set) in cluster_wide {
            if is_set {
                section.error(key, "cannot be set per host", "move it to `http` at the top level");
            }
        }
        http
    }

    /// Serializes the keys that control access.
    #[must_use]
    pub fn access_keys(&self) -> serde_json::Map<String, serde_json::Value> {
        Self { port: None, bind: None, ..self.clone() }.keys()
    }
}

impl Section<'_> {
    /// Takes an access setting if it is present but empty, and warns that it is read as `meaning`.
    ///
    /// Elsewhere an empty value selects the default, but an unset template variable must not loosen
    /// a restriction.
    pub(super) fn take_empty(&mut self, name: &str, meaning: &str) -> bool {
        let Some(value) = self.peek(name) else { return false };
        let is_empty =
            value.is_null() || value.text().is_some_and(|text| strip_quotes(text).is_empty());
        if is_empty {
            self.take_entry(name);
            let problem = format!("the empty value is read as `{meaning}`");
            self.warn(name, problem, "give it a value, or remove the key");
        }
        is_empty
    }

    fn trust_localhost(&mut self, name: &str) -> Option<bool> {
        if self.take_empty(name, "false") { Some(false) } else { self.boolean(name) }
    }

    /// Takes the name of a Unix group. It appears in commands that users copy, so it must need no
    /// quoting.
    fn group_name(&mut self, name: &str) -> Option<String> {
        if self.take_empty(name, ADMIN_GROUP) {
            return Some(ADMIN_GROUP.to_owned());
        }

        self.parse_with(name, |text| {
            let group = strip_quotes(text);
            if is_group_name(group) {
                return Ok(group.to_owned());
            }
            let problem = format!("`{}` is not a valid group name", escaped(text));
            Err((problem, "use letters, digits, '.', '_', '-' and '@'"))
        })
    }
}

fn is_group_name(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with('-')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-@".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;

    #[test]
    fn empty_access_settings_restrict() {
        for empty in ["", "~", "''", "' '"] {
            let keys = ["readers", "admin_group", "trust_localhost"];
            let lines = keys.map(|key| format!("  {key}: {empty}\n")).concat();
            let loaded = parse(&format!("voters: [a]\nhttp:\n{lines}")).unwrap();
            let http = &loaded.config.http;
            assert_eq!(http.readers, Some(Readers::default()));
            assert_eq!(http.admin_group.as_deref(), Some(ADMIN_GROUP));
            assert_eq!(http.trust_localhost, Some(false));
            let warnings: String = loaded.warnings.iter().map(ToString::to_string).collect();
            assert!(keys.iter().all(|key| warnings.contains(key)), "{warnings}");
            assert_eq!(&parse(&loaded.config.to_yaml()).unwrap().config.http, http);
        }
    }

    #[test]
    fn access_settings_are_cluster_wide() {
        let parse_host =
            |http| parse(&format!("voters: [a]\nhosts: {{a: {{address: a, http: {{{http}}}}}}}"));
        assert!(parse_host("readers: ~, admin_group: ~").is_ok());
        for setting in ["readers: []", "admin_group: g", "trust_localhost: false"] {
            assert!(parse_host(setting).unwrap_err().to_string().contains("per host"), "{setting}");
        }
    }

    #[test]
    fn empty_key_file_draws_a_warning() {
        let loaded = parse("voters: [a]\ngossip:\n  key_file:\n").unwrap();
        assert!(loaded.warnings.iter().any(|warning| warning.to_string().contains("key_file")));
    }
}
