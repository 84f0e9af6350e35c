//! Finds what a table has lost, and fetches it from other copies of the store into a temporary table, the *patch*.
//!
//! A lost value is identified by its reference, so any copy that has this version can supply it. The contents of a lost
//! block are unknown: the donor sends all versions of the block's keys and sequence numbers, and those that no other
//! local table holds were in the block. That keeps every version in exactly one table, and newer ones in higher levels.
//!
//! At or below the floor, the two copies may have dropped different garbage. If the block may have held such versions,
//! the region therefore starts at sequence number 0, and a value in another table that the donor knows to be deleted
//! gets a new tombstone. Otherwise it would reappear.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::internal_key::{Kind, SEQUENCE_ABOVE_ALL, compare};
use lsm_table::iter::InternalIter;
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::blob::Role;
use lsm_table::sstable::builder::{TableBuilder, TableLayout};
use lsm_table::sstable::pieces::readable;
use lsm_table::sstable::reader::Table;
use lsm_table::types::{FileNumber, PartitionId};

use crate::manifest::blobs::{self, Blobs};
use crate::manifest::version::Levels;
use crate::options::Keep;
use crate::store::inner::Inner;
use crate::store::read::lazy::LazyValue;
use crate::store::read::superversion::SuperVersion;
use crate::store::repair::damage::Damage;
use crate::store::repair::donate::{Entry, Page, Region, VersionId};

/// The number of values that are requested at a time.
const VALUES_MAX: usize = 256;
/// The number of missing ranges that are reported for a table. The last one extends over the rest, since every value of the
/// store may be missing.
const MISSING_MAX: usize = 32;

/// Other copies of a store, in which equal sequence numbers denote equal writes. Calls may block.
pub trait Donor {
    /// Returns the next page of `region` from any copy's [`read_region`](crate::Store::read_region), or `None` if no
    /// copy has it.
    fn region(&mut self, region: &Region, after: Option<&VersionId>) -> Option<Page>;

    /// Returns the values of a prefix of `wanted` from any copies' [`read_values`](crate::Store::read_values). An empty
    /// result means that no copy is available.
    fn values(&mut self, partition: PartitionId, wanted: &[VersionId]) -> Vec<Option<Bytes>>;
}

/// A table that is damaged or refers to a damaged blob file, in the state in which its repair began.
pub(super) struct Subject<'a> {
    pub(super) inner: &'a Inner,
    pub(super) partition: PartitionId,
    pub(super) table: Arc<Table>,
    superversion: Arc<SuperVersion>,
    /// The partition's damaged blob files.
    damaged: Blobs,
    /// No read goes below this sequence number, not even during the replay after a crash.
    floor: u64,
}

/// The state of a value in a damaged blob file.
pub(super) enum Salvage {
    Intact(Bytes),
    /// It is unreadable, but a newer version hides it from every read.
    Garbage,
    Lost,
}

/// The unreadable parts of a table, in key order.
#[derive(Default)]
pub(super) struct Losses {
    /// The inclusive key ranges of lost blocks. They are disjoint.
    ranges: Vec<(Vec<u8>, Vec<u8>)>,
    /// The versions outside those ranges whose values are lost and still needed.
    values: Vec<VersionId>,
    /// Whether a reference to a damaged blob file can be replaced or dropped without a donor.
    pub(super) has_local_remedy: bool,
}

/// The result of fetching a table's losses.
pub(super) struct Patch {
    /// The fetched versions, if there are any.
    pub(super) table: Option<Arc<Table>>,
    /// Whether every lost block was fetched. A table cannot be rewritten with a gap, unlike with a lost value.
    pub(super) fills_ranges: bool,
    /// The parts that no donor has supplied.
    pub(super) missing: Vec<Damage>,
}

impl Losses {
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.covers_all(key, key)
    }

    pub(super) fn covers_all(&self, first: &[u8], last: &[u8]) -> bool {
        let at = self.ranges.partition_point(|(_, largest)| largest.as_slice() < last);
        self.ranges.get(at).is_some_and(|(smallest, _)| smallest.as_slice() <= first)
    }
}

impl<'a> Subject<'a> {
    /// Returns `None` if the table has left the store.
    pub(super) fn find(
        inner: &'a Inner,
        partition: PartitionId,
        number: FileNumber,
    ) -> Option<Self> {
        let slot = partition.slot();
        // Under this lock, the tables hold exactly the flushed writes, and have lost no garbage above the bound.
        let catalog = inner.catalog.lock();
        let superversion = inner.superversion.load_full();
        let flushed = catalog.state().sequences.get(slot).copied().unwrap_or(0);
        let floor = inner.retention.lock().bound_now(slot, &inner.visible).min(flushed);
        drop(catalog);
        let levels = superversion.version.partitions.get(slot)?;
        let table = Arc::clone(levels.tables().find(|table| table.meta().number == number)?);
        let files = levels.blobs.files();
        let damaged = files.filter(|file| inner.is_quarantined(file.table.meta().number)).collect();
        Some(Self { inner, partition, table, superversion, damaged, floor })
    }

    fn levels(&self) -> &Levels {
        &self.superversion.version.partitions[self.partition.slot()]
    }

    /// Returns whether an entry refers to a damaged blob file.
    pub(super) fn is_suspect(&self, kind: Kind, stored: &[u8]) -> Result<bool> {
        Ok(kind == Kind::Blob && self.damaged.get(blobs::decode(stored)?.blob).is_some())
    }

    /// Decides what becomes of a reference to a damaged blob file if no donor helps.
    pub(super) fn salvage(&self, key: &[u8], sequence: u64, stored: &[u8]) -> Result<Salvage> {
        match self.damaged.load(stored, sequence, false) {
            Ok(value) => return Ok(Salvage::Intact(value)),
            Err(Error::Corruption { .. }) => {}
            Err(error) => return Err(error),
        }
        let visible = self.superversion.get::<LazyValue>(self.partition.slot(), key, self.floor);
        let is_hidden =
            |found: Option<LazyValue>| found.is_none_or(|it| it.sequence().0 != sequence);
        let is_garbage = sequence <= self.floor && visible.is_ok_and(is_hidden);
        Ok(if is_garbage { Salvage::Garbage } else { Salvage::Lost })
    }

    /// Reads the table, and those of its values that are in damaged blob files.
    pub(super) fn survey(&self) -> Result<Losses> {
        let (mut losses, mut ranges) = (Losses::default(), Vec::<(Vec<u8>, Vec<u8>)>::new());
        readable(
            &self.table,
            &mut |key, sequence, kind, stored| {
                if self.is_suspect(kind, stored)? {
                    match self.salvage(key, sequence, stored)? {
                        Salvage::Intact(_) | Salvage::Garbage => losses.has_local_remedy = true,
                        Salvage::Lost => losses.values.push((key.to_vec(), sequence)),
                    }
                }
                Ok(())
            },
            &mut |smallest, largest, _error| {
                match ranges.last_mut().filter(|(_, last)| last.as_slice() >= smallest) {
                    Some((_, last)) => *last = largest.to_vec(),
                    None => ranges.push((smallest.to_vec(), largest.to_vec())),
                }
                Ok(())
            },
        )?;
        let mut values = std::mem::take(&mut losses.values);
        losses.ranges = ranges;
        values.retain(|(key, _)| !losses.covers(key));
        Ok(Losses { values, ..losses })
    }

    /// Fetches the losses into a table at `path`.
    pub(super) fn fetch(
        &self,
        losses: &Losses,
        donor: &mut dyn Donor,
        path: &Path,
    ) -> Result<Patch> {
        let mut writer = PatchWriter { subject: self, path, builder: None, missing: Vec::new() };
        // Without history, a donor has only its own newest versions, whose sequence numbers prove nothing.
        let has_history = self.inner.options.partitions[self.partition.slot()].keep == Keep::All;
        let mut donor = has_history.then_some(donor);
        let (mut values, mut fills_ranges) = (losses.values.as_slice(), true);
        for (smallest, largest) in &losses.ranges {
            let (before, after) =
                values.split_at(values.partition_point(|(key, _)| key < smallest));
            writer.values(before, &mut donor)?;
            values = after;
            let is_filled = match &mut donor {
                Some(donor) => writer.range(smallest, largest, &mut **donor)?,
                None => false,
            };
            if !is_filled {
                fills_ranges = false;
                writer.miss(smallest, largest, "a block is unreadable");
            }
        }
        writer.values(values, &mut donor)?;
        let PatchWriter { builder, missing, .. } = writer;
        let table = match builder.filter(|_| fills_ranges) {
            Some(builder) => {
                let meta = builder.finish()?;
                let file = self.inner.vfs.open_read(path).context("open", path)?;
                Some(Arc::new(Table::open_alone(file, path, meta)?))
            }
            None => None,
        };
        Ok(Patch { table, fills_ranges, missing })
    }

    /// Returns the sequence numbers that the table's versions of these keys can have.
    fn sequences(&self, smallest: &[u8], largest: &[u8]) -> RangeInclusive<u64> {
        let (first, last) = (self.table.partition_of(smallest), self.table.partition_of(largest));
        let parts = || self.table.top().iter().take(last + 1).skip(first);
        let lowest = parts().map(|part| part.min_sequence).min().unwrap_or(1);
        lowest..=parts().map(|part| part.max_sequence).max().unwrap_or(0)
    }
}

struct PatchWriter<'a> {
    subject: &'a Subject<'a>,
    path: &'a Path,
    builder: Option<TableBuilder>,
    missing: Vec<Damage>,
}

impl PatchWriter<'_> {
    fn add(&mut self, key: &[u8], sequence: u64, value: Option<&[u8]>) -> Result<()> {
        let builder = match &mut self.builder {
            Some(builder) => builder,
            none => {
                let Subject { inner, table, .. } = self.subject;
                let file = inner.vfs.create_new(self.path).context("create", self.path)?;
                let layout = TableLayout { role: Role::Plain, ..inner.layout(0) };
                let TableMeta { number, uid, partition, .. } = *table.meta();
                let path = self.path.to_owned();
                none.insert(TableBuilder::new(file, path, number, uid, partition, layout))
            }
        };
        match value {
            Some(value) => builder.add(key, sequence, Kind::Value, value),
            None => builder.add(key, sequence, Kind::Delete, &[]),
        }
    }

    fn miss(&mut self, smallest: &[u8], largest: &[u8], detail: &str) {
        if let Some(last) = self.missing.get_mut(MISSING_MAX - 1) {
            return largest.clone_into(&mut last.largest);
        }
        self.missing.push(Damage {
            partition: self.subject.partition,
            smallest: smallest.to_vec(),
            largest: largest.to_vec(),
            file: self.subject.table.path().to_owned(),
            detail: detail.to_owned(),
        });
    }

    fn values(&mut self, wanted: &[VersionId], donor: &mut Option<&mut dyn Donor>) -> Result<()> {
        let mut left = wanted;
        while !left.is_empty() {
            let batch = &left[..left.len().min(VALUES_MAX)];
            let found = donor.as_mut().map(|donor| donor.values(self.subject.partition, batch));
            let found = found.filter(|found| !found.is_empty());
            let found = found.unwrap_or_else(|| vec![None; left.len()]);
            let (served, later) = left.split_at(found.len().min(left.len()));
            for ((key, sequence), value) in served.iter().zip(found) {
                match value {
                    Some(value) => self.add(key, *sequence, Some(&value))?,
                    None => self.miss(key, key, "a value that it refers to is unreadable"),
                }
            }
            left = later;
        }
        Ok(())
    }

    /// Writes the table's versions of the keys of a lost block. Returns `false` if they cannot be determined.
    fn range(&mut self, smallest: &[u8], largest: &[u8], donor: &mut dyn Donor) -> Result<bool> {
        let Subject { partition, floor, .. } = *self.subject;
        let own = self.subject.sequences(smallest, largest);
        let (since, upto, floor) = match own.clone().into_inner() {
            (lowest, highest) if lowest > floor => (lowest, highest, lowest - 1),
            (_, highest) => (0, highest.max(floor), floor),
        };
        let (smallest, largest) = (smallest.to_vec(), largest.to_vec());
        let region = Region { partition, smallest, largest, since, upto, floor };
        let remote = Remote { donor, region: &region, entries: VecDeque::new(), at: Cursor::Start };
        match self.subtract_local(remote, &own) {
            // Another local table is damaged in the same region.
            Err(Error::Corruption { .. }) => Ok(false),
            filled => filled,
        }
    }

    /// Writes the donor's versions that no other table has, and the tombstones that the donor has dropped.
    fn subtract_local(
        &mut self,
        mut remote: Remote<'_>,
        own: &RangeInclusive<u64>,
    ) -> Result<bool> {
        let (subject, region) = (self.subject, remote.region);
        let kept_deletes = subject.inner.retention.lock().kept_deletes(region.partition.slot());
        let others = region.sources(subject.levels(), Some(subject.table.meta().number));
        let mut local = region.merge(others);
        local.seek(&region.smallest, SEQUENCE_ABOVE_ALL)?;
        // The key whose newest version at or below the floor is settled. Its older versions are garbage.
        let mut settled: Option<Vec<u8>> = None;
        loop {
            if !remote.refill() {
                return Ok(false);
            }
            let order = match (remote.entries.front(), local.valid()) {
                (None, false) => return Ok(true),
                (None, true) => Ordering::Greater,
                (Some(_), false) => Ordering::Less,
                (Some(next), true) => {
                    compare((&next.key, next.sequence), (local.key(), local.sequence()))
                }
            };
            let donated = remote.entries.pop_front_if(|_| order.is_le());
            if let Some(Entry { key, sequence, value }) = donated.filter(|_| order.is_lt()) {
                let is_base = sequence <= region.floor;
                // This store may have dropped such a tombstone already. If a value needs it, it is recreated below.
                let is_spent = is_base && value.is_none() && kept_deletes != Some(sequence);
                if is_spent || settled.as_ref() == Some(&key) {
                    continue;
                }
                if !own.contains(&sequence) {
                    // The copies have diverged.
                    return Ok(false);
                }
                self.add(&key, sequence, value.as_deref())?;
                settled = is_base.then_some(key);
                continue;
            }
            let (key, sequence) = (local.key(), local.sequence());
            if region.spans(sequence) && sequence <= region.floor && settled.as_deref() != Some(key)
            {
                if order.is_gt() && local.kind() != Kind::Delete {
                    let deleted_at = (sequence + 1).max(*own.start());
                    if deleted_at > region.floor.min(*own.end()) {
                        return Ok(false);
                    }
                    self.add(key, deleted_at, None)?;
                }
                settled = Some(key.to_vec());
            }
            local.next()?;
        }
    }
}

/// The donor's versions of a region, fetched page by page.
struct Remote<'a> {
    donor: &'a mut dyn Donor,
    region: &'a Region,
    entries: VecDeque<Entry>,
    at: Cursor,
}

enum Cursor {
    Start,
    After(VersionId),
    End,
}

impl Remote<'_> {
    /// Fetches the next page if the last one is used up. Returns `false` if there is none, or it is out of order.
    fn refill(&mut self) -> bool {
        let after = match &self.at {
            _ if !self.entries.is_empty() => return true,
            Cursor::End => return true,
            Cursor::Start => None,
            Cursor::After(version) => Some(version),
        };
        let Some(Page { entries, is_last }) = self.donor.region(self.region, after) else {
            return false;
        };
        let Region { smallest, largest, .. } = self.region;
        let start = after.map_or((&**smallest, SEQUENCE_ABOVE_ALL), |(key, at)| (&**key, *at));
        let ids = entries.iter().map(|entry| (&*entry.key, entry.sequence));
        let is_valid =
            ids.clone().all(|(key, at)| key <= &**largest && at > 0 && self.region.spans(at))
                && std::iter::once(start).chain(ids).is_sorted_by(|a, b| compare(*a, *b).is_lt());
        self.at = match entries.last() {
            _ if is_last => Cursor::End,
            Some(last) => Cursor::After((last.key.clone(), last.sequence)),
            None => return false,
        };
        self.entries = entries.into();
        is_valid
    }
}
