//! Network namespaces, which serve as the hosts of a test.
//!
//! The namespaces are anonymous and kept alive by an open file, so the kernel removes them when the
//! test exits, even after a panic. Creating them requires root or unprivileged user namespaces.

use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use rustix::process::{Pid, Signal, geteuid, kill_process, set_parent_process_death_signal};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use socket2::{Domain, Protocol, Socket, Type};
use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use tempfile::TempDir;

use crate::harness::{needs, skip_for_lack_of};

/// The first argument of a process that enters a namespace and then executes a program; see
/// [`exec_if_requested`].
const ON_HOST: &str = "--on-host";

/// A network namespace whose loopback interface is up.
pub struct Net {
    namespace: File,
    /// Holds the namespace's `/etc/hosts`.
    etc: TempDir,
}

impl Net {
    /// Creates a namespace, or skips the test if that is not permitted. Programs started with
    /// [`Net::command`] see an `/etc/hosts` with `localhost` and `hosts`.
    pub fn new(hosts: &[(String, &str)]) -> Self {
        let skip =
            |error| skip_for_lack_of(&format!("root or unprivileged user namespaces: {error}"));
        Self::try_new(hosts).unwrap_or_else(skip)
    }

    /// Like [`Net::new`], but returns an error instead of skipping the test.
    pub(crate) fn try_new(hosts: &[(String, &str)]) -> io::Result<Self> {
        let created = thread::spawn(|| {
            unshare(UnshareFlags::NEWNET)?;
            bring_up_loopback().expect("bring up the loopback interface");
            Ok::<_, io::Error>(File::open("/proc/thread-self/ns/net").expect("open the namespace"))
        });
        let namespace = created.join().expect("join the thread that creates the namespace")?;
        let net = Self { namespace, etc: tempfile::tempdir().expect("create the directory") };
        let lines: String = hosts.iter().map(|(ip, host)| format!("{ip} {host}\n")).collect();
        fs::write(net.hosts(), format!("127.0.0.1 localhost\n{lines}"))
            .expect("write the hosts file");
        Ok(net)
    }

    /// Creates a host behind this namespace, which becomes its router. The router's end of the link
    /// is `interface`, with the first address of the host's /24 subnet.
    pub fn add_routed_host(&self, interface: &str, address: Ipv4Addr) -> Self {
        let host = Self::new(&[]);
        let [a, b, c, _] = address.octets();
        let gateway = Ipv4Addr::new(a, b, c, 1);

        self.ip(&format!("link add {interface} up type veth peer name eth0 netns {}", host.path()));
        self.ip(&format!("address add {gateway}/24 dev {interface}"));
        self.within(|| fs::write("/proc/sys/net/ipv4/ip_forward", "1")).expect("enable forwarding");

        host.ip(&format!("address add {address}/24 dev eth0"));
        host.ip("link set eth0 up");
        host.ip(&format!("route add default via {gateway}"));
        host
    }

    /// Returns a path to the namespace, for `nsenter --net=` or `ip link .. netns`.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.namespace.as_raw_fd())
    }

    /// Returns the path of the namespace's `/etc/hosts`.
    pub fn hosts(&self) -> PathBuf {
        self.etc.path().join("hosts")
    }

    /// Runs `ip` in the namespace.
    pub fn ip(&self, args: &str) {
        needs(&["ip"]);
        self.run("ip", &args.split_whitespace().collect::<Vec<_>>(), "");
    }

    /// Runs `tc` in the namespace.
    pub fn tc(&self, args: &str) {
        needs(&["tc"]);
        self.run("tc", &args.split_whitespace().collect::<Vec<_>>(), "");
    }

    /// Loads nftables rules into the namespace.
    pub fn nft(&self, rules: &str) {
        needs(&["nft"]);
        self.run("nft", &["-f", "-"], rules);
    }

    /// Runs `iptables` in the namespace, for features that `nft` lacks on some kernels.
    pub fn iptables(&self, args: &str) {
        needs(&["iptables"]);
        self.run("iptables", &args.split_whitespace().collect::<Vec<_>>(), "");
    }

    /// Runs a program in the namespace with `input` on its standard input, and asserts that it
    /// succeeds.
    fn run(&self, program: &str, arguments: &[&str], input: &str) {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = self.within(|| command.spawn()).expect("spawn the program");
        let mut stdin = child.stdin.take().expect("standard input is piped");
        stdin.write_all(input.as_bytes()).expect("write to standard input");
        drop(stdin);
        let output = child.wait_with_output().expect("wait for the program");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{program} {arguments:?}: {stderr}\n{input}");
    }

    /// Returns a command that runs `program` in the namespace. The program keeps the PID of the
    /// spawned child, and dies with the thread that spawns it.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        // Refers to the running binary even if Cargo has since replaced it.
        let mut command = Command::new(format!("/proc/{}/exe", std::process::id()));
        command.arg(ON_HOST).arg(self.path()).arg(self.hosts()).arg(program);
        command.env("TMPDIR", tempfile::env::temp_dir());
        for (name, _) in env::vars_os() {
            let text = name.to_string_lossy().to_lowercase();
            if text.starts_with("ringrift_") || text.ends_with("_proxy") {
                command.env_remove(name);
            }
        }
        command
    }

    /// Runs `work` on a temporary thread inside the namespace.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let inside = || {
            self.enter();
            work()
        };
        let result = thread::scope(|scope| scope.spawn(inside).join());
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Moves the calling thread into the namespace permanently.
    pub fn enter(&self) {
        enter(&self.namespace).expect("enter the namespace");
    }

    /// Returns the processes in the namespace.
    pub fn pids(&self) -> Vec<i32> {
        let inode = |path: &Path| fs::metadata(path).map(|file| file.ino()).ok();
        let namespace_inode = inode(Path::new(&self.path()));
        let processes = fs::read_dir("/proc").expect("read /proc").filter_map(Result::ok);
        let inside =
            processes.filter(|process| inode(&process.path().join("ns/net")) == namespace_inode);
        inside.filter_map(|process| process.file_name().to_str()?.parse().ok()).collect()
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for pid in self.pids() {
            // Every process in the namespace was started by this test.
            let _may_be_gone = Pid::from_raw(pid).map(|pid| kill_process(pid, Signal::KILL));
        }
    }
}

fn enter(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// Moves the calling thread into new namespaces.
#[expect(
    deprecated,
    reason = "the replacement is unsafe because it can unshare the file table, which this never does"
)]
fn unshare(namespaces: UnshareFlags) -> io::Result<()> {
    Ok(rustix::thread::unshare(namespaces)?)
}

/// Makes future mounts visible only to the calling thread and its descendants.
pub fn keep_mounts_private() -> io::Result<()> {
    unshare(UnshareFlags::NEWNS)?;
    Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
}

/// Moves the calling thread into the mount namespace of another process.
pub(crate) fn enter_mounts_of(pid: u32) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    unshare(UnshareFlags::FS)?;
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?)
}

/// Performs `ip link set lo up` in the calling thread's namespace.
fn bring_up_loopback() -> io::Result<()> {
    // The fields of `struct nlmsghdr` and `struct ifinfomsg`, as 32-bit words.
    const LENGTH: u32 = 32;
    const NEW_LINK_WITH_ACK: u32 = 16 | 5 << 16;
    const LOOPBACK: u32 = 1;
    const UP: u32 = 1;
    let request = [LENGTH, NEW_LINK_WITH_ACK, 0, 0, 0, LOOPBACK, UP, UP];
    let netlink = Socket::new(Domain::from(16), Type::RAW, Some(Protocol::from(0)))?;
    netlink.send(&request.map(u32::to_ne_bytes).concat())?;
    // The acknowledgement is a header followed by a negated errno, or 0.
    let mut ack = [0; 20];
    (&netlink).read_exact(&mut ack)?;
    match i32::from_ne_bytes([ack[16], ack[17], ack[18], ack[19]]) {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}

/// Enters the namespace and executes the program, if this process was started by [`Net::command`].
pub fn exec_if_requested() {
    let mut args = env::args_os().skip(1);
    if args.next().is_none_or(|first| first != ON_HOST) {
        return;
    }
    let mut next = || args.next().expect("expected an argument from Net::command");
    let (namespace, hosts, program) = (next(), next(), next());
    let exec = || -> io::Result<!> {
        enter(&File::open(namespace)?)?;
        keep_mounts_private()?;
        mount_bind(&hosts, "/etc/hosts")?;
        set_parent_process_death_signal(Some(Signal::KILL))?;
        Err(Command::new(&program).args(args).exec())
    };
    let Err(error) = exec();
    eprintln!("{}: {error}", program.display());
    std::process::exit(127);
}

/// Re-executes this binary as root in a new user namespace, if the kernel allows that. Otherwise it
/// returns, and [`Net::new`] skips the tests.
pub(crate) fn become_root() {
    // Nodes that run as root keep their promise files in /run, which this user cannot write to.
    let script = "mount -t tmpfs none /run && exec \"$@\"";
    let as_root = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]);
        command
    };
    let is_allowed = || {
        as_root().arg("true").stderr(Stdio::null()).status().is_ok_and(|status| status.success())
    };
    if !geteuid().is_root() && is_allowed() {
        // An unprivileged user's PATH may lack the sbin directories.
        let path = env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
        let error = as_root().args(env::args_os()).env("PATH", path).exec();
        panic!("unshare: {error}");
    }
}
