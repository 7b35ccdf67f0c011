//! `GET /`: the cluster's web page.
//!
//! The page is a static template whose script reads the other routes like any client. The server
//! fills in only a few placeholders, such as the node and cluster names and whether to show the
//! buttons.
//!
//! Invariants:
//! 1. The page loads no external resources and connects only to this node: its
//!    `Content-Security-Policy` allows its own script and style by hash, and same-origin
//!    connections.
//! 2. No other page can frame it, and Trusted Types prevent any string from becoming markup.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::header::{self, HeaderName, HeaderValue};
use ringrift_proto::node::status::NORMAL_LOSS;
use sha2::{Digest as _, Sha256};
use std::sync::LazyLock;

use crate::http::access::guard::PostPolicy;
use crate::http::context::RequestContext;
use crate::http::response::HttpResponse;
use crate::telemetry::events::kinds;

/// The markup with its style and script inlined, and `{placeholders}` for per-node values.
static PAGE: LazyLock<String> = LazyLock::new(|| {
    let style = include_str!("page.css");
    let script = include_str!("page.js");
    let markup = include_str!("page.html");
    compact(&markup.replacen("{style}", style, 1).replacen("{script}", script, 1))
});

/// The `Content-Security-Policy` header.
static POLICY: LazyLock<HeaderValue> = LazyLock::new(|| {
    let policy = format!(
        "default-src 'none'; script-src {}; style-src {}; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
        csp_hash(between(&PAGE, "<script>", "</script>")),
        csp_hash(between(&PAGE, "<style>", "</style>")),
    );
    // Fail closed if the policy is not a valid header value.
    HeaderValue::try_from(policy).unwrap_or(HeaderValue::from_static("default-src 'none'"))
});

/// The security headers besides [`POLICY`].
const SECURITY_HEADERS: [(&str, &str); 4] = [
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// Renders the page for a browser whose POST requests are subject to `post_policy`.
pub(super) fn response(context: &RequestContext<'_>, post_policy: PostPolicy) -> HttpResponse {
    let body = PAGE
        .replacen("{posts}", post_policy.as_str(), 1)
        .replacen("{failback}", &context.view.status.election.failback.to_string(), 1)
        .replacen("{events}", &kinds().map(|kind| kind.name).collect::<Vec<_>>().join(" "), 1)
        .replace("{usual_loss}", &(NORMAL_LOSS / 10).to_string())
        .replace("{cluster}", &escape_html(&context.info.config.cluster))
        .replace("{node}", &escape_html(&context.node_id()));

    let mut response = HttpResponse::text(StatusCode::OK, "text/html; charset=utf-8", body)
        .with_header(header::CONTENT_SECURITY_POLICY, POLICY.clone());
    for (name, value) in SECURITY_HEADERS {
        response.headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    response
}

/// Removes indentation, blank lines and comment lines, which keeps the response small. The
/// sources must therefore contain no multi-line strings or preformatted text.
fn compact(source: &str) -> String {
    let mut compacted = String::with_capacity(source.len());
    for line in source.lines().map(str::trim_start) {
        if !line.is_empty() && !line.starts_with("//") {
            compacted.push_str(line);
            compacted.push('\n');
        }
    }
    compacted
}

/// Returns the CSP hash source that allows exactly `text`.
fn csp_hash(text: &str) -> String {
    format!("'sha256-{}'", STANDARD.encode(Sha256::digest(text)))
}

/// Returns the text between two delimiters, or the empty string if either is missing.
fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let after = text.split_once(start).map_or("", |(_, after)| after);
    after.split_once(end).map_or("", |(inner, _)| inner)
}

/// Escapes text for use in an element or a quoted attribute.
fn escape_html(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for char in text.chars() {
        match char {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            _ => escaped.push(char),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixtures::{context, info};
    use crate::telemetry::fixtures;

    fn page(posts: PostPolicy) -> HttpResponse {
        let (status, info) = (fixtures::leader(), info());
        response(&context(&status, &info), posts)
    }

    /// The page may run only its own script and style (invariant 1).
    #[test]
    fn csp_allows_only_inline_script_and_style() {
        let page = page(PostPolicy::Open);
        let policy = page.headers[header::CONTENT_SECURITY_POLICY].to_str().unwrap();
        for part in ["default-src 'none'", "connect-src 'self'", "frame-ancestors 'none'"] {
            assert!(policy.contains(part), "{policy}");
        }
        assert!(!policy.contains("unsafe") && !policy.contains('*'), "{policy}");
        // Hash the page as served, with its placeholders filled in.
        for (directive, start, end) in
            [("script-src", "<script>", "</script>"), ("style-src", "<style>", "</style>")]
        {
            assert_eq!(page.body.matches(start).count(), 1, "{start}");
            let served_hash = csp_hash(between(&page.body, start, end));
            assert!(policy.contains(&format!("{directive} {served_hash};")), "{policy}");
        }
        // The known hash of the empty string.
        assert_eq!(csp_hash(""), "'sha256-47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU='");
    }

    /// The page loads nothing external and never turns a string into markup (invariants 1 and 2).
    #[test]
    fn no_external_resources_or_html_sinks() {
        let body = page(PostPolicy::Open).body;
        let external_references = |pattern: &str| {
            let matches = body
                .match_indices(pattern)
                .map(|(offset, _)| &body[offset..(offset + 60).min(body.len())]);
            let allowed = ["http://www.w3.org/2000/svg", "http://${peer.host"];
            matches
                .filter(|reference| !allowed.iter().any(|allowed| reference.starts_with(allowed)))
                .collect::<Vec<_>>()
        };
        for pattern in ["http://", "https://", "url(", "@import", "<link rel=\"stylesheet", "src="]
        {
            assert_eq!(external_references(pattern), [""; 0], "{pattern}");
        }
        for sink in [
            "innerHTML",
            "outerHTML",
            "insertAdjacent",
            "document.write",
            "eval(",
            " style=\"",
            " onclick=",
        ] {
            assert!(!body.contains(sink), "{sink}");
        }
        assert!(
            !body.contains("localStorage") && !body.contains("document.cookie"),
            "the page must not store data"
        );
        assert!(body.len() < 80 * 1024, "{} bytes", body.len());
    }

    #[test]
    fn placeholders_are_filled() {
        for posts in [PostPolicy::Open, PostPolicy::WithToken, PostPolicy::Remote] {
            let body = page(posts).body;
            assert!(body.contains(&format!("data-posts=\"{}\"", posts.as_str())), "{posts:?}");
            assert!(body.contains("<title>nebius-backbone-1</title>"));
            for placeholder in
                ["{posts}", "{failback}", "{cluster}", "{node}", "{usual_loss}", "{events}"]
            {
                assert!(!body.contains(placeholder), "{placeholder} was not replaced");
            }
        }
    }

    #[test]
    fn cluster_name_is_escaped() {
        let (status, mut info) = (fixtures::leader(), info());
        let mut config = (*info.config).clone();
        config.cluster = "\"><script>alert('x')</script>&".to_owned();
        info.config = std::sync::Arc::new(config);
        let body = response(&context(&status, &info), PostPolicy::Remote).body;
        assert!(body.contains("&quot;&gt;&lt;script&gt;alert(&#39;x&#39;)&lt;/script&gt;&amp;"));
        assert_eq!(body.matches("<script>").count(), 1);
    }

    #[test]
    fn supports_screen_readers() {
        for part in
            ["<html lang=\"en\"", "<header>", "<main ", "<footer", "role=\"status\"", "<noscript>"]
        {
            assert!(PAGE.contains(part), "{part}");
        }
        // Every section has its own heading, and every table has a label and column headers.
        for section in PAGE.split("<section").skip(1) {
            let name = between(section, "aria-labelledby=\"", "\"");
            assert!(
                name.is_empty() == section.starts_with("><h1>"),
                "{}",
                section.get(..80).unwrap_or(section)
            );
            assert!(name.is_empty() || section.contains(&format!("id=\"{name}\"")), "{name}");
        }
        assert_eq!(
            PAGE.matches("<th ").count(),
            PAGE.matches("<th role=").count() + PAGE.matches("<th scope=").count()
        );
    }
}
