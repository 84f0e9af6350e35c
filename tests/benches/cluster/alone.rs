//! Benchmarks of this store only: scaling with nodes and keys, and the cost of a stopped or slow follower.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use kv_client::Client;
use kv_server::cli::probe::wait_until;
use lsm_store::bench::Outcome;
use raft_core::NodeId;
use tests::cluster::Cluster;
use tests::process::Programs;
use tests::programs;

use crate::connection::Connection;
use crate::etcd;
use crate::report::{Results, millis, rounded};
use crate::target::{BUSY_GET, BUSY_PUT, LARGE_PUT, LONE_PUT, Target};
use crate::usage::{self, Usage};
use crate::{OURS, Options};

/// The number of value bytes after which a stopped follower needs a snapshot. Exceeds `storage.log-lag`.
const SNAPSHOT_BYTES: usize = 320 << 20;
/// The delay added to each sync to simulate a slow disk.
const SLOW_SYNC: Duration = Duration::from_millis(20);
/// The timeout for a node to catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(1800);

/// Starts a cluster of this store and fills it.
pub(crate) async fn start(count: u16, options: &Options) -> Outcome<(Cluster, Target)> {
    let mut cluster = Cluster::started(programs!(), count).await;
    let mut connections = Vec::new();
    if options.etcd_protocol {
        let leader = cluster.wait_for_agreement().await.node;
        connections = etcd::connect(&cluster.endpoint(leader), options.connections).await?;
    }
    while connections.len() < options.connections {
        let endpoints = cluster.ids().into_iter().map(|id| cluster.endpoint(id));
        connections.push(Connection::Ours(Client::connect(endpoints).await?));
    }
    let target = Target::fill(OURS, processes(&cluster), connections, options).await?;
    Ok((cluster, target))
}

fn processes(cluster: &Cluster) -> Vec<u32> {
    cluster.ids().into_iter().map(|id| cluster.process(id).id()).collect()
}

/// Measures puts on clusters of several sizes.
pub(crate) async fn sizes(options: &Options) -> Outcome<()> {
    let mut results = Results::new(&[OURS]);
    for count in &options.nodes {
        let (_cluster, target) = start(*count, options).await?;
        for row in [LONE_PUT, BUSY_PUT] {
            let name = format!("cluster of {count}: {}", row.name);
            results.add(&name, OURS, target.measure(row).await?);
        }
        target.verify().await?;
    }
    results.print();
    Ok(())
}

/// Measures puts and gets on a single node with different numbers of keys.
pub(crate) async fn growth(options: &Options) -> Outcome<()> {
    let mut results = Results::new(&[OURS]);
    let mut nodes = Vec::new();
    for rows in &options.growth {
        let started_at = Instant::now();
        let (mut cluster, target) = start(1, &Options { rows: *rows, ..options.clone() }).await?;
        let filled = started_at.elapsed();
        for row in [BUSY_PUT, BUSY_GET] {
            results.add(&format!("{rows} keys: {}", row.name), OURS, target.measure(row).await?);
        }
        let resident = usage::resident_bytes(target.processes[0])?;
        let leader = cluster.wait_for_agreement().await.node;
        let restarted = restart(&mut cluster, leader).await?;
        target.verify().await?;
        nodes.push((*rows, filled, resident, restarted));
    }
    results.print();
    println!(
        "\n| keys | filled within, s | resident memory, MiB | restart, ms |\n|---|---|---|---|"
    );
    for (rows, filled, resident, restarted) in nodes {
        let (filled, restarted) = (rounded(filled.as_secs_f64()), rounded(millis(restarted)));
        println!("| {rows} | {filled} | {} | {restarted} |", resident >> 20);
    }
    Ok(())
}

/// Measures all rows, then an idle cluster, a stopped follower, a slow follower and a restart.
pub(crate) async fn all(options: &Options) -> Outcome<()> {
    let (mut cluster, mut target) = start(crate::NODES, options).await?;
    let mut results = Results::new(&[OURS]);
    for row in options.selected_rows() {
        results.add(row.name, OURS, target.measure(row).await?);
    }

    let before = Usage::of(&target.processes)?;
    let time = Duration::from_secs(options.seconds);
    tokio::time::sleep(time).await;
    let idle = Usage::of(&target.processes)?.since(before);

    let leader = cluster.wait_for_agreement().await.node;
    let follower = *cluster.others(leader).first().ok_or("a cluster of one node")?;
    let snapshots = stopped_follower(&mut cluster, follower, &target, &mut results).await?;
    let resident = target.processes.iter().map(|process| usage::resident_bytes(*process));
    let resident = resident.collect::<Outcome<Vec<u64>>>()?.into_iter().max().unwrap_or_default();
    slow_follower(&mut cluster, follower, &mut target, &mut results).await?;
    let restarted = restart(&mut cluster, follower).await?;
    let verified = target.verify().await?;

    results.print();
    println!("\n| {} keys, {} nodes | |\n|---|---|", options.rows, crate::NODES);
    let share = idle.cpu.as_secs_f64() / time.as_secs_f64() * 100.0;
    println!("| CPU time of all idle nodes | {} % of a core |", rounded(share));
    println!("| snapshots that the stopped follower got | {snapshots} |");
    println!("| largest resident memory of a node | {} MiB |", resident >> 20);
    println!("| restart of a node until it has caught up | {} ms |", rounded(millis(restarted)));
    println!("\n{verified} keys verified after the last write");
    Ok(())
}

/// Measures puts while a follower is stopped and while it catches up. Returns the number of snapshots it installed.
async fn stopped_follower(
    cluster: &mut Cluster,
    follower: NodeId,
    target: &Target,
    results: &mut Results,
) -> Outcome<usize> {
    cluster.freeze(follower);
    let name = format!("a follower is stopped: {}", BUSY_PUT.name);
    results.add(&name, OURS, target.measure(BUSY_PUT).await?);
    let name = format!("a follower is stopped: {}", LARGE_PUT.name);
    let mut missed = 0;
    while missed < SNAPSHOT_BYTES {
        let measured = target.measure(LARGE_PUT).await?;
        missed += measured.large_bytes();
        results.add(&name, OURS, measured);
    }
    cluster.thaw(follower);
    let name = format!("it gets a snapshot: {}", BUSY_PUT.name);
    results.add(&name, OURS, target.measure(BUSY_PUT).await?);
    let committed = committed(cluster).await?;
    catch_up(cluster, follower, committed).await?;
    Ok(cluster.log(follower).matches("snapshot installed").count())
}

/// Measures puts while a follower's syncs are slow. `strace` injects the delay, which does not require root.
async fn slow_follower(
    cluster: &mut Cluster,
    follower: NodeId,
    target: &mut Target,
    results: &mut Results,
) -> Outcome<()> {
    if let Err(error) = Command::new("strace").arg("--version").output() {
        println!("no row for slow syncs: cannot run strace: {error}");
        return Ok(());
    }
    let programs = programs!();
    let script = cluster.root().join("slow-node");
    // With -D, the spawned process is the node, not strace.
    let text = format!(
        "#!/bin/sh\nexec strace -D -f --seccomp-bpf -qq -o /dev/null -e trace=fdatasync \
         -e inject=fdatasync:delay_exit={} '{}' \"$@\"\n",
        SLOW_SYNC.as_micros(),
        programs.node.display(),
    );
    fs::write(&script, text)?;
    fs::set_permissions(&script, Permissions::from_mode(0o755))?;
    cluster.set_programs(&Programs { node: script, ..programs.clone() });
    restart(cluster, follower).await?;
    cluster.set_programs(&programs);
    target.processes = processes(cluster);
    let name = format!("a follower syncs {} ms longer: {}", SLOW_SYNC.as_millis(), BUSY_PUT.name);
    results.add(&name, OURS, target.measure(BUSY_PUT).await?);
    Ok(())
}

/// Restarts a node, and returns the time from its start until it has caught up.
async fn restart(cluster: &mut Cluster, id: NodeId) -> Outcome<Duration> {
    let committed = committed(cluster).await?;
    if cluster.stop(id) != Some(0) {
        return Err(format!("node {id} did not shut down cleanly").into());
    }
    let started_at = Instant::now();
    cluster.start(id);
    catch_up(cluster, id, committed).await?;
    Ok(started_at.elapsed())
}

/// Returns the highest commit index in the cluster.
async fn committed(cluster: &mut Cluster) -> Outcome<u64> {
    let mut committed = 0;
    for id in cluster.ids() {
        committed = committed.max(cluster.status(id).await?.commit_index);
    }
    Ok(committed)
}

/// Waits until a node has applied the index `committed`.
async fn catch_up(cluster: &mut Cluster, id: NodeId, committed: u64) -> Outcome<()> {
    let caught_up = wait_until(CATCH_UP_MAX, async || {
        let applied = cluster.status(id).await?.applied_index;
        if applied >= committed { Ok(()) } else { Err(format!("{applied} of {committed}")) }
    });
    Ok(caught_up.await?)
}
