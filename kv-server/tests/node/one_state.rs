//! A response and its header come from one state, which is no older than any write that was acknowledged before the request.
//!
//! Each test holds up a disk, so that the state changes at a known point of a request, or a follower stays behind.

use std::time::Duration;

use etcd_wire::{
    client::{CallError, Channel},
    messages::*,
};
use futures::{
    StreamExt as _,
    future::{join_all, join5},
    stream,
};
use kv_test_client::in_time;
use kv_testbed::{Calls, Cluster, Setup, Stall, until};
use prost::Message;
use tokio::{task::JoinHandle, time::timeout};

use crate::{
    etcd::{create, next, watch},
    native::Native,
};

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";

type Outcome<A> = Result<A, CallError>;

/// A client of one node, whose calls run in the background.
struct Etcd {
    channel: Channel,
}

impl Etcd {
    async fn of(cluster: &Cluster, id: u64) -> Self {
        Self { channel: cluster.etcd(id).await }
    }

    fn send<A: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: impl Message + 'static,
    ) -> JoinHandle<Outcome<A>> {
        let channel = self.channel.clone();
        kv_runtime::spawn(
            async move { channel.ask(&format!("etcdserverpb.{method}"), &request).await },
        )
    }

    async fn put(&self, key: &'static str) -> i64 {
        let put =
            PutRequest { key: key.into(), value: vec![7; 8 << 10].into(), ..Default::default() };
        revision(finish(self.send::<PutResponse>("KV/Put", put)).await.unwrap().header)
    }

    async fn put_each<const N: usize>(&self, keys: [&'static str; N]) -> Vec<i64> {
        stream::iter(keys).then(|key| self.put(key)).collect().await
    }

    fn compact(&self, revision: i64) -> JoinHandle<Outcome<HeaderResponse>> {
        self.send("KV/Compact", CompactionRequest { revision, physical: false })
    }
}

async fn finish<T>(call: JoinHandle<T>) -> T {
    in_time(call).await.unwrap()
}

/// Checks that a call waits, and returns it.
async fn is_waiting<T>(mut call: JoinHandle<T>) -> JoinHandle<T> {
    let early = timeout(Duration::from_millis(200), &mut call).await;
    assert!(early.is_err(), "a node that is behind has responded");
    call
}

fn nodes(count: u64) -> Setup {
    Setup::nodes(count).configure(|config| config.limits.page_bytes = 1)
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.unwrap().revision
}

fn range(revision: i64) -> RangeRequest {
    RangeRequest { key: "a".into(), range_end: "c".into(), revision, ..Default::default() }
}

/// Writes `a` and `b` at revisions 2 and 3, and begins a request. While that reads from the disk, writes `b` at revisions 4 and 5,
/// and compacts to `floor`.
fn overtake<T>(floor: i64, begin: impl FnOnce(&Etcd) -> JoinHandle<T>) -> T {
    nodes(1).run(async |cluster| {
        assert_eq!(Etcd::of(cluster, 1).await.put_each(["a", "b"]).await, [2, 3], "revisions");
        // This empties the memtable and the caches.
        cluster.stop(1).await;
        cluster.restart(1).await;
        cluster.leader().await;
        let etcd = Etcd::of(cluster, 1).await;
        let stall = cluster.disk(1).stall_calls(Calls::Reads("kv-read"));
        let call = begin(&etcd);
        until("the request reads the disk", async || stall.has_blocked()).await;
        assert_eq!([etcd.put("b").await, etcd.put("b").await], [4, 5], "revisions");
        finish(etcd.compact(floor)).await.unwrap();
        drop(stall);
        finish(call).await
    })
}

#[test]
fn stalled_scans_of_one_connection_delay_no_other_read() {
    nodes(1).run(async |cluster| {
        Etcd::of(cluster, 1).await.put_each(["a", "b"]).await;
        cluster.stop(1).await;
        cluster.restart(1).await;
        cluster.leader().await;
        let (greedy, modest) = (Etcd::of(cluster, 1).await, Etcd::of(cluster, 1).await);
        let stall = cluster.disk(1).stall_calls(Calls::Reads("kv-read"));
        let scans =
            Vec::from_iter((0..64).map(|_| greedy.send::<RangeResponse>("KV/Range", range(0))));
        until("a scan reads the disk", async || stall.has_blocked()).await;

        // Neither read needs the disk, but both need a thread.
        let empty = RangeRequest { key: "x".into(), range_end: "y".into(), ..Default::default() };
        assert_eq!(finish(modest.send::<RangeResponse>("KV/Range", empty)).await.unwrap().count, 0);
        let members = greedy.send::<MembersResponse>(
            "Cluster/MemberList",
            MemberListRequest { linearizable: true },
        );
        assert_eq!(finish(members).await.unwrap().members.len(), 1);
        assert!(scans.iter().all(|scan| !scan.is_finished()));
        drop(stall);
        for scan in scans {
            assert_eq!(finish(scan).await.unwrap().count, 2);
        }
    });
}

#[test]
fn write_that_waits_for_a_table_blocks_neither_consensus_nor_the_network() {
    nodes(3).run(async |cluster| {
        let written = Etcd::of(cluster, 1).await.put("a").await;
        let get = RangeRequest { key: "x".into(), ..Default::default() };
        for id in [2, 3] {
            let etcd = Etcd::of(cluster, id).await;
            finish(etcd.send::<RangeResponse>("KV/Range", get.clone())).await.unwrap();
        }
        for id in 1..=3 {
            cluster.stop(id).await;
        }
        for id in 1..=3 {
            cluster.restart(id).await;
        }
        let leader = cluster.leader().await;
        let etcd = Etcd::of(cluster, leader).await;
        finish(etcd.send::<RangeResponse>("KV/Range", get)).await.unwrap();
        let last = Native::connect(cluster, leader).await.status().await.commit_index;

        let stalls = [1, 2, 3].map(|id| cluster.disk(id).stall_calls(Calls::Reads("")));
        let put = PutRequest { key: "a".into(), prev_kv: true, ..Default::default() };
        let put = etcd.send::<PutResponse>("KV/Put", put);
        until("the write reads the disk", async || stalls.iter().any(Stall::has_blocked)).await;
        for id in 1..=3 {
            let client = Native::connect(cluster, id).await;
            until("consensus reports the commit", async || {
                client.status().await.commit_index > last
            })
            .await;
        }
        assert!(!put.is_finished());
        drop(stalls);
        assert_eq!(revision(finish(put).await.unwrap().header), written + 1);
    });
}

#[test]
fn historical_read_has_a_header_from_before_the_compaction() {
    for serializable in [false, true] {
        let get = RangeRequest { key: "a".into(), revision: 2, serializable, ..Default::default() };
        let response: RangeResponse = overtake(4, |etcd| etcd.send("KV/Range", get)).unwrap();
        assert_eq!((revision(response.header), response.kvs.len()), (3, 1));
    }
}

#[test]
fn historical_stream_has_a_header_from_before_the_compaction() {
    let chunk = overtake(4, |etcd| {
        let channel = etcd.channel.clone();
        kv_runtime::spawn(async move {
            let mut chunks = channel.begin("etcdserverpb.KV/RangeStream", &range(2)).await?;
            chunks.next().await
        })
    });
    let RangeStreamResponse { range_response } = chunk.unwrap().unwrap();
    assert_eq!(revision(range_response.unwrap().header), 3);
}

#[test]
fn current_listing_is_never_reported_as_compacted() {
    let response: RangeResponse = overtake(4, |etcd| etcd.send("KV/Range", range(0))).unwrap();
    let revisions = Vec::from_iter(response.kvs.iter().map(|it| it.mod_revision));
    assert_eq!((revision(response.header), revisions), (5, vec![2, 5]));
}

#[test]
fn hash_describes_one_state() {
    for (floor, requested, expected) in [(2, 3, (3, 3, -1)), (4, 0, (5, 5, 4))] {
        let request = HashKvRequest { revision: requested };
        let HashKvResponse { header, hash_revision, compact_revision, .. } =
            overtake(floor, |etcd| etcd.send("Maintenance/HashKV", request)).unwrap();
        assert_eq!((revision(header), hash_revision, compact_revision), expected);
    }
}

#[test]
fn transaction_reads_no_revision_beyond_its_header() {
    let read = |revision| RequestOp { request: Some(Operation::Range(range(revision))) };
    let txn = TxnRequest { success: vec![read(0), read(5)], ..Default::default() };
    let outcome: Outcome<TxnResponse> = overtake(2, |etcd| etcd.send("KV/Txn", txn));
    assert_eq!(outcome.unwrap_err().message, FUTURE);
}

#[test]
fn writes_of_one_batch_have_their_own_outcomes_and_revisions() {
    nodes(1).run(async |cluster| {
        let (etcd, native) = (Etcd::of(cluster, 1).await, Native::connect(cluster, 1).await);
        assert_eq!(etcd.put_each(["a", "a", "a"]).await, [2, 3, 4]);

        let stall = cluster.disk(1).stall();
        #[expect(clippy::async_yields_async, reason = "the call is awaited after the stall")]
        let logged = async |send: &dyn Fn() -> JoinHandle<Outcome<HeaderResponse>>| {
            let (before, call) = (native.status().await.last_index, send());
            until("the write is logged", async || native.status().await.last_index > before).await;
            call
        };
        let mut compactions = Vec::new();
        for revision in [3, 3, 2] {
            compactions.push(logged(&|| etcd.compact(revision)).await);
        }
        let grant =
            logged(&|| etcd.send("Lease/LeaseGrant", LeaseGrantRequest { ttl: 600, id: 7 })).await;
        let attach = PutRequest { key: "b".into(), lease: 7, ..Default::default() };
        let put = logged(&|| etcd.send("KV/Put", attach.clone())).await;
        drop(stall);

        let outcome = async |call| {
            let outcome: Outcome<HeaderResponse> = finish(call).await;
            outcome.map(|it| revision(it.header)).map_err(|error| error.message)
        };
        let refused = Err(COMPACTED.to_owned());
        assert_eq!(
            join_all(compactions.into_iter().map(outcome)).await,
            [Ok(4), refused.clone(), refused]
        );
        assert_eq!(join_all([grant, put].map(outcome)).await, [Ok(4), Ok(5)]);
    });
}

#[test]
fn lagging_follower_reflects_writes_through_the_leader() {
    nodes(3).run(async |cluster| {
        let id = cluster.leader().await;
        let behind = id % 3 + 1;
        let (leader, follower) = (Etcd::of(cluster, id).await, Etcd::of(cluster, behind).await);
        assert_eq!(follower.put_each(["a", "a", "a"]).await, [2, 3, 4]);
        finish(follower.compact(3)).await.unwrap();
        let grant = LeaseGrantRequest { ttl: 600, id: 7 };
        finish(follower.send::<HeaderResponse>("Lease/LeaseGrant", grant)).await.unwrap();
        let (requests, mut progress) = watch(&follower.channel).await;
        requests.send(Watching::Create(create("idle"))).await.unwrap();
        assert!(next(&mut progress).await.created);

        let stall = cluster.disk(behind).stall();
        assert_eq!(leader.put("a").await, 5);
        finish(leader.compact(5)).await.unwrap();
        let channel = follower.channel.clone();
        let watches = kv_runtime::spawn(async move {
            let (requests, mut responses) = watch(&channel).await;
            let compacted = WatchCreateRequest { start_revision: 2, ..create("a") };
            requests.send(Watching::Create(compacted)).await.unwrap();
            (next(&mut responses).await, next(&mut responses).await)
        });
        let progress = kv_runtime::spawn(async move {
            requests.send(Watching::Progress(Default::default())).await.unwrap();
            next(&mut progress).await
        });
        let hash = follower.send::<HashKvResponse>("Maintenance/HashKV", HashKvRequest::default());
        let ttl = follower.send::<HeaderResponse>("Lease/LeaseTimeToLive", LeaseRequest { id: 7 });
        let leases = follower.send::<HeaderResponse>("Lease/LeaseLeases", Nothing::default());
        let hash = is_waiting(hash).await;
        drop(stall);

        let all = kv_runtime::spawn(join5(watches, progress, hash, ttl, leases));
        let (watches, progress, hash, ttl, leases) = finish(all).await;
        let ((created, canceled), hash) = (watches.unwrap(), hash.unwrap().unwrap());
        assert_eq!((canceled.compact_revision, hash.compact_revision), (5, 5));
        let (ttl, leases) = (ttl.unwrap().unwrap(), leases.unwrap().unwrap());
        let headers =
            [created.header, progress.unwrap().header, hash.header, ttl.header, leases.header];
        assert_eq!(headers.map(revision), [5; 5]);
    });
}

#[test]
fn follower_applies_a_compaction_before_it_acknowledges_it() {
    nodes(3).run(async |cluster| {
        let behind = cluster.leader().await % 3 + 1;
        let follower = Etcd::of(cluster, behind).await;
        assert_eq!(follower.put_each(["a", "a"]).await, [2, 3]);
        // The follower has applied and synced everything once it has served a linearizable read.
        finish(follower.send::<RangeResponse>("KV/Range", range(0))).await.unwrap();

        let stall = cluster.disk(behind).stall();
        let compaction = follower.compact(3);
        until("the follower logs the compaction", async || stall.has_blocked()).await;
        let compaction = is_waiting(compaction).await;
        drop(stall);
        finish(compaction).await.unwrap();
        let stale = RangeRequest { serializable: true, ..range(2) };
        let read = finish(follower.send::<RangeResponse>("KV/Range", stale)).await;
        assert_eq!(read.unwrap_err().message, COMPACTED);
    });
}
