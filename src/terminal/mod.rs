//! Terminal output: tables, colors, in-place redrawing, and progress messages.
//!
//! Colors, redrawing and progress messages require a terminal. Without one, the output contains no
//! control characters unless `--color always` is given.

pub mod text;

use clap::ValueEnum;
use core::fmt::{self, Write as _};
use core::time::Duration;
use ringrift_client::api::MemberState;
use std::io::{self, ErrorKind, IsTerminal as _, Write as _};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Instant;

use self::text::{COLUMNS, sanitize, wrap};
use super::exit::Failure;

/// How long a request may take before a progress message appears.
const PROGRESS_DELAY: Duration = Duration::from_secs(2);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Writes to standard output. A reader that exits early, such as `head`, is not an error.
pub fn print(text: &str) -> Result<(), Failure> {
    print_if_open(text).map(drop)
}

/// Writes to standard output. Returns `false` if the reader has closed the pipe.
pub fn print_if_open(text: &str) -> Result<bool, Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::unavailable(format!("cannot write the output: {error}"))),
    }
}

/// The value of `--color`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ColorMode {
    /// Use color on a terminal, unless NO_COLOR is set or TERM is dumb
    #[default]
    Auto,
    /// Always use color
    Always,
    /// Never use color
    Never,
}

impl ColorMode {
    /// Returns the painter for standard output.
    pub fn painter(self) -> Painter {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Painter(match self {
            Self::Always => true,
            Self::Never => false,
            Self::Auto => io::stdout().is_terminal() && !no_color && !is_dumb,
        })
    }
}

/// A text style. `Good`, `Warn` and `Bad` are green, yellow and red.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    Good,
    Warn,
    Bad,
    Dim,
    Bold,
}

/// Applies styles if color is enabled, and leaves text unchanged otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Painter(bool);

impl Painter {
    /// Wraps `text` in the ANSI escape codes for `style`.
    pub fn paint(self, style: Style, text: &str) -> String {
        let code = match style {
            Style::Good => "32",
            Style::Warn => "33",
            Style::Bad => "31",
            Style::Dim => "2",
            Style::Bold => "1",
        };
        if self.0 && !text.is_empty() {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }

    /// Like [`Self::paint`], but leaves `text` unchanged if there is no style.
    pub fn paint_optional(self, style: Option<Style>, text: &str) -> String {
        match style {
            Some(style) => self.paint(style, text),
            None => text.to_owned(),
        }
    }

    /// Returns the style for a member state, or `None` if color is disabled.
    pub fn state_style(self, text: &str) -> Option<Style> {
        if !self.0 {
            return None;
        }
        match MemberState::from_name(text)? {
            MemberState::Alive => Some(Style::Good),
            MemberState::Suspect => Some(Style::Warn),
            MemberState::Dead => Some(Style::Bad),
            MemberState::Left | MemberState::Unknown => Some(Style::Dim),
            _ => None,
        }
    }
}

/// A table cell that carries its own style.
#[derive(Clone, Debug, Default)]
pub struct Cell {
    pub text: String,
    pub style: Option<Style>,
}

impl Cell {
    pub fn styled(style: Style, text: impl Into<String>) -> Self {
        Self { text: text.into(), style: Some(style) }
    }

    pub fn plain(text: impl Into<String>) -> Self {
        Self { text: text.into(), style: None }
    }

    /// Selects each cell's own style, as the last argument of [`table`] or [`table_lines`].
    pub fn own_style<const N: usize>(column: usize, row: &[Self; N]) -> Option<Style> {
        row[column].style
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self::plain(text)
    }
}

impl AsRef<str> for Cell {
    fn as_ref(&self) -> &str {
        &self.text
    }
}

/// Prepends a header row to `rows`.
pub fn with_header<C: From<String>, const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [C; N]>,
) -> Vec<[C; N]> {
    core::iter::once(header.map(|title| C::from(title.to_owned()))).chain(rows).collect()
}

/// Lays out a table, making each column as wide as its widest cell, and returns its lines.
///
/// The first row is the header. `style` selects the style of every other cell, given its column
/// index and its row.
pub fn table_lines<C: AsRef<str>, const N: usize>(
    rows: &[[C; N]],
    painter: Painter,
    style: impl Fn(usize, &[C; N]) -> Option<Style>,
) -> Vec<String> {
    let mut widths = [0; N];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.as_ref().chars().count().max(*width);
        }
    }

    let mut lines = Vec::new();
    for (index, row) in rows.iter().enumerate() {
        let mut line = String::new();
        let last = row.iter().rposition(|cell| !cell.as_ref().is_empty()).unwrap_or(0);
        for (column, (cell, width)) in row.iter().zip(widths).enumerate().take(last + 1) {
            let cell = cell.as_ref();
            let style = if index == 0 { Some(Style::Dim) } else { style(column, row) };
            line += &painter.paint_optional(style, cell);
            let gap = if column == last { 0 } else { width - cell.chars().count() + 2 };
            line.extend(core::iter::repeat_n(' ', gap));
        }
        lines.push(line);
    }
    lines
}

/// Writes a table laid out by [`table_lines`]. If it is wider than [`COLUMNS`], the last cell of
/// each row moves to a line below that row.
pub fn table<C: AsRef<str> + Clone + Default, const N: usize>(
    out: &mut String,
    rows: &[[C; N]],
    painter: Painter,
    style: impl Fn(usize, &[C; N]) -> Option<Style>,
) -> fmt::Result {
    let plain = table_lines(rows, Painter(false), |_, _| None);
    if plain.iter().all(|line| line.chars().count() <= COLUMNS) {
        for line in table_lines(rows, painter, style) {
            writeln!(out, "{line}")?;
        }
        return Ok(());
    }

    let mut narrowed = rows.to_vec();
    for row in &mut narrowed {
        if let Some(note) = row.last_mut() {
            *note = C::default();
        }
    }

    let lines = table_lines(&narrowed, painter, &style);
    for (index, (line, row)) in lines.iter().zip(rows).enumerate() {
        writeln!(out, "{line}")?;
        if index > 0
            && let Some(note) = row.last()
            && !note.as_ref().is_empty()
        {
            let note = painter.paint_optional(style(N - 1, row), &wrap(note.as_ref(), 4));
            writeln!(out, "    {note}")?;
        }
    }
    Ok(())
}

/// A thread that is stopped and joined when this value is dropped.
pub struct ScopedThread(Option<(Sender<()>, thread::JoinHandle<()>)>);

impl ScopedThread {
    /// Runs `work` on a new thread. Its receiver disconnects when it should return.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn spawn(work: impl FnOnce(&Receiver<()>) + Send + 'static) -> io::Result<Self> {
        let (stop, stopped) = channel();
        let thread = thread::Builder::new().spawn(move || work(&stopped))?;
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for ScopedThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

/// A progress message on standard error, for an operation that takes longer than two seconds.
///
/// It appears only on a terminal, and is erased when this value is dropped.
pub struct Progress {
    _thread: Option<ScopedThread>,
}

impl Progress {
    /// Starts the timer for a message such as `waiting for 10.0.0.1:8770`.
    pub fn start(text: impl Into<String>) -> Self {
        if !io::stderr().is_terminal() {
            return Self { _thread: None };
        }

        let text: String = text.into();
        Self { _thread: ScopedThread::spawn(move |stopped| show_progress(&text, stopped)).ok() }
    }
}

/// Redraws the progress message until `stopped` disconnects, and then erases it.
fn show_progress(text: &str, stopped: &Receiver<()>) {
    let start = Instant::now();
    let mut pause = PROGRESS_DELAY;
    while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        pause = PROGRESS_INTERVAL;
        let _ = write!(io::stderr(), "\r\x1b[K{}", message(text, start.elapsed()));
    }

    if pause == PROGRESS_INTERVAL {
        let _ = write!(io::stderr(), "\r\x1b[K");
    }
}

fn message(text: &str, elapsed: Duration) -> String {
    format!("{}, {} s ...", sanitize(text), elapsed.as_secs())
}

/// Formats one refresh of `--watch`. On a terminal it overwrites the previous frame; otherwise it
/// follows after a blank line.
pub fn frame(text: &str, is_terminal: bool, first: bool) -> String {
    if !is_terminal {
        return if first { text.to_owned() } else { format!("\n{text}") };
    }

    let mut out = String::from(if first { "\x1b[2J\x1b[H" } else { "\x1b[H" });
    for line in text.lines() {
        out.push_str(line);
        out.push_str("\x1b[K\r\n");
    }
    out + "\x1b[J"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn color_is_optional() {
        let rows = [["A", "B"], ["long", ""], ["x", "dead"]].map(|row| row.map(String::from));
        let drawn = |painter: Painter| {
            let mut out = String::new();
            table(&mut out, &rows, painter, |column, row| painter.state_style(&row[column]))
                .unwrap();
            out
        };
        assert_eq!(drawn(Painter(false)), "A     B\nlong\nx     dead\n");
        assert_eq!(
            drawn(Painter(true)),
            "\x1b[2mA\x1b[0m     \x1b[2mB\x1b[0m\nlong\nx     \x1b[31mdead\x1b[0m\n"
        );
        assert!(ColorMode::Always.painter().0 && !ColorMode::Never.painter().0);
    }

    #[test]
    fn wide_note_moves_below_its_row() {
        let note = "it is long ".repeat(9);
        let rows = [["A", "NOTE"], ["x", note.trim()], ["y", ""]].map(|row| row.map(String::from));
        let mut out = String::new();
        table(&mut out, &rows, Painter(false), |_, _| None).unwrap();
        let lines: Vec<&str> = out.lines().collect();
        assert_eq!((lines[0], lines[1], lines[4]), ("A", "x", "y"), "{out}");
        assert!(
            lines[2].starts_with("    it is long") && lines.iter().all(|line| line.len() <= 80),
            "{out}"
        );
    }

    #[test]
    fn frame_overwrites_previous_frame() {
        assert_eq!(frame("a\nb\n", true, true), "\x1b[2J\x1b[Ha\x1b[K\r\nb\x1b[K\r\n\x1b[J");
        assert_eq!(frame("a\n", true, false), "\x1b[Ha\x1b[K\r\n\x1b[J");
        assert_eq!(frame("a\n", false, true) + &frame("b\n", false, false), "a\n\nb\n");
    }

    #[test]
    fn progress_message_is_sanitized() {
        assert_eq!(
            message("waiting for a\x1b[2J", Duration::from_millis(3_400)),
            "waiting for a[2J, 3 s ..."
        );
    }
}
