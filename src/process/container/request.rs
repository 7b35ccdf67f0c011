//! The requests that are made of Docker's client, and the meaning of its replies. This does no I/O.

use core::fmt;
use nix::sys::signal::Signal;

use super::Container;

/// A timeout for `docker stop` that never ends. Older versions of Podman reject -1.
const NEVER: &str = "31536000";

/// The real-time signals, as Docker numbers them.
const SIGRTMIN: i32 = 34;
const SIGRTMAX: i32 = 64;

/// One run of the client. Each string is a container's ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Lists the latest containers with the owner's label, newest first. See [`parse_listing`].
    List,
    /// Like `List`, but without the containers of the owner's earlier runs.
    Find,
    /// See [`Details::parse`].
    Inspect(String),
    Signal(String, StopSignal),
    /// Waits for the container's exit.
    Wait(String),
    /// Sends the stop signal if the container runs, and waits for its exit.
    Stop(String),
    Kill(String),
    /// Like `Stop`, but kills the container at once.
    ForceStop(String),
    Remove(String),
}

impl Request {
    /// Returns the client's arguments.
    pub(super) fn arguments<'a>(&'a self, container: &'a Container) -> Vec<&'a str> {
        // Without `--rm`, the exited containers of earlier runs could overflow the pipe.
        let list =
            |filter| vec!["ps", "--last=10", "--filter", filter, "--format", "{{.State}} {{.ID}}"];
        match self {
            Self::List => list(&container.filter),
            Self::Find => list(&container.run_filter),
            Self::Inspect(id) => {
                vec![
                    "container",
                    "inspect",
                    "--format",
                    "{{.State.Pid}} {{.Config.StopSignal}}",
                    id,
                ]
            }
            Self::Signal(id, signal) => vec!["kill", "--signal", &signal.0, id],
            Self::Wait(id) => vec!["wait", id],
            Self::Stop(id) => vec!["stop", "-t", NEVER, id],
            Self::Kill(id) => vec!["kill", id],
            Self::ForceStop(id) => vec!["stop", "-t", "0", id],
            Self::Remove(id) => vec!["rm", "--force", id],
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Created,
    /// Any state in which the container may have processes, such as paused.
    Running,
    Exited,
    /// It cannot be started again.
    Removed,
}

/// Returns the ID and the state of each container in the reply to [`Request::List`].
pub(super) fn parse_listing(reply: &str) -> Vec<(String, State)> {
    let mut containers = Vec::new();
    for line in reply.lines() {
        // Podman's states are capitalized, and can include a duration.
        let [state, .., id] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        let state = match state.to_lowercase().as_str() {
            "created" => State::Created,
            "exited" => State::Exited,
            "dead" | "removing" => State::Removed,
            _ => State::Running,
        };
        containers.push((id.to_owned(), state));
    }
    containers
}

/// The reply to [`Request::Inspect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Details {
    /// The container's first process, on the daemon's machine.
    pub(super) pid: i32,
    pub(super) stop_signal: StopSignal,
}

impl Details {
    pub(super) fn parse(reply: &str) -> Option<Self> {
        let mut words = reply.split_whitespace();
        let pid = words.next()?.parse().ok()?;
        Some(Self { pid, stop_signal: words.next().map(StopSignal::new).unwrap_or_default() })
    }
}

/// A container's `STOPSIGNAL` or `--stop-signal`, as a name without `SIG`, or else as a number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StopSignal(String);

impl Default for StopSignal {
    fn default() -> Self {
        Self("TERM".to_owned())
    }
}

impl StopSignal {
    pub(super) fn new(text: &str) -> Self {
        let signal = text.parse().ok().and_then(|number: i32| Signal::try_from(number).ok());
        let name = signal.map_or(text, |signal| signal.as_str()).to_uppercase();
        Self(name.trim_start_matches("SIG").to_owned())
    }

    pub(super) fn is_sigterm(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn number(&self) -> Option<i32> {
        for (prefix, base) in [("RTMIN", SIGRTMIN), ("RTMAX", SIGRTMAX)] {
            if let Some(offset) = self.0.strip_prefix(prefix) {
                return base.checked_add(offset.parse().unwrap_or(0));
            }
        }
        match self.to_string().parse::<Signal>() {
            Ok(signal) => Some(signal as i32),
            Err(_) => self.0.parse().ok(),
        }
    }
}

impl fmt::Display for StopSignal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = if self.0.parse::<i32>().is_ok() { "signal " } else { "SIG" };
        write!(formatter, "{prefix}{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_signal_is_read_as_docker_and_podman_print_it() {
        for (reply, name, number) in [
            ("7 \n", "SIGTERM", 15),
            ("7 15\n", "SIGTERM", 15),
            ("7 SIGINT\n", "SIGINT", 2),
            ("7 quit\n", "SIGQUIT", 3),
            ("7 28\n", "SIGWINCH", 28),
            ("7 SIGRTMIN+3\n", "SIGRTMIN+3", 37),
            ("7 RTMAX-1\n", "SIGRTMAX-1", 63),
            ("7 37\n", "signal 37", 37),
        ] {
            let signal = Details::parse(reply).unwrap().stop_signal;
            assert_eq!((signal.to_string().as_str(), signal.number()), (name, Some(number)));
            assert_eq!(signal.is_sigterm(), number == 15);
        }
        assert_eq!(Details::parse(""), None);
    }

    #[test]
    fn listing_may_have_podmans_states() {
        let states = parse_listing("Up 5 seconds ago a\nExited (0) 1 second ago b\npaused c\n");
        let expected = [("a", State::Running), ("b", State::Exited), ("c", State::Running)];
        assert_eq!(states, expected.map(|(id, state)| (id.to_owned(), state)));
    }
}
