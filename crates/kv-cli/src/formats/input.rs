//! A file as UTF-8 text, whose start can be inspected before it is read.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use clap::ValueEnum as _;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use kv_formats::jsonl::lines::is_standard;

use super::{names::named_format, sink::Stop};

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
            let inner =
                named_format(&path.with_extension("")).and_then(|it| it.to_possible_value());
            let option = inner.map(|it| format!(" --format {}", it.get_name())).unwrap_or_default();
            let hint =
                format!("decompress it: {unpack} {} | kvctl import -{option}", shell_name(path));
            return Err(Stop::file(format!("compressed with {what}, not zstd"), hint));
        }
        if let Some((_, what)) = UNSUPPORTED.iter().find(|it| magic.starts_with(it.0)) {
            return Err(Stop::file(format!("cannot read {what}"), "save it as CSV in UTF-8"));
        }
        let (encoding, mark_bytes) = Encoding::for_bom(&magic).unwrap_or((UTF_8, 0));
        let bytes = Cursor::new(magic.split_off(mark_bytes)).chain(reader);
        // Invalid UTF-8 is reported later, with its line.
        let rest: Box<dyn BufRead + Send> = if encoding == UTF_8 {
            Box::new(bytes)
        } else {
            let decoder = Some(encoding.new_decoder_without_bom_handling());
            Box::new(BufReader::new(Decoded { bytes, decoder, is_malformed: false }))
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
struct Decoded<R> {
    bytes: R,
    /// `None` after the end of the text.
    decoder: Option<Decoder>,
    is_malformed: bool,
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(decoder) = &mut self.decoder {
            let input = self.bytes.fill_buf()?;
            let is_last = input.is_empty();
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(input, buffer, is_last);
            self.bytes.consume(read);
            self.is_malformed = matches!(result, DecoderResult::Malformed(..));
            if is_last || self.is_malformed {
                self.decoder = None;
            }
            if written > 0 {
                return Ok(written);
            }
        }
        let reason = "the UTF-16 text is malformed or truncated";
        if self.is_malformed {
            Err(io::Error::new(io::ErrorKind::InvalidData, reason))
        } else {
            Ok(0)
        }
    }
}
