//! HTTP responses as plain values, which can be tested without a connection, and their conversion
//! to hyper's types.

use core::pin::Pin;
use core::task::{Context, Poll};
use http_body_util::{Either, Full};
use hyper::body::{Body, Bytes, Frame};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};
use ringrift_client::api::{ErrorCode, ErrorResponse};
use ringrift_proto::node::Refused;
use serde::Serialize;
use tokio::sync::mpsc;

/// A complete response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: Box<HeaderMap>,
    pub(crate) body: String,
}

impl HttpResponse {
    /// Creates a JSON response.
    pub(crate) fn json(status: StatusCode, body: &impl Serialize) -> Self {
        // Serialization fails only for maps with non-string keys, and `api` has none.
        let mut body = serde_json::to_string(body).unwrap_or_default();
        body.push('\n');
        Self::text(status, "application/json", body)
    }

    /// Creates a response with the given content type.
    pub(crate) fn text(status: StatusCode, content_type: &'static str, body: String) -> Self {
        let mut headers = Box::new(HeaderMap::new());
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Self { status, headers, body }
    }

    /// Creates an error response with a machine-readable code and a human-readable message.
    pub(crate) fn error(status: StatusCode, code: ErrorCode, error: impl Into<String>) -> Self {
        Self::json(
            status,
            &ErrorResponse { error: error.into(), error_code: code.as_str().to_owned() },
        )
    }

    /// Creates a 400 response.
    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::error(StatusCode::BAD_REQUEST, ErrorCode::BadRequest, message)
    }

    /// Adds a header.
    pub(crate) fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }

    /// Closes the connection after this response.
    pub(crate) fn closing(self) -> Self {
        self.with_header(header::CONNECTION, HeaderValue::from_static("close"))
    }
}

/// Returns the code of one of the protocol's refusals. `tests/docs.rs` checks that each is declared.
pub(crate) fn code_of(refusal: &Refused) -> ErrorCode {
    ErrorCode::from_name(refusal.code()).unwrap_or(ErrorCode::Internal)
}

/// A response body: either complete or an event stream.
pub(crate) type Payload = Either<Full<Bytes>, Stream>;

impl From<HttpResponse> for Response<Payload> {
    fn from(source: HttpResponse) -> Self {
        let mut response = Self::new(Either::Left(Full::from(source.body)));
        *response.status_mut() = source.status;
        *response.headers_mut() = *source.headers;
        response
    }
}

/// The response body of a subscriber of `/events`.
#[derive(Debug)]
pub(crate) struct Stream(pub(super) mpsc::Receiver<Bytes>);

impl Stream {
    /// Creates a stream that ends immediately, for `HEAD`.
    pub(crate) fn empty() -> Self {
        Self(mpsc::channel(1).1)
    }
}

impl Body for Stream {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        self.0.poll_recv(context).map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk))))
    }
}

impl From<Stream> for Response<Payload> {
    fn from(stream: Stream) -> Self {
        let mut response = Self::new(Either::Right(stream));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        // Disable response buffering in nginx.
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        response
    }
}
