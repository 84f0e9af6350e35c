//! Restores the limits on prefixes and users. They follow the keys, because a prefix may have held more than its limit permits.

use kv_client::{Client, Error, ErrorKind};
use kv_types::{
    Limit, LimitChange,
    units::{Warning, counted},
};

use crate::output::{Print as _, narrate};

/// The limits in one request. With the longest prefixes, it stays below 1 MiB.
const BATCH_LIMITS: usize = 200;

/// Adds the saved limits, except where the cluster has its own. If it cannot take them, the keys still matter more.
pub(super) async fn apply(kv: &Client, saved: &[Limit]) -> Result<(), Error> {
    match send(kv, saved, LimitChange::AddMissing).await {
        Ok(()) => narrate(&format!("restored {}", counted(saved.len() as u64, "limit"))),
        Err(error) if error.kind() == ErrorKind::Denied => {
            Warning::AccessNotRestored.print(format!("the limits are not restored: {error}"))
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Removes the limits that an interrupted restore may have added.
pub(super) async fn undo(kv: &Client, saved: &[Limit]) -> Result<(), Error> {
    if saved.is_empty() {
        return Ok(());
    }
    let removed = async {
        let mut added = kv.limits().await?;
        added.retain(|limit| saved.binary_search(limit).is_ok());
        send(kv, &added, LimitChange::Remove).await
    };
    removed
        .await
        .or_else(|error| if error.kind() == ErrorKind::Denied { Ok(()) } else { Err(error) })
}

async fn send(
    kv: &Client,
    limits: &[Limit],
    change: fn(Vec<Limit>) -> LimitChange,
) -> Result<(), Error> {
    for batch in limits.chunks(BATCH_LIMITS) {
        kv.change_limits(change(batch.to_vec())).await?;
    }
    Ok(())
}
