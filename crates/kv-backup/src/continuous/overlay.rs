//! [`Overlay`]: the latest change to each key since a snapshot, and its merge with that snapshot.
//!
//! Changes that exceed a memory limit are spilled to temporary files as sorted runs, so any number can be replayed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io::{self, BufWriter, Write};
use std::iter;

use bytes::Bytes;
use kv_jsonl::lines::{Found, Lines};

use super::segment::Entry;
use crate::error::BackupError;
use crate::snapshot::{Head, Input, Reader, Record, Totals, Writer};

/// The approximate limit on the changes in memory.
const MEMORY_BYTES: usize = 64 << 20;
/// The TTL of a lease that had ended before the backup could look it up.
const UNKNOWN_TTL_MS: u64 = 60_000;

/// Entries with distinct keys, in order.
type Sorted<'a> = Box<dyn Iterator<Item = Result<Entry, BackupError>> + 'a>;

#[derive(Debug)]
pub(super) struct Overlay {
    /// The spilled changes, oldest first.
    runs: Vec<Input>,
    recent: BTreeMap<Bytes, Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl Default for Overlay {
    fn default() -> Self {
        Self { runs: Vec::new(), recent: BTreeMap::new(), bytes: 0, bytes_max: MEMORY_BYTES }
    }
}

impl Overlay {
    /// Adds a change that is newer than all others.
    pub(super) fn insert(&mut self, entry: Entry) -> Result<(), BackupError> {
        let size = |it: &Entry| it.key.len() + it.value().len() + 2 * size_of::<Entry>();
        self.bytes += size(&entry);
        self.bytes -= self.recent.insert(entry.key.clone(), entry).as_ref().map_or(0, size);
        if self.bytes > self.bytes_max {
            let run = Input::temporary("the changes".to_owned())?;
            self.spill(&run).map_err(|error| run.write_failed(error))?;
            self.runs.push(run);
        }
        Ok(())
    }

    fn spill(&mut self, run: &Input) -> io::Result<()> {
        let mut out = BufWriter::new(zstd::Encoder::new(run.rewound()?, 1)?);
        for entry in std::mem::take(&mut self.recent).into_values() {
            out.write_all(entry.to_line().as_bytes())?;
        }
        self.bytes = 0;
        out.into_inner()?.finish().map(drop)
    }

    /// Returns the latest change to each key.
    fn changes(&self) -> Result<Merge<'_>, BackupError> {
        let mut layers = self.runs.iter().map(read_run).collect::<Result<Vec<_>, _>>()?;
        layers.push(Box::new(self.recent.values().cloned().map(Ok)));
        Merge::new(layers)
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
        for entry in self.changes()? {
            let Entry { now, ttl_ms, .. } = entry?;
            if let Some(now) = now.filter(|now| now.lease > 0) {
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
        for entry in Merge::new(vec![Box::new(keys), Box::new(self.changes()?)])? {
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

fn read_run(run: &Input) -> Result<Sorted<'static>, BackupError> {
    let failed = |error| BackupError::io("reading a temporary file", error);
    let mut lines = run.rewound().and_then(Lines::from_file).map_err(failed)?;
    let mut line = Vec::new();
    let mut next = move || match lines.next(&mut line)? {
        Found::End => Ok(None),
        Found::Line | Found::TooLong => Entry::parse(&line).map(Some).map_err(io::Error::other),
    };
    Ok(Box::new(iter::from_fn(move || next().map_err(failed).transpose())))
}

/// Merges sorted layers. If several have a key, the last one wins.
struct Merge<'a> {
    /// Each layer, with its next entry.
    layers: Vec<(Sorted<'a>, Option<Entry>)>,
    /// The keys of those entries: the smallest first, and among equal ones, that of the last layer.
    heap: BinaryHeap<(Reverse<Bytes>, usize)>,
}

impl<'a> Merge<'a> {
    fn new(layers: Vec<Sorted<'a>>) -> Result<Self, BackupError> {
        let layers = layers.into_iter().map(|layer| (layer, None)).collect();
        let mut merge = Self { layers, heap: BinaryHeap::new() };
        for layer in 0..merge.layers.len() {
            merge.advance(layer)?;
        }
        Ok(merge)
    }

    /// Takes the next entry of a layer.
    fn advance(&mut self, layer: usize) -> Result<Option<Entry>, BackupError> {
        let (entries, slot) = &mut self.layers[layer];
        let next = entries.next().transpose()?;
        self.heap.extend(next.as_ref().map(|next| (Reverse(next.key.clone()), layer)));
        Ok(std::mem::replace(slot, next))
    }

    fn try_next(&mut self) -> Result<Option<Entry>, BackupError> {
        let Some((key, winner)) = self.heap.pop() else { return Ok(None) };
        while self.heap.peek().is_some_and(|(other, _)| *other == key)
            && let Some((_, shadowed)) = self.heap.pop()
        {
            self.advance(shadowed)?;
        }
        self.advance(winner)
    }
}

impl Iterator for Merge<'_> {
    type Item = Result<Entry, BackupError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.try_next().transpose()
    }
}

#[cfg(test)]
mod tests {
    use kv_types::KeyValue;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    fn change(revision: u64) -> Entry {
        let random = xxh3_64(&revision.to_le_bytes());
        let key = Bytes::from(vec![b'k', random.to_le_bytes()[7]]);
        let lease = random / 4 % 3;
        let now = (!random.is_multiple_of(4)).then(|| KeyValue {
            key: key.clone(),
            value: Bytes::copy_from_slice(&random.to_le_bytes()),
            create_revision: 1,
            mod_revision: revision,
            version: 1,
            lease,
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
                let mut overlay = Overlay { bytes_max, ..Overlay::default() };
                for entry in revisions.clone().map(change) {
                    model.insert(entry.key.clone(), entry.now.clone());
                    overlay.insert(entry).unwrap();
                }
                assert_eq!(overlay.runs.len() > 2, bytes_max < usize::MAX && !revisions.is_empty());
                let merged = Input::temporary("merged".to_owned()).unwrap();
                overlay.apply(&base, &Head::default(), &merged).unwrap();

                let mut reader = Reader::rewind(&merged).unwrap();
                let found: Vec<_> = iter::from_fn(|| reader.next().unwrap()).collect();
                let leases = [(1, 500), (2, UNKNOWN_TTL_MS)];
                let leases = leases.into_iter().map(|(id, ttl_ms)| Record::Lease { id, ttl_ms });
                let keys = model.values().flatten().cloned().map(Record::Key);
                assert_eq!(found, leases.chain(keys).collect::<Vec<_>>());
                base = merged;
            }
        }
    }
}
