//! [`Overlay`]: the latest change to each key since a snapshot, and its merge with that snapshot.
//!
//! Changes that exceed a memory limit are spilled to temporary files as sorted runs, so any number can be replayed.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::iter;

use bytes::Bytes;
use kv_types::LeaseId;

use super::segment::Entry;
use crate::error::BackupError;
use crate::snapshot::{Head, Input, Reader, Record, Totals, Writer};
use crate::spill_map::{Merge, Spill, SpillMap};

/// The approximate limit on the changes in memory.
const MEMORY_BYTES: usize = 64 << 20;
/// The TTL of a lease that had ended before the backup could look it up.
const UNKNOWN_TTL_MS: u64 = 60_000;

impl Spill for Entry {
    type Key = Bytes;

    fn key(&self) -> Bytes {
        self.key.clone()
    }

    fn heap_bytes(&self) -> usize {
        self.key.len() + self.value().len()
    }

    fn write_line(&self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(self.to_line().as_bytes())
    }

    fn parse_line(line: &[u8]) -> io::Result<Self> {
        Self::parse(line).map_err(io::Error::other)
    }
}

#[derive(Debug)]
pub(super) struct Overlay(SpillMap<Entry>);

impl Default for Overlay {
    fn default() -> Self {
        Self(SpillMap::new("the changes", MEMORY_BYTES))
    }
}

impl Overlay {
    /// Adds a change that is newer than all others.
    pub(super) fn insert(&mut self, entry: Entry) -> Result<(), BackupError> {
        self.0.insert(entry)
    }

    /// Writes the snapshot that results from applying the changes to `base`, which is verified on the way. Blocks.
    pub(super) fn apply(
        &self,
        base: &Input,
        head: &Head,
        out: &Input,
    ) -> Result<Totals, BackupError> {
        let failed = |error| out.write_failed(error);
        let mut base = Reader::rewind(base)?;
        let mut leases = BTreeMap::new();
        let first = loop {
            match base.next()? {
                Some(Record::Lease { id, ttl_ms }) => leases.insert(id, Some(ttl_ms)),
                other => break other,
            };
        };
        for entry in self.0.sorted()? {
            let Entry { now, ttl_ms, .. } = entry?;
            if let Some(now) = now.filter(|now| now.lease != LeaseId::NONE) {
                let known = leases.entry(now.lease).or_default();
                *known = ttl_ms.or(*known);
            }
        }
        let mut writer = Writer::begin(out.rewound().map_err(failed)?, head).map_err(failed)?;
        for (id, ttl_ms) in leases {
            let ttl_ms = ttl_ms.unwrap_or(UNKNOWN_TTL_MS);
            writer.write(&Record::Lease { id, ttl_ms }).map_err(failed)?;
        }
        let records = first.map(Ok).into_iter().chain(iter::from_fn(|| base.next().transpose()));
        let keys = records.filter_map(|record| record.map(as_entry).transpose());
        for entry in Merge::new(vec![Box::new(keys), Box::new(self.0.sorted()?)])? {
            if let Some(now) = entry?.now {
                writer.write(&Record::Key(now)).map_err(failed)?;
            }
        }
        Ok(writer.finish().map_err(failed)?.1)
    }
}

fn as_entry(record: Record) -> Option<Entry> {
    let Record::Key(now) = record else { return None };
    Some(now.into())
}

#[cfg(test)]
mod tests {
    use kv_types::{KeyValue, Revision};
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    fn change(revision: Revision) -> Entry {
        let random = xxh3_64(&revision.0.to_le_bytes());
        let key = Bytes::from(vec![b'k', random.to_le_bytes()[7]]);
        let lease = random / 4 % 3;
        let now = (!random.is_multiple_of(4)).then(|| KeyValue {
            key: key.clone(),
            value: Bytes::copy_from_slice(&random.to_le_bytes()),
            create_revision: Revision(1),
            mod_revision: revision,
            version: 1,
            lease: LeaseId(lease),
        });
        Entry { key, revision, now, ttl_ms: (lease == 1).then_some(500), time_ms: None, user: None }
    }

    #[test]
    fn agrees_with_a_map_however_often_it_spills() {
        for bytes_max in [10_000, usize::MAX] {
            let mut base = Input::temporary("base".to_owned()).unwrap();
            Writer::begin(base.rewound().unwrap(), &Head::default()).unwrap().finish().unwrap();
            let mut model = BTreeMap::new();
            for revisions in [1..600, 600..900, 900..900] {
                let mut overlay = Overlay(SpillMap::new("the changes", bytes_max));
                for entry in revisions.clone().map(Revision).map(change) {
                    model.insert(entry.key.clone(), entry.now.clone());
                    overlay.insert(entry).unwrap();
                }
                let merged = Input::temporary("merged".to_owned()).unwrap();
                overlay.apply(&base, &Head::default(), &merged).unwrap();

                let mut reader = Reader::rewind(&merged).unwrap();
                let found: Vec<_> = iter::from_fn(|| reader.next().unwrap()).collect();
                let leases = [(1, 500), (2, UNKNOWN_TTL_MS)];
                let leases = leases
                    .into_iter()
                    .map(|(id, ttl_ms)| Record::Lease { id: LeaseId(id), ttl_ms });
                let keys = model.values().flatten().cloned().map(Record::Key);
                assert_eq!(found, leases.chain(keys).collect::<Vec<_>>());
                base = merged;
            }
        }
    }
}
