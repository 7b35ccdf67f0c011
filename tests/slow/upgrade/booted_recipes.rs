//! Upgrades machines that follow `docs/recipes.md` as the previous release printed it, under systemd
//! and with an admin token.

use std::fs;
use tempfile::TempDir;

use support::bridge::{Bridge, bridged_hosts};
use support::documents::Markdown;
use support::harness::{needs, needs_root};
use support::net::Net;
use support::releases::{current_binary, previous_binary, previous_file};
use support::systemd::machine::{BUILD_IMAGE, Machine, PREPARE};

/// Prints the PIDs of the instances of `myapp`.
const FIND_MYAPP: &str = "pgrep -fx '/bin/sleep 4242'";

/// The unit from "Existing systemd unit", before the recipe is applied.
const EXISTING_UNIT: &str = "printf '[Service]\\nType=notify\\nUser=myapp\\nExecStart=/usr/local/bin/myapp\\n' \
                             >/etc/systemd/system/myapp.service";

/// A machine that the previous release has set up, and that release's recipes.
struct OldMachine {
    machine: Machine,
    page: Markdown,
    _network: (Bridge, Vec<Net>),
    _binaries: TempDir,
}

impl OldMachine {
    fn boot() -> Self {
        needs_root();
        needs(&["nsenter", "pgrep", "systemd-analyze", "unshare"]);
        let page = fs::read_to_string(previous_file("recipes.md")).unwrap();
        let page = Markdown::new("recipes.md", page);
        let (binaries, network) = (tempfile::tempdir().unwrap(), bridged_hosts(1));
        fs::copy(previous_binary(), binaries.path().join("old")).unwrap();
        fs::copy(current_binary(), binaries.path().join("new")).unwrap();
        let machine = Machine::boot("a", &network.1[0], binaries.path());
        machine.run(&format!("{PREPARE}/tmp/dist/old setup"));
        machine.install("myapp", "exec /bin/sleep 4242");
        Self { machine, page, _network: network, _binaries: binaries }
    }

    #[track_caller]
    fn recipe(&self, heading: &str, language: &str) -> String {
        self.page.section(heading).block(language)
    }

    fn upgrade(&self) {
        self.machine.run("/tmp/dist/new setup");
        self.machine.wait_until("ringrift-p2p leader");
    }

    /// Runs `script`, and waits until that many instances of `myapp` run.
    #[track_caller]
    fn expect_instances(&self, script: &str, count: usize) {
        self.machine.run(script);
        self.machine.wait_until(&format!("[ $({FIND_MYAPP} | wc -l) = {count} ]"));
    }
}

#[test(part = "systemd")]
fn services_and_jobs_of_the_previous_release_keep_working() {
    needs(&["podman", "runc"]);
    let old = OldMachine::boot();
    let machine = &old.machine;
    let drop_in = "/etc/systemd/system/ringrift-lock@myapp.service.d/override.conf";
    let settings = old.recipe("Service", "ini");
    machine.run(&format!("install -D -m 644 /dev/stdin {drop_in} <<'EOF'\n{settings}EOF"));
    old.expect_instances(&old.page.section("Service").block_with("sh", "lock"), 1);
    machine.run(&format!("{EXISTING_UNIT}\n{}", old.recipe("Existing systemd unit", "sh")));
    old.expect_instances(&format!("IMAGE_USER=1000{BUILD_IMAGE}{}", old.recipe("Podman", "sh")), 2);
    machine.install("nightly", "touch /run/nightly");
    machine.run(&old.recipe("systemd timer", "sh"));

    old.upgrade();
    let units = ["myapp", "ringrift-lock@myapp", "ringrift-lock@web"];
    old.expect_instances(&format!("systemctl stop {}", units.join(" ")), 0);
    for unit in units {
        old.expect_instances(&format!("systemctl start {unit}"), 1);
        old.expect_instances(&format!("systemctl stop {unit}"), 0);
    }
    machine.run("systemctl start nightly.service; ls /run/nightly");

    // A container reads the variables only when it is created.
    let docker = "podman rm --force --ignore web; docker() { podman \"$@\"; }";
    old.expect_instances(&format!("{docker}\n{}", old.recipe("Docker", "sh")), 1);
    assert_eq!(machine.run(&format!("echo $(ps -o uid= -p $({FIND_MYAPP}))")), "1000");
    assert_eq!(machine.run("stat -c %a /etc/default/ringrift-p2p"), "600");
    assert!(machine.run("ringrift-p2p setup").starts_with("Already up to date"));

    machine.run("sed -i 's/AUTH_TOKEN=.*/AUTH_TOKEN=/' /etc/default/ringrift-p2p");
    assert!(machine.run("ringrift-p2p check").contains("the admin token is empty"));
}
