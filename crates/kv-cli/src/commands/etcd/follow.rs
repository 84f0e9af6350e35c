//! Copies changes from etcd as they happen, until it is idle.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_wire::messages::Event;
use kv_client_core::internals::Copy;
use kv_types::Change;
use tokio::time::timeout;

use super::source::Source;
use crate::failure::Failure;
use crate::output::narrate;

/// How often to poll etcd's revision.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often to report progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn follow(
    source: &mut Source,
    copy: &mut Copy,
    idle: Duration,
) -> Result<(), Failure> {
    let mut reported_at = Instant::now();
    // etcd's latest revision, and when it was first seen.
    let (mut newest, mut since) = (copy.revision(), Instant::now());
    loop {
        let mut watch = source.watch(copy.revision() + 1).await?;
        let (mut events, mut polled_at) = (Vec::new(), Instant::now());
        loop {
            match timeout(POLL_INTERVAL, watch.next()).await {
                Err(_elapsed) => {}
                Ok(Ok(Some(response))) if response.canceled => {
                    return Err(Failure::refused(
                        format!("the etcd has compacted revision {}", copy.revision() + 1),
                        "import into a new cluster again",
                    ));
                }
                Ok(Ok(Some(response))) => {
                    events.extend(response.events);
                    // A fragment is followed by the rest of its revision.
                    if !response.fragment {
                        take(source, copy, std::mem::take(&mut events)).await?;
                    }
                }
                // Resume the watch on a new stream.
                Ok(Ok(None) | Err(_)) => break,
            }
            if polled_at.elapsed() < POLL_INTERVAL {
                continue;
            }
            polled_at = Instant::now();
            let theirs = source.revision().await?;
            if reported_at.elapsed() >= REPORT_INTERVAL {
                reported_at = Instant::now();
                let behind = theirs.saturating_sub(copy.revision());
                narrate(&format!("at revision {}, {behind} behind", copy.revision()));
            }
            if theirs > newest {
                (newest, since) = (theirs, Instant::now());
            } else if copy.revision() >= theirs && since.elapsed() >= idle {
                return Ok(());
            }
        }
    }
}

/// Stores events, which must form complete revisions.
async fn take(source: &mut Source, copy: &mut Copy, events: Vec<Event>) -> Result<(), Failure> {
    const DELETE: i32 = 1;
    let mut revisions = BTreeMap::<u64, BTreeMap<Bytes, Change>>::new();
    for Event { kind, kv, .. } in events {
        let Some(item) = kv.map(kv_types::KeyValue::from) else { continue };
        let (revision, key) = (item.mod_revision, item.key.clone());
        if item.lease > 0 {
            take_lease(source, copy, item.lease).await?;
        }
        let now = (kind != DELETE).then_some(item);
        let change = Change { revision, key: key.clone(), now, previous: None };
        revisions.entry(revision).or_default().insert(key, change);
    }
    for changes in revisions.into_values() {
        copy.add(changes.into_values().collect()).await?;
    }
    Ok(copy.store(0).await?)
}

/// Synchronizes the leases with etcd. Leases without keys do not appear in any event.
pub(super) async fn match_leases(source: &mut Source, copy: &Copy) -> Result<(), Failure> {
    let theirs = source.leases().await?;
    for id in &theirs {
        take_lease(source, copy, *id).await?;
    }
    Ok(copy.drop_leases(&theirs).await?)
}

async fn take_lease(source: &mut Source, copy: &Copy, id: u64) -> Result<(), Failure> {
    if !copy.has_lease(id)
        && let Some(ttl) = source.lease_ttl(id).await?
    {
        copy.add_lease(id, ttl).await?;
    }
    Ok(())
}
