//! The status, hash and downgrade messages of the Maintenance service, and the list of health statuses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{HealthResponse, ResponseHeader};
use crate::json;

/// etcd's `StatusResponse` with all of its fields. [`StatusResponse`](super::StatusResponse) decodes the same message
/// without `downgrade_info`, and cannot gain a field because programs construct it.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct FullStatusResponse {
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
    #[prost(message, tag = "13")]
    #[serde(rename = "downgradeInfo", skip_serializing_if = "json::is_default")]
    pub downgrade_info: Option<DowngradeInfo>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct DowngradeInfo {
    #[prost(bool, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub enabled: bool,
    #[prost(string, tag = "2")]
    #[serde(
        rename = "targetVersion",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub target_version: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct DowngradeRequest {
    #[prost(int32, tag = "1")]
    #[serde(with = "json::downgrade", skip_serializing_if = "json::is_default")]
    pub action: i32,
    #[prost(string, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub version: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct DowngradeResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(string, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub version: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct HashResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(uint32, tag = "2")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub hash: u32,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthListResponse {
    #[prost(btree_map = "string, message", tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub statuses: BTreeMap<String, HealthResponse>,
}
