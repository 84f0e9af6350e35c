//! A paginated listing of all keys, with a key count in every page, over the etcd protocol for both stores.

use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_wire::messages::{RangeRequest, RangeResponse};
use lsm_store::bench::Outcome;

use crate::connection::call;
use crate::etcd::{Etcd, client};
use crate::report::{compared, millis};
use crate::{NODES, OURS, Options, alone};

/// The page size that Kubernetes uses.
const PAGE: i64 = 500;

pub(crate) async fn compare(options: &Options) -> Outcome<()> {
    let etcd = format!("etcd {}", Etcd::version()?);
    let (mut cluster, _ours) = alone::start(NODES, options).await?;
    let leader = cluster.wait_for_agreement().await.node;
    let ours = list(&cluster.endpoint(leader), options.rows).await?;
    drop(cluster);
    let nodes = Etcd::start(NODES).await?;
    let connections = nodes.connect(options.connections).await?;
    crate::target::Target::fill(&etcd, nodes.processes(), connections, options).await?;
    let theirs = list(&nodes.leader().await?.0, options.rows).await?;
    println!("\n{OURS} / {etcd}, {} keys in pages of {PAGE}:\n", options.rows);
    println!(
        "| | first page, ms | median of the first tenth, ms | of the last tenth, ms | all, s |"
    );
    println!("|---|---|---|---|---|");
    let tenth = ours.len().min(theirs.len()) / 10;
    let cells = [
        compared(&[millis(ours[0]), millis(theirs[0])], false),
        compared(&[median(&ours[..tenth]), median(&theirs[..tenth])], false),
        compared(
            &[median(&ours[ours.len() - tenth..]), median(&theirs[theirs.len() - tenth..])],
            false,
        ),
        compared(
            &[
                ours.iter().sum::<Duration>().as_secs_f64(),
                theirs.iter().sum::<Duration>().as_secs_f64(),
            ],
            false,
        ),
    ];
    println!("| listing | {} |", cells.join(" | "));
    Ok(())
}

fn median(times: &[Duration]) -> f64 {
    let mut times = times.to_vec();
    times.sort_unstable();
    times.get(times.len() / 2).copied().map_or(0.0, millis)
}

/// Returns the latency of each page. All pages are read at the revision of the first.
async fn list(endpoint: &str, keys: usize) -> Outcome<Vec<Duration>> {
    let etcd = client(endpoint).await?;
    let mut request = RangeRequest {
        key: Bytes::from_static(b"small"),
        range_end: Bytes::from_static(b"smalm"),
        limit: PAGE,
        ..RangeRequest::default()
    };
    let (mut listed, mut times) = (0, Vec::new());
    loop {
        let sent_at = Instant::now();
        let page: RangeResponse = call(&etcd, "etcdserverpb.KV/Range", &request).await?;
        times.push(sent_at.elapsed());
        if listed + page.count as usize != keys {
            return Err(format!("{} keys after the first {listed}", page.count).into());
        }
        listed += page.kvs.len();
        request.revision = page.header.map_or(Revision::ZERO, |header| header.revision);
        let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
        request.key = [&last.key, &b"\0"[..]].concat().into();
    }
    if listed == keys { Ok(times) } else { Err(format!("{listed} of {keys} keys").into()) }
}
