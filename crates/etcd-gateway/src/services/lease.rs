//! etcd's Lease service: grants, renews, lists and revokes leases.

use std::{collections::BTreeMap, time::Duration};

use etcd_wire::messages::{
    HeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, Nothing,
};
use futures::{Stream, StreamExt as _, stream};
use kv_net::when_woken;
use kv_runtime::entropy;
use kv_state::{LONG_TTL_MS_MAX, access::Need};
use kv_types::{LeaseId, Response, Threshold, WriteOperation, calls};
use tonic::Code;

use crate::{
    caller::{Caller, end_with, signed},
    errors::{self, GrpcResult, mismatch},
    transport::reply::Charged,
};

/// The minimum TTL in seconds, as in etcd. A shorter lease would expire during every election.
const TTL_MIN: i64 = 2;

/// The maximum number of keep-alive requests in flight on one stream.
const IN_FLIGHT_MAX: Threshold = Threshold::new("renewals in flight", 256);

/// Renews the leases that a stream of requests names.
pub(crate) fn keep_alive(
    caller: Caller,
    requests: impl Stream<Item = GrpcResult<LeaseRequest>> + Send + 'static,
) -> impl Stream<Item = GrpcResult<LeaseKeepAliveResponse>> + Send + 'static {
    let (renewer, node) = (caller.clone(), caller.clone());
    // A stopping node still serves the renewals that have arrived. Over JSON, they are ordinary requests that no client repeats.
    let open = (Box::pin(requests), when_woken(async move { node.view().stopping().await }));
    let requests = stream::unfold(Some(open), |open| async {
        let (mut requests, mut stopping) = open?;
        kv_runtime::select! {
            biased;
            request = requests.next() => Some((request?, Some((requests, stopping)))),
            () = &mut stopping => Some((Err(errors::stopped()), None)),
        }
    });
    let responses = requests.map(move |request| {
        let caller = renewer.clone();
        async move { caller.renew(request?.id).await }
    });
    end_with(responses.buffered(IN_FLIGHT_MAX.get()), async move { caller.leader_lost().await })
}

/// Rounds milliseconds to the nearest second, etcd's unit for TTLs.
fn seconds(ms: u64) -> i64 {
    signed(Duration::from_millis(ms + 500).as_secs())
}

/// Returns a random lease id, which is positive like etcd's.
fn random_id() -> LeaseId {
    LeaseId((entropy() >> 1).max(1))
}

impl Caller {
    pub(crate) async fn grant(&self, request: LeaseGrantRequest) -> GrpcResult<LeaseGrantResponse> {
        let ttl_ms = request.ttl.max(TTL_MIN).cast_unsigned().saturating_mul(1_000);
        if ttl_ms > LONG_TTL_MS_MAX {
            let reason = "too large lease TTL";
            drop(self.reject(&kv_types::Fault::BadInput { reason: reason.to_owned() }));
            return Err(errors::error(Code::OutOfRange, reason));
        }
        // This node's revision stands in if the grant reports none, and must not be older than one that the client has seen
        // elsewhere. Catching up comes first because it can fail, which must not be reported for a lease that exists.
        self.refresh().await?;
        let lease = match request.id.cast_unsigned() {
            0 => random_id(),
            lease => LeaseId(lease),
        };
        let operation = WriteOperation::GrantLeaseAs { lease, ttl_ms };
        let (revision, _has_effect, response) = self.write_with_revision(operation).await?;
        match response {
            Response::Refused { .. } => {
                Err(errors::error(Code::FailedPrecondition, "lease already exists"))
            }
            Response::Lease { lease, ttl_ms } => Ok(LeaseGrantResponse {
                header: self.header(revision),
                id: signed(lease.0),
                ttl: seconds(ttl_ms),
                error: String::new(),
            }),
            _ => Err(mismatch()),
        }
    }

    pub(crate) async fn revoke(&self, request: LeaseRequest) -> GrpcResult<HeaderResponse> {
        let lease = LeaseId(request.id.cast_unsigned());
        let (revision, _count) = self.call(calls::revoke_lease(lease)).await?;
        Ok(HeaderResponse { header: self.header(revision) })
    }

    async fn renew(&self, id: i64) -> GrpcResult<LeaseKeepAliveResponse> {
        // A renewal must not wait for the disk, so the header has a local revision. A lease that is alive was so before the
        // renewal, and one that has ended stays so.
        let before = self.revision();
        let renewed = self.service().keep_alive(&self.ctx, LeaseId(id.cast_unsigned())).await;
        let ttl = seconds(renewed.map_err(|error| self.status(&error))?);
        let revision = if ttl > 0 { before } else { self.revision() };
        Ok(LeaseKeepAliveResponse { header: self.header(revision), id, ttl })
    }

    pub(crate) async fn time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> GrpcResult<Charged<LeaseTimeToLiveResponse>> {
        let lease = LeaseId(request.id.cast_unsigned());
        // A lease that is hidden from the user's listing must not look expired.
        self.authorize(Need::Something)?;
        // The keys and the revision are of one state. Only the remaining time comes from the leader.
        let read = self.service().lease(&self.ctx, lease, request.keys, self.timeout).await;
        let (mut revision, keys) = read.map_err(|error| self.status(&error))?;
        let mut found = None;
        if keys.is_some() {
            found = self.as_node().call(calls::lease(lease)).await?;
            if found.is_none() {
                // It has ended since, so report a state without it.
                revision = self.refresh().await?;
            }
        }
        let (keys, memory) = keys.filter(|_| found.is_some()).unwrap_or_default();
        let response = LeaseTimeToLiveResponse {
            header: self.header(revision),
            id: request.id,
            // etcd reports a missing lease with a TTL of -1.
            ttl: found.map_or(-1, |it| signed(it.left_ms / 1_000)),
            granted_ttl: found.map_or(0, |it| seconds(it.ttl_ms)),
            keys,
        };
        Ok(Charged { response, memory })
    }

    pub(crate) async fn leases(&self, _request: Nothing) -> GrpcResult<LeaseLeasesResponse> {
        // The leader's listing authorizes and orders the leases, but has no revision. They are therefore read again with one.
        let listed = self.call(calls::leases()).await?;
        let left_ms = BTreeMap::from_iter(listed.into_iter().map(|it| (it.lease, it.left_ms)));
        let read = self.service().lease_ids(self.timeout).await;
        let (revision, mut ids) = read.map_err(|error| self.status(&error))?;
        if !self.service().may_read_all(&self.ctx) {
            ids.retain(|id| left_ms.contains_key(id));
        }
        ids.sort_by_cached_key(|id| left_ms.get(id).copied().unwrap_or(u64::MAX));
        let leases = ids.into_iter().map(|id| LeaseRequest { id: signed(id.0) }).collect();
        Ok(LeaseLeasesResponse { header: self.header(revision), leases })
    }
}
