//! The thread that writes the lock table. It is separate from the vote store's, so that it never
//! delays a vote.

use core::time::Duration;
use ringrift_proto::locks::{StoredTable, TableWrite};
use ringrift_wire::Change;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::{io, thread};
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::TableFile;

/// How often to retry the write that records this start. The node retries its own writes, but an
/// observer never makes one.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the thread, whose first write records this start with the `loaded` table.
///
/// The receiver reports whether each write succeeded. `on_error` is called with the error when
/// writes begin to fail, and with `None` when they work again. The thread ends when the sender is
/// dropped.
///
/// # Errors
/// Returns an error if the thread cannot be created.
pub fn spawn(
    file: TableFile,
    loaded: StoredTable,
    on_error: impl Fn(Option<String>) + Send + 'static,
) -> io::Result<(SyncSender<TableWrite>, mpsc::Receiver<bool>)> {
    let (writes, queue) = sync_channel(1);
    let (results, completed) = mpsc::channel(1);
    let mut worker = Worker { file, on_error, is_failing: false };

    // Write on the calling thread, so that the start is recorded before the node can vote.
    let succeeded = worker.write(&loaded, Some(&[]));
    let unrecorded = if succeeded { None } else { Some(loaded) };

    thread::Builder::new()
        .name("lock-table".into())
        .spawn(move || worker.run(unrecorded, &queue, &results))?;
    Ok((writes, completed))
}

struct Worker<F> {
    file: TableFile,
    on_error: F,
    is_failing: bool,
}

impl<F: Fn(Option<String>)> Worker<F> {
    fn run(
        &mut self,
        mut unrecorded: Option<StoredTable>,
        queue: &Receiver<TableWrite>,
        results: &mpsc::Sender<bool>,
    ) {
        loop {
            let timeout = if unrecorded.is_some() { RETRY_INTERVAL } else { Duration::MAX };
            match queue.recv_timeout(timeout) {
                Ok(TableWrite { state, changes }) => {
                    unrecorded = None;
                    let succeeded = self.write(&state, changes.as_deref());
                    if results.blocking_send(succeeded).is_err() {
                        return;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {
                    let Some(state) = &unrecorded else { continue };
                    let succeeded = self.write(state, None);
                    if succeeded {
                        unrecorded = None;
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Returns whether the write succeeded.
    fn write(&mut self, state: &StoredTable, changes: Option<&[Change]>) -> bool {
        // After a failure, the file's state is unknown, so only a snapshot can follow.
        let changes = if self.is_failing { None } else { changes };
        let result = self.file.write(state, changes);

        let path = self.file.path.display();
        match &result {
            Err(error) if !self.is_failing => {
                warn!(%path, %error, "cannot write the lock table");
                (self.on_error)(Some(format!("{path}: {error}")));
            }
            Ok(()) if self.is_failing => {
                info!(%path, "lock table is writable again");
                (self.on_error)(None);
            }
            _ => {}
        }

        self.is_failing = result.is_err();
        result.is_ok()
    }
}
