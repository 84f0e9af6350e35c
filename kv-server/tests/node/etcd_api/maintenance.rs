//! Alarms, status, hashes, snapshots, leadership transfers and limits.

use etcd_wire::{
    client::Answers,
    messages::{
        Compare, Nothing, Operation, PutRequest, RequestOp, SnapshotResponse, TxnRequest,
        TxnResponse,
    },
};
use kv_testbed::{Setup, TIMEOUT, until};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{At, get, post};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const SMALL: &str = r#"{"key":"YQ=="}"#;

async fn alarm(address: At<'_>, action: &str, alarm: &Value) -> Value {
    let mut request = alarm.clone();
    request["action"] = action.into();
    post(address, "maintenance/alarm", &request.to_string()).await["alarms"].take()
}

#[test]
fn quota_alarm_lasts_until_it_is_disarmed() {
    Setup::nodes(1).operate(|it| (it.etcd_strict, it.quota_bytes) = (true, 52 << 10)).run(
        async |cluster| {
            let at = (cluster, 1);
            let (large, mut revision) =
                (json!({ "key": "Yg==", "value": "YmJi".repeat(1_400) }).to_string(), 0);
            let refused = loop {
                let response = post(at, "kv/put", &large).await;
                let Some(written) = response["header"]["revision"].as_str() else { break response };
                revision = written.parse().unwrap();
                assert!(revision < 20, "the quota must trip promptly");
            };
            assert_eq!(refused["message"], NO_SPACE);
            post(at, "kv/compaction", &json!({ "revision": revision }).to_string()).await;
            post(at, "maintenance/defragment", "").await;
            cluster.stop(1).await;
            cluster.restart(1).await;

            let raised = json!({ "memberID": "1", "alarm": "NOSPACE" });
            assert_eq!(alarm(at, "GET", &json!({})).await, json!([raised]));
            assert_eq!(
                post(at, "maintenance/status", "").await["errors"],
                json!(["memberID:1 alarm:NOSPACE"])
            );
            assert_eq!(post(at, "kv/put", SMALL).await["message"], NO_SPACE);
            assert!(get(at, "/health").await.1.contains("ALARM NOSPACE"));
            assert_eq!(get(at, "/health?exclude=NOSPACE&exclude=CORRUPT").await.0, 200);
            assert_eq!(post(at, "kv/deleterange", &large).await["deleted"], "1");

            assert_eq!(alarm(at, "DEACTIVATE", &raised).await, json!([raised]));
            assert_eq!(alarm(at, "DEACTIVATE", &raised).await, Value::Null);
            assert_eq!(post(at, "kv/put", SMALL).await["message"], Value::Null);
        },
    );
}

#[test]
fn raised_alarm_blocks_writes_on_all_nodes() {
    Setup::nodes(3).operate(|it| it.etcd_strict = true).run(async |cluster| {
        let corrupt = json!({ "memberID": "9", "alarm": "CORRUPT" });
        assert_eq!(alarm((cluster, 1), "ACTIVATE", &corrupt).await, json!([corrupt]));
        for at in [1, 2, 3].map(|id| (cluster, id)) {
            assert_eq!(alarm(at, "GET", &json!({})).await, json!([corrupt]));
            assert_eq!(alarm(at, "GET", &json!({ "alarm": "NOSPACE" })).await, Value::Null);
            assert_eq!(
                post(at, "kv/deleterange", SMALL).await["message"],
                "etcdserver: corrupt cluster"
            );
            assert_eq!(post(at, "kv/range", SMALL).await["message"], Value::Null);
            assert_eq!(get(at, "/readyz/data_corruption").await.0, 503);
        }
        assert_eq!(alarm((cluster, 3), "DEACTIVATE", &corrupt).await, json!([corrupt]));
        assert_eq!(post((cluster, 3), "kv/put", SMALL).await["message"], Value::Null);

        let status = post((cluster, 1), "maintenance/status", "").await;
        let leader: u64 = status["leader"].as_str().unwrap().parse().unwrap();
        let transfer = async |from: u64, to: u64| {
            let request = json!({ "targetID": to }).to_string();
            post((cluster, from), "maintenance/transfer-leadership", &request).await["message"]
                .take()
        };
        assert_eq!(transfer(leader % 3 + 1, leader).await, "etcdserver: not leader");
        for unknown in [0, 9] {
            assert_eq!(transfer(leader, unknown).await, "etcdserver: bad leader transferee");
        }
        assert_eq!(transfer(leader, leader).await, Value::Null);
        assert_eq!(transfer(leader, leader % 3 + 1).await, Value::Null);
    });
}

#[test]
fn new_cluster_responds_as_etcd_does() {
    Setup::nodes(1).run(async |cluster| {
        let at = (cluster, 1);
        for (method, request, field, expected) in [
            ("maintenance/status", "", "dbSize", json!("4096")),
            ("maintenance/status", "", "storageVersion", json!("3.7.0")),
            ("maintenance/status", "", "downgradeInfo", json!({})),
            ("maintenance/hashkv", "", "compact_revision", json!("-1")),
            ("maintenance/hashkv", r#"{"revision":9}"#, "code", json!(11)),
            ("maintenance/hash", "", "hash_revision", Value::Null),
            (
                "maintenance/downgrade",
                "",
                "message",
                json!("etcdserver: wrong downgrade target version format"),
            ),
            (
                "maintenance/downgrade",
                r#"{"version":"3.5"}"#,
                "message",
                json!("etcdserver: invalid downgrade target version"),
            ),
            ("maintenance/downgrade", r#"{"action":"CANCEL"}"#, "version", json!("3.7")),
            ("maintenance/alarm", r#"{"action":7}"#, "code", json!(3)),
            // Without `etcd.strict`, raising an alarm has no effect.
            ("maintenance/alarm", r#"{"action":1,"alarm":1}"#, "alarms", Value::Null),
            ("kv/compaction", "", "message", Value::Null),
            ("lease/grant", r#"{"TTL":30.0,"ID":7} trailing"#, "TTL", json!("30")),
            ("lease/grant", r#"{"TTL":6e1,"ID":9}"#, "TTL", json!("60")),
            ("lease/timetolive", r#"{"ID":9,"keys":null}"#, "grantedTTL", json!("60")),
            ("lease/timetolive", r#"{"ID":8}"#, "TTL", json!("-1")),
        ] {
            assert_eq!(post(at, method, request).await[field], expected, "{method} {request}");
        }
    });
}

#[test]
fn survivor_saves_a_snapshot_with_its_leases() {
    Setup::nodes(3).run(async |cluster| {
        let at = (cluster, 1);
        let lease = 0x1122_3344_5566_7788_u64;
        post(at, "lease/grant", &json!({ "ID": lease, "TTL": 600 }).to_string()).await;
        cluster.client().put("survivor", "").await.unwrap();
        assert_eq!(post(at, "kv/range", r#"{"key":"c3Vydml2b3I="}"#).await["count"], "1");
        cluster.kill(2);
        cluster.kill(3);
        let errors = async || post(at, "maintenance/status", "").await["errors"].take();
        until("the leader is lost", async || errors().await == json!(["etcdserver: no leader"]))
            .await;

        let channel = cluster.etcd(1).await;
        let mut chunks: Answers<SnapshotResponse> =
            channel.begin("etcdserverpb.Maintenance/Snapshot", &Nothing {}).await.unwrap();
        let mut file = Vec::new();
        while let Some(chunk) = timeout(TIMEOUT, chunks.next()).await.unwrap().unwrap() {
            file.extend(chunk.blob);
        }
        for expected in [b"survivor", &lease.to_be_bytes()] {
            assert!(file.windows(8).any(|it| it == expected), "{expected:?}");
        }
    });
}

#[test]
fn max_txn_ops_raises_the_native_limit() {
    Setup::nodes(1).operate(|it| it.etcd_operations = 6_000).run(async |cluster| {
        let put = |number: u32| {
            let put = PutRequest { key: number.to_string().into(), ..PutRequest::default() };
            RequestOp { request: Some(Operation::Put(put)) }
        };
        let puts: Vec<_> = (0..6_000).map(put).collect();
        let compare = vec![Compare { key: "a".into(), ..Compare::default() }; 6_000];
        let request = TxnRequest { compare, success: puts.clone(), failure: puts };
        let channel = cluster.etcd(1).await;
        let response: TxnResponse = channel.ask("etcdserverpb.KV/Txn", &request).await.unwrap();
        assert_eq!(response.responses.len(), 6_000);
    });
}
