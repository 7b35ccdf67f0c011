//! The `health` section: a periodic check that a voter must pass to lead.

use core::net::IpAddr;
use core::time::Duration;
use hyper::Uri;
use serde_json::{Map, Value as Json, json};

use super::group::group;
use super::health_url::HealthUrl;
use super::keys::nearest;
use super::raw::Value;
use super::scalar::{escaped, port_of, strip_quotes};
use super::section::{DAY, HOUR, Section, minutes, ms, seconds};

/// The keys that select the [`Probe`].
pub(super) const PROBE_KEYS: [&str; 2] = ["command", "http"];

group! {
    /// A periodic health check.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct HealthCheck = "health" with probe: Probe {
        /// Interval between checks, and the timeout of each check.
        interval: Duration = short_duration(ms(100)..=HOUR), or seconds(5);
        /// Number of consecutive successes after which a voter is healthy again.
        rise: u32 = integer(1..=100_u32), or 2;
        /// Number of consecutive failures after which a voter is unhealthy.
        fall: u32 = integer(1..=100_u32), or 3;
        /// Time allowed for a new leader's service to start before failed checks count, if
        /// `only_leader` is true. Work that is restarted in place always gets this time.
        start_period: Duration = duration(ms(0)..=DAY), or minutes(1);
        /// Restart the leader's work in place once its check has counted as failing for this long, because
        /// no other voter has taken over. The delay doubles up to ten minutes, until the check passes.
        restart_after: Option<Duration> = duration(seconds(1)..=DAY);
        /// Whether a failed check counts only on the leader. Voters and standbys run it either way. With
        /// an explicit `false`, so do workers.
        only_leader: Option<bool> = boolean(), "`true` with `exec`, `on_gain` or `on_lose`";
    }
}

/// The test that a health check performs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// A program and its arguments, which must exit with status 0.
    Command(Vec<String>),
    /// A URL, which must respond with a status below 400.
    Http(HealthUrl),
}

impl HealthCheck {
    /// Returns whether a node that is neither a voter nor a standby runs the check.
    ///
    /// An explicit `only_leader: false` marks a check of something that runs on every machine, and the
    /// check may also maintain it. The Redis recipe's check detaches a former voter's replica, and reports
    /// the position of its copy.
    pub(crate) fn runs_on_workers(&self) -> bool {
        self.only_leader == Some(false)
    }

    /// Serializes the section.
    pub(super) fn to_value(&self) -> Json {
        let (key, value) = match &self.probe {
            Probe::Command(argv) => ("command", json!(argv)),
            Probe::Http(url) => ("http", json!(url.unredacted())),
        };
        let mut keys = Map::from_iter([(key.to_owned(), value)]);
        keys.extend(self.keys());
        keys.into()
    }
}

/// Returns whether a `health` value is meant for this program rather than another that shares the
/// file.
pub(super) fn is_ours(value: &Value) -> bool {
    match value {
        Value::Map(map) => {
            map.is_empty() || map.iter().any(|(key, _)| key.value.text().is_some_and(resembles_key))
        }
        Value::List(_) => true,
        // A path or URL that is missing its `command` or `http` key.
        Value::Plain(text) | Value::Quoted(text) => text.contains('/'),
    }
}

/// Returns whether `name` is a key of the section, allowing for typos.
fn resembles_key(name: &str) -> bool {
    let (_, declared) = HealthCheck::GROUP;
    let known_keys: Vec<_> =
        PROBE_KEYS.into_iter().chain(declared.iter().map(|key| key.name)).collect();
    nearest(name, &known_keys, 2).is_some()
}

/// Parses the `health` section. Returns `None` if it is absent or has no valid probe.
pub(super) fn read(top: &mut Section<'_>) -> Option<HealthCheck> {
    let is_mapping = matches!(top.peek("health")?, Value::Map(_));
    let mut section = top.group("health");
    let probe = probe(&mut section, is_mapping);
    let has_probe = probe.is_some();

    // Validate the other keys even without a probe.
    let (check, _) =
        HealthCheck::defaults(probe.unwrap_or(Probe::Command(Vec::new()))).read(section);
    has_probe.then_some(check)
}

fn probe(section: &mut Section<'_>, is_mapping: bool) -> Option<Probe> {
    let is_set = !is_mapping || PROBE_KEYS.iter().any(|key| section.peek(key).is_some());
    let (problem, remedy) = match (section.command("command"), section.url("http")) {
        (Some(argv), None) => return Some(Probe::Command(argv)),
        (None, Some(url)) => return Some(Probe::Http(url)),
        // The invalid value has already been reported.
        (None, None) if is_set => return None,
        (Some(_), Some(_)) => {
            ("both `command` and `http` are set", "remove one; to check both, use a command")
        }
        (None, None) => (
            "neither `command` nor `http` is set",
            "add `command: [PROGRAM, ARGUMENT]` or `http: http://localhost:8000/`",
        ),
    };

    section.error("", problem, remedy);
    None
}

/// Recognizes a URL without a scheme, such as `web1:8080/ready`, which names no program. Returns the
/// remedy.
#[must_use]
pub fn missing_scheme(text: &str) -> Option<String> {
    let authority = text.split(|c: char| c == '/' || c.is_whitespace()).next()?;
    let endpoint = match authority.rsplit_once('@') {
        Some((credentials, endpoint)) if credentials.split(':').next().is_some_and(is_name) => {
            endpoint
        }
        _ => authority,
    };

    let is_url = match endpoint.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => is_name(host) || is_ip(host),
        _ => endpoint == "localhost" || is_ip(endpoint),
    };
    if !is_url {
        return None;
    }
    Some(format!("use http://{}", hide_password(text)))
}

/// Returns whether `name` could be a user name or a host name.
fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

fn is_ip(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// Masks the password in a URL that may be invalid, because errors are logged.
fn hide_password(url: &str) -> String {
    let after_letters = url.trim_start_matches(|c: char| c.is_ascii_alphabetic());
    let after_scheme = after_letters.strip_prefix("://").unwrap_or(url);
    let scheme = &url[..url.len() - after_scheme.len()];

    if let Some((credentials, rest)) = after_scheme.rsplit_once('@')
        && let Some((user, _)) = credentials.split_once(':')
    {
        return format!("{scheme}{user}:***@{rest}");
    }
    url.to_owned()
}

/// Validates the port of `url`, which was parsed from `text`. Fails with the problem and its remedy.
pub(crate) fn check_port(text: &str, url: &Uri) -> Result<(), (String, &'static str)> {
    // An unencoded delimiter in a password ends the authority, so the "port" may be secret.
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    let (authority, tail) = rest.split_once(['/', '?', '#']).unwrap_or((rest, ""));
    let port = port_of(url);
    if tail.contains('@') && (port.is_err() || authority.ends_with(':')) {
        let problem = "the port is invalid, or the password contains `/`, `?` or `#`";
        return Err((problem.to_owned(), "percent-encode the password"));
    }

    match port {
        Ok(_) => Ok(()),
        Err(problem) => Err((problem, "use a port from 1 to 65535")),
    }
}

/// Parses an `http://` URL. Fails with the problem and its remedy.
fn parse_url(raw: &str) -> Result<HealthUrl, (String, &'static str)> {
    let text = strip_quotes(raw);
    if let Ok(url) = text.parse::<HealthUrl>()
        && url.uri.scheme_str() == Some("http")
        && url.uri.host().is_some()
    {
        check_port(text, &url.uri)?;
        return Ok(url);
    }

    let problem = format!("`{}` is not an http:// URL", escaped(&hide_password(raw)));
    let remedy = match missing_scheme(text) {
        Some(_) => "put http:// in front of it",
        None => "for other schemes, use a command such as [curl, -fsS, URL]",
    };
    Err((problem, remedy))
}

impl Section<'_> {
    fn url(&mut self, name: &str) -> Option<HealthUrl> {
        let url = self.parse_with(name, parse_url)?;
        if let Some((problem, remedy)) = url.warning() {
            self.warn(name, problem, remedy);
        }
        Some(url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;

    fn health(text: &str) -> Result<HealthCheck, String> {
        let loaded = parse(&format!("voters: [a]\nhealth: {text}\n"));
        loaded.map(|loaded| loaded.config.health.unwrap()).map_err(|errors| errors.to_string())
    }

    #[test]
    fn probe_is_command_or_url() {
        let check = health("{command: [pgrep, vllm], interval: 2}").unwrap();
        assert_eq!(check.probe, Probe::Command(vec!["pgrep".to_owned(), "vllm".to_owned()]));
        assert_eq!((check.interval, check.rise, check.fall), (Duration::from_secs(2), 2, 3));
        assert!(health("{http: 'http://localhost:8000/health'}").is_ok());
        for (invalid, expected) in [
            ("{}", "neither `command` nor `http`"),
            ("{interval: 5}", "neither `command` nor `http`"),
            ("{http: 'https://a/'}", "curl"),
            ("{http: localhost}", "put http:// in front"),
            ("{http: 'me:secret@web1:8080/up'}", "`me:***@web1:8080/up` is not"),
            ("{http: 'https://me:secret@a/'}", "`https://me:***@a/` is not"),
            ("{http: 'http://a/', command: [x]}", "both"),
            ("{command: [x], fall: 0}", "health.fall"),
            ("{comand: [x]}", "did you mean `command`?"),
        ] {
            let error = health(invalid).unwrap_err();
            assert!(error.contains(expected), "{invalid}: {error}");
        }
    }

    #[test]
    fn errors_hide_a_password_with_delimiters() {
        for (url, expected) in [
            ("http://admin:s3cret/x@web1/", "percent-encode"),
            ("http://admin:s3cret?x@web1/", "percent-encode"),
            ("http://admin:s3cret#x@web1/", "percent-encode"),
            ("http://admin:/s3cret@web1/", "percent-encode"),
            ("admin:s3cret@web1:8080/r?to=http://x", "admin:***@web1"),
        ] {
            let error = health(&format!("{{http: '{url}'}}")).unwrap_err();
            assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
        }
        assert!(health("{http: 'http://web1:8080/users/@me'}").is_ok());
    }

    #[test]
    fn yaml_round_trip() {
        for text in
            ["{command: [a, 'b c'], only_leader: false, fall: 9}", "{http: 'http://a:1/b?c'}"]
        {
            let config = parse(&format!("voters: [a]\nhealth: {text}\n")).unwrap().config;
            let reparsed = parse(&config.to_yaml()).unwrap().config;
            assert!(config.health.is_some());
            assert_eq!(reparsed.health, config.health);
        }
    }

    #[test]
    fn ambiguous_url_is_accepted_with_a_warning() {
        let loaded = parse("voters: [a]\nhealth: {http: 'http://me:P@s3cret#1@web1/'}").unwrap();
        assert!(loaded.config.health.is_some());
        let warnings: String = loaded.warnings.iter().map(ToString::to_string).collect();
        assert!(warnings.contains("health.http") && !warnings.contains("s3cret"), "{warnings}");
    }
}
