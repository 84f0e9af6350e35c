//! Salvages information from a journal that is too damaged to open.
//!
//! This is for callers that can restore the contents from elsewhere, such as another replica. They need to know how far
//! the log went and what it contained before the damage. Nothing is modified.

#![deny(clippy::indexing_slicing)]

use std::ffi::OsStr;
use std::path::Path;

use bytes::Bytes;
use lsm_table::vfs::Vfs;

use super::Record;
use super::end::scanner;
use super::record::{RecordHeader, kind};
use super::recovery::{OnDisk, open_segment};
use super::scan::{Advance, Scanner, Step};
use super::segment::{SEGMENT_HEADER_BYTES, parse_file_name};

/// The segments of a damaged journal.
#[derive(Debug)]
pub struct Remains {
    /// Oldest first; `None` if the segment's header is unreadable.
    segments: Vec<Option<OnDisk>>,
}

/// An iterator over the caller's records in one segment, up to the first unreadable record.
#[derive(Debug)]
pub struct Stretch(Scanner);

/// The state of the end of a segment.
#[derive(Debug)]
struct Ending {
    /// The end of the last intact record.
    end: u64,
    /// The last sequence number in the segment, if any.
    sequence: Option<u64>,
    /// Set if garbage follows the last intact record, or a synced offset extends beyond it.
    is_uncertain: bool,
    has_seal: bool,
}

impl Remains {
    /// Finds the segments in `dir`. Unreadable files count as damage and cause no error.
    #[must_use]
    pub fn find(vfs: &dyn Vfs, dir: &Path, store_id: u128) -> Self {
        let mut numbers: Vec<u64> = vfs
            .list(dir)
            .unwrap_or_default()
            .iter()
            .filter_map(|path| parse_file_name(path.file_name().and_then(OsStr::to_str)?))
            .collect();
        numbers.sort_unstable();
        let open = |number| open_segment(vfs, dir, store_id, number).ok();
        Self { segments: numbers.into_iter().map(open).collect() }
    }

    /// Returns an upper bound on the sequence number of the last appended record, or `None` if the end of the journal
    /// is damaged or missing.
    ///
    /// The guarantee is the same as for a journal that opens: if the final records are lost and nothing was written
    /// after them, the loss is undetectable.
    #[must_use]
    pub fn last_sequence(&self) -> Option<u64> {
        for (newer, segment) in self.segments.iter().rev().enumerate() {
            let ending = Ending::of(segment.as_ref()?)?;
            if ending.is_uncertain || (ending.has_seal && newer == 0) {
                return None;
            }
            // A prepared segment may still be empty.
            if ending.sequence.is_some() {
                return ending.sequence;
            }
        }
        None
    }

    /// Visits all intact records of the caller, oldest first, including those after damage. The flag is set if records
    /// may be missing before the visited one.
    pub fn visit(&self, mut each: impl FnMut(Record, bool)) {
        let mut follows_gap = true;
        for segment in &self.segments {
            let Some(segment) = segment else {
                follows_gap = true;
                continue;
            };
            // Only a seal proves that the end of a segment is intact.
            let mut is_sealed = false;
            let mut read = |scanner: &mut Scanner, follows_gap: &mut bool| {
                let mut end = None;
                while let Ok(Step::Record(found)) = scanner.step() {
                    let RecordHeader { kind, sequence, .. } = found.header;
                    (end, is_sealed) = (Some(found.end), kind == kind::SEAL);
                    if !kind::is_own(kind) {
                        let payload = Bytes::copy_from_slice(found.payload);
                        each(Record { kind, sequence, payload }, std::mem::take(follows_gap));
                    }
                }
                end
            };
            let mut scanner = scanner(segment, segment.len);
            let mut end = read(&mut scanner, &mut follows_gap).unwrap_or(0);
            let mut later = Vec::new();
            // A failed read only hides further records.
            let _unreadable = scanner.scan_remainder(|offset, _| later.push(offset)).is_err();
            for offset in later {
                if offset >= end {
                    follows_gap = true;
                    scanner.skip_to(offset);
                    end = read(&mut scanner, &mut follows_gap).unwrap_or(end);
                }
            }
            follows_gap |= !is_sealed;
        }
    }

    /// Returns the readable prefix of each segment, oldest first.
    pub fn stretches(&self) -> impl Iterator<Item = Stretch> {
        self.segments.iter().flatten().map(|segment| Stretch(scanner(segment, segment.len)))
    }
}

impl Iterator for Stretch {
    type Item = Record;

    fn next(&mut self) -> Option<Record> {
        loop {
            let Ok(Step::Record(found)) = self.0.step() else { return None };
            let RecordHeader { kind, sequence, .. } = found.header;
            if !kind::is_own(kind) {
                return Some(Record {
                    kind,
                    sequence,
                    payload: Bytes::copy_from_slice(found.payload),
                });
            }
        }
    }
}

impl Ending {
    /// Scans a segment. Returns `None` if the file is unreadable.
    fn of(segment: &OnDisk) -> Option<Self> {
        let mut ending = Self {
            end: SEGMENT_HEADER_BYTES,
            sequence: None,
            is_uncertain: false,
            has_seal: false,
        };
        let mut synced_offset = segment.header.published_end;
        let mut visit = |offset: u64, header: &RecordHeader| {
            ending.end = offset + header.record_bytes();
            synced_offset = synced_offset.max(header.durable_to);
            match header.kind {
                kind::SEAL => ending.has_seal = true,
                kind::JOINT => {}
                _ => ending.sequence = Some(header.sequence),
            }
        };
        let mut scanner = scanner(segment, segment.len);
        while let Advance::Record { offset, header } = scanner.advance().ok()? {
            visit(offset, &header);
        }
        let used_to = scanner.scan_remainder(&mut visit).ok()?;
        ending.is_uncertain = synced_offset > ending.end || used_to > ending.end;
        Some(ending)
    }
}

#[cfg(test)]
mod tests {
    use lsm_table::vfs::MemVfs;

    use super::super::tests::{append, open, options};
    use super::*;

    const RECORDS: u64 = 60;

    /// Creates a journal of several segments that ends with a sync note.
    fn journal() -> (MemVfs, Vec<std::path::PathBuf>) {
        let vfs = MemVfs::new(1);
        let (mut journal, _) = open(&vfs, options(4096)).expect("a new journal");
        for n in 1..=RECORDS {
            append(&mut journal, n).expect("appended");
            journal.sync().expect("synced");
        }
        journal.note_durable().expect("noted");
        drop(journal);
        let files: Vec<_> = vfs.files().into_iter().filter(|f| f.extension().is_some()).collect();
        assert!(files.len() > 2, "several segments: {files:?}");
        (vfs, files)
    }

    fn remains(vfs: &MemVfs, files: &[std::path::PathBuf]) -> Remains {
        let dir = files.first().and_then(|file| file.parent()).expect("a directory");
        Remains::find(vfs, dir, options(4096).store_id)
    }

    #[test]
    fn last_sequence_survives_bit_flips() {
        let (vfs, files) = journal();
        assert_eq!(remains(&vfs, &files).last_sequence(), Some(RECORDS), "nothing is damaged");
        let mut known = 0;
        for file in &files {
            let len = vfs.content(file).expect("there").len() as u64;
            for at in (0..len).step_by(7) {
                vfs.flip(file, at, 1).expect("flipped");
                match remains(&vfs, &files).last_sequence() {
                    Some(last) => {
                        assert!(last >= RECORDS, "{} at {at}: {last} is too low", file.display());
                        known += 1;
                    }
                    None => {
                        assert_eq!(
                            Some(file),
                            files.last(),
                            "only the newest segment hides the end"
                        )
                    }
                }
                vfs.flip(file, at, 1).expect("flipped back");
            }
        }
        assert!(known > 1_000, "the end was known {known} times");
    }

    #[test]
    fn last_sequence_is_unknown_after_truncation() {
        let (vfs, files) = journal();
        let last = files.last().expect("some");
        let content = vfs.content(last).expect("there");
        let used = content.iter().rposition(|byte| *byte != 0).expect("some") + 1;
        vfs.replace(last, &content[..used - 40]).expect("cut");
        assert_eq!(remains(&vfs, &files).last_sequence(), None, "records were truncated");
        vfs.unlink(last).expect("removed");
        assert_eq!(remains(&vfs, &files).last_sequence(), None, "a segment is gone");
    }

    #[test]
    fn segments_are_read_up_to_damage() {
        let (vfs, files) = journal();
        let whole: usize = remains(&vfs, &files).stretches().map(Iterator::count).sum();
        let middle = &files[1];
        vfs.flip(middle, 2000, 1).expect("flipped");
        let found = remains(&vfs, &files);
        let stretches: Vec<Vec<Record>> = found.stretches().map(Iterator::collect).collect();
        assert_eq!(stretches.len(), files.len(), "one for each segment");
        assert!(stretches.iter().map(Vec::len).sum::<usize>() < whole, "something is missing");
        assert!(stretches.iter().all(|stretch| !stretch.is_empty()), "but not all of a segment");
    }
}
