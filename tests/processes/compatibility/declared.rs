//! The part of the public surface that is read from the CLI definition, the docs and the client's
//! source.

use clap::error::ErrorKind;
use clap::{Arg, Command, CommandFactory as _, Parser as _};
use ringrift_client::api::StateEvent;
use ringrift_p2p::internals::cli::Arguments;
use ringrift_p2p::internals::config;
use std::ffi::OsString;
use std::fs;

use super::Surface;
use support::documents::{column, diagnostics, file, rows, text, with_key};

/// Returns every item that can be collected without a running node.
pub(super) fn items() -> Surface {
    let mut items = Surface::new();
    let mut add = |topic: &str, topic_items: Vec<String>| {
        assert!(!topic_items.is_empty(), "no items found for {topic}");
        items.extend(topic_items.into_iter().map(|item| format!("{topic}: {item}")));
    };
    let mut lines = Vec::new();
    let mut program = Arguments::command();
    program.build();
    command_lines(&program, "", &mut lines);
    add("commands", lines);
    add("configuration", keys());
    add("events", events());
    add("exit_codes", column(&text("docs/reference/configuration.md"), "exit status"));
    add("environment", environment_variables(&mut program));
    add("client", client_items("client/src"));
    items
}

/// Collects a line for each subcommand, argument and possible value. `x` is a placeholder for any
/// value.
fn command_lines(command: &Command, path: &str, lines: &mut Vec<String>) {
    lines.extend((!path.is_empty()).then(|| path.trim_end().to_owned()));
    for argument in command.get_arguments() {
        let long_names =
            argument.get_long().into_iter().chain(argument.get_all_aliases().into_iter().flatten());
        let names = long_names
            .map(|name| format!("--{name}"))
            .chain(argument.get_short().map(|name| format!("-{name}")));
        for name in names {
            lines.extend(
                value_suffixes(argument).into_iter().map(|value| format!("{path}{name}{value}")),
            );
        }
        if argument.is_positional() {
            let separator = if argument.is_last_set() { "-- " } else { "" };
            lines.push(format!("{path}{separator}x"));
        }
    }
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help")
    {
        command_lines(subcommand, &format!("{path}{} ", subcommand.get_name()), lines);
    }
}

/// Returns the suffixes that can follow an option's name.
fn value_suffixes(argument: &Arg) -> Vec<String> {
    if !argument.get_action().takes_values() {
        return vec![String::new()];
    }
    let separator = if argument.is_require_equals_set() { "=" } else { " " };
    let possible_values = argument.get_possible_values();
    let possible_values = possible_values
        .iter()
        .map(|value| format!("{separator}{}", value.get_name()))
        .collect::<Vec<_>>();
    if possible_values.is_empty() { vec![format!("{separator}x")] } else { possible_values }
}

/// Returns whether the parser recognizes a command line. It may still reject the placeholder `x`.
pub(super) fn is_understood(line: &str) -> bool {
    let mut words: Vec<OsString> = vec!["ringrift-p2p".into()];
    words.extend(line.split(' ').map(OsString::from));
    if !line.contains("-- ") {
        words.push("--help".into());
    }
    let unrecognized_kinds =
        [ErrorKind::UnknownArgument, ErrorKind::InvalidSubcommand, ErrorKind::InvalidValue];
    match Arguments::try_parse_from(words) {
        Ok(_) => true,
        Err(error) => !unrecognized_kinds.contains(&error.kind()),
    }
}

/// Returns every documented configuration key and its default.
fn keys() -> Vec<String> {
    let mut keys = Vec::new();
    for row in rows(&text("docs/reference/configuration.md"), "key") {
        let key = row[0].trim_matches('`');
        let default = row[1].strip_prefix('`').and_then(|cell| cell.strip_suffix('`'));
        let default = default.filter(|cell| !cell.contains('`'));
        keys.extend(default.map(|default| format!("{key} default {default}")));
        keys.push(key.to_owned());
    }
    keys
}

/// Checks that a key is still read, by giving it an invalid value and expecting an error. For a
/// `KEY default VALUE` item, checks the default instead.
pub(super) fn is_read(item: &str) -> bool {
    let Some((key, default)) = item.split_once(" default ") else {
        let error = diagnostics(item, |text| config::parse(text).map(|loaded| loaded.warnings));
        let ignored_key_phrases = ["unknown key", "ignored here"];
        return !error.is_empty()
            && ignored_key_phrases.iter().all(|phrase| !error.contains(phrase));
    };
    let parse = |text: &str| {
        config::parse(text).map(|loaded| config::Config { hash: String::new(), ..loaded.config })
    };
    let baseline = if key.starts_with("health.") {
        with_key("health.command", "[x]")
    } else {
        "voters: [a]".to_owned()
    };
    parse(&with_key(key, default)).is_ok_and(|config| parse(&baseline) == Ok(config))
}

/// Returns the documented fields of each event.
fn events() -> Vec<String> {
    let page = text("docs/reference/events.md");
    let rows = rows(&page, "event");
    let fields =
        |cell: &str| cell.split('`').skip(1).step_by(2).map(ToOwned::to_owned).collect::<Vec<_>>();
    let documented = rows.iter().flat_map(|row| {
        let name = row[0].trim_matches('`');
        fields(&row[1]).into_iter().map(move |field| format!("{name} {field}"))
    });
    let state = serde_json::to_value(StateEvent::default()).unwrap();
    let state = state
        .as_object()
        .into_iter()
        .flat_map(|object| object.keys())
        .map(|field| format!("state {field}"));
    documented.chain(state).collect()
}

/// Returns every environment variable that the docs or the help mention.
fn environment_variables(program: &mut Command) -> Vec<String> {
    let pages = [
        "docs/reference/configuration.md",
        "docs/reference/api.md",
        "docs/hooks.md",
        "docs/http.md",
        "docs/networks.md",
    ]
    .map(text)
    .concat();
    let helps = program
        .get_subcommands_mut()
        .map(|subcommand| subcommand.render_long_help().to_string())
        .collect::<String>();
    let all_text = pages + &helps + &program.render_long_help().to_string();
    let words =
        all_text.split(|c: char| !(c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_'));
    let is_relevant = |word: &&str| {
        let has_our_prefix = ["RINGRIFT_", "XDG_"]
            .iter()
            .any(|prefix| word.starts_with(prefix) && !word.ends_with('_'));
        has_our_prefix || word.ends_with("_PROXY") || *word == "NO_COLOR"
    };
    words.filter(is_relevant).map(ToOwned::to_owned).collect()
}

/// Returns the public items in a directory of `ringrift-client`, with their types.
fn client_items(directory: &str) -> Vec<String> {
    let mut items = Vec::new();
    let mut directories = vec![file(directory)];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
                continue;
            }
            let name = path.file_stem().and_then(|stem| stem.to_str()).unwrap();
            let source = fs::read_to_string(&path).unwrap();
            let source = source.replace(NON_EXHAUSTIVE_FOR_USERS, "#[non_exhaustive]");
            let non_exhaustive = source
                .split("#[non_exhaustive]\n")
                .skip(1)
                .filter_map(|rest| public_items(rest).into_iter().next());
            items.extend(non_exhaustive.map(|item| format!("{name}: {item}{NON_EXHAUSTIVE}")));
            items.extend(named_enums(&source).into_iter().map(|item| format!("{name}: {item}")));
            items.extend(public_items(&source).into_iter().map(|item| format!("{name}: {item}")));
        }
    }
    items
}

/// The suffix that marks a type that may gain fields or variants.
const NON_EXHAUSTIVE: &str = ": #[non_exhaustive]";

/// The attribute of the API's types. Only the daemon enables the feature.
const NON_EXHAUSTIVE_FOR_USERS: &str =
    r#"#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]"#;

/// Returns the enums that `named_enum!` declares, and their variants.
///
/// [`public_items`] misses these variants because the macro indents them.
fn named_enums(source: &str) -> Vec<String> {
    let mut items = Vec::new();
    for invocation in source.split("\nnamed_enum! {").skip(1) {
        let (body, _) = invocation.split_once("\n}").unwrap();
        let declared = public_items(&body.replace("\n    ", "\n"));
        items.push(format!("{}{NON_EXHAUSTIVE}", declared[0]));
        items.extend(declared);
    }
    items
}

#[test]
fn responses_can_gain_fields() {
    const REQUESTS: [&str; 3] = ["TransferTarget", "TriggerRequest", "VoterChangeRequest"];
    let items = client_items("client/src/api");
    let mut structs = Vec::new();
    for item in &items {
        if let Some((_, name)) = item.split_once(": pub struct ")
            && !name.contains(':')
            && !REQUESTS.contains(&name)
        {
            structs.push(item);
        }
    }
    assert!(structs.len() > 80, "{structs:#?}");

    structs.retain(|item| !items.contains(&format!("{item}{NON_EXHAUSTIVE}")));
    assert!(structs.is_empty(), "these need {NON_EXHAUSTIVE_FOR_USERS}: {structs:#?}");
}

#[test]
fn client_items_include_macro_variants_and_the_session() {
    let items = client_items("client/src");
    for expected in [
        r#"codes: pub enum LockState: Yours = "yours""#,
        "codes: pub enum LockState: #[non_exhaustive]",
        "mod: impl Session: pub fn held(&self) -> Option<&Grant>",
    ] {
        assert!(items.iter().any(|item| item == expected), "{expected}");
    }
}

/// Returns each `pub` item on one line, prefixed with its enclosing block.
fn public_items(source: &str) -> Vec<String> {
    let (source, _) = source.split_once("#[cfg(test)]\nmod tests {").unwrap_or((source, ""));
    let mut items = Vec::new();
    let mut block = String::new();
    let mut item = String::new();
    for line in source.lines().filter(|line| !line.trim_start().starts_with(['/', '#'])) {
        let text = line.trim();
        let is_variant =
            block.starts_with("pub enum") && text.starts_with(|c: char| c.is_ascii_uppercase());
        if item.is_empty() && !(text.starts_with("pub ") || is_variant) {
            if line.starts_with("impl ") {
                block = text.trim_end_matches([' ', '{', '}']).to_owned();
            }
            continue;
        }
        let separator = if item.is_empty() || item.ends_with(['(', '{']) { "" } else { " " };
        item = item + separator + text;
        let is_unclosed = |open, close| item.matches(open).count() > item.matches(close).count();
        if is_unclosed('(', ')')
            || item.starts_with("pub use") && is_unclosed('{', '}')
            || !text.ends_with([';', ',', '{', '}'])
        {
            continue;
        }
        let declaration =
            core::mem::take(&mut item).replace(", )", ")").replace(",)", ")").replace(", }", "}");
        let value_start =
            if declaration.starts_with("pub const") { declaration.find(" =") } else { None };
        let declaration = declaration[..value_start.unwrap_or(declaration.len())]
            .trim_end_matches([' ', '{', ',', ';'])
            .to_owned();
        if let Some(names) = declaration.strip_prefix("pub use ") {
            let names = names
                .split_once('{')
                .map_or_else(|| names.rsplit(':').next(), |(_, list)| Some(list));
            let names = names.into_iter().flat_map(|list| list.split([',', '}'])).map(str::trim);
            items.extend(
                names.filter(|name| !name.is_empty()).map(|name| format!("pub use {name}")),
            );
        } else if line.starts_with("pub ") {
            items.push(declaration.clone());
            block = declaration;
        } else {
            items.push(format!("{block}: {declaration}"));
        }
    }
    items
}

#[test]
fn public_items_span_lines() {
    let source = "//! A.\npub use a::{B, C};\n/// B.\npub struct B {\n    /// C.\n    pub c: u8,\n    d: u8,\n}\nimpl B {\n    \
                  pub fn e(\n        self,\n        f: u8,\n    ) -> u8 {\n        f\n    }\n}\npub enum G {\n    H(u8),\n}\n";
    let expected = [
        "pub use B",
        "pub use C",
        "pub struct B",
        "pub struct B: pub c: u8",
        "impl B: pub fn e(self, f: u8) -> u8",
        "pub enum G",
        "pub enum G: H(u8)",
    ];
    assert_eq!(public_items(source), expected);
}
