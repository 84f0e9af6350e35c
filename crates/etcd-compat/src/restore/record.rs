//! [`Record`]: the file that ties a data directory to the etcd database in it.
//!
//! It is named `IMPORTING` from before the directory is formatted, and `IMPORTED` once the import has ended. The stage is
//! `Agreed` in between only if the cluster is founded on this very database.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::Path};

use etcd_wire::member::DATABASE_PATH;
use kv_replica::{IMPORTED_FILE, IMPORTING_FILE};
use kv_types::{EtcdImport, ImportStage};
use lsm_store::{small_file, vfs::RealVfs};

const NAME: &str = "kv-server import";
const VERSION: u32 = 1;
const STAGES: [(ImportStage, &str); 3] = [
    (ImportStage::Comparing, "comparing"),
    (ImportStage::Agreed, "agreed"),
    (ImportStage::Done, "done"),
];

/// The size and the modification time of etcd's database. Its contents would not reveal a second restore of the same snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stamp {
    bytes: u64,
    seconds: i64,
    nanoseconds: i64,
}

impl Stamp {
    /// Returns the stamp of the database in `dir`, if there is one.
    pub(crate) fn of(dir: &Path) -> io::Result<Option<Self>> {
        match fs::metadata(dir.join(DATABASE_PATH)) {
            Ok(it) => Ok(Some(Self {
                bytes: it.len(),
                seconds: it.mtime(),
                nanoseconds: it.mtime_nsec(),
            })),
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns whether `found` is the same file. Archives often keep only whole seconds.
    pub(crate) fn matches(self, found: Self) -> bool {
        found == self || found == Self { nanoseconds: 0, ..self }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) import: EtcdImport,
    pub(crate) stamp: Stamp,
    /// The log index at which the import ended, or 0.
    pub(crate) end_index: u64,
}

impl Record {
    pub(crate) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let read = |name| {
            let Some(mut fields) = small_file::read(&RealVfs, &dir.join(name), NAME, VERSION)?
            else {
                return Ok(None);
            };
            let stage = |text: &str| STAGES.iter().find(|it| it.1 == text).map(|it| it.0);
            let record = Self {
                import: EtcdImport {
                    revision: fields.take("revision", |text| text.parse().ok())?,
                    hash: fields.take("hash", |text| Some(text.to_owned()))?,
                    stage: fields.take("stage", stage)?,
                },
                stamp: Stamp {
                    bytes: fields.take("bytes", |text| text.parse().ok())?,
                    seconds: fields.take("modified_seconds", |text| text.parse().ok())?,
                    nanoseconds: fields.take("modified_nanoseconds", |text| text.parse().ok())?,
                },
                end_index: fields.take("end_index", |text| text.parse().ok())?,
            };
            fields.finish().map(|()| Some(record))
        };
        let found = read(IMPORTED_FILE).transpose().or_else(|| read(IMPORTING_FILE).transpose());
        found.transpose().map_err(io::Error::other)
    }

    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        let Self { import, stamp, end_index } = self;
        let stage = STAGES.iter().find(|it| it.0 == import.stage).map_or("", |it| it.1);
        let fields = [
            ("revision", import.revision.to_string()),
            ("hash", import.hash.clone()),
            ("stage", stage.to_owned()),
            ("bytes", stamp.bytes.to_string()),
            ("modified_seconds", stamp.seconds.to_string()),
            ("modified_nanoseconds", stamp.nanoseconds.to_string()),
            ("end_index", end_index.to_string()),
        ];
        let is_done = import.stage == ImportStage::Done;
        let name = if is_done { IMPORTED_FILE } else { IMPORTING_FILE };
        small_file::write(&RealVfs, &dir.join(name), NAME, VERSION, &fields)
            .map_err(io::Error::other)?;
        if is_done { remove(dir, IMPORTING_FILE) } else { Ok(()) }
    }
}

/// Durably removes a file, if it exists.
pub(crate) fn remove(dir: &Path, name: &str) -> io::Result<()> {
    match fs::remove_file(dir.join(name)) {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(())
        }
        removed => removed.and_then(|()| fs::File::open(dir)?.sync_all()),
    }
}
