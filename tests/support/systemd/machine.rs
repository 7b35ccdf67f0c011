//! Machines that run systemd, are installed with `setup` and require an admin token.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};
use tempfile::TempDir;

use crate::bridge::{Bridge, bridged_hosts};
use crate::harness::{needs, needs_root};
use crate::net::Net;
use crate::process::run_checked;
use crate::systemd::workstation::CREATE_ADMIN;
use crate::systemd::{SCRIPT_TIMEOUT, System};
use crate::target::Target;
use crate::{WAIT_TIMEOUT as TIMEOUT, poll_until};

/// The scripts run as root already, so `sudo` only has to run its arguments.
const FAKE_SUDO: &str = r#"sudo() { "$@"; }"#;

/// Runs the real `sudo` from an unprivileged account, which `build-debian-13` creates.
const REAL_SUDO: &str =
    r#"sudo() { setpriv --reuid debian --regid debian --init-groups /usr/bin/sudo "$@"; }"#;

/// Fails unless the scripts really get sudo-rs and uutils.
const CHECK_DEBIAN_13: &str = r#"
sudo --version 2>&1 | grep sudo-rs
realpath "$(sudo which install)" | grep coreutils
[ "$(sudo printenv SUDO_USER)" = debian ]
"#;

/// Runs the scripts that the test sends, in order.
const SCRIPT_RUNNER: &str = r#"
export -f sudo
export HOME=/root
cd /mnt/shared
mkfifo /run/never
for ((n = 1; ; n++)); do
    [ ! -e $n.out ] || continue # It ran before a reboot.
    until [ -e $n.ready ]; do read -t 0.02 <>/run/never || true; done # Sleeps without forking.
    status=0
    bash -e $n.sh >$n.out 2>&1 || status=$?
    echo $status >$n.status
done
"#;

/// Runs the file `pasted` as the user `admin`. Like a terminal, the shell goes on after an error, but
/// its exit status reports that there was one.
const PASTE: &str = r#"
install -m 644 pasted /tmp/pasted
cd ~admin
exec setpriv --reuid admin --regid users --init-groups --reset-env \
    bash -c 'failed=0; trap failed=1 ERR; . /tmp/pasted; exit $failed'
"#;

/// Creates the user `myapp` and sets an admin token that only root can read.
pub const PREPARE: &str = "
useradd myapp
(umask 077; echo RINGRIFT_CLUSTER_AUTH_TOKEN=3f9c1b7e5a2d48c6b0e7f1a9 >/etc/default/ringrift-p2p)
";

/// Builds the image `localhost/web` from the machine's own files, with the user `$IMAGE_USER` or
/// else root. A sandbox may lack the `pids` controller and the right to raise limits.
pub const BUILD_IMAGE: &str = r#"
mkdir -p /var/lib/containers
mount -t tmpfs tmpfs /var/lib/containers
cat >/etc/containers/containers.conf <<END
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
pids_limit = 0
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
END
programs="/bin/sh /bin/sleep /bin/date"
libraries=$(ldd $programs /usr/local/bin/ringrift-p2p | grep -o '/[^ ]*\.so[^ ]*' | sort -u)
tar -ch $programs $libraries /usr/local/bin/myapp |
    podman import -q -c "USER ${IMAGE_USER:-0}" -c 'CMD ["/usr/local/bin/myapp"]' - localhost/web
"#;

/// Returns the token of the join command that `setup` or `invite` has printed.
#[track_caller]
pub fn join_token(output: &str) -> &str {
    let before = output.split_once(" | sudo ./ringrift-p2p setup --join -").expect(output).0;
    before.rsplit_once("echo ").expect(output).1.trim_matches('\'')
}

/// One booted machine, with an unprivileged user `myapp`.
pub struct Machine {
    pub name: &'static str,
    system: System,
    script_count: Cell<u32>,
    disk: Option<TempDir>,
}

/// A cluster of the voter `a` and the standby `b`.
pub struct Pair {
    pub machines: [Machine; 2],
    _network: (Bridge, Vec<Net>),
    _binary: TempDir,
}

impl Pair {
    pub fn boot() -> Self {
        needs_root();
        needs(&["curl", "jq", "nsenter", "pkill", "setpriv", "sudo", "systemd-analyze", "unshare"]);
        let binary = tempfile::tempdir().unwrap();
        fs::copy(Target::current().binary, binary.path().join("ringrift-p2p")).unwrap();
        let network = bridged_hosts(2);
        let machines = [("a", &network.1[0]), ("b", &network.1[1])]
            .map(|(name, net)| Machine::boot(name, net, binary.path()));
        for machine in &machines {
            machine.run(PREPARE);
            machine.run(CREATE_ADMIN);
        }
        let [a, b] = &machines;
        let setup_output = a.run("/tmp/dist/ringrift-p2p setup --new-cluster");
        b.run(&format!("/tmp/dist/ringrift-p2p setup --join {}", join_token(&setup_output)));
        for machine in &machines {
            machine.wait_until("ringrift-p2p lock -n ready -- true");
            let request_without_token =
                "curl -s -o /dev/null -w %{http_code} -X POST localhost:8770/locks/x";
            assert_eq!(machine.run(request_without_token), "401");
        }
        Self { machines, _network: network, _binary: binary }
    }
}

impl Machine {
    /// Boots a machine called `name`, with the files of `binaries` in `/tmp/dist`.
    pub fn boot(name: &'static str, net: &Net, binaries: &Path) -> Self {
        Self::boot_from(None, name, net, binaries)
    }

    /// Like [`Machine::boot`], for a machine that can be rebooted.
    pub fn boot_with_disk(name: &'static str, net: &Net, binaries: &Path) -> Self {
        Self::boot_from(Some(tempfile::tempdir().unwrap()), name, net, binaries)
    }

    fn boot_from(disk: Option<TempDir>, name: &'static str, net: &Net, binaries: &Path) -> Self {
        let network_prefix = ["nsenter", &format!("--net={}", net.path())];
        let is_debian_13 = env::var_os("RINGRIFT_DEBIAN_13").is_some();
        let sudo = if is_debian_13 { REAL_SUDO } else { FAKE_SUDO };
        let system = System::boot_from(
            disk.as_ref().map(TempDir::path),
            binaries,
            &network_prefix,
            &format!("{sudo}{SCRIPT_RUNNER}"),
        );
        let machine = Self { name, system, script_count: Cell::new(0), disk };
        machine.run(&format!("hostname {name}; hostname >/etc/hostname"));
        if is_debian_13 {
            machine.run(CHECK_DEBIAN_13);
        }
        machine
    }

    /// Shuts the machine down in an orderly way.
    pub fn power_off(&mut self) {
        self.begin_power_off();
        self.wait_powered_off();
    }

    /// Starts an orderly shutdown, without waiting for it.
    pub fn begin_power_off(&self) {
        // As with `systemctl poweroff`, a unit that is started meanwhile cannot cancel the shutdown.
        self.submit("systemctl start --no-block --job-mode=replace-irreversibly poweroff.target");
    }

    pub fn wait_powered_off(&mut self) {
        self.system.wait_powered_off();
    }

    pub fn power_on(&mut self) {
        self.system.power_on();
    }

    /// Shuts the machine down, and waits until it has started its units again.
    pub fn reboot(&mut self) {
        self.power_off();
        self.power_on();
        self.wait_until("systemctl is-active multi-user.target");
    }

    /// Powers the machine off, and takes a snapshot of its disk.
    pub fn save_snapshot(&mut self) {
        self.power_off();
        self.copy_layer("upper", "snapshot");
    }

    /// Boots a machine that is powered off from its snapshot.
    pub fn boot_snapshot(&mut self) {
        self.copy_layer("snapshot", "upper");
        self.power_on();
        self.wait_until("systemctl is-active multi-user.target");
    }

    fn copy_layer(&self, from: &str, to: &str) {
        let disk = self.disk.as_ref().expect("the machine should have a disk").path();
        let _may_be_missing = fs::remove_dir_all(disk.join(to));
        run_checked(Command::new("cp").args(["-aT", from, to]).current_dir(disk));
    }

    /// Returns the PID of the machine's systemd, as the test sees it.
    pub fn init_pid(&self) -> u32 {
        self.system.init_pid()
    }

    /// Queues a script, and returns its number.
    fn submit(&self, script: &str) -> u32 {
        let number = self.script_count.get() + 1;
        self.script_count.set(number);
        self.system.write(&format!("{number}.sh"), script);
        self.system.write(&format!("{number}.ready"), "");
        number
    }

    /// Runs a script as root, and returns whether it succeeded and its output.
    pub fn try_run(&self, script: &str) -> (bool, String) {
        let number = self.submit(script);
        let status =
            || Some(self.read(&format!("{number}.status"))).filter(|status| !status.is_empty());
        let status = poll_until(SCRIPT_TIMEOUT, status);
        let output = self.read(&format!("{number}.out"));
        assert!(
            status.is_some(),
            "{}: timed out: {script}\n{output}{}",
            self.name,
            self.read("log")
        );
        (status.as_deref() == Some("0\n"), output)
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let (succeeded, output) = self.try_run(script);
        assert!(succeeded, "{}: {script}\n{output}\n{}", self.name, self.journal());
        output.trim_end().to_owned()
    }

    /// Runs a script that must fail with `expected` in its output.
    #[track_caller]
    pub fn assert_fails(&self, script: &str, expected: &str) {
        let (succeeded, output) = self.try_run(script);
        assert!(!succeeded && output.contains(expected), "{}: {script}\n{output}", self.name);
    }

    /// Runs commands as if the account of [`CREATE_ADMIN`] had pasted them into a terminal. Returns
    /// whether all succeeded, and their output.
    pub fn try_paste(&self, commands: &str) -> (bool, String) {
        self.system.write("pasted", commands);
        self.try_run(PASTE)
    }

    /// Pastes commands that must succeed, and returns their output.
    #[track_caller]
    pub fn paste(&self, commands: &str) -> String {
        let (succeeded, output) = self.try_paste(commands);
        assert!(succeeded, "{}: {commands}\n{output}\n{}", self.name, self.journal());
        output.trim_end().to_owned()
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub fn wait_until(&self, script: &str) {
        if poll_until(TIMEOUT, || self.try_run(script).0.then_some(())).is_none() {
            self.run(script);
        }
    }

    /// Installs a shell script as `/usr/local/bin/NAME`.
    pub fn install(&self, name: &str, script: &str) {
        self.system.write(name, &format!("#!/bin/sh\n{script}"));
        self.run(&format!("install -m 755 {name} /usr/local/bin"));
    }

    /// Returns the test's path to a file in the directory in which scripts start.
    pub fn shared_path(&self, name: &str) -> PathBuf {
        self.system.directory.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        self.system.read(name)
    }

    fn journal(&self) -> String {
        self.try_run("journalctl --no-pager -n 25 -o cat").1
    }
}
