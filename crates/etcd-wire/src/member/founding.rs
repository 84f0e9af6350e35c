//! The Raft state with which etcd starts a new cluster on an existing database.
//!
//! The log adds the members, and a snapshot follows it. Without the snapshot, a member that joins later would replay the log
//! instead of fetching the database.

use prost::Message;
use serde_json::{Map, Value, json};

use super::{
    Member,
    wal::{self, ConfChange, ConfState, Entry, HardState, Metadata, Snapshot},
};

pub(crate) const TERM: u64 = 1;

#[derive(Message)]
pub(super) struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    pub(super) members: Option<ConfState>,
    #[prost(uint64, tag = "2")]
    pub(super) index: u64,
    #[prost(uint64, tag = "3")]
    pub(super) term: u64,
}

#[derive(Message)]
pub(super) struct RaftSnapshot {
    #[prost(string, tag = "1")]
    pub(super) v2_store: String,
    #[prost(message, optional, tag = "2")]
    pub(super) metadata: Option<SnapshotMetadata>,
}

#[derive(Message)]
pub(super) struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    pub(super) crc: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) data: Vec<u8>,
}

pub(crate) fn json(member: &Member) -> Vec<u8> {
    json!({ "id": member.id, "peerURLs": member.peer_urls, "name": member.name }).to_string().into()
}

fn voters(members: &[Member]) -> Option<ConfState> {
    Some(ConfState { voters: members.iter().map(|it| it.id).collect() })
}

/// Returns the name and the contents of the only file in `member/wal`.
#[must_use]
pub fn wal_file(cluster_id: u64, member_id: u64, members: &[Member]) -> (String, Vec<u8>) {
    let snapshot = |index, term, members| {
        (wal::SNAPSHOT, Snapshot { index: Some(index), term: Some(term), members }.encode_to_vec())
    };
    let mut records = vec![snapshot(0, 0, None)];
    for (index, member) in (1..).zip(members) {
        let data =
            ConfChange { kind: 0, member_id: member.id, member: json(member) }.encode_to_vec();
        records.push((
            wal::ENTRY,
            Entry { kind: wal::CONF_CHANGE, term: TERM, index, data }.encode_to_vec(),
        ));
    }
    let commit = members.len() as u64;
    records.push((wal::STATE, HardState { term: TERM, commit }.encode_to_vec()));
    records.push(snapshot(commit, TERM, voters(members)));
    (
        format!("{0:016x}-{0:016x}.wal", 0),
        wal::encode(0, &Metadata { member_id, cluster_id }, &records),
    )
}

/// Returns the name and the contents of the snapshot in `member/snap`.
#[must_use]
pub fn snapshot_file(members: &[Member]) -> (String, Vec<u8>) {
    let index = members.len() as u64;
    let metadata = Some(SnapshotMetadata { members: voters(members), index, term: TERM });
    let data = RaftSnapshot { v2_store: v2_store(members).to_string(), metadata }.encode_to_vec();
    let file = SnapshotFile { crc: crc32c::crc32c(&data), data };
    (format!("{TERM:016x}-{index:016x}.snap"), file.encode_to_vec())
}

/// Returns the store of API v2, from which etcd reads its members up to release 3.5.
fn v2_store(members: &[Member]) -> Value {
    /// An object is a directory, and a string is a file.
    fn node(path: &str, contents: &Value) -> Value {
        let Some(children) = contents.as_object() else {
            return json!({ "Path": path, "Value": contents });
        };
        let parent = path.trim_end_matches('/');
        let children =
            children.iter().map(|(name, it)| (name.clone(), node(&format!("{parent}/{name}"), it)));
        json!({ "Path": path, "Children": Map::from_iter(children) })
    }
    let members = members.iter().map(|member| {
        let files = json!({
            "raftAttributes": json!({ "peerURLs": member.peer_urls }).to_string(),
            "attributes": json!({ "name": member.name }).to_string(),
        });
        (format!("{:x}", member.id), files)
    });
    let tree = json!({ "0": { "members": Map::from_iter(members) }, "1": {} });
    json!({ "Root": node("/", &tree), "CurrentVersion": 2 })
}
