//! `setup` on a machine that its cluster already knows, under a real systemd.

use std::fs;
use tempfile::TempDir;

use support::bridge::{Bridge, bridged_hosts};
use support::harness::{needs, needs_root};
use support::net::Net;
use support::releases::current_binary;
use support::systemd::machine::Machine;

const SETUP: &str = "/tmp/dist/ringrift-p2p setup";

struct Site {
    machines: [Machine; 3],
    _network: (Bridge, Vec<Net>),
    _binaries: TempDir,
}

impl Site {
    /// Founds a cluster on `a`, which `b` joins, and then `c` with these options.
    fn boot(options: &str) -> Self {
        needs_root();
        needs(&["nft", "nsenter", "systemd-analyze", "unshare"]);
        let binaries = tempfile::tempdir().unwrap();
        fs::copy(current_binary(), binaries.path().join("ringrift-p2p")).unwrap();
        let network = bridged_hosts(3);
        let machines = [("a", 0), ("b", 1), ("c", 2)]
            .map(|(name, index)| Machine::boot(name, &network.1[index], binaries.path()));

        let [a, b, c] = &machines;
        a.run(&format!("{SETUP} --new-cluster"));
        b.run(&join_command(a));
        c.run(&format!("{} {options}", join_command(a)));
        Self { machines, _network: network, _binaries: binaries }
    }
}

fn join_command(member: &Machine) -> String {
    format!("{SETUP} --join {}", member.run("ringrift-p2p invite --quiet"))
}

#[test(part = "systemd")]
fn reinstalled_worker_awaits_its_promotion() {
    let site = Site::boot("--non-voting");
    let [a, _, c] = &site.machines;
    a.wait_until("ringrift-p2p members | grep '^c .*alive'");
    c.run("ringrift-p2p setup --remove --purge");

    let output = c.run(&join_command(a));
    assert!(output.contains("The voters are a, b and c"), "{output}");
}

#[test(part = "systemd")]
fn founder_without_data_waits_until_its_cluster_finds_it() {
    // Longer than the 10 s in which a node normally discovers its peers.
    const PARTITION: &str = "nft 'table inet cut { chain input { type filter hook input priority 0; iif eth0 drop; }; }'
        (sleep 15; nft delete table inet cut) &";
    let site = Site::boot("");
    let [a, b, _] = &site.machines;
    a.run("systemctl stop ringrift-p2p; rm -r /var/lib/ringrift-p2p/*");
    b.wait_until("ringrift-p2p leader | grep -x '[bc]'");

    a.run(PARTITION);
    let output = a.run("ringrift-p2p setup");
    assert!(output.contains("The voters are"), "{output}");
}
