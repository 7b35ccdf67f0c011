//! What each way to install allows by default: who can read, who is an admin, and whose gossip counts.

use core::net::Ipv4Addr;
use ringrift_wire::{Boot, Envelope, MAX_DATAGRAM, Message, Ping, cluster_tag, encode};
use std::fs;
use std::net::UdpSocket;

use super::super::repo_path;
use super::CONFIG;
use super::booted::{SETUP, binaries};
use support::bridge::{Bridge, bridged_hosts};
use support::systemd::machine::Machine;
use support::wait_for;

/// The machine under test, which the bridge's namespace contacts from both `SOURCES`.
const NODE: &str = "10.99.0.1";
const SOURCES: [(&str, Ipv4Addr); 2] =
    [("neighbor", Ipv4Addr::new(10, 99, 0, 254)), ("stranger", Ipv4Addr::new(203, 0, 113, 9))];

/// The file admits unlisted members, so that only its source can keep a sender out.
const FILE: &str = "voters: [a]\nhosts: {a: 10.99.0.1}\nmembership.open: true";

/// Defines `background USER ARGUMENTS`, which starts a node without the service.
const PREPARE: &str = r#"
ip route replace default via 10.99.0.254
useradd -m alice; useradd -m -u 8770 container; useradd -m bob
install -m 755 /tmp/dist/ringrift-p2p /run/program
background() {
    systemd-run --uid "$1" -p CapabilityBoundingSet= /run/program "${@:2}"
}
"#;

struct Way {
    name: &'static str,
    /// The commands that start the node. `$TOKEN` and `$KEYLESS` lead to two existing clusters.
    script: &'static str,
    node_user: &'static str,
    gossipers: &'static [&'static str],
}

const WAYS: [Way; 8] = [
    Way {
        name: "setup",
        script: "$SETUP --new-cluster",
        node_user: "ringrift-p2p",
        gossipers: &[],
    },
    Way {
        name: "setup --join",
        script: "echo $TOKEN | $SETUP --join - --non-voting",
        node_user: "ringrift-p2p",
        gossipers: &[],
    },
    Way {
        name: "setup --config",
        script: "$SETUP --config /run/file.yaml",
        node_user: "ringrift-p2p",
        gossipers: &["neighbor"],
    },
    Way {
        name: "install.sh, whose unit is the package's",
        script: "cp -r /tmp/dist /run/dist; cd /run/dist
                 for name in ringrift-{p2p,address}-{amd64,arm64}; do ln ringrift-p2p $name; done
                 for unit in *@.service; do ln $unit ${unit/@/}.template; done
                 sha256sum ringrift-*-$(dpkg --print-architecture) *.s* >SHA256SUMS; sh install.sh .
                 install -D -m 644 /run/file.yaml $CONFIG; systemctl enable --now ringrift-p2p",
        node_user: "ringrift-p2p",
        gossipers: &["neighbor"],
    },
    Way {
        name: "compose.yaml, as UID 8770 on the host's network",
        script: "install -D -m 644 /run/file.yaml $CONFIG; background container run",
        node_user: "container",
        gossipers: &["neighbor"],
    },
    Way {
        name: "run",
        script: "background alice run --config /run/file.yaml",
        node_user: "alice",
        gossipers: &["neighbor"],
    },
    Way {
        name: "exec",
        script: "background alice exec --config /run/file.yaml -- sleep infinity",
        node_user: "alice",
        gossipers: &["neighbor"],
    },
    Way {
        name: "run --join",
        script: "background alice run --node a --join $KEYLESS",
        node_user: "alice",
        gossipers: &["neighbor"],
    },
];

#[test(part = "systemd")]
fn every_way_to_install_is_private() {
    let binaries = binaries();
    for file in [
        "dist/install.sh",
        "config/systemd/ringrift-p2p.service",
        "config/systemd/ringrift-p2p.sysusers",
        "config/systemd/ringrift-address@.service",
        "config/systemd/ringrift-lock@.service",
    ] {
        let source = repo_path(file);
        fs::copy(&source, binaries.path().join(source.file_name().unwrap())).unwrap();
    }

    let (hub, nets) = bridged_hosts(3);
    for (_, address) in SOURCES {
        hub.add_address(address);
    }
    let [keyed, keyless] = [("b", &nets[1]), ("c", &nets[2])]
        .map(|(name, net)| Machine::boot(name, net, binaries.path()));
    keyed.run(&format!("{SETUP} --new-cluster"));
    let token = keyed.run("ringrift-p2p invite --quiet");
    let keyless_file = "voters: [c]\nhosts: {c: 10.99.0.3}\nmembership.open: true";
    keyless.run(&format!("echo '{keyless_file}' >/run/file.yaml; {SETUP} --config /run/file.yaml"));

    for Way { name, script, node_user, gossipers } in WAYS {
        let a = Machine::boot("a", &nets[0], binaries.path());
        a.run(&format!(
            "SETUP='{SETUP}' CONFIG={CONFIG} TOKEN={token} KEYLESS=10.99.0.3
             umask 022; echo '{FILE}' >/run/file.yaml{PREPARE}{script}"
        ));
        a.wait_until("/run/program leader");

        let sources_that = |test: &dyn Fn(Ipv4Addr) -> bool| -> Vec<&str> {
            SOURCES.iter().filter(|(_, source)| test(*source)).map(|(name, _)| *name).collect()
        };
        let readers = sources_that(&|source| can_read(&hub, source, "/status"));
        assert_eq!(readers, ["neighbor"], "{name}: readers");
        let probers = sources_that(&|source| can_read(&hub, source, "/health"));
        assert_eq!(probers, ["neighbor", "stranger"], "{name}: health checks");

        let users = ["root", node_user, "bob", "nobody"];
        let admins: Vec<&str> = users.into_iter().filter(|user| is_admin(&a, user)).collect();
        assert_eq!(admins, ["root", node_user], "{name}: admins");

        let senders = sources_that(&|source| gossip_counts(&hub, &a, source));
        assert_eq!(senders, gossipers, "{name}: gossip");
    }
}

fn can_read(hub: &Bridge, source: Ipv4Addr, path: &str) -> bool {
    let mut curl = hub.net().command("curl");
    curl.args(["-sf", "--noproxy", "*", "--interface", &source.to_string()]);
    curl.arg(format!("http://{NODE}:8770{path}")).output().unwrap().status.success()
}

fn is_admin(machine: &Machine, user: &str) -> bool {
    let (succeeded, output) =
        machine.try_run(&format!("cd /; setpriv --reuid {user} /run/program resume"));
    assert!(succeeded || output.contains("sudo"), "{user}: {output}");
    succeeded
}

/// Sends a ping without a key, and returns whether the node answers rather than rejects it.
fn gossip_counts(hub: &Bridge, machine: &Machine, source: Ipv4Addr) -> bool {
    let rejections = || machine.run("curl -s localhost:8770/metrics | grep datagrams_rejected");
    let before = rejections();

    let cluster = machine.run("curl -s localhost:8770/status | jq -r .cluster");
    let ping =
        Ping { request_id: 1, digest: 0, wants_beacon: false, beacon: None, updates: Vec::new() };
    let sender = format!("sender-{}", source.octets()[0]).parse().unwrap();
    let boot = Boot { sequence: 1, nonce: 1 };
    let envelope = Envelope { sender, boot, message: Message::Ping(ping) };
    let mut datagram = [0; MAX_DATAGRAM];
    let length = encode(&envelope, cluster_tag(&cluster), &mut datagram).unwrap();

    let socket = hub.net().within(|| UdpSocket::bind((source, 0))).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket.send_to(&datagram[..length], (NODE, 8_770)).unwrap();
    wait_for("an answer or a rejection", || {
        let is_rejected = rejections() != before;
        let is_answered = socket.recv(&mut datagram).is_ok();
        (is_answered || is_rejected).then_some(is_answered)
    })
}
