//! The container of segments and of the index: JSON lines compressed with zstd, followed by a checksum.
//!
//! ```text
//! zstd frame        {"format":"kv-backup","version":1,…}
//! zstd frames       further lines, if any
//! skippable frame   the XXH3-64 of all preceding bytes, little-endian
//! ```
//!
//! `zstdcat` prints the lines. Since the checksum covers the compressed bytes, damage is found before anything is parsed.
//!
//! In an encrypted file, the frames after the first are an age file inside one skippable frame. A writer, which has no secret key,
//! can thus still check the file and read its first line.

use std::io::{self, Cursor, Write as _};

use bytes::Bytes;
use kv_formats::jsonl::lines::{Found, Lines};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::BackupError;
use crate::keys::Keys;
use crate::snapshot::COMPRESSION;

const FORMAT: &str = "kv-backup";
/// The magic number of the skippable frame that holds encrypted frames.
const ENCRYPTED_FRAME: [u8; 4] = [0x52, 0x2a, 0x4d, 0x18];
/// The magic number of a skippable frame, and the length of its content.
const CHECKSUM_FRAME: [u8; 8] = [0x50, 0x2a, 0x4d, 0x18, 8, 0, 0, 0];

/// The version of a file. Each has the lowest that suffices, so that older programs can read it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Version {
    Plain = 1,
    /// The backup is encrypted, or has packs.
    Extended = 2,
}

impl Version {
    pub(super) const fn of(is_extended: bool) -> Self {
        if is_extended { Self::Extended } else { Self::Plain }
    }
}

#[derive(Serialize, Deserialize)]
struct FirstLine<T> {
    format: String,
    version: u64,
    #[serde(flatten)]
    head: T,
}

/// Returns a file and its checksum. `frames` are the compressed lines after the first.
pub(super) fn seal(
    version: Version,
    head: &impl Serialize,
    frames: &[&[u8]],
) -> Result<(Bytes, u64), BackupError> {
    let first = FirstLine { format: FORMAT.to_owned(), version: version as u64, head };
    let mut file = compress(&serde_json::to_string(&first).map_err(encoding_failed)?)?;
    frames.iter().for_each(|frame| file.extend_from_slice(frame));
    let checksum = xxh3_64(&file);
    file.extend(CHECKSUM_FRAME.into_iter().chain(checksum.to_le_bytes()));
    Ok((file.into(), checksum))
}

/// Returns a frame that holds other frames, encrypted.
pub(super) fn encrypt(frames: &[&[u8]], keys: &Keys) -> io::Result<Vec<u8>> {
    let mut out = keys.encrypt([ENCRYPTED_FRAME, [0; 4]].concat())?;
    frames.iter().try_for_each(|frame| out.write_all(frame))?;
    let mut frame = out.finish()?;
    let length = u32::try_from(frame.len() - 8).map_err(io::Error::other)?;
    frame[4..8].copy_from_slice(&length.to_le_bytes());
    Ok(frame)
}

/// Returns a frame that holds one line.
pub(super) fn compress(line: &str) -> Result<Vec<u8>, BackupError> {
    zstd::bulk::compress(format!("{line}\n").as_bytes(), COMPRESSION).map_err(encoding_failed)
}

pub(super) fn encoding_failed(error: impl Into<io::Error>) -> BackupError {
    BackupError::io("encoding the backup", error.into())
}

/// A file with a valid checksum, positioned after its first line.
pub(super) struct Unsealed {
    name: String,
    pub(super) checksum: u64,
    content: Bytes,
    lines: Lines,
    buffer: Vec<u8>,
}

impl Unsealed {
    /// Verifies the file called `name`, and parses its first line.
    pub(super) fn open<T: DeserializeOwned>(
        name: String,
        file: &Bytes,
    ) -> Result<(T, Self), BackupError> {
        let parts = file.split_last_chunk().and_then(|(rest, checksum)| {
            Some((rest.strip_suffix(&CHECKSUM_FRAME)?, u64::from_le_bytes(*checksum)))
        });
        let (content, checksum) = parts.ok_or_else(|| damaged(&name, "it is truncated"))?;
        if xxh3_64(content) != checksum {
            return Err(damaged(&name, "checksum mismatch"));
        }
        let content = file.slice_ref(content);
        let lines = Lines::new(Box::new(Cursor::new(content.clone())), None);
        let lines = lines.map_err(|error| damaged(&name, &error.to_string()))?;
        let mut this = Self { name, checksum, content, lines, buffer: Vec::new() };
        let first = this.next(|line| {
            kv_formats::jsonl::check_size(line)?;
            serde_json::from_slice::<FirstLine<serde_json::Value>>(line)
                .map_err(|it| it.to_string())
        })?;
        let first = first.filter(|first| first.format == FORMAT);
        let first = first.ok_or_else(|| this.damaged("it is not part of a backup"))?;
        if first.version > Version::Extended as u64 {
            let message = format!("{} has format version {}", this.name, first.version);
            return Err(BackupError::refused(message, "use a newer kvctl"));
        }
        let head = T::deserialize(first.head).map_err(|error| this.damaged(&error.to_string()))?;
        Ok((head, this))
    }

    /// Continues with the encrypted lines. Fails with [`BackupError::Usage`] if `keys` has no identity for them.
    pub(super) fn decrypt(&mut self, keys: &Keys) -> Result<(), BackupError> {
        let first = zstd::zstd_safe::find_frame_compressed_size(&self.content).ok();
        let frame = first
            .and_then(|first| self.content.get(first..)?.strip_prefix(&ENCRYPTED_FRAME)?.get(4..));
        let frame =
            self.content.slice_ref(frame.ok_or_else(|| self.damaged("it is not encrypted"))?);
        let lines = Lines::new(Box::new(keys.decrypt(&self.name, Cursor::new(frame))?), None);
        self.lines = lines.map_err(|error| self.damaged(&error.to_string()))?;
        Ok(())
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Parses the next line, if there is one.
    pub(super) fn next<T>(
        &mut self,
        parse: impl FnOnce(&[u8]) -> Result<T, String>,
    ) -> Result<Option<T>, BackupError> {
        let parsed = match self.lines.next(&mut self.buffer) {
            Ok(Found::End) => return Ok(None),
            Ok(Found::Line) => parse(&self.buffer),
            Ok(Found::TooLong) => Err("too long".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        let number = self.lines.number();
        parsed.map(Some).map_err(|reason| self.damaged(&format!("line {number}: {reason}")))
    }

    pub(super) fn damaged(&self, reason: &str) -> BackupError {
        damaged(&self.name, reason)
    }
}

fn damaged(name: &str, reason: &str) -> BackupError {
    BackupError::BadFile { message: format!("{name} is damaged: {reason}") }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn open(file: Vec<u8>) -> Result<Value, &'static str> {
        let opened = Unsealed::open("FILE".to_owned(), &file.into());
        opened.map(|(head, _rest)| head).map_err(|error| match error {
            BackupError::BadFile { .. } => "damaged",
            BackupError::Write(_) => "refused",
            other @ (BackupError::Usage { .. }
            | BackupError::Read(_)
            | BackupError::Io { .. }
            | BackupError::Bucket { .. }) => panic!("{other}"),
        })
    }

    #[test]
    fn is_a_plain_zstd_file() {
        let (file, _) =
            seal(Version::Plain, &json!({"a": 1}), &[&compress("second").unwrap()]).unwrap();
        let plain = zstd::decode_all(&*file).unwrap();
        assert_eq!(plain, b"{\"format\":\"kv-backup\",\"version\":1,\"a\":1}\nsecond\n");
        assert_eq!(open(file.to_vec()), Ok(json!({"a": 1})));
    }

    #[test]
    fn detects_every_truncation_and_flipped_bit() {
        let (file, _) =
            seal(Version::Plain, &json!({"a": 1}), &[&compress("second").unwrap()]).unwrap();
        for byte in 0..file.len() {
            assert_eq!(open(file[..byte].to_vec()), Err("damaged"), "cut at {byte}");
            for bit in 0..8 {
                let mut flipped = file.to_vec();
                flipped[byte] ^= 1 << bit;
                assert_eq!(open(flipped), Err("damaged"), "bit {bit} of byte {byte}");
            }
        }
    }

    #[test]
    fn newer_version_is_not_mistaken_for_damage() {
        let mut file = compress(r#"{"format":"kv-backup","version":3}"#).unwrap();
        let checksum = xxh3_64(&file).to_le_bytes();
        file.extend(CHECKSUM_FRAME.into_iter().chain(checksum));
        assert_eq!(open(file), Err("refused"));
    }
}
