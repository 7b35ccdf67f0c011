//! Machines with the files that `setup` and `lock --install` have written, in each stored format.
//!
//! Each fixture has a majority of a cluster with the voters `a`, `b` and `c`, in which `a` is the
//! only one that may lead.

use std::net::Ipv4Addr;
use std::process::Command;

use super::super::{repo_path, run_checked};
use super::booted::{SETUP, binaries};
use super::command::assert_node_belongs_to;
use support::bridge::Bridge;
use support::systemd::machine::Machine;

/// Installs the files of the machine `$HOSTNAME`, with the owners and modes that git does not keep.
/// The binary under test, with one more byte, replaces the one that the manifest lists.
const RESTORE: &str = r#"
systemd-sysusers --inline 'u ringrift-p2p -' 'g ringrift-admin -'
cp -r /tmp/dist/machines/$HOSTNAME/. /
find /var/lib/ringrift-p2p -name locks -exec truncate --size 1M {} +
chown -R ringrift-p2p: /etc/ringrift/keys /var/lib/ringrift-p2p
chmod -R go= /etc/ringrift/keys /var/lib/ringrift-p2p

binary=/usr/local/bin/ringrift-p2p
cp /tmp/dist/ringrift-p2p $binary
echo >>$binary
sed -i "s,.*  $binary\$,$(sha256sum $binary)," /etc/ringrift/made-by-setup
systemctl daemon-reload
"#;

/// Boots two machines of a release's fixture. Their nodes are not started.
fn on_machines_of(release: &str, names: [&'static str; 2], test: impl FnOnce([Machine; 2])) {
    let binaries = binaries();
    let fixture = repo_path("tests/fixtures").join(release).join("machines");
    run_checked(Command::new("cp").arg("-r").arg(fixture).arg(binaries.path()));

    let bridge = Bridge::new();
    let nets = names.map(|name| {
        let port = name.as_bytes()[0] - b'a';
        bridge.add_host(port.into(), Ipv4Addr::new(10, 9, 0, port + 1))
    });
    test([0, 1].map(|index| {
        let machine = Machine::boot(names[index], &nets[index], binaries.path());
        machine.run(RESTORE);
        machine
    }));
}

#[track_caller]
fn wait_led_by_a(machines: &[Machine]) {
    for machine in machines {
        machine.wait_until("ringrift-p2p leader | grep -x a");
    }
}

/// Starts the stored units, and then upgrades each machine.
#[track_caller]
fn start_and_upgrade(machines: &[Machine]) {
    for machine in machines {
        machine.run("systemctl enable --now ringrift-p2p");
    }
    wait_led_by_a(machines);

    for machine in machines {
        let output = machine.run(SETUP);
        assert!(output.contains("replace /usr/local/bin/ringrift-p2p"), "{output}");
        machine.run(
            "cmp /proc/$(systemctl show -P MainPID ringrift-p2p)/exe /tmp/dist/ringrift-p2p
             cd /tmp/dist/machines/$HOSTNAME
             cmp {,/}etc/ringrift/distributed_hosts.yaml
             cmp {,/}etc/ringrift/keys",
        );
        machine
            .run("! cmp {/tmp/dist/machines/$HOSTNAME,}/etc/systemd/system/ringrift-p2p.service");
        assert!(machine.run(SETUP).starts_with("Already up to date."));
    }
    wait_led_by_a(machines);
}

/// These machines have neither `node.json` nor a lock table.
#[test(part = "systemd")]
fn machines_of_0_2_0_upgrade_and_can_be_purged() {
    on_machines_of("0.2.0", ["a", "b"], |machines| {
        start_and_upgrade(&machines);
        let [a, b] = &machines;
        a.run("ringrift-p2p locks end-quarantine");
        let token = b.run("ringrift-p2p lock -w 30s x -- printenv RINGRIFT_TOKEN");
        assert!(token.parse::<u64>().unwrap() > 942_787_084_681_217, "{token}");

        b.run("ringrift-p2p setup --remove --purge");
        assert_eq!(b.run("find /etc /usr/local /var/lib -name '*ringrift*'"), "");
    });
}

/// `node.json` makes `c` a witness.
#[test(part = "systemd")]
fn lock_units_of_0_4_0_run_and_can_be_changed() {
    on_machines_of("0.4.0", ["a", "c"], |machines| {
        start_and_upgrade(&machines);
        let [_, c] = &machines;
        c.run("curl -s localhost:8770/election/status | grep never_leads");

        c.run("systemctl enable --now ringrift-lock@app ringrift-lock@web");
        c.wait_until("grep -x '100% app' /run/app && ip address | grep -F 10.9.0.100/");
        c.run("ringrift-p2p lock web --install --address 10.9.0.101/24");
        c.wait_until("ip address | grep -F 10.9.0.101/");

        c.run("ringrift-p2p setup --remove; test ! -e /run/app");
        assert_eq!(c.run("find /etc/systemd -name '*ringrift*'"), "");
    });
}

#[test(part = "systemd")]
fn command_of_0_9_0_keeps_its_arguments_and_its_user() {
    on_machines_of("0.9.0", ["a", "b"], |machines| {
        let [a, _] = &machines;
        a.run(
            "useradd --create-home coordinator
             chown -R coordinator: /etc/ringrift/keys /var/lib/ringrift-p2p",
        );
        start_and_upgrade(&machines);

        a.wait_until("test -e /run/ringrift-p2p/work");
        assert_eq!(
            a.run("cat /run/ringrift-p2p/work"),
            "coordinator|/home/coordinator|two words||--|--node|100% $HOME|Zürich \"a\" \\ 'b'|;|two\nlines|"
        );
        a.run("ringrift-p2p setup --no-command");
        assert_node_belongs_to(a, "ringrift-p2p");
    });
}
