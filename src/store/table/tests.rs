//! Tests of the lock table file: crashes, corruption and other software versions.

use super::*;
use ringrift_proto::locks::Table;
use ringrift_wire::{Grant, Invocation, JobKey, Outcome, Run, TableFlags, TableVersion, Ttl};
use tempfile::TempDir;

/// A data directory with a running process, and the state that it has written.
struct Node {
    dir: TempDir,
    file: TableFile,
    state: StoredTable,
}

fn options(nonce: u64, previous_nonce: Option<u64>) -> TableOptions {
    TableOptions { node: "a".parse().unwrap(), nonce, previous_nonce, is_voter: true }
}

fn grant(token: u64) -> Change {
    let (node, ttl) = ("b".parse().unwrap(), Ttl::Fixed { ms: 9_000 });
    let grant = Grant { node, attempt: 77, token, ttl, bound_ms: 9_000, is_unanchored: false };
    Change::Grant { lock: format!("lock-{}", token % 1_000).parse().unwrap(), grant }
}

impl Node {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (mut file, state) = open(dir.path(), options(1, None)).unwrap();
        file.write(&state, Some(&[])).unwrap();
        Self { dir, file, state }
    }

    fn restart(&mut self, nonce: u64, previous_nonce: Option<u64>) -> &StoredTable {
        (self.file, self.state) = open(self.dir.path(), options(nonce, previous_nonce)).unwrap();
        self.file.write(&self.state, Some(&[])).unwrap();
        &self.state
    }

    fn append(&mut self, changes: impl IntoIterator<Item = Change>) {
        let changes: Vec<_> = changes.into_iter().collect();
        changes.iter().for_each(|change| self.state.table.apply(change));
        let index = self.state.version.index + changes.len() as u64;
        (self.state.cluster, self.state.version) = (5, TableVersion { term: 3, index });
        self.file.write(&self.state, Some(&changes)).unwrap();
    }

    fn end(&self) -> usize {
        self.file.log.as_ref().unwrap().end
    }

    /// Returns the file without the zeros after its log.
    fn used_bytes(&self) -> Vec<u8> {
        fs::read(&self.file.path).unwrap()[..self.end()].to_vec()
    }

    fn decode(&self, bytes: &[u8]) -> Result<StoredTable, LoadError> {
        format::decode(bytes, self.file.owner).map(|log| log.state)
    }
}

#[test]
fn state_survives_restarts_and_compaction() {
    let mut node = Node::new();
    let mut compactions = 0;
    for round in 0..120 {
        let before = node.end();
        node.append((round * 500..).take(500).map(grant));
        compactions += usize::from(node.end() < before);
        if round % 10 == 9 {
            let (expected, nonce) = (node.state.clone(), node.file.nonce);
            assert_eq!(node.restart(nonce + 1, Some(nonce)), &expected);
        }
    }
    assert!(compactions >= 2);
    assert_eq!(fs::metadata(&node.file.path).unwrap().len(), MIN_CAPACITY as u64);
}

#[test]
fn snapshot_replaces_the_table() {
    let mut node = Node::new();
    node.append([grant(1)]);
    let replaced = StoredTable { table: Table::default(), ..node.state.clone() };
    node.file.write(&replaced, None).unwrap();
    assert_eq!(node.restart(2, Some(1)), &replaced);
}

#[test]
fn table_is_stale_after_an_unrecorded_start() {
    let mut node = Node::new();
    node.append([grant(1)]);
    let stale = StoredTable { health: ReplicaHealth::Stale, ..node.state.clone() };
    assert_eq!(node.restart(3, Some(2)), &stale);
    assert_eq!(node.restart(4, Some(3)), &stale);
    for health in [ReplicaHealth::Lost, ReplicaHealth::Rescued] {
        node.state.health = health;
        node.append([]);
        assert_eq!(node.restart(9, Some(8)).health, health);
    }
}

#[test]
fn missing_or_foreign_file_counts_as_damaged() {
    let mut node = Node::new();
    node.append([grant(1)]);
    let other = TableOptions { node: "b".parse().unwrap(), ..options(2, Some(1)) };
    assert_eq!(open(node.dir.path(), other).unwrap().1, StoredTable::damaged());
    fs::remove_file(&node.file.path).unwrap();
    assert_eq!(node.restart(2, Some(1)), &StoredTable::damaged());
    assert_eq!(node.restart(3, Some(2)), &StoredTable::damaged());
}

#[test]
fn missing_file_of_a_non_voter_implies_no_grants() {
    let dir = tempfile::tempdir().unwrap();
    let non_voter = TableOptions { is_voter: false, ..options(2, Some(1)) };
    let (_, state) = open(dir.path(), non_voter).unwrap();
    assert_eq!(state, StoredTable { health: ReplicaHealth::Lost, ..StoredTable::default() });
}

#[test]
fn new_vote_store_discards_the_file() {
    let mut node = Node::new();
    node.append([grant(1)]);
    assert_eq!(node.restart(2, None), &StoredTable::default());
    assert_eq!(node.restart(3, Some(2)), &StoredTable::default());
}

#[test]
fn newer_format_fails_startup_and_leaves_file_intact() {
    let node = Node::new();
    fs::write(&node.file.path, format::preamble(2)).unwrap();
    let error = open(node.dir.path(), options(2, Some(1))).unwrap_err();
    assert!(matches!(error, StoreError::NewerTable { version: 2, .. }), "{error}");
    assert_eq!(fs::read(&node.file.path).unwrap(), format::preamble(2));
}

#[test]
fn corruption_is_detected_instead_of_rolling_back() {
    let mut node = Node::new();
    node.append([grant(1)]);
    node.append([grant(2)]);
    let last = node.end();
    node.append([grant(3)]);
    let good = node.used_bytes();
    for offset in (0..44).chain(LOG_START..good.len()) {
        let mut flipped = good.clone();
        flipped[offset] ^= 0x10;
        assert_eq!(node.decode(&flipped), Err(LoadError::Damaged), "a bit at {offset}");
    }
    for offset in (0..40).chain(LOG_START..last - 8) {
        let mut zeroed = good.clone();
        zeroed[offset..].fill(0);
        assert_eq!(node.decode(&zeroed), Err(LoadError::Damaged), "zeros from {offset}");
        assert_eq!(node.decode(&good[..offset]), Err(LoadError::Damaged), "cut at {offset}");
    }
}

#[test]
fn crash_during_a_write_leaves_either_state() {
    let mut node = Node::new();
    node.append([grant(1)]);
    let (old_state, mut old) = (node.state.clone(), node.used_bytes());
    node.append((2..50).map(grant));
    let (new_state, new) = (node.state.clone(), node.used_bytes());
    old.resize(new.len(), 0);
    let differs = |&index: &usize| old.chunks(512).nth(index) != new.chunks(512).nth(index);
    let sectors: Vec<usize> = (0..new.len().div_ceil(512)).filter(differs).collect();
    assert!(sectors.len() >= 4, "the header and a record of several sectors");
    for subset in 0..1_usize << sectors.len() {
        let mut disk = old.clone();
        for (_, sector) in sectors.iter().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1) {
            let range = sector * 512..new.len().min((sector + 1) * 512);
            disk[range.clone()].copy_from_slice(&new[range]);
        }
        let expected = if disk == new { &new_state } else { &old_state };
        disk.resize(MIN_CAPACITY, 0);
        fs::write(&node.file.path, disk).unwrap();
        assert_eq!(node.restart(2, Some(1)), expected, "sectors {subset:b}");
        assert!(format::is_zero(&fs::read(&node.file.path).unwrap()[node.end()..]));
        assert_eq!(node.restart(3, Some(2)), expected);
    }
}

#[test]
fn appends_use_spare_capacity_while_compaction_fails() {
    let mut node = Node::new();
    let temp_path = node.file.path.with_extension("new");
    fs::create_dir(&temp_path).unwrap();
    while node.end() < MIN_CAPACITY * 3 / 4 {
        node.append((0..500).map(grant));
    }
    assert_eq!(node.decode(&node.used_bytes()).as_ref(), Ok(&node.state));
    fs::remove_dir(&temp_path).unwrap();
    (0..10).for_each(|_| node.append((0..500).map(grant)));
    assert!(node.end() < MIN_CAPACITY / 2);
}

#[test]
fn removed_file_is_written_again() {
    let mut node = Node::new();
    node.append([grant(1)]);
    fs::remove_file(&node.file.path).unwrap();
    node.append([grant(2)]);
    let expected = node.state.clone();
    assert_eq!(node.restart(2, Some(1)), &expected);
}

/// Every later release has to read these bytes. Never regenerate them: add a format version
/// instead.
#[test]
fn format_1_is_frozen() {
    const HEADER: &str = "\
        52524c4f434b53000100000050b452dd8cec01864cdc63af2e10000000000000c310000000000000248aaed4";
    const RECORDS: &str = "\
        93389c0226000000010000000000000000000000000000000000000000000000000000000000000000010000\
        00002742b2f48d00000001000000000000000500000000000000030000000000000006000000000000000300\
        0001000101066c6f636b2d3101624d0101fb2823fb28230002076e696768746c7905076e696768746c790361\
        6e6e03076e696768746c790401624d03616e6efd00000000000100001e0001fd000000000002000002018f01\
        fbdc0504076e696768746c7903616e6efbe803";
    let (lock, user) = ("nightly".parse().unwrap(), "ann".parse().unwrap());
    let invocation = Invocation { user, due_ms: 1 << 40, within_ms: 30, force: false, retry: true };
    let run = Run {
        token: 4,
        node: "b".parse().unwrap(),
        attempt: 77,
        invocation,
        started_ms: 1 << 41,
        outcome: Outcome::Interrupted,
        exit_status: Some(143),
        duration_ms: Some(1_500),
    };
    let mut node = Node::new();
    node.state.health = ReplicaHealth::Rescued;
    node.append([
        Change::Flags(TableFlags { settling: true, quarantined: false, has_granted: true }),
        grant(1),
        Change::Release { lock },
        Change::ForgetJob { job: JobKey { lock, user } },
        Change::Run { lock, run },
        Change::LastSuccess { job: JobKey { lock, user }, at_ms: 1_000 },
    ]);
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let used_bytes = node.used_bytes();
    assert_eq!([hex(&used_bytes[..44]), hex(&used_bytes[LOG_START..])], [HEADER, RECORDS]);
    assert_eq!(node.decode(&used_bytes), Ok(node.state));
}
