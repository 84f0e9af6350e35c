//! Every header names its cluster and its member, and has a term that never falls.

use http_body_util::BodyExt as _;
use kv_testbed::{Setup, TIMEOUT, until};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{At, open, post};

fn number(header: &Value, field: &str) -> u64 {
    header[field].as_str().map_or(0, |it| it.parse().unwrap())
}

/// Returns the first `count` responses of a stream.
async fn stream(address: At<'_>, method: &str, body: &str, count: usize) -> Vec<Value> {
    let mut body = open(address, &format!("POST /v3/{method}"), &[], body.as_bytes()).await;
    let mut text = Vec::new();
    while text.iter().filter(|byte| **byte == b'\n').count() < count {
        let frame = timeout(TIMEOUT, body.frame()).await.unwrap().expect(method).unwrap();
        text.extend(frame.into_data().unwrap_or_default());
    }
    let lines = serde_json::Deserializer::from_slice(&text).into_iter::<Value>();
    lines.take(count).map(|line| line.unwrap()["result"].take()).collect()
}

#[test]
fn every_service_fills_in_the_header() {
    Setup::nodes(1).run(async |cluster| {
        let at = (cluster, 1);
        cluster.client().put("a", "").await.unwrap();
        let first = post(at, "kv/put", r#"{"key":"YQ=="}"#).await["header"].take();
        assert!(number(&first, "cluster_id") > 0 && number(&first, "raft_term") > 0, "{first}");
        let check = |method: &str, response: &Value| {
            for field in ["cluster_id", "member_id", "raft_term"] {
                assert_eq!(response["header"][field], first[field], "{method}: {response}");
            }
        };
        for (method, body) in [
            ("kv/txn", r#"{"success":[{"requestPut":{"key":"YQ=="}}]}"#),
            ("kv/range", r#"{"key":"YQ=="}"#),
            ("kv/deleterange", r#"{"key":"YQ=="}"#),
            ("kv/compaction", r#"{"revision":4}"#),
            ("lease/grant", r#"{"ID":7,"TTL":3600}"#),
            ("lease/timetolive", r#"{"ID":7}"#),
            ("lease/timetolive", r#"{"ID":8}"#),
            ("lease/leases", "{}"),
            ("lock/lock", r#"{"name":"bQ==","lease":7}"#),
            ("lock/unlock", r#"{"key":"bS83"}"#),
            ("election/campaign", r#"{"name":"ZQ==","lease":7}"#),
            ("election/leader", r#"{"name":"ZQ=="}"#),
            ("cluster/member/list", "{}"),
            ("maintenance/status", "{}"),
            ("maintenance/alarm", "{}"),
            ("maintenance/hash", "{}"),
            ("maintenance/hashkv", "{}"),
            ("maintenance/downgrade", r#"{"action":"CANCEL"}"#),
            ("auth/status", "{}"),
            ("auth/role/add", r#"{"name":"builds"}"#),
            ("auth/role/list", "{}"),
            ("auth/user/list", "{}"),
        ] {
            check(method, &post(at, method, body).await);
        }
        let watch = r#"{"create_request":{"key":"YQ=="}}"#;
        for (method, body, count) in [
            ("watch", r#"{"create_request":{"key":"YQ==","start_revision":2}}"#, 2),
            ("watch", r#"{"create_request":{"key":"YQ==","start_revision":4}}"#, 2),
            ("watch", r#"{"create_request":{"key":"Yg==","range_end":"YQ=="}}"#, 1),
            ("watch", &format!(r#"{watch}{{"progress_request":{{}}}}"#), 2),
            ("watch", &format!(r#"{watch}{{"cancel_request":{{}}}}"#), 2),
            ("lease/keepalive", r#"{"ID":7}{"ID":8}"#, 2),
            ("election/observe", r#"{"name":"ZQ=="}"#, 1),
        ] {
            for response in stream(at, method, body, count).await {
                check(body, &response);
            }
        }
    });
}

#[test]
fn three_methods_have_no_header() {
    Setup::nodes(1).run(async |cluster| {
        let at = (cluster, 1);
        assert_eq!(post(at, "maintenance/defragment", "{}").await, json!({}));
        assert_eq!(
            post(at, "maintenance/transfer-leadership", r#"{"targetID":1}"#).await,
            json!({})
        );
        let chunk = stream(at, "maintenance/snapshot", "{}", 1).await.remove(0);
        assert!(chunk["blob"].is_string() && chunk["header"].is_null(), "{}", chunk["header"]);
    });
}

#[test]
fn restarted_node_keeps_its_term_without_a_leader() {
    Setup::nodes(3).run(async |cluster| {
        let at = (cluster, 1);
        let term =
            async |method, body| number(&post(at, method, body).await["header"], "raft_term");
        let mut before = 0;
        until("a linearizable read", async || {
            before = term("kv/range", r#"{"key":"YQ=="}"#).await;
            before > 0
        })
        .await;
        for id in 1..=3 {
            cluster.kill(id);
        }
        cluster.restart(1).await;
        let stale = term("kv/range", r#"{"key":"YQ==","serializable":true}"#).await;
        assert!(stale >= before, "{before}, then {stale}");
        let status = post(at, "maintenance/status", "{}").await;
        assert_eq!(number(&status, "raftTerm"), stale);
    });
}
