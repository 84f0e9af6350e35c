//! Options that control how an iterator reads table blocks.

/// The policy for adding the blocks that an iterator reads to the cache.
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

/// The read options of an iterator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Reading {
    pub(crate) fill: FillCache,
    /// Tables and index partitions that hold only entries below this sequence number are skipped. Such entries are
    /// still returned from other partitions.
    pub(crate) since: u64,
    /// If set, only the newest version of each key at or below this sequence number is needed, and the others may be
    /// omitted.
    pub(crate) newest_at: Option<u64>,
    /// If set, only this many bytes of each value are needed, and the rest may be omitted.
    pub(crate) head_bytes: Option<usize>,
    pub(crate) purpose: Purpose,
}

/// The kind of reader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// A foreground read, which waits for each block and may stop early.
    Reader,
    /// A background job that reads its whole input.
    Compaction,
}

impl Reading {
    pub(crate) const COMPACTION: Self =
        Self { purpose: Purpose::Compaction, ..Self::versions_since(0) };

    /// Reads the newest versions at or below `sequence`.
    pub(crate) const fn newest_at(sequence: u64, fill: FillCache) -> Self {
        Self { fill, newest_at: Some(sequence), ..Self::versions_since(0) }
    }

    /// Reads all versions from `since` on.
    pub(crate) const fn versions_since(since: u64) -> Self {
        Self {
            fill: FillCache::Never,
            since,
            newest_at: None,
            head_bytes: None,
            purpose: Purpose::Reader,
        }
    }
}
