//! Cluster membership, maintenance and health messages.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ResponseHeader;
use crate::json;

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    #[prost(uint64, tag = "1")]
    #[serde(rename = "ID", with = "json::number", skip_serializing_if = "json::is_default")]
    pub id: u64,
    #[prost(string, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub name: String,
    #[prost(string, repeated, tag = "3")]
    #[serde(
        rename = "peerURLs",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub peer_urls: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    #[serde(
        rename = "clientURLs",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub client_urls: Vec<String>,
    #[prost(bool, tag = "5")]
    #[serde(
        rename = "isLearner",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub is_learner: bool,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberListRequest {
    #[prost(bool, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub linearizable: bool,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberRequest {
    #[prost(uint64, tag = "1")]
    #[serde(rename = "ID", with = "json::number", skip_serializing_if = "json::is_default")]
    pub id: u64,
    #[prost(string, repeated, tag = "2")]
    #[serde(
        rename = "peerURLs",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub peer_urls: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct MembersResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub members: Vec<Member>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberAddRequest {
    #[prost(string, repeated, tag = "1")]
    #[serde(
        rename = "peerURLs",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub peer_urls: Vec<String>,
    #[prost(bool, tag = "2")]
    #[serde(
        rename = "isLearner",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub is_learner: bool,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberAddResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(message, tag = "2")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub member: Option<Member>,
    #[prost(message, repeated, tag = "3")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub members: Vec<Member>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct AlarmRequest {
    #[prost(int32, tag = "1")]
    #[serde(with = "json::action", skip_serializing_if = "json::is_default")]
    pub action: i32,
    #[prost(uint64, tag = "2")]
    #[serde(rename = "memberID", with = "json::number", skip_serializing_if = "json::is_default")]
    pub member_id: u64,
    #[prost(int32, tag = "3")]
    #[serde(with = "json::alarm", skip_serializing_if = "json::is_default")]
    pub alarm: i32,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct AlarmMember {
    #[prost(uint64, tag = "1")]
    #[serde(rename = "memberID", with = "json::number", skip_serializing_if = "json::is_default")]
    pub member_id: u64,
    #[prost(int32, tag = "2")]
    #[serde(with = "json::alarm", skip_serializing_if = "json::is_default")]
    pub alarm: i32,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct AlarmResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub alarms: Vec<AlarmMember>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct StatusResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(string, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub version: String,
    #[prost(int64, tag = "3")]
    #[serde(rename = "dbSize", with = "json::number", skip_serializing_if = "json::is_default")]
    pub db_size: i64,
    #[prost(uint64, tag = "4")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub leader: u64,
    #[prost(uint64, tag = "5")]
    #[serde(rename = "raftIndex", with = "json::number", skip_serializing_if = "json::is_default")]
    pub raft_index: u64,
    #[prost(uint64, tag = "6")]
    #[serde(rename = "raftTerm", with = "json::number", skip_serializing_if = "json::is_default")]
    pub raft_term: u64,
    #[prost(uint64, tag = "7")]
    #[serde(
        rename = "raftAppliedIndex",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub raft_applied_index: u64,
    #[prost(string, repeated, tag = "8")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub errors: Vec<String>,
    #[prost(int64, tag = "9")]
    #[serde(
        rename = "dbSizeInUse",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub db_size_in_use: i64,
    #[prost(bool, tag = "10")]
    #[serde(
        rename = "isLearner",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub is_learner: bool,
    #[prost(string, tag = "11")]
    #[serde(
        rename = "storageVersion",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub storage_version: String,
    #[prost(int64, tag = "12")]
    #[serde(
        rename = "dbSizeQuota",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub db_size_quota: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct HashKvRequest {
    #[prost(int64, tag = "1")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub revision: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct HashKvResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(uint32, tag = "2")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub hash: u32,
    #[prost(int64, tag = "3")]
    #[serde(
        alias = "compactRevision",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub compact_revision: i64,
    #[prost(int64, tag = "4")]
    #[serde(
        alias = "hashRevision",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub hash_revision: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveLeaderRequest {
    #[prost(uint64, tag = "1")]
    #[serde(rename = "targetID", with = "json::number", skip_serializing_if = "json::is_default")]
    pub target_id: u64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(uint64, tag = "2")]
    #[serde(
        alias = "remainingBytes",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub remaining_bytes: u64,
    #[prost(bytes = "bytes", tag = "3")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub blob: Bytes,
    #[prost(string, tag = "4")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub version: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthRequest {
    #[prost(string, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub service: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthResponse {
    #[prost(int32, tag = "1")]
    #[serde(with = "json::health", skip_serializing_if = "json::is_default")]
    pub status: i32,
}
