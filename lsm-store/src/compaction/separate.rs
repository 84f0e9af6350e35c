//! Writes the large values of a merge to blob files.
//!
//! An entry that already is a reference passes through unread, unless the job is collecting its blob file.

use lsm_table::checksum::fold64;
use lsm_table::error::Result;
use lsm_table::format_version::Formats;
use lsm_table::internal_key::Kind;
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::blob::Reference;
use lsm_table::sstable::builder::{TableBuilder, TableLayout};
use lsm_table::sstable::format::Codec;

use crate::compaction::likeness::Likeness;
use crate::compaction::output::{OutputFile, Tally};
use crate::options::Separation;

/// The parameters of a job's blob files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlobSpec {
    pub(crate) separation: Separation,
    pub(crate) layout: TableLayout,
    /// The size at which a file ends.
    pub(crate) file_bytes: u64,
    /// If false, only values that come from a blob file are written to one.
    pub(crate) separates: bool,
}

/// The writer of a job's blob files.
#[derive(Debug)]
pub(super) struct BlobWriter {
    spec: BlobSpec,
    partition: u8,
    /// The open file and its id.
    open: Option<(TableBuilder, u64)>,
    finished: Vec<TableMeta>,
    reference: Vec<u8>,
    likeness: Likeness,
}

impl BlobWriter {
    pub(super) fn new(spec: BlobSpec, partition: u8) -> Self {
        let (finished, reference, likeness) = Default::default();
        Self { spec, partition, open: None, finished, reference, likeness }
    }

    /// Returns whether a value belongs in a blob file.
    pub(super) fn takes(&mut self, key: &[u8], value: &[u8], is_relocated: bool) -> bool {
        let BlobSpec { separation, layout, separates, .. } = self.spec;
        if !(separates || is_relocated) || value.len() < separation.min_value_bytes {
            return false;
        }
        // With key blocks, a value in a table costs a scan of keys nothing. A collection must not enlarge its table.
        let may_share_block = layout.formats >= Formats::KEY_BLOCKS
            && layout.codec != Codec::None
            && value.len() < layout.block_bytes / 2
            && !is_relocated;
        !(may_share_block && self.likeness.is_alike(key, value))
    }

    /// Writes a value, given the digest of its entry, and returns the encoded reference to it.
    pub(super) fn add(
        &mut self,
        (key, sequence): (&[u8], u64),
        value: &[u8],
        digest: u64,
        create: &mut dyn FnMut() -> Result<OutputFile>,
    ) -> Result<&[u8]> {
        let full = self.spec.file_bytes;
        if let Some((full, _)) = self.open.take_if(|(open, _)| open.estimated_bytes() >= full) {
            self.finished.push(full.finish()?);
        }
        let (builder, blob) = match &mut self.open {
            Some(open) => open,
            none => {
                let made = create()?;
                let blob = fold64(made.uid);
                none.insert((made.into_builder(self.partition, self.spec.layout), blob))
            }
        };
        builder.add_digested(key, sequence, Kind::Value, value, digest)?;
        let block = builder.end_block()?;
        let head = value.get(..self.spec.separation.head_bytes).unwrap_or(value);
        Reference { blob: *blob, block, value_len: value.len(), head }.encode(&mut self.reference);
        Ok(&self.reference)
    }

    /// Returns the approximate number of bytes written so far.
    pub(super) fn bytes(&self) -> u64 {
        let open = self.open.as_ref().map_or(0, |(open, _)| open.estimated_bytes());
        open + self.finished.iter().map(|meta| meta.len).sum::<u64>()
    }

    /// Completes the files, and adds their entries to `written`.
    pub(super) fn finish(mut self, written: &mut Tally) -> Result<Vec<TableMeta>> {
        if let Some((last, _)) = self.open {
            self.finished.push(last.finish()?);
        }
        self.finished.iter().for_each(|meta| written.add(meta.entries, meta.kv_digest));
        Ok(self.finished)
    }
}
