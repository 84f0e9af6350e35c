//! [`Salvaged`]: what a salvage has kept and lost, and the store that it writes.

use std::cell::RefCell;
use std::path::Path;
use std::sync::Arc;

use lsm_table::checksum;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::format_version::Formats;
use lsm_table::internal_key::Kind;
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::blob::Role;
use lsm_table::sstable::builder::TableBuilder;
use lsm_table::sstable::pieces::readable;
use lsm_table::sstable::reader::Table;
use lsm_table::sstable::verify::verify_table;
use lsm_table::types::PartitionId;
use lsm_table::vfs::Vfs;

use super::damage::Damage;
use crate::manifest::blobs::Blobs;
use crate::manifest::current::table_path;
use crate::manifest::edit::PlacedTable;
use crate::options::Options;
use crate::store::background::flush::layout;
use crate::store::copy::files::link_or_copy;

/// The result of [`Store::salvage`](crate::Store::salvage).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Salvaged {
    /// Tables that were intact.
    pub tables_whole: usize,
    /// Tables that were partly readable.
    pub tables_in_part: usize,
    /// Tables that were entirely unreadable.
    pub tables_lost: usize,
    /// Entries kept.
    pub entries: u64,
    /// Key ranges in which entries were lost.
    pub lost: Vec<Damage>,
    /// The reason the manifest was unusable, if the state had to be rebuilt from the tables. Deleted keys may then have
    /// reappeared from obsolete tables that were still on disk.
    pub manifest: Option<String>,
    /// Duplicate entries removed while rebuilding without a manifest. They come from obsolete or uninstalled tables.
    pub repeated: u64,
}

impl Salvaged {
    pub(super) fn table(
        &mut self,
        target: &Target<'_>,
        table: &Table,
        placed: &PlacedTable,
    ) -> Result<Option<PlacedTable>> {
        let Target { vfs, options, formats, to, blobs } = *target;
        let meta = &placed.meta;
        let path = table_path(to, meta.number);
        let is_intact = verify_table(table).is_ok();
        if is_intact && meta.blob_uses.is_empty() {
            link_or_copy(vfs, table.path(), &path, meta)?;
            self.tables_whole += 1;
            self.entries += meta.entries;
            return Ok(Some(placed.clone()));
        }
        let mut builder: Option<TableBuilder> = None;
        // The contents change, so the table needs a new uid.
        let uid = checksum::digest(&[&meta.uid.to_le_bytes()[..], b"salvaged"].concat());
        let lost = RefCell::new(&mut self.lost);
        let lose = |smallest: &[u8], largest: &[u8], error: Error| {
            let file =
                if let Error::Corruption { file, .. } = &error { file } else { table.path() };
            lost.borrow_mut().push(Damage {
                partition: PartitionId(meta.partition),
                smallest: smallest.to_vec(),
                largest: largest.to_vec(),
                file: file.to_path_buf(),
                detail: error.to_string(),
            });
            Ok(())
        };
        readable(
            table,
            &mut |key, sequence, kind, value| {
                let loaded;
                let (kind, value) = if kind == Kind::Blob {
                    loaded = match blobs.load(value, sequence, false) {
                        Err(error @ Error::Corruption { .. }) => return lose(key, key, error),
                        loaded => loaded?,
                    };
                    (Kind::Value, &*loaded)
                } else {
                    (kind, value)
                };
                let builder = match &mut builder {
                    Some(builder) => builder,
                    none => {
                        let file = vfs.create_new(&path).context("create", &path)?;
                        let (number, partition) = (meta.number, meta.partition);
                        let layout = layout(options, placed.level, formats);
                        let path = path.clone();
                        none.insert(TableBuilder::new(file, path, number, uid, partition, layout))
                    }
                };
                builder.add(key, sequence, kind, value)
            },
            &mut |smallest, largest, error| lose(smallest, largest, error),
        )?;
        let Some(builder) = builder else {
            self.tables_lost += 1;
            return Ok(None);
        };
        let meta: TableMeta = builder.finish()?;
        if is_intact && meta.entries == placed.meta.entries {
            self.tables_whole += 1;
        } else {
            self.tables_in_part += 1;
        }
        self.entries += meta.entries;
        Ok(Some(PlacedTable { meta, ..placed.clone() }))
    }
}

/// Separates the blob files from the other tables.
pub(super) fn split_blobs(mut tables: Vec<Arc<Table>>) -> Result<(Blobs, Vec<Arc<Table>>)> {
    let mut blobs = Blobs::default();
    for file in tables.extract_if(.., |table| table.meta().role == Role::Blob) {
        blobs.insert(file).map_err(Error::InvalidArgument)?;
    }
    Ok((blobs, tables))
}

/// The new store, and the blob files of the old one.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) vfs: &'a dyn Vfs,
    pub(super) options: &'a Options,
    pub(super) formats: Formats,
    pub(super) to: &'a Path,
    pub(super) blobs: &'a Blobs,
}
