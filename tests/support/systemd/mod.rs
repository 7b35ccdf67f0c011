//! Boots a private systemd that cannot write to the host.

pub mod coordinator;
pub mod machine;
pub mod workstation;

use core::time::Duration;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use tempfile::TempDir;

use crate::documents::file;
use crate::poll_until;
use crate::process::run_checked;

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
        let dist_dir = file("target/dist");
        assert!(dist_dir.exists(), "{} does not exist: run dist/build", dist_dir.display());
        Self::boot_with(&dist_dir, network_prefix, script)
    }

    /// Like [`System::boot`], but mounts the files of `dist_dir` on `/tmp/dist` instead of the
    /// output of `dist/build`.
    fn boot_with(dist_dir: &Path, network_prefix: &[&str], script: &str) -> Self {
        Self::boot_from(None, dist_dir, network_prefix, script)
    }

    /// Like [`System::boot_with`]. With a `disk`, which is an empty directory, the system keeps its
    /// files when it is powered off.
    fn boot_from(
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
        command.arg(file("tests/support/systemd/boot.sh")).arg(dist_dir);
        command.arg(script_path).arg(directory.path());
        command.env("DISK", disk.unwrap_or(Path::new("")));
        let log = std::fs::File::create(directory.path().join("log")).unwrap();
        command.stdin(Stdio::null()).stderr(log.try_clone().unwrap()).stdout(log);
        let process = command.spawn().expect("failed to run bash");
        Self { directory, command, process, cgroup }
    }

    /// Waits until the system has powered itself off.
    #[track_caller]
    fn wait_powered_off(&mut self) {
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
