//! Damage to any file of a closed store yields either correct data or an error with the damaged file and offset: never
//! wrong data, silent loss or a panic.
//!
//! The tests flip bits, truncate files, swap blocks, records and files, restore stale copies, zero ranges and append
//! garbage. By default they sample the offsets and lengths; `LSM_STORE_EXHAUSTIVE=1` covers every bit and length, and
//! longer garbage.

use std::ops::Bound::Unbounded;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::common::{Acked, BATCHES, DATA, META, check, compare, exhaustive, open, run, write};
use crate::parts::{self, Part};
use crate::stride;
use lsm_store::vfs::{MemVfs, Vfs};
use lsm_store::{Durability, Error, Mode};

/// The way in which damage was detected.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// All reads were correct and `verify` passed.
    Intact,
    /// All reads were correct, but `verify` failed.
    ByVerify,
    /// Opening or reading returned an error.
    ByRead,
    /// The store is exactly as it was at an older durable position.
    Older,
}

/// Returns a closed store with tables on several levels and, in `Wal` mode, unflushed batches in the log.
fn sample(mode: Mode) -> MemVfs {
    let vfs = MemVfs::new(1);
    run(&vfs, mode, 52, &mut |_| {}).expect("no fault");
    if mode == Mode::Wal {
        let store = open(&vfs, mode).expect("intact");
        for number in 53..=BATCHES {
            write(&store, mode, number, Durability::Sync).expect("written");
        }
        store.close().expect("closed");
    } else {
        run(&vfs, mode, BATCHES, &mut |_| {}).expect("no fault");
    }
    vfs
}

/// Opens the store, reads everything and verifies it. Panics on wrong data; an error may only name the `blamed` files.
///
/// A manifest that lost whole edits at its end is indistinguishable from an older one. In `External` mode the store is
/// then exactly at an older position, from which the caller replays. In `Wal` mode the gap in the log is detected.
#[expect(clippy::wildcard_enum_match_arm, reason = "any other error is one too many")]
fn examine(vfs: &MemVfs, mode: Mode, blamed: &[&Path], context: &str) -> Found {
    let manifest = blamed.iter().any(|path| is_manifest(path));
    let may_blame = |file: &Path| blamed.contains(&file) || (manifest && is_log(file));
    let judge = |error: Error| match &error {
        Error::Corruption { file, offset, .. } => {
            assert!(may_blame(file), "{context}: blames {}: {error}", file.display());
            let len = vfs.content(file).map_or(0, |content| content.len() as u64);
            assert!(
                *offset <= len.max(256),
                "{context}: offset {offset} is not in the file of {len} bytes"
            );
        }
        Error::UnknownVersion { file, .. } | Error::WrongStore { file, .. } => {
            assert!(may_blame(file), "{context}: blames {}: {error}", file.display());
        }
        // A missing file is reported by the operating system.
        Error::Io { path, source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
            assert!(path.starts_with("/db"), "{context}: {error}");
        }
        _ => unreachable!("{context}: {error}"),
    };
    let store = match open(vfs, mode) {
        Ok(store) => store,
        Err(error) => {
            judge(error);
            return Found::ByRead;
        }
    };
    let batches = store.visible_position().index;
    let older = manifest && mode == Mode::External && batches < BATCHES;
    assert!(batches == BATCHES || older, "{context}: only {batches} batches are left, silently");
    // A blob file may hold nothing but old versions.
    let read_history = |partition| {
        let mut versions = store.view().versions(partition, Unbounded, Unbounded)?;
        while versions.next()? {}
        Ok(())
    };
    let read = compare(&store, batches, context);
    if let Err(error) = read.and_then(|()| [DATA, META].into_iter().try_for_each(read_history)) {
        judge(error);
        return Found::ByRead;
    }
    match store.verify() {
        Ok(_) if older => Found::Older,
        Ok(_) => Found::Intact,
        Err(error) => {
            judge(error);
            Found::ByVerify
        }
    }
}

/// Returns the non-empty files and their lengths without trailing zeros.
fn files(vfs: &MemVfs) -> Vec<(PathBuf, usize)> {
    vfs.files()
        .into_iter()
        .filter(|path| !path.ends_with("LOCK"))
        .map(|path| {
            let content = vfs.content(&path).expect("there");
            let used = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            (path, used)
        })
        .filter(|(_, used)| *used > 0)
        .collect()
}

fn is_log(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "wal")
}

fn is_table(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "sst")
}

/// Recognizes a blob file by its property 18. Reads never need its index, its filter or its discarded values.
fn is_blob_file(content: &[u8]) -> bool {
    content.windows(6).any(|property| property == [18, 2, 2, 0, 0x80, 1])
}

fn is_manifest(path: &Path) -> bool {
    path.to_string_lossy().contains("MANIFEST")
}

fn flip_everywhere(mode: Mode) {
    let sample = sample(mode);
    let (mut detected, mut verified, mut whole) = (0, 0, 0);
    for (path, used) in files(&sample) {
        for offset in (0..used).step_by(stride()) {
            let one = offset % 8;
            for bit in if exhaustive() { 0..8 } else { one..one + 1 } {
                let vfs = sample.fork();
                vfs.flip(&path, offset as u64, 1 << bit).expect("flipped");
                let context =
                    format!("{mode:?}, {}, byte {offset} of {used}, bit {bit}", path.display());
                match examine(&vfs, mode, &[&path], &context) {
                    Found::ByRead => detected += 1,
                    Found::ByVerify => verified += 1,
                    Found::Older => unreachable!("{context}: a bit is not an edit"),
                    Found::Intact => {
                        // Some bytes are redundant: one copy of a header, the final note of a log, data after a seal.
                        assert!(is_log(&path) || is_manifest(&path), "{context}: unnoticed");
                        whole += 1;
                    }
                }
            }
        }
    }
    assert!(
        detected > 440 / stride(),
        "{mode:?}: {detected} noticed when used, {verified} by verify, {whole} harmless"
    );
}

#[test]
#[ignore = "slow"]
fn bit_flip_is_detected_or_harmless_with_wal() {
    flip_everywhere(Mode::Wal);
}

#[test]
fn bit_flip_is_detected_or_harmless_without_wal() {
    flip_everywhere(Mode::External);
}

#[test]
#[ignore = "slow"]
fn truncation_is_detected() {
    for mode in [Mode::Wal, Mode::External] {
        let sample = sample(mode);
        for (path, _) in files(&sample) {
            let content = sample.content(&path).expect("there");
            for len in (0..content.len()).step_by(stride()) {
                let vfs = sample.fork();
                vfs.replace(&path, &content[..len]).expect("cut");
                let context =
                    format!("{mode:?}, {} cut to {len} of {}", path.display(), content.len());
                let found = examine(&vfs, mode, &[&path], &context);
                // The final note of a log only protects earlier records; losing just the note loses no data.
                let harmless = is_manifest(&path) || (is_log(&path) && len >= 4096);
                assert!(found == Found::ByRead || harmless, "{context}: {found:?}");
            }
        }
    }
}

#[test]
fn trailing_garbage_is_detected_or_harmless() {
    for mode in [Mode::Wal, Mode::External] {
        let sample = sample(mode);
        for (path, _) in files(&sample) {
            let longest = if exhaustive() { 700 } else { 9 };
            let short = (1..longest).flat_map(|len| [vec![0x5a; len], vec![0; len]]);
            for garbage in short.chain([vec![0xff; 700], vec![0; 64], vec![0; 5000]]) {
                let vfs = sample.fork();
                let mut content = vfs.content(&path).expect("there");
                content.extend_from_slice(&garbage);
                vfs.replace(&path, &content).expect("longer");
                examine(
                    &vfs,
                    mode,
                    &[&path],
                    &format!("{mode:?}, garbage after {}", path.display()),
                );
            }
        }
    }
}

#[test]
fn missing_zeroed_or_swapped_file_is_detected() {
    for mode in [Mode::Wal, Mode::External] {
        let sample = sample(mode);
        let all = files(&sample);
        for (path, used) in &all {
            let vfs = sample.fork();
            vfs.unlink(path).expect("removed");
            let context = format!("{mode:?}, {} lost", path.display());
            let wal = Path::new("/db/wal");
            assert_eq!(examine(&vfs, mode, &[path, wal], &context), Found::ByRead, "{context}");
            for start in (0..*used).step_by(512) {
                let vfs = sample.fork();
                let mut content = vfs.content(path).expect("there");
                let end = (start + 512).min(content.len());
                if content[start..end].iter().all(|byte| *byte == 0) {
                    continue;
                }
                content[start..end].fill(0);
                vfs.replace(path, &content).expect("zeroed");
                let context = format!("{mode:?}, {} zeroed from {start} to {end}", path.display());
                let found = examine(&vfs, mode, &[path], &context);
                let is_unread = found == Found::ByVerify && is_blob_file(&content);
                assert!(
                    found == Found::ByRead || is_unread || is_log(path) || is_manifest(path),
                    "{context}: {found:?}"
                );
            }
        }
        for (one, _) in &all {
            for (two, _) in
                all.iter().filter(|(two, _)| two > one && two.extension() == one.extension())
            {
                let vfs = sample.fork();
                let [first, second] = [one, two].map(|path| vfs.content(path).expect("there"));
                vfs.replace(one, &second).expect("swapped");
                vfs.replace(two, &first).expect("swapped");
                let context = format!("{mode:?}, {} and {} swapped", one.display(), two.display());
                assert_eq!(examine(&vfs, mode, &[one, two], &context), Found::ByRead, "{context}");
            }
        }
    }
}

#[test]
fn undamaged_store_passes() {
    for mode in [Mode::Wal, Mode::External] {
        let vfs = sample(mode);
        assert_eq!(examine(&vfs.fork(), mode, &[], "undamaged"), Found::Intact, "{mode:?}");
        let kinds: Vec<String> =
            files(&vfs).iter().map(|(path, used)| format!("{} {used}", path.display())).collect();
        let tables = kinds.iter().filter(|name| name.contains(".sst")).count();
        let logs = kinds.iter().filter(|name| name.contains(".wal")).count();
        assert!(tables >= 2 && (logs > 0) == (mode == Mode::Wal), "{kinds:?}");
        let store = open(&vfs, mode).expect("intact");
        assert!(store.metrics().blobs.files > 0, "{mode:?}: {kinds:?}");
        check(&store, mode, Acked { batches: BATCHES, floor: 0 }, "undamaged").expect("intact");
    }
}

/// Returns the byte ranges of a file's blocks and records, including trailers and headers.
fn part_ranges(path: &Path, content: &[u8]) -> Vec<Range<usize>> {
    let part_range = |part: &Part| match *part {
        Part::Block { offset, len } => Some(offset..offset + len + parts::TRAILER),
        Part::Record { offset, len } => {
            Some(offset..offset + parts::RECORD_HEADER + parts::record_body(len))
        }
        Part::Footer | Part::Header => None,
    };
    parts::parts(path, content).iter().filter_map(part_range).collect()
}

/// Moves individually intact blocks and records to the wrong offsets.
#[test]
fn misplaced_blocks_and_records_are_detected() {
    for mode in [Mode::Wal, Mode::External] {
        let sample = sample(mode);
        let (mut swapped, mut doubled) = (0, 0);
        for (path, _) in files(&sample) {
            let content = sample.content(&path).expect("there");
            let part_ranges = part_ranges(&path, &content);
            for (nth, one) in part_ranges.iter().enumerate() {
                for two in &part_ranges[nth + 1..] {
                    if content[one.clone()] == content[two.clone()] {
                        continue;
                    }
                    let context = format!("{mode:?}, {} {one:?} and {two:?}", path.display());
                    // Swap the two. In a log, the records in between must not shift: that would destroy all proof of
                    // syncs, and the result would look like a torn tail.
                    if one.len() != two.len() && !is_table(&path) {
                        continue;
                    }
                    let mut exchanged = content[..one.start].to_vec();
                    exchanged.extend_from_slice(&content[two.clone()]);
                    exchanged.extend_from_slice(&content[one.end..two.start]);
                    exchanged.extend_from_slice(&content[one.clone()]);
                    exchanged.extend_from_slice(&content[two.end..]);
                    let vfs = sample.fork();
                    vfs.replace(&path, &exchanged).expect("exchanged");
                    let found = examine(&vfs, mode, &[&path], &format!("{context} exchanged"));
                    // The two final notes of a log are equivalent. In a table shadowed by newer ones, some blocks are
                    // read only by verification.
                    assert!(found != Found::Intact || !is_table(&path), "{context}: {found:?}");
                    swapped += 1;
                    // Overwrite one with the other.
                    if one.len() <= two.len() {
                        let mut copied = content.clone();
                        copied.copy_within(one.clone(), two.start);
                        let vfs = sample.fork();
                        vfs.replace(&path, &copied).expect("copied");
                        let found = examine(&vfs, mode, &[&path], &format!("{context} doubled"));
                        assert!(found != Found::Intact || !is_table(&path), "{context}: {found:?}");
                        doubled += 1;
                    }
                }
            }
        }
        assert!(swapped > 50 && doubled > 30, "{mode:?}: {swapped} exchanged, {doubled} doubled");
    }
}

/// Restores a stale copy of a file, taken at each acknowledgement, as a careless restore might.
#[test]
fn stale_file_is_detected_or_harmless() {
    for mode in [Mode::Wal, Mode::External] {
        let vfs = MemVfs::new(1);
        let mut old: Vec<(u64, PathBuf, Vec<u8>)> = Vec::new();
        run(&vfs, mode, BATCHES, &mut |acked| {
            let all = vfs.files().into_iter().filter(|path| !path.ends_with("LOCK"));
            let batches = acked.batches;
            old.extend(
                all.map(|path| (batches, path.clone(), vfs.content(&path).expect("listed"))),
            );
        })
        .expect("no fault");
        let mut tried = 0;
        for (to, path, content) in &old {
            // Skip files that have been removed or have not changed.
            if vfs.content(path).is_ok_and(|now| now != *content) {
                let damaged = vfs.fork();
                damaged.replace(path, content).expect("there");
                let context = format!("{mode:?}, {} as after batch {to}", path.display());
                let found = examine(&damaged, mode, &[path], &context);
                assert!(found == Found::ByRead || !is_table(path), "{context}: {found:?}");
                tried += 1;
            }
        }
        assert!(tried > 0, "{mode:?}: nothing to put back");
    }
}

#[test]
fn zeroed_page_is_detected_or_harmless() {
    const PAGE: usize = 4096;
    for mode in [Mode::Wal, Mode::External] {
        let sample = sample(mode);
        for (path, used) in files(&sample) {
            for start in (0..used).step_by(PAGE) {
                let vfs = sample.fork();
                let mut content = vfs.content(&path).expect("there");
                let end = (start + PAGE).min(content.len());
                content[start..end].fill(0);
                vfs.replace(&path, &content).expect("zeroed");
                let context = format!("{mode:?}, {} zeroed from {start} to {end}", path.display());
                let found = examine(&vfs, mode, &[&path], &context);
                // The second of a log's final notes is alone in its page.
                assert!(found == Found::ByRead || is_log(&path), "{context}: {found:?}");
            }
        }
    }
}
