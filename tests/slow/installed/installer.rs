//! `dist/install.sh`: installation from a directory and over HTTP, and its refusals.
//!
//! The script runs as root on a disposable overlay of this machine: see `overlay.sh`.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

use super::{architecture, read_repo_file, repo_path, run_checked};
use support::harness::{needs, needs_root};
use support::net::Net;
use support::process::Process;
use support::wait_for;

/// The URL of the file server.
const URL: &str = "http://127.0.0.1:8000";

/// The command for installing from a URL.
const PIPED_INSTALL: &str =
    "curl -fsS http://127.0.0.1:8000/install.sh | sh -s -- http://127.0.0.1:8000";

/// Like `python3 -m http.server`, but truncates large files.
const TRUNCATING_SERVER: &str = "
import http.server
class Handler(http.server.SimpleHTTPRequestHandler):
    def copyfile(self, source, out): out.write(source.read(100_000))
http.server.HTTPServer(('127.0.0.1', 8000), Handler).serve_forever()";

/// The Python arguments for an ordinary file server.
const SERVER_ARGS: [&str; 5] = ["-m", "http.server", "--bind", "127.0.0.1", "8000"];

/// A disposable machine, with an HTTP server for the files in its `/mnt/files`.
pub struct Machine {
    pub net: Net,
    /// The directory that the machine sees as `/mnt`.
    pub dir: TempDir,
    _server: Process,
}

impl Machine {
    /// Serves files like those of `dist/build`, made from the binary under test.
    fn new(server_args: &[&str]) -> Self {
        needs(&["dpkg-deb", "setpriv", "strip"]);
        Self::with_files(server_args, |files| {
            let [program, address_program] = ["ringrift-p2p", "ringrift-address"]
                .map(|name| files.join(format!("{name}-{}", architecture())));
            // The binary is copied and hashed many times, so make it as small as possible.
            let mut strip = Command::new("strip");
            run_checked(strip.arg("-o").arg(&program).arg(env!("CARGO_BIN_EXE_ringrift-p2p")));
            // The tests never run `ringrift-address`, so any binary will do.
            copy(&program, &address_program);
            for unit in fs::read_dir(repo_path("config/systemd")).unwrap() {
                let unit = unit.unwrap();
                let name = unit.file_name().into_string().unwrap();
                copy(&unit.path(), &files.join(&name));
                copy(&unit.path(), &files.join(name.replace("@.service", ".service.template")));
            }
            copy(&repo_path("dist/install.sh"), &files.join("install.sh"));
            build_package(&program, files);
            let sums =
                run_checked(Command::new("sh").args(["-c", "sha256sum *"]).current_dir(files));
            fs::write(files.join("SHA256SUMS"), sums).unwrap();
        })
    }

    /// Serves the files that `dist/build` has built.
    pub fn with_built_files() -> Self {
        Self::with_files(&SERVER_ARGS, |files| {
            for entry in fs::read_dir(repo_path("target/dist")).expect("run dist/build first") {
                let entry = entry.unwrap();
                copy(&entry.path(), &files.join(entry.file_name()));
            }
        })
    }

    fn with_files(server_args: &[&str], populate: impl FnOnce(&Path)) -> Self {
        needs(&["curl", "python3"]);
        needs_root();
        let (net, dir) = (Net::new(&[]), tempfile::tempdir().unwrap());
        // Unprivileged users must be able to read /mnt.
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).expect("chmod failed");
        let files = dir.path().join("files");
        fs::create_dir(&files).unwrap();
        populate(&files);
        let mut command = net.command("python3");
        command.args(server_args).current_dir(&files);
        let server = Process::start(command, dir.path(), "server");
        wait_for("the server", || net.within(|| TcpStream::connect(&URL["http://".len()..]).ok()));
        Self { net, dir, _server: server }
    }

    /// Runs a shell script on a fresh copy of the machine. Returns whether it succeeded, and its
    /// output.
    fn run(&self, script: &str) -> (bool, String) {
        let mut command = self.net.command("unshare");
        command.arg("-m").arg(repo_path("tests/slow/installed/overlay.sh")).arg(self.dir.path());
        command.arg(format!("exec 2>&1; {script}")).stdin(Stdio::null());
        let output = command.output().expect("failed to spawn");
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    }

    /// Runs a script in which every command must succeed, and returns its output.
    #[track_caller]
    pub fn succeeds(&self, script: &str) -> String {
        let (succeeded, output) = self.run(&format!("set -ex; {script}"));
        assert!(succeeded, "{output}");
        output
    }

    /// Asserts that a script fails with `expected` in its output and changes no files.
    #[track_caller]
    fn assert_refused(&self, script: &str, expected: &str) {
        let (succeeded, output) = self.run(script);
        assert!(!succeeded, "{script}: {output}");
        assert!(
            output.contains(expected) && output.ends_with("Nothing was changed.\n"),
            "{script}: {output}"
        );
        assert_eq!(self.changed_files(), "", "{script}: {output}");
    }

    /// Returns the files that the last script changed.
    fn changed_files(&self) -> String {
        fs::read_to_string(self.dir.path().join("changed")).unwrap()
    }

    fn files_dir(&self) -> PathBuf {
        self.dir.path().join("files")
    }
}

fn copy(from: &Path, to: &Path) {
    fs::copy(from, to).unwrap_or_else(|error| panic!("{}: {error}", from.display()));
}

/// Builds a package that contains only the binary. `cargo deb` is too slow to run for each test.
fn build_package(program: &Path, out_dir: &Path) {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("usr/bin")).unwrap();
    fs::create_dir(dir.path().join("DEBIAN")).unwrap();
    copy(program, &dir.path().join("usr/bin/ringrift-p2p"));
    let control = format!(
        "Package: ringrift-p2p\nVersion: {}-1\nArchitecture: {}\nMaintainer: a test\nDescription: a test\n",
        env!("CARGO_PKG_VERSION"),
        architecture()
    );
    fs::write(dir.path().join("DEBIAN/control"), control).unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).expect("chmod failed");
    let mut build = Command::new("dpkg-deb");
    run_checked(
        build.args(["--root-owner-group", "-Znone", "--build"]).arg(dir.path()).arg(out_dir),
    );
}

/// Checks both installation methods: the Debian package and plain files.
fn assert_installs(machine: &Machine) {
    let output = machine.succeeds(&format!(
        "{PIPED_INSTALL}
         dpkg -s ringrift-p2p | grep 'Status: install ok installed'
         ringrift-p2p --version"
    ));
    let success_message =
        format!("ringrift-p2p {} is installed but not started", env!("CARGO_PKG_VERSION"));
    assert!(output.contains(&success_message), "{output}");

    // GitHub may rename the assets that contain `@`, so the script must not need them.
    let output = machine.succeeds(
        "rm /etc/debian_version
         cd $(mktemp -d -p /mnt)
         cp /mnt/files/* .
         rm *@*
         sh install.sh .
         ! dpkg -s ringrift-p2p || exit 1
         getent passwd ringrift-p2p
         [ $(stat -c %a /etc/default/ringrift-p2p) = 600 ]
         [ $(systemctl is-enabled ringrift-p2p) = disabled ]
         cmp /mnt/files/ringrift-lock@.service /etc/systemd/system/ringrift-lock@.service
         cmp /mnt/files/ringrift-address@.service /etc/systemd/system/ringrift-address@.service
         ringrift-p2p --version",
    );
    assert!(output.contains(&success_message), "{output}");
}

#[test]
fn installs_package_on_debian_and_files_elsewhere() {
    assert_installs(&Machine::new(&SERVER_ARGS));
}

#[test]
#[ignore = "requires the output of dist/build, and root: cargo test --test slow installer -- --ignored"]
fn installs_built_artifacts() {
    assert_installs(&Machine::with_built_files());
}

#[test]
fn refusals_change_nothing() {
    let machine = Machine::new(&SERVER_ARGS);
    let install = "sh /mnt/files/install.sh";
    machine.assert_refused(install, "missing source");
    machine.assert_refused(&format!("{install} /nowhere"), "cannot fetch /nowhere/SHA256SUMS");
    machine.assert_refused(&format!("{install} {URL}/nowhere"), "404");
    machine.assert_refused(
        &format!("linux32 {install} {URL}"),
        "Linux on x86_64 or aarch64 is required",
    );
    machine.assert_refused(&format!("setpriv --reuid 1000 {install} {URL}"), "requires root");
    for entry in fs::read_dir(machine.files_dir()).unwrap() {
        let path = entry.unwrap().path();
        if !path.ends_with("SHA256SUMS") && !path.ends_with("install.sh") {
            let mut bytes = fs::read(&path).unwrap();
            bytes[9] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
    machine.assert_refused(&format!("{install} {URL}"), "does not match SHA256SUMS");
}

#[test]
fn interrupted_download_changes_nothing() {
    let machine = Machine::new(&["-c", TRUNCATING_SERVER]);
    machine.assert_refused(PIPED_INSTALL, "cannot fetch");
    // Truncate the script itself after each line, and after each byte of its last line.
    let script = read_repo_file("dist/install.sh");
    let last_line_start = script.trim_end().rfind('\n').unwrap();
    let lengths = script
        .match_indices('\n')
        .map(|(offset, _)| offset)
        .filter(|&offset| offset <= last_line_start);
    let lengths: Vec<_> =
        lengths.chain(last_line_start..script.len() - 2).map(|offset| offset.to_string()).collect();
    let run_prefixes = |lengths: &str| {
        let install = "head -c $end /mnt/files/install.sh | sh -s -- /mnt/files";
        machine.run(&format!("for end in {lengths}; do {install}; echo \"ran $end\"; done")).1
    };
    let output = run_prefixes(&lengths.join(" "));
    let runs: Vec<_> = output.lines().filter_map(|line| line.strip_prefix("ran ")).collect();
    assert_eq!(runs, lengths, "{output}");
    assert_eq!(machine.changed_files(), "", "{output}");
    assert!(!output.contains("is installed"), "{output}");
    // The same pipeline installs once the script is complete.
    let output = run_prefixes(&script.len().to_string());
    assert!(output.contains("is installed"), "{output}");
    assert!(machine.changed_files().contains("/usr/bin/ringrift-p2p\n"), "{output}");
}
