//! The thread that writes the vote store, so that a slow disk never delays a heartbeat.
//!
//! 1. Each request is answered once, in the order of the requests of its kind.
//! 2. A request is answered as done only when it, or a later one of its kind, was written.
//! 3. A disk that hangs blocks only this thread.

use core::time::Duration;
use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Instant as Monotonic;
use tokio::sync::mpsc;

use super::Store;
use ringrift_proto::node::{Persisted, Write};

/// The most requests that wait for the disk. The loop answers further ones as failed. A healthy
/// disk has a few.
pub const QUEUE: usize = 256;

/// One write that the node asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRequest {
    /// Echoed by the answer.
    pub number: u64,
    pub write: Write,
    /// The newest version of the formats that all voters read.
    pub version: u8,
}

/// The answer to a request.
#[derive(Debug)]
pub struct WriteResult {
    pub persisted: Persisted,
    /// How long the write took; on the first answer that belongs to it.
    pub took: Option<Duration>,
    /// Why the write failed; on the first answer that belongs to it.
    pub error: Option<io::Error>,
}

/// The store, as the thread sees it; a trait, so that tests can make it fail.
pub trait Disk: Send + 'static {
    /// Carries out one write, in no later version than that.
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

/// Starts the thread, which ends when the returned sender is dropped. The receiver gets the answers.
///
/// # Errors
/// The system has no thread left.
pub fn spawn(
    mut disk: impl Disk,
) -> io::Result<(SyncSender<WriteRequest>, mpsc::Receiver<WriteResult>)> {
    let (requests, queue) = sync_channel(QUEUE);
    let (answers, answered) = mpsc::channel(QUEUE);
    let run = move || run(&mut disk, &queue, &answers);
    thread::Builder::new().name("store".into()).spawn(run)?;
    Ok((requests, answered))
}

fn run(disk: &mut impl Disk, queue: &Receiver<WriteRequest>, answers: &mpsc::Sender<WriteResult>) {
    while let Ok(first) = queue.recv() {
        let waiting = queue.try_iter().take(QUEUE);
        let batch: Vec<WriteRequest> = core::iter::once(first).chain(waiting).collect();
        for answer in write_batch(disk, &batch) {
            if answers.blocking_send(answer).is_err() {
                return;
            }
        }
    }
}

/// Writes the newest request of each kind, which makes the earlier ones obsolete, and answers them
/// all.
fn write_batch(disk: &mut impl Disk, batch: &[WriteRequest]) -> Vec<WriteResult> {
    let is_record = |request: &WriteRequest| matches!(request.write, Write::Record { .. });
    let mut answers = Vec::with_capacity(batch.len());
    let mut kinds: Vec<bool> = batch.iter().map(is_record).collect();
    kinds.dedup();
    kinds.truncate(2);
    for kind in kinds {
        let of_kind = || batch.iter().filter(|request| is_record(request) == kind);
        let Some(newest) = of_kind().next_back() else { continue };
        let began = Monotonic::now();
        let mut error = disk.write(newest.write.clone(), newest.version).err();
        let mut took = kind.then(|| began.elapsed());
        let done = error.is_none();
        answers.extend(of_kind().map(|request| WriteResult {
            persisted: Persisted { number: request.number, done },
            took: took.take(),
            error: error.take(),
        }));
    }
    answers
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_proto::election::record::{Promise, VoteRecord};
    use ringrift_proto::time::Instant;

    #[derive(Default)]
    struct Scripted {
        written: Vec<Write>,
        failures: u32,
    }

    impl Disk for Scripted {
        fn write(&mut self, write: Write, _version: u8) -> io::Result<()> {
            self.written.push(write);
            if self.failures == 0 {
                return Ok(());
            }
            self.failures -= 1;
            Err(io::Error::other("injected"))
        }
    }

    fn disk(failures: u32) -> Scripted {
        Scripted { written: Vec::new(), failures }
    }

    fn record(term: u64) -> Write {
        Write::Record { record: VoteRecord { term, ..VoteRecord::new(Duration::ZERO) }, store: 1 }
    }

    fn promise(term: u64) -> Write {
        let until = Instant::from_nanos(term);
        Write::Promise(Some(Promise { to: "a".parse().unwrap(), nonce: 1, term, until }))
    }

    fn requests(writes: &[Write]) -> Vec<WriteRequest> {
        let request = |(number, write): (u64, &Write)| WriteRequest {
            number,
            write: write.clone(),
            version: 1,
        };
        (1..).zip(writes).map(request).collect()
    }

    fn told(answers: &[WriteResult]) -> Vec<(u64, bool)> {
        answers.iter().map(|answer| (answer.persisted.number, answer.persisted.done)).collect()
    }

    #[test]
    fn a_later_request_stands_for_earlier_ones_of_its_kind_and_all_are_answered() {
        let mut disk = disk(0);
        let batch = [promise(1), record(1), promise(2), record(2), promise(3)];
        let answers = write_batch(&mut disk, &requests(&batch));
        assert_eq!(disk.written, [promise(3), record(2)]);
        assert_eq!(told(&answers), [(1, true), (3, true), (5, true), (2, true), (4, true)]);
        // One fsync, reported once.
        assert_eq!(answers.iter().filter(|answer| answer.took.is_some()).count(), 1);
    }

    #[test]
    fn a_batch_of_one_kind_touches_the_other_file_not() {
        let mut disk = disk(0);
        write_batch(&mut disk, &requests(&[record(1), record(2)]));
        write_batch(&mut disk, &requests(&[promise(1)]));
        assert_eq!(disk.written, [record(2), promise(1)]);
    }

    #[test]
    fn a_failed_record_fails_all_that_it_stood_for_and_no_promise() {
        let mut disk = disk(1);
        let answers = write_batch(&mut disk, &requests(&[record(1), record(2), promise(1)]));
        assert_eq!(told(&answers), [(1, false), (2, false), (3, true)]);
        assert!(answers[0].error.is_some());
    }

    #[test]
    fn the_thread_answers_and_ends_with_its_queue() {
        let (queue, mut answered) = spawn(Scripted::default()).unwrap();
        for request in requests(&[record(1), promise(1)]) {
            queue.send(request).unwrap();
        }
        let mut numbers = [0, 0].map(|_: u64| answered.blocking_recv().unwrap().persisted.number);
        numbers.sort_unstable();
        assert_eq!(numbers, [1, 2]);
        drop(queue);
        assert!(answered.blocking_recv().is_none());
    }
}
