//! The threads that serve reads.

use std::{sync::Arc, time::Duration};

use kv_state::{LeaseView, ResponseAccount, StateReader, answer_bytes, read_on_account};
use kv_telemetry::Telemetry;
use kv_types::{AdminResponse, Fault, Growing, Listed, Outcome, Overload, Response};
use raft_core::NodeId;
use tokio::time::Instant;

use crate::{
    base::{
        holds::Hold,
        read_request::{CAUGHT_UP, Listing, ReadRequest},
    },
    cluster::ClusterHandle,
    handle::pending::ReadJob,
    read::gate::ReadGate,
};

/// A read that takes longer restarts on the long-read thread.
const SLICE: Duration = Duration::from_millis(20);

/// One of the threads that serve reads.
#[derive(Clone)]
pub(crate) struct Reader {
    pub(crate) node: NodeId,
    pub(crate) state: StateReader,
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) telemetry: Arc<Telemetry>,
    /// The limit on the response bytes of one native call. Further reads are rejected as overloaded, and the client retries
    /// them.
    pub(crate) answer_bytes_max: usize,
    /// The limit on the memory of one revision's events.
    pub(crate) revision_bytes_max: usize,
    /// The limit on the memory of a lease's keys.
    pub(crate) listing_bytes_max: usize,
    pub(crate) gate: Arc<ReadGate>,
}

impl Reader {
    /// Serves lookups until the gate is closed.
    pub(crate) fn serve_lookups(self) {
        while let Ok(job) = kv_runtime::thread::recv(&self.gate.queues.lookups) {
            self.serve(job, Some(SLICE));
        }
    }

    /// Serves scans until the gate is closed.
    pub(crate) fn serve_scans(self) {
        while let Some((job, _running)) = self.gate.queues.scans.pop() {
            self.serve(job, Some(SLICE));
        }
    }

    /// Serves long reads until the gate is closed.
    pub(crate) fn serve_long_reads(self) {
        while let Some((job, _running)) = self.gate.queues.long_reads.pop() {
            self.serve(job, None);
        }
    }

    /// Serves a job, and queues the reads that exceed `slice` as long ones.
    fn serve(&self, mut job: ReadJob, slice: Option<Duration>) {
        let (node, begun) = (self.node, Instant::now());
        job.dequeued(begun);
        if job.is_expired(begun) {
            return job.fail(&Fault::Timeout { node });
        }
        let until = slice.map_or(job.deadline(), |slice| job.deadline().min(begun + slice));
        let (mut bytes, shares_frame) = (0_usize, job.shares_frame());
        let (charge, mut charged_until) = (job.meter(), begun);
        let rest = job.execute(|request, account| {
            if shares_frame && bytes > self.answer_bytes_max {
                return Some(Err(Overload::BatchSize.at(node)));
            }
            let answer = self.read(request, account, until.into_std());
            // Before the response wakes the caller, who accounts for it.
            let now = Instant::now();
            charge(now - std::mem::replace(&mut charged_until, now));
            if slice.is_some() && matches!(answer, Err(Fault::Timeout { .. })) {
                return None;
            }
            bytes = bytes.saturating_add(answer.as_ref().map_or(0, answer_bytes));
            Some(answer)
        });
        let took = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.telemetry.metrics.read_time_us.add(took);
        if let Some(rest) = rest {
            self.gate.queues.push_long(rest);
        }
    }

    fn read(
        &self,
        request: &ReadRequest,
        account: &dyn ResponseAccount,
        until: std::time::Instant,
    ) -> Outcome<Response> {
        match request {
            ReadRequest::Barrier => Ok(CAUGHT_UP),
            ReadRequest::Get(get) => self.state.get(get),
            ReadRequest::Range(range) => self.state.range_until(range, Some(until)),
            ReadRequest::Changes(request, hold) => {
                let pin = hold.as_ref().and_then(Hold::pin);
                self.state.changes_on_account(
                    request,
                    pin.as_ref(),
                    Some(until),
                    account,
                    self.revision_bytes_max,
                )
            }
            ReadRequest::Transaction(transaction, _) => {
                read_on_account(&self.state, transaction, account)
            }
            ReadRequest::Stamps(changes) => self.state.stamps(changes),
            ReadRequest::RevisionAt(unix_ms) => self.state.revision_at(*unix_ms),
            ReadRequest::Backups => {
                Ok(Response::Admin(AdminResponse::Backups(Growing(self.state.backups()))))
            }
            ReadRequest::Space(request) => Ok(Response::Admin(AdminResponse::Space(Growing(
                self.state.space(request, until)?,
            )))),
            ReadRequest::Held(request) => {
                Self { state: self.state.with_held_history(), ..self.clone() }
                    .read(request, account, until)
            }
            ReadRequest::TokenExpiry(token) => {
                let expiry = Listed::TokenExpiry(self.state.access().token_expiry_ms(*token));
                Ok(Response::Admin(AdminResponse::Listed(expiry)))
            }
            ReadRequest::Listing(listing) => {
                Ok(Response::Admin(AdminResponse::Listed(self.list(*listing, account, until)?)))
            }
            ReadRequest::Access => {
                let report = self.state.access().now().report();
                Ok(Response::Admin(AdminResponse::Access(Growing(report))))
            }
            ReadRequest::AccessBackup => {
                let backup = self.state.access().now().backup();
                Ok(Response::Admin(AdminResponse::AccessBackup(backup)))
            }
            ReadRequest::LockKeys(queue) => {
                let keys = match queue {
                    Some(queue) => Vec::from_iter(self.state.lock_key_in(queue)?),
                    None => self.state.lock_keys(until)?,
                };
                Ok(Response::Admin(AdminResponse::LockKeys(keys)))
            }
            // The current membership is at least as new as the applied state, because it takes effect when it is
            // appended.
            ReadRequest::Members => Ok(Response::Admin(AdminResponse::Members {
                revision: self.state.applied().revision,
                members: kv_replica::members(self.cluster.current().membership()),
            })),
        }
    }

    fn list(
        &self,
        listing: Listing,
        account: &dyn ResponseAccount,
        until: std::time::Instant,
    ) -> Outcome<Listed> {
        let state = &self.state;
        match listing {
            Listing::Lease(lease) => LeaseView::new(state, lease).list(),
            Listing::LeaseKeys(lease) => {
                LeaseView::new(state, lease).list_with_keys(account, self.listing_bytes_max, until)
            }
            Listing::LeaseIds => {
                state.lease_ids().map(|(revision, ids)| Listed::LeaseIds { revision, ids })
            }
            Listing::CreatedLeases { after, upto } => {
                let created = state.created_leases(after, upto)?;
                Ok(Listed::CreatedLeases { upto: created.upto, ttls_ms: created.ttls_ms })
            }
            Listing::Limits => state.limits().map(Listed::Limits),
        }
    }
}
