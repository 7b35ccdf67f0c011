//! Parses every `ringrift-p2p` command line in the product's messages and in the manual with the
//! real argument parser.
//!
//! A command line is a remedy, and must be complete, unless it is a *mention*: it follows one of
//! [`MENTION_WORDS`], or it is only the name of a wrapper such as `lock`. A mention may lack arguments,
//! but not have wrong ones. Text without the program's name, such as "`voters add`", is not checked.

#![cfg(test)]

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser as _};
use ringrift_p2p::internals::cli::Arguments;

use support::documents::{Markdown, documents, files, text};

const PROGRAM: &str = "ringrift-p2p ";

/// As in "written by `ringrift-p2p lock --install`".
const MENTION_WORDS: [&str; 3] = ["by", "of", "alternatively,"];

/// The commands that run a program of the user's.
const WRAPPERS: [&str; 3] = ["exec", "lock", "once"];

/// The words that end a command in a shell.
const TERMINATORS: [&str; 6] = ["#", "|", "&", ">", "<", "2>"];

#[derive(Debug)]
struct CommandLine {
    /// The text after the program's name.
    arguments: String,
    is_mention: bool,
}

impl CommandLine {
    fn check(&self) -> Result<(), String> {
        let mut words = vec![PROGRAM.trim().to_owned()];
        for word in shell_words(&self.arguments) {
            let previous = words.last().unwrap();
            words.extend(sample(previous, &word).map(str::to_owned));
        }

        let Err(error) = Arguments::try_parse_from(&words) else { return Ok(()) };
        let message = error.to_string();
        match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Ok(()),
            ErrorKind::MissingRequiredArgument if self.is_mention => Ok(()),
            ErrorKind::InvalidValue
                if self.is_mention && words.last().unwrap().starts_with("--") =>
            {
                Ok(())
            }
            _ => Err(format!("{PROGRAM}{}: {}", self.arguments, message.lines().next().unwrap())),
        }
    }
}

/// Splits the first command of a line into words. Quotes and the braces of placeholders group text.
fn shell_words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut closing = None;
    for (index, character) in line.char_indices() {
        match (closing, character) {
            (Some(expected), _) if expected == character => closing = None,
            (None, '\'' | '"') if line[index + 1..].contains(character) => {
                closing = Some(character);
            }
            (None, '\'' | '"' | ')' | ';') => break,
            (None, ' ') => words.push(String::new()),
            (None, '{' | '(') => {
                closing = Some(if character == '{' { '}' } else { ')' });
                words.last_mut().unwrap().push('$');
            }
            _ => words.last_mut().unwrap().push(character),
        }
    }

    words.retain(|word| !word.is_empty());
    words
        .into_iter()
        .take_while(|word| !TERMINATORS.iter().any(|end| word.starts_with(end)))
        .collect()
}

/// Returns a sample value if `word` is a placeholder, and nothing if it represents further options.
fn sample<'a>(previous: &str, word: &'a str) -> Option<&'a str> {
    // In `status{arguments}`, the placeholder begins with a space.
    if word.starts_with('-') || previous == PROGRAM.trim() {
        return word.split('$').next();
    }
    if (word == "..." || word.to_lowercase().ends_with("options")) && previous != "--" {
        return None;
    }
    if !word.contains(['$', '%']) && !word.starts_with(|first: char| first.is_ascii_uppercase()) {
        return Some(word);
    }

    Some(match previous {
        "--address" | "--url" => "10.0.0.9",
        "--for" | "--ttl" | "--within" | "--wait" | "-w" => "10s",
        "--label" => "role=worker",
        "--port" => "8770",
        "help" => "status",
        _ => "a",
    })
}

fn starts_with_subcommand(text: &str) -> bool {
    let first = text.split([' ', '`', '"', ')', ';']).next().unwrap();
    Arguments::command().find_subcommand(first).is_some()
}

/// Finds the command lines in one line of prose or code.
fn find_in_line(line: &str) -> Vec<CommandLine> {
    let mut found = Vec::new();
    for (start, _) in line.match_indices(PROGRAM) {
        let mut before = &line[..start];
        for prefix in ["./", "sudo ", "{sudo}", "{}"] {
            before = before.trim_end_matches(prefix);
        }
        let arguments = line[start + PROGRAM.len()..].split('`').next().unwrap();

        // Outside a code span, the name may be a sentence's subject, or an argument of `journalctl`.
        let prose = before.strip_suffix('`');
        if arguments.starts_with('{') || (prose.is_none() && !starts_with_subcommand(arguments)) {
            continue;
        }

        let previous_word = prose.and_then(|prose| prose.split_whitespace().next_back());
        let is_mention = (prose.is_some() && WRAPPERS.contains(&arguments))
            || previous_word.is_some_and(|word| MENTION_WORDS.contains(&&*word.to_lowercase()));
        found.push(CommandLine { arguments: arguments.to_owned(), is_mention });
    }
    found
}

fn find_in_page(page: &str) -> Vec<CommandLine> {
    let mut found = Vec::new();
    for prose in page.split("```").step_by(2) {
        found.extend(find_in_line(&prose.replace('\n', " ")));
    }

    for block in Markdown::new("page", page.replace("\\\n", " ")).code_blocks() {
        for line in block.code.lines() {
            // A code block has no prose, so a misspelt subcommand at the start of a line is an error.
            let line = line.trim().trim_start_matches("$ ");
            let is_shell = matches!(block.language.as_str(), "sh" | "bash");
            found.extend(find_in_line(&format!("{}{line}", if is_shell { "`" } else { "" })));
        }
    }
    found
}

/// Finds the command lines in the string literals of Rust code, and in its doc comments if they are
/// help texts.
fn find_in_source(source: &str, has_help: bool) -> Vec<CommandLine> {
    let production = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut help = String::new();
    let mut code = String::new();
    for line in production.lines().map(str::trim) {
        if let Some(comment) = line.strip_prefix("///")
            && has_help
        {
            help += if comment.starts_with("   ") || comment.is_empty() { "\n" } else { "" };
            help += comment;
        } else if let Some(continued) = line.strip_suffix('\\') {
            code += continued;
        } else if !line.starts_with("//") {
            help += "\n";
            code += line;
            code += "\n";
        }
    }

    let mut found: Vec<_> = help.lines().flat_map(find_in_line).collect();
    let code = code.replace("\\\"", "'").replace("\\n", "\n").replace("`{} ", "`{program} ");
    let mut is_helper_call = false;
    for piece in code.split('"') {
        // Helpers such as `admin_command` add the program's name to the literal that they are given.
        if is_helper_call && starts_with_subcommand(piece) {
            found.push(CommandLine { arguments: piece.to_owned(), is_mention: false });
        }
        is_helper_call =
            piece.rsplit_once("command(").is_some_and(|(_, rest)| !rest.contains([')', '[']));

        // A code span can continue on the next line of a message.
        let mut message = String::new();
        for (index, part) in piece.split('`').enumerate() {
            let is_span = index % 2 == 1;
            message +=
                &if is_span { format!("`{}`", part.replace('\n', " ")) } else { part.to_owned() };
        }
        for (start, placeholder) in message.match_indices("`{program} ") {
            found.extend(find_in_line(&format!(
                "{PROGRAM}{}",
                &message[start + placeholder.len()..]
            )));
        }
        found.extend(message.lines().flat_map(find_in_line));
    }
    found
}

#[track_caller]
fn assert_all_parse(paths: &[String], find: fn(&str) -> Vec<CommandLine>, at_least: usize) {
    let mut count = 0;
    let mut errors = Vec::new();
    for path in paths {
        for command in find(path) {
            count += 1;
            if let Err(error) = command.check() {
                errors.push(format!("{path}: {error}"));
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(count >= at_least, "only {count} were found");
}

#[test]
fn remedy_must_be_complete_and_mention_must_be_right() {
    for (source, is_valid) in [
        (r#""run `sudo ringrift-p2p voters add {id}={address}`""#, true),
        (r#""run `ringrift-p2p voters add`""#, false),
        (r#""run `ringrift-p2p votres`""#, false),
        ("\"run `ringrift-p2p voters \\\n    replace {old}`\"", false),
        (r#"admin_command(context, &format!("locks move {lock} {node}"))"#, true),
        (r#"admin_command(context, "locks break")"#, false),
        (r#""written by `ringrift-p2p lock --install`""#, true),
        (r#""written by `ringrift-p2p lock --instal`""#, false),
    ] {
        let found = find_in_source(source, false);
        assert_eq!(found.len(), 1, "{source}");
        assert_eq!(found[0].check().is_ok(), is_valid, "{source}");
    }
}

#[test]
fn commands_in_the_manual_parse() {
    assert_all_parse(&documents(), |path| find_in_page(&text(path)), 200);
}

#[test]
fn commands_in_messages_parse() {
    let mut paths = ["src", "proto/src", "client/src", "address/src"]
        .map(|directory| files(directory, ".rs"))
        .concat();
    paths.retain(|path| !path.contains("/tests"));
    assert_all_parse(&paths, |path| find_in_source(&text(path), path.starts_with("src/cli/")), 100);
}

#[test]
fn commands_in_shipped_files_parse() {
    let mut paths =
        [files("config", ".yaml"), files("config/systemd", ""), files("src", ".js")].concat();
    paths.extend(
        ["config/debian/postinst", "config/debian/postrm", "dist/install.sh"].map(str::to_owned),
    );
    let find = |path: &str| text(path).replace("\\`", "`").lines().flat_map(find_in_line).collect();
    assert_all_parse(&paths, find, 20);
}
