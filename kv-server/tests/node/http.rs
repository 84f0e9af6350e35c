//! HTTP on the client port, and silent connections that must not displace clients.

use std::{
    io::Write as _,
    process::{Command, Stdio},
};

use futures::future::join_all;
use kv_test_client::{in_time, require};
use kv_testbed::{Setup, peer_addr, until};
use kv_types::LeaseId;
use raft_rpc::Io;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use crate::{
    etcd_api::{get, send},
    native::{Native, put, revision},
};

/// An HTTP/1.1 client of the JSON API that keeps its connection, and never retries.
pub(crate) struct KeptAlive(BufReader<Io>);

impl KeptAlive {
    pub(crate) fn over(io: Io) -> Self {
        Self(BufReader::new(io))
    }

    pub(crate) async fn send(&mut self, method: &str, headers: &str, body: &str) {
        let head = format!("POST /v3/{method} HTTP/1.1\r\n{headers}content-length: {}", body.len());
        self.0.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
    }

    pub(crate) async fn send_put(&mut self, headers: &str) {
        self.send("kv/put", headers, r#"{"key":"YQ=="}"#).await;
    }

    pub(crate) async fn grant(&mut self, lease: LeaseId) {
        self.send("lease/grant", "", &format!(r#"{{"ID":{lease},"TTL":600}}"#)).await;
        self.receive_ok().await;
    }

    pub(crate) async fn receive_head(&mut self) -> String {
        let mut head = String::new();
        while in_time(self.0.read_line(&mut head)).await.unwrap() > "\r\n".len() {}
        head
    }

    /// Returns the next response, with its head.
    pub(crate) async fn receive(&mut self) -> String {
        let mut response = self.receive_head().await;
        let length =
            response.lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
        in_time((&mut self.0).take(length.expect("a length")).read_to_string(&mut response))
            .await
            .unwrap();
        response
    }

    pub(crate) async fn receive_ok(&mut self) -> String {
        let response = self.receive().await;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        response
    }

    /// Returns all that arrives until the node closes the connection.
    pub(crate) async fn receive_all(mut self) -> String {
        let mut text = String::new();
        in_time(self.0.read_to_string(&mut text)).await.unwrap();
        text
    }
}

#[test]
fn node_without_quorum_is_live_but_not_ready() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.leader().await;
        let at = (cluster, leader);
        until("it is ready", async || get(at, "/readyz").await == (200, "ok\n".to_owned())).await;
        assert_eq!(get(at, "/health").await, (200, r#"{"health":"true","reason":""}"#.to_owned()));
        for other in (1..=3).filter(|id| *id != leader) {
            cluster.stop(other).await;
        }
        until("the node is not ready", async || get(at, "/readyz").await.0 == 503).await;
        until("the leader steps down", async || get(at, "/readyz").await.1 == "no leader\n").await;
        let (status, body) = get(at, "/health").await;
        assert_eq!((status, &*body), (503, r#"{"health":"false","reason":"no leader"}"#));
        assert_eq!(get(at, "/health?serializable=true").await.0, 200, "stale reads are served");
        assert_eq!(get(at, "/livez?verbose").await.0, 200, "a restart would not help");
        let raised = r#"kv_alarm{name="no_quorum"} 1"#;
        until("the alarm is raised", async || get(at, "/metrics").await.1.contains(raised)).await;
    });
}

#[test]
fn routes_methods_and_paths() {
    Setup::nodes(1).run(async |cluster| {
        let at = (cluster, 1);
        let (status, head, _body) = send(at, "DELETE /livez", &[], b"").await;
        assert_eq!(status, 405);
        assert_eq!(head["allow"], "GET, HEAD");
        let (status, body) = get(at, "/nothing").await;
        assert!(status == 404 && body.contains("/metrics"), "{status} {body}");
        let (status, body) = get(at, "/version").await;
        let versions = r#"{"etcdcluster":"3.7.0","etcdserver":"3.7.5","storage":"3.7.0"}"#;
        assert_eq!((status, &*body), (200, versions), "some clients reject additional fields");
        let mut stream = cluster.dial(1).await;
        stream.write_all(b"HEAD /livez HTTP/1.1\r\nconnection: close\r\n\r\n").await.unwrap();
        let head = KeptAlive::over(stream).receive_all().await;
        assert!(head.contains("200 OK") && head.ends_with("\r\n\r\n"), "no body: {head}");
        let mut stream =
            cluster.connector().connect(&peer_addr(1).to_string()).await.expect("it accepts");
        stream.write_all(b"GET /livez HTTP/1.1\r\n\r\n").await.expect("written");
        let mut response = Vec::new();
        // The node may close the connection or reset it.
        drop(stream.read_to_end(&mut response).await);
        assert_eq!(response, b"", "the port for peers speaks no HTTP");
    });
}

#[test]
#[ignore = "needs promtool"]
fn metrics_are_accurate_and_pass_promtool() {
    Setup::nodes(1).run(async |cluster| {
        let client = Native::connect(cluster, 1).await;
        for _ in 0..3 {
            revision(client.one(put("key", "value")).await);
        }
        let (_, text) = get((cluster, 1), "/metrics").await;
        let value = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            line.unwrap_or_else(|| panic!("no {name} in {text}")).parse::<f64>().expect("a number")
        };
        assert_eq!(value(r#"kv_requests_total{op="put",result="ok"}"#), 3.0);
        assert_eq!(value(r#"kv_request_duration_seconds_count{op="put"}"#), 3.0);
        assert_eq!(value("kv_raft_commit_duration_seconds_count"), 3.0, "only writes are counted");
        assert_eq!(value(r#"kv_connections{port="client",kind="native"}"#), 1.0);
        assert_eq!(value(r#"kv_raft_role{role="leader"}"#), 1.0);
        assert_eq!(value("kv_requests_in_flight"), 0.0);
        assert!(value("kv_log_write_duration_seconds_count") >= 3.0, "each was synced");
        assert!(value(r#"kv_received_bytes_total{port="client"}"#) > 100.0, "requests arrived");
        assert_eq!(value("kv_raft_applied_index"), value("kv_raft_last_index"));

        let format = "application/openmetrics-text";
        let (_, head, newer) = send((cluster, 1), "GET /metrics", &[("accept", format)], b"").await;
        assert!(head["content-type"].to_str().unwrap().starts_with(format), "{head:?}");
        assert!(newer.ends_with(b"# EOF\n"), "{newer:?}");

        let promtool = require::program("promtool", "prometheus");
        let mut promtool = Command::new(promtool)
            .args(["check", "metrics"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        let mut input = promtool.stdin.take().expect("it is a pipe");
        input.write_all(text.as_bytes()).expect("it reads");
        drop(input);
        let checked = promtool.wait_with_output().expect("it ends");
        let complaints = String::from_utf8_lossy(&checked.stderr);
        assert!(checked.status.success() && complaints.is_empty(), "{complaints}\n{text}");
    });
}

/// The silent connections exceed both the handshake limit and `limits.connections`.
#[test]
fn silent_connections_do_not_displace_clients() {
    Setup::nodes(1).configure(|config| config.limits.connections = 2).run(async |cluster| {
        let first = Native::connect(cluster, 1).await;
        let silent = join_all((0..400).map(|_| cluster.dial(1))).await;
        revision(first.one(put("key", "a")).await);
        let second = Native::connect(cluster, 1).await;
        revision(second.one(put("key", "b")).await);
        drop(silent);
    });
}
