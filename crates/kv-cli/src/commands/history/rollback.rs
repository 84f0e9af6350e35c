//! `put --from-revision`: finds the old value of one key, under the rules of a revert.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_backup::lease_ttls;
use kv_client::{Client, only};
use kv_types::revert::{self, Verdict};
use kv_types::{Change, LeaseId, Revision};

use super::source::{History, Stamps};
use super::splits::{Fate, refuse_splits};
use crate::args::Put;
use crate::commands::revision_of;
use crate::failure::Failure;
use crate::output::narrate;
use crate::progress::Progress;
use crate::time::When;

/// The number of unrelated revisions that are cheaper to read than to skip with another request.
const GAP_MAX: u64 = 16;

/// Returns the value that `key` had at `point`, and sets the lease in `put` unless the user has chosen one.
pub(crate) async fn old_value(
    kv: &Client,
    key: &Bytes,
    point: When,
    put: &mut Put,
) -> Result<Bytes, Failure> {
    let revision = revision_of(kv, point).await.map_err(Failure::Read)?;
    let Some(old) = kv.get(key).at(revision).await.map_err(Failure::Read)? else {
        narrate(&format!("the key did not exist at revision {revision}; nothing was changed"));
        return Err(Failure::No);
    };
    let current = kv.get(key).await.map_err(Failure::Read)?;
    if put.ttl.is_none() && put.lease.is_none() {
        let leases = BTreeSet::from_iter((old.lease != LeaseId::NONE).then_some(old.lease));
        let has_ended =
            !lease_ttls(kv, leases).await.map_err(Failure::Read)?.contains_key(&old.lease);
        put.keep_lease = current.as_ref().is_some_and(|it| it.lease != LeaseId::NONE);
        match revert::plan(key, current.as_ref(), Some(&old), has_ended) {
            _ if put.keep_lease => {}
            Verdict::Write { lease, .. } => put.lease = (lease != LeaseId::NONE).then_some(lease),
            Verdict::Expired | Verdict::Lock if !put.liberties.permanent => {
                return Err(Failure::usage(
                    "the value had a lease, which has ended or is not yours; nothing was changed",
                    "pass --ttl or --lease, or --permanent for a value that never expires",
                ));
            }
            Verdict::Expired | Verdict::Lock | Verdict::Owned | Verdict::Unchanged => {}
        }
    }
    if !put.liberties.partial && current.is_none_or(|it| it.value != old.value) {
        check_splits(&History::Cluster(kv.clone()), key, revision).await?;
    }
    Ok(old.value)
}

/// Fails if a transaction after `revision` has changed `key` together with another one.
async fn check_splits(history: &History, key: &Bytes, revision: Revision) -> Result<(), Failure> {
    let (range, newest, mut periods) = (only(key.clone()), history.newest().await?, Vec::new());
    let extend = |Change { revision, .. }, _stamp| {
        add_revision(&mut periods, revision);
        Ok(())
    };
    history
        .replay(&range, (revision, newest), Stamps::Unneeded, Progress::new(None), extend)
        .await?;
    let fate_of = |other: &[u8], _revision| {
        if other == key { Fate::Written { lease: LeaseId::NONE } } else { Fate::Kept }
    };
    refuse_splits(history, &range, &periods, fate_of).await
}

fn add_revision(periods: &mut Vec<(Revision, Revision)>, revision: Revision) {
    match periods.last_mut() {
        Some((_, last)) if revision.since(*last) <= GAP_MAX => *last = revision,
        Some(_) | None => periods.push((revision, revision)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_between_distant_changes_is_not_read() {
        let mut periods = Vec::new();
        for revision in [5, 7, 1_000_000].map(Revision) {
            add_revision(&mut periods, revision);
        }
        assert_eq!(
            periods,
            [(Revision(5), Revision(7)), (Revision(1_000_000), Revision(1_000_000))]
        );
    }
}
