//! Writes the current state of a store as etcd's database.

use std::io;

use kv_types::{AccessBackup, LEASE_HOLD, LeaseId, Revision};
use prost::Message as _;

use crate::{
    auth,
    bolt::{Elements, InlineBucket, Layout, Plan, TreeWriter, Written},
    member::{Member, founding},
    messages::KeyValue,
    records::{self, place},
};

/// A database whose keys are in memory, and whose values are read as it is written.
#[derive(Debug)]
pub struct DatabaseFile {
    layout: Layout,
    leases: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Returns the size of a key's record.
#[must_use]
pub fn record_bytes(item: kv_types::KeyValue) -> usize {
    KeyValue::from(item).encoded_len()
}

impl DatabaseFile {
    /// Lays out a database at `revision`. `keys` has the [`place`] and the [`record_bytes`] of each key, and `leases` the ids
    /// with their TTLs in milliseconds. A snapshot has no `members`.
    ///
    /// # Errors
    /// Fails if the users cannot be serialized.
    pub fn new(
        revision: Revision,
        keys: Elements,
        leases: &[(LeaseId, u64)],
        access: &AccessBackup,
        members: &[Member],
    ) -> io::Result<Self> {
        let (small, leases) = (small_buckets(revision, access, members)?, lease_records(leases));
        let lengths = leases.iter().map(|(id, lease)| (id.clone(), lease.len())).collect();
        Ok(Self { layout: Layout::new(small, vec![("key", keys), ("lease", lengths)]), leases })
    }

    /// Returns the size of the file.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// Passes the file to `write` in chunks, the last of which is its digest. `item` reads the key at an index.
    ///
    /// # Errors
    /// Fails if `item` or `write` fails.
    pub fn write(
        &self,
        mut item: impl FnMut(usize) -> io::Result<Option<kv_types::KeyValue>>,
        write: impl FnMut(Written) -> io::Result<()>,
    ) -> io::Result<()> {
        let value = |bucket, element| {
            let value = match bucket {
                0 => item(element)?.map(record),
                _ => self.leases.get(element).map(|(_id, lease)| lease.clone()),
            };
            Ok(value.unwrap_or_default())
        };
        self.layout.write(value, write)
    }
}

/// Encodes a key's record.
#[must_use]
pub fn record(item: kv_types::KeyValue) -> Vec<u8> {
    KeyValue::from(item).encode_to_vec()
}

/// Receives the revision and the ordinal of a key, the size of its [`record`], and the record if that was asked for.
pub type Visit<'a> = &'a mut dyn FnMut((Revision, u64), usize, &[u8]) -> io::Result<()>;

/// A database that holds none of its keys in memory. `K` visits them in the order in which they were written, with or without
/// their records.
#[derive(Debug)]
pub struct StreamedDatabase<K> {
    plan: Plan,
    buckets: LargeBuckets<K>,
}

#[derive(Debug)]
struct LargeBuckets<K> {
    keys: K,
    leases: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<K: Fn(bool, Visit<'_>) -> io::Result<()>> LargeBuckets<K> {
    const NAMES: [&'static str; 2] = ["key", "lease"];

    fn fill(&self, bucket: usize, tree: &mut TreeWriter<'_>) -> io::Result<()> {
        match bucket {
            0 => (self.keys)(tree.needs_values(), &mut |(revision, ordinal), len, record| {
                tree.push(&place(revision.0, ordinal), len, record)
            }),
            _ => self.leases.iter().try_for_each(|(id, lease)| tree.push(id, lease.len(), lease)),
        }
    }
}

impl<K: Fn(bool, Visit<'_>) -> io::Result<()>> StreamedDatabase<K> {
    /// Lays out a database, as [`DatabaseFile::new`] does.
    ///
    /// # Errors
    /// Fails if `keys` fails, or if the users cannot be serialized.
    pub fn new(
        revision: Revision,
        keys: K,
        leases: &[(LeaseId, u64)],
        access: &AccessBackup,
        members: &[Member],
    ) -> io::Result<Self> {
        let buckets = LargeBuckets { keys, leases: lease_records(leases) };
        let (small, large) = (small_buckets(revision, access, members)?, LargeBuckets::<K>::NAMES);
        let plan = Plan::new(&small, &large, |bucket, tree| buckets.fill(bucket, tree))?;
        Ok(Self { plan, buckets })
    }

    /// Returns the size of the file.
    pub const fn bytes(&self) -> u64 {
        self.plan.bytes()
    }

    /// Passes the file to `write` in chunks, the last of which is its digest.
    ///
    /// # Errors
    /// Fails if `keys` or `write` fails.
    pub fn write(&self, write: impl FnMut(Written) -> io::Result<()>) -> io::Result<()> {
        self.plan.write(|bucket, tree| self.buckets.fill(bucket, tree), write)
    }
}

fn lease_records(leases: &[(LeaseId, u64)]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let lease =
        |&(id, ttl_ms): &(LeaseId, u64)| records::lease(id.0, ttl_ms.div_ceil(1_000).cast_signed());
    leases.iter().filter(|(id, _)| *id != LEASE_HOLD).map(lease).collect()
}

fn small_buckets(
    revision: Revision,
    access: &AccessBackup,
    members: &[Member],
) -> io::Result<Vec<InlineBucket>> {
    let applied = if members.is_empty() { revision.0 } else { members.len() as u64 };
    let mut meta = vec![
        (b"consistent_index".to_vec(), applied.to_be_bytes().to_vec()),
        // The file contains no older revisions.
        (b"finishedCompactRev".to_vec(), place(revision.0, 0)),
        (b"scheduledCompactRev".to_vec(), place(revision.0, 0)),
    ];
    if !members.is_empty() {
        meta.push((b"term".to_vec(), founding::TERM.to_be_bytes().to_vec()));
    }
    let member = |it: &Member| (format!("{:x}", it.id).into_bytes(), founding::json(it));
    let mut members: Vec<_> = members.iter().map(member).collect();
    members.sort_unstable();
    let mut small = vec![("members", members), ("meta", meta)];
    small.extend(["alarm", "cluster", "members_removed"].map(|name| (name, Vec::new())));
    small.extend(
        auth::buckets(access)?.into_iter().map(|(name, rows)| (name, Vec::from_iter(rows))),
    );
    Ok(small)
}
