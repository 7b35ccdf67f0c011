//! The store as a process start finds it.
//!
//! `cargo mutants` finds changes of the store that no test notices. They are harmless:
//!
//! | where | change | why |
//! |---|---|---|
//! | flags, halves of a number | `|` to `^` | they have no bit in common |
//! | `make_private_dir` | a new directory is not synced | without its store, the node is a new voter after a power cut, and its old votes do not count |
//! | `lock` | a full disk is an error, or each error is ignored | only the process id is written there, for a message |
//! | `StoreLocation::verify` | any error is called "removed" | the write fails either way |
//! | `newest` | `<` to `<=` | two slots never have the same number |
//! | `decode` | a version below 1 counts as a later one | there is none |

use super::*;
use core::time::Duration;
use ringrift_proto::node::Write;
use slot::{FILE, SLOT, STRIDE};
use tempfile::TempDir;

const STORE: u64 = 77;

/// A data directory and a runtime directory of their own, and a boot clock to start under.
struct Bench {
    dir: TempDir,
    start: StoreOptions,
}

impl Bench {
    fn new() -> Self {
        let now = Instant::from_nanos(50_000_000_000);
        let node = "hetzner-cpu1".parse().unwrap();
        let start = StoreOptions {
            node,
            boot_clock: Some(10),
            now,
            unix_seconds: 1_000,
            nonce: 100,
            new_store: STORE,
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

    /// A store that has been written by a process that is gone.
    fn used(record: VoteRecord, promised: Option<Promise>) -> Self {
        let mut bench = Self::new();
        let mut opened = bench.open().unwrap();
        opened.store.write_record(record, STORE, 1).unwrap();
        if let Some(promise) = promised {
            opened.store.write_promise(Some(promise)).unwrap();
        }
        bench
    }

    /// What a voter restores from `record` when nothing proves what it has promised.
    fn unproven(&self, record: VoteRecord) -> Restored {
        let record = Some(record.unproven(self.start.unix_seconds));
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
fn a_missing_store_is_empty_and_is_made_private() {
    let mut bench = Bench::new();
    let opened = bench.open().unwrap();
    let promise = RestoredPromise::Unknown { last_possible: bench.start.now };
    assert_eq!(
        opened.restored,
        Restored { store: STORE, record: None, promise, may_release: false }
    );
    assert_eq!(opened.boot, Boot { sequence: 1_000, nonce: 101 });
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&bench.data_dir()), 0o700);
    assert_eq!(mode(&bench.votes()), 0o600);
    assert_eq!(mode(&bench.data_dir().join("lock")), 0o600);
    assert_eq!(fs::metadata(bench.votes()).unwrap().len(), FILE as u64);
}

#[test]
fn a_restart_finds_record_and_exact_promise_and_may_release() {
    let mut bench = Bench::used(record(7), Some(promise(7)));
    let restored = bench.open().unwrap().restored;
    let exact = RestoredPromise::Exact(Some(promise(7)));
    let expected =
        Restored { store: STORE, record: Some(record(7)), promise: exact, may_release: true };
    assert_eq!(restored, expected);
    // And the next one too, though nothing was promised in between.
    assert_eq!(bench.open().unwrap().restored, expected);
}

#[test]
fn a_restart_finds_what_the_thread_has_written() {
    let mut bench = Bench::new();
    let mut store = bench.open().unwrap().store;
    for write in
        [Write::Record { record: record(7), store: STORE + 1 }, Write::Promise(Some(promise(7)))]
    {
        worker::Disk::write(&mut store, write, 1).unwrap();
    }
    drop(store);
    let Restored { record: found, promise: promised, store, .. } = bench.open().unwrap().restored;
    assert_eq!((found, store), (Some(record(7)), STORE + 1));
    assert_eq!(promised, RestoredPromise::Exact(Some(promise(7))));
}

#[test]
fn the_boot_sequence_rises_with_every_start_and_follows_the_wall_clock_up() {
    let mut bench = Bench::new();
    assert_eq!(bench.open().unwrap().boot.sequence, 1_000);
    bench.start.unix_seconds = 5;
    assert_eq!(bench.open().unwrap().boot.sequence, 1_001);
    assert_eq!(bench.open().unwrap().boot.sequence, 1_002);
    bench.start.unix_seconds = 2_000;
    assert_eq!(bench.open().unwrap().boot.sequence, 2_000);
}

#[test]
fn the_last_eight_starts_after_an_unclean_end_are_kept_and_a_clean_end_adds_none() {
    let mut bench = Bench::new();
    assert_eq!(bench.open().unwrap().unclean_starts, [0; 8], "a first start follows nothing");
    for second in 2_001..=2_010 {
        bench.start.unix_seconds = second;
        assert_eq!(bench.open().unwrap().unclean_starts[0], second);
    }
    mark_clean(&bench.data_dir());
    bench.start.unix_seconds = 3_000;
    let kept = bench.open().unwrap().unclean_starts;
    assert_eq!(kept, [2_010, 2_009, 2_008, 2_007, 2_006, 2_005, 2_004, 2_003]);
}

#[test]
fn an_empty_record_stays_empty_over_restarts() {
    let mut bench = Bench::new();
    for _ in 0..3 {
        assert_eq!(bench.open().unwrap().restored.record, None);
    }
}

/// A container has a boot id of its own and the clock of its host: what looks like a reboot may be
/// none, and the last promise as young as the start.
#[test]
fn under_another_boot_clock_the_last_promise_may_be_as_young_as_the_start() {
    for boot_clock in [Some(11), None] {
        let mut bench = Bench::used(record(7), Some(promise(7)));
        bench.start.boot_clock = boot_clock;
        assert_eq!(bench.open().unwrap().restored, bench.unproven(record(7)));
    }
}

#[test]
fn a_second_restart_goes_on_with_the_abstention_of_the_first() {
    let mut bench = Bench::used(record(7), Some(promise(7)));
    bench.start.boot_clock = Some(11);
    let first = bench.open().unwrap().restored;
    bench.start.now = bench.start.now + Duration::from_secs(9);
    bench.start.unix_seconds += 9;
    assert_eq!(bench.open().unwrap().restored, Restored { may_release: true, ..first });
}

#[test]
fn without_the_same_boot_file_nothing_is_proven() {
    let mut bench = Bench::used(record(7), Some(promise(7)));
    fs::remove_dir_all(bench.dir.path().join("run")).unwrap();
    assert_eq!(bench.open().unwrap().restored, bench.unproven(record(7)));
    // Without a place for it there is none, and each restart abstains.
    for _ in 0..2 {
        bench.start.now = bench.start.now + Duration::from_secs(9);
        bench.start.nonce += 1;
        let opened = open(&bench.data_dir(), None, &bench.start).unwrap();
        assert_eq!(opened.restored, bench.unproven(record(1_000)));
    }
}

#[test]
fn a_copy_of_the_votes_frees_nothing_and_believes_no_promise() {
    let mut bench = Bench::used(record(7), Some(promise(7)));
    let copy = bench.data_dir().join("copy");
    fs::copy(bench.votes(), &copy).unwrap();
    fs::rename(copy, bench.votes()).unwrap();
    assert_eq!(bench.open().unwrap().restored, bench.unproven(record(7)));
}

#[test]
fn a_promise_file_of_an_earlier_process_is_not_believed() {
    let mut bench = Bench::used(record(7), Some(promise(7)));
    let old = fs::read(bench.promise_file()).unwrap();
    drop(bench.open().unwrap());
    fs::write(bench.promise_file(), old).unwrap();
    assert_eq!(bench.open().unwrap().restored, bench.unproven(record(7)));
}

/// A backup that is written over the votes, and a snapshot that is rolled back, leave the file what
/// it was.
#[test]
fn an_older_store_in_the_place_of_a_newer_one_is_refused_and_left_as_it_is() {
    let mut bench = Bench::used(record(7), None);
    let backup = fs::read(bench.votes()).unwrap();
    let mut opened = bench.open().unwrap();
    opened.store.write_record(record(8), STORE, 1).unwrap();
    drop(opened);
    fs::write(bench.votes(), &backup).unwrap();
    let error = bench.open().unwrap_err();
    assert!(matches!(error, StoreError::Older { .. }), "{error}");
    assert_eq!(fs::read(bench.votes()).unwrap(), backup);
    // After a reboot nothing tells that it is older, and it votes in no term that it may have
    // forgotten.
    bench.start.boot_clock = Some(11);
    assert_eq!(bench.open().unwrap().restored, bench.unproven(record(7)));
}

#[test]
fn a_store_that_was_moved_away_leaves_an_empty_one_that_is_not_taken_for_older() {
    let mut bench = Bench::used(record(7), None);
    fs::remove_file(bench.votes()).unwrap();
    assert_eq!(bench.open().unwrap().restored.record, None);
    assert_eq!(bench.open().unwrap().restored.record, None);
}

/// After a write that failed the page cache may show what the disk does not hold. A start that went
/// by such a slot, and lost it at the next power cut, would vote twice.
#[test]
fn a_start_makes_the_slot_durable_that_it_goes_by() {
    /// Where was written, in order.
    struct Offsets(Vec<u64>);

    impl Medium for Offsets {
        fn write(&mut self, offset: u64, _: &[u8]) -> io::Result<()> {
            self.0.push(offset);
            Ok(())
        }
    }

    let bench = Bench::used(record(7), None);
    let (read, slot) = slot::newest(&fs::read(bench.votes()).unwrap()).unwrap().unwrap();
    let mut slots = Slots::new(Offsets(Vec::new()), read, slot);
    let boot = slots.newest().boot;
    take_over(&mut slots, &[], boot, true, true, 0).unwrap();
    let [read, other] = [read, 1 - read].map(|index| index * STRIDE as u64);
    assert_eq!(slots.into_medium().0, [read, other]);
}

/// A write that was torn never gave a vote, so the slot before it is the truth. One that was
/// durable did.
#[test]
fn a_torn_slot_is_ignored_unless_it_was_durable() {
    for damaged in [0, 1] {
        let mut bench = Bench::used(record(7), None);
        {
            // The start put record 7 into slot 0, and record 8 goes into slot 1.
            let mut opened = bench.open().unwrap();
            opened.store.write_record(record(8), STORE, 1).unwrap();
        }
        let mut content = fs::read(bench.votes()).unwrap();
        content[damaged * STRIDE + 100] ^= 1;
        fs::write(bench.votes(), content).unwrap();
        if damaged == 0 {
            assert_eq!(bench.open().unwrap().restored.record, Some(record(8)));
            continue;
        }
        assert!(matches!(bench.open().unwrap_err(), StoreError::Older { .. }));
        fs::remove_file(bench.promise_file()).unwrap();
        assert_eq!(bench.open().unwrap().restored, bench.unproven(record(7)));
    }
}

#[test]
fn a_store_with_content_and_no_valid_slot_is_an_error_and_not_empty() {
    let mut bench = Bench::used(record(7), None);
    for content in [vec![0; FILE], vec![1], fs::read(bench.votes()).unwrap()[..SLOT / 2].to_vec()] {
        fs::write(bench.votes(), &content).unwrap();
        let error = bench.open().unwrap_err();
        assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
        assert_eq!(fs::read(bench.votes()).unwrap(), content, "it was left as it is");
    }
}

/// Nothing may take the place of votes that are there and cannot be read now.
#[test]
fn a_store_that_cannot_be_opened_is_an_error_and_not_empty() {
    let mut bench = Bench::used(record(7), None);
    fs::remove_file(bench.votes()).unwrap();
    std::os::unix::fs::symlink("votes", bench.votes()).unwrap();
    let error = bench.open().unwrap_err();
    assert!(matches!(error, StoreError::Io { what: "open", .. }), "{error}");
    assert!(bench.votes().is_symlink(), "it was left as it is");
}

#[test]
fn a_newer_store_is_refused() {
    let mut bench = Bench::used(record(7), None);
    let mut content = fs::read(bench.votes()).unwrap();
    content[8] = 9;
    fs::write(bench.votes(), content).unwrap();
    let error = bench.open().unwrap_err();
    assert!(matches!(error, StoreError::Newer { version: 9, .. }), "{error}");
}

#[test]
fn one_process_holds_the_store_and_is_named() {
    let mut bench = Bench::new();
    let held = bench.open().unwrap();
    let error = bench.open().unwrap_err();
    let holder = Some(std::process::id());
    assert!(matches!(&error, StoreError::Locked { holder: named, .. } if *named == holder));
    assert!(error.to_string().contains(&std::process::id().to_string()));
    drop(held);
    bench.open().unwrap();
}

#[test]
fn votes_in_use_are_held_also_when_their_lock_file_is_removed() {
    let mut bench = Bench::new();
    let held = bench.open().unwrap();
    fs::remove_file(bench.data_dir().join("lock")).unwrap();
    let error = bench.open().unwrap_err();
    assert!(matches!(&error, StoreError::Locked { holder: None, .. }), "{error}");
    drop(held);
    let held = bench.open().unwrap();
    fs::remove_file(bench.data_dir().join("lock")).unwrap();
    assert!(matches!(bench.open().unwrap_err(), StoreError::Locked { .. }));
    drop(held);
}

#[test]
fn the_store_of_another_node_is_refused() {
    let mut bench = Bench::used(record(7), None);
    let before = fs::read(bench.votes()).unwrap();
    let own = bench.start.node;
    bench.start.node = "hetzner-cpu2".parse().unwrap();
    let error = bench.open().unwrap_err();
    assert!(matches!(error, StoreError::WrongNode { .. }), "{error}");
    assert!(error.to_string().contains("another node than hetzner-cpu2"), "{error}");
    assert_eq!(fs::read(bench.votes()).unwrap(), before, "it was left as it is");
    bench.start.node = own;
    assert_eq!(bench.open().unwrap().restored.record, Some(record(7)));
}

#[test]
fn a_record_is_not_written_to_a_file_that_the_next_start_would_not_find() {
    let mut bench = Bench::used(record(7), None);
    let mut store = bench.open().unwrap().store;
    let aside = bench.dir.path().join("aside");
    fs::rename(bench.data_dir(), &aside).unwrap();
    let error = store.write_record(record(8), STORE, 1).unwrap_err();
    assert!(error.to_string().contains("was removed"), "{error}");
    fs::create_dir(bench.data_dir()).unwrap();
    fs::copy(aside.join("votes"), bench.votes()).unwrap();
    let error = store.write_record(record(8), STORE, 1).unwrap_err();
    assert!(error.to_string().contains("was replaced"), "{error}");
    fs::remove_dir_all(bench.data_dir()).unwrap();
    fs::rename(&aside, bench.data_dir()).unwrap();
    store.write_record(record(8), STORE, 1).unwrap();
    drop(store);
    assert_eq!(bench.open().unwrap().restored.record, Some(record(8)));
}

#[test]
fn errors_of_the_disk_say_what_to_do() {
    use io::ErrorKind;
    for (kind, advice) in [
        (ErrorKind::StorageFull, "make room"),
        (ErrorKind::ReadOnlyFilesystem, "mount it writable"),
        (ErrorKind::PermissionDenied, "must belong to the user"),
    ] {
        let said = io_error("write", Path::new("/x/votes"))(kind.into()).to_string();
        assert!(said.starts_with("cannot write /x/votes: ") && said.contains(advice), "{said}");
    }
}

#[test]
fn a_directory_that_others_may_write_into_is_refused() {
    let mut bench = Bench::new();
    fs::create_dir(bench.data_dir()).unwrap();
    fs::set_permissions(bench.data_dir(), Permissions::from_mode(0o777)).unwrap();
    let error = bench.open().unwrap_err();
    assert!(matches!(error, StoreError::NotPrivate { mode: 0o777, .. }), "{error}");
}

#[test]
fn a_start_that_broke_off_before_the_file_had_its_name_leaves_an_empty_store() {
    let mut bench = Bench::new();
    fs::create_dir(bench.data_dir()).unwrap();
    fs::set_permissions(bench.data_dir(), Permissions::from_mode(0o700)).unwrap();
    fs::write(bench.data_dir().join("votes.new"), b"half").unwrap();
    assert_eq!(bench.open().unwrap().restored.record, None);
}
