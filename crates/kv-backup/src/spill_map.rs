//! [`SpillMap`]: a sorted map that spills to temporary files, so that it can hold any number of entries.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io::{self, BufWriter, Write};
use std::iter;

use kv_formats::jsonl::lines::{Found, Lines};

use crate::error::BackupError;
use crate::snapshot::Input;

/// The number of runs of one size that are merged into one. Reading a run takes a descriptor and more than a megabyte.
const FAN_IN: usize = 8;

/// An entry of a [`SpillMap`].
pub trait Spill: Clone + 'static {
    /// The type by which entries are ordered.
    type Key: Ord;

    /// Returns the key.
    fn key(&self) -> Self::Key;

    /// Returns the size of the memory that the entry points to.
    fn heap_bytes(&self) -> usize;

    /// Writes the entry as one line, with its newline.
    fn write_line(&self, out: &mut impl Write) -> io::Result<()>;

    /// Parses such a line.
    fn parse_line(line: &[u8]) -> io::Result<Self>;
}

/// Entries with distinct keys, in order.
type Sorted<'a, T> = Box<dyn Iterator<Item = Result<T, BackupError>> + 'a>;

/// The last entry that was inserted for each key. Its methods block.
#[derive(Debug)]
pub struct SpillMap<T: Spill> {
    name: &'static str,
    /// The sorted runs, oldest first, each with the number of merges that it has been through.
    runs: Vec<(u32, Input)>,
    recent: BTreeMap<T::Key, T>,
    bytes: usize,
    bytes_max: usize,
}

impl<T: Spill> SpillMap<T> {
    /// Creates a map that keeps about `bytes_max` in memory. Errors refer to its contents by `name`.
    #[must_use]
    pub const fn new(name: &'static str, bytes_max: usize) -> Self {
        Self { name, runs: Vec::new(), recent: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// Adds an entry, which replaces any with its key.
    pub fn insert(&mut self, entry: T) -> Result<(), BackupError> {
        let size = |it: &T| it.heap_bytes() + 2 * size_of::<(T::Key, T)>();
        self.bytes += size(&entry);
        self.bytes -= self.recent.insert(entry.key(), entry).as_ref().map_or(0, size);
        if self.bytes > self.bytes_max { self.spill() } else { Ok(()) }
    }

    /// Returns the entries in order. Use one iterator at a time, since they share the positions of the files.
    pub fn sorted(&self) -> Result<impl Iterator<Item = Result<T, BackupError>>, BackupError> {
        let mut layers = read_runs(&self.runs)?;
        layers.push(Box::new(self.recent.values().cloned().map(Ok)));
        Merge::new(layers)
    }

    fn spill(&mut self) -> Result<(), BackupError> {
        let recent = std::mem::take(&mut self.recent);
        self.bytes = 0;
        self.add_run(0, recent.into_values().map(Ok))?;
        while let Some(&[(merges, _), .., (newest, _)]) = self.runs.last_chunk::<FAN_IN>()
            && merges == newest
        {
            let runs = self.runs.split_off(self.runs.len() - FAN_IN);
            self.add_run(merges + 1, Merge::new(read_runs(&runs)?)?)?;
        }
        Ok(())
    }

    fn add_run(
        &mut self,
        merges: u32,
        entries: impl Iterator<Item = Result<T, BackupError>>,
    ) -> Result<(), BackupError> {
        let run = Input::temporary(self.name.to_owned())?;
        let failed = |error| run.write_failed(error);
        let encoder = run.rewound().and_then(|file| zstd::Encoder::new(file, 1));
        let mut out = BufWriter::new(encoder.map_err(failed)?);
        for entry in entries {
            entry?.write_line(&mut out).map_err(failed)?;
        }
        out.into_inner()
            .map_err(io::Error::from)
            .and_then(zstd::Encoder::finish)
            .map_err(failed)?;
        self.runs.push((merges, run));
        Ok(())
    }
}

fn read_runs<'a, T: Spill>(runs: &[(u32, Input)]) -> Result<Vec<Sorted<'a, T>>, BackupError> {
    runs.iter().map(|(_, run)| read_run(run)).collect()
}

fn read_run<'a, T: Spill>(run: &Input) -> Result<Sorted<'a, T>, BackupError> {
    let failed = |error| BackupError::io("reading a temporary file", error);
    let mut lines = run.rewound().and_then(Lines::from_file).map_err(failed)?;
    let mut line = Vec::new();
    let mut next = move || match lines.next(&mut line)? {
        Found::End => Ok(None),
        Found::Line | Found::TooLong => T::parse_line(&line).map(Some),
    };
    Ok(Box::new(iter::from_fn(move || next().map_err(failed).transpose())))
}

/// Merges sorted layers. If several have a key, the last one wins.
pub(crate) struct Merge<'a, T: Spill> {
    /// Each layer, with its next entry.
    layers: Vec<(Sorted<'a, T>, Option<T>)>,
    /// The keys of those entries: the smallest first, and among equal ones, that of the last layer.
    heap: BinaryHeap<(Reverse<T::Key>, usize)>,
}

impl<'a, T: Spill> Merge<'a, T> {
    pub(crate) fn new(layers: Vec<Sorted<'a, T>>) -> Result<Self, BackupError> {
        let layers = layers.into_iter().map(|layer| (layer, None)).collect();
        let mut merge = Self { layers, heap: BinaryHeap::new() };
        for layer in 0..merge.layers.len() {
            merge.advance(layer)?;
        }
        Ok(merge)
    }

    /// Takes the next entry of a layer.
    fn advance(&mut self, layer: usize) -> Result<Option<T>, BackupError> {
        let (entries, slot) = &mut self.layers[layer];
        let next = entries.next().transpose()?;
        self.heap.extend(next.as_ref().map(|next| (Reverse(next.key()), layer)));
        Ok(std::mem::replace(slot, next))
    }

    fn try_next(&mut self) -> Result<Option<T>, BackupError> {
        let Some((key, winner)) = self.heap.pop() else { return Ok(None) };
        while self.heap.peek().is_some_and(|(other, _)| *other == key)
            && let Some((_, shadowed)) = self.heap.pop()
        {
            self.advance(shadowed)?;
        }
        self.advance(winner)
    }
}

impl<T: Spill> Iterator for Merge<'_, T> {
    type Item = Result<T, BackupError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.try_next().transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Spill for (u32, u32) {
        type Key = u32;

        fn key(&self) -> u32 {
            self.0
        }

        fn heap_bytes(&self) -> usize {
            0
        }

        fn write_line(&self, out: &mut impl Write) -> io::Result<()> {
            writeln!(out, "[{},{}]", self.0, self.1)
        }

        fn parse_line(line: &[u8]) -> io::Result<Self> {
            Ok(serde_json::from_slice(line)?)
        }
    }

    #[test]
    fn many_spills_leave_few_runs_and_the_last_entries() {
        let (mut map, mut model) = (SpillMap::new("pairs", 0), BTreeMap::new());
        for number in 0..0o234 {
            map.insert((number * number % 101, number)).unwrap();
            model.insert(number * number % 101, number);
        }
        assert_eq!(map.runs.len(), 2 + 3 + 4);
        assert!(map.sorted().unwrap().map(Result::unwrap).eq(model));
    }
}
