//! Executes commands on single keys, leases and history within the current run.
//!
//! Every write of a key must also update the chunk's [`Slots`], the lease attachments, the usage of limits, the census and the
//! watch events.

use std::iter::once;

use bytes::Bytes;
use kv_types::{Change, Condition, KeyRange, LeaseId, Revision, Update};
use lsm_store::{Op, Run, SequenceNumber};

use crate::{
    apply::{
        applier::{Applier, Effect, outcome},
        chunk::Slots,
        delete::Deleted,
        limits::len,
    },
    apply_error::ApplyError,
    level::Level,
    model::{
        lease::{LEASES_MAX, LeaseNews, attachment, lease_key},
        limits::Usage,
        partitions::{DATA, MetaRow, write_meta, write_rows},
        row::{Encoded, Row, RowHeader},
        session::Reply,
        state::StateChange,
    },
    txn::compare::{self, TxnTrace},
};

/// A pending write of one key.
pub(crate) struct Put<'a> {
    pub(crate) key: &'a Bytes,
    pub(crate) value: &'a Bytes,
    /// The form of `value` in the row.
    encoded: Encoded<'a>,
    pub(crate) header: RowHeader,
    pub(crate) before: Option<Row>,
}

impl<'a> Put<'a> {
    pub(crate) fn of_row(key: &'a Bytes, row: &'a Row, before: Option<Row>) -> Self {
        Self {
            key,
            value: &row.value,
            encoded: Encoded::Plain(&row.value),
            header: row.header,
            before,
        }
    }
}

impl Applier {
    pub(crate) fn put(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        slot: usize,
        value: &Bytes,
        condition: &Condition,
    ) -> Result<Effect, ApplyError> {
        let before = slots.rows[slot].clone();
        if !holds(condition, before.as_ref()) {
            return Ok(self.refused(before));
        }
        self.store(run, slots, slot, (value, Encoded::Plain(value)), LeaseId::NONE)
    }

    /// Writes a value in a new revision. A `lease` of 0 means none.
    fn store(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        slot: usize,
        (value, encoded): (&Bytes, Encoded<'_>),
        lease: LeaseId,
    ) -> Result<Effect, ApplyError> {
        let before = slots.rows[slot].clone();
        if self.limits.has_prefixes() {
            let key = &slots.keys[slot];
            let change = Usage::of_write(key, len(before.as_ref()), Some(value.len()));
            if let Some(refusal) = self.refuse_put(key, change) {
                return Ok(refusal);
            }
        }
        if let Some(refusal) = self.refuse_new_leases(once((lease_of(before.as_ref()), lease))) {
            return Ok(refusal);
        }
        let revision = self.next_revision();
        let header = RowHeader::after(before.as_ref(), revision, lease, 0);
        let put = Put { key: &slots.keys[slot], value, encoded, header, before: before.clone() };
        let meta = self.encode_row(&put);
        let op = Op::Put { key: put.key, value: &self.row };
        run.apply(DATA, SequenceNumber(revision.0), &[op])?;
        write_rows(run, &meta)?;
        let row = Row::new(header, revision, value.clone());
        self.record_event(revision, put.key, Some(&row), before.as_ref());
        slots.rows[slot] = Some(row);
        Ok(Effect {
            change: StateChange {
                outcome: outcome::WRITTEN,
                revision,
                create_revision: header.create_revision,
                version: header.version,
                ..StateChange::default()
            },
            reply: Some(Reply::Written { revision }),
            before,
            trace: TxnTrace::default(),
        })
    }

    /// Executes a put that can keep the value or the lease of the key.
    pub(crate) fn update(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        slot: usize,
        update: &Update,
        compressed: Option<&[u8]>,
    ) -> Result<Effect, ApplyError> {
        let before = slots.rows[slot].clone();
        if !holds(&update.condition, before.as_ref()) || update.keep_value && before.is_none() {
            return Ok(self.refused(before));
        }
        let lease = match &before {
            Some(row) if update.keep_lease => row.header.lease,
            None if update.keep_lease => LeaseId::NONE,
            Some(_) | None => update.lease,
        };
        if lease != LeaseId::NONE && !self.leases.exists(lease) {
            return Ok(no_lease(lease));
        }
        let (value, compressed) = match &before {
            Some(row) if update.keep_value => (&row.value, None),
            Some(_) | None => (&update.value, compressed),
        };
        let encoded = compressed.map_or(Encoded::Plain(value), Encoded::Compressed);
        self.store(run, slots, slot, (value, encoded), lease)
    }

    pub(crate) fn delete(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        slot: usize,
        condition: &Condition,
    ) -> Result<Effect, ApplyError> {
        let before = slots.rows[slot].clone();
        if !holds(condition, before.as_ref()) {
            return Ok(self.refused(before));
        }
        let Some(row) = before.clone() else { return Ok(self.deleted(0, 0, None)) };
        self.auditor.record_delete(&slots.keys[slot]);
        let rows = [(slots.keys[slot].clone(), row)];
        self.delete_rows(run, slots, &rows, &mut Deleted::default())?;
        Ok(self.deleted(1, 0, before))
    }

    pub(crate) fn delete_range(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        range: &KeyRange,
    ) -> Result<Effect, ApplyError> {
        let mut deleted = Deleted::default();
        self.delete_keys_in(run, slots, range, &mut deleted)?;
        self.auditor.record_delete_range(range, deleted.count);
        Ok(self.deleted(deleted.count, deleted.hash, None))
    }

    pub(crate) fn grant(
        &mut self,
        run: &mut Run,
        lease: LeaseId,
        ttl_ms: u64,
    ) -> Result<Effect, ApplyError> {
        if self.leases.exists(lease) {
            return Ok(self.refused(None));
        }
        if self.leases.len() >= LEASES_MAX {
            return Ok(no_lease(lease));
        }
        if let Some(refusal) = self.refuse_leases(self.leases.count_of(self.user) + 1) {
            return Ok(refusal);
        }
        // That user is about to be removed, after which only operators could use its leases.
        let is_restored = self.access.restorer(self.state.level) == Some(self.user);
        let row =
            self.leases.begin(lease, ttl_ms, if is_restored { crate::NOBODY } else { self.user });
        self.announce_lease(lease, ttl_ms);
        if self.state.level >= Level::TWO {
            self.extend(run, &[lease])?;
        } else {
            write_meta(run, &[Op::Put { key: &lease_key(lease), value: &row }])?;
        }
        let effect = Effect::of_ids(outcome::LEASED, &[lease.0]);
        Ok(Effect { reply: Some(Reply::Leased { lease }), ..effect })
    }

    pub(crate) fn revoke(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        lease: LeaseId,
    ) -> Result<Effect, ApplyError> {
        if !self.leases.exists(lease) {
            return Ok(no_lease(lease));
        }
        let count = self.end_lease(run, slots, lease)?;
        Ok(self.deleted(count, lease.0, None))
    }

    /// Deletes the leases that the leader has found expired.
    pub(crate) fn end_leases(
        &mut self,
        run: &mut Run,
        slots: &mut Slots,
        leases: &[LeaseId],
    ) -> Result<Effect, ApplyError> {
        let mut ended = Vec::new();
        for lease in leases {
            if self.leases.exists(*lease) {
                self.auditor.begin_expiry(*lease);
                let count = self.end_lease(run, slots, *lease)?;
                self.auditor.finish_expiry((count > 0).then_some(self.state.revision));
                ended.push(*lease);
            }
        }
        let mut effect =
            Effect::of_ids(outcome::LEASES_ENDED, &Vec::from_iter(ended.iter().map(|it| it.0)));
        effect.change.revision = self.state.revision;
        Ok(effect)
    }

    /// Extends the bounds of the leases that the leader has seen renewed.
    pub(crate) fn extend_leases(
        &mut self,
        run: &mut Run,
        leases: &[LeaseId],
    ) -> Result<Effect, ApplyError> {
        let extended = self.extend(run, leases)?;
        Ok(Effect::of_ids(outcome::LEASES_EXTENDED, &extended))
    }

    /// Extends the bounds of leases, and returns the ids of those that exist.
    pub(super) fn extend(
        &mut self,
        run: &mut Run,
        leases: &[LeaseId],
    ) -> Result<Vec<u64>, ApplyError> {
        let (mut bounds, mut rows) = (Vec::new(), Vec::new());
        for lease in leases {
            let extended = self.leases.extend(*lease, self.state.cluster_time_ms);
            let Some((bound_ms, row)) = extended else { continue };
            bounds.push((*lease, bound_ms));
            rows.push((lease_key(*lease), Some(row)));
        }
        write_rows(run, &rows)?;
        let extended = bounds.iter().map(|(lease, _bound)| lease.0).collect();
        self.lease_events.push(LeaseNews::Bounds(bounds));
        Ok(extended)
    }

    pub(crate) fn compact(&mut self, requested: Revision) -> Effect {
        let current = self.state.revision;
        let reply = if requested > current {
            Reply::Future { requested, current }
        } else {
            self.state.compacted = self.state.compacted.max(requested);
            Reply::Compacted { oldest: self.state.floor() }
        };
        let revision = self.state.compacted;
        let change =
            StateChange { outcome: outcome::COMPACTED, revision, ..StateChange::default() };
        Effect::of(change, Some(reply))
    }

    /// Raises the revision of an empty store above all revisions of the store that it replaces. Those count as compacted.
    pub(crate) fn raise(
        &mut self,
        run: &mut Run,
        revision: Revision,
    ) -> Result<Effect, ApplyError> {
        if Self::has_keys(run)? || revision <= self.state.revision {
            return Ok(self.refused(None));
        }
        self.skip_to(run, revision)?;
        self.end_holds(run)?;
        let change = StateChange { outcome: outcome::RAISED, revision, ..StateChange::default() };
        Ok(Effect::of(change, Some(Reply::Written { revision })))
    }

    pub(super) fn has_keys(run: &Run) -> Result<bool, ApplyError> {
        let mut has_keys = false;
        compare::scan(run, &KeyRange::prefix(""), |_found| {
            has_keys = true;
            Ok(false)
        })?;
        Ok(has_keys)
    }

    /// Raises the revision, and compacts the history before it.
    pub(super) fn skip_to(&mut self, run: &mut Run, revision: Revision) -> Result<(), ApplyError> {
        // The revision is the engine's sequence number, which an empty batch advances too.
        run.apply(DATA, SequenceNumber(revision.0), &[])?;
        self.state.revision = revision;
        self.hide_history(revision);
        Ok(())
    }

    /// Encodes a put of the current revision into `self.row`, and audits, charges and counts it. Returns the rows that change the
    /// key's lease attachment.
    pub(crate) fn encode_row(&mut self, put: &Put<'_>) -> Vec<MetaRow> {
        let lease = put.header.lease;
        self.auditor.record_put(put.key, lease);
        let change = Usage::of_write(put.key, len(put.before.as_ref()), Some(put.value.len()));
        self.limits.charge(put.key, change);
        if put.before.is_none() {
            self.reader.census.lock().record(self.state.revision, put.key, Some(1));
        }
        put.header.encode_with(put.encoded, &mut self.row);
        let previous_lease = lease_of(put.before.as_ref());
        if previous_lease == lease {
            return Vec::new();
        }
        self.leases.move_key(previous_lease, lease);
        let mut meta: Vec<MetaRow> = detached(put.key, previous_lease).into_iter().collect();
        if lease != LeaseId::NONE {
            meta.push((attachment(lease, put.key), Some(Vec::new())));
        }
        meta
    }

    /// Returns whether watch events need a replaced value of this length. Once the events exceed the event cache, the run
    /// stops collecting events.
    pub(crate) fn keeps_previous(&mut self, value_len: usize) -> bool {
        self.changes.take_if(|events| !events.reserve(value_len));
        self.changes.is_some()
    }

    /// Looks up a row that is about to be replaced. It has its value only if watch events need it.
    pub(crate) fn replaced_row(
        &mut self,
        run: &Run,
        key: &[u8],
    ) -> Result<Option<Row>, ApplyError> {
        let Some(row) = compare::lazy_row(run, key)? else { return Ok(None) };
        Ok(Some(row.replaced(self.keeps_previous(row.value_len()))?))
    }

    /// Queues a watch event.
    pub(crate) fn record_event(
        &mut self,
        revision: Revision,
        key: &Bytes,
        now: Option<&Row>,
        before: Option<&Row>,
    ) {
        if let Some(events) = &mut self.changes {
            let show = |row: &Row| row.key_value(key.clone());
            let (now, previous) = (now.map(show), before.map(show));
            if !events.push(Change { revision, key: key.clone(), now, previous }) {
                self.changes = None;
            }
        }
    }

    pub(crate) fn next_revision(&mut self) -> Revision {
        self.state.revision += 1;
        assert!(
            self.state.revision <= Revision(SequenceNumber::MAX.0),
            "revision {} is above what the engine can number",
            self.state.revision
        );
        self.state.revision
    }

    pub(crate) fn refused(&self, before: Option<Row>) -> Effect {
        let revision = self.state.revision;
        Effect {
            change: StateChange { outcome: outcome::REFUSED, revision, ..StateChange::default() },
            reply: Some(Reply::Refused { revision }),
            before,
            trace: TxnTrace::default(),
        }
    }

    fn deleted(&self, count: u64, others: u64, before: Option<Row>) -> Effect {
        let revision = self.state.revision;
        Effect {
            change: StateChange {
                outcome: outcome::DELETED,
                revision,
                count,
                others,
                ..StateChange::default()
            },
            reply: Some(Reply::Deleted { revision, count }),
            before,
            trace: TxnTrace::default(),
        }
    }
}

/// Returns the lease of a key, or 0 if it has none or is missing.
pub(super) fn lease_of(row: Option<&Row>) -> LeaseId {
    row.map_or(LeaseId::NONE, |row| row.header.lease)
}

/// Returns the row that detaches `key` from `lease`, unless that is 0.
pub(crate) fn detached(key: &[u8], lease: LeaseId) -> Option<MetaRow> {
    (lease != LeaseId::NONE).then(|| (attachment(lease, key), None))
}

pub(crate) fn no_lease(lease: LeaseId) -> Effect {
    let effect = Effect::of_ids(outcome::LEASE_UNKNOWN, &[lease.0]);
    Effect { reply: Some(Reply::NoLease { lease }), ..effect }
}

fn holds(condition: &Condition, row: Option<&Row>) -> bool {
    match condition {
        Condition::Always => true,
        Condition::Absent => row.is_none(),
        Condition::Value(value) => row.is_some_and(|row| row.value == *value),
        Condition::Revision(revision) => row.is_some_and(|row| row.mod_revision == *revision),
    }
}
