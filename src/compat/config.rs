//! Translates legacy configuration keys.

use crate::compat::names::{KEYS, REMOVED_KEYS, WORDS};
use crate::config::error::Warning;
use crate::config::raw::{Node, Value};
use std::rc::Rc;

/// Renames legacy keys to their current names, so that no other code has to know them. Drops
/// removed keys, and returns a warning for each.
pub(crate) fn rename(root: &mut Node) -> Vec<Warning> {
    let Value::Map(top_level) = &mut root.value else { return Vec::new() };
    let top_level = Rc::make_mut(top_level);

    for (section, legacy, current) in KEYS {
        for (key, node) in top_level.iter_mut() {
            if key.value.is(section) {
                rename_key(node, legacy, current);
            }
        }
    }

    let mut warnings = Vec::new();
    for (removed, advice) in REMOVED_KEYS {
        let count = top_level.len();
        top_level.retain(|(key, _)| !key.value.is(removed));
        if top_level.len() < count {
            warnings.push(Warning::File(format!("{removed}: {advice}")));
        }
    }
    warnings
}

/// Renames the key `legacy` in `section`, and its value if that is a legacy keyword.
fn rename_key(section: &mut Node, legacy: &str, current: &str) {
    let Value::Map(keys) = &mut section.value else { return };
    for (key, value) in Rc::make_mut(keys) {
        if !key.value.is(legacy) {
            continue;
        }

        key.value = Value::Plain(current.into());
        if let Some((_, word)) = WORDS.iter().find(|(word, _)| value.value.is_keyword(word)) {
            value.value = Value::Plain((*word).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{PlaintextPolicy, parse};
    use core::time::Duration;

    #[test]
    fn legacy_keys_are_translated() {
        let legacy_yaml = "voters: [a]\nelection: {takeover_after: 90s, takeover_every: 10m, block_after_step_down: 5m}\n\
                      gossip: {key_file: /k, unsealed: refuse}\n";
        let loaded = parse(legacy_yaml).unwrap();
        let (election, gossip) = (&loaded.config.election, &loaded.config.gossip);
        assert_eq!(election.preempt_delay, Duration::from_secs(90));
        assert_eq!(election.preempt_min_interval, Duration::from_secs(600));
        assert_eq!(election.step_down_cooldown, Duration::from_secs(300));
        assert_eq!(gossip.plaintext, PlaintextPolicy::Deny);
        let accept = parse(&legacy_yaml.replace("refuse", "accept")).unwrap();
        assert_eq!(accept.config.gossip.plaintext, PlaintextPolicy::Accept);
        assert!(!loaded.config.to_yaml().contains("takeover"));
        assert_eq!(loaded.unknown_keys, [""; 0]);
    }

    #[test]
    fn legacy_and_current_name_are_duplicates() {
        let both = "voters: [a]\nelection: {takeover_after: 90s, preempt_delay: 1m}\n";
        let error = parse(both).unwrap_err().to_string();
        assert!(error.contains("duplicate key"), "{error}");
    }

    #[test]
    fn removed_key_draws_a_warning() {
        let loaded = parse("voters: [a, b, c]\nvoters_version: 2\n").unwrap();
        let warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].contains("`ringrift-p2p voters add NAME`"), "{warnings:?}");
        assert!(loaded.unknown_keys.is_empty(), "it must not be reported as foreign");
    }
}
