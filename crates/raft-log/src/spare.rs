//! Reserves disk space for the next start: opening a log after a crash writes to it, even if other programs have filled
//! the disk since.
//!
//! The file is in a directory that the journal empties before it writes anything.

use std::{io, path::Path};

use lsm_store::{journal::TMP_DIR, vfs::Vfs};

const NAME: &str = "spare";
/// The reserved size. Recovery copies the data past the last durability mark, which is rarely more than this.
const BYTES: u64 = 4 << 20;

/// Reserves the space on a best-effort basis. Without it, the next start merely needs some free disk space.
pub(super) fn keep(vfs: &dyn Vfs, dir: &Path) {
    let path = dir.join(TMP_DIR).join(NAME);
    let kept = vfs.create_new(&path).and_then(|file| file.allocate(BYTES));
    if kept.is_err() && vfs.exists(&path).unwrap_or(false) {
        let _removed: io::Result<()> = vfs.unlink(&path);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use lsm_store::vfs::{CrashPolicy, MemVfs};
    use raft_core::{Ballot, LogIndex, PersistSeq, Term, WriteOp};

    use super::*;
    use crate::{
        jobs::LogJob,
        tests::{DIR, entry, reopen, try_open},
    };

    #[test]
    fn spare_file_allows_recovery_on_full_disk() {
        for has_spare in [false, true] {
            let vfs = MemVfs::new(1);
            let mut log = reopen(&vfs);
            if has_spare {
                keep(&vfs, Path::new(DIR));
            }
            let write = WriteOp {
                seq: PersistSeq(1),
                ballot: Some(Ballot { term: Term(1), voted_for: None }),
                truncate_from: None,
                append: Arc::from([entry(1, 1, 100)]),
                commit_hint: LogIndex(0),
            };
            log.writer.handle(vec![LogJob::Write(write)]);
            drop(log);
            vfs.crash(CrashPolicy::KEEP_ALL, 1);
            let free = || vfs.free_space(Path::new("/")).unwrap();
            vfs.set_capacity(Some(1 << 30));
            vfs.set_capacity(Some((1 << 30) - free()));
            assert_eq!(free(), 0, "full");
            match try_open(&vfs, None) {
                Ok(log) => {
                    assert!(has_spare, "it has to write something");
                    assert_eq!(log.unwrap().state.last.index, LogIndex(1), "nothing is lost");
                }
                Err(error) => assert!(!has_spare && error.is_full_disk(), "{error}"),
            }
        }
    }
}
