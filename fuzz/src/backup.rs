//! Snapshot files and continuous backups.
//!
//! A fuzzer cannot guess a checksum, so the input is uncompressed text with placeholders for them.

use std::{fs, path::Path, sync::Arc};

use kv_backup::{
    BackupError, Keys, Observer, Progress, Warning,
    continuous::{Catalog, Destination, Period, Target, Users, rebuild, verify},
    snapshot::{Reader, read_all},
};
use kv_types::Revision;
use xxhash_rust::xxh3::xxh3_64;

use crate::{RUNTIME, first_line};

/// Separates the files of a backup. The first line of each is `s` for a snapshot, `c` for a segment or `i` for the index,
/// followed by the numbers in its name.
const SEPARATOR: u8 = 0x0c;
/// The start of the skippable zstd frame that holds the checksum of a segment or of the index.
const CHECKSUM_FRAME: [u8; 8] = [0x50, 0x2a, 0x4d, 0x18, 8, 0, 0, 0];

#[derive(Debug)]
struct Silent;

impl Observer for Silent {
    fn note(&self, _message: &str) {}

    fn warn(&self, _warning: Warning, _message: &str) {}

    fn progress(&self, _total: Option<u64>) -> Box<dyn Progress> {
        Box::new(Self)
    }
}

impl Progress for Silent {
    fn show(&self, _steps: u64, _done: u64, _things: &str) {}
}

/// Verifies a snapshot file, in which `CHECKSUM` stands for the checksum.
pub fn snapshot_file(input: &[u8]) -> bool {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, with_checksum(input)).unwrap();
    Reader::open(file.path(), &Keys::default()).and_then(|reader| read_all(reader, &Silent)).is_ok()
}

/// Verifies and restores a backup, in which `PREVIOUS` stands for the checksum of the preceding segment.
pub fn backup_files(input: &[u8]) -> bool {
    let directory = tempfile::tempdir().unwrap();
    write_backup(directory.path(), input);
    let from = Destination::open(directory.path(), Arc::new(Silent)).unwrap();
    let restore = async {
        let report = verify(&from).await?;
        let catalog = Catalog::read_existing(&from).await?;
        let middle = |it: &Period| {
            [
                Target::Revision(Revision(it.first.0.midpoint(it.last.0))),
                Target::Time(it.from_ms.midpoint(it.until_ms)),
            ]
        };
        for target in report.periods.iter().flat_map(middle).chain([Target::Latest]) {
            let rebuilt = rebuild(&from, &catalog, target, Users::WithoutWithdrawn).await?;
            // A restore reads this file after it has claimed the cluster, when it is too late to fail.
            let read = Reader::rewind(&rebuilt.snapshot).and_then(|it| read_all(it, &Silent));
            assert_eq!(read.expect("a rebuilt snapshot is valid").totals, rebuilt.totals);
        }
        Ok::<_, BackupError>(report.problems.is_empty())
    };
    RUNTIME.block_on(restore).unwrap_or(false)
}

fn write_backup(directory: &Path, input: &[u8]) {
    for folder in ["changes", "snapshots"] {
        fs::create_dir(directory.join(folder)).unwrap();
    }
    let mut previous = 0;
    for (name, content) in input.split(|byte| *byte == SEPARATOR).map(first_line) {
        let is_plain = |byte: &u8| byte.is_ascii_digit() || *byte == b'-';
        let Some((kind, number)) = name.split_first() else { continue };
        if number.len() > 64 || !number.iter().all(is_plain) {
            continue;
        }
        let number = String::from_utf8_lossy(number);
        let (path, content) = match kind {
            b's' => (format!("snapshots/{number}.zst"), with_checksum(content)),
            b'c' => {
                let content = replace(content, "PREVIOUS", |_| previous.to_string());
                previous = xxh3_64(&content);
                (format!("changes/{number}.zst"), sealed(&content))
            }
            _ => ("index.zst".to_owned(), sealed(content)),
        };
        fs::write(directory.join(path), content).unwrap();
    }
}

fn sealed(content: &[u8]) -> Vec<u8> {
    [content, &CHECKSUM_FRAME, &xxh3_64(content).to_le_bytes()].concat()
}

fn with_checksum(snapshot: &[u8]) -> Vec<u8> {
    replace(snapshot, "CHECKSUM", |before| {
        let lines = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        format!("{:016x}", xxh3_64(&before[..lines]))
    })
}

/// Replaces the first `placeholder` with a function of the text before it.
fn replace(text: &[u8], placeholder: &str, with: impl FnOnce(&[u8]) -> String) -> Vec<u8> {
    match text.windows(placeholder.len()).position(|it| it == placeholder.as_bytes()) {
        Some(at) => {
            [&text[..at], with(&text[..at]).as_bytes(), &text[at + placeholder.len()..]].concat()
        }
        None => text.to_vec(),
    }
}
