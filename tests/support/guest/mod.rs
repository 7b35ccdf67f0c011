//! An emulated ARM64 machine called `arm`, with its own kernel and systemd.
//!
//! The adjacent script `build` makes its disk. The emulator stalls for seconds on a busy host, so
//! use a long lease, and assert no durations.

use core::time::Duration;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

use crate::bridge::Bridge;
use crate::documents::file;
use crate::harness::{needs, needs_root, skip_for_lack_of};
use crate::process::{Process, run_checked};
use crate::{WAIT_TIMEOUT, poll_until};

/// The timeout for a script, including any boot that it waits for.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(300);

/// A running guest, which is powered off on drop.
pub struct Guest<'a> {
    qemu: Process,
    agent: UnixStream,
    bridge: &'a Bridge,
    address: Ipv4Addr,
    directory: TempDir,
}

impl<'a> Guest<'a> {
    /// Starts a guest from a new copy of the disk, without waiting for it to boot.
    pub fn boot(bridge: &'a Bridge, address: Ipv4Addr) -> Self {
        needs_root();
        needs(&["qemu-system-aarch64"]);
        let disk = file("target/guest/disk");
        if !disk.exists() {
            skip_for_lack_of("the guest's disk: tests/support/guest/build");
        }

        let directory = tempfile::tempdir().unwrap();
        run_checked(Command::new("cp").arg("--sparse=always").arg(disk).arg(directory.path()));
        bridge.net().ip("tuntap add guest mode tap");
        bridge.net().ip("link set guest master bridge up");

        let (qemu, agent) = start_qemu(bridge, address, directory.path());
        Self { qemu, agent, bridge, address, directory }
    }

    /// Resets the machine, which loses everything that its kernel has not written to the disk.
    pub fn reset(&mut self) {
        self.qemu.kill();
        (self.qemu, self.agent) = start_qemu(self.bridge, self.address, self.directory.path());
    }

    /// Runs a script that must succeed, as root, and returns its output.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let (succeeded, output) = self.try_run(script);
        assert!(succeeded, "arm: {script}\n{output}\n{}", self.journal());
        output
    }

    /// Returns the end of the system log.
    fn journal(&self) -> String {
        self.try_run("journalctl --no-pager -n 40 -o cat").1
    }

    #[track_caller]
    fn try_run(&self, script: &str) -> (bool, String) {
        write!(&self.agent, "{script}\0").expect("send the script");

        let mut response = Vec::new();
        let result = BufReader::new(&self.agent).read_until(0, &mut response);
        assert!(
            response.pop() == Some(0),
            "arm: no response ({result:?}) to {script}\n{}\n{}",
            self.qemu.log(),
            self.qemu.out()
        );

        let response = String::from_utf8_lossy(&response);
        let (status, output) = response.split_once(' ').expect("a response starts with a status");
        (status == "0", output.to_owned())
    }
}

/// Starts the emulator, and connects to the serial port of `agent.sh`. The guest's console is the
/// standard output.
fn start_qemu(bridge: &Bridge, address: Ipv4Addr, directory: &Path) -> (Process, UnixStream) {
    let parameters = format!(
        "console=ttyAMA0 quiet panic=-1 mitigations=off cryptomgr.notests \
         systemd.unit=multi-user.target address={address}"
    );
    let mut command = bridge.net().command("qemu-system-aarch64");
    command.current_dir(directory);
    command.args(["-machine", "virt", "-cpu", "neoverse-n1", "-accel", "tcg", "-m", "512"]);
    command.args(["-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio"]);
    command.arg("-kernel").arg(file("target/guest/kernel"));
    command.arg("-initrd").arg(file("target/guest/initrd"));
    command.args(["-append", &parameters]);
    command.args(["-drive", "if=virtio,format=raw,file=disk"]);
    command.args(["-netdev", "tap,id=net,ifname=guest,script=no,downscript=no"]);
    command.args(["-device", "virtio-net-pci,netdev=net,romfile="]);
    command.args(["-chardev", "socket,id=agent,path=agent,server=on"]);
    command.args(["-device", "virtio-serial-pci", "-device", "virtserialport,chardev=agent"]);
    let qemu = Process::start(command, directory, "qemu");

    let agent = poll_until(WAIT_TIMEOUT, || UnixStream::connect(directory.join("agent")).ok());
    let Some(agent) = agent else { panic!("QEMU did not start: {}", qemu.log()) };
    agent.set_read_timeout(Some(SCRIPT_TIMEOUT)).expect("set the timeout");
    (qemu, agent)
}
