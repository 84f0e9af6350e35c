//! [`Backend`]: the history, leases and users in etcd's database.

use std::{collections::BTreeMap, io, time::Duration};

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use kv_types::{Change, ChangeLog, LEASE_HOLD, LeaseId, Revision};
use prost::Message as _;

use crate::{
    auth::Converted,
    bolt::Database,
    fence::is_fence,
    messages::AlarmMember,
    records::{self, Lease},
};

/// The contents of etcd's database. The history stays on the disk.
#[derive(Debug)]
pub struct Backend {
    database: Database,
    oldest: Revision,
    leases: Vec<(LeaseId, Duration)>,
    /// The users and roles.
    pub access: Converted,
}

impl Backend {
    /// Reads everything except the history.
    ///
    /// # Errors
    /// Fails if the database is damaged or cannot be read.
    pub fn read(database: Database) -> io::Result<Self> {
        let (mut oldest, mut leases) = (1, Vec::new());
        // Any bbolt file would otherwise pass for an empty store.
        if database.bucket("key")?.is_none() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "not a database of etcd: it has no keys bucket",
            ));
        }
        if let Some(bucket) = database.bucket("meta")? {
            database.each(&bucket, |name, value| {
                // A compaction in progress has already left gaps in the history before it.
                if let b"finishedCompactRev" | b"scheduledCompactRev" = name {
                    oldest = records::revision(value)?.max(oldest);
                }
                Ok(())
            })?;
        }
        if let Some(bucket) = database.bucket("lease")? {
            database.each(&bucket, |_id, lease| {
                let Lease { id, ttl } = Lease::read(lease)?;
                leases.push((LeaseId(id.cast_unsigned()), Duration::from_secs(ttl.unsigned_abs())));
                Ok(())
            })?;
        }
        // The snapshot was taken right after an import.
        leases.retain(|(id, _ttl)| *id != LEASE_HOLD);
        Ok(Self { oldest: Revision(oldest), leases, access: Converted::read(&database)?, database })
    }

    /// Returns whether a cut-over to another cluster has stopped this one's writes.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn is_cut_over(&self) -> io::Result<bool> {
        let mut alarms = self.database.rows("alarm")?.into_keys();
        Ok(alarms.any(|alarm| AlarmMember::decode(&*alarm).is_ok_and(|it| is_fence(&it))))
    }

    /// Encodes everything but the history, for comparison with another member's database.
    ///
    /// Password hashes are left out, because each member of etcd 3.4 computes its own.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn metadata(&self) -> io::Result<Vec<u8>> {
        let access = &self.access.backup;
        let users: Vec<_> = access.users.iter().map(|it| (&it.name, &it.roles)).collect();
        let rest = (self.oldest, &self.leases, access.enabled, users, &access.roles);
        postcard::to_vec(&rest).map_err(io::Error::other)
    }

    /// Returns the revision, and a hash of everything that an import copies except passwords. Reads the whole history.
    ///
    /// # Errors
    /// Fails if the database is damaged or cannot be read.
    pub fn fingerprint(&self) -> io::Result<(Revision, String)> {
        let (mut digest, mut revision) = (Context::new(&SHA256), self.oldest);
        digest.update(&self.metadata()?);
        self.for_each_revision(&mut |changes| {
            revision = changes.iter().map(|it| it.revision).fold(revision, Revision::max);
            digest.update(&postcard::to_vec(&changes).map_err(io::Error::other)?);
            Ok(())
        })?;
        let digest = digest.finish();
        Ok((revision, digest.as_ref().first_chunk::<16>().map(hex::encode).unwrap_or_default()))
    }
}

impl ChangeLog for Backend {
    fn oldest(&self) -> Revision {
        self.oldest
    }

    fn leases(&self) -> &[(LeaseId, Duration)] {
        &self.leases
    }

    /// Of several changes to one key in a revision, the last wins.
    fn for_each_revision(
        &self,
        take: &mut dyn FnMut(Vec<Change>) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(bucket) = self.database.bucket("key")? else { return Ok(()) };
        let (mut revision, mut changes) = (Revision::ZERO, BTreeMap::<Bytes, Change>::new());
        let mut emit = |changes: &mut BTreeMap<Bytes, Change>| {
            let changes: Vec<Change> = std::mem::take(changes).into_values().collect();
            if changes.is_empty() {
                return Ok(());
            }
            take(changes)
        };
        self.database.each(&bucket, |place, value| {
            // `etcdutl snapshot restore --bump-revision` adds an empty record, at the compaction revision.
            if value.is_empty() {
                return Ok(());
            }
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
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use kv_types::Revision;

    use super::*;
    use crate::{bolt::Layout, messages::KeyValue, records::place};

    /// Returns a database with one key, after `--bump-revision 1000 --mark-compacted`.
    fn bumped(value: &'static str) -> Backend {
        let (key, value) = ("a".into(), value.into());
        let item =
            KeyValue { key, value, create_revision: 2, mod_revision: 2, version: 1, lease: 0 };
        let keys = vec![(place(2, 0), item.encode_to_vec()), (place(1_002, 0), Vec::new())];
        let meta = vec![(b"scheduledCompactRev".to_vec(), place(1_002, 0))];
        let mut file = tempfile::tempfile().unwrap();
        let layout = Layout::new(vec![("key", keys), ("meta", meta)], Vec::new());
        layout.write(|_bucket, _element| Ok(Vec::new()), |part| file.write_all(&part)).unwrap();
        Backend::read(Database::open(file).unwrap()).unwrap()
    }

    #[test]
    fn bumped_revision_is_no_change() {
        let (backend, mut revisions) = (bumped("1"), Vec::new());
        let read = backend.for_each_revision(&mut |changes| {
            revisions.extend(changes.iter().map(|it| it.revision));
            Ok(())
        });
        read.unwrap();
        assert_eq!((revisions, backend.oldest()), (vec![Revision(2)], Revision(1_002)));
        let [one, other] = [backend, bumped("2")].map(|it| it.fingerprint().unwrap());
        assert_eq!((one.0, other.0), (Revision(1_002), Revision(1_002)));
        assert_ne!(one.1, other.1);
    }
}
