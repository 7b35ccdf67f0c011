//! keepalived with default VRRP settings. Its notify scripts start and stop the writer.

use rustix::process::Pid;
use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::lab::Lab;
use super::support::process::Process;
use super::writer;

const VIRTUAL_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);

/// keepalived on one host. It is killed on drop.
pub struct Keepalived {
    parent: Process,
    vrrp_pid_file: PathBuf,
}

impl Keepalived {
    /// Starts keepalived on `host`, with a writer that appends to `file` while the host is the
    /// master.
    pub fn start(lab: &Lab, host: usize, priority: u8, file: &Path) -> Self {
        let name = format!("keepalived-{host}");
        let path = |extension: &str| lab.path(&format!("{name}.{extension}"));

        let script = format!(
            r#"#!/bin/sh
if [ -e "$0.pid" ]; then kill "$(cat "$0.pid")"; rm "$0.pid"; fi
if [ "$1" = start ]; then '{}' & echo $! >"$0.pid"; fi
"#,
            writer::command_line(file, host).join("' '")
        );
        fs::write(path("sh"), script).expect("write the script");
        fs::set_permissions(path("sh"), Permissions::from_mode(0o700)).expect("set permissions");

        let config = format!(
            r#"vrrp_instance writer {{
    interface near
    virtual_router_id 51
    priority {priority}
    virtual_ipaddress {{
        {VIRTUAL_IP}/24
    }}
    notify_master "'{script}' start"
    notify_backup "'{script}' stop"
    notify_fault "'{script}' stop"
    notify_stop "'{script}' stop"
}}
"#,
            script = path("sh").display()
        );
        fs::write(path("conf"), config).expect("write the configuration");

        let mut command = lab.command(host, "keepalived");
        command.args(["--dont-fork", "--log-console", "--no-syslog", "--vrrp"]);
        command.arg("--use-file").arg(path("conf"));
        command.arg("--pid").arg(path("pid")).arg("--vrrp_pid").arg(path("vrrp.pid"));
        let parent = Process::start(command, &lab.path(""), &name);
        Self { parent, vrrp_pid_file: path("vrrp.pid") }
    }

    /// Returns the PIDs of the parent process and of its VRRP child.
    pub fn pids(&self) -> [Pid; 2] {
        let text = fs::read_to_string(&self.vrrp_pid_file).expect("read the PID file");
        [
            self.parent.pid(),
            text.trim().parse().ok().and_then(Pid::from_raw).expect("the PID should be valid"),
        ]
    }
}

/// Returns whether the virtual IP is assigned to `host`.
pub fn has_virtual_ip(lab: &Lab, host: usize) -> bool {
    lab.enter(host);
    UdpSocket::bind((VIRTUAL_IP, 0)).is_ok()
}
