//! Lease requests and lease commands, which only the leader handles.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kv_state::command;
use kv_types::{AdminResponse, Response};
use raft_core::Micros;

use super::Consensus;
use crate::{
    consensus::leases::{LeaderView, LeaseKeeper},
    io::Outputs,
};

/// A request to renew leases, or to list them.
#[derive(Debug)]
pub(super) struct LeaseRequest<W> {
    /// The leases to renew, or `None` to list those with an id in `listed`.
    pub(super) leases: Option<Vec<u64>>,
    pub(super) listed: RangeInclusive<u64>,
    pub(super) arrived_at: Micros,
    pub(super) waiter: W,
}

impl<W> Consensus<W> {
    /// Lists one lease. Call it like [`handle`](Self::handle), whose inputs cannot gain a variant.
    pub fn look_up_lease(&mut self, now: Micros, lease: u64, waiter: W) {
        self.now = self.now.max(now);
        self.queue_lease_request(LeaseRequest {
            leases: None,
            listed: lease..=lease,
            arrived_at: now,
            waiter,
        });
    }

    /// Returns the lease timers and the state that they depend on, if this node leads.
    fn leader_leases(&mut self) -> Option<(&mut LeaseKeeper, LeaderView<'_>)> {
        let view = LeaderView {
            now: self.now,
            leadership: self.clock.leadership()?,
            term: self.role.term,
            commit: self.raft.status().commit,
            level: self.applied.level,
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
            Some(_) => self.waiting_reads_max,
            None => self.waiting_reads_max.div_ceil(2),
        };
        if self.confirmed_lease_requests.len() < limit {
            self.queued_lease_requests.push(request);
        } else {
            self.rejected.push((request.waiter, self.overloaded()));
        }
    }

    /// Returns the expiries and extensions that are due.
    pub(super) fn take_lease_commands(&mut self) -> [Option<Bytes>; 2] {
        let applied = self.applied.index;
        if self.leases.deadline(applied).is_none_or(|at| self.now < at) {
            return [None, None];
        }
        let in_flight = self.renewals_in_flight();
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

    fn renewals_in_flight(&self) -> Vec<u64> {
        let confirmed = self.confirmed_lease_requests.iter().map(|(_index, request)| request);
        let requests = self.lease_requests.values().flatten().chain(confirmed);
        requests.flat_map(|request| request.leases.iter().flatten().copied()).collect()
    }

    /// Responds to the requests for which leadership is confirmed. Only a listing waits for its read index to be applied.
    pub(super) fn respond_to_lease_requests(&mut self, out: &mut Outputs<W>) {
        if self.confirmed_lease_requests.is_empty() {
            return;
        }
        let applied = self.applied.index;
        let confirmed = std::mem::take(&mut self.confirmed_lease_requests);
        let Some((leases, view)) = self.leader_leases() else {
            let error = self.not_leader(self.role.leader);
            self.rejected.extend(confirmed.into_iter().map(|(_, it)| (it.waiter, error.clone())));
            return;
        };
        let mut waiting = Vec::new();
        for (index, request) in confirmed {
            let response = match &request.leases {
                Some(ids) => {
                    leases.renew(&view, ids);
                    let ttls_ms: Option<_> = ids
                        .iter()
                        .map(|id| leases.promise(&view, *id, request.arrived_at))
                        .collect();
                    ttls_ms.map(|ttls_ms| AdminResponse::KeptAlive { ttls_ms })
                }
                None => (index <= applied)
                    .then(|| AdminResponse::Leases(leases.list(&view, request.listed.clone()))),
            };
            match response {
                Some(response) => out.answers.push((request.waiter, Ok(Response::Admin(response)))),
                None => waiting.push((index, request)),
            }
        }
        self.confirmed_lease_requests = waiting;
    }
}
