//! The locks and the clock of the inboxes. `kv-server/tests/models/` replaces them with those of a model checker.

pub(crate) use kv_runtime::thread::Condvar;
pub(crate) use parking_lot::{Mutex, MutexGuard};
pub(crate) use tokio::time::Instant;
