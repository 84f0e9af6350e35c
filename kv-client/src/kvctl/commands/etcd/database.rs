//! Verifies and copies etcd's database file.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use raft_rpc::etcd::auth::Converted;
use raft_rpc::etcd::bolt::Database;
use raft_rpc::etcd::records::{self, Lease};
use raft_rpc::{Change, KeyValue};
use tokio::sync::mpsc;

use super::FIRST_REVISION;
use super::copy::{Copy, bytes};
use super::marker::Marker;
use crate::all;
use crate::kvctl::failure::Failure;
use crate::kvctl::output::narrate;
use crate::kvctl::progress::Progress;

/// The number of revisions to read ahead.
const READ_AHEAD: usize = 256;

/// The compaction revision and the leases of a database.
struct Meta {
    oldest: u64,
    leases: Vec<Lease>,
}

fn meta(database: &Database) -> io::Result<Meta> {
    let mut meta = Meta { oldest: 1, leases: Vec::new() };
    if let Some(bucket) = database.bucket("meta")? {
        database.each(&bucket, |name, value| {
            // A compaction in progress has already left gaps in the history before it.
            if let b"finishedCompactRev" | b"scheduledCompactRev" = name {
                meta.oldest = meta.oldest.max(records::revision(value)?);
            }
            Ok(())
        })?;
    }
    if let Some(bucket) = database.bucket("lease")? {
        database.each(&bucket, |_id, lease| {
            meta.leases.push(Lease::read(lease)?);
            Ok(())
        })?;
    }
    Ok(meta)
}

/// Passes the changes of each revision to `take`. Of several changes to one key, the last wins.
fn read(
    database: &Database,
    mut take: impl FnMut(Vec<Change>) -> io::Result<()>,
) -> io::Result<()> {
    let Some(bucket) = database.bucket("key")? else { return Ok(()) };
    let (mut revision, mut changes) = (0, BTreeMap::<Bytes, Change>::new());
    let mut emit = |changes: &mut BTreeMap<Bytes, Change>| {
        let changes: Vec<Change> = std::mem::take(changes).into_values().collect();
        if changes.is_empty() {
            return Ok(());
        }
        take(changes)
    };
    database.each(&bucket, |place, value| {
        let change = records::change(place, value)?;
        if change.revision != revision {
            emit(&mut changes)?;
            revision = change.revision;
        }
        changes.insert(change.key.clone(), change);
        Ok(())
    })?;
    emit(&mut changes)
}

/// Returns the revision with the longest key and the one with the most bytes. A cluster that accepts these accepts all.
fn extremes(database: &Database) -> io::Result<[Vec<Change>; 2]> {
    let mut extremes = [(0, Vec::new()), (0, Vec::new())];
    read(database, |changes| {
        let longest_key = changes.iter().map(|it| it.key.len()).max().unwrap_or_default();
        let sizes = [longest_key, changes.iter().map(bytes).sum()];
        for (extreme, size) in extremes.iter_mut().zip(sizes) {
            if size > extreme.0 {
                *extreme = (size, changes.clone());
            }
        }
        Ok(())
    })?;
    Ok(extremes.map(|(_size, changes)| changes))
}

fn unreadable(name: &str, error: io::Error) -> Failure {
    if [io::ErrorKind::InvalidData, io::ErrorKind::UnexpectedEof].contains(&error.kind()) {
        return Failure::BadFile { message: format!("{name}: {error}") };
    }
    Failure::io(name, error)
}

/// A database whose checksum is correct.
pub(super) struct Verified {
    name: String,
    database: Database,
    meta: Meta,
    extremes: [Vec<Change>; 2],
    pub(super) access: Converted,
}

/// Reads the whole database once.
pub(super) async fn verify(file: File, name: &str) -> Result<Verified, Failure> {
    let owned_name = name.to_owned();
    let verified = tokio::task::spawn_blocking(move || {
        let database = Database::open(file)?;
        if !database.is_whole()? {
            let reason = "its checksum is missing or wrong: save it with `etcdctl snapshot save`";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(Verified {
            name: owned_name,
            meta: meta(&database)?,
            extremes: extremes(&database)?,
            access: Converted::read(&database)?,
            database,
        })
    });
    verified.await.map_err(io::Error::other).flatten().map_err(|error| unreadable(name, error))
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn item_hash(it: &KeyValue) -> u64 {
    hash((&it.value, it.create_revision, it.mod_revision, it.version, it.lease))
}

/// Returns the hashes of the keys and items that a copy holds at `revision`. The items themselves may not fit in memory.
fn hashes_at(database: &Database, revision: u64) -> io::Result<HashMap<u64, u64>> {
    let mut items = HashMap::new();
    read(database, |changes| {
        for Change { key, now, .. } in changes.iter().filter(|it| it.revision <= revision) {
            match now {
                Some(now) => items.insert(hash(key), item_hash(now)),
                None => items.remove(&hash(key)),
            };
        }
        Ok(())
    })?;
    Ok(items)
}

/// Checks that the cluster holds exactly what an import of `database` has written up to the cluster's revision.
async fn check_resumable(name: &str, database: Arc<Database>, copy: &Copy) -> Result<(), Failure> {
    let revision = copy.revision();
    let expected = tokio::task::spawn_blocking(move || hashes_at(&database, revision)).await;
    let mut expected =
        expected.map_err(io::Error::other).flatten().map_err(|error| unreadable(name, error))?;
    let mut items = copy.client().range(all()).at(revision).stream();
    let mut is_equal = true;
    while is_equal && let Some(item) = items.next().await {
        let item = item.map_err(Failure::Read)?;
        is_equal = expected.remove(&hash(&item.key)) == Some(item_hash(&item));
    }
    if is_equal && expected.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(
        format!(
            "cannot resume the import: this cluster differs from {name} at revision {revision}"
        ),
        "use the same source as before; if a client has written or a lease has expired since, import into a new cluster",
    ))
}

/// Sets the marker, and copies the leases and the changes that the cluster does not have yet.
pub(super) async fn copy(
    verified: Verified,
    copy: &mut Copy,
    marker: &mut Marker,
) -> Result<(), Failure> {
    let Verified { name, database, meta, extremes, .. } = verified;
    let (database, stored) = (Arc::new(database), copy.revision());
    if stored != FIRST_REVISION {
        check_resumable(&name, Arc::clone(&database), copy).await?;
        narrate(&format!("resuming an interrupted import after revision {stored}"));
    }
    for changes in extremes {
        copy.check(changes).await?;
    }
    marker.set().await?;
    for lease in &meta.leases {
        let ttl = Duration::from_secs(lease.ttl.unsigned_abs());
        copy.add_lease(lease.id.cast_unsigned(), ttl).await?;
    }
    copy.set_oldest(meta.oldest);
    let (sender, mut revisions) = mpsc::channel(READ_AHEAD);
    let reading = tokio::task::spawn_blocking(move || {
        read(&database, |changes| {
            if changes.first().is_some_and(|it| it.revision <= stored) {
                return Ok(());
            }
            sender.blocking_send(changes).map_err(|_gone| io::ErrorKind::BrokenPipe.into())
        })
    });
    let (progress, mut done) = (Progress::new(None), 0_u64);
    while let Some(changes) = revisions.recv().await {
        done += changes.len() as u64;
        copy.add(changes).await?;
        if done.is_multiple_of(crate::kvctl::progress::SHOWN_EVERY) {
            progress.show(done, done, "changes");
        }
    }
    reading.await.map_err(io::Error::other).flatten().map_err(|error| unreadable(&name, error))?;
    copy.store(meta.oldest).await
}
