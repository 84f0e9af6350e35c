//! Snapshot transfer, for a follower that needs entries that the leader has compacted.
//!
//! ```text
//!  follower                                                 leader, or any node that was one
//!  Consensus ─ Fetch ─► SnapshotReceiver ─ SnapshotAsk ───► SnapshotSource ── checkpoint of the engine
//!      ▲                  │        ▲                          │
//!      │◄─ SnapshotNews ──┘        └────── SnapshotPart ──────┘
//!      ├─ Install ─► LogWriter: the log begins after the snapshot, durably
//!      └─ Adopt ───► Applier: the engine becomes the snapshot
//! ```
//!
//! * [`SnapshotSource`] creates checkpoints, which receivers share, and serves requests for their bytes.
//! * [`SnapshotReceiver`] sends one request at a time, and stages the data next to the live engine.
//!
//! Invariants:
//! 1. Both are synchronous state machines whose requests and responses are plain values. If no response arrives, the
//!    caller passes in an error, and the core starts a new fetch that resumes where this one ended.
//! 2. Received data takes effect only once the log on disk is based on it, and no part of the log is discarded before
//!    the snapshot is complete, verified and synced. A crash leaves either the old state or the new one: if the log is
//!    based on a staged snapshot at startup, the engine adopts it first.
//! 3. The table list is verified first, every chunk on arrival, and every table on completion. The sender reports
//!    damaged data instead of sending it.

mod jobs;
mod receiver;
mod retired;
mod source;
#[cfg(test)]
mod tests;

pub use jobs::{SnapshotJob, SnapshotNews};
pub use receiver::{Received, SnapshotAnswer, SnapshotQuestion, SnapshotReceiver};
pub use source::{MadeSnapshot, SnapshotSource};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Computes the digest of a [`SnapshotChunk`](kv_types::SnapshotChunk).
fn chunk_digest(table: u128, offset: u64, bytes: &[u8]) -> u64 {
    let [low, _high] = halves(table);
    xxh3_64_with_seed(bytes, low.wrapping_add(offset))
}

fn halves(number: u128) -> [u64; 2] {
    let bytes = number.to_le_bytes();
    let (low, high) = bytes.split_at(8);
    [low, high].map(|half| half.iter().rev().fold(0, |all, byte| all << 8 | u64::from(*byte)))
}
