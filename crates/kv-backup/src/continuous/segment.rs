//! Segments: the changes of consecutive, whole revisions, in a [`sealed`](super::sealed) file.
//!
//! ```text
//! {"format":"kv-backup","version":1,"cluster_id":"…","number":7,"after":811,"revision":813,…}
//! {}
//! {"key":"a","value":"1","create_revision":2,"mod_revision":812,"version":3,"lease":57,"ttl_ms":10000,"time_ms":…,"user":"ci"}
//! {"key":"b","mod_revision":813,"deleted":true,"time_ms":…}
//! ```
//!
//! The first line is the [`Header`]. If users or roles have changed, the second has them in `auth`, as a snapshot does.

use std::io::{BufWriter, IntoInnerError, Write as _};

use bytes::Bytes;
use kv_formats::jsonl::{Fields, Object, item};
use kv_types::{IncarnationId, KeyValue, LeaseId, Revision};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::destination::{Destination, FILE_BYTES_MAX};
use super::sealed::{Unsealed, Version, compress, encoding_failed, encrypt, seal};
use crate::error::BackupError;
use crate::keys::Keys;
use crate::snapshot::{COMPRESSION, SavedAccess};

pub(super) const FOLDER: &str = "changes";

pub(super) fn path(number: u64) -> String {
    format!("{FOLDER}/{number:012}.zst")
}

/// Lists the numbers and sizes of the segments from `first` on that have files of their own, in order.
pub(super) async fn list(from: &Destination, first: u64) -> Result<Vec<(u64, u64)>, BackupError> {
    let parse = |file: &str| {
        let number = file.rsplit_once('/')?.1.strip_suffix(".zst")?.parse().ok()?;
        (path(number) == file).then_some(number)
    };
    let after = first.checked_sub(1).map(path);
    let mut found = from.list(FOLDER, after.as_deref(), parse).await?;
    found.sort_unstable();
    Ok(found)
}

/// The place of a segment in the backup.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) cluster_id: String,
    /// Segments are numbered consecutively, from 1.
    pub(super) number: u64,
    /// The first segment after the latest gap. Only a snapshot from there on can be the base for this segment.
    pub(super) since: u64,
    /// The first segment after the latest loss of changes. A chain that starts with another incarnation need not follow one.
    /// Releases before 0.6.0 do not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) last_loss: Option<u64>,
    /// The checksum of the previous segment.
    pub(super) previous: u64,
    /// The segment has all changes after this revision, up to and including `revision`.
    pub(super) after: Revision,
    pub(super) revision: Revision,
    /// The earlier segments have all changes until this time.
    pub(super) from_ms: u64,
    /// Together with this segment, they have all changes until this time.
    pub(super) until_ms: u64,
    /// Everything in the segment had happened by this time.
    pub(super) seen_ms: u64,
    /// The latest revision with changes, which may be in an earlier segment.
    pub(super) fingerprint: Option<Fingerprint>,
    /// Identifies the backup under any name; 0 in segments of release 0.4.0.
    #[serde(default)]
    pub(super) backup_id: u64,
    /// The incarnation of the cluster, if the writer could know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) incarnation: Option<IncarnationId>,
    /// Whether a recovery has started that incarnation. Releases before 0.7.0 do not record it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_recovered: bool,
    /// Whether its users are those of a later revision. A backlog starts with them, in case its writer does not get to the end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_later_access: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) encryption: Option<Encryption>,
}

/// The keys that a segment is encrypted to.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Encryption {
    /// A hash of the recipients. They are never taken from the destination, where anyone with access could replace them.
    pub(super) recipients: u64,
    /// The first segment that has these recipients.
    pub(super) since: u64,
}

impl Header {
    /// Returns whether changes before this segment are missing.
    pub(super) const fn follows_gap(&self) -> bool {
        self.since == self.number
    }
}

/// Distinguishes a revision from the one with the same number in another history. The cluster id does not: it is derived from
/// the initial members, so a cluster that is recreated on the same machines gets it again.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    pub(super) revision: Revision,
    pub(super) time_ms: Option<u64>,
    /// The sum of the hashes of its changes, which is independent of their order; 0 if it is withheld.
    digest: u64,
}

impl Fingerprint {
    pub(super) fn matches(&self, other: &Self) -> bool {
        // Older nodes report no time.
        let is_same_time = self.time_ms.zip(other.time_ms).is_none_or(|(a, b)| a == b);
        let is_same_content = self.digest == other.digest || self.digest == 0 || other.digest == 0;
        self.revision == other.revision && is_same_content && is_same_time
    }

    /// Withholds the digest, which would confirm guesses at an encrypted value.
    pub(super) const fn without_digest(self) -> Self {
        Self { digest: 0, ..self }
    }
}

/// A change to one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) revision: Revision,
    /// The new state of the key, or `None` if it was deleted.
    pub(super) now: Option<KeyValue>,
    /// The TTL of its lease, unless that had already ended when the change was read.
    pub(super) ttl_ms: Option<u64>,
    pub(super) time_ms: Option<u64>,
    pub(super) user: Option<String>,
}

impl From<KeyValue> for Entry {
    fn from(now: KeyValue) -> Self {
        let (key, revision) = (now.key.clone(), now.mod_revision);
        Self { key, revision, now: Some(now), ttl_ms: None, time_ms: None, user: None }
    }
}

impl Entry {
    pub(super) fn value(&self) -> &[u8] {
        self.now.as_ref().map_or(&[], |now| &now.value)
    }

    /// Returns the line, including the newline.
    pub(super) fn to_line(&self) -> String {
        let mut line = match &self.now {
            Some(now) => item(now, false),
            None => Object::new()
                .with_bytes("key", &self.key)
                .with("mod_revision", self.revision.0)
                .with("deleted", true),
        };
        if let Some(ttl_ms) = self.ttl_ms {
            line = line.with("ttl_ms", ttl_ms);
        }
        if let Some(time_ms) = self.time_ms {
            line = line.with("time_ms", time_ms);
        }
        if let Some(user) = &self.user {
            line = line.with("user", user.as_str());
        }
        line.to_line() + "\n"
    }

    pub(super) fn parse(line: &[u8]) -> Result<Self, String> {
        let mut line = Fields::parse_stored(line)?;
        let key = line.required("key", Fields::bytes)?;
        let revision = line.required("mod_revision", Fields::number)?;
        let now = if line.flag("deleted")? {
            None
        } else {
            Some(KeyValue {
                key: key.clone(),
                value: line.required("value", Fields::bytes)?,
                create_revision: Revision(line.required("create_revision", Fields::number)?),
                mod_revision: Revision(revision),
                version: line.required("version", Fields::number)?,
                lease: LeaseId(line.required("lease", Fields::number)?),
            })
        };
        let (ttl_ms, time_ms) = (line.number("ttl_ms")?, line.number("time_ms")?);
        Ok(Self {
            key,
            revision: Revision(revision),
            now,
            ttl_ms,
            time_ms,
            user: line.text("user")?,
        })
    }
}

/// The changes of a segment that is being built. They are compressed as they are added.
pub(super) struct Changes {
    out: BufWriter<zstd::Encoder<'static, Vec<u8>>>,
    /// The size of the lines before compression.
    pub(super) bytes: usize,
    /// All changes up to this revision were added.
    pub(super) revision: Revision,
    pub(super) fingerprint: Option<Fingerprint>,
}

impl Changes {
    pub(super) fn after(revision: Revision) -> Result<Self, BackupError> {
        let encoder = zstd::Encoder::new(Vec::new(), COMPRESSION).map_err(encoding_failed)?;
        Ok(Self { out: BufWriter::new(encoder), bytes: 0, revision, fingerprint: None })
    }

    pub(super) fn push(&mut self, entry: &Entry) -> Result<(), BackupError> {
        let Entry { revision, time_ms, .. } = *entry;
        let earlier =
            self.fingerprint.filter(|it| it.revision == revision).map_or(0, |it| it.digest);
        let digest = earlier.wrapping_add(xxh3_64_with_seed(entry.value(), xxh3_64(&entry.key)));
        self.fingerprint = Some(Fingerprint { revision, time_ms, digest });
        let line = entry.to_line();
        self.bytes += line.len();
        self.out.write_all(line.as_bytes()).map_err(encoding_failed)
    }

    /// Returns whether a reader would accept the file. Half of the limit is left for users and roles.
    pub(super) fn fits(&self) -> bool {
        self.out.get_ref().get_ref().len() as u64 <= FILE_BYTES_MAX / 2
    }

    /// Returns the file and its checksum. `access` is [`SavedAccess::Unknown`] if it has not changed.
    pub(super) fn seal(
        self,
        header: &Header,
        access: &SavedAccess,
        keys: &Keys,
    ) -> Result<(Bytes, u64), BackupError> {
        let encoder = self.out.into_inner().map_err(IntoInnerError::into_error);
        let changes = encoder.and_then(zstd::Encoder::finish).map_err(encoding_failed)?;
        let frames: [&[u8]; 2] = [&compress(&access.write(Object::new()).to_line())?, &changes];
        match header.encryption {
            Some(_) => seal(
                Version::Extended,
                header,
                &[&encrypt(&frames, keys).map_err(encoding_failed)?],
            ),
            None => seal(Version::Plain, header, &frames),
        }
    }
}

/// A segment with a valid checksum.
pub(super) struct Segment {
    pub(super) header: Header,
    /// The users and roles at `seen_ms`, if they have changed.
    pub(super) access: Option<SavedAccess>,
    file: Unsealed,
    /// The identities that were tried in vain, if only the header can be read.
    tried: Option<Keys>,
}

/// What the next segment must continue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) revision: Revision,
    /// The checksum of the previous segment; `None` after a snapshot.
    pub(super) checksum: Option<u64>,
}

impl Segment {
    pub(super) fn open(
        name: String,
        number: u64,
        file: &Bytes,
        keys: &Keys,
    ) -> Result<Self, BackupError> {
        let (header, mut file) = Unsealed::open::<Header>(name, file)?;
        if header.number != number {
            return Err(file.damaged(&format!("it is a copy of segment {}", header.number)));
        }
        if header.encryption.is_some() {
            match file.decrypt(keys) {
                Err(BackupError::Usage { .. }) => {
                    return Ok(Self { header, access: None, file, tried: Some(keys.clone()) });
                }
                decrypted => decrypted?,
            }
        }
        let access = file.next(|line| SavedAccess::read(&mut Fields::parse_stored(line)?))?;
        Ok(Self {
            header,
            access: access.filter(|it| *it != SavedAccess::Unknown),
            file,
            tried: None,
        })
    }

    /// Returns whether the segment is encrypted to a key that is missing.
    pub(super) const fn is_locked(&self) -> bool {
        self.tried.is_some()
    }

    pub(super) const fn checksum(&self) -> u64 {
        self.file.checksum
    }

    pub(super) const fn link(&self) -> Link {
        Link { revision: self.header.revision, checksum: Some(self.checksum()) }
    }

    /// Fails unless this segment continues the history of `cluster_id` at `link`, or declares a gap.
    pub(super) fn check_follows(&self, cluster_id: &str, link: Link) -> Result<(), BackupError> {
        let header = &self.header;
        let is_linked = link.checksum.is_none_or(|checksum| checksum == header.previous)
            && link.revision == header.after;
        if header.cluster_id == cluster_id && is_linked || header.follows_gap() {
            return Ok(());
        }
        Err(self
            .file
            .damaged("it does not continue the file before it; one is from another backup"))
    }

    /// Returns the next change.
    pub(super) fn next(&mut self) -> Result<Option<Entry>, BackupError> {
        match &self.tried {
            Some(keys) => Err(keys.lacking(self.file.name())),
            None => self.file.next(Entry::parse),
        }
    }
}
