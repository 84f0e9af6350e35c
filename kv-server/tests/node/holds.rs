//! No client keeps a store full by holding history, and one that lags loses its history only for a reason.

use std::{any::Any, time::Duration};

use etcd_wire::{
    client::Answers,
    messages::{Nothing, SnapshotResponse, WatchCreateRequest, WatchResponse, Watching},
};
use kv_client::{Client, ErrorKind, prefix};
use kv_service::HOLD_TIME;
use kv_test_client::value;
use kv_testbed::{Cluster, Setup, eventually, until};
use kv_types::{
    Condition, Request, Revision, TimedRequest, WatchRequest, WriteOperation, WriteRequest,
};
use raft_rpc::{ConnectOptions, Connection, call_within, connect_client};
use tokio::time::{Instant, interval, sleep, timeout};

use crate::etcd::{create, next, watch};

const QUOTA: u64 = 40 << 20;
const VALUE_BYTES: usize = 512 << 10;
/// The number of keys that the tests overwrite.
const KEYS: usize = 8;
/// The time in which a full store must accept writes again after a compaction.
const RECOVERY_TIME: Duration = Duration::from_secs(3);

fn with_quota(test: impl AsyncFnOnce(&Cluster)) {
    Setup::nodes(1).operate(|it| it.quota_bytes = QUOTA).run(test);
}

/// Overwrites the keys `count` times in all, and returns whether there was space for that.
async fn write(kv: &Client, count: usize) -> bool {
    let value = value(VALUE_BYTES);
    for number in 0..count {
        if let Err(error) = kv.put(format!("k/{}", number % KEYS), value.clone()).await {
            assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
            return false;
        }
    }
    true
}

async fn compact(kv: &Client) {
    kv.cluster().compact(kv.revision().await.unwrap()).await.unwrap();
}

fn used(cluster: &Cluster) -> u64 {
    cluster.parts(1).capacity.usage().used
}

/// Returns what `doctor` says about a client that holds history.
fn holder(cluster: &Cluster) -> Option<String> {
    let advice = cluster.parts(1).telemetry.advice.load_full();
    advice.iter().find(|it| it.contains("holds compacted history")).cloned()
}

/// Watches all keys from the start.
async fn etcd_watch(cluster: &Cluster) -> (impl Any, Answers<WatchResponse>) {
    let (requests, mut responses) = watch(&cluster.etcd(1).await).await;
    let all = WatchCreateRequest { range_end: "k0".into(), start_revision: 1, ..create("k/") };
    requests.send(Watching::Create(all)).await.unwrap();
    assert!(next(&mut responses).await.created, "the watch is created");
    (requests, responses)
}

/// Writes more than the buffers between the node and a client hold.
async fn fill_for_download(kv: &Client) {
    let value = value(64 << 10);
    for number in 0..192 {
        kv.put(format!("live/{number}"), value.clone()).await.unwrap();
    }
}

async fn download(cluster: &Cluster) -> Answers<SnapshotResponse> {
    let etcd = cluster.etcd(1).await;
    let mut chunks = etcd.begin("etcdserverpb.Maintenance/Snapshot", &Nothing {}).await.unwrap();
    chunks.next().await.unwrap().unwrap();
    chunks
}

/// Sends native requests, each as a call of its own, and never reads their responses.
async fn frozen_native(cluster: &Cluster, requests: Vec<Request>) -> impl Any {
    let (address, options) = (cluster.endpoint(1), ConnectOptions::default());
    let Connection { client, dispatch, .. } =
        connect_client(&**cluster.connector(), &address, None, &options).await.unwrap();
    for request in requests {
        let (client, batch) = (client.clone(), vec![TimedRequest { timeout_ms: 60_000, request }]);
        drop(kv_runtime::spawn(async move {
            call_within(HOLD_TIME, |context| client.execute(context, batch)).await
        }));
    }
    // Long enough to send the requests, and too short for a round trip.
    let mut dispatch = Box::pin(dispatch);
    assert!(timeout(Duration::from_micros(500), &mut dispatch).await.is_err(), "it is connected");
    dispatch
}

/// Fills the store with history, and compacts it.
async fn assert_full_store_recovers(cluster: &Cluster) {
    let kv = cluster.client();
    assert!(!write(&kv, 200).await, "the quota fills");
    compact(&kv).await;
    let began = Instant::now();
    eventually(async || kv.put("a", "1").await).await;
    assert!(began.elapsed() < RECOVERY_TIME, "{:?}", began.elapsed());
    assert!(write(&kv, 40).await, "{} bytes are in use", used(cluster));
    assert!(cluster.log(1).contains("revoked a hold"), "the client held no history");
}

#[test]
fn slow_etcd_watch_does_not_keep_a_store_full() {
    with_quota(async |cluster| {
        let (_requests, mut responses) = etcd_watch(cluster).await;
        let reader = kv_runtime::spawn(async move {
            let mut pace = interval(Duration::from_millis(300));
            loop {
                pace.tick().await;
                let response = next(&mut responses).await;
                if response.canceled {
                    return response.compact_revision;
                }
            }
        });
        assert_full_store_recovers(cluster).await;
        assert!(reader.await.unwrap() > 0, "the watch learns that it has missed events");
    });
}

#[test]
fn frozen_native_watches_do_not_keep_a_store_full() {
    with_quota(async |cluster| {
        let poll = |number| {
            let ranges = vec![prefix(format!("k/{}", number % KEYS))];
            Request::Watch(WatchRequest {
                ranges,
                after: Revision(1),
                previous: false,
                wait_ms: 60_000,
            })
        };
        let _frozen = frozen_native(cluster, (0..3 * KEYS).map(poll).collect()).await;
        until("the watches wait", async || cluster.parts(1).watchers.count() == 3 * KEYS).await;
        assert_full_store_recovers(cluster).await;
    });
}

#[test]
fn frozen_native_writes_do_not_keep_a_store_full() {
    with_quota(async |cluster| {
        assert!(write(&cluster.client(), KEYS).await);
        let swap = |number| {
            let (key, condition) = (format!("k/{number}").into(), Condition::Always);
            let operation =
                WriteOperation::Put { key, value: "".into(), condition, return_previous: true };
            Request::Write(WriteRequest { tag: None, operation })
        };
        let _frozen = frozen_native(cluster, (0..KEYS).map(swap).collect()).await;
        assert_full_store_recovers(cluster).await;
    });
}

#[test]
fn frozen_snapshot_download_does_not_keep_a_store_full() {
    with_quota(async |cluster| {
        fill_for_download(&cluster.client()).await;
        let mut chunks = download(cluster).await;
        assert_full_store_recovers(cluster).await;
        let error = loop {
            match chunks.next().await {
                Ok(chunk) => assert!(chunk.is_some_and(|it| it.remaining_bytes > 0)),
                Err(error) => break error,
            }
        };
        assert!(error.message.contains("the snapshot was cancelled"), "{error:?}");
    });
}

#[test]
fn frozen_watch_is_named_until_its_hold_expires() {
    with_quota(async |cluster| {
        let (kv, _frozen) = (cluster.client(), etcd_watch(cluster).await);
        assert!(write(&kv, 60).await);
        sleep(HOLD_TIME / 4).await;
        assert_eq!(holder(cluster), None, "its history is not compacted");
        compact(&kv).await;
        until("the client is named", async || holder(cluster).is_some()).await;
        let advice = holder(cluster).unwrap();
        assert!(advice.starts_with("a watch of client 1-") && advice.contains(" at "), "{advice}");
        sleep(HOLD_TIME / 2).await;
        assert!(used(cluster) > QUOTA / 2 && holder(cluster).is_some());
        sleep(HOLD_TIME / 4).await;
        until("the space is freed", async || used(cluster) < QUOTA / 4).await;
        until("nobody is named", async || holder(cluster).is_none()).await;
    });
}

#[test]
fn lagging_watch_survives_a_compaction_of_a_nearly_full_store() {
    with_quota(async |cluster| {
        const WRITES: usize = 70;
        let (kv, (_requests, mut responses)) = (cluster.client(), etcd_watch(cluster).await);
        assert!(write(&kv, WRITES).await);
        assert!(used(cluster) > QUOTA * 85 / 100);
        compact(&kv).await;
        let (mut pace, mut events) = (interval(Duration::from_millis(500)), 0);
        while events < WRITES {
            pace.tick().await;
            let response = next(&mut responses).await;
            assert!(!response.canceled, "it was cancelled after {events} events");
            events += response.events.len();
        }
    });
}

#[test]
fn snapshot_download_survives_a_compaction_of_a_store_that_still_accepts_writes() {
    with_quota(async |cluster| {
        let kv = cluster.client();
        fill_for_download(&kv).await;
        let mut chunks = download(cluster).await;
        while used(cluster) < QUOTA / 100 * 96 {
            let key = format!("more/{}", kv.revision().await.unwrap());
            kv.put(key, value(VALUE_BYTES / 4)).await.unwrap();
        }
        compact(&kv).await;
        sleep(HOLD_TIME / 10).await;
        while chunks.next().await.unwrap().is_some() {}
        assert!(!cluster.log(1).contains("revoked a hold"));
    });
}

#[test]
fn snapshot_download_may_be_slow_but_must_not_stall() {
    Setup::nodes(1).run(async |cluster| {
        let kv = cluster.client();
        fill_for_download(&kv).await;
        let (mut slow, _stalled) = (download(cluster).await, download(cluster).await);
        kv.delete(prefix("live/")).await.unwrap();
        compact(&kv).await;
        let (began, mut pace) = (Instant::now(), interval(HOLD_TIME / 10));
        let mut bytes = 0;
        while let Some(chunk) = slow.next().await.unwrap() {
            let before = bytes;
            bytes += chunk.blob.len();
            if before / VALUE_BYTES < bytes / VALUE_BYTES {
                pace.tick().await;
            }
        }
        assert!(began.elapsed() > 2 * HOLD_TIME);
        assert_eq!(cluster.log(1).matches("revoked a hold").count(), 1);
        until("the space is freed", async || used(cluster) < 1 << 20).await;
    });
}
