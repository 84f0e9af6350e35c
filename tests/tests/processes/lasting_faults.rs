//! What a cluster provides and reports while a link, a disk or a process stays impaired.

use std::{
    fs,
    path::{Path, PathBuf},
    pin::pin,
    time::Duration,
};

use etcd_wire::{
    client::Channel,
    messages::{LeaseKeepAliveResponse, LeaseRequest, RangeRequest, RangeResponse},
};
use futures::{Stream, StreamExt as _, future::join_all, stream};
use kv_client::{Client, Consistency};
use kv_state::level::Level;
use kv_test_client::{KEEP_ALIVE, in_time};
use kv_types::StorageState;
use lsm_store::rng::SplitMix64;
use raft_core::NodeId;
use tests::{
    cluster::{Cluster, Lead, WAIT_LIMIT, wait_until},
    mount::Mount,
    network::{self, Link, Network, Rate, Relay},
    programs,
    shim::{self, Files, HANG, Shim},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    diagnosis::{await_output, await_status},
    tls::words,
};

/// The exit code of `status` and `doctor` if something is wrong.
const PROBLEM: i32 = 6;
/// Keeps the leader in office on a busy machine.
const CALM: &str = "--raft-election=2s";
/// A leader considers its entries late only after the election timeout, and builds up a backlog until then.
const PROMPT: &str = "--raft-election=1s";
const SLOW: Rate = Rate::Megabits(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const WRITES_PER_SECOND: u32 = 8;
const OFFER_SECONDS: u32 = 60;
/// More writes than are offered within their timeout.
const IN_FLIGHT_MAX: usize = 64;
const TTL: Duration = Duration::from_secs(120);
const STALE_LIMIT: Duration = Duration::from_secs(1);

/// Three nodes, each with its own link and disk.
struct Machines {
    cluster: Cluster,
    network: Network,
    shims: Vec<Shim>,
    _relays: Vec<Relay>,
}

fn index(id: NodeId) -> usize {
    usize::try_from(id.get()).unwrap() - 1
}

impl Machines {
    async fn started(arguments: &[&str]) -> Self {
        Self::start(Cluster::new(programs!(), 3).await, arguments).await
    }

    async fn start(mut cluster: Cluster, arguments: &[&str]) -> Self {
        cluster.set_extra_arguments(arguments);
        let (network, library) = (Network::new(3), shim::build(cluster.root()));
        let (mut members, mut relays, mut shims) = (cluster.member_list(), Vec::new(), Vec::new());
        for id in cluster.ids() {
            let node: std::net::SocketAddr = cluster.peer_address(id).parse().unwrap();
            let address = network::address(index(id), false);
            relays.push(network.relay((address, node.port()).into(), node).unwrap());
            members =
                members.replace(&format!("={node}/"), &format!("={address}:{}/", node.port()));
            shims.push(Shim::new(cluster.root().join(format!("shim-{id}"))));
            shims[index(id)].set_address(address);
        }
        for id in cluster.ids() {
            let mut line = vec![format!("LD_PRELOAD={}", library.display())];
            line.extend([shims[index(id)].variable(), programs!().node.display().to_string()]);
            let relayed = |it| if it == cluster.member_list() { members.clone() } else { it };
            line.extend(cluster.arguments(id).into_iter().map(relayed));
            cluster.start_as(id, Path::new("env"), &line);
        }
        let lead = cluster.wait_for_agreement().await;
        let endpoint = cluster.endpoint(lead.node);
        await_status(&cluster, &endpoint, |it| it["level"] == Level::NEWEST.get()).await;
        Self { cluster, network, shims, _relays: relays }
    }

    /// Returns the leader and its two followers.
    async fn roles(&mut self) -> (Lead, [NodeId; 2]) {
        let lead = self.cluster.wait_for_agreement().await;
        (lead, self.cluster.others(lead.node).try_into().unwrap())
    }

    fn link(&self, id: NodeId) -> &Link {
        self.network.link(index(id))
    }

    fn shim(&self, id: NodeId) -> &Shim {
        &self.shims[index(id)]
    }

    fn client(&self, ids: &[NodeId]) -> Client {
        let endpoints = ids.iter().map(|id| self.cluster.endpoint(*id));
        Client::builder().endpoints(endpoints).timeout(WAIT_LIMIT).connect_lazily().unwrap()
    }

    async fn etcd(&self, id: NodeId) -> Channel {
        Channel::connect(&self.cluster.endpoint(id)).await.unwrap()
    }

    /// Returns whether `/readyz/serializable_read` succeeds.
    async fn is_ready_for_stale_reads(&self, id: NodeId) -> bool {
        let (endpoint, mut response) = (self.cluster.endpoint(id), String::new());
        let mut stream = TcpStream::connect(&endpoint).await.unwrap();
        let headers = format!("host: {endpoint}\r\nconnection: close");
        let request = format!("GET /readyz/serializable_read HTTP/1.1\r\n{headers}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        response.starts_with("HTTP/1.1 200")
    }

    async fn await_readiness_for_stale_reads(&self, id: NodeId, expected: bool) {
        let found =
            wait_until(WAIT_LIMIT, async || match self.is_ready_for_stale_reads(id).await {
                found if found == expected => Ok(()),
                found => Err(format!("the readiness of node {id} is still {found}")),
            });
        found.await.unwrap();
    }
}

/// Writes 3 Mbit/s, whether or not earlier writes have completed. Yields whether each has succeeded, in order.
fn offer_writes(client: Client) -> impl Stream<Item = bool> {
    let started = Instant::now();
    let write = move |number: u32| {
        let client = client.clone();
        async move {
            sleep_until(started + Duration::from_secs(1) * number / WRITES_PER_SECOND).await;
            let value = random_value(number.into(), 48 << 10);
            client.put("large", value).timeout(REQUEST_TIMEOUT).await.is_ok()
        }
    };
    stream::iter(0..OFFER_SECONDS * WRITES_PER_SECOND).map(write).buffered(IN_FLIGHT_MAX)
}

/// Offers writes until the outcomes so far satisfy `is_enough`, and returns them.
async fn write_until(client: Client, is_enough: fn(&[bool]) -> bool) -> Vec<bool> {
    let (mut outcomes, mut writes) = (Vec::new(), pin!(offer_writes(client)));
    while !is_enough(&outcomes) {
        let next = writes.next().await;
        let successes = || (0..outcomes.len()).filter(|at| outcomes[*at]).collect::<Vec<_>>();
        outcomes.push(next.unwrap_or_else(|| panic!("only writes {:?} succeed", successes())));
    }
    outcomes
}

/// Returns the value of "mode" that a node serves within the age limit.
async fn read_stale(client: &Client) -> Result<String, String> {
    let read = client.get("mode").consistency(Consistency::Stale { max_age: Some(STALE_LIMIT) });
    let found = read.timeout(REQUEST_TIMEOUT).await.map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&found.ok_or("the key is missing")?.value).into_owned())
}

async fn await_stale(client: &Client, value: &str) {
    let found = wait_until(WAIT_LIMIT, async || {
        read_stale(client).await.and_then(|it| if it == value { Ok(()) } else { Err(it) })
    });
    found.await.unwrap();
}

/// The nodes also compare their processors, which they cannot measure in virtual time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn leader_with_a_slow_link_hands_over() {
    let mut machines = Machines::started(&[PROMPT]).await;
    let (lead, followers) = machines.roles().await;
    let client = machines.client(&followers);
    client.put("small", "value").await.unwrap();

    machines.link(lead.node).outgoing.set(SLOW);
    // The slow link cannot sustain such a streak.
    write_until(client, |written| written.len() >= 64 && written.ends_with(&[true; 24])).await;
    assert!(machines.cluster.wait_for_agreement().await.term > lead.term);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn uniformly_slow_links_complete_some_writes_without_an_election() {
    let mut machines = Machines::started(&[PROMPT]).await;
    let (lead, _) = machines.roles().await;
    let ids = machines.cluster.ids();
    let client = machines.client(&ids);
    client.put("small", "value").await.unwrap();

    ids.iter().for_each(|id| machines.link(*id).outgoing.set(SLOW));
    // The first writes succeed in any case, because there is no backlog yet.
    let writes = tokio::spawn(write_until(client, |written| {
        written.iter().skip(64).filter(|it| **it).count() >= 4
    }));
    let endpoints = machines.cluster.endpoints(&ids);
    for command in ["status", "doctor"] {
        let age = "the oldest uncommitted entry has waited";
        await_output(&machines.cluster, &endpoints, command, PROBLEM, age).await;
    }
    let written = writes.await.unwrap();
    assert!(written.contains(&false), "the links are not saturated");
    let elections = machines.cluster.wait_for_agreement().await.term - lead.term;
    assert_eq!(elections, 0, "in {} writes", written.len());
}

fn random_value(seed: u64, bytes: usize) -> Vec<u8> {
    let mut random = SplitMix64::new(seed);
    (0..bytes / 8).flat_map(|_| random.next_u64().to_le_bytes()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs permission to mount"]
async fn reads_and_renewals_continue_with_a_full_and_a_frozen_follower() {
    let cluster = Cluster::new(programs!(), 3).await;
    let disks: Vec<PathBuf> =
        cluster.ids().iter().map(|it| cluster.directory(*it).into()).collect();
    let _mounts: Vec<Mount> = disks.iter().map(|it| Mount::new(it, "32m")).collect();
    let arguments = [CALM, "--storage-reserve=8MiB", "--storage-log-segment=1MiB"];
    let mut machines = Machines::start(cluster, &arguments).await;
    let (lead, [full, frozen]) = machines.roles().await;
    let (client, etcd) = (machines.client(&[lead.node]), machines.etcd(lead.node).await);
    let lease = client.lease(TTL).await.unwrap().id();

    fs::write(disks[index(full)].join("ballast"), vec![1; 32 << 20]).unwrap_err();
    machines.cluster.wait_for_status(full, "is full", |it| it.storage == StorageState::Full).await;
    let is_behind = wait_until(WAIT_LIMIT, async || {
        let written = client.put("key", "before").await.unwrap().revision;
        let status = machines.cluster.status(full).await?;
        if status.revision + 3 < written { Ok(()) } else { Err(format!("{status:?}")) }
    });
    is_behind.await.unwrap();
    machines.cluster.freeze(frozen);
    client.put("key", "during").timeout(Duration::from_millis(500)).await.unwrap_err();

    assert_eq!(client.get("key").await.unwrap().unwrap().value, "before");
    assert_eq!(client.renew_leases(&[lease]).await.unwrap(), [Some(TTL)]);
    let request = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    let found: RangeResponse = etcd.ask("etcdserverpb.KV/Range", &request).await.unwrap();
    assert_eq!(found.kvs[0].value, "before");
    let request = LeaseRequest { id: lease.0.cast_signed() };
    let renewed = in_time(etcd.ask::<LeaseKeepAliveResponse>(KEEP_ALIVE, &request)).await;
    assert_eq!(renewed.unwrap().ttl, TTL.as_secs().cast_signed());
    let through_full = machines.client(&[full, lead.node]);
    assert_eq!(through_full.get("key").await.unwrap().unwrap().value, "before");
    assert_eq!(through_full.renew_leases(&[lease]).await.unwrap(), [Some(TTL)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn follower_whose_disk_hangs_serves_no_data_beyond_the_age_limit() {
    let mut machines = Machines::started(&[CALM]).await;
    let (lead, [follower, _]) = machines.roles().await;
    let (writer, reader) = (machines.client(&[lead.node]), machines.client(&[follower]));
    writer.put("mode", "old").await.unwrap();
    await_stale(&reader, "old").await;
    machines.await_readiness_for_stale_reads(follower, true).await;

    machines.shim(follower).delay_syncs(Files::Log, HANG);
    // The follower might apply an entry that it is still writing, but not the next.
    writer.put("other", "value").await.unwrap();
    writer.put("mode", "new").await.unwrap();
    sleep(STALE_LIMIT).await;
    assert_ne!(read_stale(&reader).await.as_deref(), Ok("old"));
    let output =
        machines.cluster.kvctl(&[follower], &["--timeout=2s", "get", "mode", "--stale=1s"]);
    assert!(!output.stdout.starts_with(b"old"), "{}", words(&output));
    machines.await_readiness_for_stale_reads(follower, false).await;

    machines.shim(follower).restore_disk();
    await_stale(&reader, "new").await;
    machines.await_readiness_for_stale_reads(follower, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thawed_follower_serves_no_data_beyond_the_age_limit() {
    let mut machines = Machines::started(&[CALM]).await;
    let (lead, [follower, _]) = machines.roles().await;
    let (writer, reader) = (machines.client(&[lead.node]), machines.client(&[follower]));
    writer.put("mode", "old").await.unwrap();
    await_stale(&reader, "old").await;

    // The follower wakes up to old heartbeats in its sockets, and nothing newer reaches it.
    machines.cluster.freeze(follower);
    sleep(Duration::from_millis(200)).await;
    machines.link(follower).incoming.set(Rate::Blocked);
    writer.put("mode", "new").await.unwrap();
    sleep(STALE_LIMIT).await;
    machines.cluster.thaw(follower);
    let reads = (0..10).map(async |number| {
        sleep(Duration::from_millis(50) * number).await;
        read_stale(&reader).await
    });
    let reads = join_all(reads).await;
    assert!(reads.iter().all(Result::is_err), "{reads:?}");

    machines.link(follower).restore();
    await_stale(&reader, "new").await;
}
