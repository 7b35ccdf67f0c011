//! Backward compatibility: this build keeps the public surface of the last release.
//!
//! `tests/fixtures/surface.txt` has one item of that release per line: command lines, configuration
//! keys, routes and their JSON, metrics and their labels, events, exit statuses, environment
//! variables, and the items of `ringrift-client`. The test collects the same items from the current
//! build, and reports any that are missing unless `removed.txt` lists them.
//!
//! `dist/record` replaces the record.

mod declared;
mod live;

use std::collections::BTreeSet;
use std::{env, fs};

use support::documents::{file, text};

/// A set of items, each prefixed with its topic: `metrics: ringrift_p2p_term gauge`.
type Surface = BTreeSet<String>;

const RECORD: &str = "tests/fixtures/surface.txt";

/// Returns the patterns of the items that have been removed on purpose since the last release.
fn removed_patterns() -> Vec<&'static str> {
    let lines = include_str!("removed.txt").lines();
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
}

/// Returns whether the current build offers an item. A JSON value that is currently null or empty
/// is assumed to have kept its type and fields.
fn is_offered(item: &str, current: &Surface) -> bool {
    if current.contains(item) {
        return true;
    }
    if let Some(line) = item.strip_prefix("commands: ") {
        return declared::is_understood(line);
    }
    if let Some(key) = item.strip_prefix("configuration: ") {
        return declared::is_read(key);
    }
    let Some((json_path, kind)) = item.rsplit_once(' ').filter(|_| item.starts_with("routes: "))
    else {
        return false;
    };
    let has_item = |json_path: &str, kind: &str| current.contains(&format!("{json_path} {kind}"));
    let has_type = |json_path: &str| live::JSON_TYPES.iter().any(|kind| has_item(json_path, kind));
    let ancestors =
        json_path.match_indices('.').map(|(dot, _)| &json_path[..dot]).chain([json_path]);
    let is_type_unknown =
        ancestors.into_iter().any(|ancestor| has_item(ancestor, "null") && !has_type(ancestor));
    is_type_unknown || kind == "null" && has_type(json_path)
}

#[test]
fn released_surface_is_still_offered() {
    let mut current = declared::items();
    current.extend(live::items());

    let record = text(RECORD);
    assert!(record.lines().count() > 500, "the record is incomplete");
    let mut missing: Vec<&str> =
        record.lines().filter(|item| !is_offered(item, &current)).collect();

    let mut unused_patterns = Vec::new();
    for pattern in removed_patterns() {
        let count = missing.len();
        missing.retain(|item| !item.contains(pattern));
        if missing.len() == count {
            unused_patterns.push(pattern);
        }
    }
    assert!(missing.is_empty(), "missing:\n{}\n", missing.join("\n"));
    assert!(unused_patterns.is_empty(), "in removed.txt, but not missing: {unused_patterns:#?}");

    if env::var_os("RECORD").is_some() {
        let lines: String = current.iter().map(|item| format!("{item}\n")).collect();
        fs::write(file(RECORD), lines).unwrap();
    }
}

#[test]
fn only_provably_missing_items_are_reported() {
    let current: Surface =
        ["a object", "a.b null", "a.c string"].map(|item| format!("routes: {item}")).into();
    for (item, is_expected) in [
        ("a.b string", true),
        ("a.b.x number", true),
        ("a.c null", true),
        ("a.c number", false),
        ("a.d null", false),
    ] {
        assert_eq!(is_offered(&format!("routes: {item}"), &current), is_expected, "{item}");
    }
    assert!(is_offered("commands: members --reachability", &current));
    assert!(!is_offered("commands: members --reach", &current));
    assert!(!is_offered("commands: check --color sometimes", &current));
    assert!(is_offered("configuration: election.preempt_delay", &current));
    assert!(!is_offered("configuration: election.preempt_never", &current));
    assert!(
        !is_offered("configuration: hosts.NAME.colour", &current),
        "belongs to another program"
    );
}

/// `is_read` matches on the wording of diagnostics, so a rewording must not make it accept any key.
#[test]
fn unknown_and_misplaced_keys_are_not_read() {
    assert!(declared::is_read("election.lease"));
    for key in ["election.leese", "election.from_a_later_release", "key_file"] {
        assert!(!declared::is_read(key), "{key}");
    }
}
