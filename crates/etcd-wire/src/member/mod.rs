//! [`MemberDirectory`]: the directory `member/` of an etcd that was stopped or freshly restored.

mod wal;

use std::{
    fs::{File, TryLockError},
    io,
    path::Path,
};

use serde::Deserialize;

use self::wal::Wal;
use crate::{backend::Backend, bolt::Database};

/// The path of the database within an etcd data directory.
pub const DATABASE_PATH: &str = "member/snap/db";

/// A member of an etcd cluster.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct Member {
    /// etcd's id of the member.
    pub id: u64,
    /// The name, which is empty if the member never started.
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

impl MemberDirectory {
    /// Opens etcd's files in `data_dir`. `wal_dir` is the value of etcd's `--wal-dir`, if any.
    ///
    /// # Errors
    /// Fails, with advice, if etcd is running, if a file is missing or damaged, or if the log has writes that the database lacks.
    pub fn open(data_dir: &Path, wal_dir: Option<&Path>) -> io::Result<Self> {
        let in_database =
            |error: io::Error| io::Error::new(error.kind(), format!("{DATABASE_PATH}: {error}"));
        let file = File::open(data_dir.join(DATABASE_PATH)).map_err(in_database)?;
        // A file system without locks is no reason to refuse.
        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err(io::Error::other("etcd is still running on it: stop etcd first"));
        }
        let database = Database::open(file).map_err(in_database)?;
        let (applied, stored) = index_and_members(&database).map_err(in_database)?;
        let wal_dir = wal_dir.map_or_else(|| data_dir.join("member/wal"), Path::to_owned);
        let wal = Wal::read(&wal_dir, applied).map_err(|error| {
            let dir = wal_dir.display();
            io::Error::other(format!("cannot read the WAL in {dir}: {error}; {USE_A_SNAPSHOT}"))
        })?;
        if let Some(index) = wal.unapplied {
            return Err(io::Error::other(format!(
                "etcd's database may lack acknowledged writes: the WAL has one at index {index}, but the database ends at index {applied}; \
                 {USE_A_SNAPSHOT}"
            )));
        }
        let cluster_id = wal.founders.is_none().then_some(wal.cluster_id);
        // A restore by etcd 3.4 leaves the members of the old cluster in the database.
        let members = wal.founders.unwrap_or(stored);
        let members = members.iter().map(|json| serde_json::from_slice(json));
        Ok(Self {
            members: members.collect::<Result<_, _>>()?,
            backend: Backend::read(database).map_err(in_database)?,
            member_id: wal.member_id,
            cluster_id,
        })
    }
}

/// Returns the index of the last applied entry, and the members in JSON.
fn index_and_members(database: &Database) -> io::Result<(u64, Vec<Vec<u8>>)> {
    let meta = database.rows("meta")?;
    let applied = meta.get(&b"consistent_index"[..]).and_then(|it| it.first_chunk());
    let members = database.rows("members")?.into_values().collect();
    Ok((applied.map_or(0, |it| u64::from_be_bytes(*it)), members))
}
