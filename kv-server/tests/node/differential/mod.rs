//! Sends the same random requests to a real etcd and to this store, and compares the responses field by field.
//! `cargo test` uses the etcd in `PATH`. This builds etcd 3.7, which is the reference, and uses that:
//!
//! ```text
//! ETCD_SEEDS=100 tests/conformance/run differential
//! ```

mod json;
mod keys_only;
mod swaps;
mod transcript;
mod watches;

use std::{
    collections::{BTreeMap, BTreeSet},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use bytes::Bytes;
use etcd_wire::{client::Channel, messages::*};
use futures::{StreamExt as _, stream};
use kv_server::testing::TestCluster;
use kv_state::matches;
use kv_test_client::require;
use kv_types::KeyRange;
use prost::Message;
use tempfile::TempDir;
use tokio::time::timeout;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
/// The time limit for shrinking a failing list of requests.
const SHRINK_TIME: Duration = Duration::from_secs(60);
/// A TTL long enough that no lease expires during a test.
const TTL: i64 = 10_000;
/// The number of lease slots. Requests refer to slots, because each side assigns its own lease ids.
const LEASES: u8 = 4;
/// The gRPC status code of a timeout or a lost leader.
const UNAVAILABLE: i32 = 14;
/// How often a seed is run before `Unavailable` fails the test.
const ATTEMPTS: usize = 3;
/// The maximum nesting depth of transactions.
const NESTING: u8 = 2;
const NO_LEASE: i64 = 99_999_999;

/// A seeded generator of random requests.
pub(crate) struct Generator {
    state: u64,
    /// The one kind of error that the current request may have. With several, each side could report a different one.
    fault: Fault,
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    NoLease,
    Revision,
    NoKey,
}

impl Generator {
    pub(crate) const fn new(seed: u64) -> Self {
        Self { state: seed, fault: Fault::NoKey }
    }

    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(crate) fn below(&mut self, limit: u8) -> u8 {
        (self.next() % u64::from(limit)).to_le_bytes()[0]
    }

    /// Returns true with probability 1/`times`.
    pub(crate) fn once_in(&mut self, times: u8) -> bool {
        self.below(times) == 0
    }

    pub(crate) fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[usize::from(self.below(u8::try_from(from.len()).unwrap()))].clone()
    }

    fn key(&mut self) -> Bytes {
        let long = [b'k'; 300];
        let keys: [&[u8]; 11] =
            [b"\0", b"a", b"a\0", b"a/", b"a/1", b"a/2", b"b", b"\xff", b"\xff\xff", &long, b"~"];
        if self.once_in(60) { Bytes::new() } else { Bytes::copy_from_slice(self.pick(&keys)) }
    }

    /// Returns a range end: empty, unbounded, a random key, or the end of a prefix.
    fn end(&mut self) -> Bytes {
        match self.below(10) {
            0..4 => Bytes::new(),
            4 => "\0".into(),
            5..8 => self.key(),
            _ => self.pick(&["a0", "b", "c", "a0"]).into(),
        }
    }

    fn value(&mut self) -> Bytes {
        if self.once_in(50) { vec![b'v'; 10_000].into() } else { self.pick(&["", "x", "y"]).into() }
    }

    fn revision(&mut self, now: i64) -> i64 {
        let past = now - i64::from(self.below(30));
        if self.fault != Fault::Revision || self.below(4) > 0 {
            0
        } else {
            self.pick(&[-1, now, past, past, 1, now + 1, now + 1_000])
        }
    }

    fn lease(&mut self) -> i64 {
        match self.below(12) {
            0..4 if self.fault != Fault::NoLease => 0,
            0 => NO_LEASE,
            1..4 => 1 + i64::from(self.below(LEASES)),
            _ => 0,
        }
    }

    fn range(&mut self, now: i64) -> RangeRequest {
        let bound = |generator: &mut Self| {
            if generator.once_in(12) { now - i64::from(generator.below(20)) } else { 0 }
        };
        RangeRequest {
            key: self.key(),
            range_end: self.end(),
            limit: self.pick(&[0, 0, 0, 1, 2, 5, -1]),
            revision: self.revision(now),
            sort_order: self.pick(&[0, 0, 0, 1, 2]),
            sort_target: self.pick(&[0, 0, 0, 1, 2, 3, 4]),
            serializable: false,
            keys_only: self.once_in(6),
            count_only: self.once_in(8),
            min_mod_revision: bound(self),
            max_mod_revision: bound(self),
            min_create_revision: bound(self),
            max_create_revision: bound(self),
        }
    }

    fn put(&mut self) -> PutRequest {
        let keeps = self.fault == Fault::NoKey;
        let (ignore_value, ignore_lease) = (keeps && self.once_in(5), keeps && self.once_in(5));
        let value = if ignore_value && !self.once_in(5) { Bytes::new() } else { self.value() };
        let lease = if ignore_lease && !self.once_in(5) { 0 } else { self.lease() };
        PutRequest {
            key: self.key(),
            value,
            lease,
            prev_kv: self.once_in(3),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        DeleteRangeRequest { key: self.key(), range_end: self.end(), prev_kv: self.once_in(2) }
    }

    fn compare(&mut self, now: i64) -> Compare {
        let target = i32::from(self.below(5));
        let number = self.pick(&[0, 1, 2, now, now - 3, -1]);
        let operand = match target {
            0 => Operand::Version(number),
            1 => Operand::CreateRevision(number),
            2 => Operand::ModRevision(number),
            3 => Operand::Value(self.value()),
            _ => Operand::Lease(self.lease()),
        };
        let result = i32::from(self.below(4));
        // Lease ids differ between the sides, so a nonzero id can only be compared for equality.
        let is_ordered = !matches!(operand, Operand::Lease(lease) if lease != 0);
        Compare {
            result: if is_ordered || result == 0 { result } else { 3 },
            target,
            key: self.key(),
            operand: (!self.once_in(10)).then_some(operand),
            range_end: if self.once_in(4) { self.end() } else { Bytes::new() },
        }
    }

    fn transaction(&mut self, now: i64, depth: u8) -> TxnRequest {
        let list = |generator: &mut Self| {
            let count = generator.below(5);
            let operation = |generator: &mut Self| match generator.below(12) {
                0..3 => {
                    let range = generator.range(now);
                    // The meaning of a negative revision depends on the last compaction.
                    let revision = range.revision.max(0);
                    Operation::Range(RangeRequest { revision, ..range })
                }
                3..7 => Operation::Put(generator.put()),
                7..10 if depth > 0 => Operation::Txn(generator.transaction(now, depth - 1)),
                _ => {
                    let mut delete = generator.delete();
                    if generator.fault == Fault::NoKey && delete.range_end == "\0" {
                        // etcd panics if a put keeps the value of a key that an unbounded range has just deleted.
                        delete.range_end = "b".into();
                    }
                    Operation::DeleteRange(delete)
                }
            };
            (0..count).map(|_| RequestOp { request: Some(operation(generator)) }).collect()
        };
        let compares = self.below(3);
        TxnRequest {
            compare: (0..compares).map(|_| self.compare(now)).collect(),
            success: list(self),
            failure: list(self),
        }
    }

    fn request(&mut self, now: i64) -> Call {
        self.fault = self.pick(&[Fault::NoLease, Fault::Revision, Fault::NoKey]);
        match self.below(100) {
            0..30 => Call::Range(self.range(now)),
            30..55 => Call::Put(self.put()),
            55..80 => Call::Txn(self.transaction(now, NESTING)),
            80..88 => Call::Delete(self.delete()),
            88..91 => Call::Grant(1 + i64::from(self.below(LEASES))),
            91..93 => Call::Revoke(1 + i64::from(self.below(LEASES))),
            93..96 => Call::TimeToLive(1 + i64::from(self.below(LEASES))),
            96..98 => Call::Compact((now - i64::from(self.below(40))).max(2)),
            _ => Call::Watch(WatchCreateRequest {
                key: self.key(),
                range_end: self.end(),
                start_revision: self.pick(&[1, now - 10, now - 30, now]).max(1),
                filters: self.pick(&[vec![], vec![], vec![0], vec![1]]),
                prev_kv: self.once_in(2),
                ..WatchCreateRequest::default()
            }),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Call {
    Range(RangeRequest),
    Put(PutRequest),
    Txn(TxnRequest),
    Delete(DeleteRangeRequest),
    Grant(i64),
    Revoke(i64),
    TimeToLive(i64),
    Compact(i64),
    /// A watch that collects all events up to a sentinel write.
    Watch(WatchCreateRequest),
}

/// One of the two stores.
pub(crate) struct Side {
    pub(crate) channels: Vec<Channel>,
    next_node: usize,
    leases: BTreeMap<i64, i64>,
    /// Every lease id granted so far.
    lease_ids: Vec<i64>,
    /// The last header from each node.
    headers: BTreeMap<usize, ResponseHeader>,
    /// Whether a request has failed with [`UNAVAILABLE`].
    was_unavailable: bool,
    /// The revisions of transactions that put and deleted the same key. etcd reports both events, this store the last.
    pub(crate) rewritten: BTreeSet<i64>,
}

impl Side {
    pub(crate) async fn of(cluster: &TestCluster) -> Self {
        let mut nodes = Vec::new();
        for address in cluster.endpoints() {
            nodes.push(Channel::connect(&address).await.unwrap());
        }
        Self::new(nodes)
    }

    pub(crate) const fn new(channels: Vec<Channel>) -> Self {
        Self {
            channels,
            next_node: 0,
            leases: BTreeMap::new(),
            lease_ids: Vec::new(),
            headers: BTreeMap::new(),
            was_unavailable: false,
            rewritten: BTreeSet::new(),
        }
    }

    fn lease(&self, slot: i64) -> i64 {
        match slot {
            0 | NO_LEASE => slot,
            slot => self.leases.get(&slot).copied().unwrap_or(NO_LEASE),
        }
    }

    fn with_leases(&self, request: &mut TxnRequest) {
        for compare in &mut request.compare {
            if let Some(Operand::Lease(lease)) = &mut compare.operand {
                *lease = self.lease(*lease);
            }
        }
        for operation in request.success.iter_mut().chain(&mut request.failure) {
            match &mut operation.request {
                Some(Operation::Put(put)) => put.lease = self.lease(put.lease),
                Some(Operation::Txn(nested)) => self.with_leases(nested),
                _ => {}
            }
        }
    }

    /// Sends a request to the next node, round-robin.
    async fn call<A: Message + Default>(
        &mut self,
        path: &str,
        message: &impl Message,
    ) -> Result<A, (Option<i32>, String)> {
        self.next_node = (self.next_node + 1) % self.channels.len();
        let path = format!("etcdserverpb.{path}");
        let response = timeout(TIMEOUT, self.channels[self.next_node].ask(&path, message)).await;
        let response: A = response.expect("no response in time").map_err(|error| {
            self.was_unavailable |= error.code == Some(UNAVAILABLE);
            (error.code, error.message)
        })?;
        self.check_header(self.next_node, &response);
        Ok(response)
    }

    /// Checks that a response of `node` has the cluster's id, that node's id, and a term that has not fallen.
    fn check_header(&mut self, node: usize, response: &impl Message) {
        // The header is the first field of every response.
        let header = HeaderResponse::decode(&*response.encode_to_vec()).unwrap().header.unwrap();
        let ResponseHeader { cluster_id, member_id, raft_term, .. } = header;
        assert!(cluster_id != 0 && member_id != 0 && raft_term != 0, "{header:?}");
        for (from, before) in &self.headers {
            assert_eq!(cluster_id, before.cluster_id, "the cluster id has changed");
            assert_eq!(member_id == before.member_id, *from == node, "{before:?}, {header:?}");
            assert!(*from != node || raft_term >= before.raft_term, "{before:?}, {header:?}");
        }
        self.headers.insert(node, header);
    }

    /// Executes a request and formats the response, masking the fields that differ between any two clusters.
    pub(crate) async fn execute(&mut self, call: &Call) -> String {
        let text = match call.clone() {
            Call::Range(it) => {
                let response = self.call("KV/Range", &it).await;
                format!("{:?}", response.map(|response| keys_only::mask_range(&it, response)))
            }
            Call::Put(mut it) => {
                it.lease = self.lease(it.lease);
                format!("{:?}", self.call::<PutResponse>("KV/Put", &it).await)
            }
            Call::Txn(mut it) => {
                self.with_leases(&mut it);
                let response = self.call("KV/Txn", &it).await;
                format!("{:?}", response.map(|response| keys_only::mask_txn(&it, response)))
            }
            Call::Delete(it) => {
                format!("{:?}", self.call::<DeleteRangeResponse>("KV/DeleteRange", &it).await)
            }
            Call::Compact(revision) => {
                let request = CompactionRequest { revision, physical: true };
                format!("{:?}", self.call::<HeaderResponse>("KV/Compact", &request).await)
            }
            Call::Grant(slot @ ..=2) if self.leases.contains_key(&slot) => String::new(),
            Call::Grant(slot) => {
                // The server chooses the ids of slots 1 and 2, and the client the others.
                let id = if slot > 2 { 1_000 + slot } else { 0 };
                let request = LeaseGrantRequest { ttl: TTL, id };
                let granted = self.call::<LeaseGrantResponse>("Lease/LeaseGrant", &request).await;
                let granted = match granted {
                    Ok(granted) => granted,
                    Err(error) => return format!("{error:?}"),
                };
                self.leases.insert(slot, granted.id);
                self.lease_ids.push(granted.id);
                // Ignore the header: it has the revision of the responding node, which may lag.
                granted.ttl.to_string()
            }
            Call::Revoke(slot) => {
                let request = LeaseRequest { id: self.lease(slot) };
                self.leases.remove(&slot);
                format!("{:?}", self.call::<HeaderResponse>("Lease/LeaseRevoke", &request).await)
            }
            Call::TimeToLive(slot) => {
                let request = LeaseTimeToLiveRequest { id: self.lease(slot), keys: true };
                let path = "Lease/LeaseTimeToLive";
                let response = self.call::<LeaseTimeToLiveResponse>(path, &request).await;
                let Ok(mut response) = response else { return format!("{response:?}") };
                response.keys.sort();
                // Part of the TTL has elapsed.
                let is_fresh = response.ttl > TTL - 1_000;
                format!("{is_fresh} {} {:?}", response.granted_ttl, response.keys)
            }
            Call::Watch(create) => self.watch(create).await,
        };
        let text = ["cluster_id", "member_id", "raft_term"]
            .iter()
            .fold(text, |text, field| mask(&text, field));
        self.lease_ids.iter().enumerate().fold(text, |text, (number, id)| {
            text.replace(&format!("lease: {id} }}"), &format!("lease: #{number} }}"))
        })
    }

    /// Opens a watch, writes a sentinel, and returns all events up to it.
    async fn watch(&mut self, mut create: WatchCreateRequest) -> String {
        // After shrinking, the start revision may be in the future.
        let any = RangeRequest { key: "a".into(), ..RangeRequest::default() };
        match self.call::<RangeResponse>("KV/Range", &any).await {
            Ok(now) => {
                create.start_revision = create.start_revision.min(now.header.unwrap().revision + 1)
            }
            failed => return format!("{failed:?}"),
        }
        let request = WatchRequest { request: Some(Watching::Create(create.clone())) };
        self.next_node = (self.next_node + 1) % self.channels.len();
        let channel = &self.channels[self.next_node];
        let requests = stream::iter([request]).chain(stream::pending());
        let mut responses = channel.stream("etcdserverpb.Watch/Watch", requests).await.unwrap();
        let mut next = async || -> WatchResponse {
            let response = timeout(TIMEOUT, responses.next()).await.expect("no response in time");
            response.unwrap().expect("the stream has ended")
        };
        let (node, mut created) = (self.next_node, next().await);
        self.check_header(node, &created);
        // The header has the revision of the responding node, which may lag.
        created.header.as_mut().unwrap().revision = 0;
        let mut received = format!("{created:?}");
        if created.canceled {
            return received;
        }
        // Write a sentinel that every watch on these keys sees.
        let key = if create.key.is_empty() { Bytes::from("\0") } else { create.key };
        let put = PutRequest { key: key.clone(), value: "end".into(), ..PutRequest::default() };
        let end = self.call::<PutResponse>("KV/Put", &put).await.unwrap().header.unwrap().revision;
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        drop(self.call::<DeleteRangeResponse>("KV/DeleteRange", &delete).await.unwrap());
        let mut events = Vec::new();
        loop {
            let response = next().await;
            self.check_header(node, &response);
            if response.canceled {
                let WatchResponse { compact_revision, cancel_reason, .. } = response;
                received += &format!("{compact_revision} {cancel_reason}");
                break;
            }
            events.extend(response.events.into_iter().map(|event| {
                let of = event.kv.as_ref().unwrap();
                (of.mod_revision, of.key.clone(), format!("{event:?}"))
            }));
            if events.iter().any(|(revision, ..)| *revision >= end) {
                break;
            }
        }
        // Events within a revision are unordered, and the delete may have arrived already.
        events.retain(|(revision, ..)| *revision <= end && !self.rewritten.contains(revision));
        assert!(events.is_sorted_by_key(|(revision, ..)| *revision), "{events:?}");
        events.sort();
        received + &format!("{events:?}")
    }
}

/// Returns whether a transaction may put and delete the same key.
fn rewrites(request: &TxnRequest) -> bool {
    fn add(request: &TxnRequest, put: &mut Vec<Bytes>, deleted: &mut Vec<KeyRange>) {
        for operation in request.success.iter().chain(&request.failure) {
            match operation.request.as_ref().unwrap() {
                Operation::Put(it) => put.push(it.key.clone()),
                Operation::DeleteRange(it) => {
                    deleted.extend(match &*it.range_end {
                        _ if it.key.is_empty() => None,
                        b"" => Some(kv_types::only(&it.key)),
                        b"\0" => Some(KeyRange { start: it.key.clone(), end: None }),
                        _ => Some(KeyRange {
                            start: it.key.clone(),
                            end: Some(it.range_end.clone()),
                        }),
                    });
                }
                Operation::Txn(nested) => add(nested, put, deleted),
                Operation::Range(_) => {}
            }
        }
    }
    let (mut put, mut deleted) = (Vec::new(), Vec::new());
    add(request, &mut put, &mut deleted);
    put.iter().any(|key| matches(&deleted, key))
}

/// Replaces every nonzero value of `field` with `#`.
fn mask(text: &str, field: &str) -> String {
    let name = format!("{field}: ");
    let mut parts = text.split(&name);
    let first = parts.next().unwrap().to_owned();
    parts.fold(first, |masked, part| {
        let rest = part.trim_start_matches(|it: char| it.is_ascii_digit());
        let shown = if part.starts_with('0') { "0" } else { "#" };
        format!("{masked}{field}: {shown}{rest}")
    })
}

/// A real etcd process, listening on Unix sockets in its own directory.
pub(crate) struct Etcd {
    process: Child,
    pub(crate) directory: TempDir,
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl Etcd {
    pub(crate) fn start() -> Self {
        const CLIENTS: &str = "unix://localhost:1";
        const PEERS: &str = "unix://localhost:2";
        let program = require::program("etcd", "etcd-server");
        let directory = tempfile::tempdir().unwrap();
        let process = Command::new(program)
            .current_dir(directory.path())
            .args(["--name", "a", "--data-dir", "data"])
            .args(["--listen-client-urls", CLIENTS, "--advertise-client-urls", CLIENTS])
            .args(["--listen-peer-urls", PEERS, "--initial-advertise-peer-urls", PEERS])
            .args(["--initial-cluster", &format!("a={PEERS}")])
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        Self { process, directory }
    }

    pub(crate) async fn connect(&self) -> Channel {
        let socket = format!("unix:{}/localhost:1", self.directory.path().display());
        let connected = async {
            loop {
                match Channel::connect(&socket).await {
                    Ok(channel) => return channel,
                    Err(_starting) => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        };
        timeout(TIMEOUT, connected).await.expect("etcd does not start")
    }
}

/// The number of concurrent clusters. With more clusters than CPUs, elections fail to settle.
const CONCURRENCY: usize = 3;

pub(crate) fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn responses_match_etcd() {
    let (first, seeds) = (setting("ETCD_SEED", 1), setting("ETCD_SEEDS", 3));
    let requests = setting("ETCD_REQUESTS", 2_000);
    let compared = stream::iter(first..first + seeds).map(|seed| compare(seed, requests));
    let results: Vec<_> = compared.buffer_unordered(CONCURRENCY).collect().await;
    let failures: Vec<_> = results.iter().filter_map(|result| result.clone().err()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(results.iter().flatten().sum::<u64>(), seeds * requests, "responses compared");
}

/// The request sequence of a seed, which depends on etcd's responses.
pub(crate) struct Workload {
    generator: Generator,
    revision: i64,
    compacted: i64,
}

impl Workload {
    pub(crate) const fn new(seed: u64) -> Self {
        Self { generator: Generator::new(seed), revision: 1, compacted: 0 }
    }

    pub(crate) fn request(&mut self) -> Call {
        let mut call = self.generator.request(self.revision);
        if let Call::Watch(create) = &mut call
            && create.start_revision == self.compacted
        {
            // etcd drops the delete events at the compaction revision itself.
            create.start_revision += 1;
        }
        call
    }

    /// Records a response of etcd. Returns its revision if the watch events of the two stores may differ there.
    pub(crate) fn record_response(&mut self, call: &Call, response: &str) -> Option<i64> {
        if let Call::Compact(revision) = call
            && response.starts_with("Ok")
        {
            self.compacted = *revision;
        }
        let revision = revision_in(response);
        self.revision = revision.unwrap_or(self.revision);
        revision.filter(|_| matches!(call, Call::Txn(request) if rewrites(request)))
    }
}

/// The result of sending the same requests to both stores.
enum Outcome {
    Equal {
        compared: u64,
    },
    Different(String),
    /// One store returned `Unavailable`. The request may have taken effect, so later responses cannot be compared.
    Unavailable(String),
}

/// Runs a seed, and returns the number of responses compared.
async fn compare(seed: u64, requests: u64) -> Result<u64, String> {
    let mut unavailable = Vec::new();
    // On a busy machine, either store may lose its leader.
    for _ in 0..ATTEMPTS {
        let (mut left, mut list) = (0..requests, Vec::new());
        let drawn = |workload: &mut Workload| {
            left.next().map(|_| list.push_mut(workload.request()).clone())
        };
        match run(seed, drawn).await {
            Outcome::Equal { compared } => return Ok(compared),
            Outcome::Different(difference) => return Err(shrink(seed, list, difference).await),
            Outcome::Unavailable(report) => unavailable.push(report),
        }
    }
    Err(format!(
        "ETCD_SEED={seed} ETCD_SEEDS=1: unavailable in every run\n{}",
        unavailable.join("\n")
    ))
}

/// Searches for a shorter list of requests that shows a difference, and returns a report.
async fn shrink(seed: u64, mut list: Vec<Call>, mut difference: String) -> String {
    let (count, until) = (list.len(), Instant::now() + SHRINK_TIME);
    let mut length = count;
    while length > 1 {
        length /= 2;
        let mut start = 0;
        while start + length < list.len() && Instant::now() < until {
            let shorter = [&list[..start], &list[start + length..]].concat();
            let mut replayed = shorter.iter().cloned();
            match run(seed, |_play| replayed.next()).await {
                Outcome::Different(found) => (list, difference) = (shorter, found),
                Outcome::Equal { .. } | Outcome::Unavailable(_) => start += length,
            }
        }
    }
    let list: String = list.iter().map(|call| format!("{call:?}\n")).collect();
    format!("ETCD_SEED={seed} ETCD_SEEDS=1 ETCD_REQUESTS={count}\n{list}{difference}\n")
}

/// Sends the same requests to a new etcd and a new cluster.
async fn run(seed: u64, mut next: impl FnMut(&mut Workload) -> Option<Call>) -> Outcome {
    let etcd = Etcd::start();
    let cluster = TestCluster::start(if seed.is_multiple_of(2) { 3 } else { 1 }).await.unwrap();
    let mut theirs = Side::new(vec![etcd.connect().await]);
    let mut ours = Side::of(&cluster).await;
    let mut workload = Workload::new(seed);
    let mut compared = 0;
    while let Some(call) = next(&mut workload) {
        let (expected, actual) = tokio::join!(theirs.execute(&call), ours.execute(&call));
        let report = || format!("request {compared}: {call:?}\netcd: {expected}\nhere: {actual}");
        if theirs.was_unavailable || ours.was_unavailable {
            return Outcome::Unavailable(report());
        }
        if expected != actual {
            return Outcome::Different(report());
        }
        compared += 1;
        let rewritten = workload.record_response(&call, &expected);
        theirs.rewritten.extend(rewritten);
        ours.rewritten.extend(rewritten);
    }
    Outcome::Equal { compared }
}

/// Extracts the store revision from a formatted response.
pub(crate) fn revision_in(text: &str) -> Option<i64> {
    let (_, rest) = text.split_once(" revision: ")?;
    rest.split(',').next()?.parse().ok().filter(|revision| *revision > 0)
}
