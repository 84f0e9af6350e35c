//! Exports a key range, so that another copy of the store can replace its own data in that range.
//!
//! For every key in the range, an export holds the versions above the retention floor up to a given sequence number,
//! plus the newest version at or below the floor unless that is an obsolete tombstone. It is self-contained, so it can
//! replace all of a store's data in the range (see `ingest`). It must never replace just one table: tombstones that the
//! exporter has already dropped may still be needed to hide values in the receiver's lower levels.
//!
//! The tables of an export hold their values themselves. A receiver that separates values converts them afterwards.

use std::path::Path;

use lsm_table::error::{Error, IoContext, Result};
use lsm_table::internal_key::{Kind, SEQUENCE_ABOVE_ALL};
use lsm_table::iter::InternalIter;
use lsm_table::iter::reading::Reading;
use lsm_table::sstable::builder::TableBuilder;
use lsm_table::sstable::{TableMeta, entry_digest};
use lsm_table::types::{FileNumber, KeyRange, SequenceNumber};

use crate::compaction::gc::{GcDecision, KeyGc};
use crate::manifest::blobs::Blobs;
use crate::manifest::current::table_path;
use crate::manifest::edit::{Item, PlacedTable};
use crate::manifest::state::ManifestState;
use crate::options::LEVELS;
use crate::store::Store;
use crate::store::copy::checkpoint::{Checkpoint, complete, new_dir, remove_incomplete};
use crate::store::copy::description::{Description, ExportedRange};
use crate::store::inner::Inner;

/// A digest for checking that two copies of a store hold the same data in a key range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RangeDigest {
    /// Sum of the row digests, independent of row order and table layout.
    pub digest: u64,
    /// Number of keys that have a value.
    pub rows: u64,
}

impl Store {
    /// Exports a key range as of `sequence` into `dir`, which must be empty or not exist. The result is read and sent
    /// like a checkpoint; another copy of this store applies it with [`excise_and_ingest`](Store::excise_and_ingest).
    ///
    /// # Errors
    /// `FutureSequence` above the newest published number; `Compacted` below the retention floor, which is the newest
    /// number in a partition that keeps only the newest versions; `Corruption` if the range is damaged in this store;
    /// `InvalidArgument`, `Io`, `Poisoned`, `Closed`.
    pub fn export_range(
        &self,
        range: &KeyRange,
        sequence: SequenceNumber,
        dir: &Path,
    ) -> Result<Checkpoint> {
        self.check_partition(range.partition)?;
        let inner = self.inner();
        // Load the visible number, then a superversion that covers it, then the floor, above which no job dropped data.
        let visible = self.last_sequence(range.partition).0;
        let superversion = inner.superversion.load_full();
        let floor = self.floor(range.partition).0;
        if sequence.0 > visible {
            return Err(Error::FutureSequence { asked: sequence.0, visible });
        }
        if sequence.0 < floor {
            return Err(Error::Compacted { asked: sequence.0, floor });
        }
        let kept_deletes = inner.retention.lock().kept_deletes(range.partition.slot());
        let kept_deletes = kept_deletes.filter(|kept| *kept == floor);
        let mut catalog = inner.catalog.lock();
        inner.state.lock().check_writable()?;
        let allocated = catalog.allocate();
        drop(catalog);
        let (_number, snapshot_id) = allocated.inspect_err(|e| inner.on_edit_failure(e))?;
        new_dir(&*inner.vfs, dir)?;
        let blobs = &superversion.blobs(range.partition.slot()).unwrap_or_default();
        let mut output = Output { inner, dir, range, blobs, tables: Vec::new(), open: None };
        let mut merge = superversion.merge(range.partition.slot(), Reading::COMPACTION);
        let rule = KeyGc::new(floor).keeping_deletes_at(kept_deletes);
        let made = output.write(&mut merge, sequence.0, rule).and_then(|()| {
            let mut state =
                inner.exported_state(&output.tables, range, sequence.0, floor, snapshot_id)?;
            if kept_deletes.is_some() {
                state.keeps_deletes.insert(range.partition.0);
            }
            let exported = Some(ExportedRange { range: range.clone(), sequence: sequence.0 });
            // Read the format version last, so that no exported table has a higher one.
            let (formats, store_id) = (inner.catalog.lock().formats(), inner.options.store_id);
            let description = Description { formats, store_id, snapshot_id, state, exported };
            complete(&inner.vfs, dir, description)
        });
        made.inspect_err(|_| remove_incomplete(&*inner.vfs, dir))
    }

    /// Returns the digest of a range as read at `sequence`. Copies of a store yield the same digest at the same number,
    /// regardless of their table layouts and floors.
    ///
    /// # Errors
    /// As [`view_at`](Store::view_at), or a read error.
    pub fn digest(&self, range: &KeyRange, sequence: SequenceNumber) -> Result<RangeDigest> {
        use std::ops::Bound::{Excluded, Included, Unbounded};
        let view = self.view_at(range.partition, sequence)?;
        let upper = range.end.as_deref().map_or(Unbounded, Excluded);
        let mut iter = view.iter(range.partition, Included(&range.start), upper)?;
        let mut digest = RangeDigest::default();
        let mut scratch = Vec::new();
        while iter.next()? {
            let (key, at, value) = (iter.key(), iter.sequence().0, iter.value());
            let row = entry_digest(&mut scratch, key, at, Kind::Value, value);
            digest.digest = digest.digest.wrapping_add(row);
            digest.rows += 1;
        }
        Ok(digest)
    }
}

impl Inner {
    fn exported_state(
        &self,
        tables: &[TableMeta],
        range: &KeyRange,
        sequence: u64,
        floor: u64,
        snapshot_id: u128,
    ) -> Result<ManifestState> {
        let partition = range.partition.0;
        let next = tables.iter().map(|t| t.number.0 + 1).max().unwrap_or(1);
        let mut items = vec![
            Item::NextFile(FileNumber(next)),
            Item::Flushed {
                position: self.visible.load().position.clone(),
                sequences: vec![(partition, sequence)],
            },
            Item::Floor { partition, sequence: floor },
            Item::Adopted { id: snapshot_id, fresh: true },
        ];
        items.extend(tables.iter().map(|meta| {
            let (level, meta) = (LEVELS - 1, meta.clone());
            Item::AddTable(Box::new(PlacedTable { level, l0_epoch: 0, meta }))
        }));
        let mut state = ManifestState::create(&self.options.partitions);
        let applied = state.apply(&items);
        applied.map_err(|detail| Error::InvalidArgument(format!("export: {detail}")))?;
        Ok(state)
    }
}

/// The writer of an export's tables.
struct Output<'a> {
    inner: &'a Inner,
    dir: &'a Path,
    range: &'a KeyRange,
    blobs: &'a Blobs,
    tables: Vec<TableMeta>,
    open: Option<TableBuilder>,
}

impl Output<'_> {
    fn write(&mut self, merge: &mut dyn InternalIter, sequence: u64, rule: KeyGc) -> Result<()> {
        let mut key: Option<Vec<u8>> = None;
        let mut key_gc = rule;
        merge.seek(&self.range.start, SEQUENCE_ABOVE_ALL)?;
        while merge.valid() && !self.range.is_below(merge.key()) {
            if merge.sequence() <= sequence {
                if key.as_deref() != Some(merge.key()) {
                    key = Some(merge.key().to_vec());
                    key_gc = rule;
                    let full = self.inner.options.table_bytes;
                    if let Some(full) = self.open.take_if(|open| open.estimated_bytes() >= full) {
                        self.tables.push(full.finish()?);
                    }
                }
                // No older version exists outside the export, because the receiver replaces the entire range.
                if key_gc.next(merge.sequence(), merge.kind(), || false) == GcDecision::Keep {
                    let (at, kind) = (merge.sequence(), merge.kind());
                    if kind == Kind::Blob {
                        let value = self.blobs.load(merge.value(), at, false)?;
                        self.builder()?.add(merge.key(), at, Kind::Value, &value)?;
                    } else {
                        self.builder()?.add(merge.key(), at, kind, merge.value())?;
                    }
                }
            }
            merge.next()?;
        }
        if let Some(last) = self.open.take() {
            self.tables.push(last.finish()?);
        }
        Ok(())
    }

    fn builder(&mut self) -> Result<&mut TableBuilder> {
        match &mut self.open {
            Some(builder) => Ok(builder),
            none => {
                let (number, uid) = self.inner.allocate()?;
                let path = table_path(self.dir, number);
                let file = self.inner.vfs.create_new(&path).context("create", &path)?;
                let layout = self.inner.layout(LEVELS - 1);
                let partition = self.range.partition.0;
                Ok(none.insert(TableBuilder::new(file, path, number, uid, partition, layout)))
            }
        }
    }
}
