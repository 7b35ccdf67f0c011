//! An established TCP connection, encrypted or not.

use core::pin::Pin;
use core::task::{Context, Poll};
use std::io;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::Revocation;
use super::secure_stream::SecureStream;

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Noise,
    /// Unencrypted: for nodes without a gossip key, or with `gossip.plaintext: send`.
    Keyless,
}

/// A byte stream over TCP. Writers must flush, because an encrypted channel buffers.
#[derive(Debug)]
pub struct Channel {
    transport: Transport,
    revocation: Revocation,
}

#[derive(Debug)]
enum Transport {
    Plain {
        stream: TcpStream,
        /// Bytes that were read together with the upgrade.
        received: Vec<u8>,
    },
    Secure(Box<SecureStream<TcpStream>>),
}

impl Channel {
    pub(super) fn plain(stream: TcpStream, received: Vec<u8>) -> Self {
        Self { transport: Transport::Plain { stream, received }, revocation: Revocation::default() }
    }

    pub(super) fn secure(stream: SecureStream<TcpStream>) -> Self {
        Self { transport: Transport::Secure(Box::new(stream)), revocation: Revocation::default() }
    }

    pub(super) fn with_revocation(self, revocation: Revocation) -> Self {
        Self { revocation, ..self }
    }

    /// Returns the revocation of this connection, after which its user must close it.
    #[must_use]
    pub fn revocation(&self) -> Revocation {
        self.revocation.clone()
    }

    /// Returns the underlying socket, for setting options.
    #[must_use]
    pub fn socket(&self) -> &TcpStream {
        match &self.transport {
            Transport::Plain { stream, .. } => stream,
            Transport::Secure(stream) => stream.get_ref(),
        }
    }

    #[must_use]
    pub const fn protocol(&self) -> Protocol {
        match &self.transport {
            Transport::Plain { .. } => Protocol::Keyless,
            Transport::Secure(_) => Protocol::Noise,
        }
    }

    fn writer(self: Pin<&mut Self>) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        Pin::new(match &mut self.get_mut().transport {
            Transport::Plain { stream, .. } => stream,
            Transport::Secure(stream) => &mut **stream,
        })
    }
}

impl From<TcpStream> for Channel {
    fn from(stream: TcpStream) -> Self {
        Self::plain(stream, Vec::new())
    }
}

impl AsyncRead for Channel {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.get_mut().transport {
            Transport::Plain { stream, received } if received.is_empty() => {
                Pin::new(stream).poll_read(cx, out)
            }
            Transport::Plain { received, .. } => {
                let length = received.len().min(out.remaining());
                out.put_slice(received.drain(..length).as_slice());
                Poll::Ready(Ok(()))
            }
            Transport::Secure(stream) => Pin::new(stream).poll_read(cx, out),
        }
    }
}

impl AsyncWrite for Channel {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(cx)
    }
}
