//! Newline-delimited JSON, which a node's processes use to communicate.

use core::marker::PhantomData;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::ErrorKind;
use tokio::net::UnixStream;

/// Maximum line length in bytes, enough for the longest argument list that the kernel allows.
const MAX_LINE: usize = 1 << 23;

/// Encodes a message as one line.
pub(crate) fn to_line(message: &impl Serialize) -> Vec<u8> {
    // Serialising plain data into memory cannot fail; a reader skips an empty line.
    let mut line = serde_json::to_vec(message).unwrap_or_default();
    line.push(b'\n');
    line
}

/// Reassembles messages from a byte stream.
#[derive(Debug)]
pub(crate) struct LineReader<T> {
    pending: Vec<u8>,
    message: PhantomData<T>,
}

impl<T> Default for LineReader<T> {
    fn default() -> Self {
        Self { pending: Vec::new(), message: PhantomData }
    }
}

impl<T: DeserializeOwned> LineReader<T> {
    /// Reads all available data. Returns the complete messages, and whether the stream is still
    /// open.
    pub(crate) fn receive(&mut self, stream: &UnixStream) -> (Vec<T>, bool) {
        let mut chunk = [0; 4_096];
        let mut messages = Vec::new();
        loop {
            match stream.try_read(&mut chunk) {
                Ok(0) => return (messages, false),
                Ok(length) => {
                    messages.extend(self.push(chunk.get(..length).unwrap_or_default()));
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return (messages, error.kind() == ErrorKind::WouldBlock),
            }
        }
    }

    /// Appends a chunk, and returns the messages that it completes. Invalid lines are skipped.
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Vec<T> {
        self.pending.extend_from_slice(chunk);
        // Only the new chunk can contain a newline.
        let Some(end) = chunk.iter().rposition(|&byte| byte == b'\n') else {
            if self.pending.len() > MAX_LINE {
                self.pending.clear();
            }
            return Vec::new();
        };

        let rest = self.pending.split_off(self.pending.len() - (chunk.len() - end - 1));
        let lines = core::mem::replace(&mut self.pending, rest);
        lines
            .split(|&byte| byte == b'\n')
            .filter_map(|line| serde_json::from_slice(line).ok())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_reassembled_from_any_chunk_size() {
        let sent = ["a\nb", "", "\u{e9}"].map(str::to_owned);
        let bytes: Vec<u8> = sent.iter().flat_map(to_line).collect();
        for size in 1..=bytes.len() {
            let mut lines = LineReader::<String>::default();
            let received: Vec<_> = bytes.chunks(size).flat_map(|chunk| lines.push(chunk)).collect();
            assert_eq!(received, sent, "chunks of {size}");
        }
    }

    #[test]
    fn garbage_is_skipped_with_bounded_memory() {
        let mut lines = LineReader::<String>::default();
        assert_eq!(lines.push(b"\n{}\nhello\n\"Idle\"\n"), ["Idle"]);
        for _ in 0..=MAX_LINE / 65_536 {
            assert!(lines.push(&[b'x'; 65_536]).is_empty());
        }
        assert!(lines.pending.len() <= 65_536);
    }
}
