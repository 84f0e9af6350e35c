//! Defragmentation, which erases compacted history from the files of this node.

use std::{sync::Arc, time::Duration};

use kv_runtime::spawn_blocking;
use kv_state::access::Need;
use kv_types::{Fault, Response};
use raft_core::LogIndex;
use tokio::time::timeout;

use super::{RequestContext, Service};

const LOG_TARGET: &str = "kv_server::server::etcd::snapshot";

/// etcdctl gives up after 5 s.
const PURGE_TIMEOUT: Duration = Duration::from_secs(3);
const NOT_PURGED: &str = "the log may still hold deleted values, because a follower lags, there is no leader or the disk is full";

impl Service {
    /// Removes all compacted history from the engine and the log of this node. Reads and writes continue meanwhile. Returns a
    /// description of each place in which some remains, because of a reader or another node.
    ///
    /// # Errors
    /// The principal is not an administrator, or the space cannot be reclaimed.
    pub async fn defragment(&self, ctx: &RequestContext) -> Result<Vec<String>, Fault> {
        let node = self.local.node();
        self.maintain(ctx, "defragment", self.auth_of(ctx).check(Need::Admin))?;
        // The compaction may have gone through another node. Without a leader, the local state has to do.
        drop(self.barrier(self.view.leaderless_max()).await);
        let defragment = async {
            let index = self.view.applied().index;
            let pinned = self.capacity.defragment().await;
            let pinned = pinned.map_err(|reason| Fault::Storage { node, reason })?;
            let mut remains = Vec::from_iter(pinned.map(|revision| {
                let holder = self.monitor.history_holder(Duration::ZERO);
                format!(
                    "the tables still hold the history after revision {revision}, because {} is reading it",
                    holder.as_deref().unwrap_or("a request")
                )
            }));
            // Second, because it needs some free space.
            if !self.purge_log(index).await {
                remains.push(NOT_PURGED.to_owned());
            }
            for what in &remains {
                tracing::warn!(target: LOG_TARGET, "{what}: defragment again later");
            }
            Ok(remains)
        };
        kv_runtime::select! {
            () = self.view.stopping() => Err(Fault::ShuttingDown { node }),
            result = defragment => result,
        }
    }

    /// Like [`defragment`](Self::defragment), but fails if any file may still hold the history. etcd's request only frees space.
    pub(super) async fn erase_history(&self, ctx: &RequestContext) -> Result<Response, Fault> {
        let (node, local) = (self.local.node(), Arc::clone(&self.local));
        let mut remains = self.defragment(ctx).await?;
        let copies =
            spawn_blocking(move || local.other_copies()).await.map_err(Into::into).flatten();
        let copies = copies.map_err(|error| Fault::Storage { node, reason: error.to_string() })?;
        if !copies.is_empty() {
            let names = Vec::from_iter(copies.iter().map(|it| it.display().to_string()));
            remains.push(format!(
                "these copies of the data may hold deleted values: {}",
                names.join(", ")
            ));
        }
        if remains.is_empty() {
            return Ok(Response::Written {
                revision: self.view.applied().revision,
                previous: None,
            });
        }
        Err(Fault::ChangeRefused { node, reason: remains.join("; ").into(), retry_after_ms: 0 })
    }

    /// Removes the entries up to `index` from the log. Returns whether that has happened in time.
    async fn purge_log(&self, index: LogIndex) -> bool {
        let mut purged = self.capacity.purged.subscribe();
        if *purged.borrow() < index {
            self.dispatcher.consensus.purge_log();
        }
        timeout(PURGE_TIMEOUT, purged.wait_for(|it| *it >= index)).await.is_ok()
    }
}
