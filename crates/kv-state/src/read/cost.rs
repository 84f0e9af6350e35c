//! The cost of a command, measured by the leader before it proposes the command.
//!
//! Commands are applied one at a time, so one that scans or deletes millions of keys would hold up every write after it. The
//! leader therefore performs the command's reads on a view first, and rejects it if they exceed a [`Budget`]. The applier cannot
//! make that decision: the cost includes tombstones and old versions, which differ from node to node.
//!
//! Both branches of a transaction are charged, since its comparisons may change before it is applied.

use std::ops::Bound;

use bytes::Bytes;
use kv_types::{
    Check, CompareKeys, Condition, Fault, KeyRange, LeaseId, Projection, Revision, Threshold,
};
use lsm_store::{View, formats::Formats, perf};

use crate::{
    command::{
        self, Operation,
        txn_view::{Mode, Part, RangeOp, Txn, TxnOp},
    },
    limits::{PAGE_ITEMS_MAX, TRANSACTION_BYTES_MAX},
    model::{
        census::Survey,
        lease::{ATTACHMENT_BYTES, attachment, attachments_end},
        partitions::{DATA, META},
    },
    read::{delete_prefetch::Listing, reader::StateReader, response_size::item_bytes},
    txn::compare,
};

/// A transaction that accesses at most this many single keys is not measured.
const CHEAP_KEYS_MAX: Threshold = Threshold::new("cheap keys", 256);
/// The same for keys whose values it returns.
const CHEAP_VALUES_MAX: Threshold = Threshold::new("cheap values", 8);
/// Keys between two checks of the deadline.
const DEADLINE_INTERVAL: u64 = 64;

/// The most work that one command may cause.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Entries that reads and comparisons visit, tombstones and old versions included.
    pub(crate) read_entries: u64,
    pub(crate) read_bytes: usize,
    pub(crate) deleted_keys: u64,
    /// Deleted values are free: the applier takes the keys from a [`Listing`].
    pub(crate) deleted_key_bytes: usize,
    /// A deleted range with fewer bytes than this is cheap to read again, and gets no listing.
    pub(crate) unlisted_bytes: usize,
}

impl Default for Budget {
    /// Each limit amounts to at most about half a second of the apply thread.
    fn default() -> Self {
        Self {
            read_entries: 3_000_000,
            read_bytes: 512 << 20,
            deleted_keys: 500_000,
            deleted_key_bytes: 64 << 20,
            unlisted_bytes: 16 << 20,
        }
    }
}

/// One access of a command to the store.
#[derive(Debug)]
enum Step {
    /// Looks up a key, to compare, return, overwrite or delete it.
    Key(Bytes),
    Scan(Scan),
    DeleteRange(KeyRange),
    RevokeLease(LeaseId),
}

/// A read of a range, and the conditions that end it early.
#[derive(Debug)]
struct Scan {
    range: KeyRange,
    revision: Option<Revision>,
    limit: Option<u64>,
    reads_values: bool,
    /// Only counts, and so skips the keys that the census knows.
    is_count: bool,
    /// Ends after one page of values.
    is_paged: bool,
    /// Ends at the first key that fails this comparison.
    check: Option<Check>,
}

impl Scan {
    fn all(range: &KeyRange) -> Self {
        Self {
            range: range.clone(),
            revision: None,
            limit: None,
            reads_values: false,
            is_count: false,
            is_paged: false,
            check: None,
        }
    }

    fn of(read: RangeOp<'_>, mode: Mode) -> Self {
        let RangeOp { range, revision, limit, reverse, projection } = read;
        let limit = match (mode, projection) {
            (Mode::Snapshot, Projection::Count) => limit,
            (Mode::Snapshot, _) => limit.into_iter().chain([PAGE_ITEMS_MAX as u64]).min(),
            // Counts and reverse reads may walk the whole range, whatever their limit.
            (Mode::Ordered, _) => limit.filter(|_| !reverse && projection != Projection::Count),
        };
        let reads_values = projection == Projection::KeyValues;
        let is_paged = mode == Mode::Snapshot && reads_values;
        let is_count = projection == Projection::Count;
        Self { revision, limit, reads_values, is_count, is_paged, ..Self::all(range) }
    }
}

/// A command whose cost depends on the stored data.
#[derive(Debug)]
pub struct Footprint {
    operation: Operation,
    steps: Vec<Step>,
}

impl Footprint {
    /// Returns `None` if the command is cheap whatever the store holds.
    pub fn of(command: &Bytes) -> Option<Self> {
        if !command::may_delete_ranges(command) {
            return None;
        }
        // A malformed command is rejected when it is proposed.
        let operation = command::decode(command.clone()).ok()?.operation;
        let steps = match (&operation, Txn::of(&operation)) {
            (_, Some(txn)) if is_cheap(txn) => return None,
            (_, Some(txn)) => txn.parts().filter_map(|part| Step::of(part, txn.mode())).collect(),
            (Operation::DeleteRange { range }, _) => vec![Step::DeleteRange(range.clone())],
            (Operation::RevokeLease { lease }, _) => vec![Step::RevokeLease(*lease)],
            _ => return None,
        };
        Some(Self { operation, steps })
    }

    /// Measures the command against the current state, and lists the keys of the large ranges that it deletes. Returns the number
    /// of entries that it reads or deletes. `is_late` is given that number so far.
    ///
    /// # Errors
    /// `BadInput` if it exceeds the budget, `TooLarge` if its response would be, `Timeout` once `is_late`, or `Storage`.
    pub fn check(
        &self,
        reader: &StateReader,
        budget: Budget,
        is_late: &dyn Fn(u64) -> bool,
    ) -> Result<u64, Fault> {
        let (view, revision) = reader.newest();
        let mut meter = Meter { reader, view, budget, is_late, used: Usage::default() };
        let mut listings = Vec::new();
        for step in &self.steps {
            match step {
                Step::Key(key) => meter.look_up(key)?,
                Step::Scan(scan) => meter.scan(scan)?,
                Step::RevokeLease(lease) => meter.revoke(*lease)?,
                Step::DeleteRange(range) => {
                    let (listing, usage) = meter.delete(range)?;
                    let rescans = self.rescans(range);
                    meter.read(usage.read_entries * rescans as u64, usage.read_bytes * rescans)?;
                    listings.extend(listing.filter(|_| usage.read_bytes >= budget.unlisted_bytes));
                }
            }
        }
        if meter.used.read_bytes > TRANSACTION_BYTES_MAX {
            self.check_response(reader, revision)?;
        }
        listings.into_iter().for_each(|listing| reader.listings().insert(listing));
        Ok(meter.used.entries())
    }

    /// Returns whether the command revokes a lease.
    #[must_use]
    pub const fn revokes_lease(&self) -> bool {
        matches!(self.operation, Operation::RevokeLease { .. })
    }

    /// Returns how often an ordered transaction may walk a range that it deletes: once for each other range that overlaps it,
    /// and once if a single key splits it, which makes its listing useless.
    fn rescans(&self, deleted: &KeyRange) -> usize {
        if !matches!(self.operation, Operation::Ordered(_)) {
            return 0;
        }
        let ends_after =
            |range: &KeyRange, key: &Bytes| range.end.as_ref().is_none_or(|end| key < end);
        let (mut ranges, mut is_split) = (0_usize, false);
        for step in &self.steps {
            match step {
                Step::Key(key) => is_split |= deleted.contains(key),
                Step::Scan(Scan { range, .. }) | Step::DeleteRange(range) => {
                    let overlaps =
                        ends_after(range, &deleted.start) && ends_after(deleted, &range.start);
                    ranges += usize::from(overlaps);
                }
                Step::RevokeLease(_) => {}
            }
        }
        ranges.saturating_sub(1) + usize::from(is_split)
    }

    /// Measures the response that a transaction would get now, to see whether it fits.
    fn check_response(&self, reader: &StateReader, revision: Revision) -> Result<(), Fault> {
        let Some(txn) = Txn::of(&self.operation) else { return Ok(()) };
        match reader.check_txn_response(txn, revision) {
            Err(error @ Fault::ResponseTooLarge { .. }) => Err(error),
            // The applier reports other failures, such as a compacted revision, in log order.
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

impl StateReader {
    /// Returns whether the response to a write could exceed `limit` bytes in the current state. It reads no value, and counts both
    /// branches of a transaction. A failed read counts as nothing: the applier reports it.
    pub fn may_return_more(&self, command: Bytes, return_previous: bool, limit: usize) -> bool {
        let Ok(command::Command { operation, .. }) = command::decode(command) else { return false };
        let (view, _revision) = self.newest();
        let size = |key: &Bytes| {
            let row = compare::lazy_row(&view, key).ok().flatten();
            row.map_or(0, |row| item_bytes(key, &[]) + row.value_len())
        };
        if let Some((key, condition)) = operation.on_one_key() {
            return (return_previous || *condition != Condition::Always) && size(key) > limit;
        }
        let mut bytes = 0;
        Txn::of(&operation).into_iter().flat_map(Txn::all_ops).any(|op| {
            match op {
                TxnOp::Put(put) if put.return_previous => bytes += size(put.key),
                TxnOp::Delete { key, return_previous: true } | TxnOp::Get(key) => {
                    bytes += size(key)
                }
                TxnOp::Range(read) if read.projection != Projection::Count => {
                    let mut left = read.limit.unwrap_or(u64::MAX);
                    let has_value = read.projection == Projection::KeyValues;
                    drop(compare::scan_parts(&view, read.range, has_value, |found| {
                        bytes += item_bytes(found.key(), &[]);
                        bytes += if has_value { found.value_len } else { 0 };
                        left = left.saturating_sub(1);
                        Ok(left > 0 && bytes <= limit)
                    }));
                }
                TxnOp::Put(_)
                | TxnOp::Delete { .. }
                | TxnOp::DeleteRange(_)
                | TxnOp::Range(_)
                | TxnOp::Nested(_) => {}
            }
            bytes > limit
        })
    }
}

/// Returns whether a transaction accesses only a few single keys. Most do, so this allocates nothing for them.
fn is_cheap(txn: Txn<'_>) -> bool {
    let (mut keys, mut values) = (0, 0);
    txn.parts().all(|part| {
        let is_returned = match part {
            Part::Op(TxnOp::Nested(_)) => return true,
            Part::Compare(compare) if matches!(compare.keys, CompareKeys::One(_)) => false,
            Part::Op(TxnOp::Put(put)) => put.return_previous,
            Part::Op(TxnOp::Delete { return_previous, .. }) => return_previous,
            Part::Op(TxnOp::Get(_)) => true,
            Part::Op(TxnOp::Range(read)) if looked_up(read, txn.mode()).is_some() => true,
            Part::Compare(_) | Part::Op(TxnOp::Range(_) | TxnOp::DeleteRange(_)) => return false,
        };
        (keys, values) = (keys + 1, values + usize::from(is_returned));
        keys <= CHEAP_KEYS_MAX.get() && values <= CHEAP_VALUES_MAX.get()
    })
}

/// Returns the key of a read that is executed as a lookup.
fn looked_up(read: RangeOp<'_>, mode: Mode) -> Option<&Bytes> {
    read.range.single_key().filter(|_| mode == Mode::Ordered && read.revision.is_none())
}

impl Step {
    fn of(part: Part<'_>, mode: Mode) -> Option<Self> {
        Some(match part {
            Part::Compare(compare) => match &compare.keys {
                CompareKeys::One(compared) => Self::Key(compared.clone()),
                CompareKeys::Range(range) => {
                    let (reads_values, check) =
                        (compare::reads_value(&compare.check), Some(compare.check.clone()));
                    Self::Scan(Scan { reads_values, check, ..Scan::all(range) })
                }
            },
            Part::Op(TxnOp::Put(put)) => Self::Key(put.key.clone()),
            Part::Op(TxnOp::Delete { key, .. } | TxnOp::Get(key)) => Self::Key(key.clone()),
            Part::Op(TxnOp::DeleteRange(range)) => Self::DeleteRange(range.clone()),
            Part::Op(TxnOp::Range(read)) => match looked_up(read, mode) {
                Some(key) => Self::Key(key.clone()),
                None => Self::Scan(Scan::of(read, mode)),
            },
            Part::Op(TxnOp::Nested(_)) => return None,
        })
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    read_entries: u64,
    /// The part of `read_entries` that the census knows. It counts against the budget, since another node may have to scan it.
    known_entries: u64,
    read_bytes: usize,
    deleted_keys: u64,
    deleted_key_bytes: usize,
    charges: u64,
}

impl Usage {
    const fn entries(&self) -> u64 {
        self.read_entries - self.known_entries + self.deleted_keys
    }
}

/// A dry run of a command's steps, charged to a budget.
struct Meter<'a> {
    reader: &'a StateReader,
    view: View,
    budget: Budget,
    is_late: &'a dyn Fn(u64) -> bool,
    used: Usage,
}

impl Meter<'_> {
    fn look_up(&mut self, key: &[u8]) -> Result<(), Fault> {
        let row =
            compare::lazy_row(&self.view, key).map_err(|error| self.reader.storage(&error))?;
        self.read(1, row.map_or(0, |row| item_bytes(key, &[]) + row.value_len()))
    }

    fn scan(&mut self, scan: &Scan) -> Result<(), Fault> {
        // A future revision may exist by the time the command is applied.
        let past = scan.revision.and_then(|revision| self.reader.view_of(revision).ok());
        let view = past.unwrap_or_else(|| self.view.clone());
        // Without key blocks, values that are in a memtable here are read on a node that has flushed them.
        let with_values = scan.reads_values || self.reader.engine().formats() < Formats::KEY_BLOCKS;
        if !scan.is_count || with_values || scan.limit.is_some() || scan.range.is_empty() {
            return self.walk(&view, scan, &scan.range, with_values);
        }
        let Survey { keys, gaps } =
            self.reader.census.lock().survey(&scan.range, Revision(view.sequence(DATA).0));
        self.used.known_entries += keys;
        self.read(keys, 0)?;
        gaps.iter().try_for_each(|gap| self.walk(&view, scan, gap, false))
    }

    /// Charges the entries that a scan visits in one part of its range.
    fn walk(
        &mut self,
        view: &View,
        scan: &Scan,
        range: &KeyRange,
        with_values: bool,
    ) -> Result<(), Fault> {
        let (start, mut charged) = (self.used, Ok(()));
        let (walked, engine) = perf::measure(|| {
            compare::scan_parts(view, range, with_values, |mut found| {
                let value = if scan.reads_values { found.value_len } else { found.bytes_at_hand };
                charged = self.read(1, item_bytes(found.key(), &[]) + value);
                let row = found.row(scan.reads_values && scan.check.is_some())?;
                let keys = self.used.read_entries - start.read_entries;
                let bytes = self.used.read_bytes - start.read_bytes;
                Ok(charged.is_ok()
                    && scan.limit.is_none_or(|limit| keys <= limit)
                    && !(scan.is_paged && bytes >= self.reader.page_bytes_max)
                    && scan.check.as_ref().is_none_or(|it| compare::satisfies(it, Some(&row))))
            })
        });
        walked.map_err(|error| self.reader.storage(&error))?;
        charged?;
        // Old versions can be much larger than the live ones, and are read from the same blocks.
        let from_disk = usize::try_from(engine.bytes_read).unwrap_or(usize::MAX);
        let skipped_bytes = from_disk.saturating_sub(self.used.read_bytes - start.read_bytes);
        self.read(engine.versions_skipped + engine.deletes_skipped, skipped_bytes)
    }

    /// Charges the keys of a range as deleted. Returns them, and what it took to read them.
    fn delete(&mut self, range: &KeyRange) -> Result<(Option<Listing>, Usage), Fault> {
        let (view, mut usage, mut charged) = (self.view.clone(), Usage::default(), Ok(()));
        let (listing, engine) = perf::measure(|| {
            Listing::of(&view, range, |key, row| {
                usage.read_entries += 1;
                usage.read_bytes += item_bytes(key, row);
                charged = self.delete_key(key.len());
                charged.is_ok()
            })
        });
        charged?;
        usage.read_entries += engine.versions_skipped + engine.deletes_skipped;
        usage.read_bytes = usage.read_bytes.max(usize::try_from(engine.bytes_read).unwrap_or(0));
        Ok((listing.map_err(|error| self.reader.storage(&error))?, usage))
    }

    fn revoke(&mut self, lease: LeaseId) -> Result<(), Fault> {
        let reader = self.reader;
        let failed = |error| reader.storage(&error);
        let (first, end) = (attachment(lease, b""), attachments_end(lease));
        let iter = self.view.iter(META, Bound::Included(&first), Bound::Excluded(&end));
        let mut iter = iter.map_err(failed)?;
        let mut is_valid = iter.seek_to_first().map_err(failed)?;
        while is_valid {
            self.delete_key(iter.key().len().saturating_sub(ATTACHMENT_BYTES))?;
            is_valid = iter.next().map_err(failed)?;
        }
        Ok(())
    }

    fn read(&mut self, entries: u64, bytes: usize) -> Result<(), Fault> {
        let Budget { read_entries, read_bytes, .. } = self.budget;
        self.used.read_entries += entries;
        self.used.read_bytes += bytes;
        if self.used.read_entries > read_entries || self.used.read_bytes > read_bytes {
            let reason = format!(
                "the transaction would read more than {read_entries} keys or {} MiB, uncompacted history included: \
                 use fewer or smaller ranges, or read them outside the transaction",
                read_bytes >> 20
            );
            return Err(Fault::BadInput { reason });
        }
        self.check_deadline()
    }

    fn delete_key(&mut self, key_bytes: usize) -> Result<(), Fault> {
        let Budget { deleted_keys, deleted_key_bytes, .. } = self.budget;
        self.used.deleted_keys += 1;
        self.used.deleted_key_bytes += key_bytes;
        if self.used.deleted_keys > deleted_keys || self.used.deleted_key_bytes > deleted_key_bytes
        {
            let reason = format!(
                "the request would delete more than {deleted_keys} keys or {} MiB of key names: \
                 delete them in smaller ranges, as `kvctl del --prefix` does",
                deleted_key_bytes >> 20
            );
            return Err(Fault::BadInput { reason });
        }
        self.check_deadline()
    }

    fn check_deadline(&mut self) -> Result<(), Fault> {
        self.used.charges += 1;
        if self.used.charges.is_multiple_of(DEADLINE_INTERVAL)
            && (self.is_late)(self.used.entries())
        {
            return Err(Fault::Timeout { node: self.reader.node });
        }
        Ok(())
    }
}
