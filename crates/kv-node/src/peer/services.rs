//! The server side of the peer protocol: Raft messages, and the requests that followers forward.
//!
//! `deliver` never blocks: a batch that does not fit in the queue is dropped, and Raft retransmits. A message is only
//! accepted over the connection of its sender.

use std::{iter, sync::Arc, time::Duration};

use bytes::Bytes;
use kv_state::{
    limits::TRANSACTION_BYTES_MAX,
    response_size::{fit_frame, total_bytes},
    withheld::withhold,
};
use kv_telemetry::Telemetry;
use kv_types::{
    AdminRequest, Fault, NodeQuery, NodeReply, Outcome, Overload, Response, Success, Threshold,
};
use raft_core::{Envelope, FlowKind, NodeId, codec::encode_membership_into};
use raft_rpc::{Leader, Peer, Reads, Speed, Write, wire_bytes};
use tarpc::context::Context;
use tokio::time::{Instant, timeout_at};

use super::PeerPort;
use crate::{
    base::{
        account::{Account, Charge, Payer},
        inbox::{Class, Load},
        local::LocalNode,
        presence::Presence,
        read_request::ReadRequest,
    },
    dispatch::dispatcher::{Dispatcher, Job},
    handle::{ConsensusHandle, pending::Batch, work::Work},
    monitor::{Monitor, inspection, speed, survey},
    peer::incarnations::ProcessConnection,
};

const LOG_TARGET: &str = "kv_server::server::peer_service";

/// The size of the responses to a batch beyond which they are left to the follower, which builds them itself. It must read a frame before it can charge it.
const FORWARDED_BYTES_MAX: Threshold = Threshold::new("forwarded response", 2 << 20).at_least(64);

/// The service that receives the messages of one peer.
#[derive(Clone)]
pub(crate) struct PeerService {
    local: Arc<LocalNode>,
    consensus: Arc<ConsensusHandle>,
    telemetry: Arc<Telemetry>,
    from: NodeId,
    process: Option<ProcessConnection>,
}

impl PeerService {
    /// Creates the service for a connection from the peer `from`.
    pub(crate) fn new(port: &PeerPort, from: NodeId, process: Option<ProcessConnection>) -> Self {
        Self {
            local: Arc::clone(&port.local),
            consensus: Arc::clone(&port.consensus),
            telemetry: Arc::clone(&port.telemetry),
            from,
            process,
        }
    }
}

impl Peer for PeerService {
    async fn deliver(self, _: Context, mut batch: Vec<Envelope>) {
        if let Some(process) = &self.process {
            process.on_message();
        }
        let sent = batch.len();
        batch.retain(|message| message.from == self.from && message.to == self.local.id);
        if batch.len() < sent
            && self.telemetry.refusals.is_new(&self.from.to_string(), "wrong sender or receiver")
        {
            tracing::error!(target: LOG_TARGET, peer = self.from.get(),
                dropped = sent - batch.len(),
                "messages that name another sender or receiver are dropped"
            );
        }
        let load = Load { items: batch.len(), bytes: batch.iter().map(wire_bytes).sum() };
        let work = Work::Messages(batch);
        if self.consensus.queue.offer(Class::Peer, load, work).is_err() {
            self.telemetry.metrics.dropped_batches.add(1);
        }
    }
}

/// The service for requests that followers forward. They enter the pipeline at dispatch, because the follower
/// authorizes and records them. They are never forwarded again.
#[derive(Clone)]
pub(crate) struct ForwardService {
    local: Arc<LocalNode>,
    dispatcher: Arc<Dispatcher>,
    monitor: Arc<Monitor>,
    from: NodeId,
    pub(crate) account: Arc<Account>,
}

impl ForwardService {
    /// Creates the service for a connection from the peer `from`.
    pub(crate) fn new(port: &PeerPort, from: NodeId) -> Self {
        let account = Account::new(Arc::clone(&port.memory));
        Self {
            local: Arc::clone(&port.local),
            dispatcher: Arc::clone(&port.dispatcher),
            monitor: Arc::clone(&port.monitor),
            from,
            account,
        }
    }

    fn payer(&self) -> Payer {
        Payer { account: Arc::clone(&self.account), percent: 100, shares_frame: true, prepaid: 0 }
    }

    /// Serves reads. If their responses find no memory, waits for it and reads again, as the node does for its own clients.
    async fn serve_reads(
        &self,
        requests: &[ReadRequest],
        deadline: Instant,
    ) -> Vec<Outcome<Response>> {
        let (node, payer) = (self.local.node(), self.payer());
        let attempt = async |prepaid: Vec<usize>| {
            let payers = prepaid.into_iter().map(|prepaid| Payer { prepaid, ..self.payer() });
            let batch = Batch::charged(node, payers);
            self.dispatcher.serve_forwarded(&batch, requests.to_vec(), deadline);
            (batch.wait_until(deadline).await, batch.take_bills())
        };
        let (mut results, mut bills) = attempt(vec![0; requests.len()]).await;
        let mut reserved = Charge::default();
        if bills.iter().any(|bill| bill.unpaid.is_some()) {
            let costs = Vec::from_iter(
                bills.drain(..).map(|it| it.unpaid.map_or(0, |bytes| payer.cost(bytes))),
            );
            results.clear();
            match timeout_at(deadline, self.account.charge(costs.iter().sum())).await {
                Ok(charge) => reserved = charge,
                Err(_elapsed) => {
                    return vec![Err(Overload::ResponseMemory.at(node)); requests.len()];
                }
            }
            (results, bills) = attempt(costs).await;
        }
        bills.into_iter().for_each(|bill| reserved.merge(bill.charge));
        self.account.hold_until_flushed(reserved);
        let response = |result: Option<Outcome>| {
            result.unwrap_or(Err(Fault::Timeout { node }))?.into_response()
        };
        let mut responses = Vec::from_iter(results.into_iter().map(response));
        fit_frame(node, &mut responses);
        responses
    }

    async fn dispatch(
        &self,
        jobs: impl ExactSizeIterator<Item = Job>,
        timeout_ms: u32,
    ) -> Vec<Outcome> {
        let (id, deadline) =
            (self.local.id, Instant::now() + Duration::from_millis(timeout_ms.into()));
        let batch = Batch::charged(id, iter::repeat_n(self.payer(), jobs.len()));
        let batch = self.dispatcher.dispatch_to(batch, jobs, deadline, Some(id));
        let (results, mut total) = (batch.wait_until(deadline).await, 0);
        let bytes_max = self.limit_for(&results).await;
        let responses = results.into_iter().zip(batch.take_bills()).map(|(result, bill)| {
            let success = result.unwrap_or_else(|| self.unknown())?;
            let Some(response) = success.response() else { return Ok(success) };
            let bytes = total_bytes(response);
            if total > 0
                && total + bytes > bytes_max
                && let Some(withheld) = withhold(id, response)
            {
                return Ok(Success::Withheld(withheld));
            }
            total += bytes;
            self.account.hold_until_flushed(bill.charge);
            Ok(success)
        });
        responses.collect()
    }

    /// Returns the limit on these responses. A follower that may need a snapshot gets as many as a frame holds: it could build
    /// them only afterwards, and a compaction may have removed their history by then.
    async fn limit_for(&self, results: &[Option<Outcome>]) -> usize {
        let responses = results.iter().flatten().flatten().filter_map(Success::response);
        // The first response is always sent.
        if results.len() == 1
            || responses.map(total_bytes).sum::<usize>() <= FORWARDED_BYTES_MAX.get()
        {
            return FORWARDED_BYTES_MAX.get();
        }
        let peers = Box::pin(self.monitor.replica_status()).await.peers;
        match peers.iter().any(|it| it.id == self.from && it.flow != FlowKind::Replicate) {
            true => TRANSACTION_BYTES_MAX,
            false => FORWARDED_BYTES_MAX.get(),
        }
    }

    fn unknown(&self) -> Outcome {
        let reason = "no answer within the deadline".to_owned();
        Err(Fault::OutcomeUnknown { node: self.local.node(), reason })
    }
}

impl Leader for ForwardService {
    async fn write(self, _: Context, batch: Vec<Write>, timeout_ms: u32) -> Vec<Outcome> {
        // The follower cancels the call once its clients have gone.
        let follower = Presence::default();
        // They have waited for their turn at the follower.
        let job = |Write { command, return_previous }| Job::Write {
            command,
            return_previous,
            claim: None,
            caller: follower.caller(),
        };
        self.dispatch(batch.into_iter().map(job), timeout_ms).await
    }

    async fn administer(self, _: Context, request: AdminRequest, timeout_ms: u32) -> Outcome {
        if let Some(response) = inspection::serve_peer(&self.monitor, self.from, &request).await {
            return Ok(response.into());
        }
        let follower = Presence::default();
        let jobs = [Job::Admin(request, follower.caller())].into_iter();
        self.dispatch(jobs, timeout_ms).await.pop().unwrap_or_else(|| self.unknown())
    }

    async fn query(self, _: Context, query: NodeQuery) -> Outcome<NodeReply> {
        Ok(survey::respond(&self.monitor, query).await)
    }

    async fn measure(self, _: Context) -> Option<Speed> {
        speed::measure_successor(&self.monitor, self.from).await
    }

    async fn echo(self, _: Context, padding: Bytes) -> Bytes {
        padding
    }

    async fn read(self, _: Context, batch: Vec<Bytes>, timeout_ms: u32) -> Outcome<Reads> {
        let deadline = Instant::now() + Duration::from_millis(timeout_ms.into());
        let requests = batch.iter().map(|it| postcard::from_bytes::<ReadRequest>(it));
        let requests =
            requests.collect::<Result<Vec<_>, _>>().map_err(|error| Fault::BadInput {
                reason: format!("node {} has forwarded a malformed read: {error:?}", self.from),
            })?;
        let has_members = requests.iter().any(|it| matches!(it, ReadRequest::Members));
        let outcomes = self.serve_reads(&requests, deadline).await;
        let applied = self.dispatcher.gate.applied();
        let membership = has_members.then(|| {
            let mut encoded = Vec::new();
            encode_membership_into(self.dispatcher.cluster.current().membership(), &mut encoded);
            encoded.into()
        });
        Ok(Reads {
            outcomes,
            index: applied.index.0,
            revision: applied.revision,
            oldest_revision: applied.oldest_revision,
            access_epoch: self.dispatcher.auth.live.epoch(),
            membership,
        })
    }

    async fn access(self, _: Context) -> Bytes {
        let access = self.dispatcher.auth.live.now();
        postcard::to_vec(&*access).expect("serializing plain data cannot fail").into()
    }
}
