//! Imports changes from another store, keeping their revisions.

use kv_types::{Change, Import, LEASE_HOLD, LeaseId};
use lsm_store::{Op, Run, SequenceNumber};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    apply::{
        applier::{Applier, Effect, outcome},
        chunk::Slots,
        limits::len,
        writes::detached,
    },
    apply_error::ApplyError,
    level::Level,
    model::{
        lease::attachment,
        limits::Usage,
        partitions::{DATA, MetaRow, write_rows},
        row::{Encoded, Row, RowHeader},
        session::Reply,
        state::StateChange,
    },
    txn::compare,
};

impl Applier {
    pub(crate) fn import(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        import: &Import,
    ) -> Result<Effect, ApplyError> {
        if import.after != self.state.revision {
            return Ok(self.refused(None));
        }
        if let Some(refusal) = self.refuse_import(run, import)? {
            return Ok(refusal);
        }
        // The revisions may have gaps, which only history can distinguish from compacted ones.
        self.changes = None;
        let mut others = 0;
        for changes in import.changes.chunk_by(|a, b| a.revision == b.revision) {
            others = self.import_revision(run, slots, changes, others)?;
        }
        if import.revision > self.state.revision {
            run.apply(DATA, SequenceNumber(import.revision.0), &[])?;
            self.state.revision = import.revision;
        }
        let revision = self.state.revision;
        let oldest = import.oldest.min(revision);
        if oldest > self.state.floor() {
            self.hide_history(oldest);
            self.end_holds(run)?;
        }
        self.state.compacted = self.state.compacted.max(oldest);
        let count = import.changes.len() as u64;
        let change = StateChange {
            outcome: outcome::IMPORTED,
            revision,
            count,
            others,
            ..StateChange::default()
        };
        Ok(Effect::of(change, Some(Reply::Written { revision })))
    }

    /// Lets imported leases expire again.
    pub(crate) fn end_lease_hold(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
    ) -> Result<(), ApplyError> {
        if self.state.level >= Level::FOUR && self.leases.exists(LEASE_HOLD) {
            self.end_lease(run, slots, LEASE_HOLD)?;
        }
        Ok(())
    }

    /// Imports the changes of one revision, and returns `hash` extended by the new rows.
    fn import_revision(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        changes: &[Change],
        mut hash: u64,
    ) -> Result<u64, ApplyError> {
        let Some(revision) = changes.first().map(|change| change.revision) else { return Ok(hash) };
        let (mut rows, mut meta) = (Vec::with_capacity(changes.len()), Vec::<MetaRow>::new());
        for (ordinal, Change { key, now, .. }) in (0..).zip(changes) {
            let before = compare::lazy_row(run, key)?.map(|row| row.without_value());
            let value_len = now.as_ref().map(|now| now.value.len());
            self.limits.charge(key, Usage::of_write(key, len(before.as_ref()), value_len));
            if now.is_some() != before.is_some() {
                let added = if now.is_some() { 1 } else { -1 };
                self.reader.census.lock().record(revision, key, Some(added));
            }
            let previous_lease = before.map_or(LeaseId::NONE, |row| row.header.lease);
            let lease = now.as_ref().map_or(LeaseId::NONE, |now| now.lease);
            if previous_lease != lease {
                self.leases.move_key(previous_lease, lease);
                meta.extend(detached(key, previous_lease));
                // An old version may refer to a lease that had already expired in the source.
                if self.leases.exists(lease) {
                    meta.push((attachment(lease, key), Some(Vec::new())));
                }
            }
            rows.push(now.as_ref().map(|now| {
                let (create_revision, version) = (now.create_revision, now.version);
                let header = RowHeader { create_revision, version, lease, ordinal };
                header.encode_with(Encoded::Plain(&now.value), &mut self.row);
                hash = xxh3_64_with_seed(&self.row, hash);
                slots.set(key, Some(Row::new(header, revision, now.value.clone())));
                self.row.clone()
            }));
            if now.is_some() {
                self.auditor.record_put(key, lease);
            } else {
                self.auditor.record_delete(key);
                self.auditor.count_deleted(1);
                slots.set(key, None);
            }
        }
        let ops = changes.iter().zip(&rows).map(|(change, row)| match row {
            Some(row) => Op::Put { key: &change.key, value: row },
            None => Op::Delete { key: &change.key },
        });
        run.apply(DATA, SequenceNumber(revision.0), &ops.collect::<Vec<_>>())?;
        write_rows(run, &meta)?;
        self.state.revision = revision;
        Ok(hash)
    }
}
