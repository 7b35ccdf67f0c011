//! Whether a program can be run, as far as that is known before it is.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::{Config, Probe};

/// Where the C library searches if PATH is unset.
const DEFAULT_PATH: &str = "/usr/local/bin:/bin:/usr/bin";

/// Why the program of a command cannot be run; `None` if nothing speaks against it.
#[must_use]
pub fn cannot_run(program: &str) -> Option<String> {
    locate(program.as_ref()).err()
}

/// Finds the file that executing `program` would run.
///
/// # Errors
/// Describes why there is none.
pub fn locate(program: &OsStr) -> Result<PathBuf, String> {
    if program.as_encoded_bytes().contains(&b'/') {
        return problem(Path::new(program)).map_or_else(|| Ok(program.into()), Err);
    }
    let path = std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
    let found: Vec<PathBuf> = std::env::split_paths(&path).map(|dir| dir.join(program)).collect();
    if let Some(file) = found.iter().find(|file| problem(file).is_none()) {
        return Ok(file.clone());
    }
    let there = found.iter().find(|file| file.exists()).and_then(|file| problem(file));
    Err(there.unwrap_or_else(|| format!("there is no program `{}` in PATH", program.display())))
}

fn problem(file: &Path) -> Option<String> {
    let shown = file.display();
    match fs::metadata(file) {
        Err(error) => Some(format!("{shown}: {error}")),
        Ok(found) if found.is_dir() => Some(format!("{shown} is a directory")),
        Ok(found) if found.permissions().mode() & 0o111 == 0 => {
            Some(format!("{shown} is not executable: `chmod +x {shown}`"))
        }
        Ok(_) => None,
    }
}

impl Config {
    /// The hooks and the health check whose programs cannot be run on this machine: their keys and why.
    #[must_use]
    pub fn broken_programs(&self) -> Vec<(&'static str, String)> {
        let hooks = &self.hooks;
        let check = self.health.as_ref().and_then(|health| match &health.probe {
            Probe::Command(words) => Some(words),
            Probe::Http(_) => None,
        });
        let all = [
            ("hooks.on_gain", hooks.on_gain.as_ref()),
            ("hooks.on_lose", hooks.on_lose.as_ref()),
            ("hooks.on_leader_change", hooks.on_leader_change.as_ref()),
            ("health.command", check),
        ];
        let broken = |(key, words): (_, Option<&Vec<String>>)| {
            let program = words?.first()?;
            let why = cannot_run(program)?;
            let why = match program.split_once(' ') {
                Some((first, rest)) if cannot_run(first).is_none() => {
                    format!("the program and its arguments are one word; write [{first}, {rest}]")
                }
                _ => why,
            };
            Some((key, why))
        };
        all.into_iter().filter_map(broken).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_there_and_may_be_run() {
        assert_eq!(cannot_run("sh"), None);
        assert_eq!(cannot_run("/bin/sh"), None);
        let said = |program| cannot_run(program).unwrap();
        assert!(said("no-such-program").contains("in PATH"));
        assert!(said("./no-such-program").contains("No such file"));
        assert!(said("/tmp/").contains("is a directory"));
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("worker");
        fs::write(&file, "#!/bin/sh\n").unwrap();
        assert!(said(file.to_str().unwrap()).contains("chmod +x"));
    }

    #[test]
    fn a_command_in_one_word_is_recognised() {
        let text = "voters: [a]\nhooks: {on_gain: ['sh -c true'], on_lose: [sh, -c, 'true']}\n";
        let broken = crate::config::parse(text).unwrap().config.broken_programs();
        assert_eq!(broken.len(), 1);
        assert!(broken[0].0 == "hooks.on_gain" && broken[0].1.contains("write [sh, -c true]"));
    }
}
