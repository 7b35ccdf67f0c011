//! The text that the helper exchanges with its clients, the node and `lock`.
//!
//! A client sends one [`Request`] per line. The response is one line too, which is empty on success
//! and otherwise a [`Refusal`]. The two ends may be of different releases, so this text is a
//! format: unlike other messages, it must not be reworded.

use core::fmt;
use core::net::IpAddr;
use core::time::Duration;
use std::io;

/// A request to the helper. Times are readings of the boot clock, and are sent as nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Keeps the address until this time. It is sent on every renewal of the lease.
    Hold(Duration),
    /// Tests whether this machine could hold the address. The helper compares the client's current
    /// time with its own.
    Check(Duration),
    /// Removes the address on behalf of all earlier connections.
    Release,
    /// Asks once whether any other host on the link answers for the address.
    Reach,
}

impl Request {
    /// Parses a line, or returns `None` if it is not a request.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let time = |text: &str| text.parse().ok().map(Duration::from_nanos);
        Some(match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["hold", deadline] => Self::Hold(time(deadline)?),
            ["check", sent_at] => Self::Check(time(sent_at)?),
            ["release"] => Self::Release,
            ["reach"] => Self::Reach,
            _ => return None,
        })
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hold(deadline) => write!(f, "hold {}", deadline.as_nanos()),
            Self::Check(sent_at) => write!(f, "check {}", sent_at.as_nanos()),
            Self::Release => f.write_str("release"),
            Self::Reach => f.write_str("reach"),
        }
    }
}

const EXPIRING: &str = "the lease is about to expire";
const EXPIRED: &str = "the lease has ended";
const UNKNOWN_REQUEST: &str = "unknown request";
const NO_REPLY: &str = "no host replies";
const UNPRIVILEGED: &str = "this process cannot change addresses: ";
const DUPLICATE: &str = " is in use by another host";
const ALREADY_ASSIGNED: &str =
    " is already assigned to this machine, so it cannot move: remove it with `ip address del`";
const BROADCAST: &str = " is the broadcast address of its subnet: choose another address";
const CANNOT_HOLD: &str = "cannot hold the virtual IP ";

/// Why the helper has not carried out a request, or has not started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Too little of the lease is left for a kernel lifetime.
    Expiring,
    Expired,
    UnknownRequest,
    /// The negative result of [`Request::Reach`].
    NoReply,
    /// The helper lacks a capability. The text has the details.
    Unprivileged(String),
    /// Another host has the address.
    Duplicate {
        ip: IpAddr,
        /// The rest of the line, which names that host.
        details: String,
    },
    /// Another program has assigned the address to this machine.
    AlreadyAssigned(IpAddr),
    Broadcast(IpAddr),
    /// A failure that clients only display.
    Other(String),
}

impl Refusal {
    /// Parses a response that is not empty.
    #[must_use]
    pub fn parse(line: &str) -> Self {
        match line {
            EXPIRING => Self::Expiring,
            EXPIRED => Self::Expired,
            UNKNOWN_REQUEST => Self::UnknownRequest,
            NO_REPLY => Self::NoReply,
            _ => Self::parse_detailed(line).unwrap_or_else(|| Self::Other(line.to_owned())),
        }
    }

    fn parse_detailed(line: &str) -> Option<Self> {
        if let Some(details) = line.strip_prefix(UNPRIVILEGED) {
            return Some(Self::Unprivileged(details.to_owned()));
        }

        let (ip, rest) = line.split_at(line.find(' ')?);
        let ip = ip.parse().ok()?;

        // A report to the leader shortens a long line, and ends it with an ellipsis.
        let is =
            |text: &str| rest.strip_suffix("...").map_or(rest == text, |s| text.starts_with(s));
        match rest.strip_prefix(DUPLICATE) {
            Some(details) => Some(Self::Duplicate { ip, details: details.to_owned() }),
            None if is(ALREADY_ASSIGNED) => Some(Self::AlreadyAssigned(ip)),
            None if is(BROADCAST) => Some(Self::Broadcast(ip)),
            None => None,
        }
    }

    /// Returns the refusal that `error` was converted from, if any.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expiring => f.write_str(EXPIRING),
            Self::Expired => f.write_str(EXPIRED),
            Self::UnknownRequest => f.write_str(UNKNOWN_REQUEST),
            Self::NoReply => f.write_str(NO_REPLY),
            Self::Unprivileged(details) => write!(f, "{UNPRIVILEGED}{details}"),
            Self::Duplicate { ip, details } => write!(f, "{ip}{DUPLICATE}{details}"),
            Self::AlreadyAssigned(ip) => write!(f, "{ip}{ALREADY_ASSIGNED}"),
            Self::Broadcast(ip) => write!(f, "{ip}{BROADCAST}"),
            Self::Other(text) => f.write_str(text),
        }
    }
}

impl core::error::Error for Refusal {}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> Self {
        Self::other(refusal)
    }
}

/// Why a machine cannot hold a virtual IP. Other nodes receive it as text, in a candidate's reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub ip: IpAddr,
    pub refusal: Refusal,
}

impl Problem {
    /// Describes a refusal, or a failure to reach the helper.
    #[must_use]
    pub fn new(ip: IpAddr, error: &io::Error) -> Self {
        let refusal = Refusal::of(error).cloned();
        Self { ip, refusal: refusal.unwrap_or_else(|| Refusal::Other(error.to_string())) }
    }

    /// Parses a reason, or returns `None` if it is not about a virtual IP.
    #[must_use]
    pub fn parse(reason: &str) -> Option<Self> {
        let (ip, refusal) = reason.strip_prefix(CANNOT_HOLD)?.split_once(": ")?;
        Some(Self { ip: ip.parse().ok()?, refusal: Refusal::parse(refusal) })
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{CANNOT_HOLD}{}: {}", self.ip, self.refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_round_trip_in_their_released_form() {
        let time = Duration::from_nanos(17);
        for (request, line) in [
            (Request::Hold(time), "hold 17"),
            (Request::Check(time), "check 17"),
            (Request::Release, "release"),
            (Request::Reach, "reach"),
        ] {
            assert_eq!(request.to_string(), line);
            assert_eq!(Request::parse(&format!("{line}\n")), Some(request));
        }
        assert_eq!(Request::parse("hold soon"), None);
    }

    #[test]
    fn refusals_round_trip_in_their_released_form() {
        let ip = "fd00::".parse().unwrap();
        for (refusal, line) in [
            (Refusal::Expiring, "the lease is about to expire"),
            (Refusal::Expired, "the lease has ended"),
            (Refusal::UnknownRequest, "unknown request"),
            (Refusal::NoReply, "no host replies"),
            (Refusal::Unprivileged("x".into()), "this process cannot change addresses: x"),
            (
                Refusal::Duplicate { ip, details: ", with MAC address x".into() },
                "fd00:: is in use by another host, with MAC address x",
            ),
            (
                Refusal::AlreadyAssigned(ip),
                "fd00:: is already assigned to this machine, so it cannot move: remove it with `ip \
                 address del`",
            ),
            (
                Refusal::Broadcast(ip),
                "fd00:: is the broadcast address of its subnet: choose another address",
            ),
            (Refusal::Other("eth0 has no carrier".into()), "eth0 has no carrier"),
        ] {
            let problem = Problem { ip, refusal };
            let reason = format!("cannot hold the virtual IP fd00::: {line}");
            assert_eq!(problem.to_string(), reason);
            assert_eq!(Problem::parse(&reason), Some(problem));
        }
        assert_eq!(Problem::parse("`pidof` failed with exit status 1"), None);
    }

    #[test]
    fn shortened_refusal_is_recognized() {
        let shortened = Refusal::parse("10.0.0.100 is already assigned to th...");
        assert_eq!(shortened, Refusal::AlreadyAssigned([10, 0, 0, 100].into()));
    }
}
