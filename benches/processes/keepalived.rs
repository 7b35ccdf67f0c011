//! keepalived on a host of a [`Lab`].

use rustix::process::Pid;
use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::PathBuf;

use support::lab::Lab;
use support::process::Process;

/// The VRRP priority of the preferred host.
pub const MASTER_PRIORITY: u8 = 150;

/// The VRRP priority of the other host, which is keepalived's default.
pub const BACKUP_PRIORITY: u8 = 100;

/// A VRRP instance on the hosts' network.
#[derive(Clone, Copy)]
pub struct Router {
    pub id: u8,
    pub advert_seconds: u32,
}

impl Router {
    pub const DEFAULT: Self = Self { id: 100, advert_seconds: 1 };

    pub const fn virtual_ip(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, self.id)
    }

    /// Returns whether the virtual IP is assigned to `host`.
    pub fn is_on(self, lab: &Lab, host: usize) -> bool {
        lab.enter(host);
        UdpSocket::bind((self.virtual_ip(), 0)).is_ok()
    }
}

/// keepalived on one host. It is killed on drop.
pub struct Keepalived {
    parent: Process,
    vrrp_pid_file: PathBuf,
}

impl Keepalived {
    /// Starts keepalived on `host`. `name` must be unique in the lab.
    pub fn start(lab: &Lab, host: usize, name: &str, config: &str) -> Self {
        let path = |extension: &str| lab.path(&format!("{name}.{extension}"));
        fs::write(path("conf"), config).expect("write the configuration");
        for extension in ["pid", "vrrp.pid"] {
            let _may_not_exist = fs::remove_file(path(extension));
        }
        let mut command = lab.command(host, "keepalived");
        command.args(["--dont-fork", "--log-console", "--no-syslog", "--vrrp"]);
        command.arg("--use-file").arg(path("conf"));
        command.arg("--pid").arg(path("pid")).arg("--vrrp_pid").arg(path("vrrp.pid"));
        let parent = Process::start(command, &lab.path(""), name);
        Self { parent, vrrp_pid_file: path("vrrp.pid") }
    }

    /// Starts keepalived with notify scripts that run `work` while `host` is the master.
    pub fn with_work(
        lab: &Lab,
        host: usize,
        router: Router,
        priority: u8,
        work: &[String],
    ) -> Self {
        let Router { id, advert_seconds } = router;
        let name = format!("keepalived-{id}-{host}");
        let path = lab.path(&format!("{name}.sh"));
        let script = format!(
            r#"if [ -e "$0.pid" ]; then kill "$(cat "$0.pid")"; rm "$0.pid"; fi
if [ "$1" = start ]; then '{}' & echo $! >"$0.pid"; fi
"#,
            work.join("' '")
        );
        fs::write(&path, script).expect("write the script");

        let config = format!(
            r#"vrrp_instance writer {{
    interface eth0
    virtual_router_id {id}
    priority {priority}
    advert_int {advert_seconds}
    virtual_ipaddress {{
        {address}/24
    }}
    notify_master "/bin/sh '{script}' start"
    notify_backup "/bin/sh '{script}' stop"
    notify_fault "/bin/sh '{script}' stop"
    notify_stop "/bin/sh '{script}' stop"
}}
"#,
            address = router.virtual_ip(),
            script = path.display()
        );
        Self::start(lab, host, &name, &config)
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
