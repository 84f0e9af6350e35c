//! Finds a key that a file has twice, in any format and in bounded memory.

use std::collections::{BTreeMap, btree_map};
use std::io;

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use bytes::Bytes;
use kv_backup::{BackupError, Spill, SpillMap};
use kv_types::Revision;
use xxhash_rust::xxh3::xxh3_128;

use super::sink::{Entry, Item, Place, Stop};
use crate::args::Reading;
use crate::output::cell;

/// The number of keys that need no temporary file. They take about 50 MiB, however long they are.
const HASHES_MAX: usize = 1_000_000;
/// The memory for sorting the other keys.
const SORT_BYTES: usize = 16 << 20;

type Emit<'a> = &'a mut dyn FnMut(Item) -> Result<(), Stop>;

/// Passes the items of `read` on to `emit`. Fails if a key is repeated, other than by a later change to it.
pub(super) fn refuse_repeats(
    options: &Reading,
    emit: Emit<'_>,
    read: impl FnOnce(Emit<'_>) -> Result<(), Stop>,
) -> Result<(), Stop> {
    if options.is_checked {
        return read(emit);
    }
    let mut census = Census::new(HASHES_MAX, SORT_BYTES);
    read(&mut |item| {
        if let Item::Entry(place, Entry { key, revision, .. })
        | Item::Deletion(place, Entry { key, revision, .. }) = &item
        {
            census.add(
                *place,
                key,
                revision.filter(|_| !options.is_strict).unwrap_or(Revision::ZERO),
            )?;
        }
        emit(item)
    })?;
    census.finish()
}

/// The keys of a file.
struct Census {
    /// The first keys, by their hash.
    first: BTreeMap<u128, Definition>,
    first_max: usize,
    rest: SpillMap<Occurrence>,
    count: u64,
}

#[derive(Clone, Copy)]
struct Definition {
    line: u64,
    /// The revision of the change, or 0.
    revision: Revision,
}

impl Definition {
    /// Fails unless `key` may be defined again at `place`.
    fn check_next(self, place: Place, key: &[u8], revision: Revision) -> Result<(), Stop> {
        if (Revision::FIRST..revision).contains(&self.revision) {
            return Ok(());
        }
        let reason = format!("\"{}\" is already defined on line {}", cell(key), self.line);
        Err(Stop::at_place(place, reason, "remove one of the two"))
    }
}

#[derive(Clone)]
struct Occurrence {
    key: Bytes,
    /// The position among the entries, of which one line can hold many.
    index: u64,
    place: Place,
    revision: Revision,
}

impl Census {
    const fn new(first_max: usize, sort_bytes: usize) -> Self {
        let rest = SpillMap::new("the keys of the file", sort_bytes);
        Self { first: BTreeMap::new(), first_max, rest, count: 0 }
    }

    fn add(&mut self, place: Place, key: &Bytes, revision: Revision) -> Result<(), Stop> {
        let (definition, is_full) =
            (Definition { line: place.line, revision }, self.first.len() == self.first_max);
        match self.first.entry(xxh3_128(key)) {
            btree_map::Entry::Occupied(mut earlier) => {
                earlier.insert(definition).check_next(place, key, revision)
            }
            btree_map::Entry::Vacant(_) if is_full => {
                self.count += 1;
                let occurrence =
                    Occurrence { key: key.clone(), index: self.count, place, revision };
                self.rest.insert(occurrence).map_err(failed)
            }
            btree_map::Entry::Vacant(slot) => {
                slot.insert(definition);
                Ok(())
            }
        }
    }

    /// Compares the keys that are not among the first ones.
    fn finish(&self) -> Result<(), Stop> {
        let mut previous: Option<(Bytes, Definition)> = None;
        for later in self.rest.sorted().map_err(failed)? {
            let Occurrence { key, place, revision, .. } = later.map_err(failed)?;
            if let Some((_, earlier)) = previous.filter(|it| it.0 == key) {
                earlier.check_next(place, &key, revision)?;
            }
            previous = Some((key, Definition { line: place.line, revision }));
        }
        Ok(())
    }
}

fn failed(error: BackupError) -> Stop {
    Stop::Failed(error.into())
}

impl Spill for Occurrence {
    type Key = (Bytes, u64);

    fn key(&self) -> Self::Key {
        (self.key.clone(), self.index)
    }

    fn heap_bytes(&self) -> usize {
        self.key.len()
    }

    fn write_line(&self, out: &mut impl io::Write) -> io::Result<()> {
        let fields = (BASE64.encode(&self.key), self.index, self.place, self.revision);
        serde_json::to_writer(&mut *out, &fields)?;
        out.write_all(b"\n")
    }

    fn parse_line(line: &[u8]) -> io::Result<Self> {
        let (key, index, place, revision): (&str, _, _, _) = serde_json::from_slice(line)?;
        let key = BASE64.decode(key).map_err(io::Error::other)?.into();
        Ok(Self { key, index, place, revision })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeat_is_found_among_more_keys_than_fit_in_memory() {
        for repeated in [1, 50] {
            let mut census = Census::new(10, 4096);
            let mut add = |key: u64, revision| {
                census.add(Place::line(key), &key.to_string().into(), revision).is_ok()
                    && census.finish().is_ok()
            };
            assert!((1..100).all(|key| add(key, Revision(2))));
            assert!(add(repeated, Revision(3)), "a later change");
            assert!(!add(repeated, Revision(3)));
        }
    }
}
