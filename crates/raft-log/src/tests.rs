//! Tests of the log on a simulated disk: durable units survive, and inconsistent records are rejected.

use std::{
    assert_matches,
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use lsm_store::{
    Error,
    journal::{Journal, JournalOptions},
    rng::SplitMix64,
    small_file,
    vfs::{CrashPolicy, Fault, FaultKind, FaultWhen, MemVfs, OpSet, Vfs},
};
use raft_core::{
    Ballot, Body, Entry, FetchFor, FetchId, LogIndex, LogPos, Membership, NodeId, NodeInfo,
    PersistSeq, Quarantine, SnapshotMeta, Term, WriteOp,
};

use super::{KIND_WRITES, LogReader, LogWriter, record};
use crate::{
    jobs::{FetchError, FetchJob, LogDone, LogJob},
    log_state::LogState,
    recovery::{LogOptions, OpenedLog, open},
};

pub(super) const STORE: u128 = 77;
pub(super) const DIR: &str = "/node/log";

pub(super) fn membership() -> Membership {
    let nodes = (1..=3).filter_map(NodeId::new).map(|id| (id, NodeInfo::default()));
    Membership::of_voters(nodes.collect::<BTreeMap<_, _>>()).unwrap()
}

pub(super) fn try_open(
    vfs: &MemVfs,
    first: Option<Membership>,
) -> Result<Option<OpenedLog>, Error> {
    let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
    vfs.create_dir_all(Path::new("/node")).unwrap();
    let lock = vfs.lock(Path::new("/node/LOCK"), b"").unwrap();
    let options = LogOptions {
        store_id: STORE,
        segment_bytes: 4096,
        epoch_seed: 5,
        bootstrap: first.map(LogState::bootstrap),
        helper: false,
    };
    open(vfs, Path::new(DIR), options, lock.into())
}

pub(super) fn reopen(vfs: &MemVfs) -> OpenedLog {
    try_open(vfs, Some(membership())).unwrap().unwrap()
}

pub(super) fn entry(term: u64, index: u64, len: usize) -> Entry {
    let pos = LogPos { term: Term(term), index: LogIndex(index) };
    let mut body = vec![u8::try_from(index % 251).unwrap(); len.max(8)];
    body[..8].copy_from_slice(&(index * 10).to_le_bytes());
    Entry { pos, body: Body::Command(Bytes::from(body)) }
}

/// A reference model of the log, which also generates jobs.
#[derive(Clone, PartialEq, Debug)]
struct Model {
    ballot: Ballot,
    /// The position of the last installed snapshot.
    base: LogPos,
    /// The entries after `base`.
    entries: Vec<Entry>,
    hint: u64,
    /// Entries up to this index may have been compacted.
    compacted: u64,
    quarantine: Option<Quarantine>,
}

impl Model {
    fn new() -> Self {
        Self {
            ballot: Ballot::default(),
            base: LogPos::default(),
            entries: Vec::new(),
            hint: 0,
            compacted: 0,
            quarantine: None,
        }
    }

    fn last(&self) -> LogPos {
        self.entries.last().map_or(self.base, |entry| entry.pos)
    }

    /// Returns the offset of a log index in `entries`.
    fn offset_of(&self, index: u64) -> usize {
        usize::try_from(index - self.base.index.0 - 1).unwrap()
    }

    /// Generates a random valid job and applies it to the model.
    fn job(&mut self, next: PersistSeq, rng: &mut SplitMix64) -> LogJob {
        match rng.below(24) {
            0..3 if self.hint > self.base.index.0 => {
                let upto = self.base.index.0 + 1 + rng.below(self.hint - self.base.index.0);
                self.compacted = self.compacted.max(upto);
                LogJob::Compact { upto: self.entries[self.offset_of(upto)].pos }
            }
            3 if self.ballot.term > Term(0) => {
                let index = LogIndex(self.hint + 1 + rng.below(40));
                let term = Term(1 + rng.below(self.ballot.term.0));
                let mut ballot = None;
                if rng.chance(1, 2) {
                    self.ballot.term.0 += 1;
                    ballot = Some(self.ballot);
                }
                self.base = LogPos { term, index };
                self.entries.clear();
                self.hint = index.0;
                let membership_at = LogIndex(rng.below(index.0 + 1));
                let membership = Arc::new(membership());
                let meta = SnapshotMeta { pos: self.base, membership, membership_at };
                LogJob::Install { seq: next, ballot, meta }
            }
            4 => {
                let until = Quarantine::Until(LogIndex(rng.below(99)));
                self.quarantine = rng.chance(1, 2).then_some(until);
                LogJob::Quarantine { seq: next, quarantine: self.quarantine }
            }
            _ => LogJob::Write(self.unit(next, rng)),
        }
    }

    fn unit(&mut self, seq: PersistSeq, rng: &mut SplitMix64) -> WriteOp {
        let mut ballot = None;
        let mut truncate_from = None;
        let last = self.last().index.0;
        if rng.chance(1, 4) {
            self.ballot.term.0 = self.last().term.0.max(self.ballot.term.0) + 1;
            self.ballot.voted_for = NodeId::new(rng.next_u64() % 4);
            ballot = Some(self.ballot);
            if rng.chance(1, 2) && last > self.hint {
                let from = self.hint + 1 + rng.below(last - self.hint);
                truncate_from = Some(LogIndex(from));
                self.entries.truncate(self.offset_of(from));
            }
        }
        let mut append = Vec::new();
        if self.ballot.term > Term(0) {
            for _ in 0..rng.next_u64() % 5 {
                let len = usize::try_from(rng.next_u64() % 900).unwrap();
                let (term, index) = (self.ballot.term.0, self.last().index.0 + 1);
                let entry = match rng.next_u64() % 8 {
                    0 => Entry { body: Body::Noop, ..entry(term, index, 8) },
                    _ => entry(term, index, len),
                };
                append.push(entry.clone());
                self.entries.push(entry);
            }
        }
        if rng.chance(1, 3) {
            self.hint += rng.below(self.last().index.0 - self.hint + 1);
        }
        let commit_hint = LogIndex(self.hint);
        WriteOp { seq, ballot, truncate_from, append: append.into(), commit_hint }
    }

    /// Returns the fields that distinguish one step from another.
    fn ends(&self) -> (Ballot, u64, LogPos, LogPos, Option<Quarantine>) {
        (self.ballot, self.hint, self.base, self.last(), self.quarantine)
    }

    fn check(&self, state: &LogState, reader: &LogReader, rng: &mut SplitMix64, context: &str) {
        assert_eq!(state.ballot, self.ballot, "ballot, {context}");
        assert_eq!(state.commit_hint.0, self.hint, "hint, {context}");
        assert_eq!(state.last, self.last(), "last position, {context}");
        assert_eq!(state.quarantine, self.quarantine, "quarantine, {context}");
        let base = state.base.index.0;
        let expected = match base == self.base.index.0 {
            true => self.base,
            false => self.entries[self.offset_of(base)].pos,
        };
        assert_eq!(state.base, expected, "base, {context}");
        assert!(base <= self.compacted.max(self.base.index.0), "{base} is too far, {context}");
        let mut runs: Vec<LogPos> = Vec::new();
        for entry in self.entries.iter().filter(|entry| entry.pos.index.0 > base) {
            if runs.last().is_none_or(|run| run.term < entry.pos.term) {
                runs.push(entry.pos);
            }
        }
        assert_eq!(state.terms, runs, "term runs, {context}");
        for _ in 0..4 {
            let lo = rng.below(self.last().index.0 + 2);
            let hi = lo + rng.next_u64() % 12;
            let max_bytes = usize::try_from(rng.next_u64() % 3000).unwrap();
            self.check_fetch(reader, lo, hi, max_bytes, context);
        }
        self.check_all(reader, context);
        let fetched = fetch(reader, base + 1, u64::MAX, usize::MAX);
        assert!(fetched.is_ok() || self.last() == state.base, "nothing after the base, {context}");
    }

    fn check_all(&self, reader: &LogReader, context: &str) {
        let first = self.compacted.max(self.base.index.0) + 1;
        self.check_fetch(reader, first, u64::MAX, usize::MAX, context);
    }

    fn check_fetch(&self, reader: &LogReader, lo: u64, hi: u64, max_bytes: usize, context: &str) {
        let context = format!("entries {lo}..={hi} of {}, {context}", self.last().index);
        match fetch(reader, lo, hi, max_bytes) {
            Err(FetchError::Unavailable) => {
                let gone = self.compacted.max(self.base.index.0);
                assert!(lo <= gone || lo > self.last().index.0, "unavailable: {context}");
            }
            Err(error) => panic!("{error}: {context}"),
            Ok(found) => {
                assert!(lo > self.base.index.0, "from before the snapshot: {context}");
                let from = self.offset_of(lo);
                let expected = &self.entries[from..];
                assert!(!found.is_empty() && found.len() <= expected.len(), "count: {context}");
                assert_eq!(found[..], expected[..found.len()], "content: {context}");
                let bytes: usize = found.iter().map(body_len).sum();
                assert!(found.len() == 1 || bytes <= max_bytes, "{bytes} bytes: {context}");
                let more = self.entries.get(from + found.len());
                let ended = more
                    .is_none_or(|next| next.pos.index.0 > hi || bytes + body_len(next) > max_bytes);
                assert!(ended, "stopped early after {}: {context}", found.len());
            }
        }
    }
}

pub(super) fn fetch(
    reader: &LogReader,
    lo: u64,
    hi: u64,
    max_bytes: usize,
) -> Result<Arc<[Entry]>, FetchError> {
    let (id, purpose) = (FetchId(1), FetchFor::Apply);
    reader.handle(FetchJob { id, purpose, lo: LogIndex(lo), hi: LogIndex(hi), max_bytes }).result
}

fn body_len(entry: &Entry) -> usize {
    match &entry.body {
        Body::Command(body) => body.len(),
        Body::Noop | Body::Config(_) => 0,
    }
}

/// Submits a few random jobs in one batch.
fn write_some(
    writer: &mut LogWriter,
    model: &mut Model,
    seq: &mut u64,
    rng: &mut SplitMix64,
) -> (LogDone, Vec<Model>) {
    let mut steps = vec![model.clone()];
    let jobs = (0..1 + rng.next_u64() % 3).map(|_| {
        let job = model.job(PersistSeq(*seq + 1), rng);
        *seq += u64::from(job.seq().is_some());
        steps.push(model.clone());
        job
    });
    let jobs = jobs.collect();
    (writer.handle(jobs), steps)
}

#[test]
fn durable_units_survive_crashes() {
    for seed in 0..40 {
        let mut rng = SplitMix64::new(seed);
        let vfs = MemVfs::new(seed);
        let mut model = Model::new();
        for boot in 0..5 {
            let context = format!("seed {seed}, boot {boot}");
            let OpenedLog { mut writer, reader, state, .. } = reopen(&vfs);
            model.check(&state, &reader, &mut rng, &context);
            let mut seq = 0;
            for _ in 0..rng.next_u64() % 12 {
                let (done, _) = write_some(&mut writer, &mut model, &mut seq, &mut rng);
                assert_eq!(done, LogDone::Persisted { upto: PersistSeq(seq) }, "{context}");
                model.check_all(&reader, &context);
            }
            let policy = CrashPolicy::ALL[usize::try_from(rng.next_u64() % 8).unwrap()];
            vfs.crash(policy, rng.next_u64());
        }
    }
}

#[test]
fn crash_during_write_leaves_a_prefix() {
    for seed in 0..60 {
        let mut rng = SplitMix64::new(seed);
        let vfs = MemVfs::new(seed);
        let mut model = Model::new();
        let mut seq = 0;
        let OpenedLog { mut writer, .. } = reopen(&vfs);
        for _ in 0..rng.next_u64() % 6 {
            drop(write_some(&mut writer, &mut model, &mut seq, &mut rng));
        }
        vfs.crash_at(vfs.mutating_calls() + rng.next_u64() % 3);
        let (done, steps) = write_some(&mut writer, &mut model, &mut seq, &mut rng);
        let policy = CrashPolicy::ALL[usize::try_from(rng.next_u64() % 8).unwrap()];
        vfs.crash(policy, rng.next_u64());
        let OpenedLog { mut state, reader, .. } = reopen(&vfs);
        let possible = match done {
            LogDone::Persisted { .. } => &steps[steps.len() - 1..],
            LogDone::Failed { .. } => &steps[..],
        };
        // A unit's ballot becomes durable first, and may survive alone.
        let found = possible.iter().enumerate().rfind(|(at, step)| {
            let (_ballot, hint, _base, last, quarantine) = step.ends();
            (hint, last, quarantine) == (state.commit_hint.0, state.last, state.quarantine)
                && possible[*at..].iter().any(|next| next.ballot == state.ballot)
        });
        let (_at, found) =
            found.unwrap_or_else(|| panic!("seed {seed}: {state:?} is no prefix: {done:?}"));
        state.ballot = found.ballot;
        found.check(&state, &reader, &mut rng, &format!("seed {seed}, {policy:?}"));
    }
}

#[test]
fn failed_sync_is_fatal() {
    let vfs = MemVfs::new(1);
    let OpenedLog { mut writer, .. } = reopen(&vfs);
    let mut model = Model::new();
    let mut rng = SplitMix64::new(3);
    let mut seq = 0;
    for _ in 0..5 {
        drop(write_some(&mut writer, &mut model, &mut seq, &mut rng));
    }
    let before = model.clone();
    let fault = Fault {
        ops: OpSet::SYNCS,
        when: FaultWhen::Always,
        kind: FaultKind::Io,
        path_contains: ".wal".to_owned(),
    };
    vfs.add_fault(fault);
    let (done, _) = write_some(&mut writer, &mut model, &mut seq, &mut rng);
    let LogDone::Failed { reason } = done else { panic!("the failed sync was not reported") };
    assert!(reason.contains("cannot sync /node/log"), "names the operation and the file: {reason}");
    vfs.clear_faults();
    let LogDone::Failed { .. } = writer.handle(Vec::new()) else {
        panic!("the log continued after a failed sync")
    };
    // Units that were already in flight must also fail, with an error rather than a panic.
    let (done, _) = write_some(&mut writer, &mut model, &mut seq, &mut rng);
    assert_matches!(done, LogDone::Failed { .. }, "written after a failed sync: {done:?}");
    drop(writer);
    vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
    let OpenedLog { mut state, reader, .. } = reopen(&vfs);
    // The ballot of the failed unit was durable before the rest of it.
    assert!(state.ballot.term >= before.ballot.term, "the ballot regressed");
    state.ballot = before.ballot;
    before.check(&state, &reader, &mut rng, "after the restart");
}

#[test]
fn damage_is_reported_and_torn_tail_truncated() {
    let vfs = MemVfs::new(1);
    let OpenedLog { mut writer, .. } = reopen(&vfs);
    for seq in 1..=3 {
        let ballot = (seq == 1).then_some(Ballot { term: Term(1), voted_for: None });
        let append = Arc::from([entry(1, seq, 100)]);
        let hint = LogIndex(seq);
        let unit = WriteOp {
            seq: PersistSeq(seq),
            ballot,
            truncate_from: None,
            append,
            commit_hint: hint,
        };
        let done = writer.handle(vec![LogJob::Write(unit)]);
        assert_eq!(done, LogDone::Persisted { upto: PersistSeq(seq) }, "unit {seq}");
    }
    drop(writer);
    let segment = Path::new("/node/log/0000000000000001.wal");
    let size = vfs.content(segment).unwrap();
    let first_entry = size.windows(8).position(|w| w == 10_u64.to_le_bytes()).unwrap() as u64;
    let last_entry = size.windows(8).rposition(|w| w == 30_u64.to_le_bytes()).unwrap() as u64;

    let damaged = vfs.fork();
    damaged.flip(segment, first_entry, 1).unwrap();
    let error = try_open(&damaged, Some(membership())).unwrap_err();
    let Error::Corruption { file, offset, .. } = error else { panic!("{error}") };
    assert_eq!(file, segment, "names the file");
    assert!(offset < first_entry && first_entry - offset < 200, "names the offset: {offset}");

    // The last record was synced, but no later record proves it, so it is indistinguishable from a torn one.
    let torn = vfs.fork();
    torn.flip(segment, last_entry, 1).unwrap();
    let opened = reopen(&torn);
    assert_eq!(opened.state.last.index, LogIndex(2), "cut");
    let report = opened.torn_tail.unwrap();
    assert!(report.contains("0000000000000001.wal cut at byte"), "reported: {report}");
}

#[test]
fn durability_mark_exposes_damaged_tail() {
    let vfs = MemVfs::new(1);
    let OpenedLog { mut writer, .. } = reopen(&vfs);
    let unit = WriteOp {
        seq: PersistSeq(1),
        ballot: Some(Ballot { term: Term(1), voted_for: None }),
        truncate_from: None,
        append: Arc::from([entry(1, 1, 100)]),
        commit_hint: LogIndex(0),
    };
    let done = writer.handle(vec![LogJob::Write(unit)]);
    assert_eq!(done, LogDone::Persisted { upto: PersistSeq(1) }, "written");
    writer.note_durable().unwrap();
    drop(writer);
    vfs.kill();
    let segment = Path::new("/node/log/0000000000000001.wal");
    let bytes = vfs.content(segment).unwrap();
    let at = bytes.windows(8).rposition(|w| w == 10_u64.to_le_bytes()).unwrap() as u64;
    vfs.flip(segment, at, 1).unwrap();
    assert_matches!(
        try_open(&vfs, Some(membership())),
        Err(Error::Corruption { .. }),
        "damage below the durability mark was mistaken for a torn tail"
    );
}

#[test]
fn inconsistent_and_newer_records_are_rejected() {
    let write = |payload: Vec<u8>, head: Option<Vec<u8>>| {
        let vfs = MemVfs::new(1);
        drop(reopen(&vfs));
        vfs.kill();
        let as_dyn: Arc<dyn Vfs> = Arc::new(vfs.clone());
        let options = JournalOptions::new(STORE, 9);
        let (mut journal, recovery) = Journal::open(as_dyn, Path::new(DIR), options).unwrap();
        assert!(recovery.count() > 0, "the head is there");
        let mut good = Vec::new();
        record::encode_head_into(&LogState::bootstrap(membership()), &mut good);
        let head = head.unwrap_or(good);
        journal
            .append(KIND_WRITES, 0, &[&payload], &mut |out| out.extend_from_slice(&head))
            .unwrap();
        journal.sync().unwrap();
        drop(journal);
        vfs.kill();
        try_open(&vfs, Some(membership()))
    };
    let ballot = Some(Ballot { term: Term(1), voted_for: None });
    let mut gap = Vec::new();
    record::encode_write_into(ballot, None, LogIndex(0), &[entry(1, 5, 8)], &mut gap);
    let mut good = Vec::new();
    record::encode_write_into(ballot, None, LogIndex(0), &[entry(1, 1, 8)], &mut good);
    let mut newer = good.clone();
    newer[0] = record::RECORD_FORMAT + 1;
    let mut other_head = Vec::new();
    let mut state = LogState::bootstrap(membership());
    state.ballot.term = Term(9);
    record::encode_head_into(&state, &mut other_head);

    assert!(write(good.clone(), None).is_ok(), "the valid record is accepted");
    let error = write(gap, None).unwrap_err();
    assert!(error.to_string().contains("entry 5 of term 1 follows 0"), "{error}");
    let error = write(good, Some(other_head)).unwrap_err();
    assert!(error.to_string().contains("the head says"), "{error}");
    let error = write(newer, None).unwrap_err();
    assert_matches!(
        error,
        Error::UnknownVersion { found: 3, supported: 2, .. },
        "the next version is refused by name: {error}"
    );
}

/// Returns the contents of all files except the lock.
fn files(vfs: &MemVfs) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = vfs.files().into_iter().filter(|path| !path.ends_with("LOCK"));
    files.map(|path| (path.clone(), vfs.content(&path).unwrap())).collect()
}

#[test]
fn newer_ballot_leaves_log_untouched() {
    let vfs = MemVfs::new(1);
    let OpenedLog { mut writer, .. } = reopen(&vfs);
    write_committed(&mut writer, 1..=5, &mut 0);
    drop(writer);
    vfs.kill();
    let settled = vfs.fork();
    drop(reopen(&settled));
    assert!(files(&settled) != files(&vfs), "opening normally modifies the files");
    let ballot = Path::new("/node/BALLOT");
    let newer = small_file::encode("kv-server ballot", 2, &[]);
    vfs.replace(ballot, newer.as_bytes()).unwrap();
    let before = files(&vfs);
    let error = try_open(&vfs, None).unwrap_err();
    let is_named = matches!(&error, Error::UnknownVersion { file, found: 2, .. } if file == ballot);
    assert!(is_named, "{error}");
    assert!(files(&vfs) == before, "something was changed");
}

#[test]
fn missing_log_is_not_recreated() {
    let vfs = MemVfs::new(1);
    assert!(try_open(&vfs, None).unwrap().is_none(), "no log, and none was made");
    vfs.kill();
    assert!(try_open(&vfs, Some(membership())).unwrap().is_some(), "created on request");
    vfs.kill();
    assert!(try_open(&vfs, None).unwrap().is_some(), "found");
}

#[test]
fn large_unit_is_split_across_records() {
    let vfs = MemVfs::new(1);
    let OpenedLog { mut writer, reader, .. } = reopen(&vfs);
    let entries: Vec<Entry> = (1..=5).map(|index| entry(1, index, 3 << 20)).collect();
    let unit = WriteOp {
        seq: PersistSeq(1),
        ballot: Some(Ballot { term: Term(1), voted_for: None }),
        truncate_from: None,
        append: entries.clone().into(),
        commit_hint: LogIndex(4),
    };
    let done = writer.handle(vec![LogJob::Write(unit)]);
    assert_eq!(done, LogDone::Persisted { upto: PersistSeq(1) }, "written");
    let read = reader.fetch(LogIndex(1), LogIndex(5), usize::MAX).unwrap();
    assert_eq!(read, entries, "read back");
    drop(writer);
    vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
    let state = reopen(&vfs).state;
    assert_eq!((state.last.index.0, state.commit_hint.0), (5, 4), "recovered");
}

/// Writes and commits one 400-byte entry per unit, in term 1.
pub(super) fn write_committed(
    writer: &mut LogWriter,
    indexes: std::ops::RangeInclusive<u64>,
    seq: &mut u64,
) {
    for index in indexes {
        *seq += 1;
        let unit = WriteOp {
            seq: PersistSeq(*seq),
            ballot: (index == 1).then_some(Ballot { term: Term(1), voted_for: None }),
            truncate_from: None,
            append: Arc::from([entry(1, index, 400)]),
            commit_hint: LogIndex(index),
        };
        let done = writer.handle(vec![LogJob::Write(unit)]);
        assert_eq!(done, LogDone::Persisted { upto: PersistSeq(*seq) }, "written");
    }
}

fn segments(vfs: &MemVfs) -> usize {
    let files = vfs.list(Path::new(DIR)).unwrap();
    files.iter().filter(|path| path.extension().is_some_and(|ending| ending == "wal")).count()
}

#[test]
fn compaction_removes_whole_segments() {
    let vfs = MemVfs::new(1);
    let OpenedLog { mut writer, reader, .. } = reopen(&vfs);
    let mut seq = 0;
    write_committed(&mut writer, 1..=60, &mut seq);
    let before = segments(&vfs);
    assert!(before >= 6, "{before} segments");
    let compact =
        |upto| vec![LogJob::Compact { upto: LogPos { term: Term(1), index: LogIndex(upto) } }];
    assert_eq!(writer.handle(compact(1)), LogDone::Persisted { upto: PersistSeq(seq) });
    assert_eq!(segments(&vfs), before, "the first segment has more than one entry");
    assert_eq!(writer.handle(compact(50)), LogDone::Persisted { upto: PersistSeq(seq) });
    assert!(segments(&vfs) <= 3, "{} of {before} segments are left", segments(&vfs));
    assert_eq!(fetch(&reader, 1, 60, usize::MAX), Err(FetchError::Unavailable), "gone");
    assert_eq!(fetch(&reader, 51, 60, usize::MAX).unwrap().len(), 10, "needed");

    drop(writer);
    vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
    let OpenedLog { mut writer, reader, state, bytes, .. } = reopen(&vfs);
    let base = state.base.index.0;
    assert!(base > 40 && base <= 50, "the log begins after {base}");
    assert_eq!(state.terms, [LogPos { term: Term(1), index: LogIndex(base + 1) }]);
    assert_eq!(fetch(&reader, base, 60, usize::MAX), Err(FetchError::Unavailable), "gone");
    assert_eq!(fetch(&reader, base + 1, 60, usize::MAX).unwrap()[0].pos.index.0, base + 1);
    let least = (60 - base) * 400;
    assert!(bytes >= least && bytes < least * 2, "{bytes} bytes for {} entries", 60 - base);
    let mut seq = 0;
    write_committed(&mut writer, 61..=90, &mut seq);
    assert_eq!(writer.handle(compact(90)), LogDone::Persisted { upto: PersistSeq(seq) });
    assert!(segments(&vfs) <= 2, "segments from the previous run are removed too");
}

/// Regression test: segments are removed whole, so the first remaining one could start before the first known
/// membership. After a crash, the node then had no membership at its log's base.
#[test]
fn joined_node_keeps_segments_until_membership_is_known() {
    let vfs = MemVfs::new(1);
    let first = || Some(Membership::unknown());
    let OpenedLog { mut writer, .. } = try_open(&vfs, first()).unwrap().unwrap();
    let mut seq = 0;
    write_committed(&mut writer, 1..=40, &mut seq);
    let joined = Entry {
        pos: LogPos { term: Term(1), index: LogIndex(41) },
        body: Body::Config(Arc::new(membership())),
    };
    seq += 1;
    let unit = WriteOp {
        seq: PersistSeq(seq),
        ballot: None,
        truncate_from: None,
        append: Arc::from([joined]),
        commit_hint: LogIndex(41),
    };
    writer.handle(vec![LogJob::Write(unit)]);
    write_committed(&mut writer, 42..=90, &mut seq);
    let before = segments(&vfs);
    let mut bases = Vec::new();
    for upto in 41..=90 {
        let pos = LogPos { term: Term(1), index: LogIndex(upto) };
        writer.handle(vec![LogJob::Compact { upto: pos }]);
        let crashed = vfs.fork();
        crashed.crash(CrashPolicy::LOSE_UNSYNCED, upto);
        let state = try_open(&crashed, first()).unwrap().unwrap().state;
        let known = state.memberships.first().map(|(at, _membership)| at.0);
        let base = state.base.index.0;
        assert!(base == 0 || known <= Some(base), "after {base}, members are known from {known:?}");
        bases.push(base);
    }
    assert!(bases[0] == 0 && bases[49] > 80, "the log begins after {bases:?}");
    assert!(segments(&vfs) < before, "nothing was removed");
}

#[test]
fn plain_writes_use_the_original_format() {
    let vfs = MemVfs::new(1);
    let OpenedLog { mut writer, .. } = reopen(&vfs);
    let mut seq = 0;
    write_committed(&mut writer, 1..=30, &mut seq);
    writer.handle(vec![LogJob::Compact { upto: LogPos { term: Term(1), index: LogIndex(30) } }]);
    drop(writer);
    vfs.kill();
    let as_dyn: Arc<dyn Vfs> = Arc::new(vfs.clone());
    let (_journal, recovery) =
        Journal::open(as_dyn, Path::new(DIR), JournalOptions::new(STORE, 9)).unwrap();
    for item in recovery {
        assert_eq!(item.unwrap().1.payload[0], 1, "a record of the newer format");
    }
}
