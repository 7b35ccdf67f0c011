//! Looks up configuration keys, and suggests corrections for unknown ones.
//!
//! A misplaced key of this program is always reported, and never attributed to another program.

use super::group::Key;
use super::raw::Value;
use super::scalar::escaped;

/// The name of the top-level section.
pub(super) const TOP: &str = "";

/// The section name that represents any entry of `hosts`.
pub(super) const HOST: &str = "hosts.NAME";

/// The known keys of every section.
#[derive(Debug)]
pub(super) struct Schema {
    /// The sections that are declared with `group!`.
    pub(super) groups: &'static [(&'static str, &'static [Key])],
    /// The keys that have hand-written parsers, by section.
    pub(super) custom_keys: &'static [(&'static str, &'static [&'static str])],
}

impl Schema {
    /// Returns every key as `(section, key)`.
    pub(super) fn all_keys(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let sections = self.groups.iter().map(|&(group, _)| (TOP, group));
        let custom = self
            .custom_keys
            .iter()
            .flat_map(|&(group, keys)| keys.iter().map(move |&key| (group, key)));
        let declared = self
            .groups
            .iter()
            .flat_map(|&(group, keys)| keys.iter().map(move |key| (group, key.name)));
        sections.filter(|&(_, group)| group != HOST).chain(custom).chain(declared)
    }

    pub(super) fn keys_of(&self, group: &str) -> Vec<&'static str> {
        self.all_keys().filter(|(section, _)| *section == group).map(|(_, key)| key).collect()
    }

    /// Suggests what the unknown key `name` in `group` was meant to be, allowing for `max_edits`
    /// typos.
    pub(super) fn suggest(
        &self,
        group: &str,
        name: &str,
        value: &Value,
        max_edits: usize,
    ) -> Option<Suggestion> {
        let section_keys = self.keys_of(group);
        if let Some((key, rest)) = name.split_once([':', '='])
        // Do not mistake a URL for a key and a value.
        && !rest.starts_with("//")
        && let Some(key) = section_keys.iter().find(|candidate| **candidate == key.trim_end())
        {
            return Some(Suggestion::Joined(key));
        }

        let mut locations = Vec::new();
        for (section, key) in self.all_keys() {
            if key != name {
                continue;
            }
            if section != TOP {
                locations.push(format!("`{section}.{name}`"));
            } else if self.fits_top_level_key(name, value) {
                locations.push(format!("`{name}` at the top level"));
            }
        }
        if !locations.is_empty() {
            return Some(Suggestion::Misplaced(locations.join(" or ")));
        }

        nearest(name, &section_keys, max_edits).map(Suggestion::Misspelt)
    }

    /// Returns whether `value` may be meant for our top-level key `name`. A section such as
    /// `health` is ours only if it contains one of our keys.
    fn fits_top_level_key(&self, name: &str, value: &Value) -> bool {
        let known_keys: Vec<&str> = self.keys_of(name);
        if known_keys.is_empty() {
            return true;
        }

        // The keys of `forward` are port numbers.
        value
            .entries()
            .into_iter()
            .filter_map(|(key, _)| key.value.text())
            .any(|key| known_keys.contains(&key) || key.parse::<u16>().is_ok())
    }
}

/// The likely intent of a key that its section does not have.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Suggestion {
    /// A key and its value run together: `address:10.0.0.1` or `address=10.0.0.1`.
    Joined(&'static str),
    /// A key of other sections. Holds its possible locations, formatted for a message.
    Misplaced(String),
    /// A near miss of this key.
    Misspelt(&'static str),
}

/// Returns the problem and the remedy for a key that is run together with its value.
pub(super) fn explain_joined(key: &str, joined: &str) -> (String, String) {
    let rest = joined.trim_start_matches(key).trim_start();
    let value = rest.trim_start_matches([':', '=']).trim_start();
    let problem = if rest.starts_with('=') {
        format!("expected `{key}:`, got `{key}=`")
    } else {
        format!("missing space after `{key}:`")
    };
    (problem, format!("write `{key}: {}`", escaped(value)))
}

/// Finds the known key that is closest to `name`, within `max_edits` edits.
pub(super) fn nearest(
    name: &str,
    known_keys: &[&'static str],
    max_edits: usize,
) -> Option<&'static str> {
    let (closest, distance) = known_keys
        .iter()
        .map(|&key| (key, strsim::damerau_levenshtein(name, key)))
        .min_by_key(|&(_, distance)| distance)?;
    let max_edits = max_edits.min(closest.len().max(name.len()) / 2);
    (distance <= max_edits).then_some(closest)
}

#[cfg(test)]
mod tests {
    use super::super::raw::read;
    use super::super::schema::SCHEMA;
    use super::*;

    fn suggestion(group: &str, text: &str) -> Option<Suggestion> {
        let root = read(text).unwrap();
        let (key, value) = root.value.entries()[0];
        SCHEMA.suggest(group, key.value.text().unwrap(), &value.value, 2)
    }

    #[test]
    fn suggests_misplaced_and_misspelt_keys() {
        let elsewhere = |text: &str| Some(Suggestion::Misplaced(text.to_owned()));
        assert_eq!(suggestion(TOP, "key_file: /k"), elsewhere("`gossip.key_file`"));
        assert_eq!(suggestion(TOP, "port: 1"), elsewhere("`http.port` or `hosts.NAME.port`"));
        assert_eq!(
            suggestion(HOST, "forward: {16379: 6379}"),
            elsewhere("`forward` at the top level")
        );
        assert_eq!(
            suggestion(HOST, "election: {lease: 5}"),
            elsewhere("`election` at the top level")
        );
        assert_eq!(suggestion(HOST, "health: ok"), None);
        assert_eq!(suggestion(HOST, "{address=10.0.0.1}"), Some(Suggestion::Joined("address")));
        assert_eq!(suggestion(HOST, "{address:10.0.0.1}"), Some(Suggestion::Joined("address")));
        assert_eq!(suggestion(HOST, "adress: x"), Some(Suggestion::Misspelt("address")));
        assert_eq!(suggestion(HOST, "ssh_user: x"), None);
    }

    #[test]
    fn nearest_limits_edit_distance() {
        assert_eq!(nearest("leese", &["lease", "peer_timeout"], 3), Some("lease"));
        assert_eq!(nearest("heartbeat", &["lease", "peer_timeout"], 3), None);
        assert_eq!(nearest("xy", &["to", "lease"], 3), None);
    }
}
