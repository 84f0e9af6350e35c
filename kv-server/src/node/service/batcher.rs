//! Requests that arrive together go on together: they take one step of consensus, or one look at the engine, and not one each.
//! Clients of the native protocol send them together; those of etcd send each in a stream of its own.

use std::sync::Arc;

use kv_replica::Answer;
use parking_lot::Mutex;
use raft_rpc::{
    OrderedOperation, Request, TimedRequest, WireError, WriteOperation, WriteRequest, only,
};
use tokio::{sync::oneshot, task::yield_now};

use crate::server::etcd::{Caller, Outcome};

/// A transaction with more operations goes on alone.
const OPERATIONS_MAX: usize = 16;

/// A group of so many waits for no more.
const LARGE_ENOUGH: usize = 32;

/// Questions that have arrived since the last group of their kind went on, and who waits for the answers.
#[derive(Debug)]
pub(crate) struct Waiting<Q, A>(Mutex<Vec<(Q, oneshot::Sender<A>)>>);

impl<Q, A> Default for Waiting<Q, A> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<Q, A> Waiting<Q, A> {
    /// Adds one; whoever is the first of a group has to `send` it.
    pub(crate) async fn ask(&self, question: Q, send: impl FnOnce()) -> Option<A> {
        let (sender, answer) = oneshot::channel();
        let is_first = {
            let mut waiting = self.0.lock();
            waiting.push((question, sender));
            waiting.len() == 1
        };
        if is_first {
            send();
        }
        answer.await.ok()
    }

    /// All that have arrived.
    pub(crate) fn take(&self) -> (Vec<Q>, Vec<oneshot::Sender<A>>) {
        std::mem::take(&mut *self.0.lock()).into_iter().unzip()
    }
}

/// Writes wait for a quorum, and reads must not wait for them.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    reads: Waiting<TimedRequest, Answer>,
    writes: Waiting<TimedRequest, Answer>,
    /// Leases to be kept alive, by their ids; answered by the milliseconds that they have left.
    pub(crate) leases: Waiting<u64, Outcome<Option<u64>>>,
}

/// Whether it takes as long as others of its kind, and is a write.
fn is_quick(request: &Request) -> Option<bool> {
    match request {
        Request::Get(_) => Some(false),
        Request::Write(WriteRequest { operation, .. }) => match operation {
            WriteOperation::Put { .. }
            | WriteOperation::Delete { .. }
            | WriteOperation::Update(_) => Some(true),
            WriteOperation::Ordered(asked) if asked.operation_count() <= OPERATIONS_MAX => {
                let quick = asked.operations().all(|operation| match operation {
                    OrderedOperation::Put(_) => true,
                    OrderedOperation::Delete(range) => *range == only(&range.start),
                    OrderedOperation::Read(read) => read.range == only(&read.range.start),
                    OrderedOperation::Transaction(_) => false,
                });
                quick.then(|| !asked.only_reads())
            }
            _ => None,
        },
        Request::Range(_) | Request::Admin(_) | Request::Watch(_) => None,
    }
}

fn is_logged(request: &Request) -> bool {
    let Request::Write(write) = request else { return false };
    !matches!(&write.operation, WriteOperation::Ordered(transaction) if transaction.only_reads())
}

impl Caller {
    /// Asks with others, if that makes no difference.
    pub(crate) async fn ask_router(&self, request: Request) -> Answer {
        let (gateway, shared) = (&self.gateway, &self.gateway.shared);
        // Otherwise it matters who asks, and from where.
        let is_anybody = !shared.access.now().is_enabled() && !shared.audit.includes_writes();
        let is_quick = is_quick(&request).filter(|_| is_anybody);
        let timeout_ms = u32::try_from(self.patience.as_millis()).unwrap_or(u32::MAX);
        let timed = TimedRequest { timeout_ms, request };
        let stopping = WireError::ShuttingDown { node: shared.node() };
        let Some(is_write) = is_quick else {
            let answer = Box::pin(self.ask_at_once(vec![timed])).await.pop();
            return answer.unwrap_or(Err(stopping));
        };
        let group = if is_write { &gateway.groups.writes } else { &gateway.groups.reads };
        let send = || drop(tokio::spawn(self.clone().send_group(is_write)));
        group.ask(timed, send).await.unwrap_or(Err(stopping))
    }

    async fn send_group(self, are_writes: bool) {
        let groups = &self.gateway.groups;
        let group = if are_writes { &groups.writes } else { &groups.reads };
        // Other connections may have more. Who is alone has nobody to wait for.
        let are_many = self.gateway.shared.metrics.requests.in_flight.get() > 0;
        if are_many && group.0.lock().len() < LARGE_ENOUGH {
            yield_now().await;
        }
        let (requests, senders) = group.take();
        for (sender, answer) in senders.into_iter().zip(self.ask_at_once(requests).await) {
            // Whoever has left needs none.
            drop(sender.send(answer));
        }
    }

    /// Executes a group, which holds only reads or only writes.
    async fn ask_at_once(&self, requests: Vec<TimedRequest>) -> Vec<Answer> {
        match requests.first().is_some_and(|first| is_logged(&first.request)) {
            true => self.write_once(requests).await,
            false => self.dispatch(requests).await,
        }
    }

    pub(crate) async fn dispatch(&self, requests: Vec<TimedRequest>) -> Vec<Answer> {
        let (router, pass) = (Arc::clone(&self.gateway.router), Arc::clone(&self.pass));
        router.ask_all(&self.from, pass, requests).await
    }
}
