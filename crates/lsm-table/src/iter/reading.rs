//! Options that control how an iterator reads table blocks.

/// The policy for adding the blocks that an iterator reads to the cache. Under every policy, uncompressed values of up to
/// 64 KiB in blob files are left to the page cache, if the system can read that without blocking.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum FillCache {
    /// Seeks and short scans fill the cache. Beyond 256 KiB of blob values, or a sixteenth of the cache from one
    /// table, a scan fills it only while it has room.
    #[default]
    WhileRoom,
    /// Always fill the cache. Suits scans that are soon repeated.
    Always,
    /// Never fill the cache.
    Never,
}

impl FillCache {
    /// Returns whether a block is added to the cache.
    pub fn fills(self, has_room: impl FnOnce() -> bool) -> bool {
        match self {
            Self::WhileRoom => has_room(),
            Self::Always => true,
            Self::Never => false,
        }
    }
}

/// The read options of an iterator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reading {
    /// Whether data blocks that are read from a file are added to the cache.
    pub fill: FillCache,
    /// Tables and index partitions that hold only entries below this sequence number are skipped. Such entries are
    /// still returned from other partitions.
    pub since: u64,
    /// If set, only the newest version of each key at or below this sequence number is needed, and the others may be
    /// omitted.
    pub newest_at: Option<u64>,
    /// If set, only this many bytes of each value are needed, and the rest may be omitted.
    pub head_bytes: Option<usize>,
    /// The kind of reader, which determines how blocks are read ahead.
    pub purpose: Purpose,
}

/// The kind of reader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// A foreground read, which waits for each block and may stop early.
    Reader,
    /// A background job that reads its whole input.
    Compaction,
}

impl Reading {
    /// Reads all versions with their whole values, for a background job that does not fill the cache.
    pub const COMPACTION: Self = Self { purpose: Purpose::Compaction, ..Self::versions_since(0) };

    /// Reads the newest versions at or below `sequence`.
    pub const fn newest_at(sequence: u64, fill: FillCache) -> Self {
        Self { fill, newest_at: Some(sequence), ..Self::versions_since(0) }
    }

    /// Returns whether a source whose oldest entry has this sequence number may hold a needed one.
    pub fn reaches(&self, oldest: u64) -> bool {
        self.newest_at.is_none_or(|newest_at| oldest <= newest_at)
    }

    /// Reads all versions from `since` on.
    pub const fn versions_since(since: u64) -> Self {
        Self {
            fill: FillCache::Never,
            since,
            newest_at: None,
            head_bytes: None,
            purpose: Purpose::Reader,
        }
    }
}
