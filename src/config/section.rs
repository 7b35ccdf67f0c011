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
use super::duration::format_duration;
use super::error::Position;
use super::keys::{self, Schema, Suggestion, explain_joined};
use super::raw::{NO_VARIABLES, Node, Value};
use super::scalar::{self, escaped, find_invisible, parse_integer, strip_quotes, trimmed};
use super::text::REPLACEMENT;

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

        let Some(node) = node else { return section };
        if node.value.is_null() {
            return section;
        }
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
            if seen.insert(name) {
                section.check_invisible(raw_name, key.at);
                section.entries.push((name, key.at, value));
            }
        }
        section
    }

    /// Reports an invisible character in the key that starts at `key_at`.
    fn check_invisible(&self, raw_name: &str, key_at: Position) {
        let Some((offset, invisible)) = find_invisible(raw_name) else { return };
        let at = Some(Position { column: key_at.column + offset as u64, ..key_at });
        let key = self.key_path(trimmed(raw_name));

        if offset == 0 {
            // YAML does not count an invisible character as indentation, so the key ends up in the
            // wrong mapping.
            let problem = format!("indented with a {invisible}");
            self.diagnostics.error(key, at, problem, "indent with plain spaces");
        } else {
            self.diagnostics.warn(key, at, format!("the key contains a {invisible}"), "retype it");
        }
    }

    /// Reports each `<<` that merges nothing, usually because the `*` of an alias is missing.
    fn check_merges(&self, map: &Value) {
        let Value::Map(entries) = map else { return };
        for (key, source) in entries.iter() {
            if !key.value.is("<<") || source.value.is_mergeable() {
                continue;
            }

            let anchor = escaped(source.value.text().unwrap_or("NAME"));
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
        if name.is_empty() {
            return self.at;
        }
        self.taken.iter().find(|taken| taken.name == name).map(|taken| taken.at)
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
        if node.value.is_null() { None } else { Some(node) }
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
        if let Some(value) = self.peek(name)
            && !value.is_null()
            && !is_ours(value)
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
        for (name, at, node) in self.take_remaining() {
            self.report_unknown_key(group, name, at, &node.value);
        }
    }

    fn report_unknown_key(&self, group: &str, name: &str, at: Position, value: &Value) {
        let is_shared = group == keys::TOP || group == keys::HOST;
        let diagnostics = self.diagnostics;
        let key = self.key_path(name);
        let at = Some(at);
        if is_shared && diagnostics.is_foreign(name) {
            diagnostics.ignore(key, name);
            return;
        }

        let max_edits = if !is_shared {
            3
        } else if group == keys::HOST && name.len() <= 5 {
            1
        } else {
            2
        };
        let remedy = match self.schema.suggest(group, name, value, max_edits) {
            Some(Suggestion::Joined(known_key)) => {
                let (problem, remedy) = explain_joined(known_key, name);
                diagnostics.error(self.key_path(known_key), at, problem, remedy);
                return;
            }
            Some(Suggestion::Misplaced(place)) => format!("did you mean {place}?"),
            Some(Suggestion::Misspelt(known_key)) => format!("did you mean `{known_key}`?"),
            None if is_shared => {
                diagnostics.ignore(key, name);
                return;
            }
            // Inside braces, `1,5` parses as the value 1 followed by the key `5`.
            None if name.starts_with(|c: char| c.is_ascii_digit()) => {
                let remedy = "use a decimal point, as in 1.5";
                diagnostics.error(key, at, "expected a key, got a number", remedy);
                return;
            }
            None => {
                let remedy =
                    format!("this version supports {}", self.schema.keys_of(group).join(", "));
                diagnostics.warn(key, at, "unknown key, ignored", remedy);
                return;
            }
        };

        if !is_shared {
            diagnostics.error(key, at, "unknown key", remedy);
        } else if name == "key_file" {
            diagnostics.warn(key, at, "ignored here, so nothing is encrypted", remedy);
        } else {
            diagnostics.warn(key, at, "ignored here", remedy);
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
            self.error(name, problem, non_scalar_remedy(name, &node.value));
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
        match read(self.text(name)?) {
            Ok(value) => Some(value),
            Err((problem, remedy)) => {
                self.error(name, problem, remedy);
                None
            }
        }
    }

    /// Takes one of a fixed set of keywords. `read` receives it in lower case.
    pub(super) fn choice<T>(
        &mut self,
        name: &str,
        read: impl FnOnce(&str) -> Option<T>,
        remedy: &'static str,
    ) -> Option<T> {
        self.parse_with(name, |text| {
            read(&text.to_ascii_lowercase())
                .ok_or_else(|| (format!("invalid value `{text}`"), remedy))
        })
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
        let parsed = match node.value.text() {
            Some(text) => read(text),
            None => Err(format!("expected {expected}, got {}", node.value.kind())),
        };

        match parsed {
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
            match T::try_from(number) {
                Ok(value) if range.contains(&value) => Ok(value),
                _ => Err(format!("{number} is out of range")),
            }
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
        let low = format_duration(*range.start());
        let high = format_duration(*range.end());
        let remedy = format!(
            "use a duration from {low} to {high}, in seconds or with a unit (250ms, 1.5s, 2m)"
        );

        self.scalar(name, "a duration", remedy, |text| {
            let duration = scalar::parse_duration(text)?;
            if range.contains(&duration) {
                Ok(duration)
            } else if scalar::has_month_symbol(text) {
                Err(format!("{} is out of range: {}", text.trim(), scalar::MONTHS_HINT))
            } else {
                Err(format!("{} is out of range", format_duration(duration)))
            }
        })
    }

    /// Takes a duration that is rarely longer than a few minutes. A large number without a unit
    /// draws a warning, because it was probably meant as milliseconds.
    pub(super) fn short_duration(
        &mut self,
        name: &str,
        range: RangeInclusive<Duration>,
    ) -> Option<Duration> {
        let written = self.peek(name).and_then(Value::text);
        let duration = self.duration(name, range)?;

        if duration > minutes(5)
            && let Some(written) = written
            && let Ok(number) = parse_integer(written)
        {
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
            if !range.contains(&ratio) {
                return Err(format!("{text} is out of range"));
            }
            Ok(ratio)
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
            if !path.is_absolute() {
                let problem = format!("`{}` is a relative path", escaped(text));
                return Err((problem, "use an absolute path"));
            }
            Ok(path)
        })
    }
}

/// Returns the remedy for a list or a mapping where the key `name` takes a scalar.
fn non_scalar_remedy(name: &str, value: &Value) -> String {
    let entries = value.entries();
    // An unrendered template such as `{{ address }}` parses as a mapping whose key is a mapping.
    if entries.iter().any(|(key, _)| matches!(key.value, Value::Map(_))) {
        return "render the template first".to_owned();
    }

    let inner = entries.iter().find_map(|(_, value)| value.value.text()).unwrap_or("VALUE");
    format!("write it on one line: `{name}: {}`", escaped(inner))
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
    match &node.value {
        Value::List(list) if visited.insert(Rc::as_ptr(list).cast()) => {
            for item in list.iter() {
                check_duplicates_in(path, item, visited, schema, diagnostics);
            }
        }
        Value::Map(map) if visited.insert(Rc::as_ptr(map).cast()) => {
            let mut first_positions: BTreeMap<&str, Position> = BTreeMap::new();
            for (key, value) in map.iter() {
                let Some(name) = unique_name(&key.value, path, schema) else {
                    check_duplicates_in(path, value, visited, schema, diagnostics);
                    continue;
                };

                let child_path =
                    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
                if let Some(first) = first_positions.get(name) {
                    let problem = format!("duplicate key, first defined on line {}", first.line);
                    diagnostics.error(&child_path, Some(key.at), problem, "remove one of them");
                } else {
                    first_positions.insert(name, key.at);
                }
                check_duplicates_in(&child_path, value, visited, schema, diagnostics);
            }
        }
        _ => {}
    }
}

/// Returns the name of `key` if it must be unique in the mapping at `path`.
fn unique_name<'a>(key: &'a Value, path: &str, schema: &Schema) -> Option<&'a str> {
    // Other programs' sections may repeat numeric keys and `<<`.
    let is_number = matches!(key, Value::Plain(text) if text.parse::<i128>().is_ok());
    if is_number && ![keys::TOP, "hosts", "forward"].contains(&path) {
        return None;
    }
    if key.is("<<") && !is_our_section(path, schema) {
        return None;
    }
    key.text()
}

fn is_our_section(path: &str, schema: &Schema) -> bool {
    match path.split('.').collect::<Vec<_>>()[..] {
        [section] => section == keys::TOP || schema.keys_of(keys::TOP).contains(&section),
        ["hosts", _] | ["hosts", _, "http"] => true,
        _ => false,
    }
}
