//! Man pages and shell completions: `man` and the shells read them without warnings.

use std::process::{Command, Stdio};

use super::run_checked;
use support::harness::{needs, tool};

fn program(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringrift-p2p"));
    command.args(args);
    command
}

/// Returns the subcommands that `--help` lists.
fn subcommands() -> Vec<String> {
    let help = run_checked(&mut program(&["--help"]));
    let listed = help.lines().skip_while(|line| !line.starts_with("Commands:")).skip(1);
    let section = listed.take_while(|line| !line.starts_with("Options:"));
    let names = section.filter_map(|line| line.split_whitespace().next());
    // Group headings are capitalized.
    let names = names.filter(|name| name.starts_with(|c: char| c.is_ascii_lowercase()));
    names.filter(|name| *name != "help").map(str::to_owned).collect()
}

#[test]
fn every_command_has_valid_man_page() {
    let dir = tempfile::tempdir().unwrap();
    let directory = dir.path().to_str().unwrap();
    assert_eq!(run_checked(&mut program(&["man", directory])), "");
    let mut pages = vec!["ringrift-p2p".to_owned()];
    pages.extend(subcommands().iter().map(|name| format!("ringrift-p2p-{name}")));
    assert!(pages.len() > 10, "{pages:?}");
    let page_path = |page: &str| dir.path().join(format!("{page}.1"));
    let missing: Vec<_> = pages.iter().filter(|page| !page_path(page).exists()).collect();
    assert!(missing.is_empty(), "no manual page: {missing:?}");
    for page in pages {
        let mut man = tool("man");
        man.args(["--warnings", "-E", "UTF-8", "-Tutf8", "-l"]).arg(page_path(&page));
        let output =
            man.env("MANWIDTH", "100").stdin(Stdio::null()).output().expect("failed to run man");
        let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success() && warnings.is_empty(), "{page}: {warnings}");
        assert!(String::from_utf8_lossy(&output.stdout).contains(&page), "{page} shows nothing");
    }
}

#[test]
fn main_man_page_goes_to_stdout() {
    let page = run_checked(&mut program(&["man"]));
    assert!(page.contains(".TH ringrift-p2p 1"), "{page}");
    assert!(page.contains("Exit status"), "{page}");
}

#[test]
fn completions_parse_in_each_shell() {
    let shells = ["bash", "zsh", "fish"];
    let completions = shells.map(|shell| run_checked(&mut program(&["completions", shell])));
    for (shell, text) in shells.iter().zip(&completions) {
        for name in subcommands() {
            assert!(text.contains(&name), "{shell} does not complete {name}");
        }
    }
    needs(&shells);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("completions");
    for (shell, text) in shells.iter().zip(completions) {
        std::fs::write(&file, text).unwrap();
        assert_eq!(run_checked(Command::new(shell).arg("-n").arg(&file)), "", "{shell}");
    }
}

#[test]
fn bash_completes_commands_and_options() {
    let completions = run_checked(&mut program(&["completions", "bash"]));
    let complete = |line: &str| {
        let words: Vec<_> = line.split(' ').collect();
        let script = format!(
            "{completions}\nCOMP_WORDS=({line}); COMP_CWORD={}; COMP_LINE='{line}'\n\
             _ringrift__p2p ringrift-p2p '{}' '{}'\nprintf '%s\\n' \"${{COMPREPLY[@]}}\"",
            words.len() - 1,
            words[words.len() - 1],
            words[words.len() - 2]
        );
        let candidates = run_checked(Command::new("bash").args(["-c", &script]));
        candidates.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(complete("ringrift-p2p sta"), ["status"]);
    assert!(complete("ringrift-p2p step-down --u").contains(&"--url".to_owned()));
    assert!(complete("ringrift-p2p run --log").contains(&"--log-format".to_owned()));
}
