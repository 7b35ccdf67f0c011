//! Collects the output of the command that the demo's leader runs.

use ringrift_wire::NodeId;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use tokio::sync::mpsc;

use crate::terminal::text::sanitize;

/// A longer line is split, so that a command without line breaks cannot exhaust the memory.
const MAX_LINE_BYTES: u64 = 4_096;

/// Sends each line of a voter's standard output to `lines`, prefixed with the voter's name.
pub(super) async fn forward(
    id: NodeId,
    output: impl AsyncRead + Unpin,
    lines: mpsc::Sender<String>,
) {
    let mut reader = BufReader::new(output);
    loop {
        let mut bytes = Vec::new();
        let result = (&mut reader).take(MAX_LINE_BYTES).read_until(b'\n', &mut bytes).await;
        if !matches!(result, Ok(1..)) {
            return;
        }

        let text = sanitize(&String::from_utf8_lossy(&bytes).replace('\t', " "));
        if lines.send(format!("[{id}] {text}")).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lines_are_named_and_cannot_control_the_terminal() {
        let (sender, mut receiver) = mpsc::channel(8);
        forward("a".parse().unwrap(), &b"one\ttwo\r\n\x1b[2J\xff\nlast"[..], sender).await;

        let mut lines = Vec::new();
        receiver.recv_many(&mut lines, 8).await;
        assert_eq!(lines, ["[a] one two", "[a] [2J\u{fffd}", "[a] last"]);
    }
}
