//! The benchmark's sets of rows with their sizes, and the groups of rows that share a process.

use lsm_store::bench::{Settings, Workload};

/// The crash recovery row, which takes two processes and is not a [`Workload`].
pub(crate) const RECOVER: &str = "recover";

/// Rows that run on the same sizes and settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Set {
    pub(crate) name: &'static str,
    /// The table's heading.
    pub(crate) title: &'static str,
    keys: u64,
    pub(crate) value_bytes: usize,
    cache_bytes: usize,
    compressed: bool,
    groups: &'static [Rows],
}

const MIB: usize = 1 << 20;

/// Workloads that run in order in one process.
#[derive(Clone, Copy, Debug)]
struct Rows {
    workloads: &'static [Workload],
    needs: Needs,
}

/// The state that a process starts from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Needs {
    /// An empty store.
    Nothing,
    /// The store written by the group with [`Workload::FillBatch`].
    Load,
    /// The store of a killed process.
    Crash,
}

const fn alone(workloads: &'static [Workload]) -> Rows {
    Rows { workloads, needs: Needs::Nothing }
}

const fn loaded(workloads: &'static [Workload]) -> Rows {
    Rows { workloads, needs: Needs::Load }
}

use Workload as W;

/// All rows.
const ALL: &[Rows] = &[
    alone(&[W::FillSeq]),
    alone(&[W::FillSync]),
    alone(&[W::FillSync8]),
    alone(&[W::FillRandom, W::Overwrite, W::DeleteRandom]),
    Rows { workloads: &[], needs: Needs::Crash },
    alone(&[W::FillBatch, W::Compact, W::Reopen]),
    loaded(&[
        W::ReadRandom,
        W::ReadRandom2,
        W::ReadMissing,
        W::ReadHot,
        W::SeekRandom,
        W::ReadSeq,
        W::ReadReverse,
    ]),
    loaded(&[W::ReadWhileWriting]),
    loaded(&[W::Mixed]),
];

/// The rows that depend on the cache.
const READS: &[Rows] = &[
    alone(&[W::FillBatch, W::Compact, W::Reopen]),
    loaded(&[W::ReadRandom, W::ReadMissing, W::ReadHot, W::SeekRandom, W::ReadSeq, W::ReadReverse]),
];

/// All sets.
pub(crate) const SETS: [Set; 5] = [
    Set {
        name: "main",
        title: "values of 100 bytes, cache 512 MiB: everything fits",
        keys: 2_000_000,
        value_bytes: 100,
        cache_bytes: 512 * MIB,
        compressed: false,
        groups: ALL,
    },
    Set {
        name: "kib",
        title: "values of 1 KiB, cache 640 MiB: everything fits",
        keys: 400_000,
        value_bytes: 1024,
        cache_bytes: 640 * MIB,
        compressed: false,
        groups: ALL,
    },
    Set {
        name: "c64",
        title: "values of 100 bytes, cache 64 MiB: a quarter fits, the files are in the page cache",
        keys: 2_000_000,
        value_bytes: 100,
        cache_bytes: 64 * MIB,
        compressed: false,
        groups: READS,
    },
    Set {
        name: "lz4",
        title: "values of 100 bytes, cache 512 MiB, compressed",
        keys: 2_000_000,
        value_bytes: 100,
        cache_bytes: 512 * MIB,
        compressed: true,
        groups: READS,
    },
    Set {
        name: "big",
        title: "values of 100 bytes, cache 64 MiB: one part in fourteen fits, the files are in the page cache",
        keys: 8_000_000,
        value_bytes: 100,
        cache_bytes: 64 * MIB,
        compressed: false,
        groups: READS,
    },
];

/// The rows of one process.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    /// The workloads to run.
    pub(crate) workloads: Vec<Workload>,
    /// The requested rows. The other workloads only prepare the store.
    pub(crate) shown: Vec<String>,
    /// Set if the store is already loaded.
    pub(crate) on_loaded: bool,
    /// Set if one process is killed and a second one recovers its store.
    pub(crate) recover: bool,
}

impl Group {
    pub(crate) fn shows(&self, workload: &str) -> bool {
        self.shown.iter().any(|shown| shown == workload)
    }
}

impl Set {
    /// Returns the number of keys. `n` overrides the set's default.
    pub(crate) fn keys(&self, n: Option<u64>) -> u64 {
        match n {
            None => self.keys,
            Some(n) if self.value_bytes >= 1000 => n / 5,
            Some(n) => n,
        }
    }

    pub(crate) fn settings(&self) -> Settings {
        Settings {
            cache_bytes: self.cache_bytes,
            compressed: self.compressed,
            ..Settings::default()
        }
    }

    /// Returns whether the set applies to an engine. redb has no compression.
    pub(crate) fn has(&self, engine: &str) -> bool {
        !(self.compressed && engine == "redb")
    }

    /// Returns the processes needed for `rows`, or for all rows if it is empty.
    pub(crate) fn groups(&self, rows: &[String]) -> Vec<Group> {
        let is_requested = |name: &str| rows.is_empty() || rows.iter().any(|row| row == name);
        let mut groups = Vec::new();
        for group in self.groups {
            let names = group.workloads.iter().map(|workload| workload.name());
            let recover = group.needs == Needs::Crash;
            let shown: Vec<String> = names
                .chain(recover.then_some(RECOVER))
                .filter(|name| is_requested(name))
                .map(str::to_owned)
                .collect();
            let loads = group.workloads.contains(&Workload::FillBatch);
            let later_reads = self.groups.iter().any(|other| {
                other.needs == Needs::Load && other.workloads.iter().any(|w| is_requested(w.name()))
            });
            if shown.is_empty() && !(loads && later_reads) {
                continue;
            }
            // Skip the workloads after the last requested row, unless later groups need the store.
            let last = group.workloads.iter().rposition(|w| is_requested(w.name()));
            let until = match last {
                _ if loads && later_reads => group.workloads.len(),
                Some(last) => last + 1,
                None => 0,
            };
            let workloads = group.workloads.iter().take(until).copied();
            // Skip unrequested reopens, and unrequested rows on a loaded store.
            let workloads = workloads
                .filter(|w| group.needs == Needs::Nothing || is_requested(w.name()))
                .filter(|w| *w != Workload::Reopen || is_requested(w.name()))
                .collect();
            let on_loaded = group.needs == Needs::Load;
            groups.push(Group { workloads, shown, on_loaded, recover });
        }
        groups
    }

    /// Returns the names of the rows, in order.
    pub(crate) fn rows(&self) -> Vec<&'static str> {
        let mut rows = Vec::new();
        for group in self.groups {
            rows.extend(group.workloads.iter().map(|workload| workload.name()));
            if group.needs == Needs::Crash {
                rows.push(RECOVER);
            }
        }
        rows
    }
}
