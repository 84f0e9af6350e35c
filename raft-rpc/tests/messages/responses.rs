//! Samples of the responses to clients.

use kv_types::*;

use super::{access, backups, bytes, key_value, node, space, status};

pub(super) fn responses() -> Vec<(&'static str, Result<Response, Fault>)> {
    vec![
        ("session", Ok(Response::Session { id: 300 })),
        ("written", Ok(Response::Written { revision: Revision(6), previous: Some(key_value()) })),
        ("deleted", Ok(Response::Deleted { revision: Revision(7), count: 2, previous: None })),
        ("refused", Ok(Response::Refused { revision: Revision(7), current: Some(key_value()) })),
        ("value", Ok(Response::Value { revision: Revision(7), found: Some(key_value()) })),
        (
            "page",
            Ok(Response::Page { revision: Revision(7), items: vec![key_value()], more: true }),
        ),
        ("count", Ok(Response::Count { revision: Revision(7), count: 34_006 })),
        (
            "members",
            Ok(Response::Admin(AdminResponse::Members {
                revision: Revision(7),
                members: status().members,
            })),
        ),
        (
            "handed over",
            Ok(Response::Admin(AdminResponse::HandedOver { leader: Some(3), term: 8 })),
        ),
        ("kept alive", Ok(Response::Admin(AdminResponse::KeptAlive { ttls_ms: vec![10_000, 0] }))),
        (
            "leases",
            Ok(Response::Admin(AdminResponse::Leases(vec![LeaseStatus {
                lease: LeaseId(300),
                ttl_ms: 10_000,
                left_ms: 7_000,
            }]))),
        ),
        (
            "transaction",
            Ok(Response::Transaction {
                revision: Revision(9),
                result: Nested::new(TransactionResult {
                    succeeded: true,
                    results: vec![Response::Written { revision: Revision(9), previous: None }],
                }),
            }),
        ),
        ("lease", Ok(Response::Lease { lease: LeaseId(300), ttl_ms: 10_000 })),
        ("compacted to", Ok(Response::Compacted { oldest: Revision(40_211) })),
        (
            "changes",
            Ok(Response::Changes {
                revision: Revision(9),
                changes: vec![Change {
                    revision: Revision(5),
                    key: bytes("key"),
                    now: Some(key_value()),
                    previous: None,
                }],
            }),
        ),
        (
            "not leader",
            Err(Fault::NotLeader {
                node: node(2),
                hint: Some(node(1)),
                hint_addr: Some("127.0.0.1:3331".to_owned()),
            }),
        ),
        ("no leader", Err(Fault::NoLeader { node: node(2) })),
        ("overloaded", Err(Fault::Overloaded { node: node(2), retry_after_ms: 50 })),
        ("timeout", Err(Fault::Timeout { node: node(2) })),
        (
            "outcome unknown",
            Err(Fault::OutcomeUnknown { node: node(2), reason: "connection lost".to_owned() }),
        ),
        (
            "too large",
            Err(Fault::TooLarge {
                node: node(2),
                what: "value".to_owned(),
                size: 5_452_595,
                limit: 1_048_576,
                setting: "limits.value".to_owned(),
            }),
        ),
        ("bad input", Err(Fault::BadInput { reason: "a key is empty".to_owned() })),
        ("compacted", Err(Fault::Compacted { requested: Revision(812), oldest: Revision(40_211) })),
        (
            "future revision",
            Err(Fault::FutureRevision {
                node: node(2),
                requested: Revision(9),
                current: Revision(8),
            }),
        ),
        ("session expired", Err(Fault::SessionExpired { session: 300 })),
        (
            "bad sequence",
            Err(Fault::BadSequence {
                session: 300,
                sequence: 4,
                reason: "acknowledged before".to_owned(),
            }),
        ),
        ("too stale", Err(Fault::TooStale { node: node(2), age_ms: 900, max_age_ms: 500 })),
        ("shutting down", Err(Fault::ShuttingDown { node: node(2) })),
        ("storage", Err(Fault::Storage { node: node(2), reason: "no space".to_owned() })),
        (
            "change refused",
            Err(Fault::ChangeRefused {
                node: node(2),
                reason: "node 9 is no member".to_owned().into(),
                retry_after_ms: 50,
            }),
        ),
        ("lease not found", Err(Fault::LeaseNotFound { lease: LeaseId(300) })),
        ("level raised", Ok(Response::Admin(AdminResponse::LevelRaised { level: 2 }))),
        (
            "unsupported",
            Err(Fault::Unsupported {
                node: node(2),
                reason: "node 1 is too old".to_owned(),
                advice: "install release 0.2.0 or newer on it".to_owned(),
            }),
        ),
        (
            "denied",
            Err(Fault::Denied {
                node: node(2),
                reason: "ci may not write b".to_owned(),
                advice: "it may write a".to_owned(),
            }),
        ),
        (
            "login refused",
            Err(Fault::LoginRefused {
                node: node(2),
                reason: "the password is wrong".into(),
                retry_after_ms: 1_000,
            }),
        ),
        ("access", Ok(Response::Admin(AdminResponse::Access(Growing(access::report()))))),
        ("lock keys", Ok(Response::Admin(AdminResponse::LockKeys(Vec::new())))),
        ("backups", Ok(backups::list())),
        ("space", Ok(space::page())),
        (
            "stamps",
            Ok(Response::Admin(AdminResponse::Stamps(vec![WireStamp {
                unix_ms: 300,
                user: "al".into(),
            }]))),
        ),
        (
            "revision at",
            Ok(Response::Admin(AdminResponse::RevisionAt {
                revision: Some(Revision(7)),
                oldest_unix_ms: 300,
            })),
        ),
        ("access backup", Ok(Response::Admin(AdminResponse::AccessBackup(access::backup())))),
        ("no space", Err(Fault::DiskFull { node: node(2), free: 4_096, needed: 268_435_456 })),
    ]
}
