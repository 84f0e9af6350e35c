//! Background work: flushes, compactions and the deletion of obsolete files.
//!
//! ```text
//! threads   wakes the jobs ─► flush ─► level 0 ─► compaction ─► lower levels
//! inline    does the same              │             ├─ subcompaction     one job, several threads
//!           on the caller's thread     │             └─ compaction_rate   limits disk bandwidth
//!                                      └─► obsolete_files   paced deletion of replaced tables
//! ```
//!
//! [`compaction`](crate::compaction) picks the jobs, independently of any store; this module runs them. `reclaim` and
//! `blobs` free space, and `conversion` upgrades old tables, by having tables rewritten in place (`rewrite`).

mod blobs;
pub(crate) mod compaction;
pub(crate) mod compaction_rate;
pub(crate) mod conversion;
pub(crate) mod flush;
#[cfg(test)]
mod flush_tests;
pub(crate) mod inline;
mod obsolete_files;
pub(crate) mod rate_limiter;
pub(crate) mod reclaim;
mod rewrite;
mod subcompaction;
pub(crate) mod threads;
