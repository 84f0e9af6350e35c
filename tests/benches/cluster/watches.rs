//! Many watches on one key that is written at a steady rate, over the etcd protocol for both stores.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_wire::{
    client::Answers,
    messages::{
        PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse, Watching,
    },
};
use futures::{StreamExt as _, stream};
use lsm_store::bench::Outcome;
use tests::cluster::Cluster;
use tests::programs;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::connection::call;
use crate::etcd::{Etcd, client};
use crate::load::quantile;
use crate::report::{compared, millis};
use crate::usage::{Usage, resident_bytes, settle};
use crate::{NODES, OURS, Options};

const KEY: Bytes = Bytes::from_static(b"watched");
/// The number of connections that share the watches, like one process on each of several machines.
const CLIENTS: usize = 10;
/// The write rates, per second.
const WRITE_RATES: [u32; 3] = [10, 100, 1000];
/// The timeout for the last change to reach every watch.
const LATE_MAX: Duration = Duration::from_secs(60);

/// The measurements at one write rate.
struct Measured {
    /// Events delivered per second.
    rate: f64,
    p50: Duration,
    p99: Duration,
    cpu_each: f64,
    grown_bytes: u64,
}

pub(crate) async fn compare(count: usize, options: &Options) -> Outcome<()> {
    let etcd = format!("etcd {}", Etcd::version()?);
    let mut cluster = Cluster::started(programs!(), NODES).await;
    let leader = cluster.wait_for_agreement().await.node;
    let ours = (cluster.endpoint(leader), cluster.process(leader).id());
    let nodes = Etcd::start(NODES).await?;
    let theirs = nodes.leader().await?;
    println!(
        "\n{OURS} / {etcd}, {count} watches on one key over {CLIENTS} connections to the leader:\n"
    );
    println!(
        "| changes a second | delivered a second | p50, ms | p99, ms | CPU time of the leader for each, µs | its memory grows by, MiB |"
    );
    println!("|---|---|---|---|---|---|");
    for pace in WRITE_RATES {
        let time = Duration::from_secs(options.seconds);
        let ours = measure(&ours, count, pace, time).await?;
        let theirs = measure(&theirs, count, pace, time).await?;
        let pair = |value: fn(&Measured) -> f64| [value(&ours), value(&theirs)];
        let cells = [
            compared(&pair(|it| it.rate), true),
            compared(&pair(|it| millis(it.p50)), false),
            compared(&pair(|it| millis(it.p99)), false),
            compared(&pair(|it| it.cpu_each), false),
            compared(&pair(|it| it.grown_bytes as f64 / f64::from(1 << 20)), false),
        ];
        println!("| {pace} | {} |", cells.join(" | "));
    }
    Ok(())
}

async fn measure(
    (endpoint, process): &(String, u32),
    count: usize,
    pace: u32,
    time: Duration,
) -> Outcome<Measured> {
    settle(&[*process]).await?;
    let (memory, start) = (resident_bytes(*process)?, Instant::now());
    let changes = pace as usize * time.as_secs() as usize;
    let mut watchers = JoinSet::new();
    for number in 0..CLIENTS {
        let own = (count - number).div_ceil(CLIENTS);
        let create = WatchCreateRequest { key: KEY, ..WatchCreateRequest::default() };
        let create = WatchRequest { request: Some(Watching::Create(create)) };
        let wanted = stream::iter(vec![create; own]).chain(stream::pending());
        let etcd = client(endpoint).await?;
        let mut responses = etcd.stream("etcdserverpb.Watch/Watch", wanted).await?;
        for _ in 0..own {
            if !responses.next().await?.is_some_and(|response: WatchResponse| response.created) {
                return Err(format!("{endpoint} refuses a watch").into());
            }
        }
        watchers.spawn(timeout(time + LATE_MAX, listen(responses, (own, changes), start)));
    }
    let before = Usage::of(&[*process])?.cpu;
    write(endpoint, changes, pace, start).await?;
    let mut took = Vec::new();
    while let Some(received) = watchers.join_next().await {
        let received = received?.map_err(|_late| format!("{endpoint}: changes are missing"))?;
        took.extend(received?);
    }
    let elapsed = start.elapsed();
    let cpu = Usage::of(&[*process])?.cpu - before;
    Ok(Measured {
        rate: took.len() as f64 / elapsed.as_secs_f64(),
        p50: quantile(&mut took, 0.5),
        p99: quantile(&mut took, 0.99),
        cpu_each: cpu.as_secs_f64() * 1e6 / took.len() as f64,
        grown_bytes: resident_bytes(*process)?.saturating_sub(memory),
    })
}

/// Writes the key, with the send time as its value. A store that cannot keep up is written as fast as it allows.
async fn write(endpoint: &str, changes: usize, pace: u32, start: Instant) -> Outcome<()> {
    let etcd = client(endpoint).await?;
    let mut ticks = interval(Duration::from_secs(1) / pace);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut puts = JoinSet::new();
    for _ in 0..changes {
        ticks.tick().await;
        while puts.len() >= pace as usize {
            puts.join_next().await.transpose()?.transpose()?;
        }
        let etcd = etcd.clone();
        let sent_at = u32::try_from(start.elapsed().as_micros())?;
        puts.spawn(async move {
            let value = Bytes::copy_from_slice(&sent_at.to_be_bytes());
            let request = PutRequest { key: KEY, value, ..PutRequest::default() };
            call::<PutResponse>(&etcd, "etcdserverpb.KV/Put", &request).await.map(drop)
        });
    }
    while let Some(done) = puts.join_next().await {
        done??;
    }
    Ok(())
}

/// Checks that every watch receives every change once and in order. Returns the latencies in microseconds.
async fn listen(
    mut responses: Answers<WatchResponse>,
    (watches, changes): (usize, usize),
    start: Instant,
) -> Outcome<Vec<u32>> {
    let mut took = Vec::with_capacity(watches * changes);
    let mut received: BTreeMap<i64, i64> = BTreeMap::new();
    while took.len() < watches * changes {
        let response = responses.next().await?.ok_or("a stream of watches has ended")?;
        let last = received.entry(response.watch_id).or_default();
        for event in response.events {
            let change = event.kv.ok_or("a change without its key")?;
            if change.mod_revision <= *last {
                return Err(format!("revision {} after {last}", change.mod_revision).into());
            }
            *last = change.mod_revision;
            let sent_at = u32::from_be_bytes(change.value[..].try_into()?);
            took.push(u32::try_from(start.elapsed().as_micros())?.saturating_sub(sent_at));
        }
    }
    if received.len() != watches {
        return Err(format!("{} of {watches} watches received events", received.len()).into());
    }
    Ok(took)
}
