//! What inboxes wait with, and the clock that wakes them. The model checker's stand in their place in `tests/models/`.

pub(crate) use std::time::Instant;

pub(crate) use parking_lot::{Condvar, Mutex, MutexGuard};
