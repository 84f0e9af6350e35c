//! [`Offload`]: encodes and decodes large messages without holding up a network thread.

use kv_runtime::thread::block_in_place;
use kv_types::Threshold;
use tokio::sync::Semaphore;

/// The size up to which a message is converted in a fraction of a millisecond, and is not worth a change of threads.
const INLINE_BYTES_MAX: Threshold = Threshold::new("inline conversion", 256 << 10).at_least(16);

/// Runs conversions whose cost grows with the size of a message, such as those to and from JSON.
#[derive(Debug)]
pub struct Offload {
    /// Bounds the threads, and the temporary copies that no budget accounts for.
    threads: Semaphore,
}

impl Offload {
    /// Creates a pool that runs up to `threads` conversions at once.
    pub fn new(threads: usize) -> Self {
        Self { threads: Semaphore::new(threads) }
    }

    /// Runs `convert` on a message of about `bytes`. If that is large, the thread's other tasks move to another thread.
    pub async fn run<T>(&self, bytes: usize, convert: impl FnOnce() -> T) -> T {
        if bytes <= INLINE_BYTES_MAX.get() {
            return convert();
        }
        // The semaphore is never closed.
        let _permit = self.threads.acquire().await;
        let (mut convert, mut converted) = (Some(convert), None);
        block_in_place(&mut || converted = convert.take().map(|convert| convert()));
        converted.unwrap_or_else(|| unreachable!("the closure runs exactly once"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_large_conversion() {
        let wait_for_another_task = || {
            let (sender, receiver) = crossbeam_channel::bounded(1);
            drop(kv_runtime::spawn(async move { sender.send(()) }));
            kv_runtime::thread::recv_timeout(&receiver, Duration::from_secs(60))
        };
        let convert = async move { Offload::new(1).run(1 << 20, wait_for_another_task).await };
        assert_eq!(kv_runtime::spawn(convert).await.unwrap(), Ok(()));
    }

    #[test]
    fn only_large_conversions_wait_for_a_thread() {
        let busy = Offload::new(0);
        assert_eq!(busy.run(INLINE_BYTES_MAX.get(), || 7).now_or_never(), Some(7));
        assert_eq!(busy.run(INLINE_BYTES_MAX.get() + 1, || 7).now_or_never(), None);
    }
}
