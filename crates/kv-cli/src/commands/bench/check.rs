//! Verifies after a benchmark that the store holds what it acknowledged.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use kv_client::{Client, Error, LeaseId};

use super::watchers::Seen;
use super::{
    values::write_of,
    worker::{Keys, Tally},
};

/// The maximum number of keys to read back.
const SAMPLE: usize = 1000;
/// The maximum number of reads in flight.
const CONCURRENCY: usize = 64;

/// The reason why verification failed.
pub(super) enum Unverified {
    /// The store contradicts an acknowledged request.
    Mismatch(String),
    /// The keys could not be read.
    Failed(Error),
}

/// Reads back a sample of the acknowledged writes, and returns its size. With `preloaded`, every key was written once,
/// as write 0, before the measurement.
///
/// # Errors
/// A key does not hold its last acknowledged write, or cannot be read.
pub(super) async fn read_back(
    kv: &Client,
    keys: &Keys,
    tally: &Tally,
    preloaded: bool,
) -> Result<u64, Unverified> {
    let certain: Vec<(u64, u64, u64)> = tally
        .written
        .iter()
        .flat_map(|(caller, written)| {
            (0_u64..).zip(written).map(move |(number, last)| (*caller, number, last))
        })
        .filter(|(_, _, last)| (preloaded || last.acknowledged > 0) && !last.uncertain)
        .map(|(caller, number, last)| (caller, number, last.acknowledged))
        .collect();
    let step = certain.len().div_ceil(SAMPLE).max(1);
    let mut reads = futures::stream::iter(certain.into_iter().step_by(step))
        .map(|(caller, number, write)| async move {
            let key = keys.key(caller, number);
            let found = kv.get(&key).await.map_err(Unverified::Failed)?;
            let holds = found.as_ref().and_then(|found| write_of(&found.value));
            if holds == Some((caller, write)) {
                return Ok(());
            }
            let holds = match holds {
                Some((caller, write)) => format!("write {write} of client {caller}"),
                None => "nothing of this run".to_owned(),
            };
            Err(Unverified::Mismatch(format!(
                "key {} holds {holds}, but write {write} of client {caller} was acknowledged last",
                String::from_utf8_lossy(&key)
            )))
        })
        .buffer_unordered(CONCURRENCY);
    let mut verified = 0;
    while let Some(read) = reads.next().await {
        read?;
        verified += 1;
    }
    Ok(verified)
}

/// Checks that all revoked leases are gone, and returns their number.
pub(super) async fn revoked(kv: &Client, tally: &Tally) -> Result<u64, Unverified> {
    let left: BTreeSet<LeaseId> =
        kv.leases().await.map_err(Unverified::Failed)?.into_iter().map(|it| it.lease).collect();
    match tally.revoked.iter().find(|lease| left.contains(lease)) {
        Some(lease) => Err(Unverified::Mismatch(format!(
            "lease {lease} still exists, although it was revoked"
        ))),
        None => Ok(tally.revoked.len() as u64),
    }
}

/// Checks that all watchers saw the same writes, including every acknowledged one. Returns the number of watchers.
pub(super) fn watched(tally: &Tally, watchers: &[Seen]) -> Result<u64, Unverified> {
    let Some(first) = watchers.first() else { return Ok(0) };
    // A write whose response was lost may or may not have taken effect.
    let is_complete = if tally.errors == 0 {
        *first == tally.acknowledged
    } else {
        first.count >= tally.acknowledged.count
    };
    match watchers.iter().find(|seen| !is_complete || *seen != first) {
        Some(seen) => Err(Unverified::Mismatch(format!(
            "a watcher saw {} writes, which are not the {} that were acknowledged",
            seen.count, tally.acknowledged.count
        ))),
        None => Ok(watchers.len() as u64),
    }
}
