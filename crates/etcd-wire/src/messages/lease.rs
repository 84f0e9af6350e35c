//! Leases, locks and elections.

use bytes::Bytes;

use super::{KeyValue, ResponseHeader};

messages! {
    LeaseGrantRequest {
        1: int64 ttl (rename = "TTL");
        2: int64 id (rename = "ID");
    }

    LeaseGrantResponse {
        1: ResponseHeader header;
        2: int64 id (rename = "ID");
        3: int64 ttl (rename = "TTL");
        4: string error;
    }

    LeaseRequest {
        1: int64 id (rename = "ID");
    }

    LeaseKeepAliveResponse {
        1: ResponseHeader header;
        2: int64 id (rename = "ID");
        3: int64 ttl (rename = "TTL");
    }

    LeaseTimeToLiveRequest {
        1: int64 id (rename = "ID");
        2: bool keys;
    }

    LeaseTimeToLiveResponse {
        1: ResponseHeader header;
        2: int64 id (rename = "ID");
        3: int64 ttl (rename = "TTL");
        4: int64 granted_ttl (rename = "grantedTTL");
        {
            #[prost(bytes = "bytes", repeated, tag = "5")]
            #[serde(with = "crate::json::keys", skip_serializing_if = "crate::json::is_default")]
            pub keys: Vec<Bytes>,
        }
    }

    LeaseLeasesResponse {
        1: ResponseHeader header;
        2: [LeaseRequest] leases;
    }

    LockRequest {
        1: bytes name;
        2: int64 lease;
    }

    LockResponse {
        1: ResponseHeader header;
        2: bytes key;
    }

    UnlockRequest {
        1: bytes key;
    }

    CampaignRequest {
        1: bytes name;
        2: int64 lease;
        3: bytes value;
    }

    LeaderKey {
        1: bytes name;
        2: bytes key;
        3: int64 rev;
        4: int64 lease;
    }

    CampaignResponse {
        1: ResponseHeader header;
        2: LeaderKey leader;
    }

    LeaderRequest {
        1: bytes name;
    }

    LeaderResponse {
        1: ResponseHeader header;
        2: KeyValue kv;
    }

    ResignRequest {
        1: LeaderKey leader;
    }

    ProclaimRequest {
        1: LeaderKey leader;
        2: bytes value;
    }
}
