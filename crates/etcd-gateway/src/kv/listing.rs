//! [`ListingMemory`]: the reservation of a range response, which grows page by page.
//!
//! Listings that waited for memory while holding some could deadlock, so a listing first tries without waiting. If that
//! fails, it releases its reservation and restarts as the only listing that may wait.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use kv_net::Reservation;
use kv_service::{Charge, MemoryBudget, MemoryUse, Op};
use kv_types::{Fault, Overload, Request, Response, Threshold};
use tokio::time::timeout;

use crate::{caller::Caller, errors::GrpcResult};

/// The size up to which a listing needs no reservation.
const UNRESERVED_BYTES: Threshold =
    Threshold::new("unreserved listing", MemoryBudget::SMALL).at_least(64);
/// The memory that is left free for reading the next page, which reserves its own.
const PAGE_BYTES: usize = 8 << 20;
/// A gRPC message must stay below 2 GiB for etcd's client.
const RESPONSE_BYTES_MAX: usize = 2_000 << 20;

pub(crate) struct ListingMemory<'a> {
    caller: &'a Caller,
    may_wait: bool,
    /// Whether the listing has been charged as a read.
    is_charged: &'a AtomicBool,
    held: Charge,
}

impl<'a> ListingMemory<'a> {
    pub(crate) fn new(caller: &'a Caller, may_wait: bool, is_charged: &'a AtomicBool) -> Self {
        Self { caller, may_wait, is_charged, held: Charge::default() }
    }

    /// Reads the next page. Returns `None` if the listing must restart to wait for its memory.
    pub(crate) async fn read(&self, request: Request) -> GrpcResult<Option<(Response, Charge)>> {
        let (caller, holds_memory) = (self.caller, !self.may_wait && self.held.is_shared());
        let op = Op { holds_memory, ..caller.op(request) };
        let continued = self.is_charged.swap(true, Relaxed).then(|| caller.ctx.continued());
        match caller.service().call_charged(continued.as_ref().unwrap_or(&caller.ctx), op).await {
            Err(Fault::Saturated { .. }) if holds_memory => Ok(None),
            result => result.map(Some).map_err(|error| caller.status(&error)),
        }
    }

    /// Keeps the memory of a listing's only page.
    pub(crate) fn keep(&mut self, page: Charge) {
        self.held.merge(page);
    }

    /// Returns the size of the largest listing.
    pub(crate) fn limit(&self) -> usize {
        self.caller.service().memory().total().capacity().min(RESPONSE_BYTES_MAX)
    }

    /// Refuses a listing of `bytes` if it exceeds the limit.
    pub(crate) fn check(&self, bytes: usize) -> GrpcResult<()> {
        if bytes <= self.limit() {
            return Ok(());
        }
        Err(self.caller.reject(&Fault::ResponseExceedsMemory {
            node: self.caller.view().id(),
            size: bytes as u64,
            limit: self.limit() as u64,
        }))
    }

    /// Grows the reservation to `bytes`, leaving headroom for another page if `has_more`. Returns `false` if the memory
    /// does not become available in time.
    pub(crate) async fn grow(&mut self, bytes: usize, has_more: bool) -> GrpcResult<bool> {
        if bytes <= UNRESERVED_BYTES.get() {
            return Ok(true);
        }
        self.check(bytes)?;
        let share = self.caller.service().memory().share(MemoryUse::Responses);
        let headroom = PAGE_BYTES.min(share.capacity() / 4);
        let missing = bytes.min(share.capacity() - headroom).saturating_sub(self.held.bytes());
        let Some(more) = self.reserve(missing).await else { return Ok(false) };
        self.held.merge(more.into());
        Ok(!has_more
            || self.reserve(headroom.min(share.capacity() - self.held.bytes())).await.is_some())
    }

    async fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let (budget, limit) = (self.caller.service().memory(), self.caller.timeout);
        match self.may_wait {
            true => Box::pin(timeout(limit, budget.reserve_response(bytes))).await.ok(),
            false => budget.try_reserve_response(bytes),
        }
    }

    pub(crate) fn into_charge(self) -> Charge {
        self.held
    }
}

/// Runs `read` as the only listing that may wait for memory.
pub(crate) async fn with_exclusive_wait<T>(
    caller: &Caller,
    read: impl Future<Output = GrpcResult<Option<T>>>,
) -> GrpcResult<T> {
    let reject = || caller.reject(&Overload::ResponseMemory.at(caller.view().id()));
    let _guard = timeout(caller.timeout, caller.service().memory().large_response())
        .await
        .map_err(|_elapsed| reject())?;
    read.await?.ok_or_else(reject)
}
