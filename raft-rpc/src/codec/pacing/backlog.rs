//! [`SendBacklog`]: lets the user of a connection see how long its frames wait for the link.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The queue of a connection to another node, as seen by the caller.
#[derive(Clone, Debug, Default)]
pub struct SendBacklog {
    /// The time at which the oldest waiting frame was queued.
    oldest: Arc<Mutex<Option<Instant>>>,
}

impl SendBacklog {
    pub(super) fn set(&self, oldest: Option<Instant>) {
        *self.oldest.lock() = oldest;
    }

    /// Returns for how long the oldest queued frame has been waiting.
    #[must_use]
    pub fn delay(&self) -> Duration {
        self.oldest.lock().map(|at| at.elapsed()).unwrap_or_default()
    }
}
