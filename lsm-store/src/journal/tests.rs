//! Tests of the journal under crashes, I/O errors and corruption.

use std::path::{Path, PathBuf};
use std::{assert_matches, sync::Arc};

use lsm_table::error::{Error, Result};
use lsm_table::rng::SplitMix64;
use lsm_table::vfs::{CrashPolicy, Fault, FaultKind, FaultWhen, MemVfs, OpSet, Vfs};

use super::record::kind;
use super::{Journal, JournalOptions, Record, RecordAddress, Recovery};

const ENTRY: u8 = kind::APPLICATION;
const STORE: u128 = 0xfeed_beef;

pub(super) fn dir() -> &'static Path {
    Path::new("/log")
}

fn segment_path(number: u64) -> PathBuf {
    dir().join(super::segment::file_name(number))
}

pub(super) fn options(segment_bytes: u64) -> JournalOptions {
    JournalOptions { segment_bytes, preallocate: true, ..JournalOptions::new(STORE, 99) }
}

pub(super) fn open(vfs: &MemVfs, options: JournalOptions) -> Result<(Journal, Recovery)> {
    Journal::open(Arc::new(vfs.clone()), dir(), options)
}

/// Opens the journal and reads all records.
pub(super) fn reopen(vfs: &MemVfs) -> Result<(Journal, Vec<(RecordAddress, Record)>)> {
    let (journal, recovery) = open(vfs, options(4096))?;
    Ok((journal, recovery.collect::<Result<Vec<_>>>()?))
}

/// Returns a payload whose length and content depend only on the sequence number.
fn payload(sequence: u64) -> Vec<u8> {
    let mut rng = SplitMix64::new(sequence);
    let len = match rng.below(8) {
        0 => 0,
        1 => 700 + rng.below(900),
        _ => 1 + rng.below(200),
    };
    (0..len).map(|_| rng.next_u64().to_le_bytes()[0]).collect()
}

pub(super) fn append(journal: &mut Journal, sequence: u64) -> Result<RecordAddress> {
    let payload = payload(sequence);
    let (first, second) = payload.split_at(payload.len() / 3);
    journal.append(ENTRY, sequence, &[first, second], &mut |head| {
        head.extend_from_slice(&(sequence - 1).to_le_bytes());
    })
}

/// Checks that the entries are 1, 2, 3, … with the right payloads and that each head names the entry before it. Returns
/// the number of the last entry.
pub(super) fn check_records(records: &[(RecordAddress, Record)], context: &str) -> u64 {
    let mut last = 0_u64;
    let mut before = RecordAddress { segment: 0, offset: 0 };
    for (address, record) in records {
        assert!(*address > before, "{context}: {address:?} after {before:?}");
        before = *address;
        if record.kind == kind::HEAD {
            assert_eq!(record.payload[..], last.to_le_bytes(), "{context}: head at {address:?}");
            continue;
        }
        assert_eq!(record.kind, ENTRY, "{context}: kind at {address:?}");
        assert_eq!(record.sequence, last + 1, "{context}: gap or duplicate at {address:?}");
        assert_eq!(
            record.payload,
            payload(record.sequence),
            "{context}: payload of {}",
            record.sequence
        );
        last = record.sequence;
    }
    last
}

/// Appends records up to `to`, syncing after every third. `acked` tracks the last synced record, even on failure.
fn workload(vfs: &MemVfs, to: u64, acked: &mut u64) -> Result<()> {
    let (mut journal, records) = reopen(vfs)?;
    let mut last = check_records(&records, "at the start of the work");
    assert!(last >= *acked, "synced records are gone: {last} of {acked}");
    *acked = last;
    while last < to {
        append(&mut journal, last + 1)?;
        last += 1;
        if last.is_multiple_of(3) {
            journal.sync()?;
            *acked = last;
            if last.is_multiple_of(5) {
                journal.note_durable()?;
            }
        }
    }
    journal.close()?;
    *acked = last;
    Ok(())
}

#[test]
fn records_round_trip_across_segments() {
    let vfs = MemVfs::new(1);
    let (mut journal, recovery) = open(&vfs, options(4096)).expect("a new journal");
    assert_eq!(recovery.segments(), 0, "nothing there");
    let addresses: Vec<_> = (1..=100).map(|n| append(&mut journal, n).expect("appended")).collect();
    journal.sync().expect("synced");
    assert!(journal.newest_segment() > 3, "several segments");
    let reader = journal.reader();
    for (address, sequence) in addresses.iter().zip(1..) {
        let record = reader.read(*address).expect("readable");
        assert_eq!((record.sequence, &record.payload[..]), (sequence, &payload(sequence)[..]));
    }
    journal.close().expect("closed");
    let (journal, records) = reopen(&vfs).expect("intact");
    assert_eq!(check_records(&records, "reopened"), 100);
    for (address, record) in &records {
        assert_eq!(journal.reader().read(*address).expect("readable"), *record, "at {address:?}");
    }
}

#[test]
fn reader_rejects_unwritten_and_removed_records() {
    let vfs = MemVfs::new(1);
    let (mut journal, _) = open(&vfs, options(4096)).expect("a new journal");
    let first = append(&mut journal, 1).expect("appended");
    let reader = journal.reader();
    assert_matches!(reader.read(first), Err(Error::InvalidArgument(_)), "only in the buffer");
    journal.sync().expect("synced");
    assert!(reader.read(first).is_ok(), "now it is there");
    for n in 2..60 {
        append(&mut journal, n).expect("appended");
    }
    journal.sync().expect("synced");
    let newest = journal.newest_segment();
    assert_eq!(
        journal.remove_segments_below(u64::MAX).expect("removed"),
        newest - 1,
        "all but the newest"
    );
    assert_matches!(reader.read(first), Err(Error::InvalidArgument(_)), "removed");
    drop(journal);
    let (_, records) = reopen(&vfs).expect("the rest is a journal of its own");
    assert_eq!(records[0].1.kind, kind::HEAD, "it begins with a head");
    assert!(records[0].0.segment >= newest, "the one that was kept, or a copy of it");
}

#[test]
fn invalid_size_or_kind_is_rejected() {
    let vfs = MemVfs::new(1);
    let limits = JournalOptions { max_record_bytes: 100, ..options(4096) };
    let (mut journal, _) = open(&vfs, limits).expect("a new journal");
    let big = journal.append(ENTRY, 1, &[&[0; 60], &[0; 41]], &mut |_| {});
    assert_matches!(big, Err(Error::TooLarge { size: 101, limit: 100, .. }));
    assert_matches!(
        journal.append(kind::HEAD, 1, &[], &mut |_| {}),
        Err(Error::InvalidArgument(_))
    );
    assert_matches!(journal.append(0, 1, &[], &mut |_| {}), Err(Error::InvalidArgument(_)));
    journal.append(ENTRY, 1, &[&[0; 100]], &mut |_| {}).expect("still usable");
    assert!(
        open(&vfs, JournalOptions { segment_bytes: 100, ..options(4096) }).is_err(),
        "tiny segments"
    );
}

#[test]
fn new_segment_never_replaces_existing_file() {
    let vfs = MemVfs::new(1);
    let (mut journal, _) = open(&vfs, options(4096)).expect("a new journal");
    vfs.create_new(&segment_path(1))
        .expect("a foreign file")
        .write_all_at(b"precious", 0)
        .expect("written");
    assert_matches!(append(&mut journal, 1), Err(Error::Corruption { .. }), "the name is taken");
    assert_eq!(vfs.content(&segment_path(1)).expect("there"), b"precious");
}

#[test]
fn batch_costs_one_write_and_one_sync() {
    let vfs = MemVfs::new(1);
    let (mut journal, _) = open(&vfs, options(1 << 20)).expect("a new journal");
    append(&mut journal, 1).expect("appended");
    journal.sync().expect("synced");
    let before = vfs.calls();
    for n in 2..200 {
        append(&mut journal, n).expect("appended");
    }
    assert_eq!(vfs.calls(), before, "appending only fills the buffer");
    journal.sync().expect("synced");
    assert_eq!(vfs.calls(), before + 2, "one write, one sync");
    journal.sync().expect("nothing to do");
    assert_eq!(vfs.calls(), before + 2, "nothing new, nothing done");
}

#[test]
fn clean_close_needs_no_repair() {
    let vfs = MemVfs::new(1);
    workload(&vfs, 40, &mut 0).expect("done");
    let (_, recovery) = open(&vfs, options(4096)).expect("intact");
    assert_eq!((recovery.torn_tail(), recovery.copied_records()), (None, 0));
}

#[test]
fn recovery_after_kill_makes_records_durable() {
    let vfs = MemVfs::new(1);
    let (mut journal, _) = open(&vfs, options(4096)).expect("a new journal");
    for n in 1..=10 {
        append(&mut journal, n).expect("appended");
    }
    journal.sync().expect("synced");
    vfs.kill();
    let (journal, recovery) = open(&vfs, options(4096)).expect("intact");
    assert!(recovery.copied_records() > 0, "the last batch was not promised to be synced");
    assert_eq!(
        check_records(&recovery.map(|r| r.expect("intact")).collect::<Vec<_>>(), "killed"),
        10
    );
    drop(journal);
    vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
    let (_, recovery) = open(&vfs, options(4096)).expect("intact");
    assert_eq!(
        recovery.copied_records(),
        0,
        "the copies are durable, there is nothing to do again"
    );
    assert_eq!(
        check_records(&recovery.map(|r| r.expect("intact")).collect::<Vec<_>>(), "crashed"),
        10
    );
}

#[test]
fn records_recovered_after_failed_sync_survive_crash() {
    let vfs = MemVfs::new(1);
    let (mut journal, _) = open(&vfs, options(4096)).expect("a new journal");
    append(&mut journal, 1).expect("appended");
    journal.sync().expect("synced");
    append(&mut journal, 2).expect("appended");
    vfs.add_fault(Fault {
        ops: OpSet::SYNCS,
        when: FaultWhen::Always,
        kind: FaultKind::Io,
        path_contains: String::new(),
    });
    assert_matches!(journal.sync(), Err(Error::Io { op: "sync", .. }), "injected");
    vfs.clear_faults();
    assert_matches!(journal.sync(), Err(Error::Poisoned { .. }), "a failed sync is not retried");
    assert_matches!(append(&mut journal, 3), Err(Error::Poisoned { .. }), "appends fail too");
    // After a process restart, record 2 is still in the page cache although it is not on disk.
    vfs.kill();
    let (_, records) = reopen(&vfs).expect("intact");
    assert_eq!(check_records(&records, "killed"), 2, "it reads back, so it is replayed");
    vfs.crash(CrashPolicy::LOSE_UNSYNCED, 1);
    let (_, records) = reopen(&vfs).expect("intact");
    assert_eq!(check_records(&records, "crashed"), 2, "replayed records are durable");
}

#[test]
fn a_crash_at_every_call_leaves_a_prefix_with_everything_synced_and_recovery_may_crash_too() {
    let calls = {
        let vfs = MemVfs::new(1);
        workload(&vfs, 60, &mut 0).expect("done");
        vfs.mutating_calls()
    };
    assert!(calls > 60, "{calls} crash points");
    for stop in 0..calls {
        for (index, policy) in CrashPolicy::ALL.into_iter().enumerate() {
            let seed = stop * 8 + index as u64;
            let context = format!("crash at call {stop}, {policy:?}, seed {seed}");
            let vfs = MemVfs::new(seed);
            vfs.crash_at(stop);
            let mut acked = 0;
            assert!(workload(&vfs, 60, &mut acked).is_err(), "{context}: it must stop");
            vfs.crash(policy, seed);
            // Crash again, during recovery or shortly after it.
            vfs.crash_at(vfs.mutating_calls() + seed % 13);
            if workload(&vfs, 60, &mut acked).is_err() {
                assert!(
                    vfs.has_stopped(),
                    "{context}: refused though only unsynced bytes were harmed"
                );
                vfs.crash(policy, seed + 1);
                workload(&vfs, 60, &mut acked)
                    .unwrap_or_else(|error| unreachable_error(&context, &error));
            }
            vfs.crash_at(u64::MAX);
            let (_, records) =
                reopen(&vfs).unwrap_or_else(|error| unreachable_error(&context, &error));
            assert_eq!(check_records(&records, &context), 60, "{context}");
        }
    }
}

fn unreachable_error(context: &str, error: &Error) -> ! {
    panic!("{context}: {error}")
}

/// Creates a journal with a sealed segment, and a last one with promised and unconfirmed records.
fn damaged_sample() -> (MemVfs, u64) {
    let vfs = MemVfs::new(1);
    let (mut journal, _) = open(&vfs, options(8192)).expect("a new journal");
    let mut in_the_second = 0;
    let mut last = 0;
    while in_the_second < 15 {
        last += 1;
        let address = append(&mut journal, last).expect("appended");
        assert!(address.segment <= 2, "a sealed segment and one that is written");
        in_the_second += u64::from(address.segment == 2);
        if last.is_multiple_of(4) {
            journal.sync().expect("synced");
        }
    }
    journal.sync().expect("synced");
    vfs.kill();
    (vfs, last)
}

/// Returns the highest synced offset in the newest segment.
fn last_synced_offset(vfs: &MemVfs) -> u64 {
    let newest = vfs.files().last().cloned().expect("a segment");
    let bytes = vfs.content(&newest).expect("there");
    let header =
        super::segment::SegmentHeader::decode(&newest, &bytes, STORE, newest_number(&newest))
            .expect("intact");
    let file = vfs.open_read(&newest).expect("there");
    let len = bytes.len() as u64;
    let tail =
        super::scan::settle_tail(&file, &newest, header.epoch, 256, header.published_end, len)
            .expect("intact");
    tail.synced_offset
}

fn newest_number(path: &Path) -> u64 {
    path.file_name()
        .and_then(|name| super::segment::parse_file_name(&name.to_string_lossy()))
        .expect("a segment's name")
}

#[test]
fn bit_flip_is_corruption_below_promise_and_torn_tail_above() {
    let (vfs, last) = damaged_sample();
    let promised = last_synced_offset(&vfs);
    let newest = vfs.files().last().cloned().expect("a segment");
    let end = vfs.content(&newest).expect("there").iter().rposition(|b| *b != 0).expect("written")
        as u64
        + 1;
    let (mut refused, mut cut, mut harmless) = (0, 0, 0);
    for path in vfs.files() {
        let used =
            if path == newest { end } else { vfs.content(&path).expect("there").len() as u64 };
        for offset in 0..used {
            let vfs = vfs.fork();
            vfs.flip(&path, offset, 1 << (offset % 8)).expect("flipped");
            let context = format!("{} at {offset}", path.display());
            match reopen(&vfs) {
                Ok((_, records)) => {
                    let found = check_records(&records, &context);
                    if found < last {
                        cut += 1;
                        assert!(
                            path == newest && offset >= promised,
                            "{context}: synced records were dropped"
                        );
                    } else {
                        harmless += 1;
                    }
                }
                Err(Error::Corruption { file, offset: at, .. }) => {
                    refused += 1;
                    assert_eq!(file, path, "{context}: the wrong file is blamed");
                    assert!(
                        at <= offset && offset - at < 2048,
                        "{context}: {at} is not where the damage is"
                    );
                    assert!(
                        path != newest || offset < promised,
                        "{context}: a torn tail was refused"
                    );
                }
                Err(error) => unreachable_error(&context, &error),
            }
        }
    }
    assert!(
        refused > 4000 && cut > 50 && harmless >= 512,
        "{refused} refused, {cut} cut, {harmless} harmless"
    );
}

#[test]
fn truncated_segment_is_rejected() {
    let (vfs, last) = damaged_sample();
    for path in vfs.files() {
        let content = vfs.content(&path).expect("there");
        for len in (0..content.len()).step_by(7) {
            let vfs = vfs.fork();
            vfs.replace(&path, &content[..len]).expect("cut");
            match reopen(&vfs) {
                Err(Error::Corruption { file, .. }) => {
                    assert_eq!(file, path, "cut to {len}: the wrong file")
                }
                Err(error) => {
                    unreachable_error(&format!("{} cut to {len}", path.display()), &error)
                }
                // Only bytes past the end of a sealed segment were cut.
                Ok((_, records)) => {
                    assert_eq!(check_records(&records, "cut"), last, "cut to {len}");
                    assert!(
                        path == segment_path(1) && len > 3000,
                        "{} cut to {len}",
                        path.display()
                    );
                }
            }
        }
    }
}

#[test]
fn restarts_release_preallocated_space() {
    let vfs = MemVfs::new(1);
    for n in 1..=20 {
        let (mut journal, recovery) = open(&vfs, options(1 << 20)).expect("intact");
        assert_eq!(
            recovery.map(|r| r.expect("intact")).filter(|(_, r)| r.kind == ENTRY).count() as u64,
            n - 1
        );
        append(&mut journal, n).expect("appended");
        journal.sync().expect("synced");
        vfs.kill();
    }
    let sizes: Vec<u64> =
        vfs.files().iter().map(|path| vfs.content(path).expect("there").len() as u64).collect();
    assert!(sizes.len() >= 20, "{} segments", sizes.len());
    assert!(
        sizes.iter().sum::<u64>() < (1 << 20) + 100_000,
        "only the newest has reserved space: {sizes:?}"
    );
}

#[test]
fn lost_page_after_clean_close_is_detected() {
    let vfs = MemVfs::new(1);
    let (mut journal, _) = open(&vfs, options(64 << 10)).expect("a new journal");
    for n in 1..=40 {
        append(&mut journal, n).expect("appended");
    }
    journal.close().expect("closed");
    for path in vfs.files() {
        let content = vfs.content(&path).expect("there");
        for start in (0..content.len()).step_by(4096) {
            let mut damaged = content.clone();
            let end = (start + 4096).min(content.len());
            damaged[start..end].fill(0);
            let vfs = vfs.fork();
            vfs.replace(&path, &damaged).expect("zeroed");
            match reopen(&vfs) {
                Ok((_, records)) => {
                    // The lost page held only the sync note or preallocated space.
                    assert!(start > 0, "the header is gone");
                    assert_eq!(
                        check_records(&records, "a page is lost"),
                        40,
                        "{} from {start}",
                        path.display()
                    );
                }
                Err(Error::Corruption { file, .. }) => assert_eq!(file, path),
                Err(error) => unreachable_error("a page is lost", &error),
            }
        }
    }
}

#[test]
fn missing_swapped_or_foreign_segment_is_rejected() {
    let (vfs, _) = damaged_sample();
    let gap = vfs.fork();
    let (mut journal, _) = reopen(&gap).expect("intact");
    for n in 100..200 {
        append(&mut journal, n).expect("appended");
    }
    journal.sync().expect("synced");
    assert!(journal.newest_segment() >= 4, "enough segments");
    drop(journal);
    gap.unlink(&segment_path(2)).expect("removed");
    match reopen(&gap) {
        Err(Error::Corruption { file, .. }) => assert_eq!(file, segment_path(2)),
        other => assert!(other.is_err(), "a gap"),
    }
    let newest = vfs.fork();
    newest.unlink(&segment_path(2)).expect("removed");
    match reopen(&newest) {
        Err(Error::Corruption { file, .. }) => {
            assert_eq!(file, segment_path(2), "the seal reveals the missing segment")
        }
        other => assert!(other.is_err(), "the newest segment is gone"),
    }
    let swapped = vfs.fork();
    let [one, two] = [1, 2].map(|n| swapped.content(&segment_path(n)).expect("there"));
    swapped.replace(&segment_path(1), &two).expect("swapped");
    swapped.replace(&segment_path(2), &one).expect("swapped");
    assert_matches!(reopen(&swapped), Err(Error::Corruption { offset: 32, .. }), "swapped");
    let foreign = open(&vfs, JournalOptions { store_id: 1, ..options(4096) });
    assert_matches!(foreign, Err(Error::WrongStore { found: STORE, .. }), "another store's");
    let needed = open(&vfs.fork(), JournalOptions { oldest_needed: 9, ..options(4096) });
    assert_matches!(needed, Err(Error::Corruption { .. }), "a required segment is missing");
    let fewer = vfs.fork();
    let (_, recovery) =
        open(&fewer, JournalOptions { oldest_needed: 2, ..options(4096) }).expect("intact");
    let (first, _) = recovery.into_iter().next().expect("a record").expect("intact");
    assert_eq!(first.segment, 2, "older segments are not replayed");
    assert!(!fewer.files().contains(&segment_path(1)), "and removed");
}

#[test]
fn substituted_sealed_segment_is_rejected() {
    // Two histories with a common start, whose first segments have the same epoch and length.
    let [one, other] = b"ab".map(|byte| {
        let vfs = MemVfs::new(1);
        let (mut journal, _) = open(&vfs, options(4096)).expect("a new journal");
        for n in 1..20 {
            journal.append(ENTRY, n, &[&[byte; 500]], &mut |_| {}).expect("appended");
        }
        journal.close().expect("closed");
        vfs
    });
    assert!(reopen_unchecked(&one).is_ok(), "intact");
    let copy = other.content(&segment_path(1)).expect("there");
    one.replace(&segment_path(1), &copy).expect("replaced");
    match reopen_unchecked(&one) {
        Err(Error::Corruption { file, .. }) => assert_eq!(file, segment_path(1)),
        other => unreachable!("accepted: {other:?}"),
    }
}

fn reopen_unchecked(vfs: &MemVfs) -> Result<usize> {
    let (_, recovery) = open(vfs, options(4096))?;
    Ok(recovery.collect::<Result<Vec<_>>>()?.len())
}

#[test]
fn misplaced_records_are_not_replayed() {
    let (vfs, last) = damaged_sample();
    let newest = vfs.files().last().cloned().expect("a segment");
    let content = vfs.content(&newest).expect("there");
    let end = content.iter().rposition(|b| *b != 0).expect("written").next_multiple_of(8);
    // Duplicate the records after the end, so that each is intact but at the wrong offset.
    let mut doubled = content.clone();
    let copy = content[256..end].to_vec();
    let room = (doubled.len() - end).min(copy.len());
    doubled[end..end + room].copy_from_slice(&copy[..room]);
    vfs.replace(&newest, &doubled).expect("replaced");
    let (_, recovery) = open(&vfs, options(4096)).expect("a torn tail at most");
    assert!(recovery.torn_tail().is_some(), "the copies are not valid records");
    assert_eq!(
        check_records(&recovery.map(|r| r.expect("intact")).collect::<Vec<_>>(), "doubled"),
        last
    );
}

#[test]
fn io_error_is_not_end_of_log() {
    let (vfs, last) = damaged_sample();
    let calls = {
        let vfs = vfs.fork();
        let before = vfs.calls();
        reopen(&vfs).expect("intact");
        (before, vfs.calls())
    };
    let mut refused = 0;
    for call in calls.0..calls.1 {
        let vfs = vfs.fork();
        vfs.add_fault(Fault::at_call(call, FaultKind::Io));
        match reopen(&vfs) {
            Ok((_, records)) => {
                assert_eq!(check_records(&records, &format!("fault at {call}")), last)
            }
            Err(Error::Io { .. }) => refused += 1,
            Err(error) => unreachable_error(&format!("fault at {call}"), &error),
        }
        vfs.clear_faults();
        vfs.kill();
        let (_, records) = reopen(&vfs).expect("the fault is gone");
        assert_eq!(check_records(&records, &format!("after a fault at {call}")), last);
    }
    assert!(refused > 10, "{refused} calls refused");
}

#[test]
fn error_at_any_call_loses_no_synced_record() {
    let calls = {
        let vfs = MemVfs::new(1);
        workload(&vfs, 60, &mut 0).expect("done");
        vfs.calls()
    };
    for call in 0..calls {
        for kind in [FaultKind::Io, FaultKind::NoSpace] {
            let context = format!("{kind:?} at call {call}");
            let vfs = MemVfs::new(call);
            vfs.add_fault(Fault::at_call(call, kind));
            let mut acked = 0;
            // After `NoSpace`, a later call may succeed.
            let may_continue = kind == FaultKind::NoSpace;
            let result = workload(&vfs, 60, &mut acked);
            assert!(result.is_err() || may_continue, "{context}: not noticed");
            assert_eq!(vfs.faults_fired(), 1, "{context}");
            for crash in [false, true] {
                let vfs = vfs.fork();
                if crash {
                    vfs.crash(CrashPolicy::LOSE_UNSYNCED, call);
                }
                let mut acked = acked;
                workload(&vfs, 60, &mut acked)
                    .unwrap_or_else(|error| unreachable_error(&context, &error));
            }
        }
    }
}

#[test]
fn crash_during_removal_leaves_no_gap() {
    let prepared = || {
        let vfs = MemVfs::new(1);
        workload(&vfs, 120, &mut 0).expect("done");
        vfs
    };
    let calls = {
        let vfs = prepared();
        let (mut journal, _) = reopen(&vfs).expect("intact");
        let before = vfs.mutating_calls();
        journal.remove_segments_below(3).expect("removed");
        (before, vfs.mutating_calls())
    };
    assert_eq!(calls.1 - calls.0, 4, "two segments, each removed and made durable");
    for stop in calls.0..calls.1 {
        for (seed, policy) in (0..).zip(CrashPolicy::ALL) {
            let vfs = prepared();
            let (mut journal, _) = reopen(&vfs).expect("intact");
            vfs.crash_at(stop);
            assert!(journal.remove_segments_below(3).is_err(), "stopped");
            vfs.crash(policy, seed);
            let (_, recovery) = open(&vfs, options(4096)).expect("no gap");
            let records: Vec<_> = recovery.map(|r| r.expect("intact")).collect();
            assert_eq!(records.last().expect("some").1.sequence, 120, "{policy:?} at {stop}");
        }
    }
}

#[test]
fn copied_segment_keeps_preceding_head() {
    let (vfs, last) = damaged_sample();
    let (mut journal, records) = reopen(&vfs).expect("intact");
    let copies = records.last().expect("some").0.segment;
    let mut n = last;
    while journal.newest_segment() < copies + 2 {
        n += 1;
        append(&mut journal, n).expect("appended");
    }
    journal.sync().expect("synced");
    journal.remove_segments_below(copies).expect("removed");
    assert_eq!(journal.oldest_segment(), copies - 1, "the copies need the head before them");
    // Crash between the two removals.
    let half = vfs.mutating_calls() + 2;
    vfs.crash_at(half);
    assert!(journal.remove_segments_below(copies + 1).is_err(), "stopped");
    let left = vfs.fork();
    left.crash(CrashPolicy::LOSE_UNSYNCED, 1);
    assert!(!left.files().contains(&segment_path(copies - 1)), "the head is gone");
    assert!(left.files().contains(&segment_path(copies)), "the copies are not");
    let (journal, records) = reopen(&left).expect("intact");
    assert_eq!(journal.oldest_segment(), copies + 1, "the next one has its own head");
    assert_eq!(records.first().expect("some").1.kind, kind::HEAD, "it begins with one");
}

#[test]
fn segment_matches_golden_bytes() {
    let vfs = MemVfs::new(1);
    let options = JournalOptions { preallocate: false, ..options(4096) };
    let (mut journal, _) = open(&vfs, options).expect("a new journal");
    journal
        .append(ENTRY, 7, &[b"first"], &mut |head| head.extend_from_slice(b"head"))
        .expect("appended");
    journal.sync().expect("synced");
    journal.append(ENTRY + 1, 8, &[b"sec", b"ond"], &mut |_| {}).expect("appended");
    journal.sync().expect("synced");
    journal.note_durable().expect("noted");
    let bytes = vfs.content(&segment_path(1)).expect("there");
    let hex: Vec<String> = bytes
        .chunks(32)
        .map(|line| line.iter().map(|byte| format!("{byte:02x}")).collect())
        .collect();
    let golden: Vec<&str> =
        include_str!("../../tests/golden/journal-segment-v1.hex").lines().collect();
    assert_eq!(hex, golden, "the format changed: that needs a new version");
}
