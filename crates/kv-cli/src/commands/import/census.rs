//! [`Census`]: finds a key that a file has twice, in bounded memory.

use std::io;

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use bytes::Bytes;
use kv_backup::{BackupError, Spill, SpillMap};

use crate::formats::{Entry, Place, Stop};
use crate::output::cell;

/// The memory for sorting the keys.
const SORT_BYTES: usize = 16 << 20;

/// The keys of a file.
pub(super) struct Census {
    seen: SpillMap<Occurrence>,
    count: u64,
}

#[derive(Clone)]
struct Occurrence {
    key: Bytes,
    /// The position among the entries, of which one line can hold many.
    index: u64,
    place: Place,
    revision: Option<u64>,
}

impl Census {
    pub(super) const fn new() -> Self {
        Self { seen: SpillMap::new("the keys of the file", SORT_BYTES), count: 0 }
    }

    pub(super) fn add(&mut self, place: Place, entry: &Entry) -> Result<(), Stop> {
        self.count += 1;
        let (key, revision) = (entry.key.clone(), entry.revision);
        self.seen.insert(Occurrence { key, index: self.count, place, revision }).map_err(failed)
    }

    /// Fails if a key is repeated, other than by a later change to it.
    pub(super) fn check(&self) -> Result<(), Stop> {
        let mut previous: Option<Occurrence> = None;
        for later in self.seen.sorted().map_err(failed)? {
            let later = later.map_err(failed)?;
            if let Some(earlier) = previous.filter(|it| it.key == later.key)
                && earlier.revision.zip(later.revision).is_none_or(|(old, new)| old >= new)
            {
                let reason =
                    format!("\"{}\" is already defined on {}", cell(&later.key), earlier.place);
                return Err(Stop::at_place(later.place, reason, "remove one of the two"));
            }
            previous = Some(later);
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
        let mut census = Census { seen: SpillMap::new("keys", 4096), count: 0 };
        let mut add = |key: u64, revision| {
            let entry =
                Entry { key: key.to_string().into(), value: Bytes::new(), lease: 0, revision };
            census.add(Place::line(key), &entry).unwrap();
            census.check().is_ok()
        };
        assert!((1..100).all(|key| add(key, Some(2))));
        assert!(add(1, Some(3)), "a later change");
        assert!(!add(1, Some(3)));
    }
}
