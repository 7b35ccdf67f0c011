//! `completions` and `man`: generate shell completions and man pages from the clap definition.

use clap::{Args, Command};
use clap_complete::{Shell, generate};
use clap_mangen::{Man, generate_to};
use std::path::PathBuf;

use crate::exit::Failure;

/// The arguments of `completions`.
#[derive(Debug, Args)]
pub struct CompletionsArgs {
    /// The shell to generate completions for
    #[arg(value_name = "SHELL", value_enum)]
    pub shell: Shell,
}

/// The arguments of `man`.
#[derive(Debug, Args)]
pub struct ManArgs {
    /// Write a page for each subcommand to this directory
    ///
    /// Default: print the main page to standard output.
    #[arg(value_name = "DIR")]
    pub directory: Option<PathBuf>,
}

/// Generates the completions of `command` for a shell.
#[must_use]
pub fn completions(args: &CompletionsArgs, mut command: Command) -> String {
    let mut text = Vec::new();
    let name = command.get_name().to_owned();
    generate(args.shell, &mut command, &name, &mut text);

    // For a binary with a hyphen in its name, the bash script of clap_complete 4.6 mangles the name
    // one way to detect the subcommand and another way to look up its options.
    let detected = name.replace('-', "__");
    let looked_up = name.replace('-', "__subcmd__");
    String::from_utf8_lossy(&text).replace(&looked_up, &detected)
}

/// Returns the man page of `command`, or writes all pages to a directory and returns an empty
/// string.
///
/// # Errors
/// Exit status 69 if the directory cannot be written.
pub fn man(args: &ManArgs, command: Command) -> Result<String, Failure> {
    let Some(directory) = &args.directory else {
        let mut text = Vec::new();
        Man::new(command).render(&mut text)?;
        return Ok(String::from_utf8_lossy(&text).into_owned());
    };

    let written = std::fs::create_dir_all(directory).and_then(|()| generate_to(command, directory));
    written.map_err(|error| {
        Failure::unavailable(format!("cannot write to {}: {error}", directory.display()))
    })?;
    Ok(String::new())
}
