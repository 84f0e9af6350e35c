//! Many leases, each renewed once per second, over the etcd protocol for both stores.

use std::time::Duration;

use etcd_wire::messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseRequest,
};
use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use lsm_store::bench::Outcome;
use tests::cluster::Cluster;
use tests::programs;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at};

use crate::connection::call;
use crate::etcd::{Etcd, client};
use crate::report::{compared, millis};
use crate::usage::{Usage, settle};
use crate::{NODES, OURS, Options, load};

/// The number of connections. Each lease has its own stream on one of them.
const CLIENTS: usize = 10;
/// The number of concurrent grants.
const GRANTS: usize = 256;
const INTERVAL: Duration = Duration::from_secs(1);
/// Long enough that no lease expires during the run.
const TTL: i64 = 3600;

pub(crate) async fn compare(count: usize, options: &Options) -> Outcome<()> {
    let etcd = format!("etcd {}", Etcd::version()?);
    let mut cluster = Cluster::started(programs!(), NODES).await;
    let leader = cluster.wait_for_agreement().await.node;
    let processes = cluster.ids().into_iter().map(|id| cluster.process(id).id()).collect();
    let ours = measure(&cluster.endpoint(leader), processes, count, options.seconds).await?;
    drop(cluster);
    let nodes = Etcd::start(NODES).await?;
    let endpoint = nodes.leader().await?.0;
    let theirs = measure(&endpoint, nodes.processes(), count, options.seconds).await?;
    println!("\n{OURS} / {etcd}, {count} leases, each kept alive once a second:\n");
    println!("| p50, ms | p99, ms | CPU time of all nodes for each time, µs |");
    println!("|---|---|---|");
    let cells = [0, 1, 2].map(|column| compared(&[ours[column], theirs[column]], false));
    println!("| {} |", cells.join(" | "));
    Ok(())
}

/// Returns the median and 99th percentile latency in milliseconds, and the CPU time per renewal in microseconds.
async fn measure(
    endpoint: &str,
    processes: Vec<u32>,
    count: usize,
    seconds: u64,
) -> Outcome<[f64; 3]> {
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(client(endpoint).await?);
    }
    let granted = stream::iter(clients.iter().cycle().take(count)).map(async |etcd| {
        let request = LeaseGrantRequest { ttl: TTL, id: 0 };
        let lease: LeaseGrantResponse =
            call(etcd, "etcdserverpb.Lease/LeaseGrant", &request).await?;
        let (keeper, kept) = mpsc::channel(1);
        let responses = etcd.stream("etcdserverpb.Lease/LeaseKeepAlive", kept).await?;
        Outcome::Ok((LeaseRequest { id: lease.id }, keeper, responses))
    });
    let streams: Vec<_> = granted.buffer_unordered(GRANTS).try_collect().await?;
    settle(&processes).await?;
    let before = Usage::of(&processes)?.cpu;
    let mut keepers = JoinSet::new();
    for (number, (lease, mut keeper, mut responses)) in streams.into_iter().enumerate() {
        // Spread the renewals over the interval.
        let first = Instant::now() + INTERVAL.mul_f64(number as f64 / count as f64);
        keepers.spawn(async move {
            let (mut ticks, mut took) = (interval_at(first, INTERVAL), Vec::new());
            for _ in 0..seconds {
                let sent_at = ticks.tick().await;
                keeper.send(lease.clone()).await?;
                let response: Option<LeaseKeepAliveResponse> = responses.next().await?;
                let left = response.ok_or("a stream has ended")?.ttl;
                if left < TTL - 1 {
                    return Err(format!("a lease has {left} s left").into());
                }
                took.push(u32::try_from(sent_at.elapsed().as_micros())?);
            }
            Outcome::Ok(took)
        });
    }
    let mut took = Vec::new();
    while let Some(kept) = keepers.join_next().await {
        took.extend(kept??);
    }
    let cpu = Usage::of(&processes)?.cpu - before;
    let each = cpu.as_secs_f64() * 1e6 / took.len() as f64;
    Ok([millis(load::quantile(&mut took, 0.5)), millis(load::quantile(&mut took, 0.99)), each])
}
