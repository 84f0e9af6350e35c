//! Watch requests, responses and events.

use serde::{Deserialize, Serialize};

use super::{KeyValue, Nothing, ResponseHeader};

messages! {
    Event {
        1: enum("crate::json::event") kind (rename = "type");
        2: KeyValue kv;
        3: KeyValue prev_kv (alias = "prevKv");
    }

    WatchRequest {
        {
            #[prost(oneof = "Watching", tags = "1, 2, 3")]
            #[serde(flatten, deserialize_with = "crate::json::one_of", skip_serializing_if = "Option::is_none")]
            pub request: Option<Watching>,
        }
    }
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

messages! {
    WatchCreateRequest {
        1: bytes key;
        2: bytes range_end (alias = "rangeEnd");
        3: int64 start_revision (alias = "startRevision");
        4: bool progress_notify (alias = "progressNotify");
        {
            #[prost(int32, repeated, tag = "5")]
            #[serde(with = "crate::json::filters", skip_serializing_if = "crate::json::is_default")]
            pub filters: Vec<i32>,
        }
        6: bool prev_kv (alias = "prevKv");
        7: int64 watch_id (alias = "watchId");
        8: bool fragment;
    }

    WatchCancelRequest {
        1: int64 watch_id (alias = "watchId");
    }

    WatchResponse {
        1: ResponseHeader header;
        2: int64 watch_id (alias = "watchId");
        3: bool created;
        4: bool canceled;
        5: int64 compact_revision (alias = "compactRevision");
        6: string cancel_reason (alias = "cancelReason");
        7: bool fragment;
        11: [Event] events;
    }
}
