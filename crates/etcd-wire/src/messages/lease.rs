//! Leases, locks and elections.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{KeyValue, ResponseHeader};
use crate::json;

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseGrantRequest {
    #[prost(int64, tag = "1")]
    #[serde(rename = "TTL", with = "json::number", skip_serializing_if = "json::is_default")]
    pub ttl: i64,
    #[prost(int64, tag = "2")]
    #[serde(rename = "ID", with = "json::number", skip_serializing_if = "json::is_default")]
    pub id: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseGrantResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(int64, tag = "2")]
    #[serde(rename = "ID", with = "json::number", skip_serializing_if = "json::is_default")]
    pub id: i64,
    #[prost(int64, tag = "3")]
    #[serde(rename = "TTL", with = "json::number", skip_serializing_if = "json::is_default")]
    pub ttl: i64,
    #[prost(string, tag = "4")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub error: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseRequest {
    #[prost(int64, tag = "1")]
    #[serde(rename = "ID", with = "json::number", skip_serializing_if = "json::is_default")]
    pub id: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseKeepAliveResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(int64, tag = "2")]
    #[serde(rename = "ID", with = "json::number", skip_serializing_if = "json::is_default")]
    pub id: i64,
    #[prost(int64, tag = "3")]
    #[serde(rename = "TTL", with = "json::number", skip_serializing_if = "json::is_default")]
    pub ttl: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseTimeToLiveRequest {
    #[prost(int64, tag = "1")]
    #[serde(rename = "ID", with = "json::number", skip_serializing_if = "json::is_default")]
    pub id: i64,
    #[prost(bool, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub keys: bool,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseTimeToLiveResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(int64, tag = "2")]
    #[serde(rename = "ID", with = "json::number", skip_serializing_if = "json::is_default")]
    pub id: i64,
    #[prost(int64, tag = "3")]
    #[serde(rename = "TTL", with = "json::number", skip_serializing_if = "json::is_default")]
    pub ttl: i64,
    #[prost(int64, tag = "4")]
    #[serde(
        rename = "grantedTTL",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub granted_ttl: i64,
    #[prost(bytes = "bytes", repeated, tag = "5")]
    #[serde(with = "json::keys", skip_serializing_if = "json::is_default")]
    pub keys: Vec<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseLeasesResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub leases: Vec<LeaseRequest>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub name: Bytes,
    #[prost(int64, tag = "2")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub lease: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LockResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(bytes = "bytes", tag = "2")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub key: Bytes,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct UnlockRequest {
    #[prost(bytes = "bytes", tag = "1")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub key: Bytes,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct CampaignRequest {
    #[prost(bytes = "bytes", tag = "1")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub name: Bytes,
    #[prost(int64, tag = "2")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub lease: i64,
    #[prost(bytes = "bytes", tag = "3")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub value: Bytes,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderKey {
    #[prost(bytes = "bytes", tag = "1")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub name: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub key: Bytes,
    #[prost(int64, tag = "3")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub rev: i64,
    #[prost(int64, tag = "4")]
    #[serde(with = "json::number", skip_serializing_if = "json::is_default")]
    pub lease: i64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct CampaignResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(message, tag = "2")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub leader: Option<LeaderKey>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderRequest {
    #[prost(bytes = "bytes", tag = "1")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub name: Bytes,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(message, tag = "2")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub kv: Option<KeyValue>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct ResignRequest {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub leader: Option<LeaderKey>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct ProclaimRequest {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub leader: Option<LeaderKey>,
    #[prost(bytes = "bytes", tag = "2")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub value: Bytes,
}
