//! Copies a [`ChangeLog`], after checking that the cluster can take it.

use std::io;
use std::num::Wrapping;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::try_join_all;
use kv_runtime::spawn_blocking;
use kv_types::{Change, ChangeLog, Revision};
use tokio::sync::mpsc;

use super::ImportError;
use super::copy::{BATCH_BYTES, Copy, IN_FLIGHT, batched_bytes, size};
use super::pruned::Pruned;
use super::state_hash::{StateHash, item_hash};
use crate::{KEY_BYTES_MAX, all};

/// The number of batches to read ahead.
const READ_AHEAD: usize = 2;

/// Runs `read` on a thread that may block.
async fn read<T: Send + 'static>(
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ImportError> {
    let result = spawn_blocking(read).await;
    result.map_err(io::Error::other).flatten().map_err(ImportError::Source)
}

/// Returns the revision with the longest key and the one with the most bytes. A cluster that accepts these accepts all.
fn extremes(log: &dyn ChangeLog) -> io::Result<[Vec<Change>; 2]> {
    let mut extremes = [(0, Vec::new()), (0, Vec::new())];
    log.for_each_revision(&mut |changes| {
        let longest_key = changes.iter().map(|it| it.key.len()).max().unwrap_or_default();
        let sizes = [longest_key, size(&changes)];
        for (extreme, size) in extremes.iter_mut().zip(sizes) {
            if size > extreme.0 {
                *extreme = (size, changes.clone());
            }
        }
        Ok(())
    })?;
    Ok(extremes.map(|(_size, changes)| changes))
}

/// Returns the hash of the items that a copy holds at `revision`.
fn hash_at(log: &dyn ChangeLog, revision: Revision) -> io::Result<Wrapping<u64>> {
    let mut state = StateHash::default();
    log.for_each_revision(&mut |changes| {
        changes.iter().filter(|it| it.revision <= revision).try_for_each(|it| state.add(it))
    })?;
    state.finish()
}

impl Copy {
    /// Checks that the cluster holds exactly what an import of `log` has written up to the cluster's revision.
    async fn check_resumable(&self, mut log: Pruned, name: &str) -> Result<Pruned, ImportError> {
        let (revision, mut found) = (self.revision(), Wrapping(0));
        let mut items = self.client().range(all()).at(revision).stream();
        while let Some(item) = items.next().await {
            let item = item.map_err(ImportError::Read)?;
            found += item_hash(&item);
            log.keep(&item.key, revision);
        }
        let (expected, log) = read(move || Ok((hash_at(&log, revision)?, log))).await?;
        if found == expected {
            return Ok(log);
        }
        Err(ImportError::refused(
            format!(
                "cannot resume the import: this cluster differs from {name} at revision {revision}"
            ),
            "use the same source as before; if a client has written or a lease has expired since, import into a new cluster",
        ))
    }

    /// Checks that `log` continues the cluster's history, and returns the part that is within its limits. Stores nothing.
    ///
    /// # Errors
    /// The log cannot be read, or does not continue that history.
    pub async fn check_log(
        &self,
        log: &Arc<dyn ChangeLog>,
        name: &str,
        warn: impl FnOnce(String),
    ) -> Result<Arc<dyn ChangeLog>, ImportError> {
        let mut pruned = self.fit(Pruned::new(log)).await?;
        if self.revision() != Revision::FIRST {
            pruned = self.check_resumable(pruned, name).await?;
        }
        if pruned.oldest() > log.oldest() {
            warn(format!(
                "dropping the history before revision {}: it has a revision or a key that is too large to import",
                pruned.oldest()
            ));
        }
        Ok(Arc::new(pruned))
    }

    /// Prunes a history until the cluster accepts it. Only the nodes know their limit, so this learns it from refusals.
    async fn fit(&self, mut log: Pruned) -> Result<Pruned, ImportError> {
        let mut refused = None;
        loop {
            let (longest, largest);
            ([longest, largest], log) = read(move || {
                refused.map_or(Ok(()), |size| log.prune(size))?;
                Ok((extremes(&log)?, log))
            })
            .await?;
            let (size, changes) = match longest.iter().any(|it| it.key.len() > KEY_BYTES_MAX) {
                true => (usize::MAX, longest),
                false => (size(&largest), largest),
            };
            match self.check(changes).await {
                Err(error) if error.is_too_large() && refused.is_none_or(|it| size < it) => {
                    refused = Some(size)
                }
                checked => return checked.map(|()| log),
            }
        }
    }

    /// Copies the leases, and the changes that the cluster does not have yet. Calls `progress` with the number of changes.
    ///
    /// # Errors
    /// The log cannot be read, or a request to the cluster fails.
    pub async fn copy_log(
        &mut self,
        log: &Arc<dyn ChangeLog>,
        mut progress: impl FnMut(u64),
    ) -> Result<(), ImportError> {
        if !log.leases().is_empty() {
            self.hold_leases().await?;
        }
        for leases in log.leases().chunks(IN_FLIGHT) {
            try_join_all(leases.iter().map(|(id, ttl)| self.add_lease(*id, *ttl))).await?;
        }
        self.set_oldest(log.oldest());
        let (stored, source) = (self.revision(), Arc::clone(log));
        let (sender, mut batches) = mpsc::channel(READ_AHEAD);
        let reading = spawn_blocking(move || {
            let send = |batch| {
                kv_runtime::block_on(sender.send(batch))
                    .map_err(|_gone| io::ErrorKind::BrokenPipe.into())
            };
            let (mut batch, mut bytes) = (Vec::new(), 0);
            source.for_each_revision(&mut |changes| {
                if changes.first().is_some_and(|it| it.revision > stored) {
                    bytes += batched_bytes(&changes);
                    batch.push(changes);
                }
                if bytes < BATCH_BYTES {
                    return Ok(());
                }
                bytes = 0;
                send(std::mem::take(&mut batch))
            })?;
            send(batch)
        });
        let mut done = 0_u64;
        while let Some(batch) = batches.recv().await {
            for changes in batch {
                done += changes.len() as u64;
                self.add(changes).await?;
                progress(done);
            }
        }
        reading.await.map_err(io::Error::other).flatten().map_err(ImportError::Source)?;
        self.store(log.oldest()).await
    }
}
