//! Executes a flush or compaction: merges entries into tables and verifies that none was lost.

use lsm_table::error::Result;
use lsm_table::internal_key::{Kind, SEQUENCE_BELOW_ALL};
use lsm_table::iter::InternalIter;
use lsm_table::iter::level::Tables;
use lsm_table::iter::merge::MergeIter;
use lsm_table::sstable::builder::{TableBuilder, TableLayout};
use lsm_table::sstable::{TableMeta, entry_digest};

use super::output::{OutputFile, Tally};
use crate::compaction::cut::{self, Cutter};
use crate::compaction::gc::{GcDecision, KeyGc};
use crate::compaction::neighbours::Neighbours;
use crate::compaction::separate::{BlobSpec, BlobWriter};
use crate::manifest::blobs::{self, Blobs};
use crate::manifest::version::covering;

/// The per-entry overhead in addition to key and value.
const ENTRY_BYTES: u64 = 8;

/// The parameters of a merge.
#[derive(Debug)]
pub(crate) struct MergeSpec {
    pub(crate) partition: u8,
    /// The retention bound, fixed for the job. See [`crate::compaction::gc`].
    pub(crate) bound: u64,
    /// The retention floor, if tombstones with that sequence number are kept.
    pub(crate) kept_deletes: Option<u64>,
    pub(crate) layout: TableLayout,
    /// Set if the store separates values.
    pub(crate) blobs: Option<BlobSpec>,
    pub(crate) cutter: Cutter,
    pub(crate) older: Older,
}

impl MergeSpec {
    const fn rule(&self) -> KeyGc {
        KeyGc::new(self.bound).keeping_deletes_at(self.kept_deletes)
    }
}

/// The tables outside a job that may hold older versions of its keys. Each list is sorted and free of overlaps.
#[derive(Debug)]
pub(crate) struct Older(pub(crate) Vec<Tables>);

impl Older {
    fn may_hold(&self, key: &[u8]) -> bool {
        self.0.iter().any(|tables| covering(tables, key).is_some())
    }
}

/// The result of a merge.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Merged {
    /// The new tables and blob files.
    pub(crate) outputs: Vec<TableMeta>,
    pub(crate) read: Tally,
    pub(crate) shadowed: u64,
    pub(crate) spent_deletes: u64,
    /// The bytes read from blob files that are being collected.
    pub(crate) relocated: u64,
}

/// A merge in progress. It advances in steps, so that the caller can apply a rate limit or cancel it.
#[derive(Debug)]
pub(crate) struct Merge {
    input: MergeIter,
    spec: MergeSpec,
    /// The user key after which the merge starts.
    after: Option<Vec<u8>>,
    /// Set if the input is one table that is rewritten for its garbage.
    neighbours: Option<Neighbours>,
    /// The blob files whose values are moved to new ones.
    victims: Option<Blobs>,
    started: bool,
    /// The user key that `key_gc` applies to.
    key: Option<Vec<u8>>,
    key_gc: KeyGc,
    output: Option<TableBuilder>,
    blobs: Option<BlobWriter>,
    merged: Merged,
    /// The entries that the merge adds to those read: new references, and the values of the references they replace.
    derived: Tally,
    dropped: Tally,
    written: Tally,
    scratch: Vec<u8>,
}

impl Merged {
    /// Appends the result of merging the next key range.
    pub(crate) fn append(&mut self, next: Self) {
        self.outputs.extend(next.outputs);
        self.read.add(next.read.entries, next.read.digest);
        self.shadowed += next.shadowed;
        self.spent_deletes += next.spent_deletes;
        self.relocated += next.relocated;
    }
}

impl Merge {
    pub(crate) fn new(input: MergeIter, spec: MergeSpec) -> Self {
        Self {
            input,
            after: None,
            neighbours: None,
            victims: None,
            started: false,
            key: None,
            key_gc: KeyGc::new(spec.bound),
            output: None,
            blobs: spec.blobs.map(|blobs| BlobWriter::new(blobs, spec.partition)),
            merged: Merged::default(),
            derived: Tally::default(),
            dropped: Tally::default(),
            written: Tally::default(),
            scratch: Vec::new(),
            spec,
        }
    }

    /// Starts the merge after a user key. The bounds of the input determine where it ends.
    pub(crate) fn beginning_after(mut self, key: Option<Vec<u8>>) -> Self {
        self.after = key;
        self
    }

    /// Also drops the entries that lookups in `neighbours` prove to be garbage.
    pub(crate) fn consulting(mut self, neighbours: Option<Neighbours>) -> Self {
        self.neighbours = neighbours;
        self
    }

    /// Also moves the values that are kept out of `victims`.
    pub(crate) fn collecting(mut self, victims: Option<Blobs>) -> Self {
        self.victims = victims;
        self
    }

    /// Merges until at least `budget` bytes of entries have been read or the input ends, calling `create` for each
    /// output file. Returns the result once the merge is complete.
    ///
    /// # Errors
    /// Any read or write error, or `Corruption` if the keys are out of order. The merge cannot continue, and the caller
    /// must remove the tables created so far.
    ///
    /// # Panics
    /// Panics if the entries read differ from those written plus those dropped, since installing the outputs would lose
    /// data.
    pub(crate) fn step(
        &mut self,
        budget: u64,
        create: &mut dyn FnMut() -> Result<OutputFile>,
    ) -> Result<Option<Merged>> {
        if !self.started {
            self.started = true;
            match &self.after {
                None => self.input.seek_to_first()?,
                Some(key) => self.input.seek(key, SEQUENCE_BELOW_ALL)?,
            }
        }
        let (mut read, relocated) = (0, self.merged.relocated);
        while self.input.valid() {
            if read + (self.merged.relocated - relocated) >= budget {
                return Ok(None);
            }
            read += (self.input.key().len() + self.input.value().len()) as u64 + ENTRY_BYTES;
            self.entry(create)?;
            self.input.next()?;
        }
        if let Some(last) = self.output.take() {
            self.finish(last)?;
        }
        if let Some(blobs) = self.blobs.take() {
            self.merged.outputs.extend(blobs.finish(&mut self.written)?);
        }
        let (mut taken, mut accounted) = (self.merged.read, self.written);
        taken.add(self.derived.entries, self.derived.digest);
        accounted.add(self.dropped.entries, self.dropped.digest);
        assert_eq!(
            taken, accounted,
            "entries read, and written plus dropped: {:?} + {:?}",
            self.written, self.dropped
        );
        Ok(Some(std::mem::take(&mut self.merged)))
    }

    /// Returns the number of entries read and the approximate number of bytes written or relocated so far.
    pub(crate) fn progress(&self) -> (u64, u64) {
        let finished: u64 = self.merged.outputs.iter().map(|meta| meta.len).sum();
        let growing = self.output.as_ref().map_or(0, TableBuilder::estimated_bytes);
        let blobs = self.blobs.as_ref().map_or(0, BlobWriter::bytes) + self.merged.relocated;
        (self.merged.read.entries, finished + growing + blobs)
    }

    /// Keeps or drops the current input entry.
    fn entry(&mut self, create: &mut dyn FnMut() -> Result<OutputFile>) -> Result<()> {
        let (sequence, kind) = (self.input.sequence(), self.input.kind());
        if self.key.as_deref() != Some(self.input.key()) {
            let changed = self.key.get_or_insert_default();
            changed.clear();
            changed.extend_from_slice(self.input.key());
            self.key_gc = self.spec.rule();
            // Cut only between user keys, so that all versions of a key stay in one table.
            let bytes = self.output.as_ref().map(cut::weight);
            if self.spec.cutter.ends_before(self.input.key(), bytes)
                && let Some(full) = self.output.take()
            {
                self.finish(full)?;
            }
        }
        let key = self.input.key();
        let digest = entry_digest(&mut self.scratch, key, sequence, kind, self.input.value());
        self.merged.read.add(1, digest);
        let mut decision = self.key_gc.next(sequence, kind, || self.spec.older.may_hold(key));
        if let (GcDecision::Keep, Some(neighbours)) = (decision, &self.neighbours) {
            decision = neighbours.decide(key, sequence, kind, self.spec.rule())?;
        }
        match decision {
            GcDecision::Keep => self.keep(digest, create)?,
            GcDecision::Shadowed => {
                self.merged.shadowed += 1;
                self.dropped.add(1, digest);
            }
            GcDecision::SpentDelete => {
                self.merged.spent_deletes += 1;
                self.dropped.add(1, digest);
            }
        }
        Ok(())
    }

    /// Writes the current input entry, whose digest is given.
    fn keep(&mut self, digest: u64, create: &mut dyn FnMut() -> Result<OutputFile>) -> Result<()> {
        let (key, sequence) = (self.input.key(), self.input.sequence());
        let (mut kind, mut value, mut digest) = (self.input.kind(), self.input.value(), digest);
        let relocated;
        if let (Kind::Blob, Some(victims)) = (kind, &self.victims) {
            let reference = blobs::decode(value)?;
            if let Some(file) = victims.get(reference.blob) {
                relocated = file.table.value(&reference, sequence, false)?;
                self.merged.relocated += reference.stored_bytes();
                self.dropped.add(1, digest);
                (kind, value) = (Kind::Value, &relocated);
                digest = entry_digest(&mut self.scratch, key, sequence, kind, value);
                self.derived.add(1, digest);
            }
        }
        let is_relocated = kind != self.input.kind();
        if let (Kind::Value, Some(blobs)) = (kind, &mut self.blobs)
            && blobs.takes(key, value, is_relocated)
        {
            (kind, value) = (Kind::Blob, blobs.add((key, sequence), value, digest, create)?);
            digest = entry_digest(&mut self.scratch, key, sequence, kind, value);
            self.derived.add(1, digest);
        }
        let builder = match &mut self.output {
            Some(builder) => builder,
            none => none.insert(create()?.into_builder(self.spec.partition, self.spec.layout)),
        };
        builder.add_digested(key, sequence, kind, value, digest)
    }

    fn finish(&mut self, builder: TableBuilder) -> Result<()> {
        let meta = builder.finish()?;
        self.written.add(meta.entries, meta.kv_digest);
        self.merged.outputs.push(meta);
        Ok(())
    }
}
