//! Checks in advance that hook and health check programs are executable.

use rustix::fs::Access;
use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{Config, Env, Probe, yaml};

/// Where the C library searches if PATH is unset.
pub const DEFAULT_PATH: &str = "/usr/local/bin:/bin:/usr/bin";

/// Returns the reason why `program` cannot be executed, or `None` if it appears to be executable.
#[must_use]
pub fn why_not_executable(program: &str) -> Option<String> {
    locate(program.as_ref()).err()
}

/// Finds the file that executing `program` would run.
///
/// # Errors
/// Describes why there is no such executable.
pub fn locate(program: &OsStr) -> Result<PathBuf, String> {
    locate_in(program, std::env::var_os("PATH").as_deref())
}

/// Like [`locate`], for a process whose `PATH` is `search_path`.
fn locate_in(program: &OsStr, search_path: Option<&OsStr>) -> Result<PathBuf, String> {
    if program.as_encoded_bytes().contains(&b'/') {
        return match problem(Path::new(program)) {
            Some(problem) => Err(problem),
            None => Ok(program.into()),
        };
    }

    let path = search_path.unwrap_or_else(|| DEFAULT_PATH.as_ref());
    let candidates: Vec<PathBuf> =
        std::env::split_paths(path).map(|dir| dir.join(program)).collect();
    if let Some(file) = candidates.iter().find(|file| problem(file).is_none()) {
        return Ok(file.clone());
    }

    if let Some(file) = candidates.iter().find(|file| file.exists())
        && let Some(problem) = problem(file)
    {
        return Err(problem);
    }
    Err(format!("program `{}` not found in PATH", program.display()))
}

/// Returns why this user may not execute `program`, which [`locate`] finds. The mode alone does not
/// show that.
#[must_use]
pub fn why_denied(program: &str) -> Option<String> {
    denial(&locate(program.as_ref()).ok()?)
}

fn denial(file: &Path) -> Option<String> {
    let error = rustix::fs::access(file, Access::EXEC_OK).err()?;
    Some(format!("{}: {}", file.display(), io::Error::from(error)))
}

fn problem(file: &Path) -> Option<String> {
    let path = file.display();
    match fs::metadata(file) {
        Err(error) => Some(format!("{path}: {error}")),
        Ok(metadata) if metadata.is_dir() => Some(format!("{path} is a directory")),
        Ok(metadata) if !metadata.is_file() => Some(format!("{path} is not a regular file")),
        Ok(metadata) if metadata.permissions().mode() & 0o111 == 0 => {
            Some(format!("{path} is not executable; run `chmod +x {path}`"))
        }
        Ok(_) => None,
    }
}

/// Explains how to correct a command whose first item, `line`, holds both the program and arguments.
fn unsplit_command_advice(line: &str, arguments: &[String]) -> String {
    const RULE: &str = "the program and its arguments must be separate list items";

    let mut words = Vec::new();
    if !has_shell_syntax(line) {
        words.extend(line.split_whitespace());
        words.extend(arguments.iter().map(String::as_str));
    } else if arguments.is_empty() {
        words.extend(["sh", "-c", line]);
    } else {
        // A shell would ignore the further items.
        return RULE.to_owned();
    }
    format!("{RULE}; write {}", yaml::inline(&words.into()))
}

/// Returns whether a shell would do more with `line` than to split it into words. A `?` or `&` inside
/// a word does not count, because it is more likely to be part of a URL.
fn has_shell_syntax(line: &str) -> bool {
    line.contains(['\'', '"', '\\', '`', '$', '|', ';', '<', '>', '*', '\n'])
        || ["&&", " &", " ~"].iter().any(|syntax| line.contains(syntax))
}

impl Config {
    /// Returns the key and the program of each hook and of the health check.
    pub fn programs(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.commands().map(|(key, program, _)| (key, program))
    }

    /// Returns the key, the program and the arguments of each hook and of the health check.
    fn commands(&self) -> impl Iterator<Item = (&'static str, &str, &[String])> {
        let hooks = &self.hooks;
        let check = self.health.as_ref().and_then(|health| match &health.probe {
            Probe::Command(argv) => Some(argv),
            Probe::Http(_) => None,
        });

        let commands = [
            ("hooks.on_gain", hooks.on_gain.as_ref()),
            ("hooks.on_lose", hooks.on_lose.as_ref()),
            ("hooks.on_leader_change", hooks.on_leader_change.as_ref()),
            ("health.command", check),
        ];
        commands.into_iter().filter_map(|(key, argv)| {
            let (program, arguments) = argv?.split_first()?;
            Some((key, program.as_str(), arguments))
        })
    }

    /// Returns the key and the reason for each hook or health check that cannot be executed on this
    /// machine, by a node with the environment `env`.
    #[must_use]
    pub fn broken_programs(&self, env: &Env) -> Vec<(&'static str, String)> {
        let search_path = env.search_path.as_deref();
        let mut broken = Vec::new();
        for (key, program, arguments) in self.commands() {
            let Err(mut reason) = locate_in(program.as_ref(), search_path) else { continue };
            if let Some((first, _)) = program.split_once(' ')
                && locate_in(first.as_ref(), search_path).is_ok()
            {
                reason = unsplit_command_advice(program, arguments);
            }
            broken.push((key, reason));
        }
        broken
    }

    /// Like [`Self::broken_programs`], for those that exist, but that this user may not execute.
    #[must_use]
    pub fn denied_programs(&self, env: &Env) -> Vec<(&'static str, String)> {
        let mut denied = Vec::new();
        for (key, program) in self.programs() {
            if let Ok(file) = locate_in(program.as_ref(), env.search_path.as_deref())
                && let Some(reason) = denial(&file)
            {
                denied.push((key, reason));
            }
        }
        denied
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_must_exist_and_be_executable() {
        assert_eq!(why_not_executable("sh"), None);
        assert_eq!(why_not_executable("/bin/sh"), None);
        let reason = |program| why_not_executable(program).unwrap();
        assert!(reason("no-such-program").contains("in PATH"));
        assert!(reason("./no-such-program").contains("No such file"));
        assert!(reason("/tmp/").contains("is a directory"));
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("worker");
        fs::write(&file, "#!/bin/sh\n").unwrap();
        assert!(reason(file.to_str().unwrap()).contains("chmod +x"));
    }

    #[test]
    fn unsplit_command_is_recognised() {
        let text = "voters: [a]\nhooks: {on_gain: ['sh -c true'], on_lose: [sh, -c, 'true']}\n";
        let problems = crate::config::parse(text).unwrap().config.broken_programs(&Env::default());
        assert_eq!(problems.len(), 1);
        assert!(problems[0].0 == "hooks.on_gain" && problems[0].1.contains("separate list items"));
    }

    fn with_hook(command: &str) -> Config {
        crate::config::parse(&format!("voters: [a]\nhooks: {{on_gain: {command}}}\n"))
            .unwrap()
            .config
    }

    /// Returns the list that is proposed instead of `command`.
    fn proposal(command: &str) -> Option<String> {
        let (_, reason) = with_hook(command).broken_programs(&Env::default()).remove(0);
        let (_, list) = reason.split_once("; write ")?;
        Some(list.to_owned())
    }

    #[test]
    fn proposed_list_runs_the_intended_command() {
        for (command, expected) in [
            (r#"["ls -d /etc"]"#, "/etc\n"),
            (r#"["ls  -d", /etc, /usr]"#, "/etc\n/usr\n"),
            (r#"["printf %s. a,b {c} d: http://e/?f&g", "h i"]"#, "a,b.{c}.d:.http://e/?f&g.h i."),
            (r#"["printf %s. 'a b' c"]"#, "a b.c."),
            (r#"["echo a && echo b | tr b c"]"#, "a\nc\n"),
        ] {
            let list = proposal(command).expect(command);
            let argv = with_hook(&list).hooks.on_gain.unwrap();
            let output = std::process::Command::new(&argv[0]).args(&argv[1..]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{command}: {list}");
        }
    }

    #[test]
    fn no_list_is_proposed_that_would_lose_arguments() {
        assert_eq!(proposal(r#"["echo 'a b'", c]"#), None);
    }
}
