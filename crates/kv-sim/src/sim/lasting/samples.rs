//! The steady stream of requests that measures availability. Each is sent once.

use std::fmt;

use kv_replica::DiskReport;
use kv_types::{AdminRequest, AdminResponse, LeaseId, Request, Response};

use super::SECOND;
use crate::sim::calls::{Call, Caller, Reply};
use crate::sim::world::World;
use crate::sim::{get, put};

/// The time between two requests.
const INTERVAL: u64 = SECOND / 20;

/// The size of a value.
const VALUE_BYTES: usize = 2_000;

/// The order of the requests.
const CYCLE: [Kind; 4] = [Kind::Write, Kind::Read, Kind::Write, Kind::Renewal];

/// The bytes that are written per second.
pub(super) const LOAD: u64 = VALUE_BYTES as u64 * SECOND / INTERVAL / 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Read,
    Renewal,
    Write,
}

/// A request and its outcome.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub(super) kind: Kind,
    pub(super) node: usize,
    sent_at: u64,
    /// Its latency, or the reason for its failure.
    outcome: Option<Result<u64, String>>,
}

impl Sample {
    /// Returns whether the request succeeded within `limit`.
    pub(super) fn took(&self, limit: u64) -> bool {
        matches!(self.outcome, Some(Ok(latency)) if latency <= limit)
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, node, sent_at, outcome } = self;
        write!(f, "the {kind:?} that is sent to node {node} at {sent_at} µs ")?;
        match outcome {
            None => f.write_str("gets no response"),
            Some(Ok(latency)) => write!(f, "takes {latency} µs"),
            Some(Err(reason)) => write!(f, "ends with {reason}"),
        }
    }
}

/// The requests so far.
#[derive(Debug, Default)]
pub(in crate::sim) struct Samples {
    lease: LeaseId,
    /// The nodes that get requests.
    nodes: Vec<usize>,
    sent: Vec<Sample>,
}

impl Samples {
    pub(super) const fn new(lease: LeaseId, nodes: Vec<usize>) -> Self {
        Self { lease, nodes, sent: Vec::new() }
    }

    pub(super) fn sent(&self) -> &[Sample] {
        &self.sent
    }

    /// Records the reply to request `number`.
    pub(in crate::sim) fn record(&mut self, now: u64, number: usize, reply: &Reply) {
        let Some(sample) = self.sent.get_mut(number) else { return };
        let is_success = match reply {
            Reply::Answered(Ok(Response::Admin(AdminResponse::KeptAlive { ttls_ms }))) => {
                !ttls_ms.contains(&0)
            }
            Reply::Answered(answer) => answer.is_ok(),
            Reply::ConnectionRefused | Reply::ConnectionLost => false,
        };
        let latency = now - sample.sent_at;
        sample.outcome = Some(is_success.then_some(latency).ok_or_else(|| format!("{reply:?}")));
    }
}

impl World {
    /// Runs for `micros`, and sends requests meanwhile.
    pub(super) fn sample_for(&mut self, micros: u64) {
        let end = self.now + micros;
        while self.now < end && self.failure.is_none() {
            let number = self.samples.sent.len();
            let (kind, node) =
                (CYCLE[number % CYCLE.len()], *self.random.pick(&self.samples.nodes));
            let request = match kind {
                Kind::Read => get("sample"),
                Kind::Renewal => {
                    Request::Admin(AdminRequest::KeepAlive { leases: vec![self.samples.lease] })
                }
                Kind::Write => put("sample", &self.noise(VALUE_BYTES)),
            };
            self.samples.sent.push(Sample { kind, node, sent_at: self.now, outcome: None });
            let call = self.new_call(Caller::Sampler(number), request);
            self.send_call(node, call);
            if (number as u128 * u128::from(INTERVAL))
                .is_multiple_of(DiskReport::INTERVAL.as_micros())
            {
                self.report_full_disks();
            }
            self.run_for(INTERVAL.min(end - self.now));
        }
    }

    /// Tells the leader of each full disk, as the server does.
    fn report_full_disks(&mut self) {
        for node in 0..self.nodes.len() {
            let space = self.nodes[node].machine.as_ref().and_then(|it| it.full_disk);
            if let Some(space) = space {
                let command = Some(DiskReport::new(self.nodes[node].id, space).encode());
                let call = Call { command, ..self.new_call(Caller::Auditor, put("report", "")) };
                self.send_call(node, call);
            }
        }
    }

    fn new_call(&mut self, caller: Caller, request: Request) -> Call {
        self.attempts += 1;
        Call::new(caller, self.attempts, request, self.checkers.committed())
    }
}
