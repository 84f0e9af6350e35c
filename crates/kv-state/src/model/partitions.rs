//! The partitions of the engine, and writes to the `meta` partition.

use lsm_store::{Error, Keep, Op, PartitionId, PartitionOptions, Run, SequenceNumber};

/// Keys and values; the sequence number is the store's revision, and history is kept.
pub const DATA: PartitionId = PartitionId(0);

/// Sessions and leases; only the newest version is kept.
pub(crate) const META: PartitionId = PartitionId(1);

/// The partitions of the engine, in the order of their ids.
pub fn partitions() -> Vec<PartitionOptions> {
    vec![
        PartitionOptions { name: "data".to_owned(), keep: Keep::All },
        PartitionOptions { name: "meta".to_owned(), keep: Keep::NewestOnly },
    ]
}

/// Writes to the partition `meta`, under its next number.
pub(crate) fn write_meta(run: &mut Run, ops: &[Op<'_>]) -> Result<(), Error> {
    if ops.is_empty() {
        return Ok(());
    }
    let next = SequenceNumber(run.last_sequence(META).0 + 1);
    run.apply(META, next, ops)
}

/// A row of the partition `meta`; `None`: it goes.
pub(crate) type MetaRow = (Vec<u8>, Option<Vec<u8>>);

/// The same of rows that were collected.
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
