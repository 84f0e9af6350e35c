//! Linearizable reads of leases and limits. Like those of keys, they go to the leader if this node lags.

use std::{slice, time::Duration};

use kv_node::base::read_request::{Listing, ReadRequest};
use kv_telemetry::audit::ResponseRecord;
use kv_types::{AdminResponse, Listed, Outcome, Response, calls::UnexpectedResponse};

use super::{
    Charge, Operation, RequestContext, Service,
    admit::{Action, Pending},
};

impl Service {
    /// Reads a lease on behalf of a client, who pays for its keys and must be allowed to read them.
    pub(super) async fn list(
        &self,
        ctx: &RequestContext,
        listing: Listing,
        timeout: Duration,
    ) -> Outcome<(Listed, Charge)> {
        let action = Action::Read(ReadRequest::Listing(listing));
        let audit = ResponseRecord::if_denied("inspect_lease");
        let pending =
            Pending::new(ctx, self.auth_of(ctx), Operation::Lease, action, audit, timeout);
        let mut settled = self.call_alone(pending).await;
        self.wait_for_memory(ctx, slice::from_mut(&mut settled)).await;
        Ok((listed(settled.answer?.into_response()?)?, settled.charge))
    }

    /// Reads a listing that the caller authorizes.
    pub(super) async fn list_internal(
        &self,
        listing: Listing,
        timeout: Duration,
    ) -> Outcome<Listed> {
        let read =
            |deadline| self.dispatcher.read_anywhere(ReadRequest::Listing(listing), deadline);
        listed(self.retry_read(timeout, read).await?)
    }
}

pub(super) fn listed(response: Response) -> Outcome<Listed> {
    let Response::Admin(AdminResponse::Listed(listed)) = response else {
        return Err(UnexpectedResponse.into());
    };
    Ok(listed)
}
