//! The checks after any crash or failure, shared by `crash.rs` and `faults.rs`.

use std::path::PathBuf;

use lsm_store::vfs::MemVfs;
use lsm_store::{Durability, Error, Mode, Store};

use crate::common::{Acked, BATCHES, check, compare, open, run, write};

impl Acked {
    /// Returns the union of both acknowledgements.
    pub(crate) fn and(self, other: Self) -> Self {
        Self { batches: self.batches.max(other.batches), floor: self.floor.max(other.floor) }
    }
}

/// The amount of work to do after recovery.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FollowUp {
    /// One batch and a flush.
    OneBatch,
    /// The rest of the workload, followed by a reopen.
    ToTheEnd,
}

/// Opens the store and checks that it is in a valid state that includes all acknowledged writes. Then continues the
/// workload and checks again.
pub(crate) fn survive(vfs: &MemVfs, mode: Mode, acked: Acked, follow_up: FollowUp, context: &str) {
    let finish = || -> Result<(), Error> {
        let mut store = open(vfs, mode)?;
        let number = check(&store, mode, acked, context)?;
        no_orphans(vfs, &store, context);
        if follow_up == FollowUp::ToTheEnd {
            drop(store);
            run(vfs, mode, BATCHES, &mut |_| {})?;
            store = open(vfs, mode)?;
            check(&store, mode, Acked { batches: BATCHES, ..acked }, context)?;
            no_orphans(vfs, &store, context);
        } else if number < BATCHES {
            write(&store, mode, number + 1, Durability::Sync)?;
            store.flush()?;
            compare(&store, number + 1, context)?;
        }
        store.verify()?;
        Ok(())
    };
    if let Err(failure) = finish() {
        unreachable!("{context}: {failure}");
    }
}

/// Checks that every table file is in use. Extra files are allowed only while a compaction is running.
pub(crate) fn no_orphans(vfs: &MemVfs, store: &Store, context: &str) {
    let metrics = store.metrics();
    let tables: usize = metrics.partitions.iter().flat_map(|p| &p.levels).map(|l| l.tables).sum();
    let tables = tables + metrics.blobs.files;
    let is_table = |path: &PathBuf| path.extension().is_some_and(|e| e == "sst");
    let files = vfs.files().into_iter().filter(is_table).count();
    let started = metrics.compactions_running > 0 && files > tables;
    assert!(
        files == tables || started,
        "{context}: {files} table files for {tables} tables in use"
    );
}
