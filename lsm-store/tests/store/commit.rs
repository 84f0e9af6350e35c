//! A helper that commits operations atomically in either mode.

use lsm_store::{Durability, Mode, Op, PartitionId, Position, SequenceNumber, Store, WriteBatch};

/// Commits operations at `position`. In `External` mode, the index is also their sequence number. In `Wal` mode the
/// store assigns the numbers, which are the same if every batch writes to every partition.
pub(crate) fn commit(store: &Store, mode: Mode, position: Position, ops: &[(PartitionId, Op<'_>)]) {
    match mode {
        Mode::External => {
            let number = SequenceNumber(position.index);
            let mut run = store.begin_run(position).expect("begins");
            for (partition, op) in ops {
                run.apply(*partition, number, &[*op]).expect("applies");
            }
            run.publish().expect("publishes");
        }
        Mode::Wal => {
            let mut batch = WriteBatch::new();
            for (partition, op) in ops {
                let added = match op {
                    Op::Put { key, value } => batch.put(*partition, key, value),
                    Op::Delete { key } => batch.delete(*partition, key),
                };
                added.expect("fits");
            }
            store.write(batch, Durability::Sync).expect("written");
        }
    }
}
