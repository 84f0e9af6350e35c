//! Walks a JSON document that may not fit in memory, and cuts out the text of single values for `serde_json` to parse.
//!
//! `serde_json` can stream too, but it has no limit on the size of a value, reports no line for a value that is well-formed,
//! and does not preserve the text of a number.

use std::io::BufRead;

use kv_formats::jsonl::lines::LINE_BYTES_MAX;

use super::sink::Stop;

pub(super) struct Scanner<R> {
    reader: R,
    line: u64,
}

impl<R: BufRead> Scanner<R> {
    pub(super) const fn new(reader: R) -> Self {
        Self { reader, line: 1 }
    }

    pub(super) const fn line(&self) -> u64 {
        self.line
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    pub(super) fn peek(&mut self) -> Result<Option<u8>, Stop> {
        loop {
            match self.reader.fill_buf()?.first().copied() {
                Some(byte) if byte.is_ascii_whitespace() => {
                    self.line += u64::from(byte == b'\n');
                    self.reader.consume(1);
                }
                next => return Ok(next),
            }
        }
    }

    /// Reads an array. `element` must consume one value.
    pub(super) fn array(
        &mut self,
        element: impl FnMut(&mut Self) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        self.sequence(b'[', b']', element)
    }

    /// Reads an object. `field` is given each name, and must consume its value.
    pub(super) fn object(
        &mut self,
        mut field: impl FnMut(&mut Self, &str) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        self.sequence(b'{', b'}', |scanner| {
            let name = serde_json::from_slice::<String>(&scanner.value()?);
            let name = name.map_err(|_other| scanner.malformed("expected a field name"))?;
            scanner.expect(b':')?;
            field(scanner, &name)
        })
    }

    /// Returns the text of the next value. Only its brackets and quotes are checked.
    pub(super) fn value(&mut self) -> Result<Vec<u8>, Stop> {
        self.peek()?;
        let (mut text, mut extent, first_line) = (Vec::new(), Extent::default(), self.line);
        loop {
            let buffer = self.reader.fill_buf()?;
            if buffer.is_empty() {
                return Err(self.truncated());
            }
            let end = extent.find_end(buffer);
            let taken = end.unwrap_or(buffer.len());
            text.extend_from_slice(&buffer[..taken]);
            self.line += buffer[..taken].iter().filter(|byte| **byte == b'\n').count() as u64;
            self.reader.consume(taken);
            if text.len() > LINE_BYTES_MAX {
                let reason = format!("an entry is longer than {LINE_BYTES_MAX} bytes");
                return Err(Stop::at(first_line, reason, "check its quotes and brackets"));
            }
            match end {
                Some(_) if extent.in_string => return Err(self.malformed("a string is not closed")),
                Some(_) if text.is_empty() => return Err(self.malformed("expected a value")),
                Some(_) => return Ok(text),
                None => {}
            }
        }
    }

    fn sequence(
        &mut self,
        open: u8,
        close: u8,
        mut item: impl FnMut(&mut Self) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        self.expect(open)?;
        if self.peek()? != Some(close) {
            item(self)?;
            while self.peek()? != Some(close) {
                self.expect(b',')?;
                item(self)?;
            }
        }
        self.expect(close)
    }

    fn expect(&mut self, wanted: u8) -> Result<(), Stop> {
        match self.peek()? {
            Some(byte) if byte == wanted => {
                self.reader.consume(1);
                Ok(())
            }
            Some(_) => Err(self.malformed(&format!("expected `{}`", char::from(wanted)))),
            None => Err(self.truncated()),
        }
    }

    fn malformed(&self, reason: &str) -> Stop {
        Stop::at(self.line, format!("not JSON: {reason}"), "correct the file, or check --format")
    }

    fn truncated(&self) -> Stop {
        Stop::at(self.line, "the JSON ends unexpectedly", "the file is incomplete: export it again")
    }
}

/// Tracks where a value ends, across buffers.
#[derive(Default)]
struct Extent {
    depth: u64,
    in_string: bool,
    is_escaped: bool,
}

impl Extent {
    /// Returns the number of bytes that complete the value, or `None` if it continues after them. A line break ends a string,
    /// and leaves `in_string` set.
    fn find_end(&mut self, bytes: &[u8]) -> Option<usize> {
        for (at, byte) in bytes.iter().enumerate() {
            match (self.in_string, byte) {
                (true, b'\n') => return Some(at),
                (true, _) if self.is_escaped => self.is_escaped = false,
                (true, b'\\') => self.is_escaped = true,
                (_, b'"') => self.in_string = !self.in_string,
                (false, b'[' | b'{') => self.depth += 1,
                (false, b']' | b'}') if self.depth > 0 => self.depth -= 1,
                (false, b']' | b'}' | b',' | b' ' | b'\t' | b'\r' | b'\n') if self.depth == 0 => {
                    return Some(at);
                }
                _ => continue,
            }
            if self.depth == 0 && !self.in_string {
                return Some(at + 1);
            }
        }
        None
    }
}
