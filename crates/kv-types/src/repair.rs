//! The protocol by which a damaged node fetches what it has lost from the other members.
//!
//! Every request stands alone, so the node can continue with another member at any point.

use bytes::Bytes;
use raft_core::{LogIndex, LogPos};
use serde::{Deserialize, Serialize};

use crate::Revision;

/// A key, and the revision of one of its versions.
pub type KeyVersion = (Bytes, Revision);

/// A request from a damaged node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RepairRequest {
    /// Reports whether the member could send a snapshot.
    Status,
    /// Reads the versions of a range of keys within a range of revisions. All bounds are inclusive.
    Versions {
        /// The first key.
        smallest: Bytes,
        /// The last key.
        largest: Bytes,
        /// The lowest revision.
        since: Revision,
        /// The highest revision.
        upto: Revision,
        /// Of a key's versions at or below this revision, only the newest is needed.
        floor: Revision,
        /// The last version of the previous page.
        after: Option<KeyVersion>,
    },
    /// Reads the rows of single versions.
    Rows(Vec<KeyVersion>),
    /// Reads the log entries that follow a position.
    Entries {
        /// The end of the requester's log.
        after: LogPos,
    },
}

/// The response to a [`RepairRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RepairResponse {
    /// The response to `Status`.
    Status {
        /// The member's applied index.
        applied: LogIndex,
        /// Whether it knows of no damage to its tables.
        is_intact: bool,
    },
    /// The response to `Versions`.
    Versions {
        /// Consecutive versions, by ascending key and descending revision, each with its row or `None` for a delete.
        versions: Vec<(KeyVersion, Option<Bytes>)>,
        /// Whether there are no further versions.
        is_last: bool,
    },
    /// The response to `Rows`. It covers a prefix of the request, with `None` for each row that the member lacks.
    Rows(Vec<Option<Bytes>>),
    /// The response to `Entries`, encoded with [`raft_core::codec`].
    Entries(Bytes),
    /// The member does not have the data, or cannot read it.
    Unavailable {
        /// The cause.
        reason: String,
    },
}
