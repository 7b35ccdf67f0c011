//! The options that make a lock a service, such as `--address` and `--health`.

use clap::Args;
use core::net::IpAddr;
use core::time::Duration;
use ringrift_client::session::{MAX_ADDRESSES, Service};
use ringrift_proto::time::format_duration;
use ringrift_wire::NodeId;

use super::{JobArgs, parse_duration};
use crate::config::{HealthUrl, check_port, missing_scheme, parse_virtual_ip};
use crate::node_client::{NodeUrl, block_on, get_json};
use crate::process::health_check::{ServiceCheck, ServiceProbe};
use crate::process::virtual_ip::EXPIRY_MARGIN;

const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);
const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(3_600);

const DEFAULT_CLAIM_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_CLAIM_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_CLAIM_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The shortest TTL that leaves an address a kernel lifetime of one second. The rest covers the
/// kernel's delay in removing it, clock drift and a round trip.
const MIN_ADDRESS_TTL: Duration = Duration::from_secs(3);
const _: () = assert!(MIN_ADDRESS_TTL.as_millis() > EXPIRY_MARGIN.as_millis() + 1_000);

/// The longest that listing the cluster's members can delay the start.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

/// The options of a service.
#[derive(Debug, Args)]
#[command(next_help_heading = "Service options")]
pub struct ServiceArgs {
    /// Hold this virtual IP together with the lock; can be repeated
    ///
    /// The command is then optional. Without one, `lock` runs until it is stopped, and waits again
    /// whenever the lock moves. This requires root, or CAP_NET_ADMIN and CAP_NET_RAW.
    #[arg(long = "address", value_name = "IP", value_parser = parse_virtual_ip)]
    pub addresses: Vec<IpAddr>,
    /// Hand the lock to a healthy machine when this http:// URL or shell command fails
    ///
    /// A URL must respond with a status below 400, and a command must exit with status 0. Three
    /// failures in a row make a machine unhealthy, and two successes make it healthy again. If the
    /// lock runs a command, only the holder is checked, and it has a minute to pass for the first
    /// time. Without a command, every machine is checked.
    #[arg(long, value_name = "CHECK")]
    pub health: Option<String>,
    /// Interval between health checks, and the timeout of each (default: 1s)
    #[arg(long, value_name = "DURATION", requires = "health", value_parser = parse_duration)]
    pub health_interval: Option<Duration>,
    /// Machines in order of preference, separated by commas
    ///
    /// The lock returns to a preferred machine once that has been healthy for a minute. Unlisted
    /// machines come last. Use the same list on every machine.
    #[arg(long, value_name = "NODES", value_delimiter = ',', conflicts_with = "rank")]
    #[arg(value_parser = |name: &str| name.trim().parse::<NodeId>())]
    pub prefer: Vec<NodeId>,
    /// Point a floating IP, a route or a DNS record at the holder with this shell command
    ///
    /// It runs once the lock is acquired, with RINGRIFT_LOCK, RINGRIFT_NODE_ID and RINGRIFT_TOKEN,
    /// and is repeated, so it must be idempotent. After three failures, or --claim-timeout without
    /// success, the lock moves to a healthy machine. It cannot be combined with a command after `--`.
    #[arg(long, value_name = "COMMAND")]
    pub claim: Option<String>,
    /// How long --claim may take to succeed, from 1s to 1h (default: 60s)
    ///
    /// A run that takes this long is killed, so allow more than your provider's slowest call.
    #[arg(long, value_name = "DURATION", requires = "claim", value_parser = parse_duration)]
    pub claim_timeout: Option<Duration>,
    /// Run this shell command at startup, and whenever this machine gains or loses the service
    ///
    /// RINGRIFT_STATE is `holding` or `standby`; RINGRIFT_LOCK, RINGRIFT_NODE_ID and RINGRIFT_CAUSE
    /// say which lock, where and why. It is killed after 30s, and never affects failover. It
    /// requires --address, --health or --claim, and cannot be combined with a command after `--`.
    /// To move a floating IP, use --claim.
    #[arg(long, value_name = "COMMAND")]
    pub notify: Option<String>,
}

impl ServiceArgs {
    /// Returns the service that the options describe, or `None` for a plain lock.
    pub(super) fn service(&self, job: &JobArgs) -> Result<Option<Service>, String> {
        let Self { addresses, health, prefer, claim, notify, .. } = self;
        if claim.is_some() && !job.command.is_empty() {
            return Err(
                "--claim cannot be combined with a command: run the server on every machine"
                    .to_owned(),
            );
        }
        if claim.as_deref().is_some_and(|code| code.trim().is_empty()) {
            return Err("--claim is empty: give a shell command".to_owned());
        }

        let needs_command = addresses.is_empty() && health.is_none() && claim.is_none();
        let misuse = match notify {
            Some(_) if !job.command.is_empty() => Some(
                "cannot be combined with a command, which is its own notification: it starts when \
                 this machine gains the lock, and gets SIGTERM when it loses it",
            ),
            Some(_) if needs_command => Some("requires --address, --health or --claim"),
            Some(code) if code.trim().is_empty() => Some("is empty: give a shell command"),
            _ => None,
        };
        if let Some(misuse) = misuse {
            return Err(format!("--notify {misuse}"));
        }
        if needs_command && prefer.is_empty() {
            return Ok(None);
        }

        if addresses.len() > MAX_ADDRESSES {
            return Err(format!("a lock can hold at most {MAX_ADDRESSES} addresses"));
        }
        if let Some(ip) = first_duplicate(addresses) {
            return Err(format!("--address {ip} is given twice"));
        }
        if let Some(node) = first_duplicate(prefer) {
            return Err(format!("--prefer lists {node} twice"));
        }
        if !addresses.is_empty()
            && let Some(ttl) = job.ttl
            && ttl < MIN_ADDRESS_TTL
        {
            return Err(format!(
                "a TTL of {} is too short for --address, because the kernel counts an address's \
                 lifetime in whole seconds: omit --ttl, or use at least {}",
                format_duration(ttl),
                format_duration(MIN_ADDRESS_TTL),
            ));
        }

        let has_program = !job.command.is_empty();
        if job.grace.is_some() && !has_program {
            return Err("--grace has no effect without a command".to_owned());
        }
        if job.kill_mode.is_some() && !has_program {
            return Err("--kill-mode has no effect without a command".to_owned());
        }
        if job.linger.is_some() && !has_program {
            return Err("--linger has no effect without a command".to_owned());
        }

        let prefer = prefer.iter().map(ToString::to_string).collect();
        Ok(Some(Service { addresses: addresses.clone(), prefer, has_program }))
    }

    /// Returns the health check, if there is one.
    pub(super) fn check(&self, job: &JobArgs) -> Result<Option<ServiceCheck>, String> {
        let Some(text) = &self.health else { return Ok(None) };
        let probe = parse_probe(text)?;
        if let ServiceProbe::Http(url) = &probe
            && let Some(ip) =
                url.uri.host().and_then(|host| host.trim_matches(['[', ']']).parse().ok())
            && self.addresses.contains(&ip)
            && job.command.is_empty()
        {
            return Err(format!(
                "--health must test this machine's own service, but {ip} leads to the holder: use \
                 localhost instead"
            ));
        }

        let interval = self.health_interval.unwrap_or(DEFAULT_INTERVAL);
        if !(MIN_INTERVAL..=MAX_INTERVAL).contains(&interval) {
            let interval = format_duration(interval);
            return Err(format!("--health-interval must be between 100ms and 1h, got {interval}"));
        }

        // A check may restart the service. If that is the lock's command, it would outlive the lock.
        // As PID 1 of a container, this process would inherit the orphans and never reap them.
        let keeps_descendants = job.command.is_empty() && std::process::id() != 1;
        Ok(Some(ServiceCheck { probe, interval, keeps_descendants }))
    }

    pub(super) fn claim_timeout(&self) -> Result<Duration, String> {
        let timeout = self.claim_timeout.unwrap_or(DEFAULT_CLAIM_TIMEOUT);
        if !(MIN_CLAIM_TIMEOUT..=MAX_CLAIM_TIMEOUT).contains(&timeout) {
            let timeout = format_duration(timeout);
            return Err(format!("--claim-timeout must be between 1s and 1h, got {timeout}"));
        }
        Ok(timeout)
    }

    /// Returns warnings about options that are valid but probably mistaken.
    pub(super) fn warnings(&self, node: &str) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.health.as_deref().is_some_and(searches_command_lines) {
            warnings.push(
                "--health searches command lines, so it may find this `lock` process and always \
                 pass; use `pidof NAME` or `pgrep -x NAME`"
                    .to_owned(),
            );
        }

        if let Some(health) = &self.health
            && let Ok(ServiceProbe::Http(url)) = parse_probe(health)
            && let Some((problem, remedy)) = url.warning()
        {
            warnings.push(format!("--health: {problem}; {remedy}"));
        }

        for name in self.unknown_nodes(node).unwrap_or_default() {
            warnings.push(format!(
                "--prefer lists {name}, which is not a member of the cluster at present"
            ));
        }
        warnings
    }

    /// Returns the preferred machines that `node` does not know, or `None` if it cannot tell.
    fn unknown_nodes(&self, node: &str) -> Option<Vec<&NodeId>> {
        if self.prefer.is_empty() {
            return None;
        }

        let node = NodeUrl::parse(node).ok()?;
        let status =
            block_on(get_json(MEMBERS_TIMEOUT, &node, "/status?alive_only=false")).ok()??;

        let me = status.get("node_id")?;
        let peers = status.get("peers")?;
        let voters = status.get("voters")?;
        let mut unknown = Vec::new();
        for id in &self.prefer {
            let name = id.as_str();
            if me != name && peers.get(name).is_none() && voters.get(name).is_none() {
                unknown.push(id);
            }
        }
        Some(unknown)
    }
}

fn first_duplicate<T: PartialEq>(items: &[T]) -> Option<&T> {
    items.iter().find(|&item| items.iter().filter(|&other| other == item).count() > 1)
}

fn parse_probe(text: &str) -> Result<ServiceProbe, String> {
    let text = text.trim();
    if let Some(hint) = missing_scheme(text) {
        return Err(format!("a URL in --health needs its scheme: {hint}"));
    }

    let scheme = text.split_once("://").map(|(scheme, _)| scheme);
    match scheme.filter(|scheme| scheme.chars().all(|c| c.is_ascii_alphabetic())) {
        None if text.is_empty() => Err("--health is empty: give a URL or a command".to_owned()),
        None => Ok(ServiceProbe::Shell(text.to_owned())),
        Some(scheme) if scheme.eq_ignore_ascii_case("http") => match parse_url(text) {
            Ok(url) => Ok(ServiceProbe::Http(url)),
            Err(problem) => Err(format!("invalid URL in --health: {problem}")),
        },
        Some(scheme) => Err(format!(
            "--health supports only http:// URLs; for {scheme}://, use a command such as \
             --health \"curl -fsS --noproxy '*' URL\""
        )),
    }
}

fn parse_url(text: &str) -> Result<HealthUrl, String> {
    let url = text.parse::<HealthUrl>().map_err(|error| error.to_string())?;
    if url.uri.host().is_none_or(str::is_empty) {
        return Err("it has no host".to_owned());
    }
    check_port(text, &url.uri).map_err(|(problem, remedy)| format!("{problem}; {remedy}"))?;
    Ok(url)
}

/// Recognizes `pgrep -f` and `ps | grep`, unless the pattern avoids matching itself as `[n]ginx`
/// does.
fn searches_command_lines(code: &str) -> bool {
    let words: Vec<_> = code.split(|c: char| c.is_whitespace() || "|/".contains(c)).collect();
    let uses_pgrep = words.iter().copied().skip_while(|&word| word != "pgrep").any(is_full_option);
    let uses_ps = words.contains(&"ps") && words.contains(&"grep");
    (uses_pgrep || uses_ps) && !code.contains(['[', '^'])
}

/// Returns whether `word` makes `pgrep` match the full command line.
fn is_full_option(word: &str) -> bool {
    word == "--full" || (word.starts_with('-') && !word.starts_with("--") && word.contains('f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_is_a_url_only_if_it_starts_with_a_scheme() {
        assert!(matches!(parse_probe("HTTP://localhost:81/a?b"), Ok(ServiceProbe::Http(_))));
        for code in [
            "curl -f https://localhost/",
            "URL=http://a/ check",
            "pidof haproxy",
            "bin/check",
            "AT=me@db:5432 check",
            "nc -z db:80",
            "[ -e a:1 ]",
            ":",
        ] {
            assert_eq!(parse_probe(code), Ok(ServiceProbe::Shell(code.to_owned())));
        }
        for invalid in [" ", "https://a/", "tcp://a:1", "http://", "http://a:0/", "http://a/ b"] {
            assert!(parse_probe(invalid).is_err(), "{invalid}");
        }
        for url in ["localhost", "10.0.0.1/up", "web1:8080/health", "[::1]:80/x", "[::1]/x"] {
            assert!(parse_probe(url).unwrap_err().ends_with(&format!("use http://{url}")), "{url}");
        }
        let error = parse_probe("admin:secret@web1:8080/").unwrap_err();
        assert!(error.contains("@web1:8080/") && !error.contains("secret"), "{error}");
        let error = parse_probe("http://admin:secret/x@web1/").unwrap_err();
        assert!(error.contains("percent-encode") && !error.contains("secret"), "{error}");
    }

    #[test]
    fn checks_that_would_find_lock_itself_are_recognized() {
        for code in ["pgrep -f nginx", "/usr/bin/pgrep -af nginx", "ps ax|grep nginx"] {
            assert!(searches_command_lines(code), "{code}");
        }
        for code in ["pidof nginx", "test -f a && pgrep -x nginx", "pgrep -f '[n]ginx'"] {
            assert!(!searches_command_lines(code), "{code}");
        }
    }
}
