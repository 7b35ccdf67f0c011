//! The daemon's HTTP client, which works over any kind of connection.

use core::error::Error;
use core::iter::successors;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::http::request::Builder;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

use super::request_first::RequestFirst;

/// An HTTP/1.1 connection, which carries one request at a time. Dropping it closes it.
#[derive(Debug)]
pub(super) struct Connection(SendRequest<Full<Bytes>>);

impl Connection {
    pub(super) async fn new(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<Self, String> {
        let handshake = http1::handshake(TokioIo::new(RequestFirst::new(stream))).await;
        let (sender, connection) = handshake.map_err(|error| error_chain(&error))?;
        // The connection only makes progress while it is polled. The task exits when it closes.
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Returns whether the server has kept the connection open for another request.
    pub(super) async fn is_open(&mut self) -> bool {
        self.0.ready().await.is_ok()
    }

    /// Sends a request, and waits for the response head.
    pub(super) async fn send(
        &mut self,
        request: Builder,
        body: String,
    ) -> Result<Response<Incoming>, String> {
        let request = request.body(Full::from(body)).map_err(|error| error.to_string())?;
        self.0.send_request(request).await.map_err(|error| error_chain(&error))
    }
}

/// Sends a request over a dedicated connection, and waits for the response head.
///
/// # Errors
/// Fails if the server does not speak HTTP or closes the connection.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Builder,
    body: String,
) -> Result<Response<Incoming>, String> {
    Connection::new(stream).await?.send(request.header("connection", "close"), body).await
}

/// Like [`send`], but reads the whole response, up to `max_length` bytes.
///
/// # Errors
/// See [`send`]. Also fails if the response is too long or is truncated.
pub async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Builder,
    body: String,
    max_length: usize,
) -> Result<(StatusCode, Bytes), String> {
    collect(send(stream, request, body).await?, max_length).await
}

/// Reads a response's body, up to `max_length` bytes.
pub(super) async fn collect(
    response: Response<Incoming>,
    max_length: usize,
) -> Result<(StatusCode, Bytes), String> {
    let status = response.status();
    let body = Limited::new(response.into_body(), max_length).collect().await;
    let body =
        body.map_err(|error| format!("cannot read the response: {}", error_chain(&*error)))?;
    Ok((status, body.to_bytes()))
}

/// Formats an error with its causes.
pub fn error_chain(error: &(dyn Error + 'static)) -> String {
    let causes = successors(Some(error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
