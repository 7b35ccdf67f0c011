//! Keeps a proxy handshake from reading past the proxy's reply.
//!
//! The SOCKS and `CONNECT` handshakes of hyper-util read into a buffer, and discard whatever
//! follows the reply. If the destination writes first, as a joining machine does, its first bytes
//! can arrive together with the reply. Reading one byte at a time leaves them in the socket.

use core::pin::Pin;
use core::task::{Context, Poll, ready};
use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tower_service::Service;

/// A connector that returns a [`BytewiseStream`].
pub(super) struct BytewiseConnector(pub(super) HttpConnector);

impl Service<Uri> for BytewiseConnector {
    type Response = TokioIo<BytewiseStream>;
    type Error = <HttpConnector as Service<Uri>>::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, proxy: Uri) -> Self::Future {
        let connecting = self.0.call(proxy);
        Box::pin(async { Ok(TokioIo::new(BytewiseStream(connecting.await?.into_inner()))) })
    }
}

/// A stream that returns at most one byte per read.
pub(super) struct BytewiseStream(pub(super) TcpStream);

impl AsyncRead for BytewiseStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut byte = ReadBuf::new(out.initialize_unfilled_to(out.remaining().min(1)));
        ready!(Pin::new(&mut self.0).poll_read(cx, &mut byte))?;
        let count = byte.filled().len();
        out.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for BytewiseStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
