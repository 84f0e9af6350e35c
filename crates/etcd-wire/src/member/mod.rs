//! [`MemberDirectory`]: the directory `member/` of an etcd that was stopped or freshly restored.

pub mod founding;
mod membership;
mod v2;
mod wal;

use std::{
    fs::{File, TryLockError},
    io,
    path::Path,
};

use serde::Deserialize;

use self::{membership::Membership, wal::Wal};
pub use self::{v2::v2_keys, wal::wal_owner};
use crate::{backend::Backend, bolt::Database};

/// The path of the database within an etcd data directory.
pub const DATABASE_PATH: &str = "member/snap/db";

/// A member of an etcd cluster.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct Member {
    /// etcd's id of the member.
    pub id: u64,
    /// The name, which may be unknown and empty.
    #[serde(default)]
    pub name: String,
    /// The peer URLs.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// Whether the member does not vote.
    #[serde(default, rename = "isLearner")]
    pub is_learner: bool,
}

/// An etcd data directory whose database holds all writes. It is only ever read, and etcd cannot start while this exists.
#[derive(Debug)]
pub struct MemberDirectory {
    /// The database.
    pub backend: Backend,
    /// etcd's id of this member.
    pub member_id: u64,
    /// etcd's id of the cluster, if etcd has run on the directory since it was restored.
    pub cluster_id: Option<u64>,
    /// The members with which etcd would start.
    pub members: Vec<Member>,
}

const USE_A_SNAPSHOT: &str = "start etcd on this directory, stop its clients, write one key and stop etcd with SIGTERM; or run \
    `etcdctl snapshot save`, and `etcdutl snapshot restore` into an empty directory";

/// The position of a database in its member's log.
#[derive(Clone, Copy, Debug)]
pub struct LogEnd {
    /// The index of the last entry that the database includes.
    pub applied: u64,
    /// The index of the last write in the log, if that is later, or else `applied`.
    pub logged: u64,
}

impl LogEnd {
    /// Checks that the database has every write in the log.
    ///
    /// # Errors
    /// Fails, with advice, if it does not.
    pub fn check_applied(self) -> io::Result<()> {
        let Self { applied, logged } = self;
        if logged == applied {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "etcd's database may lack acknowledged writes: the WAL has one at index {logged}, but the database ends at index {applied}; \
             {USE_A_SNAPSHOT}"
        )))
    }
}

impl MemberDirectory {
    /// Opens etcd's files in `data_dir`. `wal_dir` is the value of etcd's `--wal-dir`, if any.
    ///
    /// # Errors
    /// Fails, with advice, if etcd is running, if a file is missing or damaged, or if the log has writes that the database lacks.
    pub fn open(data_dir: &Path, wal_dir: Option<&Path>) -> io::Result<Self> {
        let (this, log) = Self::open_incomplete(data_dir, wal_dir)?;
        log.check_applied().map(|()| this)
    }

    /// Like [`open`](Self::open), but accepts a database that is behind its log.
    ///
    /// # Errors
    /// The directory cannot be read, or is damaged.
    pub fn open_incomplete(data_dir: &Path, wal_dir: Option<&Path>) -> io::Result<(Self, LogEnd)> {
        let in_database =
            |error: io::Error| io::Error::new(error.kind(), format!("{DATABASE_PATH}: {error}"));
        let file = File::open(data_dir.join(DATABASE_PATH)).map_err(in_database)?;
        // A file system without locks is no reason to refuse.
        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err(io::Error::other("etcd is still running on it: stop etcd first"));
        }
        let database = Database::open(file).map_err(in_database)?;
        let meta = database.rows("meta").map_err(in_database)?;
        let applied = meta.get(&b"consistent_index"[..]).and_then(|it| it.first_chunk());
        let applied = applied.map_or(0, |it| u64::from_be_bytes(*it));
        let stored = database.rows("members").map_err(in_database)?.into_values();
        let stored: Vec<Member> =
            stored.map(|json| serde_json::from_slice(&json)).collect::<Result<_, _>>()?;
        // From etcd 3.6 on, the database has a version, and its members are the true ones.
        let is_versioned = meta.contains_key(&b"storageVersion"[..]);
        let snapshot =
            (!is_versioned).then(|| Membership::of_snapshot(&data_dir.join("member/snap")));
        let skipped = snapshot.as_ref().map_or(applied, |it| it.index);
        let wal_dir = wal_dir.map_or_else(|| data_dir.join("member/wal"), Path::to_owned);
        let wal = Wal::read(&wal_dir, applied, skipped).map_err(|error| {
            let dir = wal_dir.display();
            io::Error::other(format!("cannot read the WAL in {dir}: {error}; {USE_A_SNAPSHOT}"))
        })?;
        let log = LogEnd { applied, logged: wal.unapplied.last().copied().unwrap_or(applied) };
        // A restore by etcd 3.4 leaves the old members in a database of any version.
        let snapshot = snapshot.or_else(|| wal.is_unused.then(Membership::default));
        let cluster_id = (!wal.is_unused).then_some(wal.cluster_id);
        let logged = snapshot.map(|it| it.after(&wal.changes, &stored)).filter(|it| !it.is_empty());
        let this = Self {
            members: logged.unwrap_or(stored),
            backend: Backend::read(database).map_err(in_database)?,
            member_id: wal.member_id,
            cluster_id,
        };
        Ok((this, log))
    }
}
