//! Typed, validated access to one mapping of the YAML tree.
//!
//! An invalid value is reported and then treated as missing, so that parsing can continue.

use core::fmt::Display;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use core::ops::RangeInclusive;
use core::time::Duration;
use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::rc::Rc;

use super::address::is_broadcast;
use super::bind::Bind;
use super::diagnostics::Diagnostics;
use super::error::Position;
use super::keys::{self, Schema, Suggestion, explain_joined};
use super::raw::{NO_VARIABLES, Node, Value};
use super::scalar::{self, escaped, find_invisible, parse_integer, strip_quotes, trimmed};
use super::text::REPLACEMENT;
use super::yaml::format_duration;

pub(super) const HOUR: Duration = minutes(60);
pub(super) const DAY: Duration = minutes(24 * 60);

pub(super) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(super) const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub(super) const fn minutes(count: u64) -> Duration {
    seconds(60 * count)
}

/// A YAML mapping that is being consumed. Known keys are taken one by one, and those that remain
/// are unknown.
#[derive(Debug)]
pub(super) struct Section<'a> {
    path: String,
    /// The position of the mapping itself.
    pub(super) at: Option<Position>,
    entries: Vec<(&'a str, Position, &'a Node)>,
    taken: Vec<TakenKey<'a>>,
    pub(super) schema: &'a Schema,
    pub(super) diagnostics: &'a Diagnostics,
}

/// A key that has been consumed.
#[derive(Debug)]
struct TakenKey<'a> {
    name: &'a str,
    /// The position of its value.
    at: Position,
    is_valid: bool,
}

impl<'a> Section<'a> {
    /// Wraps the mapping `node`, which is treated as empty if it is missing or null. The first
    /// occurrence of a duplicate key wins (see [`check_duplicate_keys`]).
    pub(super) fn new(
        path: String,
        node: Option<&'a Node>,
        schema: &'a Schema,
        diagnostics: &'a Diagnostics,
    ) -> Self {
        let at = node.map(|node| node.at);
        let mut section =
            Self { path, at, entries: Vec::new(), taken: Vec::new(), schema, diagnostics };
        let Some(node) = node.filter(|node| !node.value.is_null()) else { return section };
        if !matches!(node.value, Value::Map(_)) {
            let problem = format!("expected a mapping, got {}", node.value.kind());
            section.error("", problem, "write indented `key: value` lines below it");
            return section;
        }
        section.check_merges(&node.value);
        let mut seen = HashSet::new();
        for (key, value) in node.value.entries() {
            let Some(raw_name) = key.value.text() else {
                let problem = format!("expected a key, got {}", key.value.kind());
                let remedy = "write a name before the colon";
                diagnostics.warn(section.path.as_str(), Some(key.at), problem, remedy);
                continue;
            };
            let name = trimmed(raw_name);
            if !seen.insert(name) {
                continue;
            }
            if let Some((offset, invisible)) = find_invisible(raw_name) {
                let at = Position { column: key.at.column + offset as u64, ..key.at };
                let key = section.key_path(name);
                match offset {
                    // YAML does not count an invisible character as indentation, so the key ends up
                    // in the wrong mapping.
                    0 => diagnostics.error(
                        key,
                        Some(at),
                        format!("indented with a {invisible}"),
                        "indent with plain spaces",
                    ),
                    _ => diagnostics.warn(
                        key,
                        Some(at),
                        format!("the key contains a {invisible}"),
                        "retype it",
                    ),
                }
            }
            section.entries.push((name, key.at, value));
        }
        section
    }

    /// Reports each `<<` that merges nothing, usually because the `*` of an alias is missing.
    fn check_merges(&self, map: &Value) {
        let Value::Map(entries) = map else { return };
        for (_, source) in entries
            .iter()
            .filter(|(key, source)| key.value.is("<<") && !source.value.is_mergeable())
        {
            let anchor = source.value.text().map_or_else(|| "NAME".to_owned(), escaped);
            let problem = "`<<` takes an alias of a mapping, or a list of such aliases";
            self.diagnostics.error(
                self.key_path("<<"),
                Some(source.at),
                problem,
                format!("write `<<: *{anchor}`"),
            );
        }
    }

    /// Takes a nested section.
    pub(super) fn group(&mut self, name: &str) -> Self {
        Self::new(self.key_path(name), self.take(name), self.schema, self.diagnostics)
    }

    /// Reports an error at the value of the key `name`, or at the section itself if `name` is
    /// empty.
    pub(super) fn error(&self, name: &str, problem: impl Into<String>, remedy: impl Into<String>) {
        self.diagnostics.error(self.key_path(name), self.position(name), problem, remedy);
    }

    /// Like [`Self::error`], but reports a warning.
    pub(super) fn warn(&self, name: &str, problem: impl Into<String>, remedy: impl Into<String>) {
        self.diagnostics.warn(self.key_path(name), self.position(name), problem, remedy);
    }

    fn position(&self, name: &str) -> Option<Position> {
        let taken = self.taken.iter().find(|taken| taken.name == name).map(|taken| taken.at);
        if name.is_empty() { self.at } else { taken }
    }

    /// Returns the position of a key's value if the key was taken and its value was valid.
    pub(super) fn position_if_valid(&self, name: &str) -> Option<Position> {
        self.taken.iter().find(|taken| taken.name == name && taken.is_valid).map(|taken| taken.at)
    }

    /// Marks the most recently taken value as valid.
    fn accept<T>(&mut self, value: T) -> Option<T> {
        self.taken.last_mut()?.is_valid = true;
        Some(value)
    }

    /// Returns the full path of the key `name`, or of the section itself if `name` is empty.
    pub(super) fn key_path(&self, name: &str) -> String {
        match (self.path.as_str(), name) {
            ("", name) => name.to_owned(),
            (path, "") => path.to_owned(),
            (path, name) => format!("{path}.{name}"),
        }
    }

    /// Takes the value of a key. A null value counts as missing.
    pub(super) fn take(&mut self, name: &str) -> Option<&'a Node> {
        let (_, node) = self.take_entry(name)?;
        (!node.value.is_null()).then_some(node)
    }

    /// Takes a key, returning its position and its value, even if that is null.
    pub(super) fn take_entry(&mut self, name: &str) -> Option<(Position, &'a Node)> {
        let index = self.entries.iter().position(|(key, ..)| *key == name)?;
        let (name, at, node) = self.entries.remove(index);
        self.taken.push(TakenKey { name, at: node.at, is_valid: false });
        Some((at, node))
    }

    /// Discards a key with a warning if its value must be meant for another program that shares the
    /// file.
    pub(super) fn skip_if_foreign(&mut self, name: &str, is_ours: impl Fn(&Value) -> bool) {
        let is_foreign = |value: &Value| !value.is_null() && !is_ours(value);
        if self.peek(name).is_some_and(is_foreign)
            && let Some((at, node)) = self.take_entry(name)
        {
            let problem = match node.value.text() {
                Some(text) => format!("ignored, because `{}` is not a valid value", escaped(text)),
                None => format!("ignored, because {} is not a valid value", node.value.kind()),
            };
            let remedy = "correct it unless another program reads it";
            self.diagnostics.warn(self.key_path(name), Some(at), problem, remedy);
        }
    }

    /// Returns the names of the remaining keys.
    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> {
        self.entries.iter().map(|(name, ..)| *name)
    }

    /// Returns the value of a key without taking it.
    pub(super) fn peek(&self, name: &str) -> Option<&'a Value> {
        self.entries.iter().find(|(key, ..)| *key == name).map(|(.., node)| &node.value)
    }

    /// Takes a key if its value is the keyword `word`, ignoring case.
    pub(super) fn take_keyword(&mut self, name: &str, word: &str) -> bool {
        self.peek(name).is_some_and(|value| value.is_keyword(word)) && self.take(name).is_some()
    }

    /// Takes all remaining keys.
    pub(super) fn take_remaining(&mut self) -> Vec<(&'a str, Position, &'a Node)> {
        core::mem::take(&mut self.entries)
    }

    /// Reports the remaining keys, with a suggestion for each that resembles a known key.
    ///
    /// The top level and the host entries are shared with other programs, whose keys are ignored.
    /// Elsewhere, a key that resembles none of ours only draws a warning: it may belong to a later
    /// release, and must not prevent this one from starting.
    pub(super) fn finish(&mut self, group: &str) {
        let is_shared = group == keys::TOP || group == keys::HOST;
        let diagnostics = self.diagnostics;
        for (name, at, node) in self.take_remaining() {
            if is_shared && diagnostics.is_foreign(name) {
                diagnostics.ignore(self.key_path(name), name);
                continue;
            }
            let max_edits = match name.len() {
                _ if !is_shared => 3,
                ..=5 if group == keys::HOST => 1,
                _ => 2,
            };
            let (key, at) = (self.key_path(name), Some(at));
            let remedy = match self.schema.suggest(group, name, &node.value, max_edits) {
                Some(Suggestion::Joined(known_key)) => {
                    let (problem, remedy) = explain_joined(known_key, name);
                    diagnostics.error(self.key_path(known_key), at, problem, remedy);
                    continue;
                }
                Some(Suggestion::Misplaced(place)) => format!("did you mean {place}?"),
                Some(Suggestion::Misspelt(known_key)) => format!("did you mean `{known_key}`?"),
                None if is_shared => {
                    diagnostics.ignore(key, name);
                    continue;
                }
                // Inside braces, `1,5` parses as the value 1 followed by the key `5`.
                None if name.starts_with(|c: char| c.is_ascii_digit()) => {
                    diagnostics.error(
                        key,
                        at,
                        "expected a key, got a number",
                        "use a decimal point, as in 1.5",
                    );
                    continue;
                }
                None => {
                    let remedy =
                        format!("this version supports {}", self.schema.keys_of(group).join(", "));
                    diagnostics.warn(key, at, "unknown key, ignored", remedy);
                    continue;
                }
            };
            match is_shared {
                true if name == "key_file" => {
                    diagnostics.warn(key, at, "ignored here, so nothing is encrypted", remedy);
                }
                true => diagnostics.warn(key, at, "ignored here", remedy),
                false => diagnostics.error(key, at, "unknown key", remedy),
            }
        }
    }

    /// Takes a string verbatim. An unquoted boolean is an error.
    pub(super) fn text(&mut self, name: &str) -> Option<&'a str> {
        if self.peek(name).is_some_and(Value::is_boolean) {
            self.take(name);
            let problem = "expected a string, got a boolean";
            self.error(name, problem, "put it in quotes to use it as a string");
            return None;
        }
        self.any_scalar(name)
    }

    /// Takes any scalar verbatim, including a boolean.
    pub(super) fn any_scalar(&mut self, name: &str) -> Option<&'a str> {
        let node = self.take(name)?;
        let Some(text) = node.value.text() else {
            let problem = format!("expected a string, got {}", node.value.kind());
            let inner = node.value.entries();
            // An unrendered template such as `{{ address }}` parses as a mapping whose key is a
            // mapping.
            let is_template = inner.iter().any(|(key, _)| matches!(key.value, Value::Map(_)));
            let inner = inner.iter().find_map(|(_, value)| value.value.text());
            let remedy = match is_template {
                true => "render the template first".to_owned(),
                false => {
                    let value = inner.map_or("VALUE".to_owned(), escaped);
                    format!("write it on one line: `{name}: {value}`")
                }
            };
            self.error(name, problem, remedy);
            return None;
        };
        if text.contains(REPLACEMENT) {
            let problem = format!("`{}` contains an undecodable character", escaped(text));
            self.error(name, problem, "save the file as UTF-8");
            return None;
        }
        if let Some((_, invisible)) = find_invisible(text) {
            // An invisible character can make two strings differ although they look the same.
            self.warn(name, format!("`{}` contains a {invisible}", escaped(text)), "retype it");
        }
        if text.contains("${") {
            self.warn(name, format!("`{}` is taken literally", escaped(text)), NO_VARIABLES);
        }
        self.accept(text)
    }

    /// Takes a string and parses it with `read`, whose error is the problem and its remedy.
    pub(super) fn parse_with<T>(
        &mut self,
        name: &str,
        read: impl FnOnce(&'a str) -> Result<T, (String, &'static str)>,
    ) -> Option<T> {
        let read = read(self.text(name)?);
        read.map_err(|(problem, remedy)| self.error(name, problem, remedy)).ok()
    }

    /// Takes one of a fixed set of keywords. `read` receives it in lower case.
    pub(super) fn choice<T>(
        &mut self,
        name: &str,
        read: impl FnOnce(&str) -> Option<T>,
        remedy: &'static str,
    ) -> Option<T> {
        let problem = |text| (format!("invalid value `{text}`"), remedy);
        self.parse_with(name, |text| read(&text.to_ascii_lowercase()).ok_or_else(|| problem(text)))
    }

    /// Takes a scalar and parses its text, regardless of its YAML type. `expected` names the type
    /// in errors.
    fn scalar<T>(
        &mut self,
        name: &str,
        expected: &str,
        remedy: String,
        read: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        let node = self.take(name)?;
        let not_scalar = || Err(format!("expected {expected}, got {}", node.value.kind()));
        match node.value.text().map_or_else(not_scalar, read) {
            Ok(value) => self.accept(value),
            Err(problem) => {
                self.error(name, problem, remedy);
                None
            }
        }
    }

    /// Takes an integer within `range`.
    pub(super) fn integer<T>(&mut self, name: &str, range: RangeInclusive<T>) -> Option<T>
    where
        T: TryFrom<i128> + PartialOrd + Display + Copy,
    {
        let remedy = format!("use an integer from {} to {}", range.start(), range.end());
        self.scalar(name, "an integer", remedy, |text| {
            let number = parse_integer(text)?;
            let in_range = T::try_from(number).ok().filter(|number| range.contains(number));
            in_range.ok_or_else(|| format!("{number} is out of range"))
        })
    }

    pub(super) fn boolean(&mut self, name: &str) -> Option<bool> {
        let kind = self.peek(name)?.kind();
        self.scalar(name, "a boolean", "use `true` or `false`".to_owned(), |text| {
            scalar::parse_bool(text).ok_or_else(|| format!("expected a boolean, got {kind}"))
        })
    }

    /// Takes a duration within `range`, in seconds or with units.
    pub(super) fn duration(
        &mut self,
        name: &str,
        range: RangeInclusive<Duration>,
    ) -> Option<Duration> {
        let (low, high) = (format_duration(*range.start()), format_duration(*range.end()));
        let remedy = format!(
            "use a duration from {low} to {high}, in seconds or with a unit (250ms, 1.5s, 2m)"
        );
        self.scalar(name, "a duration", remedy, |text| {
            let duration = scalar::parse_duration(text)?;
            let in_range = range.contains(&duration).then_some(duration);
            in_range.ok_or_else(|| match scalar::has_month_symbol(text) {
                true => format!("{} is out of range: {}", text.trim(), scalar::MONTHS_HINT),
                false => format!("{} is out of range", format_duration(duration)),
            })
        })
    }

    /// Takes a duration that is rarely longer than a few minutes. A large number without a unit
    /// draws a warning, because it was probably meant as milliseconds.
    pub(super) fn short_duration(
        &mut self,
        name: &str,
        range: RangeInclusive<Duration>,
    ) -> Option<Duration> {
        let number =
            self.peek(name).and_then(Value::text).and_then(|text| parse_integer(text).ok());
        let duration = self.duration(name, range)?;
        if let Some(number) = number.filter(|_| duration > minutes(5)) {
            let text = format_duration(duration);
            let problem = format!("{number} is read as seconds, which is {text}");
            let text = text.replace(' ', "");
            let remedy = format!(
                "write `{name}: {text}` if that is intended, or `{number}ms` for milliseconds"
            );
            self.warn(name, problem, remedy);
        }
        Some(duration)
    }

    /// Takes a ratio in percent or parts per million. `range` and the result are in parts per
    /// million.
    pub(super) fn ratio_ppm(&mut self, name: &str, range: RangeInclusive<u32>) -> Option<u32> {
        let remedy = format!(
            "use a value from {}ppm to {}%, in percent (1%) or parts per million (500ppm)",
            range.start(),
            range.end() / 10_000
        );
        self.scalar(name, "a ratio", remedy, |text| {
            let ratio = scalar::ratio_ppm(text)?;
            range.contains(&ratio).then_some(ratio).ok_or_else(|| format!("{text} is out of range"))
        })
    }

    /// Takes a bind address or `tailscale`.
    pub(super) fn bind(&mut self, name: &str) -> Option<Bind> {
        self.parse_with(name, |text| match strip_quotes(text).parse::<IpAddr>() {
            Ok(ip) if !ip.is_multicast() && !is_broadcast(ip) => Ok(Bind::Ip(ip.to_canonical())),
            Err(_) if strip_quotes(text).eq_ignore_ascii_case("tailscale") => Ok(Bind::Tailscale),
            _ => Err((
                format!("`{}` is not a valid bind address", escaped(text)),
                "use one of the host's IP addresses, `0.0.0.0`, `::` or `tailscale`",
            )),
        })
    }

    /// Takes a bind address, `tailscale`, `loopback` or `all`.
    pub(super) fn bind_or_keyword(&mut self, name: &str) -> Option<Bind> {
        if self.take_keyword(name, "loopback") {
            return Some(Bind::Ip(Ipv4Addr::LOCALHOST.into()));
        }
        if self.take_keyword(name, "all") {
            return Some(Bind::Ip(Ipv6Addr::UNSPECIFIED.into()));
        }
        self.bind(name)
    }

    /// Takes an absolute path.
    pub(super) fn path(&mut self, name: &str) -> Option<PathBuf> {
        self.parse_with(name, |text| {
            let path = PathBuf::from(trimmed(text));
            let problem = || format!("`{}` is a relative path", escaped(text));
            path.is_absolute().then_some(path).ok_or_else(|| (problem(), "use an absolute path"))
        })
    }
}

/// Reports every duplicate key, including those in other programs' sections. The parser limits the
/// recursion depth.
pub(super) fn check_duplicate_keys(node: &Node, schema: &Schema, diagnostics: &Diagnostics) {
    check_duplicates_in("", node, &mut HashSet::new(), schema, diagnostics);
}

/// Reports the duplicate keys in `node` and its children. `visited` prevents a collection from
/// being checked again through an alias.
fn check_duplicates_in(
    path: &str,
    node: &Node,
    visited: &mut HashSet<*const ()>,
    schema: &Schema,
    diagnostics: &Diagnostics,
) {
    let child_path =
        |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
    match &node.value {
        Value::List(list) if visited.insert(Rc::as_ptr(list).cast()) => {
            list.iter()
                .for_each(|item| check_duplicates_in(path, item, visited, schema, diagnostics));
        }
        Value::Map(map) if visited.insert(Rc::as_ptr(map).cast()) => {
            let mut first_positions: BTreeMap<&str, Position> = BTreeMap::new();
            for (key, value) in map.iter() {
                // For compatibility, other programs' sections may repeat numeric keys.
                let is_number =
                    matches!(&key.value, Value::Plain(text) if text.parse::<i128>().is_ok());
                let name = key
                    .value
                    .text()
                    .filter(|_| !is_number || [keys::TOP, "hosts", "forward"].contains(&path));
                // Other programs' sections may also repeat `<<`.
                let Some(name) = name.filter(|name| *name != "<<" || is_our_section(path, schema))
                else {
                    check_duplicates_in(path, value, visited, schema, diagnostics);
                    continue;
                };
                if let Some(first) = first_positions.get(name) {
                    let problem = format!("duplicate key, first defined on line {}", first.line);
                    diagnostics.error(
                        child_path(name),
                        Some(key.at),
                        problem,
                        "remove one of them",
                    );
                } else {
                    first_positions.insert(name, key.at);
                }
                check_duplicates_in(&child_path(name), value, visited, schema, diagnostics);
            }
        }
        _ => {}
    }
}

fn is_our_section(path: &str, schema: &Schema) -> bool {
    match path.split('.').collect::<Vec<_>>()[..] {
        [section] => section == keys::TOP || schema.keys_of(keys::TOP).contains(&section),
        ["hosts", _] | ["hosts", _, "http"] => true,
        _ => false,
    }
}
