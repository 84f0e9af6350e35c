//! Tests for logs that mix format versions or were partly written by a newer release.

use std::{assert_matches, path::Path, sync::Arc};

use lsm_store::{
    Error,
    formats::Formats,
    journal::{Journal, JournalOptions},
    vfs::{MemVfs, Vfs},
};
use parking_lot::Mutex;
use raft_core::{LogIndex, LogPos};

use super::{
    KIND_WRITES, record,
    salvage::SalvagedLog,
    tests::{DIR, STORE, fetch, reopen, try_open, write_committed},
};
use crate::recovery::OpenedLog;

#[test]
fn salvage_rejects_newer_records() {
    let vfs = MemVfs::new(1);
    let OpenedLog { mut writer, .. } = reopen(&vfs);
    write_committed(&mut writer, 1..=30, &mut 0);
    drop(writer);
    vfs.kill();
    let salvage = |vfs: &MemVfs| {
        SalvagedLog::read(vfs, Path::new(DIR), STORE, LogPos::default()).map(|log| log.last)
    };
    assert!(salvage(&vfs).is_ok(), "no record is from a newer release");
    let state = reopen(&vfs.fork()).state;
    let mut unit = Vec::new();
    record::encode_write_into(None, None, LogIndex(0), &[], &mut unit);
    unit[0] = record::RECORD_FORMAT + 1;
    for (kind, unit) in [(KIND_WRITES, unit), (KIND_WRITES + 1, Vec::new())] {
        let vfs = vfs.fork();
        let as_dyn: Arc<dyn Vfs> = Arc::new(vfs.clone());
        let options = JournalOptions::new(STORE, 9);
        let (mut journal, recovery) = Journal::open(as_dyn, Path::new(DIR), options).unwrap();
        assert!(recovery.count() > 30, "all are there");
        let mut put_head = |out: &mut Vec<u8>| record::encode_head_into(&state, out);
        journal.append(kind, 31, &[&unit], &mut put_head).unwrap();
        journal.sync().unwrap();
        drop(journal);
        vfs.kill();
        let newest = try_open(&vfs, None).unwrap_err();
        assert!(newest.is_newer(), "not damaged: {newest}");
        vfs.flip(Path::new("/node/log/0000000000000001.wal"), 2000, 1).unwrap();
        let error = try_open(&vfs, None).unwrap_err();
        assert_matches!(error, Error::Corruption { .. }, "damage comes first: {error}");
        let error = salvage(&vfs).unwrap_err();
        assert!(error.is_newer(), "{error}");
    }
}

impl crate::writer::FormatSource for Mutex<Formats> {
    fn formats(&self) -> Formats {
        *self.lock()
    }
}

#[test]
fn log_switches_format_after_level_raise() {
    let vfs = MemVfs::new(1);
    let OpenedLog { mut writer, .. } = reopen(&vfs);
    let mut seq = 0;
    write_committed(&mut writer, 1..=3, &mut seq);
    let formats = Arc::new(Mutex::new(Formats::OLDEST));
    writer.follow(formats.clone());
    write_committed(&mut writer, 4..=4, &mut seq);
    *formats.lock() = Formats::PRETENDED;
    write_committed(&mut writer, 5..=6, &mut seq);
    drop(writer);
    vfs.kill();
    let version = |path: &Path| vfs.content(path).unwrap()[8..12].to_vec();
    let mut segments = vfs.list(Path::new(DIR)).unwrap();
    segments.retain(|path| path.extension().is_some());
    let versions: Vec<_> = segments.iter().map(|path| version(path)).collect();
    let expected = [Formats::OLDEST, Formats::PRETENDED];
    assert_eq!(versions, expected.map(|formats| formats.number().to_le_bytes().to_vec()));
    let OpenedLog { reader, .. } = reopen(&vfs);
    assert_eq!(fetch(&reader, 1, 6, usize::MAX).unwrap().len(), 6, "old and new");
}
