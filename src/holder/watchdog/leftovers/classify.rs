//! Tells unfinished work from the leftovers that would never end. This does no I/O.

use rustix::process::Pid;

/// Daemons that only serve the command, and have nothing to finish.
const AGENTS: [&str; 8] = [
    "dbus-daemon",
    "dbus-launch",
    "dirmngr",
    "gpg-agent",
    "keyboxd",
    "scdaemon",
    "ssh",
    "ssh-agent",
];

/// The names of the process that keeps the user namespace of rootless Podman alive.
const PODMAN_PAUSE: [&str; 2] = ["podman pause", "catatonit"];

/// The network helpers of a rootless Podman container, which detach without a session of their own.
const PODMAN_NETWORK: [&str; 2] = ["rootlessport", "slirp4netns"];

/// A process of the command whose parent has exited.
#[derive(Debug)]
pub struct Orphan {
    pub pid: Pid,
    /// The process that has created its session, and may have exited since. `None` if that is outside
    /// this PID namespace.
    pub session: Option<Pid>,
    /// `None` if `hidepid` hides the process.
    pub name: Option<String>,
    pub is_own_user: bool,
}

impl Orphan {
    fn has_name(&self, names: &[&str]) -> bool {
        self.name.as_deref().is_some_and(|name| names.contains(&name))
    }
}

/// What a leftover is taken for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It is expected to finish, like the upload in `tee >(upload)`.
    Work,
    /// It has detached itself from the command. It may be a server, or deliver a mail and exit.
    Daemon,
    /// A daemon that only serves the command, such as `ssh-agent`.
    Agent,
    /// A `sleep` whose shell is gone, as when a script has cancelled `(sleep 3600; kill $$) &`.
    Sleep,
}

impl Kind {
    pub const ALL: [Self; 4] = [Self::Work, Self::Daemon, Self::Agent, Self::Sleep];
}

/// Classifies the orphans of a command that was started in `session`.
pub fn classify(orphans: &[Orphan], session: Option<Pid>) -> Vec<(Pid, Kind)> {
    let is_daemon = |orphan: &Orphan| {
        if orphan.has_name(&PODMAN_NETWORK) {
            return true;
        }
        if orphan.session == session {
            return false;
        }
        if orphans.iter().any(|leader| orphan.session == Some(leader.pid)) {
            return true;
        }

        // A daemon that has forked twice is in a session without a leader, but so is background work
        // under `su -c`. Only the user or the name separates them.
        !orphan.has_name(&["sleep"]) && (orphan.is_own_user || orphan.has_name(&PODMAN_PAUSE))
    };
    let daemons: Vec<&Orphan> = orphans.iter().filter(|orphan| is_daemon(orphan)).collect();

    let mut kinds = Vec::new();
    for orphan in orphans {
        let kind = if orphan.has_name(&["sleep"]) {
            // It may keep the input of a daemon open, as in `sleep infinity | server`.
            let serves_daemon = orphan.session != session
                && daemons.iter().any(|daemon| daemon.session == orphan.session);
            if serves_daemon { Kind::Daemon } else { Kind::Sleep }
        } else if !is_daemon(orphan) {
            Kind::Work
        } else if orphan.has_name(&AGENTS) || orphan.has_name(&PODMAN_PAUSE) {
            Kind::Agent
        } else {
            Kind::Daemon
        };
        kinds.push((orphan.pid, kind));
    }
    kinds
}

#[cfg(test)]
mod tests {
    use super::Kind::{Agent, Daemon, Sleep, Work};
    use super::*;

    /// The command's session.
    const JOB: i32 = 1;
    /// A session whose leader has exited.
    const DEAD: i32 = 2;
    /// The session of the first process in a shape, whose PID this is.
    const FIRST: i32 = 10;

    const OWN: bool = true;
    const OTHER: bool = false;
    const HIDDEN: &str = "";

    /// The name, session and user of each orphan, and its expected kind.
    type Shape = &'static [(&'static str, i32, bool, Kind)];

    const SHAPES: &[(&str, Shape)] = &[
        ("tee >(upload)", &[("bash", JOB, OWN, Work)]),
        ("nohup upload &", &[("rsync", JOB, OWN, Work)]),
        ("ssh -N &", &[("ssh", JOB, OWN, Work)]),
        ("sudo upload &", &[("sudo", JOB, OTHER, Work)]),
        ("su app -c 'upload &'", &[("upload", DEAD, OTHER, Work)]),
        ("su app -c 'ssh host dump &'", &[("ssh", DEAD, OTHER, Work)]),
        ("sudo -u app sh -c 'upload &' under hidepid", &[(HIDDEN, DEAD, OTHER, Work)]),
        ("catatonit -- upload &", &[("catatonit", JOB, OWN, Work)]),
        ("a cancelled timer", &[("sleep", JOB, OWN, Sleep)]),
        ("a cancelled timer under su", &[("sleep", DEAD, OTHER, Sleep)]),
        ("a cancelled timer under setsid -w", &[("sleep", DEAD, OWN, Sleep)]),
        ("a cancelled timer and a logger", &[("sleep", JOB, OWN, Sleep), ("tee", JOB, OWN, Work)]),
        ("setsid upload &", &[("upload", FIRST, OWN, Daemon)]),
        ("setsid sleep 600 &", &[("sleep", FIRST, OWN, Daemon)]),
        ("git gc --auto", &[("git", FIRST, OWN, Daemon)]),
        ("Exim's delivery", &[("exim4", FIRST, OTHER, Daemon)]),
        ("start-stop-daemon --background", &[("tail", DEAD, OWN, Daemon)]),
        ("su root -c 'upload &' as root", &[("upload", DEAD, OWN, Daemon)]),
        (
            "a daemon's orphan of another user",
            &[("nginx", FIRST, OWN, Daemon), ("php", FIRST, OTHER, Daemon)],
        ),
        (
            "setsid sh -c 'sleep infinity | server &'",
            &[("sleep", DEAD, OWN, Daemon), ("java", DEAD, OWN, Daemon)],
        ),
        ("ssh-agent", &[("ssh-agent", FIRST, OWN, Agent)]),
        ("ssh -f", &[("ssh", FIRST, OWN, Agent)]),
        ("gpg", &[("gpg-agent", FIRST, OWN, Agent), ("dirmngr", DEAD, OWN, Agent)]),
        ("gpg under su", &[("gpg-agent", FIRST, OTHER, Agent)]),
        ("ssh-agent under hidepid", &[(HIDDEN, FIRST, OWN, Daemon)]),
        ("a twice-forked agent under hidepid", &[(HIDDEN, DEAD, OWN, Daemon)]),
        ("rootless Podman", &[("podman pause", DEAD, OWN, Agent)]),
        ("rootless Podman under runuser", &[("podman pause", DEAD, OTHER, Agent)]),
        ("rootless Podman with catatonit", &[("catatonit", DEAD, OTHER, Agent)]),
        (
            "a rootless container and a cancelled timer",
            &[
                ("conmon", FIRST, OWN, Daemon),
                ("slirp4netns", JOB, OWN, Daemon),
                ("rootlessport", JOB, OWN, Daemon),
                ("sleep", JOB, OWN, Sleep),
            ],
        ),
        (
            "an agent, an upload and a cancelled timer",
            &[
                ("ssh-agent", FIRST, OWN, Agent),
                ("scp", JOB, OWN, Work),
                ("sleep", JOB, OWN, Sleep),
            ],
        ),
    ];

    #[test]
    fn real_shapes() {
        for (description, shape) in SHAPES {
            let mut orphans = Vec::new();
            let mut expected = Vec::new();
            for (pid, &(name, session, is_own_user, kind)) in (FIRST..).zip(*shape) {
                let pid = Pid::from_raw(pid).unwrap();
                let name = (name != HIDDEN).then(|| name.to_owned());
                orphans.push(Orphan { pid, session: Pid::from_raw(session), name, is_own_user });
                expected.push((pid, kind));
            }
            assert_eq!(classify(&orphans, Pid::from_raw(JOB)), expected, "{description}");
        }
    }
}
