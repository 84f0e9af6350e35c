//! A line reader for plain and zstd-compressed files.
//!
//! Reads block, so they must run on a separate thread.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The longest line in bytes: the largest value in its longest JSON form, six characters a byte.
pub const LINE_BYTES_MAX: usize = 100 << 20;
/// The first bytes of a file compressed with zstd.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const BUFFER_BYTES: usize = 256 * 1024;

/// Returns whether a path stands for standard input or output.
pub fn is_standard(path: &Path) -> bool {
    path == Path::new("-")
}

/// Returns a file's name for messages.
pub fn name(path: &Path) -> String {
    if is_standard(path) { "standard input".to_owned() } else { path.display().to_string() }
}

/// Strips a leading byte order mark, which some editors write.
pub fn strip_bom(text: &[u8]) -> &[u8] {
    text.trim_prefix(b"\xef\xbb\xbf")
}

/// The result of reading a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Found {
    /// A line, which is in the buffer.
    Line,
    /// A line longer than [`LINE_BYTES_MAX`], which was skipped.
    TooLong,
    /// The end of the input.
    End,
}

/// The lines of a file, or of standard input.
pub struct Lines {
    reader: Box<dyn BufRead + Send>,
    bytes: Option<u64>,
    bytes_read: Arc<AtomicU64>,
    number: u64,
    magic: Vec<u8>,
}

impl std::fmt::Debug for Lines {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lines").field("number", &self.number).finish_non_exhaustive()
    }
}

impl Lines {
    /// Opens a file; `-` is standard input.
    pub fn open(path: &Path) -> io::Result<Self> {
        if is_standard(path) {
            Self::new(Box::new(io::stdin()), None)
        } else {
            Self::from_file(File::open(path)?)
        }
    }

    /// Reads an open file from its current position.
    pub fn from_file(file: File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            return Err(io::Error::new(io::ErrorKind::IsADirectory, "is a directory"));
        }
        Self::new(Box::new(file), metadata.is_file().then_some(metadata.len()))
    }

    /// Reads from any source, whose size is `bytes` if it is known.
    pub fn new(raw: Box<dyn Read + Send>, bytes: Option<u64>) -> io::Result<Self> {
        let bytes_read = Arc::new(AtomicU64::new(0));
        let mut counted = Counting { inner: raw, bytes_read: Arc::clone(&bytes_read) };
        // A pipe may deliver the first bytes in several reads.
        let mut magic = Vec::new();
        counted.by_ref().take(ZSTD_MAGIC.len() as u64).read_to_end(&mut magic)?;
        let compressed = magic == ZSTD_MAGIC;
        let reader =
            BufReader::with_capacity(BUFFER_BYTES, io::Cursor::new(magic.clone()).chain(counted));
        let reader: Box<dyn BufRead + Send> = if compressed {
            Box::new(BufReader::with_capacity(BUFFER_BYTES, zstd::Decoder::with_buffer(reader)?))
        } else {
            Box::new(reader)
        };
        Ok(Self { reader, bytes, bytes_read, number: 0, magic })
    }

    /// Returns the first four bytes of the input.
    pub fn magic(&self) -> &[u8] {
        &self.magic
    }

    /// Reads the lines of what `open` makes of the unread input, such as its plaintext. Progress still refers to the input.
    pub fn through<R: Read + Send + 'static, E>(
        self,
        open: impl FnOnce(Box<dyn BufRead + Send>) -> Result<R, E>,
    ) -> Result<io::Result<Self>, E> {
        let Self { reader, bytes, bytes_read, .. } = self;
        Ok(Self::new(Box::new(open(reader)?), bytes).map(|inner| Self { bytes_read, ..inner }))
    }

    /// Returns the size of the input, if it is a regular file.
    pub fn bytes(&self) -> Option<u64> {
        self.bytes
    }

    /// Returns a counter of the bytes read, for progress reporting.
    pub fn bytes_read(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.bytes_read)
    }

    /// Returns the number of the last line read, starting at 1.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Reads the next line into `buffer`, including its newline.
    pub fn next(&mut self, buffer: &mut Vec<u8>) -> io::Result<Found> {
        self.number += 1;
        read_line(&mut self.reader, buffer)
    }

    /// Returns the decompressed bytes that have not been read.
    pub fn into_reader(self) -> Box<dyn BufRead + Send> {
        self.reader
    }
}

/// Reads the next line into `buffer`, including its newline.
pub fn read_line(reader: &mut impl BufRead, buffer: &mut Vec<u8>) -> io::Result<Found> {
    buffer.clear();
    if reader.take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', buffer)? == 0 {
        return Ok(Found::End);
    }
    if buffer.len() <= LINE_BYTES_MAX {
        return Ok(Found::Line);
    }
    if !buffer.ends_with(b"\n") {
        reader.skip_until(b'\n')?;
    }
    Ok(Found::TooLong)
}

/// A reader that counts bytes before decompression.
struct Counting {
    inner: Box<dyn Read + Send>,
    bytes_read: Arc<AtomicU64>,
}

impl Read for Counting {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.bytes_read.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_is_detected_after_a_short_read() {
        let mut first = zstd::encode_all(&b"line\n"[..], 1).unwrap();
        let rest = first.split_off(1);
        let pipe = io::Cursor::new(first).chain(io::Cursor::new(rest));
        let mut line = Vec::new();
        Lines::new(Box::new(pipe), None).unwrap().next(&mut line).unwrap();
        assert_eq!(line, b"line\n");
    }
}
