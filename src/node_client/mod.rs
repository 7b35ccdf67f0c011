//! The HTTP client with which subcommands talk to a node.
//!
//! | Module | Purpose |
//! |---|---|
//! | `target` | finds the node that the user has selected |
//! | `foreign_file` | keeps another user's file from redirecting a command |
//! | `admin` | sends admin commands, and explains refusals |
//! | `locks` | changes the lock table |
//! | `voters` | changes the voter set |
//! | `work` | waits for a run of the leader's work |
//! | `members` | reads and watches the member list |

pub mod admin;
pub mod foreign_file;
pub mod locks;
pub mod members;
pub mod target;
pub mod voters;
pub mod work;

use core::net::IpAddr;
use core::time::Duration;
use hyper::body::Bytes;
use hyper::{Method, Request, StatusCode};
use ringrift_client::api::{ErrorCode, ErrorResponse};
use ringrift_client::listener::{self, UnknownListener};
use ringrift_wire::UserName;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::net::TcpStream;

use super::exit::{Exit, Failure};
use super::terminal::Progress;
use crate::config::scalar::node_url;
use crate::config::token::{self, READ_VARIABLE, Token};
use crate::peer::USER_HEADER;
use crate::peer::client::exchange;
use crate::peer::dial::Proxy;
use crate::peer::other_sources::retry_read;
use crate::state::Installation;
use crate::system::user_name::recorded_user;
use crate::terminal::text::sanitize_json;

/// The timeout for connecting, and for a read request.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for an admin command. The node itself gives up after ten seconds plus the time
/// allowed for leader work to stop.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

const MAX_BODY_BYTES: usize = 16 << 20;

/// An error from a request to a node.
#[derive(Debug)]
pub enum HttpError {
    /// The URL is invalid.
    Url(String),
    /// The connection failed.
    Connect(io::Error),
    /// The response is not what a node would send.
    InvalidResponse(String),
    /// No response arrived within this duration.
    Timeout(Duration),
    /// The node has responded to a probe, but not to the command that followed.
    Unanswered(String),
    /// The node does not allow this machine to read its API.
    Restricted,
    /// The listener demands the admin token, but is not known to be the node.
    TokenWithheld(UnknownListener),
}

impl From<ringrift_client::Error> for HttpError {
    fn from(error: ringrift_client::Error) -> Self {
        match error {
            ringrift_client::Error::Connect(error) => match error.downcast::<UnknownListener>() {
                Ok(listener) => Self::TokenWithheld(listener),
                Err(error) => Self::Connect(error),
            },
            other => Self::InvalidResponse(other.to_string()),
        }
    }
}

/// The HTTP address of a node, parsed from `http://host:8770`, `host:8770` or `host`.
#[derive(Clone, Debug)]
pub struct NodeUrl {
    host: String,
    port: u16,
    proxy: Option<Arc<Proxy>>,
}

impl PartialEq for NodeUrl {
    fn eq(&self, other: &Self) -> bool {
        self.host == other.host && self.port == other.port
    }
}

impl NodeUrl {
    /// Parses a URL, ignoring its path.
    pub fn parse(url: &str) -> Result<Self, HttpError> {
        let (url, port) = node_url(url).map_err(HttpError::Url)?;
        Ok(Self { host: url.host().unwrap_or_default().to_owned(), port, proxy: None })
    }

    /// Returns the loopback address `127.0.0.{last_octet}:{port}`.
    pub fn local(last_octet: u8, port: u16) -> Self {
        Self { host: format!("127.0.0.{last_octet}"), port, proxy: None }
    }

    /// Like [`Self::parse`], but returns an error for the user.
    ///
    /// # Errors
    /// Exit status 64 if the URL is invalid.
    pub fn from_arg(url: &str) -> Result<Self, Failure> {
        Self::parse(url).map_err(|error| failure(url, &error))
    }

    /// Connects through `proxy`, provided that the host is an IP address.
    pub fn through(self, proxy: Option<Arc<Proxy>>) -> Self {
        Self { proxy, ..self }
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        let host = self.host.trim_start_matches('[').trim_end_matches(']');
        match (&self.proxy, host.parse::<IpAddr>()) {
            (Some(proxy), Ok(ip)) => proxy.connect((ip, self.port).into()).await,
            _ => TcpStream::connect((host, self.port)).await,
        }
    }

    /// Measures a TCP handshake, which takes one round trip.
    pub async fn time_handshake(&self, timeout: Duration) -> Option<Duration> {
        let start = std::time::Instant::now();
        let _stream = tokio::time::timeout(timeout, self.connect()).await.ok()?.ok()?;
        Some(start.elapsed())
    }

    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns `host:port`.
    pub fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Fetches `path`, and returns both the raw JSON and its sanitized, parsed form.
    ///
    /// # Errors
    /// Exit status 69 if the node is unreachable or its response is invalid.
    pub fn read<T: DeserializeOwned>(&self, path: &str) -> Result<(String, T), Failure> {
        self.read_or_else(path, |status, body| self.unexpected(path, status, body))
    }

    /// Like [`Self::read`], but sends the admin token. For reads that are part of an admin command.
    pub fn read_as_admin<T: DeserializeOwned>(&self, path: &str) -> Result<(String, T), Failure> {
        let token = token::find_for_client()?;
        self.read_with(path, token.as_ref(), TIMEOUT, |status, body| {
            self.unexpected(path, status, body)
        })
    }

    /// Like [`Self::read`], but calls `on_error_status` to build the error for a status other
    /// than 200.
    pub fn read_or_else<T: DeserializeOwned>(
        &self,
        path: &str,
        on_error_status: impl FnOnce(StatusCode, &[u8]) -> Failure,
    ) -> Result<(String, T), Failure> {
        self.read_with(path, None, TIMEOUT, on_error_status)
    }

    /// Like [`Self::read`], for a route on which the node itself may wait for up to `delay`.
    pub fn read_delayed<T: DeserializeOwned>(
        &self,
        path: &str,
        delay: Duration,
    ) -> Result<(String, T), Failure> {
        self.read_with(path, None, TIMEOUT + delay, |status, body| {
            self.unexpected(path, status, body)
        })
    }

    fn unexpected(&self, path: &str, status: StatusCode, body: &[u8]) -> Failure {
        if status == StatusCode::SERVICE_UNAVAILABLE
            && let Ok(response) = parse::<ErrorResponse>(body)
            && let Some(code) = response.error_code()
        {
            return Failure::unavailable(format!("{}: {}", code.as_str(), response.error));
        }
        failure(
            &self.authority(),
            &HttpError::InvalidResponse(format!("GET {path} returned {status}")),
        )
    }

    fn read_with<T: DeserializeOwned>(
        &self,
        path: &str,
        token: Option<&Token>,
        timeout: Duration,
        on_error_status: impl FnOnce(StatusCode, &[u8]) -> Failure,
    ) -> Result<(String, T), Failure> {
        let addr = self.authority();
        let (status, body) =
            request_within(timeout, self, &Method::GET, path, String::new(), token)
                .map_err(|error| failure(&addr, &error))?;

        if is_restricted(&body, status) {
            return Err(failure(&addr, &HttpError::Restricted));
        }
        if status != StatusCode::OK {
            return Err(on_error_status(status, &body));
        }

        match parse(&body) {
            Ok(response) => Ok((raw_json(&body), response)),
            Err(error) => {
                Err(failure(&addr, &HttpError::InvalidResponse(format!("GET {path}: {error}"))))
            }
        }
    }
}

/// Returns whether the response is a rejection caused by `http.readers`.
pub fn is_restricted(body: &[u8], status: StatusCode) -> bool {
    status == StatusCode::UNAUTHORIZED
        && parse::<ErrorResponse>(body)
            .is_ok_and(|refusal| refusal.error_code() == Some(ErrorCode::ReadRestricted))
}

/// Returns the token to send with reads. Reads do not use the admin token by default, since HTTP is
/// not encrypted.
pub fn read_token() -> Option<Token> {
    Token::new(&std::env::var(READ_VARIABLE).ok()?)
}

/// Returns the user who has run this command with `sudo`, so that the node records them instead of root.
fn sudo_user() -> Option<UserName> {
    Some(recorded_user(&std::env::var("SUDO_USER").ok()?))
}

/// Explains how to get access to a node that restricts reading.
pub fn read_advice() -> String {
    let token = match std::env::var_os(READ_VARIABLE) {
        Some(_) => format!("correct {READ_VARIABLE}, which the node did not accept"),
        None => format!("set {READ_VARIABLE} to the node's read token"),
    };
    format!(
        "add this machine's address to `http.readers` (by default `[private]`) on that node, or {token}"
    )
}

/// Parses a JSON response, removing control characters from all strings.
pub fn parse<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    let value: Value = serde_json::from_slice(body)?;
    serde_json::from_value(sanitize_json(value))
}

/// Returns a response body for `--json`, with exactly one trailing newline.
pub fn raw_json(body: &[u8]) -> String {
    String::from_utf8_lossy(body).trim_end().to_owned() + "\n"
}

/// Converts a failed request to `addr` into an error with a remedy.
pub fn failure(addr: &str, error: &HttpError) -> Failure {
    let (exit, message) = match error {
        HttpError::Url(problem) => (
            Exit::Usage,
            format!("invalid node URL `{addr}`: {problem}; expected http://HOST:PORT"),
        ),
        HttpError::Connect(error) if error.kind() == ErrorKind::ConnectionRefused => (
            Exit::Unavailable,
            format!(
                "no node is listening on {addr}: start one with `{}`, or select another with \
                 --node NAME",
                Installation::detect(None).start_command
            ),
        ),
        HttpError::Connect(error) => (
            Exit::Unavailable,
            format!(
                "cannot reach {addr}: {error}; check the host name, the route and the firewall"
            ),
        ),
        HttpError::InvalidResponse(error) => (
            Exit::Unavailable,
            format!("invalid response from {addr}: {error}; is another program using this port?"),
        ),
        HttpError::Unanswered(cause) => {
            let message = format!("{addr} did not respond to the command: {cause}");
            return Failure::unavailable(message).outcome_unknown("status");
        }
        HttpError::Restricted => (
            Exit::Unavailable,
            format!(
                "{addr} does not allow this machine to read its API: run this on a machine of the \
                 cluster, {}",
                read_advice()
            ),
        ),
        HttpError::TokenWithheld(listener) => {
            (Exit::Unavailable, format!("{addr} requires the admin token: {listener}"))
        }
        HttpError::Timeout(waited) => (
            Exit::Unavailable,
            format!(
                "{addr} did not respond within {} s; the host is down, the port is filtered, or \
                 the process is stopped",
                waited.as_secs()
            ),
        ),
    };
    Failure::new(exit, message)
}

/// Runs `future` to completion on a new single-threaded runtime.
pub fn block_on<T>(future: impl Future<Output = T>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let output = runtime.block_on(future);
    // A hung DNS lookup must not keep the process alive.
    runtime.shutdown_background();
    Ok(output)
}

/// Sends a request and blocks until the whole response has arrived, whatever its status.
pub fn request(
    node: &NodeUrl,
    method: &Method,
    path: &str,
    body: String,
    token: Option<&Token>,
) -> Result<(StatusCode, Bytes), HttpError> {
    let timeout = if *method == Method::GET { TIMEOUT } else { COMMAND_TIMEOUT };
    request_within(timeout, node, method, path, body, token)
}

fn request_within(
    timeout: Duration,
    node: &NodeUrl,
    method: &Method,
    path: &str,
    body: String,
    token: Option<&Token>,
) -> Result<(StatusCode, Bytes), HttpError> {
    let _progress = Progress::start(format!("waiting for {}", node.authority()));
    block_on(async {
        if timeout > TIMEOUT {
            // Probe first, so that an unresponsive node fails fast instead of using up a long
            // timeout.
            send(TIMEOUT, node, &Method::HEAD, "/health", String::new(), None).await?;
        }

        let is_command = *method == Method::POST;
        match send(timeout, node, method, path, body, token).await {
            Err(HttpError::InvalidResponse(cause)) if is_command => {
                Err(HttpError::Unanswered(cause))
            }
            Err(HttpError::Timeout(waited)) if is_command => {
                Err(HttpError::Unanswered(format!("timed out after {} s", waited.as_secs())))
            }
            result => result,
        }
    })
    .map_err(HttpError::Connect)?
}

/// Sends a GET request from within a runtime.
pub async fn get_with_timeout(
    timeout: Duration,
    node: &NodeUrl,
    path: &str,
) -> Result<(StatusCode, Bytes), HttpError> {
    send(timeout, node, &Method::GET, path, String::new(), None).await
}

/// Sends a GET request and parses the body as JSON, whatever the status. Returns `None` on any
/// error.
pub async fn get_json(timeout: Duration, node: &NodeUrl, path: &str) -> Option<Value> {
    let (_, body) = get_with_timeout(timeout, node, path).await.ok()?;
    serde_json::from_slice(&body).ok()
}

/// Sends a request from within a runtime, waiting at most `timeout` for the response.
///
/// A local node is reached through its Unix socket, where it can identify the caller, and over TCP
/// if it has none. `token` is withheld from a local listener that is not known to be the node.
pub async fn send(
    timeout: Duration,
    node: &NodeUrl,
    method: &Method,
    path: &str,
    body: String,
    token: Option<&Token>,
) -> Result<(StatusCode, Bytes), HttpError> {
    let response = async {
        let mut direct_address = None;
        let tcp = async {
            let connected = tokio::time::timeout(TIMEOUT, node.connect()).await;
            let stream =
                connected.map_err(|_| HttpError::Timeout(TIMEOUT))?.map_err(HttpError::Connect)?;
            if node.proxy.is_none() {
                direct_address = stream.peer_addr().ok();
            }
            Ok::<_, HttpError>(stream)
        };
        let (stream, unknown) = listener::connect(&node.authority(), token.is_some(), tcp).await?;

        let token = match token {
            Some(token) if unknown.is_none() => Some(token.clone()),
            _ if method == Method::GET => read_token(),
            _ => None,
        };
        let method = method.clone();
        let path = path.to_owned();
        let host = node.authority();
        let request = move || {
            let mut request = Request::builder().method(&method).uri(&path).header("host", &host);
            if method == Method::POST
                && let Some(user) = sudo_user()
            {
                request = request.header(USER_HEADER, user.as_str());
            }
            match &token {
                Some(token) => request.header("authorization", token.to_header()),
                None => request,
            }
        };
        let (status, body) = exchange(stream, request(), body, MAX_BODY_BYTES)
            .await
            .map_err(|error| HttpError::InvalidResponse(error.to_string()))?;

        if status == StatusCode::UNAUTHORIZED
            && let Some(listener) = unknown
        {
            return Err(HttpError::TokenWithheld(listener));
        }
        if let Some(address) = direct_address
            && is_restricted(&body, status)
            && let Some(response) = retry_read(address, request, MAX_BODY_BYTES).await
        {
            return Ok(response);
        }
        Ok((status, body))
    };
    tokio::time::timeout(timeout, response).await.map_err(|_| HttpError::Timeout(timeout))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    fn request_with_reply(reply: &'static [u8]) -> Result<(StatusCode, Bytes), HttpError> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let node = NodeUrl::parse(&listener.local_addr().unwrap().to_string()).unwrap();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 1_024];
            let length = stream.read(&mut request).unwrap();
            stream.write_all(reply).unwrap();
            String::from_utf8_lossy(&request[..length]).into_owned()
        });
        let response = request(&node, &Method::GET, "/status", String::new(), None);
        let request = server.join().unwrap();
        assert!(request.starts_with("GET /status HTTP/1.1\r\n"), "{request}");
        assert!(request.contains(&node.authority()), "{request}");
        response
    }

    #[test]
    fn only_complete_responses_are_accepted() {
        let (status, body) = request_with_reply(
            b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 4\r\n\r\nbody",
        )
        .unwrap();
        assert_eq!((status.as_u16(), &body[..]), (503, &b"body"[..]));
        assert!(matches!(
            request_with_reply(b"SSH-2.0-OpenSSH\r\n"),
            Err(HttpError::InvalidResponse(_))
        ));
        let truncated = request_with_reply(b"HTTP/1.1 200 OK\r\ncontent-length: 40\r\n\r\nbody");
        assert!(matches!(truncated, Err(HttpError::InvalidResponse(_))), "{truncated:?}");
    }

    #[test]
    fn scheme_and_port_are_optional() {
        let authority = |url| NodeUrl::parse(url).map(|node| node.authority()).ok();
        assert_eq!(authority("http://a:1/status").as_deref(), Some("a:1"));
        assert_eq!(authority("a").as_deref(), Some("a:8770"));
        assert_eq!(authority("127.0.0.2:99").as_deref(), Some("127.0.0.2:99"));
        assert_eq!(authority("http://[::1]:5").as_deref(), Some("[::1]:5"));
        assert_eq!(authority("https://a"), None);
        assert_eq!(authority(""), None);
    }

    #[test]
    fn closed_port_is_a_connect_error() {
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let node = NodeUrl::parse(&format!("127.0.0.1:{port}")).unwrap();
        let response = request(&node, &Method::GET, "/status", String::new(), None);
        assert!(matches!(response, Err(HttpError::Connect(_))));
    }

    #[test]
    fn failure_includes_a_remedy() {
        let refused = HttpError::Connect(ErrorKind::ConnectionRefused.into());
        let failed = failure("a:1", &refused);
        assert_eq!(failed.exit, Exit::Unavailable);
        assert!(failed.message.contains("start one"), "{failed}");
        assert_eq!(failure("x", &HttpError::Url("bad".into())).exit, Exit::Usage);
        assert!(failure("a:1", &HttpError::Timeout(TIMEOUT)).message.contains("5 s"));
    }
}
