//! Sends the same JSON requests to a real etcd and to this store, and compares the responses.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, StatusCode, client::conn::http1};
use hyper_util::rt::TokioIo;
use kv_server::testing::TestCluster;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
    time::timeout,
};

use super::{Etcd, TIMEOUT};

/// Posts a JSON request and returns the response, without the fields that differ between any two clusters.
async fn post(
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    path: &str,
    body: &str,
) -> (StatusCode, serde_json::Value) {
    let (mut sender, connection) = http1::handshake(TokioIo::new(io)).await.unwrap();
    drop(tokio::spawn(connection));
    let request = Request::post(format!("/v3/{path}"))
        .header("host", "localhost")
        .body(Full::new(Bytes::copy_from_slice(body.as_bytes())))
        .unwrap();
    let response = timeout(TIMEOUT, sender.send_request(request)).await.unwrap().unwrap();
    let status = response.status();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let mut body: serde_json::Value = serde_json::from_slice(&body).unwrap();
    if let Some(header) = body.get_mut("header").and_then(serde_json::Value::as_object_mut) {
        for field in ["cluster_id", "member_id", "raft_term"] {
            assert!(header.get(field).is_some_and(|it| it != "0"), "{path} lacks its {field}");
        }
        header.retain(|name, _number| name == "revision");
    }
    (status, body)
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn json_responses_match_etcd() {
    let etcd = Etcd::start();
    drop(etcd.connect().await);
    let cluster = TestCluster::start(1).await.unwrap();
    let address = cluster.endpoints().remove(0);
    let mut differences = Vec::new();
    for (path, body) in [
        ("kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#),
        ("kv/put", r#"{"key":"Zm9v","value":"YmF6","prev_kv":true}"#),
        ("kv/range", r#"{"key":"Zm9v"}"#),
        ("kv/range", r#"{"key":"AA==","range_end":"AA==","sort_order":"DESCEND","limit":"1"}"#),
        (
            "kv/txn",
            r#"{"compare":[{"target":"VERSION","key":"Zm9v","version":"2"}],
                "success":[{"requestPut":{"key":"YQ==","value":"Yg=="}},
                           {"request_range":{"key":"YQ=="}},
                           {"request_delete_range":{"key":"Zm9v"}}]}"#,
        ),
        ("kv/range", r#"{"key":"AA==","range_end":"AA==","count_only":true}"#),
        ("kv/put", "{}"),
        ("kv/range", r#"{"key":"YQ==","revision":"99"}"#),
        ("kv/deleterange", r#"{"key":"YQ==","prev_kv":true}"#),
        ("kv/lease/revoke", r#"{"ID":"77"}"#),
        ("lease/timetolive", r#"{"ID":77}"#),
        ("kv/compaction", r#"{"revision":3}"#),
        ("lease/grant", r#"{"ID":"7","TTL":"3600"}"#),
        ("lease/grant", r#"{"ID":"7","TTL":"3600"}"#),
        ("lease/grant", r#"{"ID":"8","TTL":"9000000001"}"#),
        ("lock/lock", r#"{"name":"bQ==","lease":"7"}"#),
        ("lock/lock", r#"{"name":"bQ==","lease":"7"}"#),
        ("lock/unlock", r#"{"key":"bS83"}"#),
        ("lock/lock", r#"{"name":"bQ==","lease":"9"}"#),
        ("election/leader", r#"{"name":"ZQ=="}"#),
        ("election/campaign", r#"{"name":"ZQ==","lease":"7","value":"YQ=="}"#),
        ("election/campaign", r#"{"name":"ZQ==","lease":"7","value":"Yg=="}"#),
        ("election/leader", r#"{"name":"ZQ=="}"#),
        (
            "election/proclaim",
            r#"{"leader":{"name":"ZQ==","key":"ZS83","rev":"9","lease":"7"},"value":"Yw=="}"#,
        ),
        (
            "election/proclaim",
            r#"{"leader":{"name":"ZQ==","key":"ZS83","rev":"2","lease":"7"},"value":"Yw=="}"#,
        ),
        ("election/proclaim", "{}"),
        ("election/resign", r#"{"leader":{"name":"ZQ==","key":"ZS83","rev":"9","lease":"7"}}"#),
        ("election/leader", r#"{"name":"ZQ=="}"#),
        ("auth/user/add", "{}"),
        ("auth/user/add", r#"{"name":"ann","password":"secret"}"#),
        ("auth/user/add", r#"{"name":"ann","password":"secret"}"#),
        ("auth/user/get", r#"{"name":"bob"}"#),
        ("auth/role/add", r#"{"name":"builds"}"#),
        ("auth/role/add", r#"{"name":"builds"}"#),
        (
            "auth/role/grant",
            r#"{"name":"builds","perm":{"permType":"READWRITE","key":"YQ==","range_end":"Yg=="}}"#,
        ),
        ("auth/role/grant", r#"{"name":"builds","perm":{"permType":"WRITE","key":"eA=="}}"#),
        ("auth/role/get", r#"{"role":"builds"}"#),
        ("auth/role/grant", r#"{"name":"builds","perm":{"permType":"READ","key":"eA=="}}"#),
        ("auth/role/grant", r#"{"name":"builds","perm":{"permType":"READ","key":"MA=="}}"#),
        ("auth/role/get", r#"{"role":"builds"}"#),
        ("auth/user/changepw", r#"{"name":"bob","password":"secret"}"#),
        ("auth/role/revoke", r#"{"role":"builds","key":"eA=="}"#),
        ("auth/role/revoke", r#"{"role":"builds","key":"eA=="}"#),
        ("auth/role/get", r#"{"role":"none"}"#),
        ("auth/user/grant", r#"{"user":"ann","role":"builds"}"#),
        ("auth/user/grant", r#"{"user":"ann","role":"none"}"#),
        ("auth/user/get", r#"{"name":"ann"}"#),
        ("auth/user/revoke", r#"{"name":"ann","role":"builds"}"#),
        ("auth/user/revoke", r#"{"name":"ann","role":"builds"}"#),
        ("auth/role/delete", r#"{"role":"builds"}"#),
        ("auth/user/delete", r#"{"name":"ann"}"#),
        ("auth/user/delete", r#"{"name":"ann"}"#),
        ("auth/enable", "{}"),
        // The parsers of Go are lenient. All releases of etcd accept these.
        ("kv/put", r#"{"key":"bA==","value":"YW\nJj\r\n\n"}"#),
        ("kv/put", r#"{"key":"bA==","value":"YR==","prevKv":true,"note":[{}]} and more"#),
        ("kv/range", r#"{"key":"bA==","limit":"1","revision":-0,"range_end":null}"#),
        ("kv/txn", r#"{"compare":[{"key":"bA==","target":3,"value":"YW\nJj"}],"failure":null}"#),
        ("kv/deleterange", r#" {"key":"bA==","prev_kv":true}"#),
    ] {
        let theirs = UnixStream::connect(etcd.directory.path().join("localhost:1")).await.unwrap();
        let ours = TcpStream::connect(&address).await.unwrap();
        let (found, mut expected) = (post(ours, path, body).await, post(theirs, path, body).await);
        // etcd releases differ in these two: this store returns the newer status, and keeps the older field.
        if expected.0 == StatusCode::PRECONDITION_FAILED {
            expected.0 = StatusCode::BAD_REQUEST;
        }
        if let Some(message) = expected.1.get("message").cloned() {
            expected.1["error"] = message;
        }
        if found != expected {
            differences.push(format!("{path} {body}\netcd: {expected:?}\nhere: {found:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
