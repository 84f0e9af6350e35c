//! A program that drops its futures at any point, or leaves them unpolled. The other calls of its client must not notice.

use std::{future::poll_fn, task::Poll, time::Duration};

use futures::{FutureExt as _, StreamExt as _, future::LocalBoxFuture};
use kv_client::{Client, ErrorKind, Result, WatchEvent, only};
use tokio::time::timeout;

use super::{
    plan::Disturbance,
    world::{World, random},
};
use crate::cluster::TIMEOUT;

const PAUSE: Duration = Duration::from_millis(400);
const SHARED: &str = "careless/shared";
const HEARTBEAT: &str = "careless/heartbeat";
const BRIEF_TTL: Duration = Duration::from_secs(4);
/// It outlasts the final check for leases that remain.
const LONG_TTL: Duration = Duration::from_secs(3_600);

pub(super) async fn run(world: &World<'_>) {
    let (mut kv, mut parked) = (world.client(), Vec::new());
    while world.is_busy_after(PAUSE).await {
        // The first call of a client also connects, logs in and opens the session.
        if random().chance(200) {
            kv = world.client();
        }
        if let Some(call) = interrupt(any_call(kv.clone()).boxed_local()).await {
            let is_parked = random().chance(500);
            world.count(if is_parked { "parked calls" } else { "dropped calls" });
            parked.extend(is_parked.then_some(call));
        }
        beat(world, &kv).await.unwrap_or_else(|error| world.failed("a heartbeat", error));
    }
    for call in parked.into_iter().filter(|_| random().chance(500)) {
        drop(interrupt(call).await);
    }
    drop(kv.delete(HEARTBEAT).await.inspect_err(|error| world.failed("the last delete", error)));
}

/// Polls a call until it has been woken a few times, and returns it if it has not finished.
pub(super) async fn interrupt(
    mut call: LocalBoxFuture<'_, Result<()>>,
) -> Option<LocalBoxFuture<'_, Result<()>>> {
    let mut polls_left = random().between(1, 6);
    let poll = poll_fn(|cx| {
        polls_left -= 1;
        match call.poll_unpin(cx) {
            Poll::Pending if polls_left > 0 => Poll::Pending,
            poll => Poll::Ready(poll.is_ready()),
        }
    });
    let has_finished = timeout(PAUSE, poll).await.unwrap_or(false);
    (!has_finished).then_some(call)
}

async fn any_call(kv: Client) -> Result<()> {
    match random().below(7) {
        0 => kv.put(SHARED, "0").await.map(drop),
        1 => kv.put(SHARED, "0").ttl(BRIEF_TTL).await.map(drop),
        2 => kv.get(SHARED).await.map(drop),
        3 => kv.increment(SHARED, 1).await.map(drop),
        4 => kv.lease(BRIEF_TTL).keep_alive().await?.revoke().await.map(drop),
        5 => kv.lock("careless").ttl(BRIEF_TTL).acquire().await?.release().await,
        // Its polls are the same as those of the heartbeat's watch, which shares them.
        _ => kv.watch(only(HEARTBEAT)).await?.skip(1).next().await.transpose().map(drop),
    }
}

/// Refreshes a key with a TTL, which a watch that was awaited before must report.
async fn beat(world: &World<'_>, kv: &Client) -> Result<()> {
    // After a fault, a put may take effect later than the last delete.
    let ttl = if world.plan.disturbance == Disturbance::Faults { BRIEF_TTL } else { LONG_TTL };
    let mut events = kv.watch(only(HEARTBEAT)).await?;
    let written = kv.put(HEARTBEAT, "").ttl(ttl).await?.revision;
    loop {
        let event = timeout(2 * TIMEOUT, events.next()).await.expect("the watch continues");
        match event.expect("a watch ends only after an error") {
            Ok(WatchEvent::Changes { revision, .. }) if revision == written => {
                world.count("heartbeats");
                return Ok(());
            }
            Ok(event) => assert!(event.revision() < written, "{event:?} skips revision {written}"),
            // Nothing holds the history before the first poll.
            Err(error) if error.kind() == ErrorKind::Compacted => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}
