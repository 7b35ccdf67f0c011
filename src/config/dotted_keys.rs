//! Expands dotted keys, the spelling that the manual uses: `election.lease: 4` means
//! `election: {lease: 4}`.
//!
//! Only the names of our own keys are expanded, since other programs may have dotted keys in the
//! same file.

use core::net::IpAddr;
use std::collections::HashSet;
use std::rc::Rc;

use super::diagnostics::Diagnostics;
use super::error::Position;
use super::keys::HOST;
use super::raw::{Node, Value};
use super::scalar::{parse_bool, trimmed};
use super::schema::{SCHEMA, known_keys};

/// Expands the dotted keys at the top level and in each host, and warns about those that look
/// misspelt.
pub(super) fn expand(root: &mut Node, diagnostics: &Diagnostics) {
    split_host_entries(root);
    expand_in(root, top_level_path);
    expand_ephemeral(root);
    warn_misspelt(root, diagnostics);

    let Value::Map(top) = &mut root.value else { return };
    for (key, hosts) in Rc::make_mut(top) {
        if key.value.is("hosts")
            && let Value::Map(hosts) = &mut hosts.value
        {
            for (_, host) in Rc::make_mut(hosts) {
                expand_in(host, host_path);
            }
        }
    }
}

/// Moves each `hosts.NAME.is_ephemeral: true` into the host's entry, if that can take it.
///
/// Otherwise the key is ignored: it must neither add a host nor become a duplicate key, which would
/// keep the node from starting.
fn expand_ephemeral(root: &mut Node) {
    for (key, value) in with_merged_keys(&root.value) {
        let Some(name) = ephemeral_host(&key, &value) else { continue };
        let Some(hosts) = child_mut(root, "hosts") else { return };
        let Some(host) = child_mut(hosts, name) else { continue };
        if child(host, "is_ephemeral").is_some() {
            continue;
        }

        if host.value.is_null() {
            host.value = Value::Map(Rc::default());
        }
        let Value::Map(fields) = &mut host.value else { continue };
        insert(Rc::make_mut(fields), &["is_ephemeral"], &key, value);
        if let Value::Map(top) = &mut root.value {
            Rc::make_mut(top).retain(|(other, _)| other.value.text() != key.value.text());
        }
    }
}

/// Returns `NAME` if the entry is `hosts.NAME.is_ephemeral: true`.
fn ephemeral_host<'a>(key: &'a Node, value: &Node) -> Option<&'a str> {
    let name = trimmed(key.value.text()?).strip_prefix("hosts.")?.strip_suffix(".is_ephemeral")?;
    parse_bool(value.value.text()?)?.then_some(name)
}

/// Warns about each remaining dotted key that is within two edits of one of ours.
fn warn_misspelt(root: &Node, diagnostics: &Diagnostics) {
    for (key, _) in root.value.entries() {
        let Some(name) = key.value.text() else { continue };
        if !name.contains('.') {
            continue;
        }

        let lowercase = name.to_lowercase();
        let similar = known_keys()
            .filter(|known_key| known_key.contains('.'))
            .find(|known_key| strsim::damerau_levenshtein(&lowercase, known_key) <= 2);
        if let Some(known_key) = similar {
            let remedy = format!("did you mean `{known_key}`?");
            diagnostics.warn(name, Some(key.at), "unknown key, ignored", remedy);
        }
    }
}

/// Rewrites `hosts.NAME: {KEY: VALUE}` as `hosts.NAME.KEY: VALUE`, so that it adds to the host's
/// entry like any other dotted key. `hosts.NAME: IP` sets the address.
///
/// An entry that repeats a setting stays an unknown key, which is ignored with a warning. An
/// error would keep a node with such a file from starting.
fn split_host_entries(root: &mut Node) {
    let Value::Map(entries) = &root.value else { return };
    let mut split = Vec::new();
    for entry in entries.iter() {
        match host_entry(entry) {
            Some(keys) if !keys.iter().any(|(key, _)| is_set(root, key)) => split.extend(keys),
            _ => split.push(entry.clone()),
        }
    }
    root.value = Value::Map(Rc::new(split));
}

/// Returns whether the file has the setting that a dotted key names, in either spelling.
fn is_set(root: &Node, key: &Node) -> bool {
    let Some(name) = key.value.text() else { return false };
    let Some(path) = top_level_path(name) else { return false };
    if child(root, name).is_some() {
        return true;
    }

    let mut node = root;
    for name in path {
        let Some(next) = child(node, name) else {
            // A scalar on the way is the shorthand `NAME: ADDRESS`, which cannot take further keys.
            return node.value.text().is_some() && !node.value.is_null();
        };
        node = next;
    }
    true
}

fn child<'a>(node: &'a Node, name: &str) -> Option<&'a Node> {
    node.value.entries().into_iter().find(|(key, _)| key.value.is(name)).map(|(_, value)| value)
}

/// Like [`child`], but without the entries that are inherited through `<<`.
fn child_mut<'a>(node: &'a mut Node, name: &str) -> Option<&'a mut Node> {
    let Value::Map(entries) = &mut node.value else { return None };
    Rc::make_mut(entries).iter_mut().find(|(key, _)| key.value.is(name)).map(|(_, value)| value)
}

/// Returns the dotted keys that a `hosts.NAME` entry stands for, or `None` if it sets none of our
/// keys.
fn host_entry((key, value): &(Node, Node)) -> Option<Vec<(Node, Node)>> {
    let name = trimmed(key.value.text()?);
    let host = name.strip_prefix("hosts.")?;
    if top_level_path(name).is_some() {
        return None;
    }

    if let Some(text) = value.value.text() {
        // With a dot in the name, this is more likely a misspelt `hosts.NAME.address`.
        if host.contains('.') || text.parse::<IpAddr>().is_err() {
            return None;
        }
        return Some(vec![(dotted_key(name, "address", key.at), value.clone())]);
    }

    let mut entries = Vec::new();
    for (field, value) in value.value.entries() {
        entries.push((dotted_key(name, field.value.text()?, field.at), value.clone()));
    }
    let sets_our_key =
        entries.iter().any(|(key, _)| key.value.text().and_then(top_level_path).is_some());
    let is_ephemeral = entries.iter().any(|(key, value)| ephemeral_host(key, value).is_some());
    (sets_our_key || is_ephemeral).then_some(entries)
}

fn dotted_key(prefix: &str, field: &str, at: Position) -> Node {
    Node { value: Value::Plain(format!("{prefix}.{field}").into()), at }
}

/// Splits a dotted top-level key into its path, or returns `None` if it is not one of our keys.
fn top_level_path(name: &str) -> Option<Vec<&str>> {
    let (group, key) = name.split_once('.')?;
    if group == "hosts" {
        return path_under_hosts(key);
    }

    let is_known = (!group.is_empty() && SCHEMA.keys_of(group).contains(&key))
        || (group == "forward" && key.parse::<u16>().is_ok());
    is_known.then(|| vec![group, key])
}

/// Returns the full path of `hosts.NAME.KEY`, given `NAME.KEY`.
fn path_under_hosts(name: &str) -> Option<Vec<&str>> {
    // The name of a host may contain dots.
    for (dot_index, _) in name.match_indices('.') {
        let host = &name[..dot_index];
        let key = &name[dot_index + 1..];
        if let Some(path) = host_path(key) {
            return Some([vec!["hosts", host], path].concat());
        }
        if SCHEMA.keys_of(HOST).contains(&key) {
            return Some(vec!["hosts", host, key]);
        }
    }
    None
}

/// Splits a dotted key of a host, such as `http.port`, or returns `None` if it is not one of our
/// keys.
fn host_path(name: &str) -> Option<Vec<&str>> {
    let key = name.strip_prefix("http.")?;
    SCHEMA.keys_of("http").contains(&key).then(|| vec!["http", key])
}

/// Moves each entry of `map` whose key `path_of` recognizes into the nested mapping at that path.
fn expand_in(map: &mut Node, path_of: fn(&str) -> Option<Vec<&str>>) {
    let is_dotted = |key: &Node| key.value.text().map(trimmed).and_then(path_of).is_some();
    if !map.value.entries().iter().any(|(key, _)| is_dotted(key)) {
        return;
    }

    let (dotted, mut entries): (Vec<_>, Vec<_>) =
        with_merged_keys(&map.value).into_iter().partition(|(key, _)| is_dotted(key));
    for (key, value) in dotted {
        let path = key.value.text().map(trimmed).and_then(path_of).unwrap_or_default();
        insert(&mut entries, &path, &key, value);
    }
    map.value = Value::Map(Rc::new(entries));
}

/// Returns a map's entries followed by those that it inherits through `<<`, so that an inherited
/// section can be extended.
fn with_merged_keys(map: &Value) -> Vec<(Node, Node)> {
    let Value::Map(own_entries) = map else { return Vec::new() };
    let mut seen = HashSet::new();
    let mut entries = Vec::new();
    for (key, value) in own_entries.iter() {
        seen.insert(key.value.text());
        // Keep an invalid `<<` entry, so that it is reported later.
        if !key.value.is("<<") || !value.value.is_mergeable() {
            entries.push((key.clone(), value.clone()));
        }
    }

    for (key, value) in map.entries() {
        if seen.insert(key.value.text()) {
            entries.push((key.clone(), value.clone()));
        }
    }
    entries
}

/// Inserts `value` at `path`. A conflict with an existing entry becomes a duplicate key, which is
/// reported later.
fn insert(entries: &mut Vec<(Node, Node)>, path: &[&str], key: &Node, value: Node) {
    let Some((&name, rest)) = path.split_first() else { return };
    let new_key = Node { value: Value::Plain(name.into()), at: key.at };
    if rest.is_empty() {
        entries.push((new_key, value));
        return;
    }

    let existing = entries.iter().position(|(key, node)| {
        key.value.is(name) && (node.value.is_null() || matches!(node.value, Value::Map(_)))
    });
    let index = match existing {
        Some(index) => index,
        None => {
            entries.push((new_key, Node { value: Value::Map(Rc::default()), at: key.at }));
            entries.len() - 1
        }
    };

    let section = &mut entries[index].1.value;
    if section.is_null() {
        *section = Value::Map(Rc::default());
    }
    if let Value::Map(inner) = section {
        insert(Rc::make_mut(inner), rest, key, value);
    }
}
