//! Log setup: filter, format and destination. The log line of each event is declared in `events`.
//!
//! A line consists of a static message and fields. ERROR means that the node stops, WARN deserves
//! an operator's attention, and INFO belongs in an incident timeline. The protocol crate does not
//! log. Its events are logged under the target of the module that emits them, so
//! `RINGRIFT_LOG=ringrift_proto::election=debug` selects everything about elections.
//!
//! Invariants:
//! 1. Logging never blocks: when the queue is full, the line is dropped and counted.
//! 2. Text supplied by a peer is logged as a field, never as the message.

use std::io;
use std::sync::Arc;
use tracing::error;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;

use super::log_queue::{FlushGuard, LogQueue};
use crate::config::scalar::{escaped, strip_quotes};

/// The environment variable that holds the filter: a level, or `target=level` pairs as in
/// `tracing`. Default: `info`.
pub const FILTER_VARIABLE: &str = "RINGRIFT_LOG";

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// An error in setting up logging.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The filter contains an unknown level.
    #[error("invalid log filter in {FILTER_VARIABLE}: {0}")]
    Filter(String),
    /// The writer thread cannot be spawned.
    #[error("cannot start the logging thread: {0}")]
    Thread(io::Error),
    /// A global subscriber is already installed.
    #[error("logging is already set up: {0}")]
    AlreadyInitialized(tracing_subscriber::util::TryInitError),
}

/// Sends this process's logs to standard error, filtered by [`FILTER_VARIABLE`].
///
/// # Errors
/// Fails if the filter is malformed, the writer thread cannot be spawned, or logging is already set
/// up.
pub fn init(format: Format) -> Result<FlushGuard, Error> {
    use tracing_subscriber::util::SubscriberInitExt;

    let filter = std::env::var_os(FILTER_VARIABLE).unwrap_or_default();
    let filter = filter.to_string_lossy();
    let queue = LogQueue::spawn(io::stderr()).map_err(Error::Thread)?;
    subscriber(format, &filter, Arc::clone(&queue))?
        .try_init()
        .map_err(Error::AlreadyInitialized)?;

    // The default hook writes directly to standard error, where a stuck reader would block the
    // panicking thread.
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = std::backtrace::Backtrace::capture();
        error!(%panic, %backtrace, "panicked; this is a bug");
    }));
    Ok(FlushGuard(queue))
}

/// Parses a filter. `Targets::from_str` is not used because it takes a mistyped level for a target,
/// which silences everything else.
fn parse_filter(text: &str) -> Result<Targets, String> {
    let mut parts = Vec::new();
    let text = strip_quotes(text);
    for part in text.split(',').map(strip_quotes).filter(|part| !part.is_empty()) {
        let (module, level) = match part.split_once('=') {
            Some((module, level)) => (Some(module.trim()), strip_quotes(level)),
            // A bare target enables all of its levels.
            None if part.contains("::") || part.starts_with("ringrift") => (Some(part), "trace"),
            None => (None, part),
        };
        let level = match level.to_ascii_lowercase().as_str() {
            "warning" => LevelFilter::WARN,
            _ => level.parse().map_err(|_| {
                format!(
                    "unknown level `{}`: expected error, warn, info, debug, trace or off",
                    escaped(level)
                )
            })?,
        };
        parts.push((module, level));
    }

    let default = parts.iter().rfind(|(module, _)| module.is_none()).map(|(_, level)| *level);
    let is_empty = parts.is_empty();
    let modules = parts.into_iter().filter_map(|(module, level)| Some((module?, level)));
    let filter = Targets::new().with_targets(modules);
    Ok(match default {
        Some(level) => filter.with_default(level),
        None if is_empty => filter.with_default(LevelFilter::INFO),
        None => filter,
    })
}

type Subscriber = Box<dyn tracing::Subscriber + Send + Sync>;

fn subscriber(format: Format, filter: &str, queue: Arc<LogQueue>) -> Result<Subscriber, Error> {
    let filter = parse_filter(filter).map_err(Error::Filter)?;
    let builder = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(queue)
        .with_ansi(false);
    Ok(match format {
        Format::Text => Box::new(builder.finish().with(filter)),
        Format::Json => Box::new(builder.json().flatten_event(true).finish().with(filter)),
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::telemetry::events::log_event;
    use crate::telemetry::fixtures::{NOW, id};
    use crate::telemetry::log_queue::MAX_WAITING_LINES;
    use core::time::Duration;
    use ringrift_proto::audit::{AdminCommand, Machine, Origin};
    use ringrift_proto::election::{
        self, ElectionCause, ElectionLoss, Event as ElectionEvent, LossCause, WorkCause,
    };
    use ringrift_proto::locks::LockEvent;
    use ringrift_proto::membership;
    use ringrift_proto::node::Event;
    use ringrift_wire::{JobKey, Outcome, Refusal, UserName};
    use serde_json::Value;
    use std::sync::Mutex;
    use std::sync::mpsc::{Receiver, Sender, channel};
    use tracing::info;

    /// Returns a sample of each event, with its expected log level.
    pub(crate) fn events() -> Vec<(Event, &'static str)> {
        use membership::Event as Member;
        let (a, b, cause) = (id("peer-1"), id("peer-2"), ElectionCause::NoLeader);
        let address = core::net::SocketAddr::from(([127, 0, 0, 1], 1));
        let lock = "backup".parse().unwrap();
        let job = JobKey { lock, user: UserName::ROOT };
        let job_ended = |outcome, exit_status| {
            let duration_ms = Some(1_500);
            Event::Lock(LockEvent::JobEnded {
                job,
                node: a,
                token: 3,
                outcome,
                exit_status,
                duration_ms,
            })
        };
        let lost = |cause| Event::Election(ElectionEvent::LeadershipLost { term: 3, cause });
        vec![
            (Event::Member(Member::MemberJoined { member: a, address }), "INFO"),
            (Event::Member(Member::MemberSuspected { member: a, by: b }), "INFO"),
            (
                Event::Member(Member::MemberRefuted {
                    member: a,
                    how: membership::Refutation::Answered,
                }),
                "INFO",
            ),
            (Event::Member(Member::SuspicionConfirmed { member: a, by: b }), "INFO"),
            (
                Event::Member(Member::MemberSuppressed {
                    member: a,
                    length: Duration::from_secs(8),
                }),
                "INFO",
            ),
            (Event::Member(Member::MemberDied { member: a, by: b }), "INFO"),
            (Event::Member(Member::MemberLeft { member: a }), "INFO"),
            (Event::Member(Member::MemberRestarted { member: a }), "INFO"),
            (Event::Member(Member::MemberMoved { member: a, address }), "INFO"),
            (
                Event::Member(Member::AddressRefused {
                    member: a,
                    address,
                    why: membership::Unroutable::Loopback,
                }),
                "WARN",
            ),
            (Event::Member(Member::NameInConflict { member: a, address, second: address }), "WARN"),
            (Event::Member(Member::NameTaken { address }), "ERROR"),
            (Event::Election(ElectionEvent::CampaignStarted { cause }), "INFO"),
            (Event::Election(ElectionEvent::ElectionStarted { term: 3, cause }), "INFO"),
            (
                Event::Election(ElectionEvent::ElectionLost {
                    term: 3,
                    why: ElectionLoss::Timeout,
                }),
                "INFO",
            ),
            (
                Event::Election(ElectionEvent::LeadershipGained {
                    term: 3,
                    took: Duration::from_millis(7),
                }),
                "INFO",
            ),
            (Event::Election(ElectionEvent::TermRaised { term: 3 }), "INFO"),
            (
                Event::Election(ElectionEvent::WorkControlled {
                    term: 3,
                    cause: WorkCause::Restart,
                }),
                "INFO",
            ),
            (
                Event::Election(ElectionEvent::WorkControlled { term: 3, cause: WorkCause::Stop }),
                "DEBUG",
            ),
            (Event::Election(ElectionEvent::WorkStopped { term: 3 }), "INFO"),
            (Event::Election(ElectionEvent::WorkStarted { term: 3 }), "INFO"),
            (lost(LossCause::LeaseExpired), "WARN"),
            (lost(LossCause::Stopped), "INFO"),
            (lost(LossCause::Triggered), "INFO"),
            (Event::Election(ElectionEvent::LeaderChanged { leader: Some(a), term: 3 }), "INFO"),
            (Event::Election(ElectionEvent::LeaderChanged { leader: None, term: 3 }), "INFO"),
            (Event::Election(ElectionEvent::VoteGranted { candidate: a, term: 3 }), "INFO"),
            (
                Event::Election(ElectionEvent::VoteRefused {
                    candidate: a,
                    term: 3,
                    why: Refusal::Voted,
                }),
                "DEBUG",
            ),
            (Event::Election(ElectionEvent::PromiseReleased { holder: a, term: 3 }), "INFO"),
            (Event::Election(ElectionEvent::ClusterBootstrapped { voters: 3 }), "INFO"),
            (
                Event::Election(ElectionEvent::VotersChanged {
                    version: 2,
                    voters: 3,
                    joined: Some(a),
                    left: None,
                }),
                "INFO",
            ),
            (Event::ForeignAddress { voter: a }, "WARN"),
            (
                Event::AdminCommand(AdminCommand {
                    name: "voters remove",
                    subject: Some(a),
                    origin: Origin { user: Some(job.user), machine: Machine::Node(a) },
                    has_succeeded: true,
                }),
                "INFO",
            ),
            (Event::MachineAdmitted { name: a, address: ([192, 0, 2, 1], 8770).into() }, "INFO"),
            (Event::Lock(LockEvent::Acquired { lock, holder: a, token: 3 }), "INFO"),
            (Event::Lock(LockEvent::Released { lock, holder: a, token: 3 }), "INFO"),
            (Event::Lock(LockEvent::Expired { lock, holder: a, token: 3 }), "WARN"),
            (Event::Lock(LockEvent::JobStarted { job, node: a, token: 3 }), "INFO"),
            (job_ended(Outcome::Finished, Some(0)), "INFO"),
            (job_ended(Outcome::Finished, Some(1)), "WARN"),
            (job_ended(Outcome::NotStarted, None), "WARN"),
            (
                Event::Election(ElectionEvent::TransferEnded {
                    term: 3,
                    cause: LossCause::Triggered,
                    to: Some(a),
                    outcome: election::TransferOutcome::HandedOver,
                }),
                "INFO",
            ),
            (
                Event::Election(ElectionEvent::LeaseChanged {
                    length: Duration::from_secs(5),
                    worst_gap: Duration::from_secs(3),
                }),
                "INFO",
            ),
            (Event::Election(ElectionEvent::StoreHealth { works: true }), "INFO"),
            (Event::Election(ElectionEvent::StoreHealth { works: false }), "WARN"),
        ]
    }

    #[derive(Clone, Default)]
    struct MemoryWriter(Arc<Mutex<Vec<u8>>>);

    impl io::Write for MemoryWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn all_events() -> Vec<Event> {
        events().into_iter().map(|(event, _)| event).collect()
    }

    fn lines_of(format: Format, filter: &str, events: &[Event]) -> Vec<String> {
        let memory = MemoryWriter::default();
        let queue = LogQueue::spawn(memory.clone()).unwrap();
        let guard = FlushGuard(Arc::clone(&queue));
        let subscriber = subscriber(format, filter, queue).unwrap();
        tracing::subscriber::with_default(subscriber, || {
            for event in events {
                log_event(event, id("self"));
            }
        });
        drop(guard);
        let bytes = memory.0.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap().lines().map(str::to_owned).collect()
    }

    #[test]
    fn each_event_logs_one_line_at_its_level() {
        let lines = lines_of(Format::Json, "trace", &all_events());
        assert_eq!(lines.len(), events().len());
        for (line, (event, level)) in lines.iter().zip(events()) {
            let line: Value = serde_json::from_str(line).unwrap();
            assert_eq!(line["level"], level, "{event:?}");
            assert_eq!(line["node"], "self", "{event:?}");
        }
    }

    /// Peer names and numbers appear only in fields, never in the message (invariant 2).
    #[test]
    fn messages_are_static() {
        for line in lines_of(Format::Json, "trace", &all_events()) {
            let line: Value = serde_json::from_str(&line).unwrap();
            let message = line["message"].as_str().unwrap();
            assert!(!message.contains("peer") && !message.contains(char::is_numeric), "{message}");
        }
    }

    #[test]
    fn default_filter_hides_debug() {
        let hidden = events().iter().filter(|(_, level)| *level == "DEBUG").count();
        assert_eq!(lines_of(Format::Text, "", &all_events()).len(), events().len() - hidden);
    }

    #[test]
    fn filter_selects_protocol_module() {
        let count = |filter: &str, is_selected: fn(&Event) -> bool| {
            let expected = all_events().into_iter().filter(is_selected).count();
            assert!(expected > 1);
            assert_eq!(lines_of(Format::Text, filter, &all_events()).len(), expected, "{filter}");
        };
        count("ringrift_proto=debug", |_| true);
        count("ringrift_proto::election=debug", |event| {
            matches!(event, Event::Election(_) | Event::ForeignAddress { .. })
        });
        count("ringrift_proto::membership=debug", |event| {
            matches!(event, Event::Member(_) | Event::MachineAdmitted { .. })
        });
    }

    #[test]
    fn filter_is_lenient_but_rejects_unknown_levels() {
        let assert_parses = |input: &str, expected: &str| {
            let expected: Targets = expected.parse().unwrap();
            assert_eq!(parse_filter(input), Ok(expected), "{input}");
        };
        for input in ["warning", "WARNING", " warn,", "\"warn\"", "Warn"] {
            assert_parses(input, "warn");
        }
        assert_parses("", "info");
        assert_parses("off", "off");
        assert_parses(
            "info, ringrift_proto::election=DEBUG",
            "info,ringrift_proto::election=debug",
        );
        assert_parses("ringrift_proto", "ringrift_proto=trace");
        assert_parses("info,ringrift_p2p=debug", "info,ringrift_p2p=debug");
        for invalid in ["verbose", "info,=x=", "info,ringrift_proto=loud"] {
            assert!(parse_filter(invalid).unwrap_err().contains("unknown level"), "{invalid}");
        }
    }

    /// A writer that signals each write on its sender, and then blocks on its receiver.
    struct StuckWriter(Sender<()>, Receiver<()>);

    impl io::Write for StuckWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.0.send(());
            let _ = self.1.recv();
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Logging never blocks, even if the writer does (invariant 1).
    #[test]
    fn stuck_writer_drops_and_counts_lines() {
        let ((entered, is_entered), (release, released)) = (channel(), channel());
        let queue = LogQueue::spawn(StuckWriter(entered, released)).unwrap();
        let subscriber = subscriber(Format::Text, "info", Arc::clone(&queue)).unwrap();
        tracing::subscriber::with_default(subscriber, || {
            info!("the line that gets stuck");
            is_entered.recv().unwrap();
            for _ in 0..MAX_WAITING_LINES + 5 {
                info!(now = %NOW, "a line");
            }
        });
        assert_eq!(queue.dropped(), 5);
        // Flushing must time out rather than hang.
        drop(FlushGuard(queue));
        drop(release);
    }
}
