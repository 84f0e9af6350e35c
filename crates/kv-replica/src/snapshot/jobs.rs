//! The jobs of [`SnapshotReceiver`](super::SnapshotReceiver), and their results.

use raft_core::{FetchId, LogIndex, NodeId, SnapshotMeta};

/// A job for the snapshot receiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotJob {
    /// Fetches a snapshot, superseding any earlier request.
    Fetch {
        /// The id of the request.
        id: FetchId,
        /// The node to fetch from.
        from: NodeId,
        /// The index that the snapshot must cover.
        at_least: LogIndex,
    },
    /// Discards the snapshot of a request.
    Discard {
        /// The id of the request.
        id: FetchId,
    },
    /// Deletes any partial or staged snapshot, because the node has caught up through the log.
    Clear,
}

/// The progress or result of a [`SnapshotJob::Fetch`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotNews {
    /// The position of the snapshot is known.
    Progress {
        /// The id of the request.
        id: FetchId,
        /// The last index it covers.
        at: LogIndex,
    },
    /// The snapshot is complete, verified and durable, next to the engine.
    Staged {
        /// The id of the request.
        id: FetchId,
        /// The metadata from the sender.
        meta: SnapshotMeta,
        /// The number of bytes received for this request.
        bytes: u64,
    },
    /// The transfer failed. The received part is kept, so that the next request can resume.
    Failed {
        /// The id of the request.
        id: FetchId,
        /// The cause.
        reason: String,
    },
}
