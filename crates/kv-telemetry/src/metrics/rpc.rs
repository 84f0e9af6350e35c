//! The calls of each gRPC method, for the `grpc_server_*` metrics of etcd's dashboards.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    Counter, Histogram,
    families::{Each, Families, Labels, label},
};

/// The status codes by number, as gRPC for Go names them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const CANCELED: usize = 1;

/// The counters of one method.
#[derive(Debug, Default)]
pub struct RpcMetrics {
    started: Counter,
    handled: [Counter; CODES.len()],
    durations: Histogram,
}

/// A call in progress. Dropping it counts it as handled: as canceled, unless it has been given a status.
#[derive(Debug)]
pub struct RpcCall {
    method: Arc<RpcMetrics>,
    begun: Instant,
    code: AtomicUsize,
}

impl RpcMetrics {
    /// Counts the start of a call.
    #[must_use]
    pub fn start(self: &Arc<Self>) -> RpcCall {
        self.started.add(1);
        RpcCall { method: Arc::clone(self), begun: Instant::now(), code: CANCELED.into() }
    }
}

impl RpcCall {
    /// Sets the gRPC status code with which the call ends.
    pub fn finish(&self, code: usize) {
        self.code.store(code, Ordering::Relaxed);
    }
}

impl Drop for RpcCall {
    fn drop(&mut self) {
        if let Some(handled) = self.method.handled.get(*self.code.get_mut()) {
            handled.add(1);
        }
        self.method.durations.record(self.begun.elapsed());
    }
}

/// The counters of all methods, by name and type. Only registration and scrapes take the lock.
#[derive(Debug, Default)]
pub struct Rpcs(Mutex<BTreeMap<(&'static str, &'static str), Arc<RpcMetrics>>>);

impl Rpcs {
    /// Returns the metrics of a method, which are exported from now on.
    pub fn register(&self, name: &'static str, kind: &'static str) -> Arc<RpcMetrics> {
        Arc::clone(self.0.lock().entry((name, kind)).or_default())
    }

    /// Adds the metrics of all methods to `families`.
    pub fn export(&self, families: &mut Families) {
        let (mut started, mut handled, mut durations) = (Vec::new(), Vec::new(), Vec::new());
        let methods = self.0.lock().clone();
        for ((name, kind), metrics) in methods {
            let (service, method) = name.split_once('/').unwrap_or_default();
            let labels: Labels = vec![
                label("grpc_method", method),
                label("grpc_service", service),
                label("grpc_type", kind),
            ];
            // `OK` is always present, because dashboards subtract the handled calls from the started ones.
            let codes = CODES.into_iter().zip(metrics.handled.iter().map(Counter::get));
            for (code, count) in codes.filter(|(code, count)| *count > 0 || *code == "OK") {
                handled.push(([&[label("grpc_code", code)], &*labels].concat(), count));
            }
            let counts = metrics.durations.counts();
            if counts.count() > 0 {
                durations.push((labels.clone(), counts));
            }
            started.push((labels, metrics.started.get()));
        }
        families.counter(
            "grpc_server_started",
            "Calls of the etcd API that have started.",
            Each(started),
        );
        families.counter(
            "grpc_server_handled",
            "Calls of the etcd API that have ended, by status.",
            Each(handled),
        );
        families.histogram(
            "grpc_server_handling_seconds",
            "Duration of the calls of the etcd API.",
            Each(durations),
        );
    }
}
