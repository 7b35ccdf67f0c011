//! A byte stream encrypted with a Noise session.
//!
//! ```text
//! record: length u16, big-endian | Noise transport message
//! ```
//!
//! Each direction numbers its records implicitly, so a modified, repeated, dropped or foreign
//! record fails to decrypt. No byte of a record is returned before the whole record is
//! authenticated. A record without payload marks the end of a direction, which distinguishes a
//! close from a truncation.

use core::fmt;
use core::ops::Range;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use snow::TransportState;
use std::io::{self, ErrorKind};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::noise::TAG_LEN;

const PREFIX_LEN: usize = 2;

/// The maximum plaintext in one record, in bytes.
const MAX_PAYLOAD: usize = u16::MAX as usize - TAG_LEN;

/// The maximum number of records that are sent with one system call.
const MAX_BATCH: usize = 4;

/// The maximum plaintext in one write, in bytes. Reads and writes of this size are the most
/// efficient.
pub const MAX_WRITE: usize = MAX_BATCH * MAX_PAYLOAD;

/// The initial size of the receive buffer, which grows only for connections that carry bulk data.
const MIN_BUFFER: usize = 2_048;

/// Each direction changes its key after this many records, at most 4 GiB, which is far below the
/// usage limit of AES-GCM (RFC 8446, section 5.5).
const REKEY_INTERVAL: u64 = 1 << 16;

/// Encrypts what is written to `S` and decrypts what is read from it.
///
/// A write may leave records buffered; flush to send them. Shutting down sends the closing record
/// and leaves `S` open, because some proxies, such as Tailscale's, answer a half-close by closing
/// both directions.
pub struct SecureStream<S> {
    inner: S,
    session: TransportState,
    /// Ciphertext from `inner`.
    received: Buffer,
    /// Plaintext that did not fit the reader's buffer.
    decrypted: Buffer,
    /// The rest of the records that are being sent.
    unsent: Buffer,
    read_state: ReadState,
    sent_close: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadState {
    Open,
    Closed,
    /// A record failed to authenticate, and nothing after it can be trusted.
    Failed,
}

/// A byte buffer, and the range of it that has not been consumed.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    pending: Range<usize>,
}

impl Buffer {
    fn pending(&self) -> &[u8] {
        &self.bytes[self.pending.clone()]
    }

    /// Appends `length` bytes, and returns them to be filled.
    fn append(&mut self, length: usize) -> &mut [u8] {
        if self.pending.is_empty() {
            self.pending = 0..0;
        }
        let start = self.pending.end;
        self.pending.end += length;
        self.grow(self.pending.end);
        &mut self.bytes[start..self.pending.end]
    }

    fn grow(&mut self, length: usize) {
        if self.bytes.len() < length {
            self.bytes.resize(length, 0);
        }
    }

    /// Returns the length of the next record including its prefix, or of the prefix while that is
    /// incomplete.
    fn record_length(&self) -> usize {
        let prefix = self.pending().first_chunk().copied().unwrap_or_default();
        PREFIX_LEN + usize::from(u16::from_be_bytes(prefix))
    }

    fn has_record(&self) -> bool {
        self.pending.len() >= self.record_length()
    }
}

impl<S> SecureStream<S> {
    /// Wraps a connection whose handshake is complete. `received` holds the bytes that arrived
    /// after the handshake.
    pub fn new(inner: S, session: TransportState, received: Vec<u8>) -> Self {
        Self {
            inner,
            session,
            received: Buffer { pending: 0..received.len(), bytes: received },
            decrypted: Buffer::default(),
            unsent: Buffer::default(),
            read_state: ReadState::Open,
            sent_close: false,
        }
    }

    pub const fn get_ref(&self) -> &S {
        &self.inner
    }

    /// Appends a record with at most [`MAX_PAYLOAD`] bytes to the send buffer.
    fn seal(&mut self, payload: &[u8]) {
        let length = u16::try_from(payload.len() + TAG_LEN).expect("the payload fits a record");
        let record = self.unsent.append(PREFIX_LEN + usize::from(length));
        let (prefix, message) = record.split_at_mut(PREFIX_LEN);
        prefix.copy_from_slice(&length.to_be_bytes());
        self.session
            .write_message(payload, message)
            .expect("the payload fits a record, and no connection exhausts the nonces");

        if self.session.sending_nonce().is_multiple_of(REKEY_INTERVAL) {
            self.session.rekey_outgoing();
        }
    }

    /// Returns whether a further record has arrived, and can be decrypted directly into `out`.
    fn can_open_into(&self, out: &ReadBuf<'_>) -> bool {
        self.read_state == ReadState::Open
            && self.decrypted.pending.is_empty()
            && self.received.has_record()
            && self.received.record_length() <= PREFIX_LEN + out.remaining() + TAG_LEN
    }

    /// Decrypts the complete record at the start of the receive buffer, directly into `out` if it
    /// fits.
    fn open(&mut self, out: &mut ReadBuf<'_>) {
        let record_len = self.received.record_length();
        let message = &self.received.pending()[PREFIX_LEN..record_len];
        let Some(length) = message.len().checked_sub(TAG_LEN) else {
            self.read_state = ReadState::Failed;
            return;
        };

        let fits = length <= out.remaining();
        let payload =
            if fits { out.initialize_unfilled_to(length) } else { self.decrypted.append(length) };
        if self.session.read_message(message, payload).is_err() {
            self.decrypted.pending = 0..0;
            self.read_state = ReadState::Failed;
            return;
        }

        self.received.pending.start += record_len;
        if self.session.receiving_nonce().is_multiple_of(REKEY_INTERVAL) {
            self.session.rekey_incoming();
        }

        if length == 0 {
            self.read_state = ReadState::Closed;
        } else if fits {
            out.advance(length);
        }
    }
}

impl<S: AsyncRead + Unpin> SecureStream<S> {
    /// Reads until the receive buffer starts with a complete record.
    fn poll_record(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let buffer = &mut self.received;
        while !buffer.has_record() {
            let record_len = buffer.record_length();
            if buffer.pending.is_empty() || buffer.pending.start + record_len > buffer.bytes.len() {
                buffer.bytes.copy_within(buffer.pending.clone(), 0);
                buffer.pending = 0..buffer.pending.len();
                buffer.grow((MAX_BATCH * record_len).max(MIN_BUFFER));
            }

            let mut free = ReadBuf::new(&mut buffer.bytes[buffer.pending.end..]);
            ready!(Pin::new(&mut self.inner).poll_read(cx, &mut free))?;
            if free.filled().is_empty() {
                let message = "the encrypted stream was truncated";
                return Poll::Ready(Err(io::Error::new(ErrorKind::UnexpectedEof, message)));
            }
            buffer.pending.end += free.filled().len();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> SecureStream<S> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.pending.is_empty() {
            match ready!(Pin::new(&mut self.inner).poll_write(cx, self.unsent.pending()))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                sent => self.unsent.pending.start += sent,
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SecureStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let space = out.remaining();
        if self.decrypted.pending.is_empty() && self.read_state == ReadState::Open {
            ready!(self.poll_record(cx))?;
            self.open(out);
            while self.can_open_into(out) {
                self.open(out);
            }
        }

        // The authentic records before a failure are returned first.
        if self.read_state == ReadState::Failed && out.remaining() == space {
            let message = "an encrypted record failed authentication";
            return Poll::Ready(Err(io::Error::new(ErrorKind::InvalidData, message)));
        }

        let length = self.decrypted.pending.len().min(out.remaining());
        out.put_slice(&self.decrypted.pending()[..length]);
        self.decrypted.pending.start += length;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for SecureStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.sent_close {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        ready!(self.poll_send(cx))?;

        let bytes = &bytes[..bytes.len().min(MAX_WRITE)];
        // No chunk is empty, which would close the stream.
        for payload in bytes.chunks(MAX_PAYLOAD) {
            self.seal(payload);
        }
        let _pending = self.poll_send(cx)?;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.sent_close {
            self.seal(&[]);
            self.sent_close = true;
        }
        self.poll_flush(cx)
    }
}

impl<S: fmt::Debug> fmt::Debug for SecureStream<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecureStream").field("inner", &self.inner).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
