//! Compares the machine of a slow leader with those of the other voters.
//!
//! A leader has more work than its followers, so under load its delays are longer on any hardware. The nodes therefore compare
//! their capacity, which load does not change: the processor time that they get when they ask for more, and the bandwidth of their
//! links when they fill them. Errors favour the leader. It counts all its traffic, and a follower only the padding that has returned.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use kv_replica::ReplicaInput;
use kv_runtime::spawn_blocking;
use raft_core::NodeId;
use raft_rpc::{ConnectOptions, LeaderClient, Purpose, Speed, call_within, connect_leader};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::{monitor::Monitor, platform::cpu_time};

const LOG_TARGET: &str = "kv_server::server::speed";

/// A successor must be this many times as fast. Measurements of equal machines differ by a factor of two.
const ADVANTAGE_MIN: u32 = 4;
/// The length of each sample of the processor: three periods of a cgroup's quota.
const CPU_TIME: Duration = Duration::from_millis(300);
/// A node is busy from this percentage of the processor time that it can get, unless as much of a core is still free. It is also
/// busy from this percentage of the time of a network thread.
const BUSY_PERCENT: u32 = 60;
const CORE: u32 = 1_000;
const LINK_TIME: Duration = Duration::from_millis(600);
/// Each link carries this many echoes at once. They start small, so that a slow link is not occupied for long.
const ECHOES: usize = 4;
const ECHO_BYTES_MIN: usize = 8 << 10;
const ECHO_BYTES_MAX: usize = 256 << 10;
/// The time for a connection, and for a response. Both may wait in the queue of a slow link.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Runs until the node shuts down.
pub(crate) async fn compare_on_request(monitor: Arc<Monitor>) {
    let serve = async {
        loop {
            monitor.consensus.comparison_requested.notified().await;
            compare(&monitor).await;
        }
    };
    kv_runtime::select! {
        biased;
        () = monitor.local.lifecycle.winding_down() => {}
        () = serve => {}
    }
}

async fn compare(monitor: &Monitor) {
    let peers = connect_to_voters(monitor, monitor.local.id).await;
    let theirs = peers.clone().into_iter().map(|(id, peer)| async move {
        Some((id, call_within(TIMEOUT, |context| peer.measure(context)).await.ok()??))
    });
    let (ours, theirs) = tokio::join!(measure_leader(monitor, &peers), join_all(theirs));
    let theirs = Vec::from_iter(theirs.into_iter().flatten());
    let faster = Vec::from_iter(theirs.iter().filter(|it| outpaces(it.1, ours)).map(|it| it.0));
    tracing::info!(target: LOG_TARGET, ?ours, ?theirs, ?faster, "this leader is slow, and has compared itself with the other voters");
    monitor.consensus.queue.push(ReplicaInput::Compared { faster, is_busy: ours.is_busy }.into());
}

/// Returns whether `follower` would clearly lead better than `leader`.
fn outpaces(follower: Speed, leader: Speed) -> bool {
    let has_more_cpu = |a: Speed, b: Speed| a.millicores / ADVANTAGE_MIN > b.millicores;
    let has_faster_links = !leader.is_busy
        && !follower.is_busy
        && follower.bandwidth / u64::from(ADVANTAGE_MIN) > leader.bandwidth;
    has_more_cpu(follower, leader) || has_faster_links && !has_more_cpu(leader, follower)
}

async fn measure_leader(monitor: &Monitor, peers: &[(NodeId, LeaderClient)]) -> Speed {
    let mut speed = measure_processor().await;
    if !speed.is_busy {
        let connections = &monitor.telemetry.metrics.connections;
        let (clients, nodes) = (&connections.client_traffic, &connections.peer_traffic);
        let traffic = || {
            (clients.sent.get() + nodes.sent.get(), clients.received.get() + nodes.received.get())
        };
        let before = traffic();
        fill_links(peers).await;
        let after = traffic();
        speed.bandwidth = per_second((after.0 - before.0).max(after.1 - before.1));
    }
    speed
}

/// Measures how this node would do without `leader`. Returns `None` if it is not ready to lead.
pub(crate) async fn measure_successor(monitor: &Monitor, leader: NodeId) -> Option<Speed> {
    let committed = monitor.consensus.durable_commit();
    let (mut speed, peers) = tokio::join!(measure_processor(), connect_to_voters(monitor, leader));
    if !speed.is_busy {
        let mut echoed = fill_links(&peers).await;
        echoed.sort_unstable();
        // A quorum is as fast as its slowest link.
        let needed = voters(monitor).len() / 2;
        let slowest = echoed.len().checked_sub(needed).and_then(|at| echoed.get(at));
        speed.bandwidth = slowest.map_or(0, |bytes| per_second(bytes * needed as u64));
    }
    let status = monitor.replica_status().await.status;
    let is_ready = status.applied.index >= committed
        && status.is_whole
        && status.quarantine.is_none()
        && !status.is_stalled
        && !monitor.consensus.data_age.is_behind()
        && !monitor.local.lifecycle.is_stopping();
    is_ready.then_some(speed)
}

/// Samples the use of the processor, first as it is, and then with a thread that takes all it can get.
async fn measure_processor() -> Speed {
    if kv_runtime::is_simulated() {
        sleep(2 * CPU_TIME).await;
        return Speed { millicores: CORE, is_busy: false, bandwidth: 0 };
    }
    let runtime = Handle::current().metrics();
    let workers = || (0..runtime.num_workers()).map(|it| runtime.worker_total_busy_duration(it));
    let (sample, before) = (CpuSample::begin(), Vec::from_iter(workers()));
    sleep(CPU_TIME).await;
    let used = sample.millicores();
    // On a shared machine, a further thread gets a share of its own, although the network threads have used up theirs.
    let is_saturated =
        workers().zip(before).any(|(now, before)| (now - before) * 100 >= CPU_TIME * BUSY_PERCENT);
    let spin = || {
        let sample = CpuSample::begin();
        while sample.began.elapsed() < CPU_TIME {}
        sample.millicores()
    };
    let available = spawn_blocking(spin).await.unwrap_or(0).max(used);
    let is_exhausted =
        used * 100 >= available * BUSY_PERCENT && available - used < CORE * BUSY_PERCENT / 100;
    Speed { millicores: available.min(CORE), is_busy: is_saturated || is_exhausted, bandwidth: 0 }
}

struct CpuSample {
    began: Instant,
    cpu_time: Duration,
}

impl CpuSample {
    fn begin() -> Self {
        Self { began: Instant::now(), cpu_time: cpu_time() }
    }

    fn millicores(&self) -> u32 {
        let share =
            (cpu_time() - self.cpu_time).as_micros() / self.began.elapsed().as_millis().max(1);
        u32::try_from(share).unwrap_or(u32::MAX)
    }
}

/// Exchanges padding with all `peers` for [`LINK_TIME`], and returns the bytes that each has sent back.
async fn fill_links(peers: &[(NodeId, LeaderClient)]) -> Vec<u64> {
    let (until, padding) = (Instant::now() + LINK_TIME, &Bytes::from(vec![0; ECHO_BYTES_MAX]));
    let calls =
        (0..peers.len() * ECHOES).map(|at| echo_until(&peers[at / ECHOES].1, padding, until));
    join_all(calls).await.chunks(ECHOES).map(|link| link.iter().sum()).collect()
}

async fn echo_until(peer: &LeaderClient, padding: &Bytes, until: Instant) -> u64 {
    let mut total = 0;
    loop {
        let echo = call_within(TIMEOUT, |context| {
            peer.echo(context, padding.slice(..(ECHO_BYTES_MIN + total).min(padding.len())))
        });
        match timeout_at(until, echo).await {
            Ok(Ok(echoed)) => total += echoed.len(),
            Ok(Err(_)) | Err(_) => return total as u64,
        }
    }
}

fn per_second(bytes: u64) -> u64 {
    u64::try_from(u128::from(bytes) * 1_000 / LINK_TIME.as_millis()).unwrap_or(u64::MAX)
}

fn voters(monitor: &Monitor) -> Vec<NodeId> {
    let cluster = monitor.cluster.current();
    let members = cluster.membership();
    members.nodes().keys().copied().filter(|id| members.is_voter(*id)).collect()
}

/// Connects to the other voters that are reachable, except `leader`.
async fn connect_to_voters(monitor: &Monitor, leader: NodeId) -> Vec<(NodeId, LeaderClient)> {
    let (hello, options) = (&monitor.cluster.hello(Purpose::Forward), &ConnectOptions::default());
    let connect = |id: NodeId| async move {
        let peer = monitor.cluster.current().peer(id).filter(|_| id != leader).cloned()?;
        let link = Some(peer.link.status()).filter(|link| link.connected)?;
        let dial = connect_leader(&*peer.dialer.connector, &link.address, hello, id, options);
        let (connection, _backlog) = timeout(TIMEOUT, dial).await.ok()?.ok()?;
        drop(kv_runtime::spawn(connection.dispatch));
        Some((id, connection.client))
    };
    join_all(voters(monitor).into_iter().map(connect)).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clearly_better_machine_outpaces_the_leader() {
        let idle = |millicores, bandwidth| Speed { millicores, is_busy: false, bandwidth };
        let busy = |millicores| Speed { millicores, is_busy: true, bandwidth: 0 };
        for (case, leader, follower, expected) in [
            ("equal links", idle(1_000, 600), idle(1_000, 1_800), false),
            ("a slow link", idle(1_000, 600), idle(500, 3_000), true),
            ("equal processors", busy(100), idle(300, 9_000), false),
            ("a starved leader", busy(100), busy(500), true),
            ("a leader that is often paused", idle(100, 600), idle(1_000, 600), true),
            ("busy followers", idle(1_000, 600), busy(1_000), false),
            ("starved followers", idle(1_000, 600), idle(100, 9_000), false),
        ] {
            assert_eq!(outpaces(follower, leader), expected, "{case}");
        }
    }
}
