//! A file as UTF-8 text, whose start can be inspected before it is read.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use kv_formats::jsonl::lines::{is_standard, strip_bom};

use super::sink::Stop;

/// The number of bytes that are inspected to detect the format.
pub(super) const HEAD_BYTES: u64 = 64 << 10;
/// The length of the longest magic number.
const MAGIC_BYTES: u64 = 6;

/// The magic number, name and decompressor of each unsupported compression format.
const COMPRESSED: [(&[u8], &str, &str); 3] =
    [(b"\x1f\x8b", "gzip", "zcat"), (b"\xfd7zXZ\0", "xz", "xzcat"), (b"BZh", "bzip2", "bzcat")];

/// The magic number and description of other files that must be saved in another format.
const UNSUPPORTED: [(&[u8], &str); 4] = [
    (b"PK\x03\x04", "a spreadsheet or a ZIP archive"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook"),
    (b"\xff\xfe\0\0", "UTF-32 text"),
    (b"\0\0\xfe\xff", "UTF-32 text"),
];

/// Text without a byte order mark.
pub(super) struct Input {
    head: Vec<u8>,
    rest: Box<dyn BufRead + Send>,
}

impl Input {
    /// Detects the encoding, and rejects binary formats.
    pub(super) fn new(mut reader: Box<dyn BufRead + Send>, path: &Path) -> Result<Self, Stop> {
        let mut magic = Vec::new();
        reader.by_ref().take(MAGIC_BYTES).read_to_end(&mut magic)?;
        if let Some((_, what, unpack)) = COMPRESSED.iter().find(|it| magic.starts_with(it.0)) {
            let hint = format!("decompress it: {unpack} {} | kvctl import -", shell_name(path));
            return Err(Stop::file(format!("compressed with {what}, not zstd"), hint));
        }
        if let Some((_, what)) = UNSUPPORTED.iter().find(|it| magic.starts_with(it.0)) {
            return Err(Stop::file(format!("cannot read {what}"), "save it as CSV in UTF-8"));
        }
        // Without a byte order mark, UTF-16 shows in the zero byte of an ASCII character.
        let (is_big_endian, start) = match magic[..] {
            [0xff, 0xfe, ..] => (Some(false), &magic[2..]),
            [0xfe, 0xff, ..] => (Some(true), &magic[2..]),
            [1..=0xff, 0, ..] => (Some(false), &magic[..]),
            [0, 1..=0xff, ..] => (Some(true), &magic[..]),
            _ => (None, strip_bom(&magic)),
        };
        let bytes = Cursor::new(start.to_vec()).chain(reader);
        let rest: Box<dyn BufRead + Send> = match is_big_endian {
            Some(is_big_endian) => {
                Box::new(BufReader::new(Utf16 { bytes, is_big_endian, decoded: Cursor::default() }))
            }
            None => Box::new(bytes),
        };
        Ok(Self { head: Vec::new(), rest })
    }

    /// Returns the next line that is not blank, as far as it lies within the head. Waits for no more than that line, so that a
    /// slow pipe is imported as it arrives.
    pub(super) fn peek_line(&mut self) -> io::Result<&[u8]> {
        loop {
            let start = self.head.len();
            let mut rest = self.rest.by_ref().take(HEAD_BYTES - start as u64);
            let count = rest.read_until(b'\n', &mut self.head)?;
            if count == 0 || !self.head[start..].trim_ascii().is_empty() {
                return Ok(self.head[start..].trim_ascii());
            }
        }
    }

    /// Returns the start of the text.
    pub(super) fn head(&mut self) -> io::Result<&[u8]> {
        let missing = HEAD_BYTES - self.head.len() as u64;
        self.rest.by_ref().take(missing).read_to_end(&mut self.head)?;
        Ok(&self.head)
    }

    /// Returns the whole text, including the head.
    pub(super) fn into_reader(self) -> impl BufRead {
        Cursor::new(self.head).chain(self.rest)
    }
}

/// Quotes a file name for a shell.
pub(super) fn shell_name(path: &Path) -> String {
    let name = path.to_string_lossy();
    match shlex::try_quote(&name) {
        Ok(quoted) if !is_standard(path) => quoted.into_owned(),
        Ok(_) | Err(_) => "FILE".to_owned(),
    }
}

/// Converts UTF-16 to UTF-8. Malformed text is an error, since a replacement character would corrupt a value.
struct Utf16<R> {
    bytes: R,
    is_big_endian: bool,
    /// Converted text that has not been read yet.
    decoded: Cursor<Vec<u8>>,
}

impl<R: BufRead> Utf16<R> {
    fn unit(&mut self) -> io::Result<u16> {
        let mut pair = [0; 2];
        self.bytes.read_exact(&mut pair).map_err(|error| {
            if error.kind() == io::ErrorKind::UnexpectedEof { malformed() } else { error }
        })?;
        Ok(if self.is_big_endian { u16::from_be_bytes(pair) } else { u16::from_le_bytes(pair) })
    }

    fn character(&mut self) -> io::Result<char> {
        let first = self.unit()?;
        match char::from_u32(first.into()) {
            Some(character) => Ok(character),
            None => {
                let pair = char::decode_utf16([first, self.unit()?]).next();
                pair.and_then(Result::ok).ok_or_else(malformed)
            }
        }
    }
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.decoded.fill_buf()?.is_empty() {
            // At most a line, so that the lines before an error are delivered.
            let mut text = String::new();
            while text.len() < buffer.len()
                && !text.ends_with('\n')
                && !self.bytes.fill_buf()?.is_empty()
            {
                text.push(self.character()?);
            }
            self.decoded = Cursor::new(text.into_bytes());
        }
        self.decoded.read(buffer)
    }
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the UTF-16 text is malformed or truncated")
}
