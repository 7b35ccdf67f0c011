//! Orders programs after their network mounts, through reboots under a real systemd.

use std::fs;
use tempfile::TempDir;

use support::bridge::{Bridge, bridged_hosts};
use support::documents::recipe;
use support::harness::{needs, needs_root};
use support::net::Net;
use support::releases::current_binary;
use support::systemd::machine::Machine;

/// Stands in for a network file system. It mounts only once `/run/server` says that its server is
/// `up`, and fails if that file says anything else.
const MOUNT_HELPER: &str = r#"
until [ -s /run/server ]; do sleep 0.1; done
grep -qx up /run/server || exit 1
# As on a real machine, an unmount must reach a sandboxed unit too.
mount --make-rshared /
exec mount -t tmpfs share "$2"
"#;

const ADD_MOUNTS: &str = "
mv /usr/local/bin/mount.share /usr/sbin
mkdir -m 777 /srv/shared /srv/optional /srv/log
cat >/etc/fstab <<END
server:/shared /srv/shared share _netdev 0 0
server:/optional /srv/optional share _netdev,nofail 0 0
END
echo up >/run/server
systemctl daemon-reload
systemctl enable --now remote-fs.target
systemctl start srv-shared.mount srv-optional.mount
";

/// `trainer NAME MOUNT` logs whether its mount is present when it starts, and when it saves.
const TRAINER: &str = r#"
log() { if mountpoint -q /srv/$2; then echo $3:mounted; else echo $3:missing; fi >>/srv/log/$1; }
trap 'sleep 2; log "$@" save; exit' TERM
log "$@" start
while :; do sleep 1 & wait; done
"#;

struct Site {
    machine: Machine,
    _network: (Bridge, Vec<Net>),
    _binaries: TempDir,
}

impl Site {
    fn boot() -> Self {
        needs_root();
        needs(&["nsenter", "systemd-analyze", "unshare"]);
        let binaries = tempfile::tempdir().unwrap();
        fs::copy(current_binary(), binaries.path().join("ringrift-p2p")).unwrap();
        let network = bridged_hosts(1);
        let machine = Machine::boot_with_disk("a", &network.1[0], binaries.path());

        machine.install("mount.share", MOUNT_HELPER);
        machine.install("trainer", TRAINER);
        machine.run(ADD_MOUNTS);
        Self { machine, _network: network, _binaries: binaries }
    }

    /// Adds the manual's drop-in to a unit. The test bed itself occupies `/mnt/shared`.
    fn order_after(&self, unit: &str, mount: &str) {
        let drop_in = recipe("Network mounts", "ini");
        assert!(drop_in.contains("mnt-shared.mount"), "{drop_in}");
        let drop_in = drop_in.replace("mnt-shared", &format!("srv-{mount}"));

        let directory = format!("/etc/systemd/system/{unit}.service.d");
        self.machine.run(&format!(
            "mkdir -p {directory}\ncat >{directory}/override.conf <<'END'\n{drop_in}END\n\
             systemctl daemon-reload"
        ));
    }

    /// Reboots the machine. Its file server does not respond afterwards.
    fn reboot(&mut self) {
        self.machine.power_off();
        self.machine.power_on();
    }

    /// Waits until the trainer `name` has logged as many events as `expected`, and compares them.
    #[track_caller]
    fn expect_log(&self, name: &str, expected: &str) {
        let count = expected.split(' ').count();
        self.machine.wait_until(&format!("[ $(wc -l </srv/log/{name}) -ge {count} ]"));
        assert_eq!(self.machine.run(&format!("xargs </srv/log/{name}")), expected, "{name}");
    }
}

#[test(part = "systemd")]
fn mounts_outlast_installed_locks_and_precede_them() {
    let mut site = Site::boot();
    site.machine.run("/tmp/dist/ringrift-p2p setup --new-cluster");
    site.order_after("ringrift-lock@service", "shared");
    site.order_after("ringrift-lock@nofail", "optional");
    for (name, options, mount) in [
        ("plain", "", "shared"),
        ("service", "--health true", "shared"),
        ("nofail", "", "optional"),
        ("server", "--health true", "shared"),
    ] {
        let install = format!("lock {name} {options} --install -- trainer {name} {mount}");
        site.machine.run(&format!("cd /; ringrift-p2p {install}"));
        site.expect_log(name, "start:mounted");
    }

    // A service without the drop-in may be the file server, so it does not wait.
    site.reboot();
    site.machine.wait_until("grep -x start:missing /srv/log/server");
    site.machine.run("echo up >/run/server");
    for name in ["plain", "service", "nofail"] {
        site.expect_log(name, "start:mounted save:mounted start:mounted");
    }
}

#[test(part = "systemd")]
fn voter_waits_for_its_mount_but_starts_if_that_fails() {
    let mut site = Site::boot();
    site.order_after("ringrift-p2p", "shared");
    site.machine.run("useradd --create-home myapp");
    site.machine.run("/tmp/dist/ringrift-p2p setup --user myapp -- trainer leader shared");
    site.expect_log("leader", "start:mounted");

    site.reboot();
    site.machine.wait_until("systemctl list-jobs | grep 'srv-shared.mount *start *running'");
    site.machine.run("systemctl list-jobs | grep 'ringrift-p2p.service *start *waiting'");
    site.machine.run("echo down >/run/server");
    site.expect_log("leader", "start:mounted save:mounted start:missing");
}
