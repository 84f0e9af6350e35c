//! The status, hash and downgrade messages of the Maintenance service, and the list of health statuses.

use std::collections::BTreeMap;

use super::{HealthResponse, ResponseHeader};

messages! {
    /// etcd's `StatusResponse` with all of its fields. [`StatusResponse`](super::StatusResponse) decodes the same message
    /// without `downgrade_info`, and cannot gain a field because programs construct it.
    FullStatusResponse {
        1: ResponseHeader header;
        2: string version;
        3: int64 db_size (rename = "dbSize");
        4: uint64 leader;
        5: uint64 raft_index (rename = "raftIndex");
        6: uint64 raft_term (rename = "raftTerm");
        7: uint64 raft_applied_index (rename = "raftAppliedIndex");
        8: [string] errors;
        9: int64 db_size_in_use (rename = "dbSizeInUse");
        10: bool is_learner (rename = "isLearner");
        11: string storage_version (rename = "storageVersion");
        12: int64 db_size_quota (rename = "dbSizeQuota");
        13: DowngradeInfo downgrade_info (rename = "downgradeInfo");
    }

    DowngradeInfo {
        1: bool enabled;
        2: string target_version (rename = "targetVersion");
    }

    DowngradeRequest {
        1: enum("crate::json::downgrade") action;
        2: string version;
    }

    DowngradeResponse {
        1: ResponseHeader header;
        2: string version;
    }

    HashResponse {
        1: ResponseHeader header;
        2: uint32 hash;
    }

    HealthListResponse {
        {
            #[prost(btree_map = "string, message", tag = "1")]
            #[serde(deserialize_with = "crate::json::nullable", skip_serializing_if = "crate::json::is_default")]
            pub statuses: BTreeMap<String, HealthResponse>,
        }
    }
}
