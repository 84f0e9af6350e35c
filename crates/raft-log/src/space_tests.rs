//! Tests for disks that reject writes to preallocated space, as copy-on-write file systems can.

use std::{assert_matches, sync::Arc};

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

#[test]
fn disk_may_fill_at_any_step_of_a_new_segment() {
    const UNITS: u64 = 90;
    for step in 0.. {
        let vfs = MemVfs::new(1);
        let OpenedLog { mut writer, .. } = reopen(&vfs);
        let full_from = vfs.calls() + step;
        vfs.add_fault(Fault {
            ops: OpSet::WRITES,
            when: FaultWhen::From(full_from),
            kind: FaultKind::NoSpace,
            path_contains: ".wal".to_owned(),
        });
        // Several units at once, so that some are still buffered when their segment ends.
        for first in (1..=UNITS).step_by(9) {
            let done = writer.handle((first..first + 9).map(unit).collect());
            assert_matches!(done, LogDone::Persisted { .. }, "step {step}: {done:?}");
        }
        let was_full = vfs.calls() > full_from;
        vfs.clear_faults();
        let all = LogDone::Persisted { upto: PersistSeq(UNITS) };
        assert_eq!(writer.handle(Vec::new()), all, "step {step}");
        drop(writer);
        vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
        assert_eq!(reopen(&vfs).state.last.index, LogIndex(UNITS), "step {step}");
        if !was_full {
            let segments =
                vfs.files().into_iter().filter(|it| it.extension() == Some("wal".as_ref()));
            return assert!(segments.count() > 3, "the units fill several segments");
        }
    }
}
