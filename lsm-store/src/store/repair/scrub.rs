//! Scrubbing: slowly and repeatedly reads every table, to detect damage while intact copies still exist elsewhere.
//!
//! A pass visits the tables in file number order and compares each file's digest with the manifest. It bypasses the
//! block cache and evicts the data from the page cache first, so that reads hit the disk. On a mismatch, the damage is
//! located block by block and reported.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use lsm_table::checksum::Digester;
use lsm_table::error::{Error, IoContext, Result, is_bad_sector};
use lsm_table::sstable::reader::Table;
use lsm_table::types::FileNumber;
use lsm_table::vfs::Advice;

use crate::events::Event;
use crate::store::background::rate_limiter::RateLimiter;
use crate::store::inner::Inner;

/// Bytes read at once.
const CHUNK_BYTES: u64 = 256 * 1024;

/// The longest pause between background passes, and the upper bound on any other wait.
const PASS_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The shortest pause. A pass over a new store ends at once, and says nothing about the data that follows.
const PAUSE_MIN: Duration = Duration::from_secs(60);

/// Between these limits, the pause is this many times as long as the pass.
const PAUSE_PER_PASS: u32 = 10;

/// The result of one call to [`Store::scrub_step`](crate::Store::scrub_step).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct ScrubProgress {
    /// Bytes read.
    pub bytes: u64,
    /// True if the pass is complete; the next call starts a new one.
    pub pass_ended: bool,
}

/// The progress of a scrub pass.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    /// The last table that the pass has started to read.
    done: Option<FileNumber>,
    table: Option<TableScan>,
    chunk: Vec<u8>,
}

#[derive(Debug)]
struct TableScan {
    table: Arc<Table>,
    offset: u64,
    digester: Digester,
}

impl Inner {
    /// Scrubs about `budget` more bytes. Corruption is reported as damage rather than returned as an error.
    ///
    /// # Errors
    /// `Io`, after which the next call continues with the next table; or a failure to record damage.
    pub(crate) fn scrub_step(&self, budget: u64) -> Result<ScrubProgress> {
        let mut cursor = self.scrub.lock();
        let mut progress = ScrubProgress::default();
        while progress.bytes < budget.max(1) {
            let version = Arc::clone(&self.superversion.load().version);
            let Cursor { done, table, chunk } = &mut *cursor;
            if table.is_none() {
                let next = version
                    .tables()
                    .filter(|t| t.check_open().is_ok() && Some(t.meta().number) > *done)
                    .min_by_key(|t| t.meta().number);
                let Some(next) = next else {
                    *done = None;
                    progress.pass_ended = true;
                    self.counters.scrub_passes.add(1);
                    break;
                };
                *done = Some(next.meta().number);
                let (next, digester) = (Arc::clone(next), Digester::new());
                *table = Some(TableScan { table: next, offset: 0, digester });
            }
            let Some(scan) = table else { continue };
            let number = scan.table.meta().number;
            if !version.tables().any(|t| t.meta().number == number) {
                // The table was compacted away in the meantime.
                *table = None;
                self.delete_obsolete_files();
                continue;
            }
            match scan.step(chunk) {
                Ok(read) => {
                    progress.bytes += read;
                    self.counters.scrub_bytes.add(read);
                }
                Err(e) => {
                    *table = None;
                    return Err(e);
                }
            }
            let meta = scan.table.meta();
            if scan.offset >= meta.len {
                let intact = scan.digester.finish() == meta.digest;
                let read = table.take();
                if let (false, Some(TableScan { table, .. })) = (intact, read) {
                    let differs = "digest of the file differs from the manifest";
                    self.report_table(&table, &Error::corruption(table.path(), 0, differs));
                }
            }
        }
        drop(cursor);
        self.settle_damage()?;
        Ok(progress)
    }
}

impl TableScan {
    fn step(&mut self, chunk: &mut Vec<u8>) -> Result<u64> {
        let len = CHUNK_BYTES.min(self.table.meta().len - self.offset);
        chunk.resize(usize::try_from(len).unwrap_or(0), 0);
        let file = self.table.file();
        file.advise(self.offset, len, Advice::DontNeed);
        match file.read_exact_at(chunk, self.offset) {
            Ok(()) => self.digester.update(chunk),
            // A truncated or unreadable file is damaged, so force a digest mismatch.
            Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof || is_bad_sector(&e) => {
                self.digester.update(&[0]);
            }
            Err(e) => return Err(e).context("read", self.table.path()),
        }
        self.offset += len;
        Ok(len)
    }
}

/// Runs the scrub thread, which records reported damage when woken and scrubs in between.
pub(crate) fn run(inner: &Inner, wakeup: &Receiver<()>) {
    let rate = inner.options.scrub_bytes_per_second;
    let limiter = RateLimiter::default();
    let after = |bytes: u64| limiter.charge(Instant::now(), bytes, rate, PASS_INTERVAL);
    let mut next = after(CHUNK_BYTES);
    let mut pass_began = next;
    loop {
        let woken = if rate == 0 {
            wakeup.recv().map_err(|_closed| RecvTimeoutError::Disconnected)
        } else {
            wakeup.recv_deadline(next)
        };
        if inner.state.lock().closing {
            return;
        }
        match woken {
            Ok(()) => {
                let _poisoned = inner.settle_damage().is_err();
            }
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => match inner.scrub_step(CHUNK_BYTES) {
                Ok(progress) if progress.pass_ended => {
                    let pause = pass_began.elapsed().saturating_mul(PAUSE_PER_PASS);
                    next = Instant::now() + pause.clamp(PAUSE_MIN, PASS_INTERVAL);
                    pass_began = next;
                }
                Ok(progress) => next = after(progress.bytes),
                Err(e) => {
                    let event = || Event::JobFailed { job: "scrub", error: e.to_string() };
                    inner.options.events.emit(event);
                    next = after(CHUNK_BYTES);
                }
            },
        }
    }
}
