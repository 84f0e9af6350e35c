//! [`Queue`]: collects the items of concurrent callers into one batch.

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The items that have arrived since the last batch, with the channels for their results.
#[derive(Debug)]
pub(super) struct Queue<T, R>(Mutex<Vec<(T, oneshot::Sender<R>)>>);

impl<T, R> Default for Queue<T, R> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T, R> Queue<T, R> {
    /// Adds an item. The first one of a batch calls `schedule`, which must lead to a [`take`](Self::take).
    pub(super) fn push(&self, item: T, schedule: impl FnOnce()) -> oneshot::Receiver<R> {
        let (sender, result) = oneshot::channel();
        let mut items = self.0.lock();
        items.push((item, sender));
        let is_first = items.len() == 1;
        drop(items);
        if is_first {
            schedule();
        }
        result
    }

    pub(super) fn take(&self) -> Vec<(T, oneshot::Sender<R>)> {
        std::mem::take(&mut *self.0.lock())
    }
}
