//! Slow disks and networks: what a follower does about them, and the cause that `kvctl doctor` names.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use kv_client::Client;
use raft_rpc::{
    Connector, Io, Request, Response, SessionTag, TcpConnector, WriteOperation, WriteRequest,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
    time::{Instant, sleep_until},
};

use crate::{
    cluster::{Cluster, TIMEOUT, put, revision, until},
    gated_disk::GatedDisk,
};

const DELAY: Duration = Duration::from_millis(15);
const DISK: &str = "the disk takes";
const NETWORK: &str = "the network takes";

/// A network that can add [`DELAY`] to every round trip.
#[derive(Debug, Default)]
struct Network {
    is_slow: Arc<AtomicBool>,
}

impl Connector for Network {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        let (far, is_slow) = (TcpConnector.connect(address), Arc::clone(&self.is_slow));
        Box::pin(async move {
            let far = far.await?;
            let (near, relayed) = tokio::io::duplex(64 << 10);
            tokio::spawn(relay(Box::new(relayed), far, is_slow));
            Ok(Box::new(near) as Io)
        })
    }
}

async fn relay(near: Io, far: Io, is_slow: Arc<AtomicBool>) -> io::Result<()> {
    let ((mut from_near, mut to_near), (mut from_far, mut to_far)) =
        (tokio::io::split(near), tokio::io::split(far));
    let (sender, mut in_flight) = mpsc::channel(1_024);
    let send = async move {
        let mut packet = vec![0; 16 << 10];
        while let len @ 1.. = from_near.read(&mut packet).await? {
            let delay = if is_slow.load(Ordering::Relaxed) { DELAY } else { Duration::ZERO };
            drop(sender.send((Instant::now() + delay, packet[..len].to_vec())).await);
        }
        Ok(())
    };
    let deliver = async {
        while let Some((due, packet)) = in_flight.recv().await {
            sleep_until(due).await;
            to_far.write_all(&packet).await?;
        }
        Ok(())
    };
    tokio::select! {
        sent = async { tokio::try_join!(send, deliver) } => sent.map(drop),
        received = tokio::io::copy(&mut from_far, &mut to_near) => received.map(drop),
    }
}

/// Writes until the advice blames `cause`, and not `other`.
async fn write_until_blamed(kv: &Client, cause: &str, other: &str) {
    let deadline = Instant::now() + 2 * TIMEOUT;
    loop {
        for _ in 0..20 {
            kv.put("key", "value").await.unwrap();
        }
        let nodes = kv.cluster().report().await.nodes;
        let advice = nodes.iter().map(|node| node.advice.concat()).collect::<String>();
        if advice.contains(cause) && !advice.contains(other) {
            return;
        }
        assert!(Instant::now() < deadline, "{cause} is not the only cause in: {advice}");
    }
}

/// A follower usually responds before the leader does, but must not depend on its own disk for that.
#[test]
fn follower_whose_disk_stalls_falls_back_on_the_leader() {
    let (disk, network) = (Arc::new(GatedDisk::default()), Arc::new(Network::default()));
    let cluster = Cluster::start_through(3, disk.clone(), network.clone(), |config| {
        config.raft.election = Duration::from_secs(2);
    });
    let id = cluster.leader(1, None) % 3 + 1;
    let follower = cluster.client(id);
    until("pair quorums are enabled", || cluster.level(&follower) >= 5);
    let register = WriteRequest { tag: None, operation: WriteOperation::RegisterSession };
    let Ok(Response::Session { id: session, .. }) =
        cluster.one(&follower, Request::Write(register))
    else {
        panic!("no session");
    };
    let write = |sequence| {
        let Request::Write(write) = put("key", "value") else { unreachable!() };
        let tag = Some(SessionTag { session, sequence, lowest_unacknowledged: sequence });
        revision(cluster.one(&follower, Request::Write(WriteRequest { tag, ..write })))
    };
    disk.simulate_syncs(Duration::ZERO);
    network.is_slow.store(true, Ordering::Relaxed);
    let last = (1..=20).map(write).max().unwrap();

    let stall = disk.stall_syncs(&format!("node-{id:02}"));
    assert_eq!([21, 22, 23].map(write), [last + 1, last + 2, last + 3]);
    until("the follower's sync is blocked", || stall.has_blocked());
}

#[test]
#[ignore = "slow"]
fn advice_tells_a_slow_disk_from_a_slow_network() {
    let (disk, network) = (Arc::new(GatedDisk::default()), Arc::new(Network::default()));
    let cluster = Cluster::start_through(3, disk.clone(), network.clone(), |_config| {});
    let endpoints = cluster.addresses.values().map(|(client, _peer)| client.to_string());
    cluster.runtime.block_on(async {
        let kv = Client::builder().endpoints(endpoints).timeout(TIMEOUT).connect().await.unwrap();
        disk.simulate_syncs(DELAY);
        write_until_blamed(&kv, DISK, NETWORK).await;

        disk.simulate_syncs(Duration::ZERO);
        network.is_slow.store(true, Ordering::Relaxed);
        write_until_blamed(&kv, NETWORK, DISK).await;
    });
}
