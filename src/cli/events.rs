//! `events`: prints a node's past events, one per line, and optionally follows new ones.
//!
//! If the stream is interrupted, it is reopened after the last printed event, so that no event is
//! missed.

use clap::Args;
use core::time::Duration;
use jiff::Timestamp;
use ringrift_client::EventStream;
use ringrift_client::api::StateEvent;
use ringrift_client::sse::Event;
use serde_json::{Map, Value};
use std::io::{self, Write as _};
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

use super::target::ShowArgs;
use crate::config::token::Token;
use crate::exit::Failure;
use crate::node_client::{HttpError, TIMEOUT, block_on, failure, parse, read_token};
use crate::peer::other_sources;
use crate::terminal::text::{sanitize, wrap};
use crate::terminal::{Painter, Progress, Style, print_if_open};

const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// The width of the time column, including the gap after it.
const TIME_WIDTH: usize = 15;

/// The arguments of `events`.
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// The node and the output format.
    #[command(flatten)]
    pub show: ShowArgs,
    /// Keep printing new events until interrupted
    ///
    /// Reconnects if the connection is lost. No event is missed as long as the node still retains
    /// it.
    #[arg(long, short)]
    pub follow: bool,
    /// Number of past events to print first
    ///
    /// A node retains the last 1,024 events since it started.
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 20,
          value_parser = clap::value_parser!(u64).range(0..=1_000))]
    pub lines: u64,
}

/// Prints the events.
///
/// # Errors
/// Exit status 64 for an invalid URL, and 69 if the node is unreachable, returns an invalid
/// response, or has too many subscribers.
pub fn run(args: &EventsArgs) -> Result<(), Failure> {
    let node = args.show.node.target().find()?;
    block_on(print_events(args, &node.authority()))?
}

async fn open(node: &str, last_id: Option<&str>) -> Result<EventStream, Failure> {
    let token = read_token();
    let open = EventStream::open_with_token(node, last_id, token.as_ref().map(Token::for_client));
    match timeout(TIMEOUT, open).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(ringrift_client::Error::Status(401))) => {
            let reopened = timeout(TIMEOUT, open_from_other_sources(node, last_id)).await;
            reopened.ok().flatten().ok_or_else(|| failure(node, &HttpError::Restricted))
        }
        Ok(Err(ringrift_client::Error::Status(status))) => Err(Failure::unavailable(format!(
            "{node} refused the event stream: HTTP status {status}"
        ))),
        Ok(Err(error)) => Err(failure(node, &error.into())),
        Err(_) => Err(failure(node, &HttpError::Timeout(TIMEOUT))),
    }
}

async fn open_from_other_sources(node: &str, last_id: Option<&str>) -> Option<EventStream> {
    for address in lookup_host(node).await.ok()? {
        let node = node.to_owned();
        let last_id = last_id.map(ToOwned::to_owned);
        let open = move |stream| {
            let node = node.clone();
            let last_id = last_id.clone();
            async move { EventStream::open_on(stream, &node, last_id.as_deref()).await.ok() }
        };
        if let Some(stream) = other_sources::retry(address, open).await {
            return Some(stream);
        }
    }
    None
}

async fn print_events(args: &EventsArgs, node: &str) -> Result<(), Failure> {
    let json = args.show.json;
    let painter = args.show.color.painter();

    let progress = Progress::start(format!("waiting for {node}"));
    let mut stream = open(node, None).await?;
    // The stream starts with a state snapshot. It carries the newest event's ID, so past events
    // are counted back from it.
    let state = expect_event(&mut stream, node).await?;
    let (process, newest_sequence) = parse_id(&state.id)
        .ok_or_else(|| failure(node, &HttpError::InvalidResponse("invalid event ID".to_owned())))?;
    drop(progress);

    let mut last_id = state.id.clone();
    let replay_after = newest_sequence.saturating_sub(args.lines);
    if replay_after < newest_sequence {
        stream = open(node, Some(&format!("{process}-{replay_after}"))).await?;
        loop {
            let event = expect_event(&mut stream, node).await?;
            last_id.clone_from(&event.id);
            if !print(&event, json, painter)? {
                return Ok(());
            }

            let has_more = parse_id(&event.id)
                .is_some_and(|(id, sequence)| id == process && sequence < newest_sequence);
            // `reset` means that the node no longer has all the requested events.
            if event.name == "reset" || !has_more {
                break;
            }
        }
    }

    if !args.follow || !print(&state, json, painter)? {
        return Ok(());
    }
    follow(stream, node, last_id, json, painter).await
}

async fn expect_event(stream: &mut EventStream, node: &str) -> Result<Event, Failure> {
    stream.next().await.ok_or_else(|| {
        Failure::unavailable(format!("{node} closed the stream before its first event"))
    })
}

/// Prints the events after `last_id` until standard output is closed.
async fn follow(
    mut stream: EventStream,
    node: &str,
    mut last_id: String,
    json: bool,
    painter: Painter,
) -> Result<(), Failure> {
    loop {
        while let Some(event) = stream.next().await {
            last_id.clone_from(&event.id);
            if !print(&event, json, painter)? {
                return Ok(());
            }
        }

        let _ = writeln!(io::stderr(), "connection to {node} lost; reconnecting");
        stream = loop {
            sleep(RECONNECT_INTERVAL).await;
            if let Ok(stream) = open(node, Some(&last_id)).await {
                break stream;
            }
        };
    }
}

/// Splits an event ID into the process identifier and the sequence number.
fn parse_id(id: &str) -> Option<(&str, u64)> {
    let (process, sequence) = id.split_once('-')?;
    Some((process, sequence.parse().ok()?))
}

/// Prints an event. Returns `false` if standard output is closed.
fn print(event: &Event, json: bool, painter: Painter) -> Result<bool, Failure> {
    let line = if json { as_json(event) } else { as_text(event, painter) };
    print_if_open(&format!("{line}\n"))
}

/// Returns the event's fields, or an empty map if its data is not a JSON object.
fn fields(event: &Event) -> Map<String, Value> {
    parse(event.data.as_bytes()).unwrap_or_default()
}

fn as_json(event: &Event) -> String {
    let mut line = Map::new();
    line.insert(String::from("event"), event.name.as_str().into());
    line.insert(String::from("id"), event.id.as_str().into());
    line.extend(fields(event));
    Value::Object(line).to_string()
}

fn as_text(event: &Event, painter: Painter) -> String {
    let fields = fields(event);
    let text = match event.name.as_str() {
        "state" | "reset" => parse::<StateEvent>(event.data.as_bytes()).ok().map(state),
        _ => fields.get("text").and_then(Value::as_str).map(sanitize),
    };
    let text = wrap(&text.unwrap_or_else(|| sanitize(&event.name).replace('_', " ")), TIME_WIDTH);
    let text = painter.paint_optional(event_style(&event.name), &text);

    let time = fields.get("at").and_then(Value::as_str).and_then(time_of_day);
    let time = format!("{:1$}", time.as_deref().unwrap_or("-"), TIME_WIDTH - 2);
    format!("{}  {text}", painter.paint(Style::Dim, &time))
}

fn event_style(name: &str) -> Option<Style> {
    match name {
        "leader_changed" | "leadership_gained" | "state" | "reset" => Some(Style::Bold),
        "leadership_lost" | "member_died" | "election_lost" | "name_taken" => Some(Style::Bad),
        "member_suspected"
        | "suspicion_confirmed"
        | "voter_set_mismatch"
        | "address_refused"
        | "name_in_conflict"
        | "foreign_address"
        | "member_held_off" => Some(Style::Warn),
        "member_refuted" | "member_joined" => Some(Style::Good),
        _ => None,
    }
}

/// Shortens an RFC 3339 timestamp to the form `03:04:05.600Z`.
fn time_of_day(timestamp: &str) -> Option<String> {
    let timestamp: Timestamp = timestamp.parse().ok()?;
    format!("{timestamp:.3}").split_once('T').map(|(_, time)| time.to_owned())
}

/// Summarizes a state snapshot in one line.
fn state(state: StateEvent) -> String {
    let StateEvent { node_id, term, alive_peers, total_peers, .. } = state;
    let leader = match state.leader_id {
        Some(leader) => format!("{leader} leads in term {term}"),
        None => format!("no leader: {}", state.no_leader_reason.unwrap_or_default()),
    };
    format!("{leader}; {alive_peers} of {total_peers} peers alive (reported by {node_id})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_is_one_sanitized_line() {
        let event = |name: &str, data: &str| Event {
            id: String::from("p-1"),
            name: name.to_owned(),
            data: data.to_owned(),
        };
        let text = |name, data| as_text(&event(name, data), Painter::default());
        assert_eq!(
            text(
                "leader_changed",
                r#"{"at":"2026-01-02T03:04:05.6Z","text":"no leader is known"}"#
            ),
            "03:04:05.600Z  no leader is known"
        );
        assert_eq!(text("x", r#"{"at":"2026-01-02T03:04:05Z"}"#), "03:04:05.000Z  x");
        assert!(text("x_y\u{1b}[2J", "no json").ends_with("  x y[2J"));
        assert_eq!(as_json(&event("x", "[]")), r#"{"event":"x","id":"p-1"}"#);
    }

    #[test]
    fn event_id_has_process_and_sequence() {
        assert_eq!(parse_id("00c5-41"), Some(("00c5", 41)));
        assert_eq!(parse_id(""), None);
        assert_eq!(parse_id("a-b"), None);
    }
}
