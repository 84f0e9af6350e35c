//! Tests for disks that reject writes to preallocated space, as copy-on-write file systems can.

use std::sync::Arc;

use lsm_store::vfs::{CrashPolicy, Fault, FaultKind, FaultWhen, MemVfs, OpSet};
use raft_core::{Ballot, LogIndex, PersistSeq, Term, WriteOp};

use super::tests::{entry, reopen};
use crate::{
    jobs::{LogDone, LogJob},
    recovery::OpenedLog,
};

/// Returns a unit with one entry in a new term.
fn unit(seq: u64) -> LogJob {
    LogJob::Write(WriteOp {
        seq: PersistSeq(seq),
        ballot: Some(Ballot { term: Term(seq), voted_for: None }),
        truncate_from: None,
        append: Arc::from([entry(seq, seq, 100)]),
        commit_hint: LogIndex(0),
    })
}

#[test]
fn writes_resume_after_full_disk() {
    for file in ["", ".wal", "BALLOT"] {
        let vfs = MemVfs::new(1);
        let OpenedLog { mut writer, .. } = reopen(&vfs);
        assert_eq!(writer.handle(vec![unit(1)]), LogDone::Persisted { upto: PersistSeq(1) });
        let full = Fault {
            ops: OpSet::WRITES,
            when: FaultWhen::Always,
            kind: FaultKind::NoSpace,
            path_contains: file.to_owned(),
        };
        vfs.add_fault(full);
        for jobs in [vec![unit(2), unit(3)], vec![unit(4)], Vec::new()] {
            assert_eq!(writer.handle(jobs), LogDone::Persisted { upto: PersistSeq(1) }, "{file}");
            assert!(writer.lacks_room(), "{file}: jobs are waiting for space");
            writer.note_durable().unwrap();
        }
        vfs.clear_faults();
        assert_eq!(writer.handle(Vec::new()), LogDone::Persisted { upto: PersistSeq(4) }, "{file}");
        assert!(!writer.lacks_room(), "{file}");
        drop(writer);
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
        let state = reopen(&vfs).state;
        assert_eq!((state.last.index, state.ballot.term), (LogIndex(4), Term(4)), "{file}");
    }
}
