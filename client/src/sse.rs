//! An incremental parser for server-sent events.
//!
//! An event is a series of `field: value` lines followed by an empty line. Comments and unknown
//! fields are skipped.
//!
//! # Invariants
//!
//! 1. The result does not depend on how the input is split into chunks.
//! 2. An event longer than [`MAX_EVENT_BYTES`] is an error, and is not buffered.

/// The maximum size of an event, in bytes.
pub const MAX_EVENT_BYTES: usize = 64 * 1024;

/// A server-sent event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The event's ID, or the most recent ID in the stream if it has none.
    pub id: String,
    /// The event's name, or empty if it has none.
    pub name: String,
    /// The event's data lines, joined by line feeds.
    pub data: String,
}

/// The error returned when an event is longer than [`MAX_EVENT_BYTES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an event is longer than {MAX_EVENT_BYTES} bytes")]
pub struct TooLong;

/// A parser for one event stream.
#[derive(Clone, Debug, Default)]
pub struct Reader {
    line: Vec<u8>,
    /// Whether the previous byte was a carriage return, in which case a line feed is skipped.
    after_return: bool,
    id: String,
    name: String,
    data: Option<String>,
    /// The number of bytes buffered for the current event.
    buffered: usize,
}

impl Reader {
    /// Creates a parser for a new stream.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Consumes the next chunk, and returns the events that it completes.
    ///
    /// # Errors
    /// Returns [`TooLong`] if an event exceeds the limit. The rest of the stream cannot be parsed.
    pub fn read(&mut self, bytes: &[u8]) -> Result<Vec<Event>, TooLong> {
        let mut events = Vec::new();
        for &byte in bytes {
            let after_return = core::mem::replace(&mut self.after_return, byte == b'\r');
            match byte {
                b'\n' if after_return => {}
                b'\n' | b'\r' => events.extend(self.end_of_line()),
                _ => {
                    self.buffered += 1;
                    if self.buffered > MAX_EVENT_BYTES {
                        return Err(TooLong);
                    }
                    self.line.push(byte);
                }
            }
        }
        Ok(events)
    }

    fn end_of_line(&mut self) -> Option<Event> {
        let line = core::mem::take(&mut self.line);
        if line.is_empty() {
            self.buffered = 0;
            let name = core::mem::take(&mut self.name);
            let data = self.data.take()?;
            return Some(Event { id: self.id.clone(), name, data });
        }

        let line = String::from_utf8_lossy(&line);
        let (field, value) = line.split_once(':').unwrap_or((&line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            // Comments do not count towards the limit, since a stream can carry them indefinitely.
            "" => self.buffered = self.buffered.saturating_sub(line.len()),
            "id" if !value.contains('\0') => value.clone_into(&mut self.id),
            "event" => value.clone_into(&mut self.name),
            "data" => match &mut self.data {
                Some(data) => {
                    data.push('\n');
                    data.push_str(value);
                }
                None => self.data = Some(value.to_owned()),
            },
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const STREAM: &str = "retry: 1000\n\nid: a-1\nevent: state\ndata: {\"x\":1}\n\n: keep-alive\n\n\
                          event: leader_changed\r\ndata: one\r\ndata:two\r\n\r\nid\ndata\n\n";

    fn expected() -> Vec<Event> {
        let event = |id: &str, name: &str, data: &str| Event {
            id: id.to_owned(),
            name: name.to_owned(),
            data: data.to_owned(),
        };
        vec![
            event("a-1", "state", "{\"x\":1}"),
            event("a-1", "leader_changed", "one\ntwo"),
            event("", "", ""),
        ]
    }

    #[test]
    fn parses_events_and_skips_comments() {
        assert_eq!(Reader::new().read(STREAM.as_bytes()), Ok(expected()));
    }

    /// Checks invariant 2 of the module documentation.
    #[test]
    fn size_limit_applies_to_events_but_not_comments() {
        let mut reader = Reader::new();
        let chunk = [b'x'; 1_024];
        let mut chunks = (0..65).map(|_| reader.read(&chunk));
        assert_eq!(chunks.find(Result::is_err), Some(Err(TooLong)));
        let mut reader = Reader::new();
        for _ in 0..100_000 {
            assert_eq!(reader.read(b": keep-alive\n"), Ok(vec![]));
        }
        let mut reader = Reader::new();
        let results = (0..10_000).map(|_| reader.read(b"data: 0123456789\n"));
        assert!(results.into_iter().any(|read| read.is_err()));
    }

    proptest! {
        /// Checks invariant 1 of the module documentation.
        #[test]
        fn chunking_does_not_affect_events(cuts in prop::collection::vec(1..20_usize, 200)) {
            let (mut reader, mut rest, mut events) = (Reader::new(), STREAM.as_bytes(), vec![]);
            for cut in cuts {
                let (chunk, after) = rest.split_at(cut.min(rest.len()));
                events.extend(reader.read(chunk).unwrap());
                rest = after;
            }
            prop_assert_eq!(events, expected());
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = Reader::new().read(&bytes);
        }
    }
}
