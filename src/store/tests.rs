//! Tests of opening and recovering the vote store.
//!
//! These mutants survive `cargo mutants`, and are harmless:
//!
//! | location | mutation | why it is harmless |
//! |---|---|---|
//! | flags, halves of an integer | `\|` to `^` | the operands have no bit in common |
//! | `make_private_dir` | a new directory is not synced | a node that loses its store in a power cut is a new voter, whose old votes do not count |
//! | `lock` | a full disk is an error, or every error is ignored | only the process ID is written, for an error message |
//! | `StoreLocation::verify` | any error is reported as "removed" | the write fails either way |
//! | `newest` | `<` to `<=` | two slots never have the same sequence number |
//! | `decode` | a version below 1 counts as newer | no such version exists |

use super::*;
use core::time::Duration;
use ringrift_proto::node::Write;
use slot::{FILE_LEN, SLOT_LEN, STRIDE};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use tempfile::TempDir;

const STORE: u64 = 77;

/// Temporary data and runtime directories, and the options for the next start.
struct Fixture {
    dir: TempDir,
    start: StoreOptions,
}

impl Fixture {
    fn new() -> Self {
        let now = Instant::from_nanos(50_000_000_000);
        let node = "hetzner-cpu1".parse().unwrap();
        let start = StoreOptions {
            node,
            boot_clock: Some(10),
            now,
            unix_seconds: 1_000,
            nonce: 100,
            new_store_id: STORE,
        };
        let dir = tempfile::tempdir().unwrap();
        Self { dir, start }
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn votes(&self) -> PathBuf {
        self.data_dir().join("votes")
    }

    fn promise_file(&self) -> PathBuf {
        self.dir.path().join("run/promise")
    }

    fn open(&mut self) -> Result<OpenedStore, StoreError> {
        self.start.nonce += 1;
        open(&self.data_dir(), Some(&self.promise_file()), &self.start)
    }

    /// Creates a store that was written by a process that has since exited.
    fn with_record(record: VoteRecord, promised: Option<Promise>) -> Self {
        let mut fixture = Self::new();
        let mut opened = fixture.open().unwrap();
        opened.store.write_record(record, STORE, 1).unwrap();
        if let Some(promise) = promised {
            opened.store.write_promise(Some(promise)).unwrap();
        }
        fixture
    }

    /// Returns the state that is restored from `record` without a matching promise file.
    fn unproven(&self, record: VoteRecord) -> Restored {
        let record = Some(record.after_possible_rollback(self.start.unix_seconds));
        let promise = RestoredPromise::Unknown { last_possible: self.start.now };
        Restored { store: STORE, record, promise, may_release: false }
    }
}

fn record(term: u64) -> VoteRecord {
    VoteRecord {
        term,
        voted_for: Some("hetzner-cpu2".parse().unwrap()),
        nonce: 8,
        ..VoteRecord::new(Duration::from_secs(60))
    }
}

fn promise(term: u64) -> Promise {
    let until = Instant::from_nanos(99_000_000_000);
    Promise { to: "hetzner-cpu2".parse().unwrap(), nonce: 8, term, until }
}

#[test]
fn new_store_is_empty_and_private() {
    let mut fixture = Fixture::new();
    let opened = fixture.open().unwrap();
    let promise = RestoredPromise::Unknown { last_possible: fixture.start.now };
    assert_eq!(
        opened.restored,
        Restored { store: STORE, record: None, promise, may_release: false }
    );
    assert_eq!(opened.boot, Boot { sequence: 1_000, nonce: 101 });
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&fixture.data_dir()), 0o700);
    assert_eq!(mode(&fixture.votes()), 0o600);
    assert_eq!(mode(&fixture.data_dir().join("lock")), 0o600);
    assert_eq!(fs::metadata(fixture.votes()).unwrap().len(), FILE_LEN as u64);
}

#[test]
fn restart_restores_record_and_promise() {
    let mut fixture = Fixture::with_record(record(7), Some(promise(7)));
    let restored = fixture.open().unwrap().restored;
    let exact = RestoredPromise::Exact(Some(promise(7)));
    let expected =
        Restored { store: STORE, record: Some(record(7)), promise: exact, may_release: true };
    assert_eq!(restored, expected);
    // A second restart restores the same state, although nothing was promised in between.
    assert_eq!(fixture.open().unwrap().restored, expected);
}

#[test]
fn restart_restores_worker_writes() {
    let mut fixture = Fixture::new();
    let mut store = fixture.open().unwrap().store;
    for write in
        [Write::Record { record: record(7), store: STORE + 1 }, Write::Promise(Some(promise(7)))]
    {
        worker::Disk::write(&mut store, write, 1).unwrap();
    }
    drop(store);
    let Restored { record: found, promise: promised, store, .. } = fixture.open().unwrap().restored;
    assert_eq!((found, store), (Some(record(7)), STORE + 1));
    assert_eq!(promised, RestoredPromise::Exact(Some(promise(7))));
}

#[test]
fn boot_sequence_increases_and_tracks_wall_clock() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.open().unwrap().boot.sequence, 1_000);
    fixture.start.unix_seconds = 5;
    assert_eq!(fixture.open().unwrap().boot.sequence, 1_001);
    assert_eq!(fixture.open().unwrap().boot.sequence, 1_002);
    fixture.start.unix_seconds = 2_000;
    assert_eq!(fixture.open().unwrap().boot.sequence, 2_000);
}

#[test]
fn last_eight_unclean_starts_are_kept() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.open().unwrap().unclean_starts, [0; 8], "the first start is clean");
    for second in 2_001..=2_010 {
        fixture.start.unix_seconds = second;
        assert_eq!(fixture.open().unwrap().unclean_starts[0], second);
    }
    mark_clean(&fixture.data_dir());
    fixture.start.unix_seconds = 3_000;
    let unclean_starts = fixture.open().unwrap().unclean_starts;
    assert_eq!(unclean_starts, [2_010, 2_009, 2_008, 2_007, 2_006, 2_005, 2_004, 2_003]);
}

#[test]
fn empty_record_survives_restarts() {
    let mut fixture = Fixture::new();
    for _ in 0..3 {
        assert_eq!(fixture.open().unwrap().restored.record, None);
    }
}

/// A container has its own boot ID but its host's clock, so an apparent reboot may be a mere
/// restart, and the last promise may have been made just before it.
#[test]
fn different_boot_clock_makes_promise_unknown() {
    for boot_clock in [Some(11), None] {
        let mut fixture = Fixture::with_record(record(7), Some(promise(7)));
        fixture.start.boot_clock = boot_clock;
        assert_eq!(fixture.open().unwrap().restored, fixture.unproven(record(7)));
    }
}

#[test]
fn second_restart_continues_abstention() {
    let mut fixture = Fixture::with_record(record(7), Some(promise(7)));
    fixture.start.boot_clock = Some(11);
    let first = fixture.open().unwrap().restored;
    fixture.start.now = fixture.start.now + Duration::from_secs(9);
    fixture.start.unix_seconds += 9;
    assert_eq!(fixture.open().unwrap().restored, Restored { may_release: true, ..first });
}

#[test]
fn missing_promise_file_proves_nothing() {
    let mut fixture = Fixture::with_record(record(7), Some(promise(7)));
    fs::remove_dir_all(fixture.dir.path().join("run")).unwrap();
    assert_eq!(fixture.open().unwrap().restored, fixture.unproven(record(7)));
    // Without a runtime directory, the voter abstains after every restart.
    for _ in 0..2 {
        fixture.start.now = fixture.start.now + Duration::from_secs(9);
        fixture.start.nonce += 1;
        let opened = open(&fixture.data_dir(), None, &fixture.start).unwrap();
        assert_eq!(opened.restored, fixture.unproven(record(1_000)));
    }
}

#[test]
fn copied_store_is_unproven() {
    let mut fixture = Fixture::with_record(record(7), Some(promise(7)));
    let copy = fixture.data_dir().join("copy");
    fs::copy(fixture.votes(), &copy).unwrap();
    fs::rename(copy, fixture.votes()).unwrap();
    assert_eq!(fixture.open().unwrap().restored, fixture.unproven(record(7)));
}

#[test]
fn stale_promise_file_is_ignored() {
    let mut fixture = Fixture::with_record(record(7), Some(promise(7)));
    let old = fs::read(fixture.promise_file()).unwrap();
    drop(fixture.open().unwrap());
    fs::write(fixture.promise_file(), old).unwrap();
    assert_eq!(fixture.open().unwrap().restored, fixture.unproven(record(7)));
}

/// Restoring a backup in place or rolling back a snapshot keeps the file's inode.
#[test]
fn rolled_back_store_is_refused() {
    let mut fixture = Fixture::with_record(record(7), None);
    let backup = fs::read(fixture.votes()).unwrap();
    let mut opened = fixture.open().unwrap();
    opened.store.write_record(record(8), STORE, 1).unwrap();
    drop(opened);
    fs::write(fixture.votes(), &backup).unwrap();
    let error = fixture.open().unwrap_err();
    assert!(matches!(error, StoreError::Outdated { .. }), "{error}");
    assert_eq!(fs::read(fixture.votes()).unwrap(), backup);
    // After a reboot the rollback is undetectable, so the voter skips every term that it may have
    // forgotten.
    fixture.start.boot_clock = Some(11);
    assert_eq!(fixture.open().unwrap().restored, fixture.unproven(record(7)));
}

#[test]
fn removed_store_is_not_a_rollback() {
    let mut fixture = Fixture::with_record(record(7), None);
    fs::remove_file(fixture.votes()).unwrap();
    assert_eq!(fixture.open().unwrap().restored.record, None);
    assert_eq!(fixture.open().unwrap().restored.record, None);
}

/// After a failed write, the page cache may hold a slot that is not on the disk. A process that
/// relied on that slot and lost it in a power cut would vote twice.
#[test]
fn start_syncs_the_slot_it_read() {
    /// Records the offset of each write.
    struct Offsets(Vec<u64>);

    impl Medium for Offsets {
        fn write(&mut self, offset: u64, _: &[u8]) -> io::Result<()> {
            self.0.push(offset);
            Ok(())
        }
    }

    let fixture = Fixture::with_record(record(7), None);
    let (read, slot) = slot::newest(&fs::read(fixture.votes()).unwrap()).unwrap().unwrap();
    let mut slots = Slots::new(Offsets(Vec::new()), read, slot);
    let boot = slots.newest().boot;
    record_start(&mut slots, &[], boot, true, true, 0).unwrap();
    let [read, other] = [read, 1 - read].map(|index| index * STRIDE as u64);
    assert_eq!(slots.into_medium().0, [read, other]);
}

/// A torn write never resulted in a vote, so the previous slot is correct. Damage to a slot that
/// was durable does lose a vote.
#[test]
fn torn_slot_is_ignored_unless_durable() {
    for damaged in [0, 1] {
        let mut fixture = Fixture::with_record(record(7), None);
        {
            // The start put record 7 into slot 0, and record 8 goes into slot 1.
            let mut opened = fixture.open().unwrap();
            opened.store.write_record(record(8), STORE, 1).unwrap();
        }
        let mut content = fs::read(fixture.votes()).unwrap();
        content[damaged * STRIDE + 100] ^= 1;
        fs::write(fixture.votes(), content).unwrap();
        if damaged == 0 {
            assert_eq!(fixture.open().unwrap().restored.record, Some(record(8)));
            continue;
        }
        assert!(matches!(fixture.open().unwrap_err(), StoreError::Outdated { .. }));
        fs::remove_file(fixture.promise_file()).unwrap();
        assert_eq!(fixture.open().unwrap().restored, fixture.unproven(record(7)));
    }
}

#[test]
fn damaged_store_is_an_error() {
    let mut fixture = Fixture::with_record(record(7), None);
    for content in
        [vec![0; FILE_LEN], vec![1], fs::read(fixture.votes()).unwrap()[..SLOT_LEN / 2].to_vec()]
    {
        fs::write(fixture.votes(), &content).unwrap();
        let error = fixture.open().unwrap_err();
        assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
        assert_eq!(fs::read(fixture.votes()).unwrap(), content, "the file must not be modified");
    }
}

/// A store that exists but is currently unreadable must not be replaced.
#[test]
fn unreadable_store_is_an_error() {
    let mut fixture = Fixture::with_record(record(7), None);
    fs::remove_file(fixture.votes()).unwrap();
    std::os::unix::fs::symlink("votes", fixture.votes()).unwrap();
    let error = fixture.open().unwrap_err();
    assert!(matches!(error, StoreError::Io { action: "open", .. }), "{error}");
    assert!(fixture.votes().is_symlink(), "the file must not be modified");
}

#[test]
fn newer_store_is_refused() {
    let mut fixture = Fixture::with_record(record(7), None);
    let mut content = fs::read(fixture.votes()).unwrap();
    content[8] = 9;
    fs::write(fixture.votes(), content).unwrap();
    let error = fixture.open().unwrap_err();
    assert!(matches!(error, StoreError::NewerFormat { version: 9, .. }), "{error}");
}

#[test]
fn locked_store_names_its_holder() {
    let mut fixture = Fixture::new();
    let held = fixture.open().unwrap();
    let error = fixture.open().unwrap_err();
    let holder = Some(std::process::id());
    assert!(matches!(&error, StoreError::Locked { holder: named, .. } if *named == holder));
    assert!(error.to_string().contains(&std::process::id().to_string()));
    drop(held);
    fixture.open().unwrap();
}

#[test]
fn store_stays_locked_without_lock_file() {
    let mut fixture = Fixture::new();
    let held = fixture.open().unwrap();
    fs::remove_file(fixture.data_dir().join("lock")).unwrap();
    let error = fixture.open().unwrap_err();
    assert!(matches!(&error, StoreError::Locked { holder: None, .. }), "{error}");
    drop(held);
    let held = fixture.open().unwrap();
    fs::remove_file(fixture.data_dir().join("lock")).unwrap();
    assert!(matches!(fixture.open().unwrap_err(), StoreError::Locked { .. }));
    drop(held);
}

#[test]
fn store_of_another_node_is_refused() {
    let mut fixture = Fixture::with_record(record(7), None);
    let before = fs::read(fixture.votes()).unwrap();
    let own = fixture.start.node;
    fixture.start.node = "hetzner-cpu2".parse().unwrap();
    let error = fixture.open().unwrap_err();
    assert!(matches!(error, StoreError::WrongNode { .. }), "{error}");
    assert!(error.to_string().contains("a node other than hetzner-cpu2"), "{error}");
    assert_eq!(fs::read(fixture.votes()).unwrap(), before, "the file must not be modified");
    fixture.start.node = own;
    assert_eq!(fixture.open().unwrap().restored.record, Some(record(7)));
}

#[test]
fn write_fails_if_store_was_moved() {
    let mut fixture = Fixture::with_record(record(7), None);
    let mut store = fixture.open().unwrap().store;
    let aside = fixture.dir.path().join("aside");
    fs::rename(fixture.data_dir(), &aside).unwrap();
    let error = store.write_record(record(8), STORE, 1).unwrap_err();
    assert!(error.to_string().contains("was removed"), "{error}");
    fs::create_dir(fixture.data_dir()).unwrap();
    fs::copy(aside.join("votes"), fixture.votes()).unwrap();
    let error = store.write_record(record(8), STORE, 1).unwrap_err();
    assert!(error.to_string().contains("was replaced"), "{error}");
    fs::remove_dir_all(fixture.data_dir()).unwrap();
    fs::rename(&aside, fixture.data_dir()).unwrap();
    store.write_record(record(8), STORE, 1).unwrap();
    drop(store);
    assert_eq!(fixture.open().unwrap().restored.record, Some(record(8)));
}

#[test]
fn io_errors_include_advice() {
    use io::ErrorKind;
    for (kind, advice) in [
        (ErrorKind::StorageFull, "free some space"),
        (ErrorKind::ReadOnlyFilesystem, "remount it"),
        (ErrorKind::PermissionDenied, "give the directory to the user"),
    ] {
        let message = io_error("write", Path::new("/x/votes"))(kind.into()).to_string();
        assert!(
            message.starts_with("cannot write /x/votes: ") && message.contains(advice),
            "{message}"
        );
    }
}

#[test]
fn world_writable_directory_is_refused() {
    let mut fixture = Fixture::new();
    fs::create_dir(fixture.data_dir()).unwrap();
    fs::set_permissions(fixture.data_dir(), Permissions::from_mode(0o777)).unwrap();
    let error = fixture.open().unwrap_err();
    assert!(matches!(error, StoreError::NotPrivate { mode: 0o777, .. }), "{error}");
}

#[test]
fn interrupted_creation_leaves_empty_store() {
    let mut fixture = Fixture::new();
    fs::create_dir(fixture.data_dir()).unwrap();
    fs::set_permissions(fixture.data_dir(), Permissions::from_mode(0o700)).unwrap();
    fs::write(fixture.data_dir().join("votes.new"), b"half").unwrap();
    assert_eq!(fixture.open().unwrap().restored.record, None);
}

#[test]
fn no_write_follows_a_link() {
    let mut fixture = Fixture::new();
    let data_dir = fixture.data_dir();
    let target = fixture.dir.path().join("target");
    make_private_dir(&data_dir).unwrap();
    fs::write(&target, "untouched").unwrap();
    for name in ["lock", "votes.new", "check", "locks", "locks.new", "removals", "removals.new"] {
        std::os::unix::fs::symlink(&target, data_dir.join(name)).unwrap();
    }

    mark_clean(&data_dir);
    let opened = fixture.open().unwrap();
    assert!(opened.store.disk_probe().run().error.is_none());
    text_file::write(&data_dir, removals::FILE, "text").unwrap();
    let options = table::TableOptions {
        node: fixture.start.node,
        nonce: 2,
        previous_nonce: Some(1),
        is_voter: true,
    };
    let (mut file, state) = table::open(&data_dir, options).unwrap();
    file.write(&state, None).unwrap();

    assert_eq!(fs::read(target).unwrap(), b"untouched");
}

#[test]
fn link_in_place_of_the_votes_is_an_error() {
    let mut fixture = Fixture::new();
    drop(fixture.open().unwrap());
    let target = fixture.dir.path().join("target");
    fs::rename(fixture.votes(), &target).unwrap();
    std::os::unix::fs::symlink(&target, fixture.votes()).unwrap();

    assert!(fixture.open().unwrap_err().is_wrong_file_type());
    assert!(
        stored_voters(&fixture.data_dir(), fixture.start.node).unwrap_err().is_wrong_file_type()
    );
}
