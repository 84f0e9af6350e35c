//! `kv-server dev --failover N`: measures how long writes are unavailable after a leader failure, N times.
//!
//! A client that has just written through the leader writes again as soon as the leader is killed or frozen. The time
//! from the signal to the response covers failure detection, the election and the write itself. Before each round,
//! all nodes are running and agree on a leader.

use std::{sync::Arc, time::Duration};

use kv_client::{Client, admin::ClusterStatus};
use raft_core::NodeId;
use tokio::time::Instant;

use super::{children::Children, demo::DemoNodes, layout::Layout};
use crate::cli::{exit, output, probe::wait_until, scenario::Nodes as _, signals::StopSignals};

/// The timeout for agreeing on a leader, and for a write.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The fault injected into the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// SIGKILL, which closes its connections.
    Kill,
    /// SIGSTOP, which leaves its connections open but silent.
    Freeze,
}

impl Fault {
    const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Freeze => "freeze",
        }
    }
}

/// Runs the measurement, then stops all nodes.
pub(super) async fn run(
    layout: Arc<Layout>,
    verbose: bool,
    fault: Fault,
    times: u32,
    mut signals: StopSignals,
) -> exit::Code {
    let (children, mut exits) = Children::new(Arc::clone(&layout), verbose);
    let mut nodes = DemoNodes { layout, children };
    let ended = tokio::select! {
        ended = measure(&mut nodes, fault, times) => ended,
        name = signals.next() => Err(format!("interrupted by {name}")),
        // Exits are expected.
        () = async { while exits.recv().await.is_some() {} } => Err("all nodes have exited".to_owned()),
    };
    nodes.children.stop_all().await;
    match ended {
        Ok(()) => exit::DONE,
        Err(reason) => {
            output::narrate(&format!("error: {reason}"));
            exit::REFUSED
        }
    }
}

async fn measure(nodes: &mut DemoNodes, fault: Fault, times: u32) -> Result<(), String> {
    let endpoints = nodes.endpoints();
    for node in endpoints.keys() {
        nodes.start(*node)?;
    }
    let client = Client::builder().endpoints(endpoints.values().cloned()).timeout(TIMEOUT);
    let client = client.connect().await.map_err(|error| error.to_string())?;
    let mut latencies = Vec::new();
    for time in 1..=times {
        let leader = settled(&client).await?;
        let key = format!("failover-{time}");
        client.put(key.clone(), "before").await.map_err(|error| error.to_string())?;
        let at = Instant::now();
        match fault {
            Fault::Kill => nodes.kill(leader).await?,
            Fault::Freeze => nodes.freeze(leader).await?,
        }
        client.put(key, "after").await.map_err(|error| error.to_string())?;
        let took = at.elapsed();
        output::out(&format!(
            "{}: node={leader} first-write={} ms",
            fault.name(),
            took.as_millis()
        ));
        latencies.push(took);
        match fault {
            Fault::Kill => nodes.start(leader)?,
            Fault::Freeze => nodes.thaw(leader).await?,
        }
    }
    output::out(&summary(fault, &mut latencies));
    Ok(())
}

/// Waits until all nodes are connected and agree on a leader, and returns the leader.
async fn settled(client: &Client) -> Result<NodeId, String> {
    wait_until(TIMEOUT, async || {
        let status = client.cluster().report().await;
        agreed(&status).ok_or_else(|| "the nodes did not agree on a leader".to_owned())
    })
    .await
}

fn agreed(status: &ClusterStatus) -> Option<NodeId> {
    let settled = status.nodes.iter().all(|node| {
        node.status.as_ref().is_ok_and(|node| {
            node.leader == status.leader
                && node.term == status.term
                && node.peers.len() + 1 == status.nodes.len()
                && node.peers.iter().all(|peer| peer.connected)
        })
    });
    status.leader.filter(|_leader| settled).and_then(NodeId::new)
}

/// Formats a line such as `failover: fault=kill times=20 min=38 median=71 p90=140 max=212 ms`.
fn summary(fault: Fault, latencies: &mut [Duration]) -> String {
    latencies.sort_unstable();
    // Nearest-rank percentile.
    let at = |percent: usize| {
        let rank = (latencies.len() * percent).div_ceil(100).max(1) - 1;
        latencies.get(rank).map_or(0, Duration::as_millis)
    };
    format!(
        "failover: fault={} times={} min={} median={} p90={} max={} ms",
        fault.name(),
        latencies.len(),
        at(0),
        at(50),
        at(90),
        at(100)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_reports_percentiles() {
        let mut latencies: Vec<Duration> = (1..=20).rev().map(Duration::from_millis).collect();
        assert_eq!(
            summary(Fault::Kill, &mut latencies),
            "failover: fault=kill times=20 min=1 median=10 p90=18 max=20 ms"
        );
        assert!(summary(Fault::Freeze, &mut [Duration::from_millis(7)]).contains("median=7 p90=7"));
    }
}
