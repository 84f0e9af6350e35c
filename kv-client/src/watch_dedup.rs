//! Deduplicates identical watch requests within a client.
//!
//! Watchers of the same keys at the same revision need the same response. Thousands of them therefore cost the node a
//! single request, and their copies of the response share the keys and values.

use std::collections::HashMap;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use raft_rpc::{Response, WatchRequest};

use crate::error::Result;

type Answer = BoxFuture<'static, Result<Response>>;

/// The watch requests in flight.
#[derive(Debug, Default)]
pub(crate) struct Questions(Mutex<HashMap<WatchRequest, WeakShared<Answer>>>);

impl Questions {
    /// Returns the response to a request, calling `ask` to send it unless an identical one is in flight. Cancel safe.
    pub(crate) fn ask(
        self: &Arc<Self>,
        question: WatchRequest,
        ask: impl FnOnce() -> Answer,
    ) -> Shared<Answer> {
        let mut under_way = self.0.lock();
        if let Some(answer) = under_way.get(&question).and_then(WeakShared::upgrade) {
            return answer;
        }
        let (answer, over) = (ask(), Over(Arc::clone(self), question.clone()));
        let answer = async move {
            let answer = answer.await;
            drop(over);
            answer
        };
        let answer = answer.boxed().shared();
        under_way.extend(answer.downgrade().map(|weak| (question, weak)));
        answer
    }
}

/// A guard that unregisters a request when it completes, or when its last watcher is dropped.
struct Over(Arc<Questions>, WatchRequest);

impl Drop for Over {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    fn question(after: u64) -> WatchRequest {
        WatchRequest { ranges: vec![crate::all()], after, previous: false, wait_ms: 0 }
    }

    #[tokio::test]
    async fn the_same_question_is_asked_once_until_it_is_answered() {
        let (questions, asked) = (Arc::new(Questions::default()), Arc::new(AtomicU64::new(0)));
        let ask = |after| {
            questions.ask(question(after), || {
                let number = asked.fetch_add(1, Ordering::Relaxed);
                async move { Ok(Response::Session { id: number }) }.boxed()
            })
        };
        let (first, same, other) = (ask(1), ask(1), ask(2));
        assert_eq!(first.await, same.await, "the response is shared");
        assert_eq!(other.await, Ok(Response::Session { id: 1 }));
        assert_eq!(ask(1).await, Ok(Response::Session { id: 2 }), "it is sent again");
        assert!(questions.0.lock().is_empty(), "completed requests are removed");
    }

    #[test]
    fn a_question_is_forgotten_with_the_last_who_wants_to_know() {
        let questions = Arc::new(Questions::default());
        let ask = || questions.ask(question(1), || pending().boxed());
        let (first, second) = (ask(), ask());
        drop(first);
        assert_eq!(questions.0.lock().len(), 1, "one watcher remains");
        drop(second);
        assert!(questions.0.lock().is_empty());
    }
}
