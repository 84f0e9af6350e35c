//! Snapshots between nodes: for a follower that lacks more than the leader's log still has.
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
//! * [`SnapshotSource`]: makes one checkpoint, shared by all receivers, and answers requests for its bytes.
//! * [`SnapshotReceiver`]: sends one request after the other, and keeps what it receives beside the live engine.
//!
//! Invariants
//! 1. Both are synchronous machines: requests and answers are plain values. If no answer comes, the caller passes in an
//!    error, and the core starts a new request, which continues where this one ended.
//! 2. Nothing that was received is in force before the log on disk begins after it, and nothing of the log is
//!    lost before the snapshot is complete, checked and synced. A crash at any moment leaves the old state or the
//!    new one: a start whose log begins after a snapshot takes that over before anything else.
//! 3. Every chunk is checked when it comes, every table when it is complete, the list of tables before anything.
//!    Damaged data is not sent; the sender names it instead.

mod receiver;
mod source;
#[cfg(test)]
mod tests;

pub use receiver::{Received, SnapshotAnswer, SnapshotQuestion, SnapshotReceiver};
pub use source::{MadeSnapshot, SnapshotSource};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The digest that travels with the bytes of a table: see [`SnapshotChunk`](kv_types::SnapshotChunk).
fn chunk_digest(table: u128, offset: u64, bytes: &[u8]) -> u64 {
    let [low, _high] = halves(table);
    xxh3_64_with_seed(bytes, low.wrapping_add(offset))
}

fn halves(number: u128) -> [u64; 2] {
    let bytes = number.to_le_bytes();
    let (low, high) = bytes.split_at(8);
    [low, high].map(|half| half.iter().rev().fold(0, |all, byte| all << 8 | u64::from(*byte)))
}
