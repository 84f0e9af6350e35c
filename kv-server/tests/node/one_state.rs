//! A response and its header come from one state, which is no older than any write that was acknowledged before the request.
//!
//! Each test holds up a disk, so that the state changes at a known point of a request, or a follower stays behind.

use std::{sync::Arc, time::Duration};

use futures::future::join5;
use prost::Message;
use raft_rpc::etcd::{
    client::{CallError, Channel},
    messages::*,
};
use tokio::{runtime::Handle, task::JoinHandle, time::timeout};

use crate::{
    cluster::{Cluster, TIMEOUT, until},
    etcd::{create, next, watch},
    gated_disk::GatedDisk,
};

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";

type Outcome<A> = Result<A, CallError>;

/// A blocking client of one node.
struct Etcd {
    channel: Channel,
    runtime: Handle,
}

impl Etcd {
    fn of(cluster: &Cluster, id: u64) -> Self {
        let address = cluster.addresses[&id].0.to_string();
        let channel = cluster.runtime.block_on(Channel::connect(&address)).unwrap();
        Self { channel, runtime: cluster.runtime.handle().clone() }
    }

    fn send<A: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: impl Message + 'static,
    ) -> JoinHandle<Outcome<A>> {
        let channel = self.channel.clone();
        self.runtime
            .spawn(async move { channel.ask(&format!("etcdserverpb.{method}"), &request).await })
    }

    fn finish<T>(&self, call: JoinHandle<T>) -> T {
        self.runtime.block_on(async { timeout(TIMEOUT, call).await }).unwrap().unwrap()
    }

    /// Checks that a call waits, and returns it.
    fn is_waiting<T>(&self, mut call: JoinHandle<T>) -> JoinHandle<T> {
        let early =
            self.runtime.block_on(async { timeout(Duration::from_millis(200), &mut call).await });
        assert!(early.is_err(), "a node that is behind has responded");
        call
    }

    fn put(&self, key: &'static str) -> i64 {
        let put =
            PutRequest { key: key.into(), value: vec![7; 8 << 10].into(), ..Default::default() };
        revision(self.finish(self.send::<PutResponse>("KV/Put", put)).unwrap().header)
    }

    fn compact(&self, revision: i64) -> JoinHandle<Outcome<HeaderResponse>> {
        self.send("KV/Compact", CompactionRequest { revision, physical: false })
    }
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.unwrap().revision
}

fn start(size: u64) -> (Cluster, Arc<GatedDisk>) {
    let disk = Arc::new(GatedDisk::default());
    let cluster = Cluster::start_on(size, disk.clone(), |config| {
        config.raft.election = Duration::from_secs(2);
        config.limits.page_bytes = 1;
    });
    cluster.leader(1, None);
    (cluster, disk)
}

fn range(revision: i64) -> RangeRequest {
    RangeRequest { key: "a".into(), range_end: "c".into(), revision, ..Default::default() }
}

/// Writes `a` and `b` at revisions 2 and 3, and begins a request. While that reads from the disk, writes `b` at revisions 4 and 5,
/// and compacts to `floor`.
fn overtake<T>(floor: i64, begin: impl FnOnce(&Etcd) -> JoinHandle<T>) -> T {
    let (mut cluster, disk) = start(1);
    assert_eq!(["a", "b"].map(|key| Etcd::of(&cluster, 1).put(key)), [2, 3], "revisions");
    // This empties the memtable and the caches.
    cluster.stop(1);
    cluster.restart(1);
    cluster.leader(1, None);
    let etcd = Etcd::of(&cluster, 1);
    let stall = disk.stall_reads();
    let call = begin(&etcd);
    until("the request reads the disk", || stall.has_blocked());
    assert_eq!([etcd.put("b"), etcd.put("b")], [4, 5], "revisions");
    etcd.finish(etcd.compact(floor)).unwrap();
    drop(stall);
    etcd.finish(call)
}

#[test]
fn stalled_scans_of_one_connection_delay_no_other_read() {
    let (mut cluster, disk) = start(1);
    ["a", "b"].into_iter().for_each(|key| _ = Etcd::of(&cluster, 1).put(key));
    cluster.stop(1);
    cluster.restart(1);
    cluster.leader(1, None);
    let (greedy, modest) = (Etcd::of(&cluster, 1), Etcd::of(&cluster, 1));
    let stall = disk.stall_reads();
    let scans = Vec::from_iter((0..64).map(|_| greedy.send::<RangeResponse>("KV/Range", range(0))));
    until("a scan reads the disk", || stall.has_blocked());

    // Neither read needs the disk, but both need a thread.
    let empty = RangeRequest { key: "x".into(), range_end: "y".into(), ..Default::default() };
    assert_eq!(modest.finish(modest.send::<RangeResponse>("KV/Range", empty)).unwrap().count, 0);
    let members = greedy
        .send::<MembersResponse>("Cluster/MemberList", MemberListRequest { linearizable: true });
    assert_eq!(greedy.finish(members).unwrap().members.len(), 1);
    assert!(scans.iter().all(|scan| !scan.is_finished()));
    drop(stall);
    scans.into_iter().for_each(|scan| assert_eq!(greedy.finish(scan).unwrap().count, 2));
}

#[test]
fn write_that_waits_for_a_table_blocks_neither_consensus_nor_the_network() {
    let (mut cluster, disk) = start(3);
    let written = Etcd::of(&cluster, 1).put("a");
    let get = RangeRequest { key: "x".into(), ..Default::default() };
    for etcd in [2, 3].map(|id| Etcd::of(&cluster, id)) {
        etcd.finish(etcd.send::<RangeResponse>("KV/Range", get.clone())).unwrap();
    }
    (1..=3).for_each(|id| cluster.stop(id));
    (1..=3).for_each(|id| cluster.restart(id));
    let leader = cluster.leader(1, None);
    let etcd = Etcd::of(&cluster, leader);
    etcd.finish(etcd.send::<RangeResponse>("KV/Range", get)).unwrap();
    let last = cluster.status(&cluster.client(leader)).commit_index;

    let stall = disk.stall_all_reads();
    let put = PutRequest { key: "a".into(), prev_kv: true, ..Default::default() };
    let put = etcd.send::<PutResponse>("KV/Put", put);
    until("the write reads the disk", || stall.has_blocked());
    for client in [1, 2, 3].map(|id| cluster.client(id)) {
        until("consensus reports the commit", || cluster.status(&client).commit_index > last);
    }
    assert!(!put.is_finished());
    drop(stall);
    assert_eq!(revision(etcd.finish(put).unwrap().header), written + 1);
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
        etcd.runtime.spawn(async move {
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
    let (cluster, disk) = start(1);
    let (etcd, native) = (Etcd::of(&cluster, 1), cluster.client(1));
    assert_eq!(["a", "a", "a"].map(|key| etcd.put(key)), [2, 3, 4]);

    let stall = disk.stall_syncs("");
    let logged = |send: &dyn Fn() -> JoinHandle<Outcome<HeaderResponse>>| {
        let (before, call) = (cluster.status(&native).last_index, send());
        until("the write is logged", || cluster.status(&native).last_index > before);
        call
    };
    let compactions = [3, 3, 2].map(|revision| logged(&|| etcd.compact(revision)));
    let grant = logged(&|| etcd.send("Lease/LeaseGrant", LeaseGrantRequest { ttl: 600, id: 7 }));
    let attach = PutRequest { key: "b".into(), lease: 7, ..Default::default() };
    let put = logged(&|| etcd.send("KV/Put", attach.clone()));
    drop(stall);

    let outcome = |call| {
        let outcome: Outcome<HeaderResponse> = etcd.finish(call);
        outcome.map(|it| revision(it.header)).map_err(|error| error.message)
    };
    let refused = Err(COMPACTED.to_owned());
    assert_eq!(compactions.map(outcome), [Ok(4), refused.clone(), refused]);
    assert_eq!([grant, put].map(outcome), [Ok(4), Ok(5)]);
}

#[test]
fn lagging_follower_reflects_writes_through_the_leader() {
    let (cluster, disk) = start(3);
    let id = cluster.leader(1, None);
    let behind = id % 3 + 1;
    let (leader, follower) = (Etcd::of(&cluster, id), Etcd::of(&cluster, behind));
    assert_eq!(["a", "a", "a"].map(|key| follower.put(key)), [2, 3, 4]);
    follower.finish(follower.compact(3)).unwrap();
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    follower.finish(follower.send::<HeaderResponse>("Lease/LeaseGrant", grant)).unwrap();
    let (requests, mut progress) = cluster.runtime.block_on(async {
        let (requests, mut responses) = watch(&follower.channel).await;
        requests.send(Watching::Create(create("idle"))).await.unwrap();
        assert!(next(&mut responses).await.created);
        (requests, responses)
    });

    let stall = disk.stall_syncs(&format!("node-{behind:02}"));
    assert_eq!(leader.put("a"), 5);
    leader.finish(leader.compact(5)).unwrap();
    let channel = follower.channel.clone();
    let watches = cluster.runtime.spawn(async move {
        let (requests, mut responses) = watch(&channel).await;
        let compacted = WatchCreateRequest { start_revision: 2, ..create("a") };
        requests.send(Watching::Create(compacted)).await.unwrap();
        (next(&mut responses).await, next(&mut responses).await)
    });
    let progress = cluster.runtime.spawn(async move {
        requests.send(Watching::Progress(Default::default())).await.unwrap();
        next(&mut progress).await
    });
    let hash = follower.send::<HashKvResponse>("Maintenance/HashKV", HashKvRequest::default());
    let ttl = follower.send::<HeaderResponse>("Lease/LeaseTimeToLive", LeaseRequest { id: 7 });
    let leases = follower.send::<HeaderResponse>("Lease/LeaseLeases", Nothing::default());
    let watches = follower.is_waiting(watches);
    drop(stall);

    let all = cluster.runtime.spawn(join5(watches, progress, hash, ttl, leases));
    let (watches, progress, hash, ttl, leases) = follower.finish(all);
    let ((created, canceled), hash) = (watches.unwrap(), hash.unwrap().unwrap());
    assert_eq!((canceled.compact_revision, hash.compact_revision), (5, 5));
    let (ttl, leases) = (ttl.unwrap().unwrap(), leases.unwrap().unwrap());
    let headers =
        [created.header, progress.unwrap().header, hash.header, ttl.header, leases.header];
    assert_eq!(headers.map(revision), [5; 5]);
}

#[test]
fn follower_applies_a_compaction_before_it_acknowledges_it() {
    let (cluster, disk) = start(3);
    let behind = cluster.leader(1, None) % 3 + 1;
    let follower = Etcd::of(&cluster, behind);
    assert_eq!(["a", "a"].map(|key| follower.put(key)), [2, 3]);
    // The follower has applied and synced everything once it has served a linearizable read.
    follower.finish(follower.send::<RangeResponse>("KV/Range", range(0))).unwrap();

    let stall = disk.stall_syncs(&format!("node-{behind:02}"));
    let compaction = follower.compact(3);
    until("the follower logs the compaction", || stall.has_blocked());
    let compaction = follower.is_waiting(compaction);
    drop(stall);
    follower.finish(compaction).unwrap();
    let stale = RangeRequest { serializable: true, ..range(2) };
    let read = follower.finish(follower.send::<RangeResponse>("KV/Range", stale));
    assert_eq!(read.unwrap_err().message, COMPACTED);
}
