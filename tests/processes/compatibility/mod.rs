//! Backward compatibility: every release keeps the public surface of the earlier ones.
//!
//! `tests/fixtures` has a `surface.txt` for each release, with one item per line: command lines,
//! configuration keys, routes and their JSON, metrics and their labels, events, exit statuses,
//! environment variables, and the items of `ringrift-client`. The test collects the same items from
//! the current build and reports any that are missing.
//!
//! `RECORD=0.3.0 cargo test --test processes compatibility::` records a new release. It never
//! overwrites a record.

mod declared;
mod live;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use support::documents::file;

/// A set of items, each prefixed with its topic: `metrics: ringrift_p2p_term gauge`.
type Surface = BTreeSet<String>;

/// The only release of which anything has been removed.
const FIRST_RELEASE: &str = "31724bf";

/// The prefixes of its items that were removed before 1.0, with the reason. docs/upgrade-notes.md lists
/// them for users. The compatibility promise rules out further entries.
const REMOVED: [(&str, &str); 14] = [
    ("commands: voters plan", "replaced by one command per change, which its error names"),
    ("commands: work", "a hidden, internal command"),
    ("configuration: voters_version", "voters are changed by command, as `status` explains"),
    ("environment: of work: RINGRIFT_WORK_OF", "was never documented"),
    ("events: canvass_started", "renamed to campaign_started"),
    ("events: handover_ended", "renamed to transfer_ended"),
    ("events: record_adopted", "voters with an empty store are admitted by the leader"),
    ("events: voter_set_mismatch", "voters learn of a change from the leader"),
    (
        "metrics: ringrift_p2p_votes_refused_total reason=empty",
        "an empty store no longer causes a refusal",
    ),
    ("metrics: ringrift_p2p_datagrams_rejected_total reason=unsealed", "renamed to plaintext"),
    ("metrics: ringrift_p2p_datagrams_received_total kind=", RENAMED_MESSAGE_KINDS),
    ("metrics: ringrift_p2p_datagrams_sent_total kind=", RENAMED_MESSAGE_KINDS),
    ("metrics: ringrift_p2p_received_bytes_total kind=", RENAMED_MESSAGE_KINDS),
    ("metrics: ringrift_p2p_sent_bytes_total kind=", RENAMED_MESSAGE_KINDS),
];

const RENAMED_MESSAGE_KINDS: &str = "renamed to match docs/design/protocol.md";

fn fixtures() -> PathBuf {
    file("tests/fixtures")
}

/// Returns each recorded release and its items.
fn records() -> Vec<(String, Surface)> {
    let directories = fs::read_dir(fixtures()).unwrap().map(|entry| entry.unwrap());
    let read = |directory: fs::DirEntry| {
        let text = fs::read_to_string(directory.path().join("surface.txt")).ok()?;
        let release = directory.file_name().into_string().unwrap();
        Some((release, text.lines().map(ToOwned::to_owned).collect()))
    };
    directories.filter_map(read).collect()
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
    if let Some(release) = std::env::var_os("RECORD") {
        record(&release.into_string().unwrap(), &current);
    }
    let records = records();
    assert!(records.len() >= 2, "expected records of at least two releases");
    let mut missing = Vec::new();
    let mut removed = BTreeSet::new();
    for (release, items) in &records {
        assert!(items.len() > 500, "{release}: only {} items", items.len());
        for item in items.iter().filter(|item| !is_offered(item, &current)) {
            match REMOVED.iter().find(|(prefix, _)| item.starts_with(prefix)) {
                Some((prefix, _)) if release == FIRST_RELEASE => _ = removed.insert(*prefix),
                _ => missing.push(format!("{release} offers `{item}`")),
            }
        }
    }
    assert!(missing.is_empty(), "missing:\n{}\n", missing.join("\n"));
    let listed: BTreeSet<&str> = REMOVED.iter().map(|(prefix, _)| *prefix).collect();
    assert_eq!(listed, removed, "REMOVED lists an item that is still offered");
}

/// A new field or variant breaks struct literals and exhaustive patterns, and so does a new
/// `#[non_exhaustive]`.
#[test]
fn released_client_types_do_not_grow() {
    let released: Surface = records().into_iter().flat_map(|(_, items)| items).collect();
    let mut breaking_changes = Vec::new();
    for item in declared::client().into_iter().map(|item| format!("client: {item}")) {
        let Some((module, rest)) =
            item.split_once(": pub struct ").or_else(|| item.split_once(": pub enum "))
        else {
            continue;
        };
        let member_start = rest.find(": ").map(|offset| item.len() - rest.len() + offset);
        let declaration = &item[..member_start.unwrap_or(item.len())];
        let can_grow = released.contains(&format!("{declaration}{}", declared::NON_EXHAUSTIVE));
        let is_released = released.contains(declaration);
        if is_released && !can_grow && !released.contains(&item) {
            breaking_changes.push(format!("{module}: {rest}"));
        }
    }
    assert!(
        breaking_changes.is_empty(),
        "put these in a new type with #[non_exhaustive]: {breaking_changes:#?}"
    );
}

/// Writes the record of a new release.
fn record(release: &str, current: &Surface) {
    let path = fixtures().join(release).join("surface.txt");
    assert!(!path.exists(), "{release} is already recorded, and records are immutable");
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let lines: String = current.iter().map(|item| format!("{item}\n")).collect();
    fs::write(path, lines).unwrap();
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
    assert!(is_offered("commands: members --hearing", &current), "a legacy alias");
    assert!(!is_offered("commands: members --hears", &current));
    assert!(!is_offered("commands: check --color sometimes", &current));
    assert!(is_offered("configuration: election.takeover_after", &current));
    assert!(!is_offered("configuration: election.takeover_before", &current));
    assert!(
        !is_offered("configuration: hosts.NAME.colour", &current),
        "belongs to another program"
    );
}

/// `is_read` matches on the wording of diagnostics, so a rewording must not make it accept any key.
#[test]
fn unknown_misplaced_and_removed_keys_are_not_read() {
    assert!(declared::is_read("election.lease"));
    for key in ["election.leese", "election.from_a_later_release", "key_file", "voters_version"] {
        assert!(!declared::is_read(key), "{key}");
    }
}

/// `examples/fencing.rs` of 0.2.0 embeds a node through this path.
#[test]
fn node_can_be_embedded_as_in_the_old_fencing_example() {
    use ringrift_p2p::cli;
    let exit: cli::Exit = cli::main(["ringrift-p2p", "version"].map(Into::into));
    assert_eq!(std::process::ExitCode::from(exit), std::process::ExitCode::SUCCESS);
}
