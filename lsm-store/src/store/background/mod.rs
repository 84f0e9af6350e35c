//! Work that nobody waits for: flushes, compactions, deletion of obsolete files.
//!
//! ```text
//! threads   wakes the jobs ─► flush ─► level 0 ─► compaction ─► lower levels
//! inline    does the same              │             ├─ subcompaction     one job, several threads
//!           on the caller's thread     │             └─ compaction_rate   leaves some of the disk to others
//!                                      └─► obsolete_files   what they replaced is deleted at a pace
//! ```
//!
//! What is due is decided in [`compaction`](crate::compaction), which knows no store; here it is done.

pub(crate) mod compaction;
pub(crate) mod compaction_rate;
pub(crate) mod flush;
#[cfg(test)]
mod flush_tests;
pub(crate) mod inline;
mod obsolete_files;
pub(crate) mod rate_limiter;
pub(crate) mod reclaim;
mod subcompaction;
pub(crate) mod threads;
