//! Key-value messages: reads, writes and transactions.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::json;

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct ResponseHeader {
    #[prost(uint64, tag = "1")]
    #[serde(alias = "clusterId", with = "json::number", skip_serializing_if = "json::is_default")]
    pub cluster_id: u64,
    #[prost(uint64, tag = "2")]
    #[serde(alias = "memberId", with = "json::number", skip_serializing_if = "json::is_default")]
    pub member_id: u64,
    #[prost(int64, tag = "3")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub revision: i64,
    #[prost(uint64, tag = "4")]
    #[serde(alias = "raftTerm", with = "json::number", skip_serializing_if = "json::is_default")]
    pub raft_term: u64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub key: Bytes,
    #[prost(int64, tag = "2")]
    #[serde(
        alias = "createRevision",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub create_revision: i64,
    #[prost(int64, tag = "3")]
    #[serde(
        alias = "modRevision",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub mod_revision: i64,
    #[prost(int64, tag = "4")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub version: i64,
    #[prost(bytes = "bytes", tag = "5")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub value: Bytes,
    #[prost(int64, tag = "6")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub lease: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    #[serde(alias = "rangeEnd", with = "json::base64", skip_serializing_if = "json::is_default")]
    pub range_end: Bytes,
    #[prost(int64, tag = "3")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub limit: i64,
    #[prost(int64, tag = "4")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub revision: i64,
    #[prost(int32, tag = "5")]
    #[serde(alias = "sortOrder", with = "json::order", skip_serializing_if = "json::is_default")]
    pub sort_order: i32,
    #[prost(int32, tag = "6")]
    #[serde(
        alias = "sortTarget",
        with = "json::sort_target",
        skip_serializing_if = "json::is_default"
    )]
    pub sort_target: i32,
    #[prost(bool, tag = "7")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub serializable: bool,
    #[prost(bool, tag = "8")]
    #[serde(
        alias = "keysOnly",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub keys_only: bool,
    #[prost(bool, tag = "9")]
    #[serde(
        alias = "countOnly",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub count_only: bool,
    #[prost(int64, tag = "10")]
    #[serde(
        alias = "minModRevision",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub min_mod_revision: i64,
    #[prost(int64, tag = "11")]
    #[serde(
        alias = "maxModRevision",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub max_mod_revision: i64,
    #[prost(int64, tag = "12")]
    #[serde(
        alias = "minCreateRevision",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub min_create_revision: i64,
    #[prost(int64, tag = "13")]
    #[serde(
        alias = "maxCreateRevision",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub max_create_revision: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct RangeResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub kvs: Vec<KeyValue>,
    #[prost(bool, tag = "3")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub more: bool,
    #[prost(int64, tag = "4")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub count: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct RangeStreamResponse {
    #[prost(message, tag = "1")]
    #[serde(alias = "rangeResponse", skip_serializing_if = "json::is_default")]
    pub range_response: Option<RangeResponse>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub value: Bytes,
    #[prost(int64, tag = "3")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub lease: i64,
    #[prost(bool, tag = "4")]
    #[serde(
        alias = "prevKv",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub prev_kv: bool,
    #[prost(bool, tag = "5")]
    #[serde(
        alias = "ignoreValue",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub ignore_value: bool,
    #[prost(bool, tag = "6")]
    #[serde(
        alias = "ignoreLease",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub ignore_lease: bool,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct PutResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(message, tag = "2")]
    #[serde(alias = "prevKv", skip_serializing_if = "json::is_default")]
    pub prev_kv: Option<KeyValue>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct DeleteRangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    #[serde(alias = "rangeEnd", with = "json::base64", skip_serializing_if = "json::is_default")]
    pub range_end: Bytes,
    #[prost(bool, tag = "3")]
    #[serde(
        alias = "prevKv",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub prev_kv: bool,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct DeleteRangeResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(int64, tag = "2")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub deleted: i64,
    #[prost(message, repeated, tag = "3")]
    #[serde(
        alias = "prevKvs",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub prev_kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestOp {
    #[prost(oneof = "Operation", tags = "1, 2, 3, 4")]
    #[serde(flatten, deserialize_with = "json::one_of", skip_serializing_if = "Option::is_none")]
    pub request: Option<Operation>,
}

#[derive(Clone, PartialEq, prost::Oneof, Serialize, Deserialize)]
pub enum Operation {
    #[prost(message, tag = "1")]
    #[serde(rename = "request_range", alias = "requestRange")]
    Range(RangeRequest),
    #[prost(message, tag = "2")]
    #[serde(rename = "request_put", alias = "requestPut")]
    Put(PutRequest),
    #[prost(message, tag = "3")]
    #[serde(rename = "request_delete_range", alias = "requestDeleteRange")]
    DeleteRange(DeleteRangeRequest),
    #[prost(message, tag = "4")]
    #[serde(rename = "request_txn", alias = "requestTxn")]
    Txn(TxnRequest),
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct ResponseOp {
    #[prost(oneof = "Outcome", tags = "1, 2, 3, 4")]
    #[serde(flatten, deserialize_with = "json::one_of", skip_serializing_if = "Option::is_none")]
    pub response: Option<Outcome>,
}

#[derive(Clone, PartialEq, prost::Oneof, Serialize, Deserialize)]
pub enum Outcome {
    #[prost(message, tag = "1")]
    #[serde(rename = "response_range", alias = "responseRange")]
    Range(RangeResponse),
    #[prost(message, tag = "2")]
    #[serde(rename = "response_put", alias = "responsePut")]
    Put(PutResponse),
    #[prost(message, tag = "3")]
    #[serde(rename = "response_delete_range", alias = "responseDeleteRange")]
    DeleteRange(DeleteRangeResponse),
    #[prost(message, tag = "4")]
    #[serde(rename = "response_txn", alias = "responseTxn")]
    Txn(TxnResponse),
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct Compare {
    #[prost(int32, tag = "1")]
    #[serde(with = "json::relation", skip_serializing_if = "json::is_default")]
    pub result: i32,
    #[prost(int32, tag = "2")]
    #[serde(with = "json::target", skip_serializing_if = "json::is_default")]
    pub target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub key: Bytes,
    #[prost(oneof = "Operand", tags = "4, 5, 6, 7, 8")]
    #[serde(flatten, deserialize_with = "json::one_of", skip_serializing_if = "Option::is_none")]
    pub operand: Option<Operand>,
    #[prost(bytes = "bytes", tag = "64")]
    #[serde(alias = "rangeEnd", with = "json::base64", skip_serializing_if = "json::is_default")]
    pub range_end: Bytes,
}

#[derive(Clone, PartialEq, prost::Oneof, Serialize, Deserialize)]
pub enum Operand {
    #[prost(int64, tag = "4")]
    #[serde(rename = "version", with = "json::number")]
    Version(i64),
    #[prost(int64, tag = "5")]
    #[serde(rename = "create_revision", alias = "createRevision", with = "json::number")]
    CreateRevision(i64),
    #[prost(int64, tag = "6")]
    #[serde(rename = "mod_revision", alias = "modRevision", with = "json::number")]
    ModRevision(i64),
    #[prost(bytes = "bytes", tag = "7")]
    #[serde(rename = "value", with = "json::base64")]
    Value(Bytes),
    #[prost(int64, tag = "8")]
    #[serde(rename = "lease", with = "json::number")]
    Lease(i64),
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub failure: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct TxnResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub responses: Vec<ResponseOp>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct CompactionRequest {
    #[prost(int64, tag = "1")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub revision: i64,
    #[prost(bool, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub physical: bool,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct HeaderResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct Nothing {}

/// Revisions and versions stay below 2^53. Lease ids use all 64 bits and are reinterpreted as signed.
impl From<kv_types::KeyValue> for KeyValue {
    fn from(found: kv_types::KeyValue) -> Self {
        Self {
            key: found.key,
            create_revision: found.create_revision.cast_signed(),
            mod_revision: found.mod_revision.cast_signed(),
            version: found.version.cast_signed(),
            value: found.value,
            lease: found.lease.cast_signed(),
        }
    }
}

impl From<KeyValue> for kv_types::KeyValue {
    fn from(found: KeyValue) -> Self {
        Self {
            key: found.key,
            value: found.value,
            create_revision: found.create_revision.cast_unsigned(),
            mod_revision: found.mod_revision.cast_unsigned(),
            version: found.version.cast_unsigned(),
            lease: found.lease.cast_unsigned(),
        }
    }
}
