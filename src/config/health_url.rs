//! The URL of a health check, and what may be shown of it.

use core::net::IpAddr;
use core::str::FromStr;
use hyper::Uri;
use hyper::http::uri::InvalidUri;

/// The URL of a health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthUrl {
    pub uri: Uri,
    /// The fragment, which [`Uri`] discards, if it may be the rest of a password.
    fragment: Option<String>,
}

impl HealthUrl {
    /// Returns the problem and its remedy if the host and the port may be part of a password.
    pub(crate) fn warning(&self) -> Option<(&'static str, &'static str)> {
        if !self.is_ambiguous() {
            return None;
        }
        Some((
            "the URL has an `@` after its host, so part of a password may have been taken for the host",
            "percent-encode the password, and write any `@` after the host as %40",
        ))
    }

    /// Returns whether an unencoded `/`, `?` or `#` in a password may have ended the authority.
    fn is_ambiguous(&self) -> bool {
        let has_later_at_sign = self.fragment.is_some()
            || self.uri.path_and_query().is_some_and(|path| path.as_str().contains('@'));
        if !has_later_at_sign {
            return false;
        }

        // `admin:2024` may be a user and the start of a password, but `localhost:8080` is not.
        let host = self.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let may_be_user = host != "localhost" && host.parse::<IpAddr>().is_err();
        self.authority().contains('@') || (may_be_user && self.authority().contains(':'))
    }

    fn authority(&self) -> &str {
        self.uri.authority().map_or("", |authority| authority.as_str())
    }

    /// Formats the URL for errors, which are shown in `/status`. Credentials or a query may be secret.
    pub(crate) fn redacted(&self) -> String {
        if self.is_ambiguous() {
            return "http://***".to_owned();
        }
        let endpoint = self.authority().rsplit('@').next().unwrap_or_default();
        format!("http://{endpoint}{}", self.uri.path())
    }

    /// Formats the URL for a configuration file, with its credentials.
    pub(crate) fn unredacted(&self) -> String {
        match &self.fragment {
            Some(fragment) => format!("{}#{fragment}", self.uri),
            None => self.uri.to_string(),
        }
    }
}

impl FromStr for HealthUrl {
    type Err = InvalidUri;

    fn from_str(text: &str) -> Result<Self, InvalidUri> {
        let fragment = match text.split_once('#') {
            Some((_, fragment)) if fragment.contains('@') => Some(fragment.to_owned()),
            _ => None,
        };
        Ok(Self { uri: text.parse()?, fragment })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_url_is_hidden_entirely() {
        for password in ["P@ss#1", "P@ss/1", "P@ss?1", "2024#Summer", "12/Xy9", "12?Xy9"] {
            let url: HealthUrl = format!("http://admin:{password}@web1/").parse().unwrap();
            assert!(url.warning().is_some(), "{password}");
            assert_eq!(url.redacted(), "http://***");
            assert_eq!(url.unredacted().parse::<HealthUrl>().unwrap(), url);
        }
    }

    #[test]
    fn other_urls_lose_only_their_credentials_and_query() {
        for (text, expected) in [
            ("http://admin:P@ss@web1:81/up?key#top", "http://web1:81/up"),
            ("http://web1/users/@me", "http://web1/users/@me"),
            ("http://localhost:81/users/@me", "http://localhost:81/users/@me"),
            ("http://[::1]:81/?to=a@b", "http://[::1]:81/"),
        ] {
            let url: HealthUrl = text.parse().unwrap();
            assert_eq!((url.redacted().as_str(), url.warning()), (expected, None));
        }
    }
}
