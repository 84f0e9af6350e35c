//! `dump`: prints the contents of one file, record by record.

use std::path::Path;

use lsm_table::checksum::fold64;
use lsm_table::coding::Unreadable;
use lsm_table::error::{Error, IoContext, Result};
use lsm_table::format_version::first_bytes;
use lsm_table::internal_key::Kind;
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::blob::{Reference, Role};
use lsm_table::sstable::block_iter::BlockIter;
use lsm_table::sstable::format::BlockKind;
use lsm_table::sstable::reader::{Table, read_meta};
use lsm_table::types::{FileNumber, Op};
use lsm_table::vfs::Vfs;

use super::{Outcome, Show, readable};
use crate::journal::record::{HEADER_BYTES, kind};
use crate::journal::scan::{Found, Scanner, Step, settle_tail};
use crate::journal::segment::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::manifest::current::{Listing, manifest_path, parse_manifest, parse_table};
use crate::manifest::edit::{self, Item};
use crate::manifest::file::{
    FIRST_RECORD, Header, KIND_EDIT, KIND_SNAPSHOT_END, KIND_SNAPSHOT_PART,
};
use crate::wal::batch;

pub(super) fn run(vfs: &dyn Vfs, path: &Path, show: Show, limit: u64) -> Result<Outcome> {
    if parse_manifest(path).is_some() {
        manifest(vfs, path, show, limit)?;
    } else if path.extension().is_some_and(|extension| extension == "sst") {
        table(vfs, path, show, limit)?;
    } else if path.extension().is_some_and(|extension| extension == "wal") {
        segment(vfs, path, show, limit)?;
    } else if let Some((_, number)) = Listing::read(vfs, path)?.current() {
        manifest(vfs, &manifest_path(path, number), show, limit)?;
    } else {
        let detail = format!(
            "{} is neither a MANIFEST-… nor a ….sst nor a ….wal, nor a store's directory",
            path.display()
        );
        return Err(Error::InvalidArgument(detail));
    }
    Ok(Outcome::Intact)
}

fn manifest(vfs: &dyn Vfs, path: &Path, show: Show, limit: u64) -> Result<()> {
    let header = Header::read(&first_bytes(vfs, path, FIRST_RECORD)?, path)?;
    println!(
        "manifest {} store {:032x} epoch {:016x}",
        header.number, header.store_id, header.epoch
    );
    let file = vfs.open_read(path).context("open", path)?;
    let len = file.len().context("measure", path)?;
    let tail = settle_tail(&file, path, header.epoch, FIRST_RECORD, FIRST_RECORD, len)?;
    let mut scanner = Scanner::new(file, path, header.epoch, FIRST_RECORD, tail.end);
    let mut records = 0;
    while let Step::Record(found) = scanner.step()? {
        if records == limit {
            return Ok(());
        }
        records += 1;
        let what = match found.header.kind {
            KIND_SNAPSHOT_PART => "part of the snapshot",
            KIND_SNAPSHOT_END => "end of the snapshot",
            KIND_EDIT => "edit",
            kind::SYNC_NOTE => "sync note: everything before it is synced",
            _ => "record of an unknown kind",
        };
        println!("{}: {what}", found.offset);
        if matches!(found.header.kind, KIND_SNAPSHOT_PART | KIND_EDIT) {
            let items = edit::decode(found.payload)
                .map_err(|e| Error::unreadable(path, found.offset + HEADER_BYTES as u64, e))?;
            items.iter().for_each(|item| println!("  {}", show_item(item, show)));
        }
    }
    Ok(())
}

fn show_item(item: &Item, show: Show) -> String {
    let Item::AddTable(table) = item else { return format!("{item:?}") };
    let m = &table.meta;
    let bounds = if show >= Show::Keys {
        format!(" {} to {}", readable(&m.smallest.user_key), readable(&m.largest.user_key))
    } else {
        String::new()
    };
    format!(
        "add table {} partition {} level {} age {} uid {:032x} bytes {} entries {} deletes {} sequences {} to {}{}{bounds}",
        m.number,
        m.partition,
        table.level,
        table.l0_epoch,
        m.uid,
        m.len,
        m.entries,
        m.deletes,
        m.min_sequence,
        m.max_sequence,
        show_blobs(m)
    )
}

/// Describes a blob file's id, or the blob files that a table refers to.
fn show_blobs(meta: &TableMeta) -> String {
    if meta.role == Role::Blob {
        return format!(" is blob file {:016x}", fold64(meta.uid));
    }
    meta.blob_uses
        .iter()
        .map(|(blob, bytes)| format!(" uses {bytes} bytes of {blob:016x}"))
        .collect()
}

fn table(vfs: &dyn Vfs, path: &Path, show: Show, limit: u64) -> Result<()> {
    let file = vfs.open_read(path).context("open", path)?;
    // The file digest is only recorded in the manifest.
    let meta = read_meta(&*file, path, parse_table(path).unwrap_or(FileNumber(0)), 0)?;
    let table = Table::open_alone(file, path, meta)?;
    let meta = table.meta();
    println!(
        "table uid {:032x} partition {} bytes {} entries {} deletes {} sequences {} to {}{}",
        meta.uid,
        meta.partition,
        meta.len,
        meta.entries,
        meta.deletes,
        meta.min_sequence,
        meta.max_sequence,
        show_blobs(meta)
    );
    let mut entries = 0;
    for top in table.top() {
        let mut index = BlockIter::new(table.block(top.index, BlockKind::Index)?);
        index.seek_to_first()?;
        while index.valid() {
            let handle = index.handle();
            let mut data = BlockIter::new(table.block(handle, BlockKind::Data)?);
            data.seek_to_first()?;
            println!("block at {}, {} bytes", handle.offset, handle.len);
            while data.valid() {
                if entries == limit {
                    return Ok(());
                }
                entries += 1;
                let op = Entry { kind: format!("{:?}", data.kind()), key: data.key() };
                let text = if data.kind() == Kind::Blob {
                    let Reference { blob, block, value_len, head } =
                        Reference::decode(data.value())
                            .map_err(|e| Error::decode(path, handle.offset, e))?;
                    let head = op.text(head, show);
                    format!("{head} (head of {value_len} bytes in {blob:016x} at {})", block.offset)
                } else {
                    op.text(data.value(), show)
                };
                println!("  {text} sequence {}", data.sequence());
                data.next()?;
            }
            index.next()?;
        }
        if let Some(keys) = top.keys {
            println!("key block at {}, {} bytes", keys.handle.offset, keys.handle.len);
        }
    }
    Ok(())
}

/// An operation or entry to print.
struct Entry<'a> {
    kind: String,
    key: &'a [u8],
}

impl Entry<'_> {
    fn text(&self, value: &[u8], show: Show) -> String {
        let (kind, key) = (&self.kind, self.key);
        match show {
            Show::None => format!("{kind} key of {} bytes, value of {}", key.len(), value.len()),
            Show::Keys => format!("{kind} {} value of {} bytes", readable(key), value.len()),
            Show::Values => format!("{kind} {} = {}", readable(key), readable(value)),
        }
    }
}

fn segment(vfs: &dyn Vfs, path: &Path, show: Show, limit: u64) -> Result<()> {
    let (_formats, header) =
        SegmentHeader::read(path, &first_bytes(vfs, path, SEGMENT_HEADER_BYTES)?)?;
    println!("{header:?}");
    let file = vfs.open_read(path).context("open", path)?;
    let len = file.len().context("measure", path)?;
    let tail =
        settle_tail(&file, path, header.epoch, SEGMENT_HEADER_BYTES, header.published_end, len)?;
    let mut scanner = Scanner::new(file, path, header.epoch, SEGMENT_HEADER_BYTES, tail.end);
    let mut records = 0;
    while let Step::Record(found) = scanner.step()? {
        records += 1;
        if records > limit {
            return Ok(());
        }
        record(&found, show);
    }
    println!("ends at {}; synced for certain up to {}", tail.end, tail.synced_offset);
    if tail.torn_to > tail.end {
        println!("{} bytes after the end were never acknowledged", tail.torn_to - tail.end);
    }
    Ok(())
}

fn record(found: &Found<'_>, show: Show) {
    let header = &found.header;
    println!(
        "{}: kind {} sequence {} payload {} durable to {}",
        found.offset, header.kind, header.sequence, header.payload_bytes, header.durable_to
    );
    if header.kind != kind::BATCH {
        return;
    }
    // A store's WAL holds batches, but other users of the journal have their own record formats.
    let Ok((numbers, operations)) = batch::decode(found.payload) else { return };
    let mut of = None;
    let damaged = |e: Unreadable| Error::InvalidArgument(e.error.to_string());
    let shown = operations.for_each_chunk(&numbers, damaged, |partition, sequence, ops| {
        if of.replace(partition) != Some(partition) {
            println!("  {partition} sequence {sequence}");
        }
        for op in ops {
            let (kind, value) = match op {
                Op::Put { value, .. } => ("Value", *value),
                Op::Delete { .. } => ("Delete", &[][..]),
            };
            println!("    {}", Entry { kind: kind.to_owned(), key: op.key() }.text(value, show));
        }
        Ok(())
    });
    if shown.is_err() {
        println!("  the rest is not a batch");
    }
}
