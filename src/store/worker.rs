//! The thread that writes the vote store, so that a slow disk never delays a heartbeat.
//!
//! # Invariants
//!
//! 1. Each request gets exactly one result, in order among requests of its kind (record or
//!    promise).
//! 2. A request succeeds only once it, or a later one of its kind, has been written.
//! 3. A hung disk blocks only this thread.

use core::time::Duration;
use ringrift_proto::node::{Persisted, Write};
use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Instant as Monotonic;
use tokio::sync::mpsc;

use super::Store;

/// Capacity of the request queue. The event loop fails further writes. With a healthy disk, only a
/// few are queued.
pub const QUEUE_CAPACITY: usize = 256;

/// A write that the node has requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRequest {
    /// Echoed in the result.
    pub write_id: u64,
    pub write: Write,
    /// The newest format version that all voters can read.
    pub version: u8,
}

/// The file that a write goes to. A write supersedes all earlier ones of its kind.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    Record,
    Promise,
}

impl WriteRequest {
    const fn kind(&self) -> WriteKind {
        match self.write {
            Write::Record { .. } => WriteKind::Record,
            Write::Promise(_) => WriteKind::Promise,
        }
    }
}

/// The result of a [`WriteRequest`].
#[derive(Debug)]
pub struct WriteResult {
    pub persisted: Persisted,
    /// How long a record write took. Set only on the first of the results that the write covers.
    pub took: Option<Duration>,
    /// Why the write failed. Set only on the first of the results that the write covers.
    pub error: Option<io::Error>,
}

/// The thread's view of the store. It is a trait so that tests can inject failures.
pub trait Disk: Send + 'static {
    /// Performs one write, in a format no newer than `version`.
    ///
    /// # Errors
    /// The data may not be on stable storage.
    fn write(&mut self, write: Write, version: u8) -> io::Result<()>;
}

impl Disk for Store {
    fn write(&mut self, write: Write, version: u8) -> io::Result<()> {
        match write {
            Write::Record { record, store } => self.write_record(record, store, version),
            Write::Promise(promise) => self.write_promise(promise),
        }
    }
}

/// Spawns the writer thread, and returns its request and result queues. It exits when the sender is
/// dropped.
///
/// # Errors
/// The thread cannot be created.
pub fn spawn(
    mut disk: impl Disk,
) -> io::Result<(SyncSender<WriteRequest>, mpsc::Receiver<WriteResult>)> {
    let (requests, queue) = sync_channel(QUEUE_CAPACITY);
    let (results, completed) = mpsc::channel(QUEUE_CAPACITY);
    thread::Builder::new().name("store".into()).spawn(move || run(&mut disk, &queue, &results))?;
    Ok((requests, completed))
}

fn run(disk: &mut impl Disk, queue: &Receiver<WriteRequest>, results: &mpsc::Sender<WriteResult>) {
    while let Ok(first) = queue.recv() {
        let queued = queue.try_iter().take(QUEUE_CAPACITY);
        let batch: Vec<WriteRequest> = core::iter::once(first).chain(queued).collect();
        for result in write_batch(disk, &batch) {
            if results.blocking_send(result).is_err() {
                return;
            }
        }
    }
}

/// Performs at most one write of each kind, starting with the kind that was requested first.
/// Returns a result for every request.
fn write_batch(disk: &mut impl Disk, batch: &[WriteRequest]) -> Vec<WriteResult> {
    let Some(first) = batch.first() else { return Vec::new() };
    let (first_kind, other_kind): (Vec<_>, Vec<_>) =
        batch.iter().partition(|request| request.kind() == first.kind());
    let mut results = write_newest(disk, &first_kind);
    results.extend(write_newest(disk, &other_kind));
    results
}

/// Writes the newest of `requests`, which are of one kind, and gives all of them its outcome.
fn write_newest(disk: &mut impl Disk, requests: &[&WriteRequest]) -> Vec<WriteResult> {
    let Some(newest) = requests.last() else { return Vec::new() };

    let started_at = Monotonic::now();
    let mut error = disk.write(newest.write.clone(), newest.version).err();
    let mut took = match newest.kind() {
        WriteKind::Record => Some(started_at.elapsed()),
        // The promise file is not synced, so it says nothing about the disk's speed.
        WriteKind::Promise => None,
    };

    let succeeded = error.is_none();
    let mut results = Vec::with_capacity(requests.len());
    for request in requests {
        let persisted = Persisted { write_id: request.write_id, succeeded };
        results.push(WriteResult { persisted, took: took.take(), error: error.take() });
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_proto::election::record::{Promise, VoteRecord};
    use ringrift_proto::time::Instant;

    #[derive(Default)]
    struct ScriptedDisk {
        written: Vec<Write>,
        failures: u32,
    }

    impl Disk for ScriptedDisk {
        fn write(&mut self, write: Write, _version: u8) -> io::Result<()> {
            self.written.push(write);
            if self.failures == 0 {
                return Ok(());
            }
            self.failures -= 1;
            Err(io::Error::other("injected"))
        }
    }

    fn disk(failures: u32) -> ScriptedDisk {
        ScriptedDisk { written: Vec::new(), failures }
    }

    fn record(term: u64) -> Write {
        Write::Record { record: VoteRecord { term, ..VoteRecord::new(Duration::ZERO) }, store: 1 }
    }

    fn promise(term: u64) -> Write {
        let until = Instant::from_nanos(term);
        Write::Promise(Some(Promise { to: "a".parse().unwrap(), nonce: 1, term, until }))
    }

    fn requests(writes: &[Write]) -> Vec<WriteRequest> {
        let request = |(write_id, write): (u64, &Write)| WriteRequest {
            write_id,
            write: write.clone(),
            version: 1,
        };
        (1..).zip(writes).map(request).collect()
    }

    fn outcomes(results: &[WriteResult]) -> Vec<(u64, bool)> {
        results
            .iter()
            .map(|result| (result.persisted.write_id, result.persisted.succeeded))
            .collect()
    }

    #[test]
    fn later_request_supersedes_earlier_ones() {
        let mut disk = disk(0);
        let batch = [promise(1), record(1), promise(2), record(2), promise(3)];
        let results = write_batch(&mut disk, &requests(&batch));
        assert_eq!(disk.written, [promise(3), record(2)]);
        assert_eq!(outcomes(&results), [(1, true), (3, true), (5, true), (2, true), (4, true)]);
        // One fsync, reported once.
        assert_eq!(results.iter().filter(|result| result.took.is_some()).count(), 1);
    }

    #[test]
    fn batch_of_one_kind_writes_one_file() {
        let mut disk = disk(0);
        write_batch(&mut disk, &requests(&[record(1), record(2)]));
        write_batch(&mut disk, &requests(&[promise(1)]));
        assert_eq!(disk.written, [record(2), promise(1)]);
    }

    #[test]
    fn failed_record_fails_superseded_records_only() {
        let mut disk = disk(1);
        let results = write_batch(&mut disk, &requests(&[record(1), record(2), promise(1)]));
        assert_eq!(outcomes(&results), [(1, false), (2, false), (3, true)]);
        assert!(results[0].error.is_some());
    }

    #[test]
    fn thread_replies_and_exits() {
        let (queue, mut completed) = spawn(ScriptedDisk::default()).unwrap();
        for request in requests(&[record(1), promise(1)]) {
            queue.send(request).unwrap();
        }
        let mut write_ids =
            [0, 0].map(|_: u64| completed.blocking_recv().unwrap().persisted.write_id);
        write_ids.sort_unstable();
        assert_eq!(write_ids, [1, 2]);
        drop(queue);
        assert!(completed.blocking_recv().is_none());
    }
}
