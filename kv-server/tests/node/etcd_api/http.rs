//! Health checks, metrics, compression, and the headers of the JSON gateway.

use etcd_wire::{
    client::Answers,
    framed,
    messages::{
        HealthRequest, HealthResponse, RangeRequest, WatchCancelRequest, WatchCreateRequest,
        Watching,
    },
};
use http_body_util::BodyExt as _;
use kv_testbed::{Setup, TIMEOUT, until};
use serde_json::Value;
use tokio::time::timeout;

use super::{At, get, open, post, send};
use crate::etcd::{create, next, watch};

/// A `PutRequest` for the key `z` with 100,000 times `a`, as compressed by `gzip`.
const COMPRESSED_PUT: &[u8] = &[
    31, 139, 8, 0, 0, 0, 0, 0, 2, 3, 237, 193, 49, 13, 0, 48, 8, 0, 176, 236, 225, 216, 57, 135,
    179, 129, 7, 60, 32, 21, 27, 28, 109, 239, 201, 215, 21, 31, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
    0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
    0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
    0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 88, 107, 0, 102, 156, 83, 240,
    167, 134, 1, 0,
];

/// Returns the sum of the samples of a metric that have all of the given labels.
async fn metric(address: At<'_>, name: &str, labels: &[&str]) -> f64 {
    let (_status, text) = get(address, "/metrics").await;
    let samples = text.lines().filter_map(|line| line.strip_prefix(name)?.rsplit_once(' '));
    let samples = samples.filter(|(rest, _)| rest.is_empty() || rest.starts_with('{'));
    let samples = samples.filter(|(rest, _)| labels.iter().all(|label| rest.contains(label)));
    samples.map(|(_, value)| value.parse::<f64>().unwrap()).sum()
}

#[test]
fn strict_probes_list_etcds_checks() {
    let all = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n";
    Setup::nodes(2).operate(|it| it.etcd_strict = true).run(async |cluster| {
        let at = (cluster, 1);
        until("it is ready", async || get(at, "/readyz?verbose").await == (200, all.to_owned()))
            .await;
        assert_eq!(get(at, "/livez/serializable_read").await, (200, "ok\n".to_owned()));
        assert_eq!(get(at, "/livez/linearizable_read").await.0, 404);
        let vars: Value = serde_json::from_str(&get(at, "/debug/vars").await.1).unwrap();
        assert_eq!(vars["raft.status"]["id"], "1");
        assert_eq!(post(at, "health/check", r#"{"service":"other"}"#).await["code"], 5);

        cluster.stop(2).await;
        until("the leader is lost", async || get(at, "/health").await.1.contains("RAFT NO LEADER"))
            .await;
        until("it is not ready", async || get(at, "/readyz/linearizable_read").await.0 == 503)
            .await;
        assert!(get(at, "/readyz").await.1.contains("[-]linearizable_read failed: "));
        for path in [
            "/readyz?exclude=linearizable_read&exclude=other",
            "/health?serializable=true",
            "/livez",
        ] {
            assert_eq!(get(at, path).await.0, 200, "{path}");
        }
        assert_eq!(post(at, "health/check", "").await["status"], "SERVING");
    });
}

#[test]
fn streams_and_probes_notice_a_lost_leader() {
    Setup::nodes(3).run(async |cluster| {
        let (at, channel) = ((cluster, 1), cluster.etcd(1).await);
        let mut health: Answers<HealthResponse> =
            channel.begin("grpc.health.v1.Health/Watch", &HealthRequest::default()).await.unwrap();
        assert_eq!(health.next().await.unwrap().unwrap().status, 1);
        let request = br#"{"create_request":{"key":"YQ=="}}"#;
        let events =
            open(at, "POST /v3/watch", &[("Grpc-Metadata-hasleader", "true")], request).await;

        cluster.partition(&[1]);
        assert_eq!(timeout(TIMEOUT, health.next()).await.unwrap().unwrap().unwrap().status, 2);
        let events = timeout(TIMEOUT, events.collect()).await.unwrap().unwrap().to_bytes();
        assert!(String::from_utf8_lossy(&events).contains("etcdserver: no leader"), "{events:?}");
        assert_eq!(get(at, "/readyz").await.0, 503);
        assert_eq!(get(at, "/readyz?exclude=linearizable_read").await.0, 200);
    });
}

#[test]
fn hosts_and_origins_are_restricted() {
    Setup::nodes(1)
        .operate(|it| {
            it.etcd_cors = vec!["http://app".to_owned()];
            it.etcd_hosts = vec!["store".to_owned(), "::1".to_owned()];
        })
        .run(async |cluster| {
            for (request, host, origin, status, is_shared) in [
                ("POST /v3/maintenance/status", "store:2379", "http://app", 200, true),
                ("OPTIONS /v3beta/kv/put", "[::1]:2379", "http://app", 200, true),
                ("GET /version", "store", "http://app", 200, true),
                ("POST /v3/maintenance/status", "store", "http://other", 403, false),
                ("GET /", "store", "http://app", 403, false),
                ("POST /v3/maintenance/status", "store.other", "http://app", 421, false),
                ("GET /health", "other", "http://app", 421, false),
            ] {
                let (found, headers, _body) =
                    send((cluster, 1), request, &[("host", host), ("origin", origin)], b"").await;
                let shared =
                    headers.get("access-control-allow-origin").is_some_and(|it| it == origin);
                assert_eq!(
                    (found, shared),
                    (status, is_shared),
                    "{request} at {host} from {origin}"
                );
            }
            let disguised = [("host", "other"), ("content-type", "application/grpc")];
            assert_eq!(
                send((cluster, 1), "POST /etcdserverpb.KV/Range", &disguised, b"").await.0,
                421
            );
            let channel = cluster.etcd(1).await;
            let health = channel
                .ask::<HealthResponse>("grpc.health.v1.Health/Check", &HealthRequest::default())
                .await;
            health.expect("gRPC is exempt");
        });
    Setup::nodes(1).operate(|it| it.etcd_json = false).run(async |cluster| {
        assert_eq!(send((cluster, 1), "POST /v3/maintenance/status", &[], b"").await.0, 404);
    });
}

#[test]
fn gzip_works_in_both_directions_within_the_limit() {
    Setup::nodes(1).run(async |cluster| {
        let call = async |method: &str, encoding, frame: &[u8]| {
            let headers = [("content-type", "application/grpc"), ("grpc-encoding", encoding)];
            let request = format!("POST /etcdserverpb.KV/{method}");
            let (_status, headers, body) = send((cluster, 1), &request, &headers, frame).await;
            (headers.get("grpc-status").map(|it| it.to_str().unwrap().to_owned()), body)
        };
        let compressed = |message: &[u8]| {
            [&[1], &u32::try_from(message.len()).unwrap().to_be_bytes()[..], message].concat()
        };
        assert_eq!(call("Put", "gzip", &compressed(COMPRESSED_PUT)).await.0, None);
        assert!(cluster.client().get("z").await.unwrap().unwrap().value == vec![b'a'; 100_000]);
        let (_status, body) =
            call("Range", "gzip", &framed(&RangeRequest { key: "z".into(), ..Default::default() }))
                .await;
        assert!(body[0] == 1 && body.len() < 5_000, "{}", body.len());
        for (encoding, message, code) in [
            ("gzip", COMPRESSED_PUT.repeat(100), "8"),
            ("gzip", COMPRESSED_PUT[..50].to_vec(), "13"),
            ("identity", COMPRESSED_PUT.to_vec(), "13"),
            ("snappy", COMPRESSED_PUT.to_vec(), "12"),
        ] {
            assert_eq!(
                call("Put", encoding, &compressed(&message)).await.0.as_deref(),
                Some(code),
                "{encoding}"
            );
        }
    });
}

#[test]
fn calls_are_counted_by_method_and_status() {
    Setup::nodes(1).run(async |cluster| {
        let at = (cluster, 1);
        for body in [r#"{"key":"YQ=="}"#, r#"{"key":"Yg=="}"#, "{}"] {
            post(at, "kv/put", body).await;
        }
        let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
        for (name, labels, expected) in [
            ("grpc_server_started_total", [put, ""], 3.0),
            ("grpc_server_handled_total", [put, r#"grpc_code="OK""#], 2.0),
            ("grpc_server_handled_total", [put, r#"grpc_code="InvalidArgument""#], 1.0),
            ("grpc_server_handling_seconds_count", [put, ""], 3.0),
            ("kv_requests_total", [r#"op="put""#, r#"result="refused""#], 1.0),
            ("etcd_server_leader_changes_seen_total", ["", ""], 1.0),
        ] {
            assert_eq!(metric(at, name, &labels).await, expected, "{name} {labels:?}");
        }

        let watches = [r#"grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream""#];
        let open = async || {
            metric(at, "grpc_server_started_total", &watches).await
                - metric(at, "grpc_server_handled_total", &watches).await
        };
        let channel = cluster.etcd(1).await;
        let (sender, mut responses) = watch(&channel).await;
        sender.send(Watching::Create(create("a"))).await.unwrap();
        next(&mut responses).await;
        assert_eq!(open().await, 1.0);
        drop((sender, responses, channel));
        until("the stream is counted as handled", async || open().await == 0.0).await;
    });
}

#[test]
fn dashboard_metrics_follow_keys_watches_and_health_checks() {
    Setup::nodes(1).operate(|it| it.etcd_strict = true).run(async |cluster| {
        let at = (cluster, 1);
        let channel = cluster.etcd(1).await;
        let (sender, mut responses) = watch(&channel).await;
        // Both watches share one poll of the store.
        for _ in 0..2 {
            sender.send(Watching::Create(create("a"))).await.unwrap();
            assert!(next(&mut responses).await.created);
        }
        for key in ["YQ==", "Yg==", "Yw==", "Yw=="] {
            post(at, "kv/put", &format!(r#"{{"key":"{key}"}}"#)).await;
        }
        for _ in 0..2 {
            assert_eq!(next(&mut responses).await.events.len(), 1);
        }
        post(at, "kv/deleterange", r#"{"key":"Yg=="}"#).await;
        post(at, "kv/compaction", r#"{"revision":3}"#).await;
        assert_eq!(get(at, "/health?serializable=true").await.0, 200);
        post(at, "maintenance/alarm", r#"{"action":"ACTIVATE","memberID":1,"alarm":"NOSPACE"}"#)
            .await;
        assert_eq!(get(at, "/health").await.0, 503);
        let reaches = async |name: &str, expected: f64| {
            until(name, async || metric(at, name, &[]).await == expected).await;
        };
        for (name, expected) in [
            ("etcd_debugging_mvcc_keys_total", 2.0),
            ("etcd_debugging_mvcc_current_revision", 6.0),
            ("etcd_debugging_mvcc_compact_revision", 3.0),
            ("etcd_debugging_mvcc_watch_stream_total", 1.0),
            ("etcd_debugging_mvcc_watcher_total", 2.0),
            ("etcd_debugging_mvcc_events_total", 2.0),
            ("etcd_mvcc_put_total", 4.0),
            ("etcd_mvcc_delete_total", 1.0),
            ("etcd_server_health_success", 1.0),
            ("etcd_server_health_failures", 1.0),
        ] {
            reaches(name, expected).await;
        }
        drop((sender, responses, channel));
        reaches("etcd_debugging_mvcc_watcher_total", 0.0).await;
        reaches("etcd_debugging_mvcc_watch_stream_total", 0.0).await;
    });
}

#[test]
fn stopped_peer_causes_send_failures_but_no_status_error() {
    Setup::nodes(3).run(async |cluster| {
        let leader = cluster.client().cluster().status().await.unwrap().leader.unwrap();
        let (at, peer) = ((cluster, leader), leader % 3 + 1);
        let to = format!("To=\"{peer}\"");
        let failures = async || metric(at, "etcd_network_peer_sent_failures_total", &[&to]).await;
        assert!(metric(at, "etcd_network_peer_round_trip_time_seconds_count", &[&to]).await > 0.0);
        let before = failures().await;
        cluster.kill(peer);
        until("failures keep rising", async || failures().await > before + 5.0).await;
        assert_eq!(post(at, "maintenance/status", "").await["errors"], Value::Null);
    });
}

#[test]
fn cancel_of_a_compacted_watch_is_answered() {
    Setup::nodes(1).run(async |cluster| {
        let at = (cluster, 1);
        for _ in 0..3 {
            cluster.client().put("a", "").await.unwrap();
        }
        post(at, "kv/compaction", r#"{"revision":4}"#).await;
        let (sender, mut responses) = watch(&cluster.etcd(1).await).await;
        sender
            .send(Watching::Create(WatchCreateRequest {
                start_revision: 2,
                watch_id: 7,
                ..create("a")
            }))
            .await
            .unwrap();
        assert!(next(&mut responses).await.created);
        assert_eq!(next(&mut responses).await.compact_revision, 4);
        for _ in 0..2 {
            sender.send(Watching::Cancel(WatchCancelRequest { watch_id: 7 })).await.unwrap();
        }
        sender.send(Watching::Create(create("a"))).await.unwrap();
        let canceled = next(&mut responses).await;
        assert_eq!((canceled.watch_id, canceled.canceled, canceled.compact_revision), (7, true, 0));
        assert!(next(&mut responses).await.created, "only the first cancel is answered");
    });
}
