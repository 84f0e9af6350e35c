//! [`Sizing`]: the settings that follow from the memory and the cores that a node may use.

use std::{num::NonZero, thread::available_parallelism};

use crate::platform::memory_limit;

const MIB: usize = 1 << 20;

/// The resources of a node. The defaults of the individual settings are those of [`Sizing::REFERENCE`].
///
/// Half of the memory is for requests. The rest holds the block cache, the uncommitted entries, and four times the
/// memtable: up to three memtables, and the two caches of recent writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizing {
    /// The memory in bytes.
    pub memory: usize,
    /// The number of cores.
    pub cores: usize,
}

impl Sizing {
    /// A small machine without a memory limit. More memory is rarely faster, since the page cache holds the files.
    pub const REFERENCE: Self = Self { memory: 512 * MIB, cores: 2 };

    /// The minimum of `node.memory`.
    pub const MEMORY_MIN: usize = 128 * MIB;

    /// Returns the default for this process, which respects the CPU and memory limits of its cgroup.
    #[must_use]
    pub fn detect() -> Self {
        Self::within(memory_limit(), available_parallelism().map_or(1, NonZero::get))
    }

    /// Returns the default for a process with the given limits. Half of the memory is left to the page cache, which counts
    /// against the limit of a cgroup.
    #[must_use]
    pub fn within(memory_limit: Option<u64>, cores: usize) -> Self {
        let half =
            memory_limit.and_then(|limit| usize::try_from(limit / 2).ok()).unwrap_or(usize::MAX);
        Self { memory: (half / MIB * MIB).clamp(Self::MEMORY_MIN, Self::REFERENCE.memory), cores }
    }

    /// Returns the default of `limits.client-memory`.
    #[must_use]
    pub fn client_memory_bytes(self) -> usize {
        self.memory / 2
    }

    /// Returns the default of `storage.block-cache`.
    #[must_use]
    pub fn block_cache_bytes(self) -> usize {
        self.memory / 8
    }

    /// Returns the default of `storage.memtable`. A larger one would only lengthen the replay at startup.
    #[must_use]
    pub fn memtable_bytes(self) -> usize {
        (self.memory / 32).min(128 * MIB)
    }

    /// Returns the default of `raft.uncommitted`, which is never less than the largest value.
    #[must_use]
    pub fn uncommitted_bytes(self) -> usize {
        (self.memory / 8).clamp(16 * MIB, 64 * MIB)
    }

    /// Returns the default of `node.network-threads`. The network is half of a node's work; on two cores, a second
    /// thread would only add a wake-up to each request.
    #[must_use]
    pub fn network_threads(self) -> usize {
        (self.cores / 2).clamp(1, 16)
    }

    /// Returns the default of `storage.reader-threads`. With at least two, one that blocks on the disk does not stall all reads.
    #[must_use]
    pub fn reader_threads(self) -> usize {
        (self.cores / 2).clamp(2, 16)
    }

    /// Returns the maximum number of concurrent compactions.
    #[must_use]
    pub fn compaction_threads(self) -> usize {
        (self.cores / 4).clamp(1, 4)
    }
}
