//! Authentication, user and role messages.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ResponseHeader;
use crate::json;

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[prost(skip_debug)]
#[serde(default)]
pub struct AuthenticateRequest {
    #[prost(string, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub name: String,
    #[prost(string, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub password: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[prost(skip_debug)]
#[serde(default)]
pub struct AuthenticateResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(string, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub token: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct AuthStatusResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub enabled: bool,
    #[prost(uint64, tag = "3")]
    #[serde(
        rename = "authRevision",
        with = "json::number",
        skip_serializing_if = "json::is_default"
    )]
    pub auth_revision: u64,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct UserAddOptions {
    #[prost(bool, tag = "1")]
    #[serde(
        alias = "noPassword",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub no_password: bool,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[prost(skip_debug)]
#[serde(default)]
pub struct UserAddRequest {
    #[prost(string, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub name: String,
    #[prost(string, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub password: String,
    #[prost(message, tag = "3")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub options: Option<UserAddOptions>,
    #[prost(string, tag = "4")]
    #[serde(
        rename = "hashedPassword",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub hashed_password: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct UserRequest {
    #[prost(string, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub name: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[prost(skip_debug)]
#[serde(default)]
pub struct UserPasswordRequest {
    #[prost(string, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub name: String,
    #[prost(string, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub password: String,
    #[prost(string, tag = "3")]
    #[serde(
        rename = "hashedPassword",
        deserialize_with = "json::nullable",
        skip_serializing_if = "json::is_default"
    )]
    pub hashed_password: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct UserGrantRequest {
    #[prost(string, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub user: String,
    #[prost(string, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub role: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct UserRevokeRequest {
    #[prost(string, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub name: String,
    #[prost(string, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub role: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct UserResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(string, repeated, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub roles: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct UsersResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(string, repeated, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub users: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleAddRequest {
    #[prost(string, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub name: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleRequest {
    #[prost(string, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub role: String,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct Permission {
    #[prost(int32, tag = "1")]
    #[serde(
        rename = "permType",
        with = "json::permission",
        skip_serializing_if = "json::is_default"
    )]
    pub perm_type: i32,
    #[prost(bytes = "bytes", tag = "2")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    #[serde(alias = "rangeEnd", with = "json::base64", skip_serializing_if = "json::is_default")]
    pub range_end: Bytes,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub perm: Vec<Permission>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct RolesResponse {
    #[prost(message, tag = "1")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub header: Option<ResponseHeader>,
    #[prost(string, repeated, tag = "2")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub roles: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleGrantRequest {
    #[prost(string, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub name: String,
    #[prost(message, tag = "2")]
    #[serde(skip_serializing_if = "json::is_default")]
    pub perm: Option<Permission>,
}

#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleRevokeRequest {
    #[prost(string, tag = "1")]
    #[serde(deserialize_with = "json::nullable", skip_serializing_if = "json::is_default")]
    pub role: String,
    #[prost(bytes = "bytes", tag = "2")]
    #[serde(with = "json::base64", skip_serializing_if = "json::is_default")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    #[serde(alias = "rangeEnd", with = "json::base64", skip_serializing_if = "json::is_default")]
    pub range_end: Bytes,
}

/// Implements `Debug` with only the listed fields, for messages that carry a secret.
macro_rules! debug_only {
    ($message:ident: $($field:ident),+) => {
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($field), &self.$field))+
                    .finish_non_exhaustive()
            }
        }
    };
}

debug_only!(AuthenticateRequest: name);
debug_only!(AuthenticateResponse: header);
debug_only!(UserAddRequest: name, options);
debug_only!(UserPasswordRequest: name);
