//! Reads recorded datagrams and files, by default those of 8902267.

use ringrift_p2p::internals::config;
use ringrift_p2p::internals::net::Keyring;
use ringrift_wire::{DecodeError, MAX_DATAGRAM, VERSION, cluster_tag, decode, encode, open};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::samples::{CLUSTER, samples};
use support::cluster::{Timing, on_loopback};
use support::wait_for;

fn fixture(name: &str) -> PathBuf {
    super::fixture("8902267", name)
}

/// Parses a fixture with one datagram per line: a name and hexadecimal bytes.
fn datagrams(name: &str) -> BTreeMap<String, Vec<u8>> {
    datagrams_in(&fixture(name))
}

fn datagrams_in(file: &Path) -> BTreeMap<String, Vec<u8>> {
    let text = fs::read_to_string(file).unwrap();
    let parse_line = |line: &str| {
        let (name, hex) = line.split_once(' ').unwrap();
        let byte = |offset| u8::from_str_radix(&hex[offset..offset + 2], 16).unwrap();
        (name.to_owned(), (0..hex.len()).step_by(2).map(byte).collect())
    };
    text.lines().map(parse_line).collect()
}

/// Loads the fixture's key ring from a private copy, because checked-out files are world-readable.
fn load_keyring(dir: &Path) -> Keyring {
    let path = dir.join("keys");
    fs::copy(fixture("keys"), &path).expect("copy failed");
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("chmod failed");
    Keyring::read(&path).unwrap()
}

#[test]
fn datagrams_of_2_0_0_round_trip() {
    let recorded = datagrams_in(&super::fixture("2.0.0", "datagrams.txt"));
    assert_eq!(recorded.len(), 56);
    let current_samples: BTreeMap<_, _> = samples().into_iter().collect();
    for (name, bytes) in &recorded {
        let envelope = decode(bytes, CLUSTER).expect(name);
        assert_eq!(Some(&envelope), current_samples.get(name.as_str()), "{name}");
        let mut buffer = [0; MAX_DATAGRAM];
        let length = encode(&envelope, CLUSTER, &mut buffer).expect(name);
        assert_eq!(buffer[..length], bytes[..], "{name}");
    }
}

#[test]
fn sealed_datagrams_of_8902267_decrypt() {
    let dir = tempfile::tempdir().unwrap();
    let ring = load_keyring(dir.path());
    assert_eq!(ring.keys().len(), 2);
    let plain = datagrams("datagrams.txt");
    let sealed = datagrams("sealed.txt");
    assert_eq!(sealed.keys().collect::<Vec<_>>(), plain.keys().collect::<Vec<_>>());
    for (name, mut bytes) in sealed {
        assert_eq!(decode(&bytes, CLUSTER), Err(DecodeError::Sealed), "{name}");
        let opened = open(ring.keys(), CLUSTER, &mut bytes).expect(&name);
        assert_eq!(bytes[..opened.length], plain[&name][..], "{name}");
    }
}

#[test]
fn later_datagram_version_is_rejected() {
    for (name, mut bytes) in datagrams("datagrams.txt") {
        bytes[2] = VERSION + 1;
        // A later version may change anything else.
        bytes[10..14].fill(0x5a);
        bytes.extend([1, 2, 3]);
        assert_eq!(decode(&bytes, CLUSTER), Err(DecodeError::Version(VERSION + 1)), "{name}");
    }
}

#[test]
fn config_of_8902267_keeps_its_meaning() {
    let text = fs::read_to_string(fixture("config.yaml")).unwrap();
    let loaded = config::parse(&text).expect("invalid configuration");
    assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
    let config = loaded.config;
    assert_eq!((config.cluster.as_str(), config.voters.len()), ("fleet", 3));
    let election = &config.election;
    assert_eq!(election.heartbeat_interval, Duration::from_secs(2));
    assert_eq!(election.lease.max, Duration::from_millis(8_500));
    assert_eq!(config.hosts.len(), 4);
}

#[test]
fn config_of_31724bf_loads() {
    let text = fs::read_to_string(super::fixture("31724bf", "config.yaml")).unwrap();
    let config = config::parse(&text).expect("invalid configuration").config;
    assert_eq!((config.cluster.as_str(), config.voters.len()), ("fleet", 3));
    assert_eq!(config.election.lease.max, Duration::from_millis(8_500));
    assert_eq!(config.hosts.len(), 4);
}

/// A node that was left out of an upgrade receives datagrams of a later version.
#[test]
fn later_version_is_logged_once_and_counted() {
    let mut cluster = on_loopback(5, Timing::SHORT);
    cluster.start(0);
    cluster.wait_until_up(0);
    let mut later_datagram = datagrams("datagrams.txt").remove("ping_idle").unwrap();
    later_datagram[2] = VERSION + 1;
    later_datagram[4..8].copy_from_slice(&cluster_tag("test").to_le_bytes());
    let target = cluster.http(0);
    let is_counted = || {
        let name = "ringrift_p2p_datagrams_rejected_total{reason=\"version\"}";
        cluster.metric(0, name) > 9.0
    };
    wait_for("datagrams to be counted", || {
        cluster.net(0).within(|| {
            let socket = UdpSocket::bind("127.0.0.9:0").unwrap();
            socket.send_to(&later_datagram, target).expect("send failed");
        });
        is_counted().then_some(())
    });
    let log = cluster.process(0).log();
    assert_eq!(log.matches("a newer datagram version").count(), 1, "{log}");
}

/// The fixture is the store of a drained `nebius-backbone-1`, here copied to a new host.
#[test]
fn store_of_8902267_keeps_term_and_drain() {
    let timing = Timing { heartbeat_ms: 100, lease_ms: 400 };
    let mut cluster = on_loopback(5, timing);
    let store = cluster.store(0);
    fs::create_dir_all(&store).unwrap();
    fs::set_permissions(&store, Permissions::from_mode(0o700)).expect("chmod failed");
    fs::copy(fixture("votes-drained"), store.join("votes")).expect("copy failed");
    // No other voter is running, so there is no election and the node reports the stored state.
    cluster.start(0);
    let status = wait_for("its election status", || cluster.request(0, "GET", "/election/status"));
    let election: Value = serde_json::from_str(&status.body).unwrap();
    assert_eq!(election["drained"], true, "{election}");
    let term = cluster.status(0).0["term"].as_u64();
    assert!(
        term >= Some(1_790_000_007),
        "the term must not be lower than the stored one: {term:?}"
    );
    cluster.signal(0, Signal::TERM);
    assert_eq!(cluster.wait_exit(0), Some(0));
}
