//! Tests that the files written by earlier releases stay readable.
//!
//! `cargo test --lib is_frozen -- --ignored` writes the fixtures of the current version, and
//! refuses to overwrite existing ones.

use super::promise::Proof;
use super::slot::{self, FILE_LEN, SLOT_LEN, STRIDE, Slot};
use super::{FileId, StoreOptions, open, promise};
use core::time::Duration;
use ringrift_proto::election::record::{Promise, RestoredPromise, VoteRecord};
use ringrift_proto::time::Instant;
use ringrift_wire::{Boot, NodeId, Voter, VoterSet, VoterSetId, WorkStop};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

const BOOT_CLOCK: u128 = 0x1122_3344_5566_7788_99aa_bbcc_ddee_ff00;
/// The store ID of the first voter.
const STORE: u64 = 0x99aa_bbcc_ddee_ff00;
const NAMES: [&str; 5] =
    ["nebius-backbone-1", "vultr-a100-20gb", "nebius-h100-3", "hetzner-cpu1", "hetzner-cpu2"];

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn directory(version: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(version)
}

fn voters() -> VoterSet {
    let voter = |(number, name): (u8, &str)| {
        let store = if number == 1 { STORE } else { number.into() };
        Voter { id: id(name), store, address: ([10, 0, 0, number], 8_770).into() }
    };
    let set = VoterSetId { term: 1_790_000_000, version: 4 };
    VoterSet::new(set, (1..).zip(NAMES).map(voter))
}

/// Returns the first voter's slot with the given sequence number.
fn expected_slot(sequence: u64, drained: bool) -> Slot {
    Slot {
        version: slot::OLDEST_VERSION,
        sequence,
        boot: Boot { sequence: 1_790_000_000, nonce: 0x0102_0304_0506_0708 },
        record: Some(VoteRecord {
            term: 1_790_000_000 + sequence,
            voted_for: Some(id("hetzner-cpu1")),
            nonce: 5,
            longest_lease: Duration::from_millis(400),
            voters: Arc::new(voters()),
            drained,
            removed: false,
        }),
        owner: super::owner(id(NAMES[0])),
        unclean_starts: [9, 8, 7, 6, 5, 4, 3, 2],
        store_id: STORE,
    }
}

/// Returns the slot of the first voter once it has stored a stop of the work.
fn stopped_slot() -> Slot {
    let work_stop = Some(WorkStop { since_unix: 1_790_000_100, overdue_unix: 1_790_003_700 });
    let mut slot = expected_slot(7, false);
    let record = slot.record.as_mut().unwrap();
    Arc::make_mut(&mut record.voters).work_stop = work_stop;
    slot
}

fn expected_proof() -> Proof {
    let until = Instant::from_nanos(99_000_000_000);
    let to = id("hetzner-cpu1");
    let promise = RestoredPromise::Exact(Some(Promise { to, nonce: 5, term: 7, until }));
    let file_id = FileId { device: 2049, inode: 1234 };
    Proof { boot_clock: BOOT_CLOCK, file_id, nonce: 0x0102_0304_0506_0708, sequence: 7, promise }
}

/// Writes this release's fixtures.
#[test]
#[ignore = "writes the fixtures of a new release"]
fn release_is_frozen_once() {
    let directory = directory(env!("CARGO_PKG_VERSION"));
    let new = |name: &str, content: &[u8]| {
        let mut file =
            fs::File::create_new(directory.join(name)).expect("fixtures must not be overwritten");
        io::Write::write_all(&mut file, content).unwrap();
    };
    let stores = [
        ("votes", expected_slot(7, false)),
        ("votes-drained", expected_slot(7, true)),
        ("votes-stopped", stopped_slot()),
    ];
    for (name, newest) in stores {
        let mut content = vec![0; FILE_LEN];
        content[..SLOT_LEN].copy_from_slice(&slot::encode(&expected_slot(6, false)));
        content[STRIDE..STRIDE + SLOT_LEN].copy_from_slice(&slot::encode(&newest));
        new(name, &content);
    }
    new("promise", &promise::encode(&expected_proof()));
    let mut sealed = String::new();
    for line in fs::read_to_string(directory.join("datagrams.txt")).unwrap().lines() {
        let (name, hex) = line.split_once(' ').unwrap();
        let bytes: Vec<u8> = (0..hex.len())
            .step_by(2)
            .map(|offset| u8::from_str_radix(&hex[offset..offset + 2], 16).unwrap())
            .collect();
        let mut buffer = [0; ringrift_wire::MAX_DATAGRAM];
        buffer[..bytes.len()].copy_from_slice(&bytes);
        let key = ringrift_wire::Key::new([1; ringrift_wire::Key::LEN]);
        let length = ringrift_wire::seal(&key, 7, &mut buffer, bytes.len()).unwrap();
        let hex: String = buffer[..length].iter().map(|byte| format!("{byte:02x}")).collect();
        sealed += &format!("{name} {hex}\n");
    }
    new("sealed.txt", sealed.as_bytes());
}

#[test]
fn reads_votes_of_8902267() {
    for (name, drained) in [("votes", false), ("votes-drained", true)] {
        let content = fs::read(directory("8902267").join(name)).unwrap();
        assert_eq!(content.len(), FILE_LEN);
        assert_eq!(slot::newest(&content), Ok(Some((1, expected_slot(7, drained)))), "{name}");
        assert_eq!(slot::decode(&content[..SLOT_LEN]), Ok(Some(expected_slot(6, false))));
        // This release also writes exactly the same bytes.
        assert_eq!(content[STRIDE..STRIDE + SLOT_LEN], slot::encode(&expected_slot(7, drained)));
    }
}

#[test]
fn reads_stopped_votes_of_1_1_0() {
    let content = fs::read(directory("1.1.0").join("votes-stopped")).unwrap();
    assert_eq!(slot::newest(&content), Ok(Some((1, stopped_slot()))));
}

#[test]
fn reads_promise_of_8902267() {
    let frozen = fs::read(directory("8902267").join("promise")).unwrap();
    assert_eq!(promise::decode(&frozen), Some(expected_proof()));
    assert_eq!(frozen, promise::encode(&expected_proof()));
}

#[test]
fn reads_votes_of_31724bf_without_leases() {
    for (name, drained) in [("votes", false), ("votes-drained", true)] {
        let content = fs::read(directory("31724bf").join(name)).unwrap();
        let current = expected_slot(7, drained);
        let record = current.record.map(|record| VoteRecord {
            longest_lease: Duration::ZERO,
            voters: Arc::default(),
            ..record
        });
        let expected = Slot { record, store_id: 0, ..current };
        assert_eq!(slot::newest(&content), Ok(Some((1, expected))), "{name}");
    }
}

/// The promise file of the first 0.1.0 release has the same path, magic and version as the current
/// one. Read in the current layout, it would refer to a slot that the store does not have yet.
#[test]
fn store_of_31724bf_keeps_terms_and_drops_promises() {
    let dir = tempfile::tempdir().unwrap();
    let (data, promise) = (dir.path().join("data"), dir.path().join("promise"));
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, Permissions::from_mode(0o700)).unwrap();
    fs::copy(directory("31724bf").join("votes-drained"), data.join("votes")).unwrap();
    let mut bytes = fs::read(directory("31724bf").join("promise")).unwrap();
    bytes[37] = 17;
    bytes[38..55].copy_from_slice(NAMES[0].as_bytes());
    let sum = crc32fast::hash(&bytes[..252]);
    bytes[252..].copy_from_slice(&sum.to_le_bytes());
    fs::write(&promise, bytes).unwrap();

    let mut start = StoreOptions {
        node: id(NAMES[0]),
        boot_clock: Some(BOOT_CLOCK),
        now: Instant::from_nanos(5),
        // A clock that is behind the stored term.
        unix_seconds: 1_780_000_000,
        nonce: 1,
        new_store_id: STORE,
    };
    let mut unclean_starts = Vec::new();
    for nonce in 1..4 {
        start.nonce = nonce;
        let opened = open(&data, Some(&promise), &start).unwrap();
        let record = opened.restored.record.unwrap();
        assert_eq!((record.term, record.drained), (1_790_000_007, true));
        assert_eq!(opened.restored.promise, RestoredPromise::Exact(None));
        assert_eq!(opened.restored.store, STORE);
        assert_eq!(opened.boot.sequence, 1_790_000_000 + nonce);
        unclean_starts.push(opened.unclean_starts);
        // The store ID is assigned only once.
        start.new_store_id += 1;
    }
    assert_eq!(unclean_starts[0], [9, 8, 7, 6, 5, 4, 3, 2], "no crash is recorded");
}
