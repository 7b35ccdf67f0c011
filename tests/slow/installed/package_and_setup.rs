//! The Debian package and `setup` on one machine, under a real systemd.

use std::fs;

use support::bridge::bridged_hosts;
use support::releases::current_binary;
use support::systemd::coordinator::{self, SETUP_ARGUMENTS};
use support::systemd::machine::{Machine, PREPARE};

/// Makes dpkg behave as on a stock system, and derives `/tmp/old.deb`, which has an earlier version.
const PREPARE_DPKG: &str = r"
rm -f /etc/dpkg/dpkg.cfg.d/* /usr/sbin/policy-rc.d /var/lib/man-db/auto-update
dpkg-deb -R /tmp/package.deb /tmp/old
cd /tmp/old
sed -i 's/^Version:.*/&~old/' DEBIAN/control
dpkg-deb -Znone -b . /tmp/old.deb
";

/// Fails at any prompt.
const INSTALL: &str = "dpkg -i /tmp/package.deb </dev/null";

const SHOW_ENVIRONMENT: &str = "cd /etc/default; stat -c %a ringrift-p2p; cat ringrift-p2p";

fn on_new_machine(test: impl FnOnce(&Machine)) {
    let files = tempfile::tempdir().unwrap();
    let package = super::package();
    fs::copy(&package, files.path().join(package.file_name().unwrap())).unwrap();
    fs::copy(current_binary(), files.path().join("ringrift-p2p")).unwrap();

    let (_bridge, nets) = bridged_hosts(1);
    let machine = Machine::boot("a", &nets[0], files.path());
    machine.run(PREPARE_DPKG);
    test(&machine);
}

#[test]
#[ignore = "requires a package: dist/build && cargo test --test slow -- --ignored package"]
fn package_spares_the_node_of_setup() {
    const SHOW_SERVICE: &str = "systemctl show -p MainPID -p UnitFileState ringrift-p2p";

    on_new_machine(|machine| {
        machine.run(PREPARE);
        machine.run("/tmp/dist/ringrift-p2p setup --new-cluster");
        let environment = machine.run(SHOW_ENVIRONMENT);
        let service = machine.run(SHOW_SERVICE);

        for history in
            ["true", INSTALL, "dpkg -i /tmp/old.deb", "dpkg -i /tmp/old.deb; dpkg -r ringrift-p2p"]
        {
            machine.run(history);
            machine.run(INSTALL);
            let output = machine.run("dpkg -P ringrift-p2p");

            assert!(output.contains("gossip key"), "{history}: {output}");
            assert_eq!(machine.run(SHOW_ENVIRONMENT), environment, "{history}");
            assert_eq!(machine.run(SHOW_SERVICE), service, "{history}");
            machine.run("test -e /var/lib/ringrift-p2p/a/votes");
        }
    });
}

#[test]
#[ignore = "requires a package: dist/build && cargo test --test slow -- --ignored package"]
fn upgrade_keeps_the_token_and_purge_names_the_key() {
    on_new_machine(|machine| {
        machine.run("dpkg -i /tmp/old.deb");
        machine.run(PREPARE);
        machine.run("/usr/bin/ringrift-p2p setup --new-cluster");
        let environment = machine.run(SHOW_ENVIRONMENT);

        // The node may restart between the two steps, and must not come up without its token.
        for step in ["dpkg --unpack /tmp/package.deb", "dpkg --configure ringrift-p2p </dev/null"] {
            machine.run(step);
            assert_eq!(machine.run(SHOW_ENVIRONMENT), environment, "{step}");
        }

        let output = machine.run("dpkg -P ringrift-p2p");
        assert!(output.contains("/etc/ringrift/keys"), "{output}");
        machine.run("test ! -e /etc/default/ringrift-p2p; test ! -e /var/lib/ringrift-p2p");
        machine.assert_fails("systemctl is-active ringrift-p2p", "inactive");
    });
}

#[test]
#[ignore = "requires a package: dist/build && cargo test --test slow -- --ignored package"]
fn packaged_node_keeps_its_command_until_it_is_purged() {
    on_new_machine(|machine| {
        coordinator::install(machine);
        machine.run(INSTALL);
        machine.run(&format!("ringrift-p2p setup --new-cluster {SETUP_ARGUMENTS}"));
        machine.wait_until("curl -sf localhost:8000/health");

        machine.run(INSTALL);
        machine.wait_until("curl -sf localhost:8000/health");
        assert_eq!(coordinator::save_count(machine), 1);

        machine.run("dpkg -P ringrift-p2p; test ! -e /etc/systemd/system/ringrift-p2p.service.d");
        assert_eq!(machine.run("stat -c %U /etc/ringrift/keys"), "ringrift-p2p");
    });
}
