//! Builds every response header.
//!
//! Clients rely on the header of any response: Cilium checks the cluster id, and Patroni checks that the term never falls.
//! As in etcd, the responses of `Defragment`, `MoveLeader` and `Snapshot` have none.

use std::sync::atomic::Ordering;

use etcd_wire::messages::ResponseHeader;
use kv_types::Revision;

use crate::caller::{Caller, signed};

impl Caller {
    /// Returns the header of a response. `revision` must stem from the state that the rest of the response describes.
    pub(crate) fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        let view = self.view();
        self.gateway.reported.fetch_max(revision.0, Ordering::Relaxed);
        Some(ResponseHeader {
            #[expect(clippy::cast_possible_truncation, reason = "etcd's cluster id has 64 bits")]
            cluster_id: view.cluster_id().map_or(0, |cluster| cluster.0) as u64,
            member_id: view.id().get(),
            revision: signed(revision.0),
            raft_term: view.leader_term().0,
        })
    }

    /// Returns the header of a response that describes no state.
    pub(crate) fn current_header(&self) -> Option<ResponseHeader> {
        self.header(self.revision())
    }
}

/// Returns the header of an operation within a transaction. As in etcd, it has only a revision.
pub(crate) fn operation_header(revision: Revision) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision: signed(revision.0), ..ResponseHeader::default() })
}
