//! Batches requests that arrive one by one, so that they share a step of consensus or a read index.
//!
//! Native clients send batches themselves. Each request is authorized before it joins a batch, and keeps its own context.

use std::sync::Arc;

use futures::future::join_all;
use kv_node::base::presence::Presence;
use kv_types::{
    Consistency, Fault, OrderedOperation, Request, Threshold, WriteOperation, WriteRequest,
};
use tokio::sync::oneshot;

use super::{
    Op, Service,
    admit::Pending,
    batch_queue::Queue,
    call::{Call, HEALTH_KEY},
    leases::Renewals,
    responses::Settled,
};

/// A transaction with more operations is dispatched alone.
const OPERATIONS_MAX: Threshold = Threshold::new("batched operations", 16);

/// A batch is answered as a whole, so reads must not share one with writes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lane {
    Reads,
    Writes,
}

#[derive(Debug, Default)]
pub(super) struct Batcher {
    lanes: [Queue<Pending, Settled>; 2],
    pub(super) renewals: Renewals,
}

/// Returns the lane of a request, unless it could delay the rest of a batch.
#[expect(clippy::wildcard_enum_match_arm, reason = "other writes are rare or expensive")]
pub(super) fn lane(op: &Op) -> Option<Lane> {
    match &op.request {
        // A batch may wait for a quorum, which these must not depend on.
        _ if op.is_serializable => None,
        Request::Get(get) if get.consistency != Consistency::Linearizable => None,
        // It is never forwarded.
        Request::Get(get) if get.key == HEALTH_KEY => None,
        Request::Get(_) => Some(Lane::Reads),
        Request::Write(WriteRequest { operation, .. }) => match operation {
            WriteOperation::Put { .. }
            | WriteOperation::Delete { .. }
            | WriteOperation::Update(_) => Some(Lane::Writes),
            WriteOperation::Ordered(transaction)
                if transaction.operation_count() <= OPERATIONS_MAX.get() =>
            {
                let is_cheap = transaction.operations().all(|operation| match operation {
                    OrderedOperation::Put(_) => true,
                    OrderedOperation::Delete(range) => range.single_key().is_some(),
                    OrderedOperation::Read(read) => read.range.single_key().is_some(),
                    OrderedOperation::Transaction(_) => false,
                });
                is_cheap.then(|| if transaction.only_reads() { Lane::Reads } else { Lane::Writes })
            }
            _ => None,
        },
        Request::Range(_) | Request::Admin(_) | Request::Watch(_) => None,
    }
}

impl Service {
    pub(super) fn submit(
        self: &Arc<Self>,
        lane: Lane,
        mut pending: Pending,
    ) -> impl Future<Output = Settled> + use<> {
        let presence = Presence::default();
        pending.caller = Some(presence.caller());
        let schedule = || drop(kv_runtime::spawn(Arc::clone(self).flush(lane)));
        let response = self.batcher.lanes[lane as usize].push(pending, schedule);
        let node = self.local.node();
        async move {
            let _presence = presence;
            response.await.unwrap_or_else(|_dropped| Err(Fault::ShuttingDown { node }).into())
        }
    }

    async fn flush(self: Arc<Self>, lane: Lane) {
        let mut batch = self.batcher.lanes[lane as usize].take();
        if matches!(lane, Lane::Reads)
            || batch.len() == 1
            || !self.dispatcher.consensus.writes.is_backlogged()
        {
            return self.call_together(batch).await;
        }
        // A write whose turn has come must not wait for the backlog of another connection.
        let connection = |(pending, _): &(Pending, _)| pending.ctx.conn.client.id;
        batch.sort_by_key(connection);
        let mut calls = Vec::new();
        while let Some(last) = batch.last().map(connection) {
            calls.push(
                self.call_together(
                    batch.split_off(batch.partition_point(|it| connection(it) < last)),
                ),
            );
        }
        join_all(calls).await;
    }

    async fn call_together(&self, batch: Vec<(Pending, oneshot::Sender<Settled>)>) {
        let (mut call, mut senders) =
            (Call::new(self, batch.len()), Vec::with_capacity(batch.len()));
        for (pending, sender) in batch {
            call.push(Ok(pending));
            senders.push(sender);
        }
        for (sender, response) in senders.into_iter().zip(call.run().await) {
            if let Err(mut unwanted) = sender.send(response) {
                self.give_up(&mut unwanted, &self.disconnected());
            }
        }
    }
}
