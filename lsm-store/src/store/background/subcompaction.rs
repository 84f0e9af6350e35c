//! Subcompactions split the merge of one compaction by key range, so that several threads can work on it. They share
//! the job's claim and inputs and are installed together.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Builder;
use std::time::Duration;

use lsm_table::error::Result;
use lsm_table::sstable::TableMeta;
use lsm_table::sstable::reader::Table;

use crate::compaction::merge::{Merge, Merged};
use crate::store::background::flush::STEP_BYTES;
use crate::store::inner::Inner;

/// The merge of one key range of a job.
#[derive(Debug)]
pub(super) struct Subcompaction {
    merge: Merge,
    /// The total bytes and entries of the job's inputs.
    inputs: (u64, u64),
    /// The output files created so far.
    pub(super) created: Vec<PathBuf>,
    /// The bytes already charged to the rate limiter.
    pub(super) charged: u64,
    /// The result, once the merge has finished.
    pub(super) merged: Option<Merged>,
}

impl Subcompaction {
    pub(super) fn new(merge: Merge, inputs: &[Arc<Table>]) -> Self {
        let sum = |of: fn(&TableMeta) -> u64| inputs.iter().map(|t| of(t.meta())).sum::<u64>();
        let inputs = (sum(|m| m.len), sum(|m| m.entries));
        Self { merge, inputs, created: Vec::new(), charged: 0, merged: None }
    }

    /// Returns the file bytes read and written since the last call, to be charged to the rate limiter.
    pub(super) fn charge(&mut self) -> u64 {
        let (bytes, entries) = self.inputs;
        let (entries_read, written) = self.merge.progress();
        let read = u128::from(bytes) * u128::from(entries_read) / u128::from(entries.max(1));
        let total = u64::try_from(read).unwrap_or(u64::MAX).saturating_add(written);
        // The output size is an estimate and may decrease.
        let due = total.saturating_sub(self.charged);
        self.charged += due;
        due
    }
}

impl Inner {
    /// Advances a merge by at least `budget` bytes of entries. Returns whether it has finished.
    pub(super) fn step_subcompaction(
        &self,
        subcompaction: &mut Subcompaction,
        budget: u64,
    ) -> Result<bool> {
        let created = &mut subcompaction.created;
        subcompaction.merged =
            subcompaction.merge.step(budget, &mut || self.create_output(created))?;
        Ok(subcompaction.merged.is_some())
    }

    /// Runs a job's subcompactions in parallel, if it has more than one, and returns their total throttled time. A
    /// subcompaction whose thread cannot be spawned is left for the caller to run.
    ///
    /// # Errors
    /// The error of a failed subcompaction, which cancels the others.
    pub(super) fn run_subcompactions(
        &self,
        subcompactions: &mut [Subcompaction],
    ) -> Result<Duration> {
        let Some((first, others)) =
            subcompactions.split_first_mut().filter(|(_, others)| !others.is_empty())
        else {
            return Ok(Duration::ZERO);
        };
        let failed = AtomicBool::new(false);
        let failed = &failed;
        let merge = move |subcompaction: &mut Subcompaction| -> Result<Duration> {
            let mut throttled = Duration::ZERO;
            let mut step = || {
                self.state.lock().check_writable()?;
                if failed.load(Ordering::Relaxed)
                    || self.step_subcompaction(subcompaction, STEP_BYTES)?
                {
                    return Ok(false);
                }
                throttled += self.limit_compaction_rate(subcompaction.charge());
                Ok(true)
            };
            let merged = loop {
                match step() {
                    Ok(true) => {}
                    Ok(false) => break Ok(()),
                    Err(e) => break Err(e),
                }
            };
            failed.fetch_or(merged.is_err(), Ordering::Relaxed);
            merged.map(|()| throttled)
        };
        let results: Vec<Result<Duration>> = std::thread::scope(|scope| {
            let named = || Builder::new().name("lsm-part".to_owned());
            let spawned: Vec<_> = others
                .iter_mut()
                .filter_map(|other| named().spawn_scoped(scope, move || merge(other)).ok())
                .collect();
            let own = merge(first);
            let others = spawned.into_iter().map(|thread| {
                // Propagate a panic to the joining thread.
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            });
            std::iter::once(own).chain(others).collect()
        });
        results.into_iter().sum()
    }
}

/// Returns the user keys that split `inputs` into at most `count` ranges with about the same number of entries,
/// estimated from the index partitions. Each key is the inclusive upper bound of a range.
pub(super) fn boundaries(inputs: &[Arc<Table>], count: usize) -> Vec<Vec<u8>> {
    let mut pieces: Vec<(&[u8], u64)> = inputs
        .iter()
        .flat_map(|table| table.top().iter().map(|top| (top.last_key.as_slice(), top.entries)))
        .collect();
    pieces.sort_unstable();
    let all: u64 = pieces.iter().map(|(_, entries)| entries).sum();
    let share = (all / count.max(1) as u64).max(1);
    let largest = pieces.last().map(|(key, _)| *key);
    let (mut ends, mut passed) = (Vec::<Vec<u8>>::new(), 0);
    for (key, entries) in pieces {
        passed += entries;
        // A boundary at the largest key would leave the last range empty.
        let is_end = passed >= share * (ends.len() as u64 + 1) && Some(key) != largest;
        if is_end && ends.len() + 1 < count && ends.last().is_none_or(|last| last.as_slice() < key)
        {
            ends.push(key.to_vec());
        }
    }
    ends
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;
    use std::path::Path;

    use lsm_table::sstable::sample::sample;
    use lsm_table::types::FileNumber;
    use lsm_table::vfs::{Fault, FaultKind, FaultWhen, MemVfs, OpSet};

    use super::*;
    use crate::compaction::manual::KeyRange;
    use crate::{
        Executor, Keep, Op, Options, PartitionId, PartitionOptions, Position, SequenceNumber, Store,
    };

    const DATA: PartitionId = PartitionId(0);
    const KEYS: u64 = 2000;
    const ALL: KeyRange<'_> = KeyRange { smallest: None, largest: None };

    #[test]
    fn boundaries_split_entries_evenly() {
        let keys: Vec<Vec<u8>> = (0..30_000_u32).map(|n| format!("{n:06}").into_bytes()).collect();
        // Two tables with interleaved keys.
        let of = |rest: usize| -> Vec<&[u8]> {
            keys.iter().skip(rest).step_by(2).map(Vec::as_slice).collect()
        };
        let inputs = [sample(FileNumber(1), 0, &of(0)), sample(FileNumber(2), 0, &of(1))];
        assert_eq!(boundaries(&inputs, 1), Vec::<Vec<u8>>::new(), "one has no boundary");
        for count in 2..=5 {
            let ends = boundaries(&inputs, count);
            assert_eq!(ends.len(), count - 1);
            let mut from = 0;
            for end in ends.iter().chain(keys.last()) {
                let to = keys.iter().position(|key| key == end).expect("a key") + 1;
                let share = keys.len() / count;
                assert!(from < to, "ends rise: {ends:?}");
                assert!((to - from).abs_diff(share) < share / 4, "{from}..{to} of {count}");
                from = to;
            }
        }
        let single = [sample(FileNumber(1), 0, &[b"a"]), sample(FileNumber(2), 0, &[b"a"])];
        assert_eq!(boundaries(&single, 4), Vec::<Vec<u8>>::new(), "nothing to divide");
    }

    fn options() -> Options {
        let partitions = vec![PartitionOptions { name: "data".to_owned(), keep: Keep::All }];
        Options {
            table_bytes: 16 << 10,
            block_bytes: 512,
            index_partition_bytes: 256,
            memtable_bytes: 16 << 20,
            compaction_threads: 2,
            l0_trigger: 20,
            ..Options::new(5, partitions)
        }
    }

    fn key(n: u64) -> [u8; 8] {
        n.to_be_bytes()
    }

    /// Returns a store with two level 0 runs, each holding a version of every key.
    fn filled(vfs: &MemVfs) -> Store {
        let store =
            Store::open(Arc::new(vfs.clone()), Path::new("/db"), options(), Executor::Threads)
                .expect("opens");
        for index in 1..=2_u64 {
            let keys: Vec<_> = (0..KEYS).map(key).collect();
            let value = index.to_le_bytes().repeat(4);
            let puts: Vec<_> = keys.iter().map(|key| Op::Put { key, value: &value }).collect();
            let mut run =
                store.begin_run(Position { index, ..Position::default() }).expect("begins");
            run.apply(DATA, SequenceNumber(index), &puts).expect("applies");
            run.publish().expect("publishes");
            store.flush().expect("flushes");
        }
        store
    }

    fn check(store: &Store) {
        let now = store.view();
        let before = store.view_at(DATA, SequenceNumber(1)).expect("nothing is forgotten");
        for n in 0..KEYS {
            for (view, version) in [(&before, 1_u64), (&now, 2)] {
                let found = view.get(DATA, &key(n)).expect("reads").expect("there");
                assert_eq!(found.value, version.to_le_bytes().repeat(4), "key {n} at {version}");
            }
        }
        let (lower, upper) = (Bound::Unbounded, Bound::Unbounded);
        let mut walk = now.iter(DATA, lower, upper).expect("opens");
        walk.seek_to_first().expect("reads");
        for n in 0..KEYS {
            assert_eq!(walk.key(), key(n), "in order");
            walk.next().expect("reads");
        }
        assert!(!walk.valid(), "no key twice");
    }

    #[test]
    fn subcompactions_match_a_single_merge() {
        let vfs = MemVfs::new(1);
        let store = filled(&vfs);
        let inner = store.inner();
        let job = inner.begin_manual(0, ALL).expect("begins").expect("there is something to do");
        assert_eq!(job.subcompactions(), 3, "the caller and two threads");
        inner.drive(job).expect("compacts");
        check(&store);
        store.compact_all().expect("has little left to do");
        store.verify().expect("verifies");
        check(&store);
    }

    #[test]
    fn failed_subcompaction_leaves_no_files() {
        let vfs = MemVfs::new(1);
        let store = filled(&vfs);
        let before = vfs.files();
        let number = |path: &PathBuf| {
            let name = path.file_name()?.to_str()?.strip_suffix(".sst")?;
            u64::from_str_radix(name, 16).ok()
        };
        let last = before.iter().filter_map(number).max().expect("there are tables");
        // Fail a later output, so that there is an earlier one to clean up.
        let path_contains = format!("{:016x}.sst", last + 2);
        vfs.add_fault(Fault {
            ops: OpSet::WRITES,
            when: FaultWhen::Always,
            kind: FaultKind::Io,
            path_contains,
        });
        store.compact_all().expect_err("one table cannot be written");
        assert!(vfs.faults_fired() > 0, "it was tried");
        vfs.clear_faults();
        assert_eq!(vfs.files(), before, "outputs are gone, inputs are there");
        check(&store);
        store.compact_all().expect("nothing fails");
        check(&store);
    }
}
