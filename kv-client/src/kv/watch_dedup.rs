//! Deduplicates identical watch requests within a client.
//!
//! Watchers of the same keys at the same revision need the same response. Thousands of them therefore cost the node a
//! single request, and their copies of the response share the keys and values.

use std::collections::HashMap;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use kv_types::{Response, WatchRequest};
use parking_lot::Mutex;

use crate::error::Result;

/// A request, and whether its watch is resumed. A new one may be refused where a resumed one is not.
type Poll = (WatchRequest, bool);
type Pending = BoxFuture<'static, Result<Response>>;

/// The watch requests in flight.
#[derive(Debug, Default)]
pub(crate) struct WatchDedup(Mutex<HashMap<Poll, WeakShared<Pending>>>);

impl WatchDedup {
    /// Returns the response to a request, calling `get_or_send` to send it unless an identical one is in flight. Cancel safe.
    pub(crate) fn get_or_send(
        self: &Arc<Self>,
        request: Poll,
        get_or_send: impl FnOnce() -> Pending,
    ) -> Shared<Pending> {
        let mut in_flight = self.0.lock();
        if let Some(response) = in_flight.get(&request).and_then(WeakShared::upgrade) {
            return response;
        }
        let (response, guard) = (get_or_send(), Unregister(Arc::clone(self), request.clone()));
        let response = async move {
            let response = response.await;
            drop(guard);
            response
        };
        let response = response.boxed().shared();
        in_flight.extend(response.downgrade().map(|weak| (request, weak)));
        response
    }
}

/// A guard that unregisters a request when it completes, or when its last watcher is dropped.
struct Unregister(Arc<WatchDedup>, Poll);

impl Drop for Unregister {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicU64, Ordering};

    use kv_types::Revision;

    use super::*;

    fn request(after: u64) -> Poll {
        (
            WatchRequest {
                ranges: vec![crate::all()],
                after: Revision(after),
                previous: false,
                wait_ms: 0,
            },
            false,
        )
    }

    #[tokio::test]
    async fn identical_requests_share_a_response() {
        let (watch_dedup, sent) = (Arc::new(WatchDedup::default()), Arc::new(AtomicU64::new(0)));
        let get_or_send = |after| {
            watch_dedup.get_or_send(request(after), || {
                let number = sent.fetch_add(1, Ordering::Relaxed);
                async move { Ok(Response::Session { id: number }) }.boxed()
            })
        };
        let (first, same, other) = (get_or_send(1), get_or_send(1), get_or_send(2));
        assert_eq!(first.await, same.await, "the response is shared");
        assert_eq!(other.await, Ok(Response::Session { id: 1 }));
        assert_eq!(get_or_send(1).await, Ok(Response::Session { id: 2 }), "it is sent again");
        assert!(watch_dedup.0.lock().is_empty(), "completed requests are removed");
    }

    #[test]
    fn request_is_dropped_with_last_watcher() {
        let watch_dedup = Arc::new(WatchDedup::default());
        let get_or_send = || watch_dedup.get_or_send(request(1), || pending().boxed());
        let (first, second) = (get_or_send(), get_or_send());
        drop(first);
        assert_eq!(watch_dedup.0.lock().len(), 1, "one watcher remains");
        drop(second);
        assert!(watch_dedup.0.lock().is_empty());
    }
}
