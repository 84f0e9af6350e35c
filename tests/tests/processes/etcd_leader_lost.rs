//! etcd clients do not notice a failover while their own node is up, because the node retries their writes.

use std::time::Duration;

use raft_core::NodeId;
use raft_rpc::etcd::{
    client::Channel,
    messages::{PutRequest, PutResponse, RangeRequest, RangeResponse},
};
use tests::{cluster::Cluster, programs};
use tokio::{sync::watch, task::JoinSet, time::timeout};

const CLIENTS: usize = 16;
/// The number of writes before the failover, and after it.
const WRITES: usize = 500;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Writes a key until `stop` is set. Returns the number of writes.
async fn write(
    address: String,
    key: String,
    completed: watch::Sender<usize>,
    stop: watch::Receiver<bool>,
) -> i64 {
    let channel = Channel::connect(&address).await.unwrap();
    let mut count = 0;
    while !*stop.borrow() {
        let value = count.to_string().into();
        let put = PutRequest { key: key.clone().into(), value, ..Default::default() };
        let response: Result<PutResponse, _> = channel.ask("etcdserverpb.KV/Put", &put).await;
        response
            .unwrap_or_else(|error| panic!("write {count} of {key} through {address}: {error:?}"));
        count += 1;
        completed.send_modify(|count| *count += 1);
    }
    count
}

async fn fail_over(cluster: &mut Cluster, fail_leader: impl FnOnce(&mut Cluster, NodeId)) {
    let leader = cluster.wait_for_agreement().await;
    let (completed, stop) = (watch::Sender::new(0), watch::Sender::new(false));
    let others = cluster.others(leader.node);
    let mut clients = JoinSet::new();
    for (client, node) in others.iter().cycle().take(CLIENTS).enumerate() {
        let (address, key) = (cluster.endpoint(*node), format!("{}-{client}", leader.term));
        let (completed, stop) = (completed.clone(), stop.subscribe());
        clients.spawn(async move { (key.clone(), write(address, key, completed, stop).await) });
    }
    let mut progress = completed.subscribe();
    timeout(TIMEOUT, progress.wait_for(|count| *count >= WRITES)).await.expect("writes").unwrap();
    fail_leader(cluster, leader.node);
    cluster.wait_for_leader_above(leader.term, &others).await;
    let after = *completed.borrow() + WRITES;
    timeout(TIMEOUT, progress.wait_for(|count| *count >= after)).await.expect("writes").unwrap();
    stop.send_replace(true);

    let channel = Channel::connect(&cluster.endpoint(others[0])).await.unwrap();
    while let Some(client) = clients.join_next().await {
        let (key, count) = client.unwrap();
        let get = RangeRequest { key: key.clone().into(), ..Default::default() };
        let found: RangeResponse = channel.ask("etcdserverpb.KV/Range", &get).await.unwrap();
        assert_eq!(found.kvs[0].version, count, "{key} has one version per acknowledged write");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn failover_is_transparent_to_etcd_clients() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    for _ in 0..2 {
        let mut killed = None;
        fail_over(&mut cluster, |cluster, leader| {
            cluster.kill(leader);
            killed = Some(leader);
        })
        .await;
        cluster.start(killed.unwrap());
    }
    fail_over(&mut cluster, |cluster, leader| cluster.freeze(leader)).await;
}
