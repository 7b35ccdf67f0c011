//! A bounded queue in front of standard error, so that logging never blocks on a slow reader.

use core::time::Duration;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

/// The capacity of the queue, in lines.
pub const MAX_WAITING_LINES: usize = 2_048;

/// How long an exiting process waits for queued lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Buffers lines for a writer that may be slow or stuck. When the queue is full, new lines are
/// dropped and counted.
#[derive(Debug, Default)]
pub struct LogQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// Whether a dequeued line is still being written.
    writing: bool,
    dropped: u64,
}

impl LogQueue {
    /// Creates a queue and spawns the thread that drains it into `writer`.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub(super) fn spawn(mut writer: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let writer_queue = Arc::clone(&queue);
        thread::Builder::new().name("log".to_owned()).spawn(move || {
            // This thread never ends, and may start before `lock` blocks the signals that it reads
            // from a descriptor. Delivered here, they would kill the process.
            let _ = nix::sys::signal::SigSet::all().thread_block();
            loop {
                let failed = writer.write_all(&writer_queue.wait_for_line()).is_err();
                let mut state = writer_queue.lock();
                state.dropped += u64::from(failed);
                state.writing = false;
                drop(state);
                writer_queue.changed.notify_all();
            }
        })?;
        Ok(queue)
    }

    /// Returns the number of lines lost to a full queue or a write error.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_for_line(&self) -> Vec<u8> {
        let mut state = self.lock();
        loop {
            if let Some(line) = state.lines.pop_front() {
                state.writing = true;
                return line;
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

/// Writes a single message to standard error. A full pipe that nobody reads must not hold up the
/// process for long, because its supervisor is waiting for it.
pub fn write_with_timeout(text: &str) {
    if let Ok(queue) = LogQueue::spawn(io::stderr()) {
        let _infallible = (&*queue).write_all(text.as_bytes());
        drop(FlushGuard(queue));
    }
}

/// Treats each write as one line, which is how `tracing` writes.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.lock();
        if state.lines.len() < MAX_WAITING_LINES {
            state.lines.push_back(line.to_vec());
            self.changed.notify_all();
        } else {
            state.dropped += 1;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Flushes the queue when dropped, waiting for at most one second.
#[derive(Debug)]
#[must_use = "queued lines are lost at exit unless this guard is kept"]
pub struct FlushGuard(pub(super) Arc<LogQueue>);

impl FlushGuard {
    /// Returns the queue, for its count of dropped lines.
    #[must_use]
    pub fn queue(&self) -> Arc<LogQueue> {
        Arc::clone(&self.0)
    }
}

impl Drop for FlushGuard {
    fn drop(&mut self) {
        let has_unwritten_lines = |state: &mut State| state.writing || !state.lines.is_empty();
        let _ =
            self.0.changed.wait_timeout_while(self.0.lock(), FLUSH_TIMEOUT, has_unwritten_lines);
    }
}
