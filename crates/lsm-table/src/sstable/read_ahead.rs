//! Read-ahead for sequential reads that miss the cache.
//!
//! A scan that misses the cache on consecutive blocks reads a larger window and serves the next blocks from it. Each
//! block is still verified separately. If the window cannot be read, the block is read alone, so that an unreadable
//! range further on does not fail this block.

#![deny(clippy::indexing_slicing)]

use std::io;

use crate::iter::reading::Purpose;
use crate::vfs::VfsFile;

/// Read-ahead begins after this many consecutive blocks were missing in the cache.
const MISSES_BEFORE_READ_AHEAD: u32 = 2;
/// The initial window size in bytes. It doubles with each read, up to `WINDOW_MAX`.
const WINDOW_MIN: usize = 64 * 1024;
const WINDOW_MAX: usize = 256 * 1024;
/// The window size for a compaction, which reads the whole table.
const COMPACTION_WINDOW: usize = 1024 * 1024;

/// The read-ahead state of one iterator.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    purpose: Purpose,
    /// The bytes of the file starting at `offset`.
    window: Vec<u8>,
    offset: u64,
    /// The end of the last block read.
    expected: u64,
    misses: u32,
    next_len: usize,
}

impl ReadAhead {
    pub(crate) const fn new(purpose: Purpose) -> Self {
        let next_len = match purpose {
            Purpose::Reader => WINDOW_MIN,
            Purpose::Compaction => COMPACTION_WINDOW,
        };
        Self { purpose, window: Vec::new(), offset: 0, expected: u64::MAX, misses: 0, next_len }
    }

    /// Discards the window, in preparation for another file.
    pub(crate) fn reset(&mut self) {
        let window = std::mem::take(&mut self.window);
        *self = Self { window, ..Self::new(self.purpose) };
        self.window.clear();
    }

    /// Fills `buf` from `offset`, possibly reading ahead, but never past `end`.
    pub(crate) fn read(
        &mut self,
        file: &dyn VfsFile,
        end: u64,
        buf: &mut [u8],
        offset: u64,
    ) -> io::Result<()> {
        let is_sequential = offset == self.expected;
        self.expected = offset.saturating_add(buf.len() as u64);
        if self.copy(buf, offset) {
            return Ok(());
        }
        self.misses = if is_sequential { self.misses.saturating_add(1) } else { 0 };
        let enough = match self.purpose {
            Purpose::Reader => self.misses >= MISSES_BEFORE_READ_AHEAD,
            Purpose::Compaction => true,
        };
        if !is_sequential && self.purpose == Purpose::Reader {
            self.next_len = WINDOW_MIN;
        }
        let left = usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX);
        let len = self.next_len.min(left);
        if !enough || len <= buf.len() {
            return file.read_exact_at(buf, offset);
        }
        self.window.resize(len, 0);
        self.offset = offset;
        if file.read_exact_at(&mut self.window, offset).is_err() {
            self.window.clear();
            return file.read_exact_at(buf, offset);
        }
        self.next_len = (self.next_len * 2).min(WINDOW_MAX.max(self.next_len));
        if self.copy(buf, offset) {
            return Ok(());
        }
        file.read_exact_at(buf, offset)
    }

    /// Fills `buf` from the window. Returns `false` if the window does not contain the whole range.
    fn copy(&self, buf: &mut [u8], offset: u64) -> bool {
        let Some(from) = offset.checked_sub(self.offset).and_then(|f| usize::try_from(f).ok())
        else {
            return false;
        };
        let buffered = self.window.get(from..).and_then(|rest| rest.get(..buf.len()));
        if let Some(buffered) = buffered {
            buf.copy_from_slice(buffered);
        }
        buffered.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::vfs::{MemVfs, Vfs};

    const BLOCK: u64 = 1000;

    fn byte(offset: u64) -> u8 {
        u8::try_from(offset / 7 % 251).expect("below 251")
    }

    fn file(len: u64) -> (Arc<MemVfs>, Arc<dyn VfsFile>) {
        let vfs = Arc::new(MemVfs::new(1));
        let file = vfs.create_new(Path::new("/t.sst")).expect("a new name");
        let content: Vec<u8> = (0..len).map(byte).collect();
        file.write_all_at(&content, 0).expect("writes");
        (vfs, file)
    }

    /// Reads consecutive blocks and returns the number of file system calls for each.
    fn walk(
        ahead: &mut ReadAhead,
        (vfs, file): &(Arc<MemVfs>, Arc<dyn VfsFile>),
        blocks: std::ops::Range<u64>,
        end: u64,
    ) -> Vec<u64> {
        blocks
            .map(|block| {
                let before = vfs.calls();
                let mut buf = vec![0; usize::try_from(BLOCK).expect("small")];
                ahead.read(&**file, end, &mut buf, block * BLOCK).expect("reads");
                let expected = (block * BLOCK..).take(buf.len()).map(byte);
                assert!(buf.iter().copied().eq(expected), "the bytes of block {block}");
                vfs.calls() - before
            })
            .collect()
    }

    #[test]
    fn window_grows_after_consecutive_misses() {
        let disk = file(1_000_000);
        let mut ahead = ReadAhead::new(Purpose::Reader);
        let calls = walk(&mut ahead, &disk, 0..1000, 1_000_000);
        let read_at: Vec<usize> = (0..1000).filter(|i| calls[*i] > 0).collect();
        assert_eq!(&read_at[..5], &[0, 1, 2, 67, 198], "blocks alone, then 64, 128 and 256 KiB");
        assert!(read_at.len() < 9, "and 256 KiB from then on: {read_at:?}");
        assert!(calls.iter().all(|c| *c <= 1), "one call each");
        let calls = walk(&mut ahead, &disk, 500..502, 1_000_000);
        assert_eq!(calls, [1, 1], "a jump restarts read-ahead");
    }

    #[test]
    fn compaction_reads_ahead_immediately_within_data() {
        let disk = file(500_000);
        let mut ahead = ReadAhead::new(Purpose::Compaction);
        // The file ends where the data does: a longer read would fail.
        let calls = walk(&mut ahead, &disk, 0..500, 500_000);
        assert_eq!(calls.iter().sum::<u64>(), 1, "one read of all of it");
        ahead.reset();
        let calls = walk(&mut ahead, &disk, 3..4, 500_000);
        assert_eq!(calls, [1], "reset discards the window");
    }

    #[test]
    fn failed_read_ahead_does_not_fail_block() {
        let disk = file(100_000);
        let mut ahead = ReadAhead::new(Purpose::Compaction);
        // Claim that the data extends past the end of the file.
        walk(&mut ahead, &disk, 0..100, 300_000);
        let mut buf = [0; 8];
        let beyond = ahead.read(&*disk.1, 300_000, &mut buf, 150_000);
        assert!(beyond.is_err(), "a read past the end fails");
    }
}
