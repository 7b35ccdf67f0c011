//! Network namespaces: hosts that belong to one test and vanish with it, also when it panics.
//!
//! They have no name on this machine: an open file keeps each, so the kernel removes them with the
//! test program. Root may have them, and so may any user where the kernel lets users be root in
//! namespaces of their own ([`become_root`]).

use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use rustix::process::{Pid, Signal, geteuid, kill_process, set_parent_process_death_signal};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use socket2::{Domain, Protocol, Socket, Type};
use std::convert::Infallible;
use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use tempfile::TempDir;

use super::harness::{lacks, needs};

/// The first argument of a process that [`become_program`] turns into a program on a host.
const ON_HOST: &str = "--on-host";

/// A network namespace with its loopback up.
pub struct Net {
    namespace: File,
    /// The directory of its `/etc/hosts`.
    etc: TempDir,
}

impl Net {
    /// A new one. `hosts` are lines of its own `/etc/hosts`, beside `localhost`; programs started
    /// by [`Net::command`] see that file. Where this user may have no namespaces the test ends as
    /// ignored.
    pub fn new(hosts: &[(String, &str)]) -> Self {
        let lacking = |error| lacks(&format!("network namespaces, as root may have: {error}"));
        Self::try_new(hosts).unwrap_or_else(lacking)
    }

    /// The same, with an error instead.
    pub fn try_new(hosts: &[(String, &str)]) -> io::Result<Self> {
        let made = thread::spawn(|| {
            leave(UnshareFlags::NEWNET)?;
            raise_loopback().expect("its maker may configure it");
            Ok::<_, io::Error>(File::open("/proc/thread-self/ns/net").expect("it is there"))
        });
        let namespace = made.join().expect("a network namespace")?;
        let net = Self { namespace, etc: tempfile::tempdir().expect("a directory") };
        let lines: String = hosts.iter().map(|(ip, host)| format!("{ip} {host}\n")).collect();
        fs::write(net.hosts(), format!("127.0.0.1 localhost\n{lines}")).expect("a file");
        Ok(net)
    }

    /// Where other processes find it, as `nsenter --net=` and `ip link .. netns` take it.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.namespace.as_raw_fd())
    }

    /// Its `/etc/hosts`.
    pub fn hosts(&self) -> PathBuf {
        self.etc.path().join("hosts")
    }

    /// One command of `ip` in it.
    pub fn ip(&self, words: &str) {
        needs(&["ip"]);
        self.run("ip", &words.split_whitespace().collect::<Vec<_>>(), "");
    }

    /// Rules of `nft` for what arrives in it.
    pub fn nft(&self, rules: &str) {
        needs(&["nft"]);
        self.run("nft", &["-f", "-"], rules);
    }

    /// One command of `iptables` in it, for what `nft` lacks on some kernels.
    pub fn iptables(&self, words: &str) {
        needs(&["iptables"]);
        self.run("iptables", &words.split_whitespace().collect::<Vec<_>>(), "");
    }

    /// Runs a program in it, which must succeed, with a text on its standard input.
    fn run(&self, program: &str, arguments: &[&str], input: &str) {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = self.within(|| command.spawn()).expect("it is there");
        let mut stdin = child.stdin.take().expect("it is piped");
        stdin.write_all(input.as_bytes()).expect("the program reads");
        drop(stdin);
        let output = child.wait_with_output().expect("the program ends");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{program} {arguments:?}: {said}\n{input}");
    }

    /// A program to start in it. It has the process id of its `Command`, and dies with the thread
    /// that starts it.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        // This very file, also when cargo has built another in its place.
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

    /// Does `work` on a thread that is in it.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let inside = || {
            self.enter();
            work()
        };
        let done = thread::scope(|scope| scope.spawn(inside).join());
        done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Moves the calling thread into it, for good.
    pub fn enter(&self) {
        enter(&self.namespace).expect("whoever made it may enter it");
    }

    /// The processes in it.
    pub fn pids(&self) -> Vec<i32> {
        let number = |path: &Path| fs::metadata(path).map(|file| file.ino()).ok();
        let own = number(Path::new(&self.path()));
        let all = fs::read_dir("/proc").expect("it is mounted").filter_map(Result::ok);
        let inside = all.filter(|process| number(&process.path().join("ns/net")) == own);
        inside.filter_map(|process| process.file_name().to_str()?.parse().ok()).collect()
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for pid in self.pids() {
            // All processes in here were started by this test.
            let _gone = Pid::from_raw(pid).map(|pid| kill_process(pid, Signal::KILL));
        }
    }
}

fn enter(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// Moves the calling thread into new namespaces.
#[expect(
    deprecated,
    reason = "its successor is unsafe for the sake of open files, which stay shared here"
)]
fn leave(namespaces: UnshareFlags) -> io::Result<()> {
    Ok(rustix::thread::unshare(namespaces)?)
}

/// Only the calling thread, and what it starts, sees what it mounts from now on.
pub fn keep_mounts_private() -> io::Result<()> {
    leave(UnshareFlags::NEWNS)?;
    Ok(mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?)
}

/// What `ip link set lo up` does in the namespace of the calling thread.
fn raise_loopback() -> io::Result<()> {
    // Fields of `struct nlmsghdr` and `struct ifinfomsg`, in words of 32 bits.
    const LENGTH: u32 = 32;
    const NEW_LINK_WITH_ANSWER: u32 = 16 | 5 << 16;
    const LOOPBACK: u32 = 1;
    const UP: u32 = 1;
    let request = [LENGTH, NEW_LINK_WITH_ANSWER, 0, 0, 0, LOOPBACK, UP, UP];
    let netlink = Socket::new(Domain::from(16), Type::RAW, Some(Protocol::from(0)))?;
    netlink.send(&request.map(u32::to_ne_bytes).concat())?;
    // A header of the same form, then the negative number of an error, or 0.
    let mut answer = [0; 20];
    (&netlink).read_exact(&mut answer)?;
    match i32::from_ne_bytes([answer[16], answer[17], answer[18], answer[19]]) {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}

/// Makes this process the program of a [`Net::command`], if it was started as one.
pub fn become_program() {
    let mut words = env::args_os().skip(1);
    if words.next().is_none_or(|first| first != ON_HOST) {
        return;
    }
    let mut next = || words.next().expect("Net::command gives it");
    let (namespace, hosts, program) = (next(), next(), next());
    let go = || -> io::Result<Infallible> {
        enter(&File::open(namespace)?)?;
        keep_mounts_private()?;
        mount_bind(&hosts, "/etc/hosts")?;
        set_parent_process_death_signal(Some(Signal::KILL))?;
        Err(Command::new(&program).args(words).exec())
    };
    let Err(error) = go();
    eprintln!("{}: {error}", program.display());
    std::process::exit(127);
}

/// Runs this program again as root of namespaces of its own, where the kernel lets a user have
/// them; else it goes on as it is, and [`Net::new`] says what is missing.
pub fn become_root() {
    // Nodes of root keep their promises in /run, which is not this user's.
    let script = "mount -t tmpfs none /run && exec \"$@\"";
    let as_root = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]);
        command
    };
    let may = || as_root().arg("true").stderr(Stdio::null()).status().is_ok_and(|it| it.success());
    if !geteuid().is_root() && may() {
        // Programs of administrators are not in the path of every user.
        let path = env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
        let error = as_root().args(env::args_os()).env("PATH", path).exec();
        panic!("unshare: {error}");
    }
}
