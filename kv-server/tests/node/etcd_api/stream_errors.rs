//! Streams report errors in the forms from which etcd's clients recover.

use std::time::Duration;

use etcd_wire::{
    client::Channel,
    messages::{HealthRequest, HealthResponse, WatchCancelRequest, WatchCreateRequest, Watching},
};
use kv_testbed::{Cluster, Setup, TIMEOUT};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{At, post, send};
use crate::etcd::{create, next, watch};

const ROOT: &str = r#"{"name":"root","password":"secret"}"#;
const INVALID_TOKEN: &str =
    "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";

/// Starts a node with authentication.
async fn protect(cluster: &Cluster) {
    let grant = r#"{"user":"root","role":"root"}"#;
    for (method, body) in [("auth/user/add", ROOT), ("auth/user/grant", grant), ("auth/enable", "")]
    {
        assert_eq!(post((cluster, 1), method, body).await["message"], Value::Null, "{method}");
    }
}

async fn log_in(at: At<'_>) -> String {
    post(at, "auth/authenticate", ROOT).await["token"].as_str().unwrap().to_owned()
}

async fn connect_with(at: At<'_>, token: &str) -> Channel {
    at.0.etcd(at.1).await.with_token(token).unwrap()
}

/// Returns the status and the objects of a JSON response, which must end.
async fn call(at: At<'_>, token: Option<&str>, method: &str, body: &str) -> (u16, Vec<Value>) {
    let headers = Vec::from_iter(token.map(|token| ("authorization", token)));
    let (status, _headers, body) =
        send(at, &format!("POST /v3/{method}"), &headers, body.as_bytes()).await;
    (status, serde_json::Deserializer::from_slice(&body).into_iter().map(Result::unwrap).collect())
}

#[test]
fn invalid_token_fails_each_watch_but_not_its_stream() {
    Setup::nodes(1).operate(|_| {}).run(async |cluster| {
        protect(cluster).await;
        let at = (cluster, 1);
        let ended = log_in(at).await;
        assert_eq!(call(at, Some(&ended), "auth/user/changepw", ROOT).await.0, 200);
        let channel = connect_with(at, &ended).await;
        let (mut kept, mut half_closed) = (watch(&channel).await, watch(&channel).await);
        for _ in 0..2 {
            for (sender, responses) in [&mut kept, &mut half_closed] {
                sender.send(Watching::Cancel(WatchCancelRequest::default())).await.unwrap();
                sender.send(Watching::Create(create("a"))).await.unwrap();
                let it = next(responses).await;
                assert_eq!(
                    (it.watch_id, it.created, it.canceled, &*it.cancel_reason),
                    (-1, true, true, INVALID_TOKEN)
                );
            }
        }
        drop(half_closed.0);

        let twice = r#"{"create_request":{"key":"YQ=="}}"#.repeat(2);
        let (status, lines) = call(at, Some(&ended), "watch", &twice).await;
        let reasons = Vec::from_iter(lines.iter().map(|it| it["result"]["cancel_reason"].as_str()));
        assert_eq!((status, reasons), (200, vec![Some(INVALID_TOKEN); 2]));
        assert_eq!(call(at, Some("Basic YTpi"), "watch", &twice).await.0, 401, "a wrong password");
        let check = HealthRequest::default();
        channel.ask::<HealthResponse>("grpc.health.v1.Health/Check", &check).await.unwrap();

        assert_eq!(call(at, Some(&log_in(at).await), "auth/disable", "").await.0, 200);
        let (sender, mut responses) = kept;
        sender.send(Watching::Create(create("a"))).await.unwrap();
        assert!(!next(&mut responses).await.canceled);
        post(at, "kv/put", r#"{"key":"YQ=="}"#).await;
        assert_eq!(next(&mut responses).await.events.len(), 1);

        cluster.stop(1).await;
        let stopped = timeout(TIMEOUT, half_closed.1.next()).await.unwrap().unwrap_err();
        assert_eq!(stopped.message, "etcdserver: server stopped");
    });
}

#[test]
fn open_stream_outlasts_its_token() {
    const TTL: Duration = Duration::from_secs(5);
    Setup::nodes(1).operate(|it| it.auth.token_ttl = TTL).run(async |cluster| {
        protect(cluster).await;
        let at = (cluster, 1);
        let channel = connect_with(at, &log_in(at).await).await;
        let (sender, mut responses) = watch(&channel).await;
        sender.send(Watching::Create(create("a"))).await.unwrap();
        assert!(!next(&mut responses).await.canceled);
        // Polling for the expiry would extend the token.
        sleep(2 * TTL).await;
        sender.send(Watching::Create(create("a"))).await.unwrap();
        assert!(!next(&mut responses).await.canceled);
        assert_eq!(call(at, Some(&log_in(at).await), "kv/put", r#"{"key":"YQ=="}"#).await.0, 200);
        for _ in 0..2 {
            assert_eq!(next(&mut responses).await.events.len(), 1);
        }
        let (sender, mut responses) = watch(&channel).await;
        sender.send(Watching::Create(create("a"))).await.unwrap();
        assert_eq!(next(&mut responses).await.cancel_reason, INVALID_TOKEN);
    });
}

#[test]
fn failed_renewal_does_not_look_like_an_expired_lease() {
    Setup::nodes(3).run(async |cluster| {
        let at = (cluster, 1);
        let renew = async || call(at, None, "lease/keepalive", r#"{"ID":7}"#).await;
        let (status, lines) = renew().await;
        assert_eq!((status, &lines[0]["result"]["TTL"]), (200, &Value::Null));
        post(at, "lease/grant", r#"{"ID":7,"TTL":3600}"#).await;
        let (status, lines) = renew().await;
        assert_eq!((status, &lines[0]["result"]["TTL"]), (200, &json!("3600")));
        cluster.partition(&[1]);
        let (status, lines) = renew().await;
        assert_eq!((status, &lines[0]["error"]["code"]), (503, &json!(14)));
    });
}

#[test]
fn denied_snapshot_has_an_error_status() {
    Setup::nodes(1).operate(|_| {}).run(async |cluster| {
        protect(cluster).await;
        let at = (cluster, 1);
        assert_eq!(call(at, None, "maintenance/snapshot", "").await.0, 400);
        assert_eq!(call(at, Some(&log_in(at).await), "maintenance/snapshot", "").await.0, 200);
    });
}

#[test]
fn oversized_revision_ends_a_watch_like_a_compaction() {
    Setup::nodes(1).run(async |cluster| {
        for number in 0..36 {
            cluster.client().put(format!("a{number}"), vec![7_u8; 1_000_000]).await.unwrap();
        }
        let (sender, mut responses) = watch(&cluster.etcd(1).await).await;
        let all = WatchCreateRequest { range_end: "b".into(), prev_kv: true, ..create("a") };
        sender.send(Watching::Create(all)).await.unwrap();
        let deleted_at = next(&mut responses).await.header.unwrap().revision + 1;
        post((cluster, 1), "kv/deleterange", r#"{"key":"YQ==","range_end":"Yg=="}"#).await;
        let ended = next(&mut responses).await;
        assert!(ended.canceled && !ended.cancel_reason.is_empty());
        assert_eq!(ended.compact_revision, deleted_at + 1);
    });
}
