//! The locks and the clock of the inboxes. `kv-server/tests/models/` replaces them with those of a model checker.

pub(crate) use std::time::Instant;

pub(crate) use parking_lot::{Condvar, Mutex, MutexGuard};
