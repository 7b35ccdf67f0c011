//! The installed package under a real systemd: started, reloaded, killed by its name, hung, and
//! stopped.
//!
//! [`System`] is a systemd of its own for other tests, too.

use core::time::Duration;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use tempfile::TempDir;

use super::file;
use crate::support::within;

/// How long all of it may take; the watchdog alone takes 20 seconds.
pub const PATIENCE: Duration = Duration::from_secs(150);

/// Installs the package where `dist/build` could make one, else the files. Before each script.
const INSTALL: &str = r#"
install_it() {
    if [ -e /tmp/package.deb ]; then dpkg -i --force-depends /tmp/package.deb; else sh /tmp/dist/install.sh /tmp/dist; fi
}
"#;

/// What an operator does, and what must come of it.
const SCRIPT: &str = r#"
ip addr add 10.88.0.1/32 dev lo
mkdir -p /etc/ringrift
cat >/etc/ringrift/distributed_hosts.yaml <<END
voters: [one]
election: {heartbeat_interval: 1, lease: 4}
hosts: {one: {address: 10.88.0.1}}
END
install_it
is() { [ "$(systemctl show -P "$1" ringrift-p2p)" = "$2" ]; }
until_is() { for _ in $(seq 600); do is "$1" "$2" && return; sleep 0.1; done; systemctl status ringrift-p2p; return 1; }
leads() { for _ in $(seq 300); do curl -sf http://10.88.0.1:8770/leader >/dev/null && return; sleep 0.1; done; return 1; }
node() { curl -s http://10.88.0.1:8770/status | jq .pid; }
trap 'echo "failed: $BASH_COMMAND"; systemctl status --no-pager ringrift-p2p; journalctl --no-pager -u ringrift-p2p' ERR
set -E

is UnitFileState disabled
systemctl start ringrift-p2p
is ActiveState active
leads
until_is StatusText 'leads in term '"$(curl -s http://10.88.0.1:8770/status | jq .term)"'; 1 of 1 voters reachable'
grep -E '^CapEff:\s0+$' /proc/$(node)/status
grep -E '^NoNewPrivs:\s1$' /proc/$(node)/status
grep -E '^Seccomp:\s2$' /proc/$(node)/status
[ "$(stat -c %U /proc/$(node))" = ringrift-p2p ]
ls /run/ringrift-p2p/*.promise /var/lib/ringrift-p2p/one/votes
systemctl reload ringrift-p2p
echo 'started'

pkill -f p2p_orchestrator
until_is NRestarts 1
until_is ActiveState active
leads
echo 'pkill: started again'

kill -STOP $(node)
until_is NRestarts 2
until_is ActiveState active
leads
journalctl --no-pager -u ringrift-p2p | grep 'the watchdog of the service manager has expired'
echo 'hung: replaced'

kill -KILL $(node)
until_is NRestarts 3
leads
echo 'killed: started again'

mkdir /etc/ringrift/locks
printf '#!/bin/sh\nexec sleep 12345\n' >/etc/ringrift/locks/beat
chmod +x /etc/ringrift/locks/beat
systemctl enable --now ringrift-lock@beat
until_so() { for _ in $(seq 300); do if eval "$1"; then return 0; fi; sleep 0.1; done; return 1; }
until_so "pgrep -f '^sleep 12345'"
ringrift-p2p locks | grep beat
echo 'a lock: its program runs as a service'
work=$(pgrep -f '^sleep 12345')
# Neither can do anything about it any more.
kill -STOP $(pgrep -x leader-work)
kill -KILL $(systemctl show -P MainPID ringrift-lock@beat)
until_so "! kill -0 $work"
until_so "pgrep -f '^sleep 12345'"
echo 'a lock: nothing is left of a program whose parents were killed'

systemctl stop ringrift-p2p
is ActiveState inactive
is Result success
until_so "! pgrep -f '^sleep 12345'"
ls /run/ringrift-p2p/*.promise
echo 'cluster: "' >> /etc/ringrift/distributed_hosts.yaml
! systemctl start ringrift-p2p
is ExecMainStatus 64
is ActiveState failed
echo 'a wrong file: not tried again'
"#;

/// A machine that starts sooner than its network, as after a power cut.
const EARLY: &str = r#"
mkdir -p /etc/ringrift
cat >/etc/ringrift/distributed_hosts.yaml <<END
voters: [one]
hosts: {one: {address: 10.88.0.1}}
END
install_it
trap 'echo "failed: $BASH_COMMAND"; systemctl status --no-pager ringrift-p2p; journalctl --no-pager -u ringrift-p2p' ERR
set -E
until_so() { for _ in $(seq 600); do if eval "$1"; then return 0; fi; sleep 0.1; done; return 1; }

# Who types this learns why, and the service goes on trying.
! systemctl start ringrift-p2p
journalctl --no-pager -u ringrift-p2p | grep 'cannot tell which node this is'
[ "$(systemctl show -P ActiveState ringrift-p2p)" = activating ]
ip addr add 10.88.0.1/32 dev lo
until_so 'curl -sf http://10.88.0.1:8770/leader >/dev/null'
"#;

/// The service that holds the leader's address, and what becomes of the address when things stop.
const ADDRESS: &str = r#"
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
install_it
unit=ringrift-address@10.88.0.100
trap 'echo "failed: $BASH_COMMAND"; systemctl status --no-pager "ringrift*"; journalctl --no-pager -u "ringrift*"' ERR
set -E
here() { ip -4 addr show dev eth9 | grep -q 10.88.0.100; }
until_so() { for _ in $(seq 300); do if eval "$1"; then return 0; fi; sleep 0.1; done; return 1; }

systemctl enable --now $unit ringrift-p2p
until_so here
grep -E '^CapEff:\s0+3000$' /proc/$(systemctl show -P MainPID $unit)/status
[ "$(curl -s localhost:8770/status | jq -c .problems)" = '[]' ]
echo 'held'

systemctl stop ringrift-p2p
! here
systemctl start ringrift-p2p
until_so here
systemctl kill -s KILL $unit
until_so '[ "$(systemctl show -P NRestarts $unit)" = 1 ]'
until_so here
echo 'held again'

install_it
until_so here
systemctl is-active $unit ringrift-p2p

mkdir /etc/systemd/system/ringrift-p2p.service.d
cat >/etc/systemd/system/ringrift-p2p.service.d/root.conf <<'END'
ROOT
END
systemctl daemon-reload
systemctl restart ringrift-p2p
until_so here
[ "$(stat -c %U /proc/$(curl -s localhost:8770/status | jq .pid))" = root ]
[ "$(curl -s localhost:8770/status | jq -c .problems)" = '[]' ]
echo 'held for a node of root'
"#;

/// A control group with all that systemd makes in it; dropped, it is removed.
struct Cgroup(PathBuf);

impl Cgroup {
    fn new() -> Self {
        let roots = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new);
        let root = roots.into_iter().find(|root| root.join("cgroup.procs").exists());
        let root = root.expect("control groups of version 2");
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let this = root.join(format!("ringrift-test-{}-{count}", std::process::id()));
        std::fs::create_dir(&this).expect("root may make a group");
        Self(this)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Its processes have been killed, and are gone in a moment.
        let removed = within(PATIENCE, || {
            let mut find = Command::new("find");
            let _gone = find
                .arg(&self.0)
                .args(["-depth", "-type", "d", "-exec", "rmdir", "{}", ";"])
                .output();
            (!self.0.exists()).then_some(())
        });
        assert!(removed.is_some() || std::thread::panicking(), "{} is left", self.0.display());
    }
}

/// A systemd that runs a script, with a directory that it shares with the test; dropped, it is
/// gone.
pub struct System {
    directory: TempDir,
    process: Child,
    // After the process.
    _cgroup: Cgroup,
}

impl System {
    /// Boots one in the network namespace of `network`, such as `nsenter --net=FILE`, or of its own
    /// where that is empty.
    pub fn boot(network: &[&str], script: &str) -> Self {
        let built = file("target/dist");
        assert!(built.exists(), "{} does not exist: run dist/build", built.display());
        Self::boot_with(&built, network, script)
    }

    /// Boots one with the files of `built` in `/tmp/dist`, instead of those of `dist/build`.
    pub fn boot_with(built: &Path, network: &[&str], script: &str) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let file_of_script = directory.path().join("script");
        std::fs::write(&file_of_script, format!("{INSTALL}{script}")).expect("a file");
        let cgroup = Cgroup::new();
        // It enters the group before it counts as the root of all groups.
        let line = "echo $$ > \"$0\"/cgroup.procs; exec \"$@\"";
        let mut command = Command::new("bash");
        command.args(["-c", line]).arg(&cgroup.0).args(network);
        command.args(["unshare", "-m", "-p", "-u", "-i", "-C", "--fork", "--kill-child"]);
        if network.is_empty() {
            command.arg("-n");
        }
        command.arg(file("tests/installed/booted.sh")).arg(built);
        command.arg(file_of_script).arg(directory.path());
        let log = std::fs::File::create(directory.path().join("log")).expect("a file");
        command.stdin(Stdio::null()).stderr(log.try_clone().expect("a file")).stdout(log);
        let process = command.spawn().expect("bash starts");
        Self { directory, process, _cgroup: cgroup }
    }

    /// The text of a file in the shared directory, `/mnt/told` of the script; empty where there is
    /// none.
    pub fn told(&self, name: &str) -> String {
        std::fs::read_to_string(self.directory.path().join(name)).unwrap_or_default()
    }

    /// Whether there is such a file.
    pub fn has(&self, name: &str) -> bool {
        self.directory.path().join(name).exists()
    }

    /// Copies a program there.
    pub fn give(&self, name: &str, program: &str) {
        std::fs::copy(program, self.directory.path().join(name)).expect("a file");
    }

    /// Puts a file there.
    pub fn tell(&self, name: &str, text: &str) {
        std::fs::write(self.directory.path().join(name), text).expect("a file");
    }

    /// The output of the script, once it has succeeded.
    #[track_caller]
    pub fn wait(&mut self) -> String {
        let ended = within(PATIENCE, || {
            let gone = self.process.try_wait().expect("a child").is_some();
            (gone || !self.told("rc").is_empty()).then_some(())
        });
        let (out, log) = (self.told("out"), self.told("log"));
        assert!(ended.is_some() && self.told("rc") == "0\n", "{out}\n{log}");
        out
    }
}

impl Drop for System {
    fn drop(&mut self) {
        let _gone = self.process.kill().and_then(|()| self.process.wait());
    }
}

#[test]
#[ignore = "only with the files of dist/build, and root: dist/build && cargo test --test processes -- --ignored booted"]
fn the_service_starts_restarts_and_stops_under_systemd() {
    eprintln!("{}", System::boot(&[], SCRIPT).wait());
}

#[test]
#[ignore = "only with the files of dist/build, and root: dist/build && cargo test --test processes -- --ignored booted"]
fn a_service_that_starts_before_the_network_leads_when_that_is_there() {
    eprintln!("{}", System::boot(&[], EARLY).wait());
}

#[test]
#[ignore = "only with the files of dist/build, and root: dist/build && cargo test --test processes -- --ignored booted"]
fn the_address_of_the_leader_has_a_service_of_its_own() {
    let script = ADDRESS.replace("ROOT", super::text("examples/run-as-root.conf").trim_end());
    eprintln!("{}", System::boot(&[], &script).wait());
}
