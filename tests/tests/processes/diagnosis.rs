//! `status`, `doctor` and the web console on clusters that are full, behind one address, or partly moved.

use std::process::Stdio;

use kv_state::level::Level;
use lsm_store::rng::SplitMix64;
use raft_core::NodeId;
use serde_json::Value;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, free_ports, node, wait_until},
    process::{Process, run, wait_for},
    programs,
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

use crate::{
    access::{administer, with_users},
    tls::{certificates, restart_all, words},
};

const RECOVER: &str = "kv-server recover";

/// Repeats a `kvctl` command until it exits with `code` and prints `expected`. Returns its output.
pub(crate) async fn await_output(
    cluster: &Cluster,
    endpoint: &str,
    command: &str,
    code: i32,
    expected: &str,
) -> String {
    let arguments: Vec<&str> =
        ["--endpoints", endpoint].into_iter().chain(command.split(' ')).collect();
    let text = wait_until(WAIT_LIMIT, async || {
        let output = run(&cluster.programs().kvctl, &arguments);
        let text = words(&output);
        if output.status.code() == Some(code) && text.contains(expected) {
            Ok(text)
        } else {
            Err(text)
        }
    });
    text.await.unwrap_or_else(|text| panic!("{command}: expected {code}, {expected:?}: {text}"))
}

/// Waits until the JSON status satisfies `condition`.
pub(crate) async fn await_status(
    cluster: &Cluster,
    endpoint: &str,
    condition: impl Fn(&Value) -> bool,
) {
    let found = wait_until(WAIT_LIMIT, async || {
        let output =
            run(&cluster.programs().kvctl, &["--endpoints", endpoint, "status", "-o", "json"]);
        let status: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(status["healthy"], output.status.success(), "{status}");
        if condition(&status) { Ok(()) } else { Err(status.to_string()) }
    });
    found.await.unwrap();
}

/// Starts three nodes, stores "100" under "balance", and exceeds their quota.
pub(crate) async fn full_cluster() -> Cluster {
    let mut cluster = Cluster::new(programs!(), 3).await;
    cluster.set_extra_arguments(&["--quota-size", "64KiB", "--storage-flush-idle", "1s"]);
    cluster.start_all();
    let endpoint = cluster.endpoint(node(1));
    await_status(&cluster, &endpoint, |status| status["level"] == Level::NEWEST.get()).await;
    let (client, mut rng) = (cluster.client().await, SplitMix64::new(1));
    client.put("balance", "100").await.unwrap();
    let blob: Vec<u8> = (0..16_000).flat_map(|_| rng.below(u64::MAX).to_le_bytes()).collect();
    client.put("blob", blob).await.unwrap();
    await_status(&cluster, &endpoint, |it| (0..3).all(|at| it["nodes"][at]["storage"] == "full"))
        .await;
    cluster
}

/// Registers client addresses at which nothing listens, as they appear from the other side of a NAT.
async fn hide_client_addresses(cluster: &Cluster) {
    for (port, id) in (free_ports(3)..).zip(cluster.ids()) {
        let command = format!("members move {id} {}/127.0.0.1:{port}", cluster.peer_address(id));
        await_output(cluster, &cluster.endpoint(id), &command, 0, "").await;
    }
}

/// Starts a round-robin load balancer, and returns its address.
async fn load_balancer(cluster: &Cluster) -> String {
    let backends: Vec<String> = cluster.ids().iter().map(|id| cluster.endpoint(*id)).collect();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    drop(tokio::spawn(async move {
        for backend in backends.into_iter().cycle() {
            let (mut client, _from) = listener.accept().await.unwrap();
            drop(tokio::spawn(async move {
                copy_bidirectional(&mut client, &mut TcpStream::connect(backend).await?).await
            }));
        }
    }));
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn full_cluster_is_reported_up() {
    let cluster = full_cluster().await;
    let at = cluster.endpoint(node(1));
    await_status(&cluster, &at, |it| it["condition"] == "full" && it["voters_to_spare"] == 1).await;
    await_output(&cluster, &at, "status -o table", 0, "3 of 3 up; 1 may fail").await;
    await_output(&cluster, &at, "status --restart 2", 0, "safe").await;
    await_output(&cluster, &at, "top -o json", 0, r#""to_spare":1,"problem":"full"#).await;
    let findings = await_output(&cluster, &at, "doctor", 6, "the store is full").await;
    assert!(!findings.contains(RECOVER), "{findings}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_address_shows_live_and_dead_nodes() {
    let mut cluster = Cluster::started_calm(programs!(), 3).await;
    hide_client_addresses(&cluster).await;
    let leader = cluster.wait_for_agreement().await.node;
    let [follower, victim]: [NodeId; 2] = cluster.others(leader).try_into().unwrap();
    let pinned = cluster.endpoint(follower);
    for at in [&pinned, &load_balancer(&cluster).await] {
        await_output(&cluster, at, "status -o table", 0, "3 of 3 up; 1 may fail").await;
        await_output(&cluster, at, "doctor", 0, "nothing is wrong with 3 nodes").await;
        await_output(&cluster, at, "status --restart 1", 0, "safe").await;
        await_output(&cluster, at, "top -o json", 0, r#""to_spare":1,"problem":null"#).await;
    }
    cluster.freeze(victim);
    await_output(&cluster, &pinned, "status -o table", 0, "2 of 3 up").await;
    cluster.kill(victim);
    let findings = await_output(&cluster, &pinned, "doctor", 6, &format!("node {victim} at")).await;
    assert!(!findings.contains(RECOVER), "{findings}");
    await_output(&cluster, &pinned, &format!("status --restart {leader}"), 6, "not now").await;
    cluster.kill(leader);
    await_output(&cluster, &pinned, "doctor", 6, RECOVER).await;
    await_output(&cluster, &pinned, "top -o json", 0, r#""problem":"no quorum"#).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_restore_is_unhealthy() {
    let cluster = Cluster::started(programs!(), 1).await;
    let (at, client) = (cluster.endpoint(node(1)), cluster.client().await);
    client.put(kv_types::RESTORE_MARKER, "").await.unwrap();
    await_status(&cluster, &at, |it| it["condition"] == "restoring" && it["healthy"] == false)
        .await;
    await_output(&cluster, &at, "doctor", 6, "kvctl snapshot restore").await;
    client.delete(kv_types::RESTORE_MARKER).await.unwrap();
    await_status(&cluster, &at, |status| status["condition"] == "ok").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_node_is_reported_with_the_fix() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    cluster.stop(node(3));
    let port = free_ports(2);
    let [client, peer] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    let mut arguments = cluster.arguments(node(3));
    for (flag, address) in [("--listen-client", &client), ("--listen-peer", &peer)] {
        let at = arguments.iter().position(|argument| argument == flag).unwrap();
        arguments[at + 1].clone_from(address);
    }
    let log = cluster.root().join("log-moved");
    let moved = Process::start(&cluster.programs().node, &arguments, &log, Stdio::null());
    let (fix, other) = (format!("members move 3 {peer}/{client}"), cluster.endpoint(node(1)));
    for at in [&other, &client] {
        let findings = await_output(&cluster, at, "doctor", 6, &fix).await;
        assert!(!findings.contains(RECOVER) && !findings.contains("replace"), "{findings}");
        await_output(&cluster, at, "status -o table", 0, &fix).await;
        await_output(&cluster, at, "top -o json", 0, &fix).await;
    }
    // The status shows the problem at once, but the log only after the next sample of the alarms.
    wait_for("the fix in the log", || moved.log().contains(&fix).then_some(()));
    await_output(&cluster, &other, &fix, 0, "").await;
    await_output(&cluster, &other, "doctor", 0, "nothing is wrong with 3 nodes").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn statuses_are_relayed_over_tls_and_redacted_for_anonymous_clients() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    with_users(&cluster).await;
    let certs = certificates(&cluster);
    restart_all(&mut cluster, &certs, &[]).await;
    hide_client_addresses(&cluster).await;
    administer(&cluster, &["auth", "enable", "--yes"]);
    let is_relayed = |it: &Value| it["voters_to_spare"] == 1 && it["nodes"][2]["via"] == 1;
    let is_redacted = |it: &Value| it["nodes"][2]["state_hash"] == "";
    await_status(&cluster, &cluster.endpoint(node(1)), |it| is_relayed(it) && is_redacted(it))
        .await;
    let socket = format!("unix:{}/admin.sock", cluster.directory(node(1)).display());
    await_status(&cluster, &socket, |it| is_relayed(it) && !is_redacted(it)).await;
}
