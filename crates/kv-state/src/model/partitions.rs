//! The partitions of the engine, and writes to the `meta` partition.

use lsm_store::{Error, Keep, Op, PartitionId, PartitionOptions, Run, Separation, SequenceNumber};

use crate::model::row::HEADER_BYTES_MAX;

/// The partition for keys and values. Its sequence number is the store's revision, and it keeps history.
pub const DATA: PartitionId = PartitionId(0);

/// The partition for sessions, leases, users and roles. It keeps only the newest versions.
pub(crate) const META: PartitionId = PartitionId(1);

/// From feature level 4 on, the engine keeps rows of 1 KiB or more in blob files, and their headers with the keys.
pub(crate) const SEPARATION: Separation = Separation::new(1024, HEADER_BYTES_MAX);

/// Returns the options of the engine's partitions, ordered by id.
pub fn partitions() -> Vec<PartitionOptions> {
    vec![
        PartitionOptions { name: "data".to_owned(), keep: Keep::All },
        PartitionOptions { name: "meta".to_owned(), keep: Keep::NewestOnly },
    ]
}

/// Writes to the `meta` partition at its next sequence number.
pub(crate) fn write_meta(run: &mut Run, ops: &[Op<'_>]) -> Result<(), Error> {
    if ops.is_empty() {
        return Ok(());
    }
    let next = SequenceNumber(run.last_sequence(META).0 + 1);
    run.apply(META, next, ops)
}

/// A key in the `meta` partition, with its new row or `None` to delete it.
pub(crate) type MetaRow = (Vec<u8>, Option<Vec<u8>>);

/// Like [`write_meta`], for owned rows.
pub(crate) fn write_rows(run: &mut Run, rows: &[MetaRow]) -> Result<(), Error> {
    let ops: Vec<Op<'_>> = rows
        .iter()
        .map(|(key, row)| match row {
            Some(row) => Op::Put { key, value: row },
            None => Op::Delete { key },
        })
        .collect();
    write_meta(run, &ops)
}
