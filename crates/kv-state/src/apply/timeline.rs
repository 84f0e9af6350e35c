//! Records the time and the author of new revisions, and discards those of compacted ones.

use std::ops::Bound;

use kv_types::{LeaseId, ROOT, Revision};
use lsm_store::{Error, Run, View, error::is_damage};

use crate::{
    apply::applier::{Applier, Effect, outcome},
    apply_error::ApplyError,
    command::Operation,
    level::Level,
    model::{
        partitions::{META, MetaRow, write_rows},
        session::Reply,
        state::{State, StateChange},
        timeline::{self, ROW_REVISIONS, Span, Writer, row_key},
    },
    user::{NOBODY, SUPERUSER},
};

/// Time stands still until a clock that is at most this far behind has caught up, which hides the skew between leaders. A
/// larger step back is a correction: honouring the wrong time would stop the timeline for just as long.
const SKEW_MAX_MS: u64 = 60_000;

/// The number of rows that one run deletes, which bounds the pause after a large compaction.
const DELETES_MAX: usize = 4096;

/// The newest row of the timeline, and the changes that the current run has yet to write.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    spans: Vec<Span>,
    is_dirty: bool,
    unwritten: Vec<MetaRow>,
    /// The rows before this key are known to be deleted.
    kept_from: Vec<u8>,
}

impl Timeline {
    pub(crate) fn load(view: &View, state: &State) -> Result<Self, ApplyError> {
        let key = row_key(state.revision);
        let spans = view.get(META, &key)?.map(|row| timeline::decode(&key, &row.value));
        let spans =
            spans.transpose().map_err(|source| ApplyError::Row { what: "a time", source })?;
        let kept_from = row_key(Revision::ZERO).to_vec();
        Ok(Self { spans: spans.unwrap_or_default(), kept_from, ..Self::default() })
    }

    fn push(&mut self, span: Span) {
        match self.spans.last() {
            Some(last) if row_key(last.first) != row_key(span.first) => {
                self.seal();
                self.spans.clear();
            }
            Some(last) if (last.unix_ms, &last.writer) == (span.unix_ms, &span.writer) => return,
            Some(_) | None => {}
        }
        self.spans.push(span);
        self.is_dirty = true;
    }

    /// Records a lease that `revision` has created.
    pub(super) fn record_lease(&mut self, revision: Revision, lease: LeaseId, ttl_ms: u64) {
        let mut row = Vec::new();
        lsm_table::coding::put_varint(&mut row, ttl_ms);
        self.unwritten.push((timeline::lease_key(revision, lease), Some(row)));
    }

    fn seal(&mut self) {
        if let Some(span) = self.spans.first().filter(|_| self.is_dirty) {
            let row = timeline::encode(&self.spans);
            self.unwritten.push((row_key(span.first).to_vec(), Some(row)));
        }
        self.is_dirty = false;
    }

    /// Writes the new spans, and deletes rows that lie entirely below `floor`. Call it at the end of each run.
    pub(crate) fn write(&mut self, run: &mut Run, floor: Revision) -> Result<(), ApplyError> {
        self.seal();
        write_rows(run, &self.unwritten)?;
        self.unwritten.clear();
        if !self.has_expired_rows(floor) {
            return Ok(());
        }
        match self.take_expired(run, &row_key(floor)) {
            // No reader needs these rows, so they can stay until the damage has been repaired.
            Err(error) if is_damage(&error) => Ok(()),
            deletes => Ok(write_rows(run, &deletes?)?),
        }
    }

    /// Returns whether there may be rows that lie entirely below `floor`.
    pub(super) fn has_expired_rows(&self, floor: Revision) -> bool {
        *self.kept_from < row_key(floor)[..]
    }

    /// Returns the deletes of the next rows before `end`.
    fn take_expired(&mut self, run: &Run, end: &[u8]) -> Result<Vec<MetaRow>, Error> {
        let mut deletes: Vec<MetaRow> = Vec::new();
        let mut rows = run.iter(META, Bound::Included(&self.kept_from), Bound::Excluded(end))?;
        let mut has_row = rows.seek_to_first()?;
        while has_row && deletes.len() < DELETES_MAX {
            deletes.push((rows.key().to_vec(), None));
            has_row = rows.next()?;
        }
        let kept_from = if has_row { rows.key().to_vec() } else { end.to_vec() };
        drop(rows);
        self.kept_from = kept_from;
        Ok(deletes)
    }
}

impl Applier {
    /// Records that the leader's wall clock showed `unix_ms` at the cluster time `stamp_ms`.
    pub(crate) fn set_clock(&mut self, stamp_ms: u64, unix_ms: u64) -> Effect {
        let State { clock, revision, .. } = &mut self.state;
        clock.offset_ms = unix_ms.wrapping_sub(stamp_ms);
        if clock.ordered_from == Revision::ZERO {
            clock.ordered_from = *revision;
            // A store that has never been written has always been empty.
            let unix_ms = if *revision == Revision::FIRST { 0 } else { unix_ms };
            self.timeline.push(Span { first: *revision, unix_ms, writer: Writer::Foreign });
        }
        Effect::of(StateChange { outcome: outcome::CLOCK_SET, ..StateChange::default() }, None)
    }

    /// Records that a backup covers the store up to `unix_ms`.
    pub(crate) fn record_backup(&mut self, stamp_ms: u64, unix_ms: u64) -> Effect {
        let state = &mut self.state;
        // A client whose clock is ahead must not hide the failure of later backups.
        let now_ms = state.clock.unix_ms(stamp_ms).unwrap_or(unix_ms);
        state.backup_unix_ms = state.backup_unix_ms.max(unix_ms).min(now_ms);
        let change = StateChange { outcome: outcome::BACKUP_RECORDED, ..StateChange::default() };
        Effect::of(change, Some(Reply::Written { revision: state.revision }))
    }

    /// Records the time and the author of the revisions after `previous`, which `operation` has just created.
    pub(crate) fn stamp_revisions(
        &mut self,
        previous: Revision,
        stamp_ms: u64,
        operation: &Operation,
    ) {
        let Some(mut unix_ms) = self.state.clock.unix_ms(stamp_ms) else { return };
        let (first, last) = (previous + 1, self.state.revision);
        let newest = self.timeline.spans.last();
        match newest.and_then(|span| span.unix_ms.checked_sub(unix_ms)) {
            Some(behind_ms @ ..=SKEW_MAX_MS) => unix_ms += behind_ms,
            Some(_) => self.state.clock.ordered_from = first,
            None => {}
        }
        if matches!(
            operation,
            Operation::Import(_) | Operation::RaiseRevision { .. } | Operation::Backup(_)
        ) {
            // The other store's state at an earlier time is unknown. Any number of revisions may be skipped, so the rows in
            // between are left out.
            self.state.clock.ordered_from = last;
            for first in [first, last] {
                self.timeline.push(Span { first, unix_ms, writer: Writer::Foreign });
            }
            return;
        }
        let user = match self.user {
            NOBODY => None,
            // As in the audit log.
            SUPERUSER if self.state.level >= Level::FIVE => Some(ROOT),
            id => self.access.user_by_id(id).map(|(name, _user)| name),
        };
        let writer = match (user, newest.map(|span| &span.writer)) {
            (None, _) => Writer::Anonymous,
            (Some(name), Some(same @ Writer::User(last))) if **last == *name => same.clone(),
            (Some(name), _) => Writer::User(name.into()),
        };
        let row_starts = (first.0 / ROW_REVISIONS + 1..=last.0 / ROW_REVISIONS)
            .map(|row| Revision(row * ROW_REVISIONS));
        for first in std::iter::once(first).chain(row_starts) {
            self.timeline.push(Span { first, unix_ms, writer: writer.clone() });
        }
    }
}
