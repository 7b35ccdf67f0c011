//! Recognizes `docker run`, and the options that decide whether its container can be stopped. This
//! does no I/O.

use core::time::Duration;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::ffi::OsStr;
use std::path::Path;

/// The options of `docker` whose value is a separate word.
pub(crate) const DOCKER_OPTIONS: &str =
    "-c -H -l --config --context --host --log-level --tlscacert --tlscert --tlskey";

/// The long options of `docker run` that take no value.
const LONG_SWITCHES: &str = "detach disable-content-trust help init interactive no-healthcheck \
    oom-kill-disable privileged publish-all quiet read-only rm sig-proxy tty use-api-socket";

/// Those that only Podman has, which may be installed as `docker`.
const PODMAN_SWITCHES: &str = "env-host http-proxy no-hostname no-hosts passwd read-only-tmpfs replace \
    rmi rootfs tls-verify unsetenv-all";

/// The same for the short options, which can be combined, as in `-itd`.
const SHORT_SWITCHES: [char; 5] = ['d', 'i', 'P', 'q', 't'];

/// The command line of an attached `docker run`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttachedRun {
    /// The number of words before the subcommand: the program and its global options.
    pub(super) client_length: usize,
    /// The index of the first word after `run`.
    pub(super) options_start: usize,
    restart: Restart,
    /// Whether the client passes its signals on to the container.
    pub(super) forwards_signals: bool,
    /// Whether `--rm` is given.
    pub(super) removes_container: bool,
    /// The time that `--stop-timeout` asks for, which is [`Duration::MAX`] for no limit.
    pub(crate) stop_timeout: Option<Duration>,
}

/// When Docker's daemon starts the container again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Restart {
    Never,
    OnFailure,
    /// `always` or `unless-stopped`.
    Always,
}

/// Why a container's restart policy is at odds with running one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RestartConflict {
    /// Whether a new command with this policy is refused. Any other only draws a warning.
    pub(crate) is_refused: bool,
    pub(crate) explanation: &'static str,
}

impl AttachedRun {
    /// Returns `None` for any other command, including `docker run --detach`.
    pub(crate) fn parse(command: &[impl AsRef<OsStr>]) -> Option<Self> {
        if !is_docker(command.first()?) {
            return None;
        }

        let words: Vec<Cow<'_, str>> =
            command.iter().map(|word| word.as_ref().to_string_lossy()).collect();
        let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
        let subcommand = skip_options(&words[1..], DOCKER_OPTIONS);
        let (["run", options @ ..] | ["container", "run", options @ ..]) = subcommand else {
            return None;
        };

        let mut is_detached = false;
        let mut run = Self {
            client_length: words.len() - subcommand.len(),
            options_start: words.len() - options.len(),
            restart: Restart::Never,
            forwards_signals: true,
            removes_container: false,
            stop_timeout: None,
        };
        for (name, value) in run_options(options) {
            match name {
                "d" | "detach" => is_detached = value.is_none_or(is_true),
                "restart" => run.restart = Restart::parse(value.unwrap_or_default()),
                "rm" => run.removes_container = value.is_none_or(is_true),
                "sig-proxy" => run.forwards_signals = value.is_none_or(is_true),
                "stop-timeout" => run.stop_timeout = value.and_then(parse_timeout),
                _ => {}
            }
        }
        (!is_detached).then_some(run)
    }

    /// Returns a warning if `--stop-timeout` exceeds `allowed`. `remedy` gets the time that it asks for,
    /// unless that exceeds `longest`, the most that any setting allows.
    pub(crate) fn stop_timeout_warning(
        self,
        allowed: Duration,
        longest: Duration,
        remedy: impl FnOnce(Duration) -> String,
    ) -> Option<String> {
        let requested = self.stop_timeout.filter(|&requested| requested > allowed)?;
        let remedy = if requested > longest {
            format!(
                "No setting allows more than {} s, so lower `--stop-timeout`",
                longest.as_secs()
            )
        } else {
            remedy(requested)
        };
        Some(format!(
            "despite `--stop-timeout`, a planned stop can kill the container after {} s. {remedy}",
            allowed.as_millis() as f64 / 1e3
        ))
    }

    pub(crate) const fn restart_conflict(self) -> Option<RestartConflict> {
        match self.restart {
            Restart::Never => None,
            Restart::OnFailure => Some(RestartConflict {
                is_refused: false,
                explanation: "with `--restart on-failure`, Docker's daemon may start the container \
                              again after a crash, while another machine runs it: remove that option",
            }),
            Restart::Always => Some(RestartConflict {
                is_refused: true,
                explanation: "with `--restart always` or `unless-stopped`, Docker's daemon starts the \
                              container again after a reboot, while another machine runs it: remove \
                              that option",
            }),
        }
    }
}

impl Restart {
    fn parse(policy: &str) -> Self {
        match policy.split(':').next() {
            Some("always" | "unless-stopped") => Self::Always,
            Some("on-failure") => Self::OnFailure,
            _ => Self::Never,
        }
    }
}

pub(crate) fn is_docker(program: impl AsRef<OsStr>) -> bool {
    Path::new(program.as_ref()).ends_with("docker")
}

/// Returns the words from the subcommand on. `with_values` lists the options that take a value.
pub(crate) fn skip_options<'a>(mut words: &'a [&'a str], with_values: &str) -> &'a [&'a str] {
    while let [option, rest @ ..] = words
        && option.starts_with('-')
    {
        let has_value = with_values.split(' ').any(|name| name == *option);
        words = if has_value { rest.get(1..).unwrap_or_default() } else { rest };
    }
    words
}

/// Returns the names and values of the options of `docker run`, which end at the image.
fn run_options<'a>(words: &[&'a str]) -> Vec<(&'a str, Option<&'a str>)> {
    let mut options = Vec::new();
    let mut words = words.iter().copied();
    while let Some(word) = words.next()
        && word != "--"
        && let Some(option) = word.strip_prefix('-')
    {
        let Some(long) = option.strip_prefix('-') else {
            if push_short_switches(option, &mut options) {
                words.next();
            }
            continue;
        };

        options.push(match long.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None if is_long_switch(long) => (long, None),
            None => (long, words.next()),
        });
    }
    options
}

fn is_long_switch(option: &str) -> bool {
    LONG_SWITCHES.split(' ').chain(PODMAN_SWITCHES.split(' ')).any(|name| name == option)
}

/// Adds the switches of a group such as `itd`. Returns whether the group ends with an option whose
/// value is the next word.
fn push_short_switches<'a>(
    mut group: &'a str,
    options: &mut Vec<(&'a str, Option<&'a str>)>,
) -> bool {
    while group.starts_with(SHORT_SWITCHES) {
        let (name, rest) = group.split_at(1);
        let value = rest.strip_prefix('=');
        options.push((name, value));
        group = if value.is_some() { "" } else { rest };
    }
    group.len() == 1
}

/// Parses a number of seconds. A negative one means no limit.
fn parse_timeout(value: &str) -> Option<Duration> {
    let seconds: i32 = value.parse().ok()?;
    Some(u64::try_from(seconds).map_or(Duration::MAX, Duration::from_secs))
}

/// Parses a boolean as Docker does.
fn is_true(value: &str) -> bool {
    matches!(value, "1" | "t" | "T" | "true" | "True" | "TRUE")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Option<AttachedRun> {
        AttachedRun::parse(&line.split(' ').collect::<Vec<_>>())
    }

    #[test]
    fn only_an_attached_run_is_recognized() {
        for (line, client_length, options_start) in [
            ("docker run --rm app", 1, 2),
            ("/usr/bin/docker -H ssh://b --debug container run -it app", 4, 6),
            ("docker run app server -d --detach", 1, 2),
            ("docker run -e -d --name -d -udan -w/data app", 1, 2),
            ("docker run -d=false app", 1, 2),
            ("docker run -d --detach=0 app", 1, 2),
        ] {
            let run = parse(line).expect(line);
            assert_eq!((run.client_length, run.options_start), (client_length, options_start));
        }

        for line in [
            "docker run -d app",
            "docker run --rm -itd app",
            "docker run -dp 80:80 app",
            "docker run -ite A=1 --init=false --name web --detach=True app",
            "docker run --replace -d app",
            "docker run --no-hosts --tls-verify --name web --detach app",
            "docker --context run ps",
            "docker compose run app",
            "podman run app",
            "sudo docker run app",
            "docker",
        ] {
            assert_eq!(parse(line), None, "{line}");
        }
    }

    #[test]
    fn stop_timeout_is_named_only_if_it_is_too_long() {
        let warning = |options: &str| {
            let run = parse(&format!("docker run {options}")).unwrap();
            let [allowed, longest] = [15, 100].map(Duration::from_secs);
            run.stop_timeout_warning(allowed, longest, |time| format!("Allow {time:?}"))
        };
        assert!(warning("--stop-timeout 16 app").unwrap().ends_with("after 15 s. Allow 16s"));
        assert!(warning("--stop-timeout 101 app").unwrap().contains("No setting"));
        assert!(warning("--stop-timeout=-1 app").unwrap().contains("No setting"));
        assert_eq!(warning("--stop-timeout 15 app"), None);
        assert_eq!(warning("app --stop-timeout 60"), None);
    }

    #[test]
    fn restart_policy_is_the_last_one_before_the_image() {
        for (options, is_refused) in [
            ("--restart always app", Some(true)),
            ("-it --restart=unless-stopped app", Some(true)),
            ("--restart on-failure:3 app", Some(false)),
            ("--restart always --restart no app", None),
            ("app --restart always", None),
        ] {
            let conflict = parse(&format!("docker run {options}")).unwrap().restart_conflict();
            assert_eq!(conflict.map(|conflict| conflict.is_refused), is_refused, "{options}");
        }
    }
}
