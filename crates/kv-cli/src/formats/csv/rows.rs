//! The rows of delimited text, with their line numbers and a check of their quotes.
//!
//! The `csv` crate accepts any input: it reads `"a"b` as `ab`, and an unclosed quote as a cell that extends to the end of the
//! file. So each row is compared with the text that it was parsed from.

use std::collections::VecDeque;
use std::io::{self, Read};

use csv::{ByteRecord, ReaderBuilder};

use crate::formats::sink::Stop;

/// The longest row in bytes. It fits the largest value, even if that consists of quotes, which are doubled.
const ROW_BYTES_MAX: usize = 33 << 20;

/// A row that has at least one cell that is not blank.
pub(super) struct Row {
    /// The line on which it starts.
    pub(super) line: u64,
    pub(super) cells: ByteRecord,
    /// Whether each cell was quoted, or `None` if a quote is misplaced.
    pub(super) quoted: Option<Vec<bool>>,
}

impl Row {
    pub(super) fn is_multiline(&self) -> bool {
        self.cells.as_slice().iter().any(is_line_end)
    }

    /// Returns whether this is a line that a table for people has below its header, such as `|---|:-:|`.
    pub(super) fn is_rule(&self) -> bool {
        let text = self.cells.as_slice();
        text.contains(&b'-')
            && text.iter().all(|byte| b"-:+ \t".contains(byte))
            && self.quoted.as_ref().is_some_and(|it| !it.contains(&true))
    }
}

pub(super) struct Rows<R> {
    reader: csv::Reader<Recorder<R>>,
    lines: LineCounter,
}

impl<R: Read> Rows<R> {
    pub(super) fn new(text: R, delimiter: u8) -> Self {
        let reader = ReaderBuilder::new()
            .delimiter(delimiter)
            .has_headers(false)
            .flexible(true)
            .from_reader(Recorder { inner: text, unparsed: VecDeque::new() });
        Self { reader, lines: LineCounter { line: 1, previous: 0 } }
    }

    pub(super) fn next(&mut self) -> Result<Option<Row>, Stop> {
        loop {
            let (mut cells, start) = (ByteRecord::new(), self.reader.position().byte());
            match self.reader.read_byte_record(&mut cells) {
                Ok(true) => {}
                Ok(false) => return Ok(None),
                Err(error) => return Err(self.failure(error)),
            }
            let length =
                usize::try_from(self.reader.position().byte() - start).unwrap_or(usize::MAX);
            let unparsed = &mut self.reader.get_mut().unparsed;
            let text: Vec<u8> = unparsed.drain(..length.min(unparsed.len())).collect();
            let (blank, text) = text.split_at(text.iter().take_while(|it| is_line_end(it)).count());
            let line = self.lines.advance(blank);
            self.lines.advance(text);
            if !cells.as_slice().trim_ascii().is_empty() {
                let quoted = quoted_cells(text, &cells);
                return Ok(Some(Row { line, cells, quoted }));
            }
        }
    }

    fn failure(&self, error: csv::Error) -> Stop {
        if self.reader.get_ref().is_full() {
            let reason = format!("a row is longer than {ROW_BYTES_MAX} bytes");
            return Stop::at(self.lines.line, reason, "look for a quote that is not closed");
        }
        let kind = if let csv::ErrorKind::Io(inner) = error.kind() {
            inner.kind()
        } else {
            io::ErrorKind::Other
        };
        io::Error::new(kind, error).into()
    }
}

fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

/// Returns whether each cell is quoted in `text`, or `None` if the quoting does not follow RFC 4180. A quote within a cell
/// that does not start with one is accepted.
fn quoted_cells(mut text: &[u8], cells: &ByteRecord) -> Option<Vec<bool>> {
    let mut quoted = Vec::with_capacity(cells.len());
    for cell in cells {
        let is_quoted = text.starts_with(b"\"");
        if is_quoted {
            text = &text[1..];
            for (index, part) in cell.split(|byte| *byte == b'"').enumerate() {
                text = if index == 0 { text } else { text.strip_prefix(b"\"\"")? };
                text = text.strip_prefix(part)?;
            }
            text = text.strip_prefix(b"\"")?;
        } else {
            text = text.strip_prefix(cell)?;
        }
        // Skip the delimiter.
        text = text.get(1..).unwrap_or_default();
        quoted.push(is_quoted);
    }
    Some(quoted)
}

/// Counts lines that end in LF, CRLF or CR.
struct LineCounter {
    line: u64,
    previous: u8,
}

impl LineCounter {
    /// Returns the number of the line after `text`.
    fn advance(&mut self, text: &[u8]) -> u64 {
        for byte in text {
            self.line += u64::from(is_line_end(byte) && (self.previous, *byte) != (b'\r', b'\n'));
            self.previous = *byte;
        }
        self.line
    }
}

/// A reader that keeps a copy of the current row, and fails once that is too long.
struct Recorder<R> {
    inner: R,
    unparsed: VecDeque<u8>,
}

impl<R> Recorder<R> {
    fn is_full(&self) -> bool {
        self.unparsed.len() > ROW_BYTES_MAX
    }
}

impl<R: Read> Read for Recorder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.is_full() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let count = self.inner.read(buffer)?;
        self.unparsed.extend(&buffer[..count]);
        Ok(count)
    }
}
