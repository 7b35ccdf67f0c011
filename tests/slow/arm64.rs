//! The release's ARM64 binary on an emulated machine.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::mpsc::{self, Receiver};
use std::thread;

use support::bridge::{Bridge, bridged_hosts};
use support::documents::file;
use support::guest::Guest;
use support::net::Net;
use support::systemd::machine::Machine;
use support::{WAIT_TIMEOUT, poll_until};

const GUEST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 3);
const SERVER_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 1);
const STORAGE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 254);

/// Installs the leader's program, which sends its node's name and term to the [`Storage`] five
/// times a second.
const INSTALL_WRITER: &str = r#"
cat >/usr/local/bin/writer <<'END'
#!/bin/bash
while :; do
    echo "$RINGRIFT_NODE_ID $RINGRIFT_TERM" >/dev/udp/10.99.0.254/9000
    sleep 0.2
done
END
chmod 755 /usr/local/bin/writer
"#;

/// Receives the writes of the leader's program, even from a machine that the others cannot reach.
struct Storage {
    writes: Receiver<String>,
    /// The node and the term of the latest write.
    latest: (String, u64),
}

impl Storage {
    fn start(bridge: &Bridge) -> Self {
        bridge.add_address(STORAGE_ADDRESS);
        let socket = bridge.net().within(|| UdpSocket::bind((STORAGE_ADDRESS, 9000))).unwrap();
        let (sender, writes) = mpsc::channel();
        thread::spawn(move || {
            let mut buffer = [0; 64];
            while let Ok(length) = socket.recv(&mut buffer) {
                let write = String::from_utf8_lossy(&buffer[..length]).into_owned();
                if sender.send(write).is_err() {
                    return;
                }
            }
        });
        Self { writes, latest: (String::new(), 0) }
    }

    /// Waits for 25 writes by `node`, which gives an overlapping program time to appear. Asserts
    /// that no program writes once a later one has begun.
    #[track_caller]
    fn wait_for_writes(&mut self, node: &str) {
        let mut count = 0;
        let found = poll_until(WAIT_TIMEOUT * 2, || {
            for write in self.writes.try_iter() {
                let (writer, term) = write.trim().split_once(' ').unwrap();
                let write = (writer.to_owned(), term.parse().unwrap());
                let is_current = write == self.latest || write.1 > self.latest.1;
                assert!(is_current, "{write:?} wrote after {:?}", self.latest);

                count = if writer == node { count + 1 } else { 0 };
                self.latest = write;
            }
            (count >= 25).then_some(())
        });
        assert!(found.is_some(), "{node} does not write; the last writer was {:?}", self.latest);
    }
}

/// Drops the packets between `address` and the other machines, until `during` returns.
fn isolate(hosts: &[Net], address: Ipv4Addr, during: impl FnOnce()) {
    let rules = format!(
        "ip daddr {STORAGE_ADDRESS} accept; ip saddr {address} drop; ip daddr {address} drop;"
    );
    for host in hosts {
        host.nft(&format!(
            "table ip partition {{
                 chain input {{ type filter hook input priority 0; {rules} }}
                 chain output {{ type filter hook output priority 0; {rules} }}
             }}"
        ));
    }

    during();

    for host in hosts {
        host.nft("delete table ip partition");
    }
}

#[test(part = "arm64")]
fn binary_passes_the_smoke_test() {
    let bridge = Bridge::new();
    let guest = Guest::boot(&bridge, GUEST_ADDRESS);
    assert_eq!(guest.run("getconf PAGESIZE"), "16384");

    let output = guest.run("/opt/dist/smoke-test /opt/dist/ringrift-p2p-arm64");
    let expected = format!("ringrift-p2p {} on aarch64", env!("CARGO_PKG_VERSION"));
    assert!(output.contains(&expected), "{output}");
}

#[test(part = "arm64")]
fn program_fails_over_between_the_architectures() {
    const SETUP: &str = "/tmp/dist/ringrift-p2p-amd64 setup";
    const INVITE: &str = "ringrift-p2p invite --quiet";
    const ALL_REACHABLE: &str = "ringrift-p2p status | grep '3 of 3 reachable'";

    let (bridge, hosts) = bridged_hosts(2);
    let mut storage = Storage::start(&bridge);
    let mut guest = Guest::boot(&bridge, GUEST_ADDRESS);
    let server = Machine::boot("server", &hosts[0], &file("target/dist"));
    let witness = Machine::boot("witness", &hosts[1], &file("target/dist"));

    // The other machines copy the lease, which must outlast the emulator's stalls.
    server.run(INSTALL_WRITER);
    server.run(&format!(
        "{SETUP} --new-cluster -- writer
         sed -i 's/^election: {{/&lease: 10s, /' /etc/ringrift/distributed_hosts.yaml
         systemctl restart ringrift-p2p"
    ));
    server.wait_until("ringrift-p2p lock -n ready -- true");
    witness.run(&format!("{SETUP} --join {} --witness", server.run(INVITE)));
    guest.run(INSTALL_WRITER);
    let token = server.run(INVITE);
    guest.run(&format!("/opt/dist/ringrift-p2p-arm64 setup --join {token} -- writer"));
    guest.run("grep 'lease: 10s' /etc/ringrift/distributed_hosts.yaml");
    server.wait_until(ALL_REACHABLE);

    // The service must start at boot, and be the same voter as before.
    guest.reset();
    guest.run("until systemctl is-active --quiet ringrift-p2p; do sleep 1; done");
    server.wait_until(ALL_REACHABLE);
    storage.wait_for_writes("server");

    isolate(&hosts, SERVER_ADDRESS, || storage.wait_for_writes("arm"));
    server.wait_until(ALL_REACHABLE);
    storage.wait_for_writes("arm");

    isolate(&hosts, GUEST_ADDRESS, || storage.wait_for_writes("server"));
    server.wait_until(ALL_REACHABLE);
    storage.wait_for_writes("server");
}
