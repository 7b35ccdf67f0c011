//! The HTTP/1.1 request and response heads that open a connection between nodes.

use core::fmt::Display;
use httparse::{EMPTY_HEADER, Header, Status};
use std::io::{self, ErrorKind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Refusal;

/// The maximum size of a head, in bytes.
const MAX_HEAD: usize = 4_096;

const MAX_HEADERS: usize = 32;

/// A parsed head, with the path of a request or the status of a response.
#[derive(Debug)]
pub struct Head<T> {
    /// The relevant part of the first line: a request's path, or a response's status.
    pub line: T,
    headers: Vec<(String, String)>,
}

/// The first line of a response.
#[derive(Debug)]
pub struct StatusLine {
    pub status: u16,
    reason: String,
}

impl StatusLine {
    /// Converts the status of a response that has declined an upgrade.
    pub(super) fn into_refusal(self) -> Refusal {
        Refusal { status: self.status, reason: self.reason.into() }
    }
}

/// Parses a head. Returns it with its length, or `None` if more bytes are needed.
type Parser<T> = fn(&[u8]) -> io::Result<Option<(Head<T>, usize)>>;

impl<T> Head<T> {
    fn new(line: T, headers: &[Header<'_>]) -> Self {
        let mut pairs = Vec::with_capacity(headers.len());
        for header in headers {
            let value = String::from_utf8_lossy(header.value).into_owned();
            pairs.push((header.name.to_owned(), value));
        }
        Self { line, headers: pairs }
    }

    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }
}

/// Parses a request head. Returns it with its length, or `None` if it is incomplete.
///
/// # Errors
/// Fails if the bytes are not an HTTP/1 request.
pub fn parse_request(bytes: &[u8]) -> io::Result<Option<(Head<String>, usize)>> {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    let Status::Complete(length) = request.parse(bytes).map_err(invalid)? else { return Ok(None) };
    Ok(Some((Head::new(request.path.unwrap_or_default().to_owned(), request.headers), length)))
}

/// Parses a response head. Returns it with its length, or `None` if it is incomplete.
///
/// # Errors
/// Fails if the bytes are not an HTTP/1 response.
pub fn parse_response(bytes: &[u8]) -> io::Result<Option<(Head<StatusLine>, usize)>> {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut headers);
    let Status::Complete(length) = response.parse(bytes).map_err(invalid)? else { return Ok(None) };
    let reason = response.reason.unwrap_or_default().to_owned();
    let line = StatusLine { status: response.code.unwrap_or_default(), reason };
    Ok(Some((Head::new(line, response.headers), length)))
}

/// Reads a head, and returns it with the bytes that arrived after it.
pub(super) async fn read<T>(
    stream: &mut TcpStream,
    parse: Parser<T>,
) -> io::Result<(Head<T>, Vec<u8>)> {
    let mut bytes = Vec::with_capacity(1_024);
    while bytes.len() <= MAX_HEAD {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "closed during the handshake"));
        }
        if let Some((head, length)) = parse(&bytes)? {
            return Ok((head, bytes.split_off(length)));
        }
    }
    Err(invalid("the HTTP head is too long"))
}

/// Sends a `GET` with these headers, and reads the response head.
pub(super) async fn request(
    stream: &mut TcpStream,
    host: impl Display,
    path: &str,
    headers: &str,
) -> io::Result<(Head<StatusLine>, Vec<u8>)> {
    let head = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).await?;
    read(stream, parse_response).await
}

/// Returns the headers that request or confirm an upgrade to `protocol`.
pub(super) fn headers(protocol: &str) -> String {
    format!("Connection: Upgrade\r\nUpgrade: {protocol}\r\n")
}

/// Returns the response that confirms an upgrade.
pub(super) fn switching(protocol: &str, extra_headers: &str) -> String {
    format!("HTTP/1.1 101 Switching Protocols\r\n{}{extra_headers}\r\n", headers(protocol))
}

/// Returns the response that declines an upgrade to `protocol`.
pub(super) fn declining(protocol: &str, Refusal { status, reason }: &Refusal) -> String {
    let required_headers = match status {
        401 => "WWW-Authenticate: Ringrift-Proof\r\n".to_owned(),
        426 => format!("Upgrade: {protocol}\r\n"),
        _ => String::new(),
    };
    format!(
        "HTTP/1.1 {status} {reason}\r\n{required_headers}Content-Length: 0\r\nConnection: close\r\n\r\n"
    )
}

pub(super) fn invalid(error: impl Into<Box<dyn core::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}
