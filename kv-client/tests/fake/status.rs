//! A status report for the unit tests of this crate, `kv-cli` and `kv-console`.

use kv_types::{MemberStatus, NodeStatus, Revision, Role, StorageState};

/// Returns the status of a voter in a cluster of four.
pub(crate) fn status(id: u64, role: Role, term: u64, leader: Option<u64>) -> NodeStatus {
    let members = (1..=4)
        .map(|id| MemberStatus {
            id,
            peer_addr: format!("h:433{id}"),
            client_addr: format!("h:333{id}"),
            voter: true,
        })
        .collect();
    NodeStatus {
        id,
        cluster_id: "c".into(),
        version: "0".into(),
        role,
        voter: true,
        term,
        leader,
        revision: Revision(10 + id),
        last_index: 0,
        commit_index: 0,
        applied_index: 0,
        state_hash: "00".into(),
        storage: StorageState::Ok,
        alarms: Vec::new(),
        elections: 0,
        role_changes: 0,
        connection_changes: 0,
        forwarded: 0,
        members,
        peers: Vec::new(),
    }
}
