//! A minimal HTTP/1.1 client over any stream, shared with the daemon.

use core::error::Error;
use core::iter::successors;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::http::request::Builder;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// Why a request did not produce a complete response.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The request has an invalid path or header.
    #[error("{0}")]
    Request(hyper::http::Error),
    /// The server does not speak HTTP, or has closed the connection.
    #[error("{}", error_chain(.0))]
    Transport(hyper::Error),
    /// The body of the response is too long or is truncated.
    #[error("cannot read the response: {}", error_chain(.0.as_ref()))]
    Body(Box<dyn Error + Send + Sync>),
}

/// A connection that carries one request at a time. Dropping it closes it.
#[derive(Debug)]
pub struct HttpConnection(SendRequest<Full<Bytes>>);

impl HttpConnection {
    /// Starts a connection on `stream`.
    pub async fn new(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<Self, ExchangeError> {
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(ExchangeError::Transport)?;
        // The connection only makes progress while it is polled. The task exits when it closes.
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Waits until another request can be sent. Fails if the server closes the connection instead.
    pub async fn wait_until_ready(&mut self) -> Result<(), ExchangeError> {
        self.0.ready().await.map_err(ExchangeError::Transport)
    }

    /// Sends a request, and waits for the response head.
    pub async fn send(
        &mut self,
        request: Builder,
        body: String,
    ) -> Result<Response<Incoming>, ExchangeError> {
        let request = request.body(Full::from(body)).map_err(ExchangeError::Request)?;
        self.0.send_request(request).await.map_err(ExchangeError::Transport)
    }
}

/// Reads a response's body, up to `max_length` bytes.
pub async fn collect(
    response: Response<Incoming>,
    max_length: usize,
) -> Result<(StatusCode, Bytes), ExchangeError> {
    let status = response.status();
    let body = Limited::new(response.into_body(), max_length).collect().await;
    Ok((status, body.map_err(ExchangeError::Body)?.to_bytes()))
}

/// Formats an error with its causes.
pub fn error_chain(error: &(dyn Error + 'static)) -> String {
    successors(Some(error), |&error| error.source())
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(": ")
}
