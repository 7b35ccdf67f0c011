//! The third-party programs that the benchmarks compare with, and how to install them.

use support::harness::skip_for_lack_of;
use support::net::Net;

/// A program that must be in `PATH` to take part in a benchmark.
pub struct Peer {
    program: &'static str,
    version_argument: &'static str,
    installation: &'static str,
}

pub const ETCD: Peer = Peer {
    program: "etcd",
    version_argument: "--version",
    installation: "apt install etcd-server",
};

pub const ETCDCTL: Peer = Peer {
    program: "etcdctl",
    version_argument: "version",
    installation: "apt install etcd-client",
};

pub const CONSUL: Peer = Peer {
    program: "consul",
    version_argument: "version",
    installation: "micromamba create -p DIR -c conda-forge consul, and add DIR/bin to PATH",
};

pub const KEEPALIVED: Peer = Peer {
    program: "keepalived",
    version_argument: "--version",
    installation: "apt install keepalived",
};

pub const PYTHON: Peer =
    Peer { program: "python3", version_argument: "--version", installation: "apt install python3" };

pub const SERF: Peer =
    Peer { program: "serf", version_argument: "version", installation: "apt install serf" };

impl Peer {
    /// Skips the rest of the benchmark unless the program is installed.
    pub fn require(&self) {
        if version_of(self.program, self.version_argument).is_none() {
            skip_for_lack_of(&format!("{}: {}", self.program, self.installation));
        }
    }

    /// Returns the program's version. If it is missing, prints how to install it and returns
    /// `None`.
    pub fn find(&self) -> Option<String> {
        let version = version_of(self.program, self.version_argument);
        if version.is_none() {
            println!("skipping {}, which is not installed: {}", self.program, self.installation);
        }
        version
    }
}

/// Returns the first line that `program argument` prints, or `None` if it fails. The program runs
/// in an empty network namespace, so it cannot check for updates.
pub fn version_of(program: &str, argument: &str) -> Option<String> {
    let net = Net::new(&[]);
    let output = net.command(program).arg(argument).output().ok()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    text.lines().next().filter(|_| output.status.success()).map(str::to_owned)
}
