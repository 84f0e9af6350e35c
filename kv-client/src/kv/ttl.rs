//! Writes whose keys expire.
//!
//! The write creates its leases itself, and each ends when its last key leaves it. If it has more TTLs than a request can carry,
//! the client grants them first, and they last for their TTL: it cannot tell whether a program has attached other keys.

#![expect(clippy::wildcard_enum_match_arm, reason = "only puts and transactions have TTLs")]

use std::collections::BTreeMap;
use std::time::Duration;

use kv_types::ttl::{Ttls, check_ttl};
use kv_types::{Growing, LeaseId, Response, Revision, WriteOperation, calls};

use crate::client::Client;
use crate::coordination::fence::Fence;
use crate::error::{Effect, Error, Result};

/// Returns a TTL in milliseconds, if a lease can have it.
pub(crate) fn checked_ms(ttl: Duration) -> Result<u64> {
    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    check_ttl(ttl_ms).map(|()| ttl_ms).map_err(|error| Error::from_wire(&error, Effect::None))
}

impl Client {
    /// Makes an update or a transaction in which the keys of `ttls` expire. The requests share the deadline of
    /// [the call](Self::start_call).
    pub(crate) async fn write_with_ttls(
        &self,
        operation: WriteOperation,
        ttls: Ttls,
        fence: Option<&Fence>,
    ) -> Result<Response> {
        let (operation, ttls) = self.prepare_write(operation, ttls, fence)?;
        if ttls.check().is_ok() {
            return self.send_write((operation, ttls), fence, None).await;
        }
        Box::pin(self.grant_and_write(operation, &ttls, fence)).await
    }

    async fn grant_and_write(
        &self,
        operation: WriteOperation,
        ttls: &Ttls,
        fence: Option<&Fence>,
    ) -> Result<Response> {
        let mut granted = BTreeMap::new();
        let write = async {
            for ttl_ms in ttls.distinct() {
                granted.insert(ttl_ms, self.lease(Duration::from_millis(ttl_ms)).await?.id());
            }
            let leases = ttls.leases(&granted);
            let operation = match operation {
                WriteOperation::Update(Growing(update)) => {
                    WriteOperation::Update(Growing(leases.attach_update(update)))
                }
                WriteOperation::Transaction(transaction) => {
                    WriteOperation::Transaction(leases.attach_transaction(transaction))
                }
                other => other,
            };
            self.send_write((operation, Ttls::default()), fence, None).await
        };
        let result = write.await;
        let is_unwritten = match &result {
            Ok(Response::Transaction { result, .. }) => !result.succeeded,
            Ok(response) => matches!(response, Response::Refused { .. }),
            Err(error) => error.is_rejection(),
        };
        for lease in granted.into_values().filter(|_| is_unwritten) {
            // If this fails too, the lease expires.
            drop(self.revoke_own_lease(lease).await);
        }
        result
    }
}

/// The leases that writes have created, which a backup records.
pub trait LeaseHistory {
    /// Returns the TTLs of the leases that the revisions after `after` and up to `upto` have created, even if those have ended.
    fn created_leases(
        &self,
        after: Revision,
        upto: Revision,
    ) -> impl Future<Output = Result<BTreeMap<LeaseId, u64>>> + Send;
}

impl LeaseHistory for Client {
    async fn created_leases(
        &self,
        mut after: Revision,
        upto: Revision,
    ) -> Result<BTreeMap<LeaseId, u64>> {
        let mut ttls_ms = BTreeMap::new();
        while after < upto {
            let page = self.manage(calls::created_leases(after, upto)).await?;
            ttls_ms.extend(page.ttls_ms);
            after = page.upto;
        }
        Ok(ttls_ms)
    }
}
