//! [`Findings`]: measurements of a file that are too costly to repeat. They last as long as the file is open.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;

use crate::sstable::format::Handle;

/// The measurements that background work has taken of one table or blob file.
#[derive(Debug, Default)]
pub struct Findings {
    /// A sample of the table's blocks with references, each with the bytes in blob files that it stands for.
    pub referring_blocks: OnceLock<Box<[(Handle, u64)]>>,
    /// The bytes of the discarded values that the table still refers to, as of the last pass of `reclaim`.
    pub discarded_bytes: AtomicU64,
    /// The bytes by which converting the table would enlarge the store, once an attempt has been undone.
    pub conversion_growth: AtomicU64,
    /// The bytes of the blob file that an unfinished collection has already dealt with.
    pub relocated_bytes: AtomicU64,
}
