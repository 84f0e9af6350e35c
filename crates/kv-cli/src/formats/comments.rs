//! Turns JSON with comments and trailing commas into plain JSON, with the same line numbers.

use std::io::{self, BufRead, BufReader, Cursor, Read};

/// The maximum amount of whitespace between a trailing comma and its bracket.
const HELD_BYTES_MAX: usize = 64 << 10;

/// Returns a reader of the plain JSON. Valid JSON passes through unchanged.
pub(super) fn strip(reader: impl BufRead) -> impl BufRead {
    BufReader::new(Stripped { reader, lexer: Lexer::default(), ready: Cursor::default() })
}

struct Stripped<R> {
    reader: R,
    lexer: Lexer,
    ready: Cursor<Vec<u8>>,
}

impl<R: BufRead> Read for Stripped<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.ready.fill_buf()?.is_empty() {
            let input = self.reader.fill_buf()?;
            let (count, mut out) = (input.len(), Vec::with_capacity(input.len()));
            input.iter().for_each(|byte| self.lexer.push(*byte, &mut out));
            self.reader.consume(count);
            if count == 0 {
                self.ready = Cursor::new(std::mem::take(&mut self.lexer).finish());
                break;
            }
            self.ready = Cursor::new(out);
        }
        self.ready.read(buffer)
    }
}

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Code,
    String,
    Escape,
    Slash,
    LineComment,
    BlockComment,
    Star,
}

#[derive(Default)]
struct Lexer {
    state: State,
    /// A comma and the whitespace after it, until the next token shows whether it is a trailing one.
    held: Vec<u8>,
}

impl Lexer {
    fn push(&mut self, byte: u8, out: &mut Vec<u8>) {
        self.state = match (self.state, byte) {
            (State::String | State::Escape, _) => {
                out.push(byte);
                match (self.state, byte) {
                    (State::String, b'\\') => State::Escape,
                    (State::String, b'"') => State::Code,
                    _ => State::String,
                }
            }
            (State::Code, b'/') => State::Slash,
            (State::Code, _) | (State::LineComment, b'\n' | b'\r') => self.code(byte, out),
            (State::Slash, b'/') | (State::LineComment, _) => State::LineComment,
            (State::Slash, b'*') => State::BlockComment,
            (State::Slash, _) => {
                self.code(b'/', out);
                self.code(byte, out)
            }
            (State::Star, b'/') => self.code(b' ', out),
            (State::BlockComment | State::Star, b'*') => State::Star,
            (State::BlockComment | State::Star, _) => {
                if byte == b'\n' {
                    self.code(byte, out);
                }
                State::BlockComment
            }
        };
    }

    /// Handles a byte outside of strings and comments, and returns the next state.
    fn code(&mut self, byte: u8, out: &mut Vec<u8>) -> State {
        if byte.is_ascii_whitespace() && (1..HELD_BYTES_MAX).contains(&self.held.len()) {
            self.held.push(byte);
            return State::Code;
        }
        let is_trailing = matches!(byte, b']' | b'}');
        out.extend(self.held.drain(..).skip(usize::from(is_trailing)));
        match byte {
            b',' => self.held.push(byte),
            _ => out.push(byte),
        }
        if byte == b'"' { State::String } else { State::Code }
    }

    /// Returns the rest of the output. An unfinished comment leaves its slash, for the parser to reject.
    fn finish(mut self) -> Vec<u8> {
        if matches!(self.state, State::Slash | State::BlockComment | State::Star) {
            self.held.push(b'/');
        }
        self.held
    }
}
