//! Key-value messages: reads, writes and transactions.

use bytes::Bytes;
use kv_types::{LeaseId, Revision};
use serde::{Deserialize, Serialize};

use crate::json;

messages! {
    ResponseHeader {
        1: uint64 cluster_id (alias = "clusterId");
        2: uint64 member_id (alias = "memberId");
        3: int64 revision;
        4: uint64 raft_term (alias = "raftTerm");
    }

    KeyValue {
        1: bytes key;
        2: int64 create_revision (alias = "createRevision");
        3: int64 mod_revision (alias = "modRevision");
        4: int64 version;
        5: bytes value;
        6: int64 lease;
    }

    RangeRequest {
        1: bytes key;
        2: bytes range_end (alias = "rangeEnd");
        3: int64 limit;
        4: int64 revision;
        5: enum("crate::json::order") sort_order (alias = "sortOrder");
        6: enum("crate::json::sort_target") sort_target (alias = "sortTarget");
        7: bool serializable;
        8: bool keys_only (alias = "keysOnly");
        9: bool count_only (alias = "countOnly");
        10: int64 min_mod_revision (alias = "minModRevision");
        11: int64 max_mod_revision (alias = "maxModRevision");
        12: int64 min_create_revision (alias = "minCreateRevision");
        13: int64 max_create_revision (alias = "maxCreateRevision");
    }

    RangeResponse {
        1: ResponseHeader header;
        2: [KeyValue] kvs;
        3: bool more;
        4: int64 count;
    }

    RangeStreamResponse {
        1: RangeResponse range_response (alias = "rangeResponse");
    }

    PutRequest {
        1: bytes key;
        2: bytes value;
        3: int64 lease;
        4: bool prev_kv (alias = "prevKv");
        5: bool ignore_value (alias = "ignoreValue");
        6: bool ignore_lease (alias = "ignoreLease");
    }

    PutResponse {
        1: ResponseHeader header;
        2: KeyValue prev_kv (alias = "prevKv");
    }

    DeleteRangeRequest {
        1: bytes key;
        2: bytes range_end (alias = "rangeEnd");
        3: bool prev_kv (alias = "prevKv");
    }

    DeleteRangeResponse {
        1: ResponseHeader header;
        2: int64 deleted;
        3: [KeyValue] prev_kvs (alias = "prevKvs");
    }

    RequestOp {
        {
            #[prost(oneof = "Operation", tags = "1, 2, 3, 4")]
            #[serde(flatten, deserialize_with = "crate::json::one_of", skip_serializing_if = "Option::is_none")]
            pub request: Option<Operation>,
        }
    }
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

messages! {
    ResponseOp {
        {
            #[prost(oneof = "Outcome", tags = "1, 2, 3, 4")]
            #[serde(flatten, deserialize_with = "crate::json::one_of", skip_serializing_if = "Option::is_none")]
            pub response: Option<Outcome>,
        }
    }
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

messages! {
    Compare {
        1: enum("crate::json::relation") result;
        2: enum("crate::json::target") target;
        3: bytes key;
        {
            #[prost(oneof = "Operand", tags = "4, 5, 6, 7, 8")]
            #[serde(flatten, deserialize_with = "crate::json::one_of", skip_serializing_if = "Option::is_none")]
            pub operand: Option<Operand>,
        }
        64: bytes range_end (alias = "rangeEnd");
    }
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

messages! {
    TxnRequest {
        1: [Compare] compare;
        2: [RequestOp] success;
        3: [RequestOp] failure;
    }

    TxnResponse {
        1: ResponseHeader header;
        2: bool succeeded;
        3: [ResponseOp] responses;
    }

    CompactionRequest {
        1: int64 revision;
        2: bool physical;
    }

    HeaderResponse {
        1: ResponseHeader header;
    }
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct Nothing {}

/// Revisions and versions stay below 2^53. Lease ids use all 64 bits and are reinterpreted as signed.
impl From<kv_types::KeyValue> for KeyValue {
    fn from(found: kv_types::KeyValue) -> Self {
        Self {
            key: found.key,
            create_revision: found.create_revision.0.cast_signed(),
            mod_revision: found.mod_revision.0.cast_signed(),
            version: found.version.cast_signed(),
            value: found.value,
            lease: found.lease.0.cast_signed(),
        }
    }
}

impl From<KeyValue> for kv_types::KeyValue {
    fn from(found: KeyValue) -> Self {
        Self {
            key: found.key,
            value: found.value,
            create_revision: Revision(found.create_revision.cast_unsigned()),
            mod_revision: Revision(found.mod_revision.cast_unsigned()),
            version: found.version.cast_unsigned(),
            lease: LeaseId(found.lease.cast_unsigned()),
        }
    }
}
