//! Clean shutdown of a journal: makes all records provably durable and removes leftovers.

use lsm_table::error::{IoContext, Result};

use super::{Journal, PAGE_BYTES, Tail};
use crate::journal::record::{kind, record_bytes};
use crate::journal::recovery;
use crate::journal::segment::{SEGMENT_HEADER_BYTES, Seal};

impl Journal {
    /// Syncs the journal, then writes and syncs a sync note. The note gets its own page, so that losing the page with
    /// the last records does not also destroy the proof that they existed.
    ///
    /// # Errors
    /// The same as for [`Journal::sync`].
    pub fn close(mut self) -> Result<()> {
        self.sync()?;
        if let Some(Tail { end, last_sequence, .. }) =
            self.tail.as_ref().filter(|tail| tail.unconfirmed)
        {
            let (sequence, after) = (*last_sequence, end.saturating_add(record_bytes(0)));
            let padding = after.next_multiple_of(PAGE_BYTES) - after;
            let padding = vec![0; usize::try_from(padding).unwrap_or(0)];
            self.encode(kind::SYNC_NOTE, sequence, &[&padding])?;
            self.encode(kind::SYNC_NOTE, sequence, &[])?;
        }
        self.sync()?;
        self.clean_up()
    }

    /// Finishes pending removals, deletes the prepared segment and releases unused preallocated space. The last two
    /// need not be durable.
    fn clean_up(&mut self) -> Result<()> {
        self.end_upkeep()?;
        let Some(tail) = &self.tail else { return Ok(()) };
        let keep = tail.end.max(tail.published_len);
        let trimmed = recovery::trim(&*self.vfs, &tail.syncer.path, keep);
        self.poison_on_error(trimmed)
    }

    /// Stops the helper, discards any prepared segment and runs the remaining tasks.
    fn end_upkeep(&mut self) -> Result<()> {
        self.stop_helper();
        let unprepared = self.maintenance.claim().map_or(Ok(()), |prepared| {
            self.vfs.unlink(&prepared.draft.tmp).context("remove", &prepared.draft.tmp)
        });
        let done = unprepared.and_then(|()| self.maintenance.run_pending());
        self.poison_on_error(done)
    }

    pub(super) fn stop_helper(&mut self) {
        self.maintenance.end();
        if let Some(helper) = self.helper.take() {
            // A panic in the helper has already poisoned the journal.
            let _poisoned = helper.join().is_err();
        }
    }

    /// Like [`Journal::close`], for a journal whose records are all obsolete. Only one segment remains, holding just
    /// the head record from `head`, so the next open has almost nothing to read. `sequence` is the number of the next
    /// record. If there is no space for the new segment, all records are kept.
    ///
    /// # Errors
    /// The same as for [`Journal::sync`].
    pub fn close_spent(mut self, sequence: u64, head: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        self.check_alive()?;
        let mut payload = Vec::new();
        head(&mut payload);
        self.check_size(payload.len() as u64)?;
        let (end, reserved) = self.tail.as_ref().map_or((self.sealed.end, 0), |t| (t.end, t.len));
        let spent = SEGMENT_HEADER_BYTES + record_bytes(payload.len() as u64);
        if end <= spent && reserved <= spent {
            return self.close();
        }
        self.sync()?;
        // Discard any prepared segment first, because the new segment gets the same number.
        self.end_upkeep()?;
        let before = self.tail.take();
        if let Some(tail) = &before {
            let (segment, end, last_checksum) = (tail.number, tail.end, tail.last_checksum);
            self.sealed = Seal { segment, end, last_checksum };
        }
        self.options.preallocate = false;
        if let Err(error) = self.begin_segment(sequence, &payload, 0) {
            self.tail = before;
            return if self.is_poisoned() { Err(error) } else { self.close() };
        }
        self.remove_segments_below(self.newest_segment())?;
        self.clean_up()
    }
}
