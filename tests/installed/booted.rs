//! The installed package under a real systemd: start, reload, `pkill`, hang and stop.
//!
//! Other tests also use [`System`] to boot a private systemd.

use core::time::Duration;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use tempfile::TempDir;

use super::{repo_path, run_checked};
use support::poll_until;

/// The timeout for a whole script. The hang test alone waits 20 seconds for the service manager's
/// watchdog.
pub const SCRIPT_TIMEOUT: Duration = Duration::from_secs(150);

/// The preamble of every script. `install_release` installs the package if there is one, and
/// otherwise runs `install.sh`.
const PREAMBLE: &str = r#"
install_release() {
    if [ -e /tmp/package.deb ]; then dpkg -i --force-depends /tmp/package.deb; else sh /tmp/dist/install.sh /tmp/dist; fi
}
"#;

/// Starts, reloads, kills and stops the service, and checks its state after each step.
const LIFECYCLE_SCRIPT: &str = r#"
ip addr add 10.88.0.1/32 dev lo
mkdir -p /etc/ringrift
cat >/etc/ringrift/distributed_hosts.yaml <<END
voters: [one]
election: {heartbeat_interval: 1, lease: 4}
hosts: {one: {address: 10.88.0.1}}
END
install_release
property_is() { [ "$(systemctl show -P "$1" ringrift-p2p)" = "$2" ]; }
wait_for_property() { for _ in $(seq 600); do property_is "$1" "$2" && return; sleep 0.1; done; systemctl status ringrift-p2p; return 1; }
wait_for_leader() { for _ in $(seq 300); do curl -sf http://10.88.0.1:8770/leader >/dev/null && return; sleep 0.1; done; return 1; }
node_pid() { curl -s http://10.88.0.1:8770/status | jq .pid; }
trap 'echo "failed: $BASH_COMMAND"; systemctl status --no-pager ringrift-p2p; journalctl --no-pager -u ringrift-p2p' ERR
set -E

property_is UnitFileState disabled
systemctl start ringrift-p2p
property_is ActiveState active
wait_for_leader
wait_for_property StatusText 'leader in term '"$(curl -s http://10.88.0.1:8770/status | jq .term)"'; 1 of 1 voters reachable'
grep -E '^CapEff:\s0+$' /proc/$(node_pid)/status
grep -E '^NoNewPrivs:\s1$' /proc/$(node_pid)/status
grep -E '^Seccomp:\s2$' /proc/$(node_pid)/status
[ "$(stat -c %U /proc/$(node_pid))" = ringrift-p2p ]
ls /run/ringrift-p2p/*.promise /var/lib/ringrift-p2p/one/votes
systemctl reload ringrift-p2p
echo 'started'

pkill -f p2p_orchestrator
wait_for_property NRestarts 1
wait_for_property ActiveState active
wait_for_leader
echo 'restarted after pkill'

kill -STOP $(node_pid)
wait_for_property NRestarts 2
wait_for_property ActiveState active
wait_for_leader
journalctl --no-pager -u ringrift-p2p | grep 'service manager watchdog expired'
echo 'restarted after a hang'

kill -KILL $(node_pid)
wait_for_property NRestarts 3
wait_for_leader
echo 'restarted after a crash'

mkdir /etc/ringrift/locks
printf '#!/bin/sh\nexec sleep 12345\n' >/etc/ringrift/locks/beat
chmod +x /etc/ringrift/locks/beat
systemctl enable --now ringrift-lock@beat
wait_until() { for _ in $(seq 300); do if eval "$1"; then return 0; fi; sleep 0.1; done; return 1; }
wait_until "pgrep -f '^sleep 12345'"
ringrift-p2p locks | grep beat
echo 'the lock unit runs its program'
work=$(pgrep -f '^sleep 12345')
# Neither the `leader-work` watchdog process nor `lock` can stop the program now.
kill -STOP $(pgrep -x leader-work)
kill -KILL $(systemctl show -P MainPID ringrift-lock@beat)
wait_until "! kill -0 $work"
wait_until "pgrep -f '^sleep 12345'"
echo 'the program was killed with its unit'

systemctl stop ringrift-p2p
property_is ActiveState inactive
property_is Result success
wait_until "! pgrep -f '^sleep 12345'"
ls /run/ringrift-p2p/*.promise
echo 'cluster: "' >> /etc/ringrift/distributed_hosts.yaml
! systemctl start ringrift-p2p || exit 1
property_is ExecMainStatus 64
property_is ActiveState failed
echo 'no restart with an invalid configuration'
"#;

/// A machine that boots before its network is up, as after a power cut.
const LATE_NETWORK_SCRIPT: &str = r#"
mkdir -p /etc/ringrift
cat >/etc/ringrift/distributed_hosts.yaml <<END
voters: [one]
hosts: {one: {address: 10.88.0.1}}
END
install_release
trap 'echo "failed: $BASH_COMMAND"; systemctl status --no-pager ringrift-p2p; journalctl --no-pager -u ringrift-p2p' ERR
set -E
wait_until() { for _ in $(seq 600); do if eval "$1"; then return 0; fi; sleep 0.1; done; return 1; }

# The start fails with a reason, and the service keeps retrying.
! systemctl start ringrift-p2p || exit 1
journalctl --no-pager -u ringrift-p2p | grep "cannot determine this node's name"
[ "$(systemctl show -P ActiveState ringrift-p2p)" = activating ]
ip addr add 10.88.0.1/32 dev lo
wait_until 'curl -sf http://10.88.0.1:8770/leader >/dev/null'
"#;

/// The virtual IP service, across stops, crashes and upgrades.
const VIRTUAL_IP_SCRIPT: &str = r#"
ip link add eth9 type veth peer name eth8
ip link set eth8 up
ip link set eth9 up
ip addr add 10.88.0.1/24 dev eth9
mkdir -p /etc/ringrift
cat >/etc/ringrift/distributed_hosts.yaml <<END
voters: [one]
hosts: {one: {address: 10.88.0.1}}
address: 10.88.0.100
END
install_release
unit=ringrift-address@10.88.0.100
trap 'echo "failed: $BASH_COMMAND"; systemctl status --no-pager "ringrift*"; journalctl --no-pager -u "ringrift*"' ERR
set -E
has_no_problems() { [ "$(curl -s localhost:8770/status | jq -c .problems)" = '[]' ]; }
has_vip() { ip -4 addr show dev eth9 | grep -q 10.88.0.100; }
wait_until() { for _ in $(seq 300); do if eval "$1"; then return 0; fi; sleep 0.1; done; return 1; }

systemctl enable --now $unit ringrift-p2p
wait_until has_vip
grep -E '^CapEff:\s0+3000$' /proc/$(systemctl show -P MainPID $unit)/status
wait_until has_no_problems
echo 'held'

systemctl stop ringrift-p2p
! has_vip || exit 1
systemctl start ringrift-p2p
wait_until has_vip
systemctl kill -s KILL $unit
wait_until '[ "$(systemctl show -P NRestarts $unit)" = 1 ]'
wait_until has_vip
echo 'held again'

install_release
wait_until has_vip
systemctl is-active $unit ringrift-p2p

mkdir /etc/systemd/system/ringrift-p2p.service.d
cat >/etc/systemd/system/ringrift-p2p.service.d/root.conf <<'END'
ROOT
END
systemctl daemon-reload
systemctl restart ringrift-p2p
wait_until has_vip
[ "$(stat -c %U /proc/$(curl -s localhost:8770/status | jq .pid))" = root ]
wait_until has_no_problems
echo 'held for a node that runs as root'
"#;

/// A control group. It is removed on drop, along with the groups that systemd has created in it.
struct Cgroup(PathBuf);

impl Cgroup {
    fn new() -> Self {
        let roots = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new);
        let root = roots.into_iter().find(|root| root.join("cgroup.procs").exists());
        let root = root.expect("cgroup v2 should be mounted");
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = root.join(format!("ringrift-test-{}-{count}", std::process::id()));
        std::fs::create_dir(&path).expect("failed to create cgroup");
        Self(path)
    }

    /// Removes the groups that systemd has created, and lets processes join this one again.
    fn remove_children(&self) {
        let mut find = Command::new("find");
        find.arg(&self.0).args(["-mindepth", "1", "-depth", "-type", "d", "-delete"]);
        let _ = find.output();
        let controllers = std::fs::read_to_string(self.0.join("cgroup.subtree_control")).unwrap();
        for controller in controllers.split_whitespace() {
            std::fs::write(self.0.join("cgroup.subtree_control"), format!("-{controller}"))
                .unwrap();
        }
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Its processes have been killed, but may take a moment to exit.
        let removed = poll_until(SCRIPT_TIMEOUT, || {
            let mut find = Command::new("find");
            let _ = find
                .arg(&self.0)
                .args(["-depth", "-type", "d", "-exec", "rmdir", "{}", ";"])
                .output();
            (!self.0.exists()).then_some(())
        });
        assert!(
            removed.is_some() || std::thread::panicking(),
            "failed to remove {}",
            self.0.display()
        );
    }
}

/// A private systemd that runs a script and shares a directory with the test. It is killed on drop.
pub struct System {
    directory: TempDir,
    command: Command,
    process: Child,
    // Declared last, so that it is dropped after the process.
    cgroup: Cgroup,
}

impl System {
    /// Boots a system. `network_prefix` is a command prefix such as `nsenter --net=FILE`; if it is
    /// empty, the system gets a new network namespace.
    pub fn boot(network_prefix: &[&str], script: &str) -> Self {
        let dist_dir = repo_path("target/dist");
        assert!(dist_dir.exists(), "{} does not exist: run dist/build", dist_dir.display());
        Self::boot_with(&dist_dir, network_prefix, script)
    }

    /// Like [`System::boot`], but mounts the files of `dist_dir` on `/tmp/dist` instead of the
    /// output of `dist/build`.
    pub fn boot_with(dist_dir: &Path, network_prefix: &[&str], script: &str) -> Self {
        Self::boot_from(None, dist_dir, network_prefix, script)
    }

    /// Like [`System::boot_with`]. With a `disk`, which is an empty directory, the system keeps its
    /// files when it is powered off.
    pub fn boot_from(
        disk: Option<&Path>,
        dist_dir: &Path,
        network_prefix: &[&str],
        script: &str,
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let script_path = directory.path().join("script");
        std::fs::write(&script_path, format!("{PREAMBLE}{script}")).unwrap();
        let cgroup = Cgroup::new();
        // Join the control group before `unshare` makes it the root of the cgroup namespace.
        let join_cgroup = "echo $$ > \"$0\"/cgroup.procs; exec \"$@\"";
        let mut command = Command::new("bash");
        command.args(["-c", join_cgroup]).arg(&cgroup.0).args(network_prefix);
        command.args(["unshare", "-m", "-p", "-u", "-i", "-C", "--fork", "--kill-child"]);
        if network_prefix.is_empty() {
            command.arg("-n");
        }
        command.arg(repo_path("tests/installed/booted.sh")).arg(dist_dir);
        command.arg(script_path).arg(directory.path());
        command.env("DISK", disk.unwrap_or(Path::new("")));
        let log = std::fs::File::create(directory.path().join("log")).unwrap();
        command.stdin(Stdio::null()).stderr(log.try_clone().unwrap()).stdout(log);
        let process = command.spawn().expect("failed to run bash");
        Self { directory, command, process, cgroup }
    }

    /// Waits until the system has powered itself off.
    #[track_caller]
    pub fn wait_powered_off(&mut self) {
        let exited = poll_until(SCRIPT_TIMEOUT, || self.process.try_wait().unwrap());
        assert!(exited.is_some(), "the system is still running: {}", self.read("log"));
    }

    /// Boots a system that has powered itself off, and runs its script again.
    pub fn power_on(&mut self) {
        self.cgroup.remove_children();
        self.process = self.command.spawn().expect("failed to run bash");
    }

    /// Returns the PID of systemd, which is the only child of `unshare`.
    pub fn init_pid(&self) -> u32 {
        let parent = self.process.id().to_string();
        run_checked(Command::new("pgrep").args(["--parent", &parent])).trim().parse().unwrap()
    }

    /// Reads a file in the shared directory (`/mnt/shared` in the script). Returns an empty string
    /// if it is missing.
    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.directory.path().join(name)).unwrap_or_default()
    }

    /// Returns whether a file exists in the shared directory.
    pub fn has(&self, name: &str) -> bool {
        self.directory.path().join(name).exists()
    }

    /// Copies a binary into the shared directory.
    pub fn copy_in(&self, name: &str, program: &str) {
        std::fs::copy(program, self.directory.path().join(name)).unwrap();
    }

    /// Writes a file in the shared directory.
    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.directory.path().join(name), text).unwrap();
    }

    /// Waits for the script to succeed, and returns its output.
    #[track_caller]
    pub fn wait(&mut self) -> String {
        let finished = poll_until(SCRIPT_TIMEOUT, || {
            let has_exited = self.process.try_wait().unwrap().is_some();
            (has_exited || !self.read("rc").is_empty()).then_some(())
        });
        let (out, log) = (self.read("out"), self.read("log"));
        assert!(finished.is_some() && self.read("rc") == "0\n", "{out}\n{log}");
        out
    }
}

impl Drop for System {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

#[test(part = "systemd")]
fn service_lifecycle_under_systemd() {
    eprintln!("{}", System::boot(&[], LIFECYCLE_SCRIPT).wait());
}

#[test(part = "systemd")]
fn service_retries_until_network_is_up() {
    eprintln!("{}", System::boot(&[], LATE_NETWORK_SCRIPT).wait());
}

#[test(part = "systemd")]
fn virtual_ip_service_holds_address() {
    let script = VIRTUAL_IP_SCRIPT
        .replace("ROOT", super::read_repo_file("examples/run-as-root.conf").trim_end());
    eprintln!("{}", System::boot(&[], &script).wait());
}
