//! [`StateHash`]: the hash of the state that a history leads to, in bounded memory.
//!
//! It is the sum of the hashes of the items, so their order does not matter. Only the last change of each key counts. If there are
//! too many keys to remember, the changes are partitioned into temporary files by key, and each file is summed in the same way.

use std::collections::HashMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::num::Wrapping;

use kv_types::{Change, KeyValue};

/// The number of keys in memory, which take about 4 MiB.
const KEYS_MAX: usize = if cfg!(test) { 20 } else { 200_000 };
const PARTITIONS: u64 = 16;

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns an item's term of the sum.
pub(super) fn item_hash(it: &KeyValue) -> u64 {
    hash((&it.key, &it.value, it.create_revision, it.mod_revision, it.version, it.lease))
}

#[derive(Default)]
pub(super) struct StateHash {
    /// The hashes of the keys that have changed since the last spill, and those of their items, or 0 if they are deleted.
    recent: HashMap<u64, u64>,
    partitions: Vec<BufWriter<File>>,
}

impl StateHash {
    /// Adds a change that is newer than all others. May block.
    pub(super) fn add(&mut self, change: &Change) -> io::Result<()> {
        self.set(hash(&change.key), change.now.as_ref().map_or(0, item_hash))
    }

    fn set(&mut self, key: u64, item: u64) -> io::Result<()> {
        if self.recent.insert(key, item).is_some() || self.recent.len() != KEYS_MAX {
            return Ok(());
        }
        if self.partitions.is_empty() {
            // A container may have no writable temporary directory. The keys then stay in memory.
            let Ok(files) = (0..PARTITIONS).map(|_| unnamed_file()).collect() else {
                return Ok(());
            };
            self.partitions = files;
        }
        self.spill()
    }

    fn spill(&mut self) -> io::Result<()> {
        self.recent.drain().try_for_each(|(key, item)| {
            // The quotient is unique within the partition, and selects the partition of the next level.
            let record = [key / PARTITIONS, item].map(u64::to_le_bytes);
            self.partitions[(key % PARTITIONS) as usize].write_all(record.as_flattened())
        })
    }

    /// Returns the sum. Blocks.
    pub(super) fn finish(mut self) -> io::Result<Wrapping<u64>> {
        if self.partitions.is_empty() {
            return Ok(self.recent.into_values().map(Wrapping).sum());
        }
        self.spill()?;
        drop(self.recent);
        self.partitions.into_iter().map(|file| Self::read(file.into_inner()?)?.finish()).sum()
    }

    fn read(mut partition: File) -> io::Result<Self> {
        partition.rewind()?;
        let (mut records, mut this) = (BufReader::new(partition), Self::default());
        while !records.fill_buf()?.is_empty() {
            let mut record = [[0; 8]; 2];
            records.read_exact(record.as_flattened_mut())?;
            let [key, item] = record.map(u64::from_le_bytes);
            this.set(key, item)?;
        }
        Ok(this)
    }
}

/// Creates a private file that disappears with the process. The `tempfile` crate would burden every user of the library.
fn unnamed_file() -> io::Result<BufWriter<File>> {
    let path = std::env::temp_dir().join(format!(".kv-import-{:x}", kv_runtime::entropy()));
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.read(true).write(true).create_new(true).open(&path)?;
    fs::remove_file(path)?;
    Ok(BufWriter::new(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_hash_counts_the_last_change_of_each_key_in_bounded_memory() {
        for keys in [5, 100, 1_000] {
            let (mut state, mut model) = (StateHash::default(), HashMap::new());
            for number in 0..3 * keys {
                let (key, item) =
                    (hash(hash(number) % keys), if number % 4 == 0 { 0 } else { hash(number) });
                state.set(key, item).unwrap();
                model.insert(key, Wrapping(item));
                assert!(state.recent.len() < KEYS_MAX);
            }
            assert_eq!(state.finish().unwrap(), model.values().sum());
        }
    }
}
