//! Holds back a response that arrives before its request has been sent.
//!
//! A simple health responder, such as an `nc -l` loop, writes as soon as it accepts. hyper reads
//! before it writes, and would reject those bytes as an unexpected message.

use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use std::io;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that becomes readable only after the first write.
pub(super) struct RequestFirst<S> {
    stream: S,
    has_written: bool,
    reader: Option<Waker>,
}

impl<S> RequestFirst<S> {
    pub(super) const fn new(stream: S) -> Self {
        Self { stream, has_written: false, reader: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RequestFirst<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.has_written {
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_read(cx, out)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RequestFirst<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        self.has_written = true;
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
        Poll::Ready(result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use hyper::{Request, StatusCode};
    use tokio::io::AsyncWriteExt as _;

    use crate::peer::client::send;

    #[tokio::test]
    async fn response_may_precede_the_request() {
        let (client, mut server) = tokio::io::duplex(1_024);
        server.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        let response = send(client, Request::get("/"), String::new()).await;
        assert_eq!(response.unwrap().status(), StatusCode::OK);
    }
}
