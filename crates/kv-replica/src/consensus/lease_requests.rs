//! Lease requests and lease commands, which only the leader handles.

use std::{collections::BTreeMap, ops::RangeInclusive};

use bytes::Bytes;
use kv_state::command;
use kv_types::{AdminResponse, Fault, LeaseId, Overload};
use raft_core::{LogIndex, Micros, NodeId, Ticket};

use super::Consensus;
use crate::consensus::leases::{LeaderView, LeaseKeeper, Promise, REVOCATION_WAIT};

/// A request to renew leases, or to list them.
#[derive(Debug)]
pub(super) struct LeaseRequest<W> {
    /// The leases to renew, or `None` to list those with an id in `listed`.
    pub(super) leases: Option<Vec<LeaseId>>,
    pub(super) listed: RangeInclusive<LeaseId>,
    pub(super) arrived_at: Micros,
    pub(super) waiter: W,
}

/// The lease requests from their arrival until their response, by stage.
#[derive(Debug)]
pub(super) struct LeaseRequests<W> {
    /// Received since the last flush.
    pub(super) queued: Vec<LeaseRequest<W>>,
    /// Waiting for a quorum to confirm leadership.
    submitted: BTreeMap<Ticket, Vec<LeaseRequest<W>>>,
    /// Confirmed, each with an upper bound on what any node had committed when it arrived.
    confirmed: Vec<(LogIndex, LeaseRequest<W>)>,
}

impl<W> LeaseRequests<W> {
    pub(super) const fn new() -> Self {
        Self { queued: Vec::new(), submitted: BTreeMap::new(), confirmed: Vec::new() }
    }

    pub(super) fn submit(&mut self, ticket: Ticket) {
        self.submitted.insert(ticket, std::mem::take(&mut self.queued));
    }

    pub(super) fn take_submitted(&mut self, ticket: Ticket) -> Vec<LeaseRequest<W>> {
        self.submitted.remove(&ticket).unwrap_or_default()
    }

    pub(super) fn confirm(&mut self, ticket: Ticket, index: LogIndex) {
        let requests = self.take_submitted(ticket);
        self.confirmed.extend(requests.into_iter().map(|it| (index, it)));
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = W> {
        let confirmed = self.confirmed.drain(..).map(|(_index, request)| request);
        let submitted = std::mem::take(&mut self.submitted).into_values().flatten();
        self.queued.drain(..).chain(submitted).chain(confirmed).map(|request| request.waiter)
    }

    fn renewals_in_flight(&self) -> Vec<LeaseId> {
        let confirmed = self.confirmed.iter().map(|(_index, request)| request);
        let requests = self.submitted.values().flatten().chain(confirmed);
        requests.flat_map(|request| request.leases.iter().flatten().copied()).collect()
    }
}

impl<W> Consensus<W> {
    /// Returns the lease timers and the state that they depend on, if this node leads.
    fn leader_leases(&mut self) -> Option<(&mut LeaseKeeper, LeaderView<'_>)> {
        let view = LeaderView {
            now: self.now,
            leadership: self.clock.leadership()?,
            commit: self.raft.status().commit,
            backlog: &self.backlog,
        };
        Some((&mut self.leases, view))
    }

    /// Counts a renewal at once, and queues the request until a quorum has confirmed this leader.
    pub(super) fn queue_lease_request(&mut self, request: LeaseRequest<W>) {
        if let Some(ids) = &request.leases
            && let Some((leases, view)) = self.leader_leases()
        {
            leases.renew(&view, ids);
        }
        // Listings pile up while apply is stalled, and must leave capacity for renewals.
        let limit = match request.leases {
            Some(_) => self.reads.len_max,
            None => self.reads.len_max.div_ceil(2),
        };
        if self.lease_requests.confirmed.len() < limit {
            self.lease_requests.queued.push(request);
        } else {
            self.rejected.push((request.waiter, self.overloaded(Overload::ReadQueue)));
        }
    }

    /// Returns the expiries and extensions that are due.
    pub(super) fn take_lease_commands(&mut self) -> [Option<Bytes>; 2] {
        let applied = self.applied.index;
        if self.leases.deadline(applied, &self.backlog).is_none_or(|at| self.now < at) {
            return [None, None];
        }
        let in_flight = self.lease_requests.renewals_in_flight();
        let Some((leases, view)) = self.leader_leases() else { return [None, None] };
        // A client may send no further renewal until it has a response.
        leases.renew(&view, &in_flight);
        let expired = leases.take_expired(&view, applied);
        let extended = leases.take_extended(view.now);
        [
            (!expired.is_empty()).then(|| command::end_leases(&expired)),
            (!extended.is_empty()).then(|| command::extend_leases(&extended)),
        ]
    }

    /// Responds to the requests for which leadership is confirmed. Only a listing waits for its read index to be applied.
    pub(super) fn respond_to_lease_requests(&mut self) {
        if self.lease_requests.confirmed.is_empty() {
            return;
        }
        let (node, applied) = (self.node_id, self.applied.index);
        let confirmed = std::mem::take(&mut self.lease_requests.confirmed);
        let Some((leases, view)) = self.leader_leases() else {
            let error = self.not_leader(self.role.leader);
            self.rejected.extend(confirmed.into_iter().map(|(_, it)| (it.waiter, error.clone())));
            return;
        };
        let (mut served, mut waiting) = (Vec::new(), Vec::new());
        for (index, request) in confirmed {
            let response = match &request.leases {
                Some(ids) => {
                    leases.renew(&view, ids);
                    respond_to_renewal(node, leases, &view, ids, (request.arrived_at, index))
                }
                None => (index <= applied)
                    .then(|| Ok(AdminResponse::Leases(leases.list(&view, request.listed.clone())))),
            };
            match response {
                Some(response) => served.push((request.waiter, response)),
                None => waiting.push((index, request)),
            }
        }
        self.served.append(&mut served);
        self.lease_requests.confirmed = waiting;
    }
}

/// Returns the response to a renewal of `ids`, or `None` if it has to wait.
///
/// A response cannot omit a lease. If only some are undecided, the request times out early, so that the caller can renew
/// the others separately.
fn respond_to_renewal(
    node: NodeId,
    leases: &LeaseKeeper,
    view: &LeaderView<'_>,
    ids: &[LeaseId],
    arrival: (Micros, LogIndex),
) -> Option<Result<AdminResponse, Fault>> {
    let mut ttls_ms = Vec::with_capacity(ids.len());
    for id in ids {
        match leases.promise(view, *id, arrival) {
            Promise::Ttl(ttl_ms) => ttls_ms.push(ttl_ms),
            Promise::Undecided => {}
            Promise::NotYet => return None,
        }
    }
    if ttls_ms.len() == ids.len() {
        return Some(Ok(AdminResponse::KeptAlive { ttls_ms }));
    }
    let is_overdue = arrival.0.after(REVOCATION_WAIT) <= view.now;
    (is_overdue && !ttls_ms.is_empty()).then_some(Err(Fault::Timeout { node }))
}
