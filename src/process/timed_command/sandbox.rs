//! Recognizes health check commands that a service's sandbox defeats.
//!
//! Such a command fails like one whose service is down, yet it passes when the user tries it in a
//! shell.

use std::fs::{self, File};
use std::io::Read as _;

/// Programs that look for processes in `/proc`.
const PROCESS_TOOLS: [&str; 5] = ["pidof", "pgrep", "pkill", "killall", "ps"];

/// How much of a script is searched, in bytes.
const MAX_SCRIPT: u64 = 16_384;

/// What this process cannot see.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sandbox {
    hides_processes: bool,
    hides_home: bool,
    has_private_tmp: bool,
}

impl Sandbox {
    pub(super) fn detect() -> Self {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        Self {
            // Privileged users are exempt from `hidepid`.
            hides_processes: mounts.contains("hidepid=") && File::open("/proc/1/stat").is_err(),
            hides_home: is_mounted(&mounts, "/systemd/inaccessible/", "/home"),
            has_private_tmp: is_mounted(&mounts, "/systemd-private-", "/tmp"),
        }
    }

    /// Returns how the sandbox is likely to make `command` fail.
    pub(super) fn explain(self, command: &[String]) -> Option<&'static str> {
        let scripts: Vec<_> = words(command).filter_map(read_script).collect();
        if self.hides_processes && words(command).chain(words(&scripts)).any(is_process_tool) {
            Some(
                "the sandbox hides other users' processes (ProtectProc=invisible), so use \
                 `systemctl is-active --quiet UNIT` or a URL",
            )
        } else if self.hides_home && uses_directory(command, ["/home/", "/root/"]) {
            Some("the sandbox hides /home and /root (ProtectHome=yes), so use another directory")
        } else if self.has_private_tmp && uses_directory(command, ["/tmp/", "/var/tmp/"]) {
            Some("the sandbox has its own /tmp (PrivateTmp=yes), so use a directory such as /run")
        } else {
            None
        }
    }
}

/// Returns whether `mountinfo` has a mount at `target` whose root contains `source`.
fn is_mounted(mountinfo: &str, source: &str, target: &str) -> bool {
    mountinfo.lines().any(|line| {
        let mut fields = line.split(' ').skip(3);
        fields.next().is_some_and(|root| root.contains(source)) && fields.next() == Some(target)
    })
}

fn is_process_tool(word: &str) -> bool {
    word.rsplit('/').next().is_some_and(|name| PROCESS_TOOLS.contains(&name))
}

fn uses_directory(command: &[String], directories: [&str; 2]) -> bool {
    words(command).any(|word| directories.iter().any(|prefix| word.starts_with(prefix)))
}

/// Splits shell code into its programs and arguments, approximately.
fn words(texts: &[String]) -> impl Iterator<Item = &str> {
    texts.iter().flat_map(|text| text.split(is_separator))
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || "|&;()<>`'\"=".contains(c)
}

fn read_script(path: &str) -> Option<String> {
    // Opening a pipe or a device could block.
    if !path.starts_with('/') || !fs::metadata(path).ok()?.is_file() {
        return None;
    }

    let mut bytes = Vec::new();
    File::open(path).ok()?.take(MAX_SCRIPT).read_to_end(&mut bytes).ok()?;
    if !bytes.starts_with(b"#!") {
        return None;
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_setting_that_defeats_a_command() {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("check").display().to_string();
        fs::write(&script, "#!/bin/sh\ntest -n \"$(pgrep nginx)\"\n").unwrap();
        let sandbox = Sandbox { hides_processes: true, hides_home: true, has_private_tmp: true };
        for (command, setting) in [
            (vec!["/usr/bin/pidof", "nginx"], Some("ProtectProc")),
            (vec!["sh", "-c", "true && killall -0 nginx"], Some("ProtectProc")),
            (vec![&script], Some("ProtectProc")),
            (vec!["/home/me/check"], Some("ProtectHome")),
            (vec!["test", "-e", "/tmp/ready"], Some("PrivateTmp")),
            (vec!["curl", "-f", "http://localhost/apps"], None),
        ] {
            let command: Vec<_> = command.into_iter().map(str::to_owned).collect();
            match (sandbox.explain(&command), setting) {
                (Some(hint), Some(setting)) => assert!(hint.contains(setting), "{command:?}"),
                (hint, setting) => assert_eq!(hint, setting, "{command:?}"),
            }
            assert_eq!(Sandbox::default().explain(&command), None);
        }
    }
}
