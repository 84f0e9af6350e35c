//! The snapshot file format: JSON lines compressed with zstd, readable with standard tools.
//!
//! ```text
//! {"format":"kv-snapshot","version":1,"cluster_id":"…","revision":812,"created":"2026-01-31T12:00:00Z"}
//! {"lease":57,"ttl_ms":10000}
//! {"key":"a","value":"1","create_revision":2,"mod_revision":9,"version":3,"lease":57}
//! {"keys":1,"leases":1,"xxh3":"0123456789abcdef"}
//! ```
//!
//! Leases precede keys. Keys are sorted, and formatted as by `range -o json`. The last line counts both, and has the
//! XXH3-64 of all preceding uncompressed bytes; a file without it is incomplete.
//!
//! The first line also has the users and roles (`saved_access`). If there are any, the version is 2, so that an older `kvctl`
//! refuses the file instead of restoring the keys unprotected.
//!
//! The first line names the `incarnation`, unless it is the first. An encrypted snapshot is this file inside an age file.
//!
//! Reading and writing need memory only for one line and the lease ids.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use kv_client::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kv_formats::jsonl::{
    Fields, Object, item,
    lines::{self, Found, LINE_BYTES_MAX, Lines},
};
use kv_types::{
    IncarnationId, KeyValue, LeaseId, Revision,
    ttl::{LONG_TTL_MS_MAX, TTL_MS_MIN},
};
use xxhash_rust::xxh3::Xxh3;

use super::{Input, SavedAccess};
use crate::error::BackupError;
use crate::keys::{self, Keys};

const FORMAT: &str = "kv-snapshot";
/// The newest version that this program reads.
const VERSION: u64 = 2;
/// zstd's default level. Higher ones are much slower and save little.
pub(crate) const COMPRESSION: i32 = 3;

/// The first line of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Head {
    /// The id of the source cluster.
    pub cluster_id: String,
    /// The incarnation of that cluster.
    pub incarnation: IncarnationId,
    /// The revision at which the keys were read.
    pub revision: Revision,
    /// The start time, in RFC 3339 format.
    pub created: String,
    /// The users, roles and auth state.
    pub access: SavedAccess,
    /// Whether peers needed a certificate. Like the next, it is a setting of the nodes, which a restore can only check.
    pub had_peer_certificates: bool,
    /// Whether clients needed a certificate.
    pub had_client_certificates: bool,
}

impl Head {
    /// Returns the oldest format version that can hold the snapshot.
    fn version(&self) -> u64 {
        if matches!(&self.access, SavedAccess::Complete(backup, _) if !backup.is_empty()) {
            2
        } else {
            1
        }
    }
}

/// The last line of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Totals {
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// The checksum of the other lines.
    pub checksum: Checksum,
}

/// The checksum of all lines but the last, which also identifies the snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Checksum(u64);

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A line between the first and the last.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// A lease.
    Lease {
        /// Its id.
        id: LeaseId,
        /// Its full TTL.
        ttl_ms: u64,
    },
    /// A key.
    Key(KeyValue),
}

/// A snapshot writer.
#[expect(missing_debug_implementations, reason = "the encoder and the hasher have none")]
pub struct Writer<W: Write> {
    out: BufWriter<zstd::Encoder<'static, W>>,
    hash: Xxh3,
    keys: u64,
    leases: u64,
}

impl<W: Write> Writer<W> {
    /// Writes the first line.
    pub fn begin(out: W, head: &Head) -> io::Result<Self> {
        let out = BufWriter::new(zstd::Encoder::new(out, COMPRESSION)?);
        let mut writer = Self { out, hash: Xxh3::new(), keys: 0, leases: 0 };
        let mut first = Object::new()
            .with("format", FORMAT)
            .with("version", head.version())
            .with("cluster_id", head.cluster_id.as_str())
            .with("revision", head.revision.0)
            .with("created", head.created.as_str());
        if head.incarnation != IncarnationId::default() {
            first = first.with("incarnation", head.incarnation.to_string());
        }
        if head.had_peer_certificates {
            first = first.with("peer_certificates", true);
        }
        if head.had_client_certificates {
            first = first.with("client_certificates", true);
        }
        writer.line(&head.access.write(first))?;
        Ok(writer)
    }

    fn line(&mut self, object: &Object) -> io::Result<()> {
        let line = object.to_line() + "\n";
        self.hash.update(line.as_bytes());
        self.out.write_all(line.as_bytes())
    }

    /// Writes a line. Leases come first, and keys in ascending order.
    pub fn write(&mut self, record: &Record) -> io::Result<()> {
        match record {
            Record::Lease { id, ttl_ms } => {
                self.leases += 1;
                self.line(&Object::new().with("lease", id.0).with("ttl_ms", *ttl_ms))
            }
            Record::Key(found) => {
                self.keys += 1;
                self.line(&item(found, false))
            }
        }
    }

    /// Writes the last line. Nothing is synced.
    pub fn finish(mut self) -> io::Result<(W, Totals)> {
        let Self { keys, leases, .. } = self;
        let checksum = Checksum(self.hash.digest());
        let last = Object::new()
            .with("keys", keys)
            .with("leases", leases)
            .with("xxh3", checksum.to_string());
        self.line(&last)?;
        let encoder = self.out.into_inner().map_err(io::IntoInnerError::into_error)?;
        Ok((encoder.finish()?, Totals { keys, leases, checksum }))
    }
}

/// A blocking snapshot reader that validates all input.
#[expect(missing_debug_implementations, reason = "the hasher has none")]
pub struct Reader {
    name: String,
    lines: Lines,
    buffer: Vec<u8>,
    hash: Xxh3,
    /// A second hash of the same lines. See [`Verified::secret`](super::Verified::secret).
    pub(super) secret: Xxh3,
    head: Head,
    leases: BTreeSet<LeaseId>,
    keys: u64,
    last_key: Option<bytes::Bytes>,
    totals: Option<Totals>,
}

impl Reader {
    /// Opens a file and reads its first line.
    ///
    /// # Errors
    /// [`BackupError::Io`] if it cannot be read; [`BackupError::BadFile`] if it is not a snapshot, or has a newer version.
    pub fn open(path: &Path, keys: &Keys) -> Result<Self, BackupError> {
        Self::new(lines::name(path), Lines::open(path), keys)
    }

    /// Starts another pass over `input`. Fails like [`open`](Self::open).
    pub fn rewind(input: &Input) -> Result<Self, BackupError> {
        Self::new(input.name.clone(), input.rewound().and_then(Lines::from_file), &input.keys)
    }

    fn new(name: String, lines: io::Result<Lines>, keys: &Keys) -> Result<Self, BackupError> {
        let mut lines = lines.map_err(|error| BackupError::io(name.clone(), error))?;
        if lines.magic() == keys::ARMORED_MAGIC {
            let hint = "if it is an armored age file, decrypt it with `age --decrypt`, and pass `-` as the file";
            return Err(BackupError::usage(
                format!("{name} is in PEM format, not a snapshot"),
                hint,
            ));
        }
        if lines.magic() == keys::MAGIC {
            let plain = lines.through(|file| keys.decrypt(&name, file))?;
            lines = plain.map_err(|error| BackupError::BadFile {
                message: format!("{name} is damaged: {error}"),
            })?;
        }
        let mut reader = Self {
            name,
            lines,
            buffer: Vec::new(),
            hash: Xxh3::new(),
            secret: Xxh3::with_seed(1),
            head: Head::default(),
            leases: BTreeSet::new(),
            keys: 0,
            last_key: None,
            totals: None,
        };
        let first = reader.line()?;
        reader.head = first.and_then(read_head).map_err(|reason| reader.bad(&reason))?;
        reader.hash.update(&reader.buffer);
        reader.secret.update(&reader.buffer);
        Ok(reader)
    }

    /// Returns the first line.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// Returns the file size and a counter of the bytes read, for progress reporting.
    pub fn progress(&self) -> (Option<u64>, Arc<AtomicU64>) {
        (self.lines.bytes(), self.lines.bytes_read())
    }

    /// Returns the totals, once [`next`](Self::next) has reached the end.
    pub(crate) fn totals(&self) -> Option<Totals> {
        self.totals
    }

    /// Returns the next lease or key, or `None` at the end, once the counts and the checksum are verified.
    ///
    /// # Errors
    /// [`BackupError::Io`]; [`BackupError::BadFile`] with the line and what is wrong with it.
    #[expect(clippy::should_implement_trait, reason = "an error ends the file, unlike an item")]
    pub fn next(&mut self) -> Result<Option<Record>, BackupError> {
        if self.totals.is_some() {
            return Ok(None);
        }
        let read = self.line()?.and_then(|object| self.record(object));
        let record = read.map_err(|reason| self.bad(&reason))?;
        if record.is_some() {
            self.hash.update(&self.buffer);
            self.secret.update(&self.buffer);
        } else {
            self.expect_end()?;
        }
        Ok(record)
    }

    /// Fails if no cluster accepts the last `record`. Only a file from another program can have such a one.
    pub(super) fn check_restorable(&self, record: &Record) -> Result<(), BackupError> {
        let (what, size, permitted) = match record {
            Record::Lease { ttl_ms, .. } => ("a TTL in ms", *ttl_ms, TTL_MS_MIN..=LONG_TTL_MS_MAX),
            Record::Key(it) if it.value.len() > VALUE_BYTES_MAX => {
                ("a value's size", it.value.len() as u64, 0..=VALUE_BYTES_MAX as u64)
            }
            Record::Key(it) => ("a key's size", it.key.len() as u64, 1..=KEY_BYTES_MAX as u64),
        };
        if permitted.contains(&size) {
            return Ok(());
        }
        let (min, max) = permitted.into_inner();
        Err(self.bad(&format!("cannot be restored: {what} must be {min} to {max}, and is {size}")))
    }

    /// Reads a line. The inner error describes invalid content.
    fn line(&mut self) -> Result<Result<Fields, String>, BackupError> {
        Ok(match self.lines.next(&mut self.buffer) {
            Ok(Found::Line) => Fields::parse_stored(&self.buffer),
            Ok(Found::TooLong) => Err(format!("longer than {LINE_BYTES_MAX} bytes")),
            Ok(Found::End) => Err("the file is truncated: its last line is missing".to_owned()),
            Err(error) => Err(self.unreadable(error)?),
        })
    }

    /// Describes a read error that indicates a damaged file. An OS error is returned as `Err`.
    fn unreadable(&self, error: io::Error) -> Result<String, BackupError> {
        if error.raw_os_error().is_some() {
            return Err(BackupError::io(self.name.clone(), error));
        }
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return Ok("the file is truncated: the compressed data ends here or later".to_owned());
        }
        Ok(format!("the compressed data is damaged here or later: {error}"))
    }

    fn bad(&self, reason: &str) -> BackupError {
        BackupError::BadFile {
            message: format!("{} line {}: {reason}", self.name, self.lines.number()),
        }
    }

    fn record(&mut self, mut line: Fields) -> Result<Option<Record>, String> {
        if line.has("xxh3") {
            self.totals = Some(self.check_totals(line)?);
            return Ok(None);
        }
        let lease = line.required("lease", Fields::number)?;
        if line.has("ttl_ms") {
            let ttl_ms = line.required("ttl_ms", Fields::number)?;
            if self.keys > 0 || !self.leases.insert(LeaseId(lease)) {
                return Err(format!("lease {lease} occurs twice, or after the first key"));
            }
            return Ok(Some(Record::Lease { id: LeaseId(lease), ttl_ms }));
        }
        let mut number = |name| line.required(name, Fields::number);
        let found = KeyValue {
            create_revision: Revision(number("create_revision")?),
            mod_revision: Revision(number("mod_revision")?),
            version: number("version")?,
            lease: LeaseId(lease),
            key: line.required("key", Fields::bytes)?,
            value: line.required("value", Fields::bytes)?,
        };
        if self.last_key.as_ref().is_some_and(|last| *last >= found.key) {
            return Err("keys are out of order".to_owned());
        }
        if found.lease != LeaseId::NONE && !self.leases.contains(&found.lease) {
            return Err(format!("its lease {} is not in the snapshot", found.lease));
        }
        self.last_key = Some(found.key.clone());
        self.keys += 1;
        Ok(Some(Record::Key(found)))
    }

    fn check_totals(&self, mut last: Fields) -> Result<Totals, String> {
        let checksum = Checksum(self.hash.digest());
        let (keys, leases) = (self.keys, self.leases.len() as u64);
        let (stated_keys, stated_leases) =
            (last.required("keys", Fields::number)?, last.required("leases", Fields::number)?);
        if (stated_keys, stated_leases) != (keys, leases) {
            return Err(format!(
                "expected {stated_keys} keys and {stated_leases} leases, found {keys} and {leases}"
            ));
        }
        let stated = last.required("xxh3", Fields::text)?;
        if stated != checksum.to_string() {
            return Err(format!(
                "checksum mismatch, the file was changed: expected {stated}, found {checksum}"
            ));
        }
        Ok(Totals { keys, leases, checksum })
    }

    /// Checks that nothing follows the last line.
    fn expect_end(&mut self) -> Result<(), BackupError> {
        let reason = match self.lines.next(&mut self.buffer) {
            Ok(Found::End) => return Ok(()),
            Ok(Found::Line | Found::TooLong) => "unexpected data after the last line".to_owned(),
            Err(error) => self.unreadable(error)?,
        };
        Err(self.bad(&reason))
    }
}

fn read_head(mut line: Fields) -> Result<Head, String> {
    if line.text("format").ok().flatten().as_deref() != Some(FORMAT) {
        return Err("not a kvctl snapshot".to_owned());
    }
    let version = line.required("version", Fields::number)?;
    if version > VERSION {
        return Err(format!(
            "snapshot version {version} is not supported, only up to {VERSION}: use a newer kvctl"
        ));
    }
    let incarnation = line.text("incarnation")?.map(|it| it.parse()).transpose()?;
    Ok(Head {
        incarnation: incarnation.unwrap_or_default(),
        cluster_id: line.required("cluster_id", Fields::text)?,
        revision: Revision(line.required("revision", Fields::number)?),
        created: line.required("created", Fields::text)?,
        access: SavedAccess::read(&mut line)?,
        had_peer_certificates: line.flag("peer_certificates")?,
        had_client_certificates: line.flag("client_certificates")?,
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use bytes::Bytes;

    use super::*;

    fn key(key: &'static [u8], value: &'static [u8], lease: LeaseId) -> Record {
        Record::Key(KeyValue {
            key: Bytes::from_static(key),
            value: Bytes::from_static(value),
            create_revision: Revision(2),
            mod_revision: Revision(9),
            version: 3,
            lease,
        })
    }

    fn head() -> Head {
        Head {
            cluster_id: "c1".to_owned(),
            incarnation: IncarnationId(0),
            revision: Revision(812),
            created: "2026-01-31T12:00:00Z".to_owned(),
            ..Head::default()
        }
    }

    fn records() -> Vec<Record> {
        vec![
            Record::Lease { id: LeaseId(57), ttl_ms: 10_000 },
            key(b"a", b"1", LeaseId(57)),
            key(b"b\n\"", b"", LeaseId::NONE),
            key(b"c\xff", b"\0\xfe", LeaseId::NONE),
        ]
    }

    fn written() -> (Vec<u8>, Totals) {
        let mut writer = Writer::begin(Vec::new(), &head()).unwrap();
        for record in records() {
            writer.write(&record).unwrap();
        }
        writer.finish().unwrap()
    }

    /// Reads a file with these bytes, and returns its contents or the error message.
    fn read(bytes: &[u8]) -> Result<(Head, Vec<Record>, Totals), String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        let stated = |failure: BackupError| {
            assert_matches!(failure, BackupError::BadFile { .. });
            failure.to_string().replace(&lines::name(file.path()), "FILE")
        };
        let mut reader = Reader::open(file.path(), &Keys::default()).map_err(stated)?;
        let mut found = Vec::new();
        while let Some(record) = reader.next().map_err(stated)? {
            found.push(record);
        }
        Ok((reader.head().clone(), found, reader.totals().unwrap()))
    }

    #[test]
    fn round_trips_in_the_documented_format() {
        let (bytes, totals) = written();
        assert_eq!(read(&bytes), Ok((head(), records(), totals)));
        let plain = zstd::decode_all(&*bytes).unwrap();
        let expected = concat!(
            r#"{"format":"kv-snapshot","version":1,"cluster_id":"c1","revision":812,"created":"2026-01-31T12:00:00Z"}"#,
            "\n",
            r#"{"lease":57,"ttl_ms":10000}"#,
            "\n",
            r#"{"key":"a","value":"1","create_revision":2,"mod_revision":9,"version":3,"lease":57}"#,
            "\n",
            r#"{"key":"b\n\"","value":"","create_revision":2,"mod_revision":9,"version":3,"lease":0}"#,
            "\n",
            r#"{"key_base64":"Y/8=","value_base64":"AP4=","create_revision":2,"mod_revision":9,"version":3,"lease":0}"#,
            "\n",
        );
        let last = format!("{{\"keys\":3,\"leases\":1,\"xxh3\":\"{}\"}}\n", totals.checksum);
        assert_eq!(String::from_utf8(plain.clone()).unwrap(), expected.to_owned() + &last);
        assert_eq!(read(&plain), Ok((head(), records(), totals)), "uncompressed, too");
    }

    #[test]
    fn file_that_no_cluster_accepts_is_not_valid() {
        let sized = |key_bytes, value_bytes| {
            let Record::Key(item) = key(b"", b"", LeaseId::NONE) else { unreachable!() };
            let (key, value) = (vec![b'k'; key_bytes].into(), vec![b'v'; value_bytes].into());
            Record::Key(KeyValue { key, value, ..item })
        };
        let lease = |ttl_ms| Record::Lease { id: LeaseId(1), ttl_ms };
        for (within, beyond) in [
            (sized(1, 0), sized(0, 0)),
            (sized(KEY_BYTES_MAX, 0), sized(KEY_BYTES_MAX + 1, 0)),
            (sized(1, VALUE_BYTES_MAX), sized(1, VALUE_BYTES_MAX + 1)),
            (lease(TTL_MS_MIN), lease(TTL_MS_MIN - 1)),
            (lease(LONG_TTL_MS_MAX), lease(LONG_TTL_MS_MAX + 1)),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), written().0).unwrap();
            let reader = Reader::open(file.path(), &Keys::default()).unwrap();
            reader.check_restorable(&within).unwrap();
            let refusal = reader.check_restorable(&beyond).unwrap_err().to_string();
            assert!(refusal.contains("line 1: cannot be restored"), "{refusal}");
        }
    }

    #[test]
    fn rejects_any_truncation() {
        let (bytes, _) = written();
        let plain = zstd::decode_all(&*bytes).unwrap();
        for whole in [bytes, plain] {
            // The final newline is optional.
            for cut in 0..whole.len() - 1 {
                let stated = read(&whole[..cut]).expect_err("cut");
                assert!(stated.starts_with("FILE line "), "cut to {cut}: {stated}");
            }
        }
    }

    #[test]
    fn detects_flipped_bits() {
        let (bytes, totals) = written();
        let plain = zstd::decode_all(&*bytes).unwrap();
        for whole in [bytes, plain] {
            // One bit of each byte.
            for byte in 0..whole.len() {
                let bit = byte * 3 % 8;
                let mut damaged = whole.clone();
                damaged[byte] ^= 1 << bit;
                // Some bits of a compressed file are insignificant.
                if let Ok(found) = read(&damaged) {
                    assert_eq!(found, (head(), records(), totals), "bit {bit} of byte {byte}");
                }
            }
        }
    }

    #[test]
    fn errors_include_the_line_number() {
        let plain = String::from_utf8(zstd::decode_all(&*written().0).unwrap()).unwrap();
        let stated = |from: &str, to: &str| {
            assert!(plain.contains(from), "{from}");
            read(plain.replacen(from, to, 1).as_bytes()).expect_err("changed")
        };
        assert_eq!(
            stated("\"version\":1", "\"version\":3"),
            "FILE line 1: snapshot version 3 is not supported, only up to 2: use a newer kvctl"
        );
        assert_eq!(
            read(b"{\"key\":\"a\",\"value\":\"1\"}\n"),
            Err("FILE line 1: not a kvctl snapshot".to_owned())
        );
        assert_eq!(
            stated("\"lease\":57}", "\"lease\":58}"),
            "FILE line 3: its lease 58 is not in the snapshot"
        );
        assert!(stated("\"value\":\"1\"", "\"value\":\"2\"").contains("the file was changed"));
        assert_eq!(
            stated("\"keys\":3", "\"keys\":4"),
            "FILE line 6: expected 4 keys and 1 leases, found 3 and 1"
        );
        let longer = read((plain.clone() + "{}\n").as_bytes()).expect_err("longer");
        assert_eq!(longer, "FILE line 7: unexpected data after the last line");
        assert!(stated("b\\n", "").ends_with("keys are out of order"));
    }
}
