//! Watch requests, responses and events.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{KeyValue, Nothing, ResponseHeader};
use crate::json;

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    #[prost(int32, tag = "1")]
    #[serde(rename = "type", with = "json::event", skip_serializing_if = "json::is_default")]
    pub kind: i32,
    #[prost(message, tag = "2")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub kv: Option<KeyValue>,
    #[prost(message, tag = "3")]
    #[serde(alias = "prevKv", skip_serializing_if = "json::is_default")]
    pub prev_kv: Option<KeyValue>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchRequest {
    #[prost(oneof = "Watching", tags = "1, 2, 3")]
    #[serde(flatten, deserialize_with = "json::one_of", skip_serializing_if = "Option::is_none")]
    pub request: Option<Watching>,
}

#[derive(Clone, PartialEq, prost::Oneof, Serialize, Deserialize)]
pub enum Watching {
    #[prost(message, tag = "1")]
    #[serde(rename = "create_request", alias = "createRequest")]
    Create(WatchCreateRequest),
    #[prost(message, tag = "2")]
    #[serde(rename = "cancel_request", alias = "cancelRequest")]
    Cancel(WatchCancelRequest),
    #[prost(message, tag = "3")]
    #[serde(rename = "progress_request", alias = "progressRequest")]
    Progress(Nothing),
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchCreateRequest {
    #[prost(bytes = "bytes", tag = "1")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    #[serde(alias = "rangeEnd", with = "json::base64", skip_serializing_if = "json::is_default")]
    pub range_end: Bytes,
    #[prost(int64, tag = "3")]
    #[serde(
        alias = "startRevision",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub start_revision: i64,
    #[prost(bool, tag = "4")]
    #[serde(
        alias = "progressNotify",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub progress_notify: bool,
    #[prost(int32, repeated, tag = "5")]
    #[serde(with = "json::filters", skip_serializing_if = "json::is_default")]
    pub filters: Vec<i32>,
    #[prost(bool, tag = "6")]
    #[serde(
        alias = "prevKv",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub prev_kv: bool,
    #[prost(int64, tag = "7")]
    #[serde(alias = "watchId", with = "json::number", skip_serializing_if = "json::is_default")]
    pub watch_id: i64,
    #[prost(bool, tag = "8")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub fragment: bool,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchCancelRequest {
    #[prost(int64, tag = "1")]
    #[serde(alias = "watchId", with = "json::number", skip_serializing_if = "json::is_default")]
    pub watch_id: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(int64, tag = "2")]
    #[serde(alias = "watchId", with = "json::number", skip_serializing_if = "json::is_default")]
    pub watch_id: i64,
    #[prost(bool, tag = "3")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub created: bool,
    #[prost(bool, tag = "4")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub canceled: bool,
    #[prost(int64, tag = "5")]
    #[serde(
        alias = "compactRevision",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub compact_revision: i64,
    #[prost(string, tag = "6")]
    #[serde(
        alias = "cancelReason",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub cancel_reason: String,
    #[prost(bool, tag = "7")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub fragment: bool,
    #[prost(message, repeated, tag = "11")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub events: Vec<Event>,
}
