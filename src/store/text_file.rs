//! Small text files in the data directory, which are replaced atomically in the background.
//!
//! Other nodes can supply their contents again, so a failed read or write is only logged.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Sender};
use std::thread;
use tracing::warn;

/// Returns the contents of a file, or an empty string if it cannot be read.
pub(super) fn read(data_dir: &Path, file: &str) -> String {
    match fs::read_to_string(data_dir.join(file)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => {
            warn!(file, %error, "cannot read a file in the data directory");
            String::new()
        }
    }
}

/// Replaces a file, and waits until that is durable.
pub(crate) fn write(data_dir: &Path, file: &str, text: &str) -> io::Result<()> {
    let temporary = data_dir.join(file).with_extension("new");
    let mut output = super::file::create(&temporary)?;
    output.write_all(text.as_bytes())?;
    output.sync_all()?;
    fs::rename(temporary, data_dir.join(file))?;
    super::sync_dir(data_dir)
}

/// Writes one file on a thread that starts with the first write, which most nodes never make.
#[derive(Debug)]
pub struct Writer {
    data_dir: PathBuf,
    file: &'static str,
    queue: Option<Sender<String>>,
}

impl Writer {
    #[must_use]
    pub const fn new(data_dir: PathBuf, file: &'static str) -> Self {
        Self { data_dir, file, queue: None }
    }

    /// Queues a write without waiting for it.
    pub fn store(&mut self, text: String) {
        if let Err(error) = self.enqueue(text) {
            warn!(file = self.file, %error, "cannot write a file in the data directory");
        }
    }

    fn enqueue(&mut self, text: String) -> io::Result<()> {
        let queue = match self.queue.take() {
            Some(queue) => queue,
            None => self.spawn()?,
        };
        // If the thread has exited, the next write starts another.
        if queue.send(text).is_ok() {
            self.queue = Some(queue);
        }
        Ok(())
    }

    fn spawn(&self) -> io::Result<Sender<String>> {
        let (queue, writes) = mpsc::channel::<String>();
        let data_dir = self.data_dir.clone();
        let file = self.file;
        thread::Builder::new().name(file.to_owned()).spawn(move || {
            while let Ok(first) = writes.recv() {
                let latest = writes.try_iter().last().unwrap_or(first);
                if let Err(error) = write(&data_dir, file, &latest) {
                    warn!(file, %error, "cannot write a file in the data directory");
                }
            }
        })?;
        Ok(queue)
    }
}
