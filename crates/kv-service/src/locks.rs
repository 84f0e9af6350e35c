//! Warns when an etcd client takes a lock beside a native one of the same name that it cannot see.
//!
//! The check is a sample: it never delays a write, and only one runs at a time.

use std::{sync::Arc, time::Duration};

use kv_state::StateReader;
use kv_types::{
    Condition, OrderedOperation, Request, TransactionOperation, WriteOperation, WriteRequest,
    lock_queue,
};
use tokio::{sync::Mutex, time::Instant};

const LOG_TARGET: &str = "kv_server::server::locks";

/// The minimum time between warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The detector of conflicts between the kinds of lock. It holds the time of the last warning.
#[derive(Debug, Default)]
pub(super) struct LockConflicts(Arc<Mutex<Option<Instant>>>);

/// Returns the queue of the lock that a request joins. It is a transaction that starts with a put, or the conditional put that
/// the gateway makes of one.
pub(super) fn joined_queue(request: &Request) -> Option<Vec<u8>> {
    let Request::Write(WriteRequest { operation, .. }) = request else { return None };
    let (key, lease) = if let WriteOperation::Transaction(transaction) = operation
        && let Some(TransactionOperation::Put { key, lease, .. }) = transaction.then.first()
    {
        (key, *lease)
    } else if let WriteOperation::Ordered(transaction) = operation
        && let Some(OrderedOperation::Put(put)) = transaction.then.first()
    {
        (&put.key, put.lease)
    } else if let WriteOperation::Update(put) = operation
        && put.condition == Condition::Absent
    {
        (&put.key, put.lease)
    } else {
        return None;
    };
    lock_queue(key, lease).map(<[u8]>::to_vec)
}

impl LockConflicts {
    /// Looks in the background for a native lock that the clients in the etcd lock's `queue` do not wait for.
    pub(super) fn check(&self, state: &StateReader, queue: Vec<u8>, log_keys: bool) {
        let Ok(mut warned_at) = Arc::clone(&self.0).try_lock_owned() else { return };
        if warned_at.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        let state = state.clone();
        drop(kv_runtime::spawn_blocking(move || {
            if let Ok(true) = state.has_hidden_lock(&queue) {
                *warned_at = Some(Instant::now());
                let lock = log_keys.then(|| queue.escape_ascii().to_string());
                tracing::warn!(target: LOG_TARGET, lock, "an etcd client takes a lock beside a native one that it cannot see: let the native client take it with `Lock::visible_to_etcd`, and permit it to write under the lock's name");
            }
        }));
    }
}
