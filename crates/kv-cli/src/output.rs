//! Output streams, tables and escaping.
//!
//! Data goes to standard output, and messages to standard error. A closed standard output is not an error: the command
//! exits silently.
//!
//! Colours and truncation to the screen width apply only on a terminal; a piped table is complete.

use kv_types::units::{is_control, replace_controls, sanitize_json};
use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufWriter, IsTerminal as _, StdoutLock, Write as _};
use std::os::fd::AsFd;

use anstream::{AutoStream, ColorChoice, stream::RawStream};
use comfy_table::{Attribute, Cell, Color, ContentArrangement, Row, Table, presets};
use indicatif::ProgressBar;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;

use crate::args::Format;
use crate::failure::{Failure, Report};
use kv_types::units::Warning;

/// The length at which a table cell is truncated, however wide the output is.
pub(crate) const CELL_CHARACTERS: usize = 120;

/// The visible progress bar, if any.
static PROGRESS_BAR: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// Sets the progress bar above which messages appear.
pub(crate) fn set_progress_bar(bar: Option<ProgressBar>) {
    *PROGRESS_BAR.lock() = bar;
}

/// Buffered standard output, in the selected format.
#[derive(Debug)]
pub(crate) struct Output {
    format: Format,
    has_colours: bool,
    out: BufWriter<StdoutLock<'static>>,
}

/// The style of text on a colour terminal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Emphasis {
    None,
    /// Bold.
    Strong,
    /// Red.
    Alarm,
    /// Green.
    Added,
}

impl Output {
    /// Creates the output for the format given on the command line, if any.
    ///
    /// # Errors
    /// The format is raw, which only `get` supports.
    pub(crate) fn new(format: Option<Format>) -> Result<Self, Failure> {
        if format == Some(Format::Raw) {
            return Err(Failure::usage(
                "-o raw is for get only",
                "use plain or json; they are exact too",
            ));
        }
        let fallback = if io::stdout().is_terminal() { Format::Table } else { Format::Plain };
        Ok(Self::with_format(format.unwrap_or(fallback)))
    }

    pub(crate) fn with_format(format: Format) -> Self {
        let has_colours = allows_colours(&io::stdout());
        Self { format, has_colours, out: BufWriter::with_capacity(64 * 1024, io::stdout().lock()) }
    }

    pub(crate) fn format(&self) -> Format {
        self.format
    }

    /// Prints a line, with any characters escaped that could control a terminal.
    pub(crate) fn line(&mut self, line: &str) -> Result<(), Failure> {
        let line = if self.format == Format::Json { sanitize_json(line) } else { sanitize(line) };
        self.styled_line(&line)
    }

    fn styled_line(&mut self, line: &str) -> Result<(), Failure> {
        self.bytes(line.as_bytes())?;
        self.bytes(b"\n")
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.out.write_all(bytes).map_err(Failure::output)
    }

    /// Prints `text` after an aligned label.
    pub(crate) fn fact(
        &mut self,
        name: &str,
        emphasis: Emphasis,
        text: &str,
    ) -> Result<(), Failure> {
        self.bytes(format!("{name:<10}").as_bytes())?;
        self.emphasized_line(emphasis, text)
    }

    pub(crate) fn emphasized_line(
        &mut self,
        emphasis: Emphasis,
        text: &str,
    ) -> Result<(), Failure> {
        let emphasis = if self.has_colours { emphasis } else { Emphasis::None };
        let text = sanitize(text);
        self.styled_line(&match emphasis {
            Emphasis::None => text.into_owned(),
            Emphasis::Strong => format!("\x1b[1m{text}\x1b[0m"),
            Emphasis::Alarm => format!("\x1b[31m{text}\x1b[0m"),
            Emphasis::Added => format!("\x1b[32m{text}\x1b[0m"),
        })
    }

    pub(crate) fn table(&mut self, header: &[&str], rows: Vec<Vec<String>>) -> Result<(), Failure> {
        self.emphasized_table(header, rows.into_iter().map(|row| (Emphasis::None, row)))
    }

    /// Prints a table with exactly one line per row.
    pub(crate) fn emphasized_table(
        &mut self,
        header: &[&str],
        rows: impl IntoIterator<Item = (Emphasis, Vec<String>)>,
    ) -> Result<(), Failure> {
        let has_colours = self.has_colours;
        let cell = |emphasis: Emphasis, text: String| match emphasis {
            Emphasis::Strong if has_colours => Cell::new(text).add_attribute(Attribute::Bold),
            Emphasis::Alarm if has_colours => Cell::new(text).fg(Color::DarkRed),
            Emphasis::Added if has_colours => Cell::new(text).fg(Color::DarkGreen),
            Emphasis::None | Emphasis::Strong | Emphasis::Alarm | Emphasis::Added => {
                Cell::new(text)
            }
        };
        let mut table = Table::new();
        table.load_style(presets::NOTHING).force_no_tty().set_header(header.iter().copied());
        // Escaped cells never contain NUL, so they are truncated at any character rather than at a space.
        table.set_delimiter('\0');
        if has_colours {
            table.enforce_styling().style_text_only();
        }
        if let Some(width) = terminal_width() {
            table.set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
        }
        for (emphasis, row) in rows {
            let mut row =
                Row::from(row.into_iter().map(|text| cell(emphasis, sanitize(&text).into_owned())));
            row.max_height(1);
            table.add_row(row);
        }
        let last = header.len().saturating_sub(1);
        for (index, column) in table.column_iter_mut().enumerate() {
            column.set_padding((0, if index == last { 0 } else { 2 }));
        }
        self.styled_line(&table.trim_fmt())
    }

    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        self.out.flush().map_err(Failure::output)
    }
}

/// A table of any length. Its columns are aligned in memory, so it is printed in sections, each with the header.
pub(crate) struct LongTable<'a> {
    header: &'a [&'a str],
    rows: Vec<Vec<String>>,
}

impl<'a> LongTable<'a> {
    const SECTION_ROWS: usize = 10_000;

    pub(crate) const fn new(header: &'a [&'a str]) -> Self {
        Self { header, rows: Vec::new() }
    }

    pub(crate) fn push(&mut self, output: &mut Output, row: Vec<String>) -> Result<(), Failure> {
        if self.rows.len() == Self::SECTION_ROWS {
            output.table(self.header, std::mem::take(&mut self.rows))?;
        }
        self.rows.push(row);
        Ok(())
    }

    pub(crate) fn finish(self, output: &mut Output) -> Result<(), Failure> {
        output.table(self.header, self.rows)
    }
}

/// Returns whether the stream is a terminal that supports cursor movement.
pub(crate) fn moves_cursor(stream: &impl io::IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("TERM").is_some_and(|name| name != "dumb")
}

/// Returns whether the stream may use colours.
fn allows_colours(stream: &impl RawStream) -> bool {
    AutoStream::choice(stream) != ColorChoice::Never
}

/// Returns the width of standard output, if it is a terminal of known size.
pub(crate) fn terminal_width() -> Option<u16> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    Some(size.ws_col).filter(|columns| *columns > 0)
}

/// Waits until the reader of standard output has gone. An idle command would not notice otherwise.
pub(crate) async fn output_closed() {
    let watching = tokio::task::spawn_blocking(|| wait_for_hangup(io::stdout()));
    if !watching.await.unwrap_or(false) {
        // Polling failed, so leave it to the next write to notice.
        std::future::pending::<()>().await;
    }
}

/// Blocks until the reader of `output` has gone. Returns `false` if the descriptor cannot be polled, as is the case for
/// devices on macOS.
fn wait_for_hangup(output: impl AsFd) -> bool {
    // POSIX reports hangups even with an empty event mask, but macOS does not.
    let mut watched = [PollFd::new(&output, PollFlags::HUP)];
    retry_on_intr(|| poll(&mut watched, None)).is_ok()
        && watched[0].revents().intersects(PollFlags::HUP | PollFlags::ERR)
}

/// Prints a message to standard error.
pub(crate) fn narrate(text: &str) {
    narrate_styled(&sanitize(text));
}

/// A message that can be printed to standard error.
pub(crate) trait Print {
    fn print(self, text: impl fmt::Display);
}

impl Print for Warning {
    fn print(self, text: impl fmt::Display) {
        narrate(&self.line(text));
    }
}

fn narrate_styled(text: &str) {
    // One write, so that another program of the pipeline cannot print before the newline. There is nowhere to report a failure.
    let print = || drop(io::stderr().write_all(format!("{text}\n").as_bytes()));
    let bar = PROGRESS_BAR.lock().clone();
    match bar {
        Some(bar) => bar.suspend(print),
        None => print(),
    }
}

/// Prints an error, as JSON if results are JSON.
pub(crate) fn print_error(report: &Report, json: bool) {
    if json && let Ok(line) = serde_json::to_string(report) {
        narrate_styled(&sanitize_json(&line));
        return;
    }
    let error = if allows_colours(&io::stderr()) { "\x1b[1;31merror:\x1b[0m" } else { "error:" };
    narrate_styled(&format!("{error} {}", sanitize(&report.error)));
    if !report.hint.is_empty() {
        narrate(&format!("hint: {}", report.hint));
    }
}

/// Escapes bytes for the plain format: tab, newline, carriage return and backslash as `\t`, `\n`, `\r` and
/// `\\`, other [controls](is_control) and invalid UTF-8 as `\xNN` for each byte. Nothing is lost.
pub(crate) fn escape(bytes: &[u8]) -> String {
    let mut escaped = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\t' => escaped.push_str("\\t"),
                '\n' => escaped.push_str("\\n"),
                '\r' => escaped.push_str("\\r"),
                '\\' => escaped.push_str("\\\\"),
                control if is_control(control) => {
                    push_hex(&mut escaped, control.to_string().as_bytes())
                }
                other => escaped.push(other),
            }
        }
        push_hex(&mut escaped, chunk.invalid());
    }
    escaped
}

fn push_hex(text: &mut String, bytes: &[u8]) {
    text.extend(bytes.iter().map(|byte| format!("\\x{byte:02x}")));
}

/// Escapes the [controls](is_control) in text for people, except for tabs and newlines.
pub(crate) fn sanitize(text: &str) -> Cow<'_, str> {
    replace_controls(text, |control| escape(control.to_string().as_bytes()))
}

/// Like [`sanitize`], for a value that may not be UTF-8.
pub(crate) fn sanitize_bytes(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(&sanitize(chunk.valid()));
        push_hex(&mut text, chunk.invalid());
    }
    text
}

/// Escapes a value for a table cell, and truncates it if it is long.
pub(crate) fn cell(bytes: &[u8]) -> String {
    truncate(escape(bytes), bytes.len())
}

/// Like [`cell`], for a key: spaces at its ends are escaped too, since the table's padding would hide them.
pub(crate) fn key_cell(key: &[u8]) -> String {
    truncate(kv_formats::diff::escape(key), key.len())
}

fn truncate(escaped: String, bytes: usize) -> String {
    if escaped.chars().count() <= CELL_CHARACTERS {
        return escaped;
    }
    let cut: String = escaped.chars().take(CELL_CHARACTERS).collect();
    format!("{cut}… ({bytes} bytes)")
}

pub(crate) fn join_ids(ids: &[u64]) -> String {
    Vec::from_iter(ids.iter().map(u64::to_string)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_a_closed_pipe() {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        assert!(wait_for_hangup(writer));
    }

    #[test]
    fn escapes_separators_and_invalid_utf8() {
        assert_eq!(escape(b"a\tb\nc\\d\r"), "a\\tb\\nc\\\\d\\r");
        assert_eq!(escape("Warīsān ✓".as_bytes()), "Warīsān ✓");
        assert_eq!(escape(b"x\xff\xfey"), "x\\xff\\xfey");
        assert_eq!(escape(b"\x00\x1b"), "\\x00\\x1b");
        assert_eq!(escape(b""), "");
    }

    #[test]
    fn escaping_is_unambiguous() {
        let literal = escape(b"\\xff");
        let byte = escape(b"\xff");
        assert_ne!(literal, byte);
        assert_ne!(escape(b"\\n"), escape(b"\n"));
    }

    #[test]
    fn long_cells_are_truncated() {
        let cut = cell(&[b'v'; 500]);
        assert!(cut.ends_with("… (500 bytes)"), "{cut}");
    }

    #[test]
    fn all_c1_and_bidi_controls_are_escaped() {
        let bidi = "\u{61c}\u{200e}\u{200f}\u{202a}\u{202b}\u{202c}\u{202d}\u{202e}\u{2066}\u{2067}\u{2068}\u{2069}";
        let controls: String = ('\u{7f}'..='\u{9f}').chain(bidi.chars()).collect();
        let json = serde_json::to_string(&controls).unwrap();
        let json = sanitize_json(&json);
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), controls);
        for text in [&escape(controls.as_bytes()), &*sanitize(&controls), &json] {
            assert!(text.bytes().all(|byte| byte.is_ascii_graphic()), "{text:?}");
        }
        assert_ne!(escape("\u{9b}".as_bytes()), escape(b"\x9b"));
        assert_eq!(sanitize_bytes(b"a\\b\t\n\r\x1b\x9b"), "a\\b\t\n\\r\\x1b\\x9b");
    }
}
