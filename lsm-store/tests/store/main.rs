//! The store from outside, in one program, so that it is compiled and linked once.

mod alone;
mod commit;
mod common;
mod compaction;
mod concurrency;
mod copies;
mod corruption;
mod crash;
mod damage;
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
mod survive;
mod versions;
mod wal;

/// From one of many cases that are alike to the next one that is run.
fn stride() -> usize {
    if common::exhaustive() { 1 } else { 5 }
}
