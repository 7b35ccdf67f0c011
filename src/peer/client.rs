//! The daemon's HTTP client, which works over any kind of connection.

use hyper::body::{Bytes, Incoming};
use hyper::http::request::Builder;
use hyper::{Response, StatusCode};
use ringrift_client::http::{ExchangeError, HttpConnection, collect};
use tokio::io::{AsyncRead, AsyncWrite};

use super::request_first::RequestFirst;

/// Starts a connection to a server that may respond before it has read the request.
pub(super) async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<HttpConnection, ExchangeError> {
    HttpConnection::new(RequestFirst::new(stream)).await
}

/// Sends a request over a dedicated connection, and waits for the response head.
///
/// # Errors
/// Fails if the server does not speak HTTP or closes the connection.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Builder,
    body: String,
) -> Result<Response<Incoming>, ExchangeError> {
    handshake(stream).await?.send(request.header("connection", "close"), body).await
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
) -> Result<(StatusCode, Bytes), ExchangeError> {
    collect(send(stream, request, body).await?, max_length).await
}
