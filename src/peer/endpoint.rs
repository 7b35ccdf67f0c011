//! Sends requests to a user-supplied URL: another node's `/status`, or a health check.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use core::time::Duration;
use hyper::body::Bytes;
use hyper::http::request::Builder;
use hyper::{Request, StatusCode, Uri};
use hyper_util::client::proxy::matcher::Intercept;
use percent_encoding::percent_decode_str;
use ringrift_wire::Key;
use std::io;
use tokio::time::timeout;

use super::Channel;
use super::client::{exchange, send};
use super::dial::{Proxy, Route, connect, race};
use super::outbound::connect_as_guest;
use crate::config::scalar::{node_url, strip_quotes};
use crate::config::token::{READ_VARIABLE, Token};

/// The timeout for one request, including its connection.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum size of a response, in bytes.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

const MAX_ENDPOINTS: usize = 64;

/// The HTTP API of one node.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// `http://HOST:PORT`.
    pub url: String,
    /// The URL of `/status`.
    status: Uri,
    route: Route,
    key: Option<Key>,
    token: Option<Token>,
}

impl Endpoint {
    /// Parses lists of URLs such as `http://host:8770`, `host:8770` or `host`, keeping their order.
    ///
    /// # Errors
    /// Fails if a URL is invalid, or if there are none or too many.
    pub fn parse_all(urls: &[String], proxy: Option<&Proxy>) -> Result<Vec<Self>, String> {
        let urls: Vec<&str> = urls
            .iter()
            .flat_map(|urls| urls.split([',', ' ']))
            .map(strip_quotes)
            .filter(|url| !url.is_empty())
            .collect();
        if urls.is_empty() || urls.len() > MAX_ENDPOINTS {
            return Err(format!("expected 1 to {MAX_ENDPOINTS} nodes"));
        }
        urls.into_iter().map(|url| Self::parse(url, proxy)).collect()
    }

    fn parse(text: &str, proxy: Option<&Proxy>) -> Result<Self, String> {
        let invalid = |reason: &str| format!("{text}: {reason}; expected http://HOST:PORT");
        let (uri, port) = node_url(text).map_err(|reason| invalid(&reason))?;
        if !matches!(uri.path(), "" | "/") || uri.query().is_some() {
            return Err(invalid("the URL must not have a path"));
        }

        let url = format!("http://{}:{port}", uri.host().unwrap_or_default());
        let status: Uri =
            format!("{url}/status").parse().map_err(|_| invalid("not a valid URL"))?;
        let route = proxy.map_or(Route::Direct, |proxy| proxy.route(&status));
        Ok(Self { url, status, route, key: None, token: None })
    }

    /// Encrypts requests with the gossip key, which also authorizes them if reads are restricted.
    /// Only a node that has the key can then respond.
    #[must_use]
    pub fn with_key(self, key: Option<Key>) -> Self {
        Self { key, ..self }
    }

    /// Sends this bearer token with requests, unless there is a key.
    #[must_use]
    pub fn with_token(self, token: Option<Token>) -> Self {
        Self { token, ..self }
    }

    /// Fetches the body of `/status`.
    ///
    /// # Errors
    /// Fails unless a response with status 200 and at most 16 MiB arrives within [`TIMEOUT`].
    pub async fn status(&self) -> Result<Bytes, String> {
        let request = async {
            match &self.route {
                Route::Direct => self.status_via(None).await,
                Route::Proxied(proxy) => self.status_via(Some(proxy)).await,
                // Whole requests are raced, because a proxy may accept a connection that it cannot
                // complete.
                Route::Raced(proxy) => race(self.status_via(None), self.status_via(Some(proxy)))
                    .await
                    .map_err(|error| error.to_string()),
            }
        };

        match timeout(TIMEOUT, request).await {
            Ok(result) => result,
            Err(_) => Err(format!("no response within {} s", TIMEOUT.as_secs())),
        }
    }

    async fn status_via(&self, proxy: Option<&Intercept>) -> Result<Bytes, String> {
        let channel = self.connect(proxy).await.map_err(|error| error.to_string())?;
        let mut request = get(&self.status);
        if self.key.is_none()
            && let Some(token) = &self.token
        {
            request = request.header("authorization", token.to_header());
        }

        let response = exchange(channel, request, String::new(), MAX_RESPONSE_BYTES).await;
        match response.map_err(|error| error.to_string())? {
            (StatusCode::OK, body) => Ok(body),
            (StatusCode::UNAUTHORIZED, _) => Err(format!(
                "it does not allow this machine to read its API: pass the cluster's key with --key-file, add this \
                 machine's address to `http.readers` (by default `[private]`) there, or set {READ_VARIABLE} to its \
                 read token"
            )),
            (code, _) => Err(format!("it responded with {code}")),
        }
    }

    async fn connect(&self, proxy: Option<&Intercept>) -> io::Result<Channel> {
        let stream = connect(&self.status, proxy).await?;
        match &self.key {
            Some(key) => {
                connect_as_guest(stream, self.status.host().unwrap_or_default(), key).await
            }
            None => Ok(stream.into()),
        }
    }
}

/// Returns the status code with which a URL responds.
///
/// # Errors
/// Fails if no response arrives.
pub async fn status_of(url: &Uri) -> Result<StatusCode, String> {
    let stream = connect(url, None).await.map_err(|error| error.to_string())?;
    send(stream, get(url), String::new())
        .await
        .map(|response| response.status())
        .map_err(|error| error.to_string())
}

/// Builds a `GET` request for a URL. As in curl, its credentials become Basic authentication.
fn get(url: &Uri) -> Builder {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    let (credentials, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    // Formatting adds the slash that a URL with only a query lacks.
    let path = url.path_and_query().map_or_else(|| "/".to_owned(), ToString::to_string);
    let request = Request::get(path).header("host", host);
    if credentials.is_empty() {
        return request;
    }

    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let pair: Vec<u8> = percent_decode_str(&format!("{user}:{password}")).collect();
    request.header("authorization", format!("Basic {}", STANDARD.encode(pair)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_path_defaults_to_slash() {
        for (url, path) in
            [("http://a", "/"), ("http://a:1?probe=1", "/?probe=1"), ("http://u:p@a/b", "/b")]
        {
            let request = get(&url.parse().unwrap()).body(()).unwrap();
            assert_eq!(request.uri(), path);
            assert!(request.headers()["host"].as_bytes().starts_with(b"a"));
        }
    }

    #[test]
    fn credentials_become_basic_authentication() {
        let sent = |url: &str| {
            let request = get(&url.parse().unwrap()).body(()).unwrap();
            let header = request.headers().get("authorization")?.to_str().unwrap();
            String::from_utf8(STANDARD.decode(header.strip_prefix("Basic ").unwrap()).unwrap()).ok()
        };
        assert_eq!(sent("http://a/x@y"), None);
        assert_eq!(sent("http://u@a").unwrap(), "u:");
        assert_eq!(sent("http://u%40x:p%2f%C3%A9:+%zz%4@a:1").unwrap(), "u@x:p/é:+%zz%4");
    }

    #[test]
    fn parses_short_urls_and_rejects_paths() {
        let url = |url| Endpoint::parse(url, None).map(|endpoint| endpoint.url).ok();
        assert_eq!(url("http://a:1/").as_deref(), Some("http://a:1"));
        assert_eq!(url("a").as_deref(), Some("http://a:8770"));
        assert_eq!(url("http://[::1]:5").as_deref(), Some("http://[::1]:5"));
        for invalid in ["", "https://a", "http://a/status", "http://a/?x", "http://", "a:877O"] {
            assert_eq!(url(invalid), None, "{invalid}");
        }
        assert!(Endpoint::parse_all(&[], None).is_err());
        let inputs = ["10.0.0.1", " 10.0.0.2 ", "", "'a' b"].map(ToOwned::to_owned);
        assert_eq!(Endpoint::parse_all(&inputs, None).unwrap().len(), 4);
    }
}
