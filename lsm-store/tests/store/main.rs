//! Integration tests of the store, in a single binary so that they are compiled and linked once.

mod alone;
mod blobs;
mod commit;
mod common;
mod compaction;
mod concurrency;
mod copies;
mod corruption;
mod crash;
mod damage;
mod db;
mod deleted;
mod engine;
mod engine_corruption;
mod events;
mod examples;
mod faults;
mod floor;
mod format;
mod fuzz;
mod iterate;
mod log_rolls;
mod lookup;
#[cfg(feature = "lsmctl")]
mod lsmctl;
mod memory;
mod mend;
mod metamorphic;
mod metrics;
mod open_files;
mod parts;
mod pitfalls;
mod reclaim;
mod reopen;
mod repair;
mod rules;
mod salvage;
mod seeds;
mod soak;
mod space;
mod stale;
mod stamp;
mod standalone;
mod survive;
mod versions;
mod waiting;
mod wal;

/// Returns the step size for sampling similar cases.
fn stride() -> usize {
    if common::exhaustive() { 1 } else { 5 }
}
