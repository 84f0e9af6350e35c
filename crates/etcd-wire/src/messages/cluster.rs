//! Cluster membership, maintenance and health messages.

use super::ResponseHeader;

messages! {
    Member {
        1: uint64 id (rename = "ID");
        2: string name;
        3: [string] peer_urls (rename = "peerURLs");
        4: [string] client_urls (rename = "clientURLs");
        5: bool is_learner (rename = "isLearner");
    }

    MemberListRequest {
        1: bool linearizable;
    }

    MemberRequest {
        1: uint64 id (rename = "ID");
        2: [string] peer_urls (rename = "peerURLs");
    }

    MembersResponse {
        1: ResponseHeader header;
        2: [Member] members;
    }

    MemberAddRequest {
        1: [string] peer_urls (rename = "peerURLs");
        2: bool is_learner (rename = "isLearner");
    }

    MemberAddResponse {
        1: ResponseHeader header;
        2: Member member;
        3: [Member] members;
    }

    AlarmRequest {
        1: enum("crate::json::action") action;
        2: uint64 member_id (rename = "memberID");
        3: enum("crate::json::alarm") alarm;
    }

    AlarmMember {
        1: uint64 member_id (rename = "memberID");
        2: enum("crate::json::alarm") alarm;
    }

    AlarmResponse {
        1: ResponseHeader header;
        2: [AlarmMember] alarms;
    }

    StatusResponse {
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
    }

    HashKvRequest {
        1: int64 revision;
    }

    HashKvResponse {
        1: ResponseHeader header;
        2: uint32 hash;
        3: int64 compact_revision (alias = "compactRevision");
        4: int64 hash_revision (alias = "hashRevision");
    }

    MoveLeaderRequest {
        1: uint64 target_id (rename = "targetID");
    }

    SnapshotResponse {
        1: ResponseHeader header;
        2: uint64 remaining_bytes (alias = "remainingBytes");
        3: bytes blob;
        4: string version;
    }

    HealthRequest {
        1: string service;
    }

    HealthResponse {
        1: enum("crate::json::health") status;
    }
}
