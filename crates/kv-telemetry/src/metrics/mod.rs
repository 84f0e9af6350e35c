//! The counters, gauges and histograms of a node. `monitor::exposition` exports them.

pub mod families;
pub mod histogram;
pub mod rpc;
pub mod traffic;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use kv_types::{Fault, Projection, RangeRequest, Request, WriteOperation, WriteRequest};
use parking_lot::Mutex;
use raft_core::NodeId;

pub use histogram::{Counts, Histogram};
pub use traffic::{MeteredConnector, Traffic};

/// A monotonic counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Increases the counter.
    pub fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A count of things that currently exist.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Adds `more` to the gauge until the guard is dropped.
    pub fn hold(self: &Arc<Self>, more: u64) -> Held {
        self.0.fetch_add(more, Ordering::Relaxed);
        Held { gauge: Arc::clone(self), count: more }
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A guard that decrements its [`Gauge`] when dropped.
#[derive(Debug)]
pub struct Held {
    gauge: Arc<Gauge>,
    count: u64,
}

impl Held {
    /// Changes the amount that this guard holds.
    pub fn set(&mut self, count: u64) {
        let before = std::mem::replace(&mut self.count, count);
        self.gauge.0.fetch_add(count.wrapping_sub(before), Ordering::Relaxed);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.gauge.0.fetch_sub(self.count, Ordering::Relaxed);
    }
}

/// The metrics of one node.
#[derive(Debug, Default)]
pub struct Metrics {
    /// The client requests of all front ends.
    pub requests: Requests,
    /// The calls of etcd's methods.
    pub rpcs: rpc::Rpcs,
    /// The watches and health checks of etcd's API.
    pub etcd: EtcdMetrics,
    /// The metrics that listeners update.
    pub connections: Connections,
    /// The requests by client address.
    pub clients: Clients,
    /// The logins by outcome.
    pub logins: Logins,
    /// The time from a proposal until its commit.
    pub commit: Histogram,
    /// The time that a call has waited for the consensus thread and for reader threads.
    pub queue: Histogram,
    /// The time of one append and its sync.
    pub log_write: Histogram,
    /// Entries appended to the log.
    pub log_entries: Counter,
    /// The time to apply one batch of committed entries.
    pub apply: Histogram,
    /// Events sent to watchers.
    pub watch_events: Counter,
    /// Client requests forwarded to the leader.
    pub forwarded: Counter,
    /// Batches of peer messages that were dropped because the queue was full.
    pub dropped_batches: Counter,
    /// Time that reader threads spent on reads.
    pub read_time_us: Counter,
    /// Snapshots sent in full.
    pub snapshots_sent: Counter,
    /// Snapshots received in full.
    pub snapshots_received: Counter,
    /// Bytes of snapshots sent, including incomplete ones.
    pub snapshot_bytes_sent: Counter,
    /// Bytes of snapshots received, including incomplete ones.
    pub snapshot_bytes_received: Counter,
    /// The number of times that this node has learned of a new leader.
    pub leader_changes: Counter,
    /// The elections that this node has seen, without those that a leader has asked for.
    pub unplanned_elections: Counter,
    /// The Raft messages that could not be sent to each peer.
    pub send_failures: Mutex<BTreeMap<NodeId, u64>>,
    /// The round-trip time to each peer, measured while this node is the leader.
    round_trips: Mutex<BTreeMap<NodeId, Histogram>>,
    /// The shortest round trip over the network to each peer since the last sample.
    network_round_trips: Mutex<BTreeMap<NodeId, Duration>>,
}

impl Metrics {
    /// Records the round-trip time of a message to a peer.
    pub fn record_round_trip(&self, peer: NodeId, after: Duration) {
        self.round_trips.lock().entry(peer).or_default().record(after);
    }

    /// Records a round trip to a peer that did not involve its disk.
    pub fn record_network_round_trip(&self, peer: NodeId, took: Duration) {
        let mut shortest = self.network_round_trips.lock();
        shortest.entry(peer).and_modify(|least| *least = took.min(*least)).or_insert(took);
    }

    /// Returns the shortest round trip over the network to each peer since the last call.
    pub fn take_network_round_trips(&self) -> BTreeMap<NodeId, Duration> {
        std::mem::take(&mut self.network_round_trips.lock())
    }

    /// Returns the round-trip times by peer.
    pub fn round_trips(&self) -> Vec<(NodeId, Counts)> {
        self.round_trips.lock().iter().map(|(peer, times)| (*peer, times.counts())).collect()
    }
}

/// The metrics of etcd's API that only a front end can observe.
#[derive(Debug, Default)]
pub struct EtcdMetrics {
    /// The open watch streams.
    pub watch_streams: Arc<Gauge>,
    /// The watches on those streams.
    pub watches: Arc<Gauge>,
    /// The events sent, counted once for each watch.
    pub events: Arc<Counter>,
    /// The successful requests for `/health`.
    pub health_successes: Counter,
    /// The failed requests for `/health`.
    pub health_failures: Counter,
}

/// Login counts by outcome.
#[derive(Debug, Default)]
pub struct Logins {
    /// Logins with valid credentials.
    pub accepted: Counter,
    /// Logins with invalid credentials.
    pub refused: Counter,
}

impl Logins {
    /// Counts a login.
    pub fn count(&self, is_accepted: bool) {
        if is_accepted { self.accepted.add(1) } else { self.refused.add(1) }
    }
}

/// Request counts by client address.
#[derive(Debug, Default)]
pub struct Clients(Mutex<BTreeMap<Arc<str>, Arc<Counter>>>);

/// Beyond this number, clients without a connection are evicted.
const CLIENTS_MAX: usize = 1_024;

impl Clients {
    /// Returns the counter of a client.
    pub fn of(&self, client: &Arc<str>) -> Arc<Counter> {
        let mut clients = self.0.lock();
        if clients.len() >= CLIENTS_MAX {
            clients.retain(|_, counter| Arc::strong_count(counter) > 1);
        }
        Arc::clone(clients.entry(Arc::clone(client)).or_default())
    }

    /// Returns the number of requests by client.
    pub fn counts(&self) -> BTreeMap<Arc<str>, u64> {
        self.0.lock().iter().map(|(client, counter)| (Arc::clone(client), counter.get())).collect()
    }
}

/// The metrics of incoming connections, and the traffic of each port.
#[derive(Debug, Default)]
pub struct Connections {
    /// The open client connections, including HTTP connections that hold a client slot.
    pub clients: Arc<Gauge>,
    /// The open connections of peers.
    pub peers: Arc<Gauge>,
    /// The open HTTP connections that hold no client slot.
    pub http: Arc<Gauge>,
    /// The bytes on client connections.
    pub client_traffic: Arc<Traffic>,
    /// The bytes on peer connections, including outgoing ones.
    pub peer_traffic: Arc<Traffic>,
    refused: Mutex<BTreeMap<&'static str, u64>>,
}

impl Connections {
    /// Counts a refusal.
    pub fn refuse(&self, reason: &'static str) {
        *self.refused.lock().entry(reason).or_default() += 1;
    }

    /// Returns the number of refused connections by reason.
    pub fn refused(&self) -> BTreeMap<&'static str, u64> {
        self.refused.lock().clone()
    }
}

/// Defines an enum with a metric label for each variant.
macro_rules! label_enum {
    ($(#[$about:meta])* $vis:vis $name:ident {
        $($(#[$what:meta])* $variant:ident = $label:literal),* $(,)?
    }) => {
        $(#[$about])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        $vis enum $name { $($(#[$what])* #[doc = concat!("Labelled `", $label, "`.")] $variant),* }

        impl $name {
            pub(crate) const ALL: [Self; [$($label),*].len()] = [$(Self::$variant),*];

            /// Returns the name used in metric labels and logs.
            #[must_use]
            $vis const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $label),* }
            }
        }
    };
}

pub(crate) use label_enum;

label_enum! {
    /// The kind of a client request.
    pub Operation {
        Get = "get",
        Range = "range",
        Count = "count",
        Watch = "watch",
        Put = "put",
        Delete = "delete",
        DeleteRange = "delete_range",
        Transaction = "transaction",
        Lease = "lease",
        Session = "session",
        Compact = "compact",
        Admin = "admin",
    }
}

label_enum! {
    /// The outcome of a client request.
    pub Outcome {
        Ok = "ok",
        /// The client is not authorized.
        Denied = "denied",
        /// The request is invalid or too large, or refers to something that no longer exists.
        Refused = "refused",
        NoLeader = "no_leader",
        Overloaded = "overloaded",
        Timeout = "timeout",
        Unknown = "unknown",
        NoSpace = "no_space",
        /// A limit on a prefix or a user refuses the request.
        Limited = "limited",
        Storage = "storage",
        Stopping = "stopping",
    }
}

impl Operation {
    const fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::Range | Self::Count | Self::Watch)
    }

    /// Classifies a request.
    pub const fn of(request: &Request) -> Self {
        match request {
            Request::Get(_) => Self::Get,
            Request::Range(RangeRequest { projection: Projection::Count, .. }) => Self::Count,
            Request::Range(_) => Self::Range,
            Request::Watch(_) => Self::Watch,
            Request::Admin(_) => Self::Admin,
            Request::Write(WriteRequest { operation, .. }) => match operation {
                WriteOperation::Put { .. } | WriteOperation::Update(_) => Self::Put,
                WriteOperation::Delete { .. } => Self::Delete,
                WriteOperation::DeleteRange { .. } => Self::DeleteRange,
                WriteOperation::Transaction(_) | WriteOperation::Ordered(_) => Self::Transaction,
                WriteOperation::GrantLease { .. }
                | WriteOperation::GrantLeaseAs { .. }
                | WriteOperation::RevokeLease { .. } => Self::Lease,
                WriteOperation::RegisterSession => Self::Session,
                WriteOperation::Compact { .. } | WriteOperation::RaiseRevision { .. } => {
                    Self::Compact
                }
                WriteOperation::Access(_) | WriteOperation::Import(_) => Self::Admin,
            },
        }
    }
}

impl Outcome {
    const fn of(error: Option<&Fault>) -> Self {
        match error {
            None => Self::Ok,
            Some(error) => match error {
                Fault::Denied { .. } | Fault::LoginRefused { .. } => Self::Denied,
                Fault::NotLeader { .. } | Fault::NoLeader { .. } => Self::NoLeader,
                Fault::Overloaded { .. } | Fault::Saturated { .. } => Self::Overloaded,
                Fault::Timeout { .. } => Self::Timeout,
                Fault::OutcomeUnknown { .. } | Fault::ResponseLost { .. } => Self::Unknown,
                Fault::TooLarge { .. }
                | Fault::ResponseTooLarge { .. }
                | Fault::ResponseExceedsMemory { .. }
                | Fault::BadInput { .. }
                | Fault::Compacted { .. }
                | Fault::FutureRevision { .. }
                | Fault::SessionExpired { .. }
                | Fault::BadSequence { .. }
                | Fault::TooStale { .. }
                | Fault::ChangeRefused { .. }
                | Fault::LeaseNotFound { .. }
                | Fault::Unsupported { .. } => Self::Refused,
                Fault::LimitExceeded { .. } => Self::Limited,
                Fault::ShuttingDown { .. } => Self::Stopping,
                Fault::Storage { .. } | Fault::Recovering { .. } => Self::Storage,
                Fault::DiskFull { .. } | Fault::QuotaExceeded { .. } => Self::NoSpace,
            },
        }
    }
}

/// The metrics of client requests, recorded on the node that received them.
#[derive(Debug, Default)]
pub struct Requests {
    outcomes: [[Counter; Outcome::ALL.len()]; Operation::ALL.len()],
    /// Excludes watches, which wait by design.
    durations: [Histogram; Operation::ALL.len()],
    slow: [Counter; Operation::ALL.len()],
    /// The requests that were rejected for lack of capacity, by cause.
    pub overloads: Mutex<BTreeMap<&'static str, u64>>,
    /// The requests that have no response yet.
    pub in_flight: Arc<Gauge>,
}

impl Requests {
    /// Records a request that completed `after` its arrival.
    pub fn record(&self, operation: Operation, error: Option<&Fault>, after: Duration) {
        let outcome = Outcome::of(error);
        self.outcomes[operation as usize][outcome as usize].add(1);
        if outcome == Outcome::Overloaded {
            // A leader of an earlier release names none.
            let cause = if let Some(Fault::Saturated { cause, .. }) = error {
                cause.as_str()
            } else {
                "unknown"
            };
            *self.overloads.lock().entry(cause).or_default() += 1;
        }
        if operation != Operation::Watch {
            self.durations[operation as usize].record(after);
        }
    }

    /// Counts a slow request.
    pub fn record_slow(&self, operation: Operation) {
        self.slow[operation as usize].add(1);
    }

    /// Returns the nonzero counts by operation and outcome.
    pub fn outcomes(&self) -> impl Iterator<Item = (Operation, Outcome, u64)> {
        let all = Operation::ALL.into_iter().zip(&self.outcomes);
        let all = all.flat_map(|(operation, counters)| {
            let each = Outcome::ALL.into_iter().zip(counters);
            each.map(move |(outcome, count)| (operation, outcome, count.get()))
        });
        all.filter(|(_, _, count)| *count > 0)
    }

    /// Returns the number of successful requests of the given kinds.
    pub fn succeeded(&self, operations: &[Operation]) -> u64 {
        operations.iter().map(|it| self.outcomes[*it as usize][Outcome::Ok as usize].get()).sum()
    }

    /// Returns the numbers of successful reads and writes.
    pub fn reads_and_writes(&self) -> (u64, u64) {
        let on_keys = |it: &Operation| !matches!(it, Operation::Watch | Operation::Admin);
        let (reads, writes): (Vec<_>, Vec<_>) =
            Operation::ALL.into_iter().filter(on_keys).partition(|it| it.is_read());
        (self.succeeded(&reads), self.succeeded(&writes))
    }

    /// Returns the number of writes that failed for a reason other than being invalid.
    pub fn failed_writes(&self) -> u64 {
        let failed = self.outcomes().filter(|(operation, outcome, _count)| {
            !operation.is_read()
                && !matches!(outcome, Outcome::Ok | Outcome::Refused | Outcome::Limited)
        });
        failed.map(|(_, _, count)| count).sum()
    }

    /// Returns the number of requests that were rejected for lack of capacity.
    pub fn overloaded(&self) -> u64 {
        self.outcomes.iter().map(|counts| counts[Outcome::Overloaded as usize].get()).sum()
    }

    /// Returns the latencies by operation.
    pub fn durations(&self) -> impl Iterator<Item = (Operation, Counts)> {
        let all = Operation::ALL.into_iter().zip(&self.durations);
        let all = all.map(|(operation, times)| (operation, times.counts()));
        all.filter(|(_, counts)| counts.count() > 0)
    }

    /// Returns the number of slow requests by operation.
    pub fn slow(&self) -> impl Iterator<Item = (Operation, u64)> {
        Operation::ALL.into_iter().zip(self.slow.iter().map(Counter::get))
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn counts_requests_by_operation_and_outcome() {
        let requests = Requests::default();
        let refused = Fault::BadInput { reason: "on purpose".to_owned() };
        requests.record(Operation::Put, None, Duration::from_millis(1));
        requests.record(Operation::Put, None, Duration::from_millis(1));
        requests.record(Operation::Admin, Some(&refused), Duration::ZERO);
        requests.record(Operation::Watch, None, Duration::from_secs(9));
        let found: Vec<_> = requests.outcomes().collect();
        let expected = [
            (Operation::Watch, Outcome::Ok, 1),
            (Operation::Put, Outcome::Ok, 2),
            (Operation::Admin, Outcome::Refused, 1),
        ];
        assert_eq!(found, expected);
        let timed: Vec<Operation> = requests.durations().map(|(operation, _)| operation).collect();
        assert_eq!(timed, [Operation::Put, Operation::Admin], "watches wait on purpose");
        requests.record(
            Operation::Put,
            Some(&Fault::NoLeader { node: NodeId::new(1).unwrap() }),
            Duration::ZERO,
        );
        assert_eq!((requests.reads_and_writes(), requests.failed_writes()), ((0, 2), 1));
    }

    #[test]
    fn dropping_guard_decrements_gauge() {
        let gauge = Arc::new(Gauge::default());
        let held = gauge.hold(3);
        assert_eq!(gauge.get(), 3);
        drop(held);
        assert_eq!(gauge.get(), 0);
    }
}
