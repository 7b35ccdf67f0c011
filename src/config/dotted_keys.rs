//! Expands dotted keys, the spelling that the manual uses: `election.lease: 4` means
//! `election: {lease: 4}`.
//!
//! Only the names of our own keys are expanded, since other programs may have dotted keys in the
//! same file.

use core::net::IpAddr;
use std::collections::HashSet;
use std::rc::Rc;

use super::diagnostics::Diagnostics;
use super::keys::HOST;
use super::raw::{Node, Value};
use super::scalar::trimmed;
use super::schema::{SCHEMA, known_keys};
use crate::compat::names;

/// Expands the dotted keys at the top level and in each host, and warns about those that look
/// misspelt.
pub(super) fn expand(root: &mut Node, diagnostics: &Diagnostics) {
    split_host_entries(root);
    expand_in(root, top_level_path);
    for (key, _) in root.value.entries() {
        let Some(name) = key.value.text().filter(|name| name.contains('.')) else { continue };
        let is_near =
            |known_key: &String| strsim::damerau_levenshtein(&name.to_lowercase(), known_key) <= 2;
        if let Some(known_key) =
            known_keys().filter(|known_key| known_key.contains('.')).find(is_near)
        {
            diagnostics.warn(
                name,
                Some(key.at),
                "unknown key, ignored",
                format!("did you mean `{known_key}`?"),
            );
        }
    }
    let Value::Map(top) = &mut root.value else { return };
    for (_, hosts) in Rc::make_mut(top).iter_mut().filter(|(key, _)| key.value.is("hosts")) {
        let Value::Map(hosts) = &mut hosts.value else { continue };
        Rc::make_mut(hosts).iter_mut().for_each(|(_, host)| expand_in(host, host_path));
    }
}

/// Rewrites `hosts.NAME: {KEY: VALUE}` as `hosts.NAME.KEY: VALUE`, so that it adds to the host's
/// entry like any other dotted key. `hosts.NAME: IP` sets the address.
///
/// An entry that repeats a setting stays an unknown key, which is ignored with a warning. Release
/// 0.3.0 ignored all such entries, and an error would keep that node from starting after an upgrade.
fn split_host_entries(root: &mut Node) {
    let Value::Map(entries) = &root.value else { return };
    let split = |entry: &(Node, Node)| {
        let keys = host_entry(entry).filter(|keys| !keys.iter().any(|(key, _)| is_set(root, key)));
        keys.unwrap_or_else(|| vec![entry.clone()])
    };
    root.value = Value::Map(Rc::new(entries.iter().flat_map(split).collect()));
}

/// Returns whether the file has the setting that a dotted key names, in either spelling.
fn is_set(root: &Node, dotted_key: &Node) -> bool {
    fn child<'a>(node: &'a Node, name: &str) -> Option<&'a Node> {
        node.value.entries().into_iter().find(|(key, _)| key.value.is(name)).map(|(_, value)| value)
    }
    let Some(name) = dotted_key.value.text() else { return false };
    let Some(path) = top_level_path(name) else { return false };
    // A scalar on the way is the shorthand `NAME: ADDRESS`, which cannot take further keys.
    let descend = |node, name| {
        child(node, name).or(node.value.text().filter(|_| !node.value.is_null()).map(|_| node))
    };
    child(root, name).is_some() || path.into_iter().try_fold(root, descend).is_some()
}

/// Returns the dotted keys that a `hosts.NAME` entry stands for, or `None` if it sets none of our
/// keys.
fn host_entry((key, value): &(Node, Node)) -> Option<Vec<(Node, Node)>> {
    let name = trimmed(key.value.text()?);
    let host = name.strip_prefix("hosts.").filter(|_| top_level_path(name).is_none())?;
    let dotted =
        |field: &str, at| Node { value: Value::Plain(format!("{name}.{field}").into()), at };
    if let Some(text) = value.value.text() {
        // With a dot in the name, this is more likely a misspelt `hosts.NAME.address`.
        let is_address = !host.contains('.') && text.parse::<IpAddr>().is_ok();
        return is_address.then(|| vec![(dotted("address", key.at), value.clone())]);
    }
    let mut entries = Vec::new();
    for (field, value) in value.value.entries() {
        entries.push((dotted(field.value.text()?, field.at), value.clone()));
    }
    let is_ours = |(key, _): &(Node, Node)| key.value.text().and_then(top_level_path).is_some();
    entries.iter().any(is_ours).then_some(entries)
}

/// Splits a dotted top-level key into its path, or returns `None` if it is not one of our keys.
fn top_level_path(name: &str) -> Option<Vec<&str>> {
    let (group, key) = name.split_once('.')?;
    if group == "hosts" {
        // The name of a host may contain dots.
        return key.match_indices('.').find_map(|(dot_index, _)| {
            let (host, key) = (&key[..dot_index], &key[dot_index + 1..]);
            let path = host_path(key)
                .or_else(|| SCHEMA.keys_of(HOST).contains(&key).then(|| vec![key]))?;
            Some([vec![group, host], path].concat())
        });
    }
    let is_known = (!group.is_empty() && SCHEMA.keys_of(group).contains(&key))
        || names::KEYS.iter().any(|&(section, old, _)| (section, old) == (group, key))
        || (group == "forward" && key.parse::<u16>().is_ok());
    is_known.then(|| vec![group, key])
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
    let mut seen: HashSet<_> = own_entries.iter().map(|(key, _)| key.value.text()).collect();
    let inherited = map.entries().into_iter().filter(|(key, _)| seen.insert(key.value.text()));
    // Keep an invalid `<<` entry, so that it is reported later.
    let is_merge = |(key, value): &&(Node, Node)| key.value.is("<<") && value.value.is_mergeable();
    own_entries.iter().filter(|entry| !is_merge(entry)).chain(inherited).cloned().collect()
}

/// Inserts `value` at `path`. A conflict with an existing entry becomes a duplicate key, which is
/// reported later.
fn insert(entries: &mut Vec<(Node, Node)>, path: &[&str], key: &Node, value: Node) {
    let Some((&name, rest)) = path.split_first() else { return };
    let new_key = Node { value: Value::Plain(name.into()), at: key.at };
    if rest.is_empty() {
        return entries.push((new_key, value));
    }
    let is_section = |(key, node): &(Node, Node)| {
        key.value.is(name) && (node.value.is_null() || matches!(node.value, Value::Map(_)))
    };
    let index = entries.iter().position(is_section).unwrap_or_else(|| {
        entries.push((new_key, Node { value: Value::Map(Rc::default()), at: key.at }));
        entries.len() - 1
    });
    let section = &mut entries[index].1.value;
    if section.is_null() {
        *section = Value::Map(Rc::default());
    }
    if let Value::Map(inner) = section {
        insert(Rc::make_mut(inner), rest, key, value);
    }
}
