//! An HTTP connection to a node.

use hyper::body::{Bytes, Incoming};
use hyper::http::request::Builder;
use hyper::{Request, Response, StatusCode};
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, ToSocketAddrs};

use super::http::{ExchangeError, HttpConnection, collect};
use super::listener::{self, UnknownListener};
use super::token::Token;

/// The maximum size of a response to a POST, in bytes.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// The error returned when a request to a node fails.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection could not be established.
    #[error("cannot connect: {0}")]
    Connect(io::Error),
    /// The response was not valid HTTP, or the connection was closed.
    #[error("HTTP request failed: {0}")]
    Http(String),
    /// The response had this status instead of 200.
    #[error("unexpected HTTP status {0}")]
    Status(u16),
}

impl From<hyper::Error> for Error {
    fn from(error: hyper::Error) -> Self {
        Self::Http(error.to_string())
    }
}

impl From<ExchangeError> for Error {
    fn from(error: ExchangeError) -> Self {
        match error {
            ExchangeError::Request(cause) => Self::Http(cause.to_string()),
            ExchangeError::Transport(cause) => cause.into(),
            ExchangeError::Body(cause) => Self::Http(cause.to_string()),
        }
    }
}

/// A connection that stays open between requests.
#[derive(Debug)]
pub(crate) struct Connection {
    http: HttpConnection,
    /// The token to send with each request, or the reason why it is withheld.
    token: Result<Option<Token>, UnknownListener>,
}

impl Connection {
    pub(crate) async fn open(node: impl ToSocketAddrs) -> Result<Self, Error> {
        Self::handshake(connect_tcp(node).await?, Ok(None)).await
    }

    /// Connects to `host:port`, through the node's Unix socket if it is local and has one, so that
    /// it can identify the caller. Requests carry `token`, unless the listener may be an impostor.
    pub(crate) async fn open_identified(
        authority: &str,
        token: Option<&Token>,
    ) -> Result<Self, Error> {
        let (stream, unknown) =
            listener::connect(authority, token.is_some(), connect_tcp(authority)).await?;
        let token = match unknown {
            Some(listener) => Err(listener),
            None => Ok(token.cloned()),
        };
        Self::handshake(stream, token).await
    }

    pub(crate) async fn handshake(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        token: Result<Option<Token>, UnknownListener>,
    ) -> Result<Self, Error> {
        Ok(Self { http: HttpConnection::new(stream).await?, token })
    }

    /// Sends a GET request and waits for the response head. `host` is the value of the `Host`
    /// header.
    pub(crate) async fn get(
        &mut self,
        host: &str,
        path: &str,
        last_event_id: Option<&str>,
    ) -> Result<Response<Incoming>, Error> {
        let mut request = Request::get(path).header("host", host);
        if let Some(id) = last_event_id {
            request = request.header("last-event-id", id);
        }
        self.send(request, String::new()).await
    }

    /// Sends a POST request with a JSON body, and returns the status and the body of the response.
    pub(crate) async fn post(
        &mut self,
        host: &str,
        path: &str,
        body: String,
    ) -> Result<(u16, Bytes), Error> {
        let request = Request::post(path).header("host", host);
        let response = self.send(request, body).await?;
        let (status, body) = collect(response, MAX_RESPONSE_BYTES).await?;
        Ok((status.as_u16(), body))
    }

    async fn send(
        &mut self,
        mut request: Builder,
        body: String,
    ) -> Result<Response<Incoming>, Error> {
        self.http.wait_until_ready().await?;
        if let Ok(Some(token)) = &self.token {
            request = request.header("authorization", token.to_header());
        }

        let response = self.http.send(request, body).await?;
        match self.token {
            Err(listener) if response.status() == StatusCode::UNAUTHORIZED => {
                Err(Error::Connect(listener.into()))
            }
            _ => Ok(response),
        }
    }
}

async fn connect_tcp(node: impl ToSocketAddrs) -> Result<TcpStream, Error> {
    let stream = TcpStream::connect(node).await.map_err(Error::Connect)?;
    // Best effort: a failure only adds latency.
    let _ = stream.set_nodelay(true);
    Ok(stream)
}
