//! All traffic between the nodes shares one slow link with a deep buffer.

use std::{process::Stdio, sync::Arc, time::Duration};

use kv_client::Client;
use tests::{
    cluster::{Cluster, WAIT_LIMIT},
    process::Process,
    programs,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{Mutex, mpsc},
    time::{Instant, sleep_until},
};

/// The time that a byte takes at 8 Mbit/s.
const BYTE_TIME: Duration = Duration::from_micros(1);

/// The time at which the link will have transmitted everything so far.
type Bottleneck = Arc<Mutex<Instant>>;

/// Relays the connections of `listener` to `target`.
async fn relay(listener: TcpListener, target: String, link: Bottleneck) {
    while let Ok((near, _)) = listener.accept().await {
        let Ok(far) = TcpStream::connect(&target).await else { continue };
        near.set_nodelay(true).and(far.set_nodelay(true)).unwrap();
        let (near, far) = (near.into_split(), far.into_split());
        tokio::spawn(carry(near.0, far.1, Arc::clone(&link)));
        tokio::spawn(carry(far.0, near.1, Arc::clone(&link)));
    }
}

async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, link: Bottleneck) {
    let (sender, mut buffer) = mpsc::channel(4_096);
    let send = async move {
        let mut packet = [0; 4_096];
        while let Ok(len @ 1..) = from.read(&mut packet).await {
            let mut free_at = link.lock().await;
            *free_at = free_at.max(Instant::now()) + BYTE_TIME * len.try_into().unwrap();
            let due = *free_at;
            drop(free_at);
            sender.send((due, packet[..len].to_vec())).await.unwrap();
        }
    };
    let deliver = async {
        while let Some((due, packet)) = buffer.recv().await {
            sleep_until(due).await;
            // The other direction notices a closed connection.
            drop(to.write_all(&packet).await);
        }
    };
    tokio::join!(send, deliver);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn large_forwarded_write_crosses_a_slow_link_without_an_election() {
    let mut cluster = Cluster::new(programs!(), 3).await;
    cluster.set_extra_arguments(&["--limits-value", "4MiB", "--raft-election", "2s"]);
    let (link, ids) = (Arc::new(Mutex::new(Instant::now())), cluster.ids());
    let mut members = cluster.member_list();
    for id in &ids {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (relayed, target) = (listener.local_addr().unwrap(), cluster.peer_address(*id));
        members = members.replace(&format!("={target}/"), &format!("={relayed}/"));
        tokio::spawn(relay(listener, target, Arc::clone(&link)));
    }
    let start = |id: &_| {
        let relayed = |it: String| if it == cluster.member_list() { members.clone() } else { it };
        let arguments: Vec<_> = cluster.arguments(*id).into_iter().map(relayed).collect();
        let log = cluster.root().join(format!("relayed-{id}"));
        Process::start(&cluster.programs().node, &arguments, &log, Stdio::null())
    };
    let _processes: Vec<_> = ids.iter().map(start).collect();
    let lead = cluster.wait_for_leader_above(0, &ids).await;
    let follower = cluster.endpoint(cluster.others(lead.node)[0]);
    let client =
        Client::builder().endpoints([follower]).timeout(WAIT_LIMIT).connect().await.unwrap();
    client.put("small", "value").await.unwrap();

    let mut random = lsm_store::rng::SplitMix64::new(1);
    let value: Vec<u8> = (0..(5 << 19) / 8).flat_map(|_| random.next_u64().to_le_bytes()).collect();
    // Each of these needs a round of heartbeats, which share their connections with the value.
    let mut reads = 0;
    let keep_reading = async {
        loop {
            client.get("small").await.unwrap().unwrap();
            reads += 1;
        }
    };
    tokio::select! {
        written = client.put("large", value.clone()).into_future() => drop(written.unwrap()),
        () = keep_reading => {}
    }
    assert!(reads >= 10, "only {reads} reads got through meanwhile");
    for id in ids {
        let client =
            Client::builder().endpoints([cluster.endpoint(id)]).timeout(WAIT_LIMIT).connect();
        let found = client.await.unwrap().get("large").await.unwrap().unwrap();
        assert!(found.value == value, "node {id} has another value");
        assert_eq!(cluster.status_of(id).await.term, lead.term, "node {id} saw an election");
    }
}
