//! Adapts the results of the dispatcher to the client that has asked for them.

use kv_node::{base::read_request::ReadRequest, handle::data_age::BEHIND};
use kv_replica::Usage;
use kv_state::access::{Keys, Need};
use kv_types::{AdminResponse, Consistency, Fault, KeyRange, Listed, QuotaUse, other_lock_queue};

use super::{
    Service,
    admit::{Action, Pending},
};

impl Service {
    /// Adds what a reader cannot know to a listing, and removes what its client must not see.
    pub(super) async fn complete_listing(
        &self,
        pending: &Pending,
        response: &mut AdminResponse,
    ) -> Result<(), Fault> {
        if let AdminResponse::Space(page) = response
            && matches!(&pending.action, Action::Read(ReadRequest::Space(it)) if it.prefix.is_empty())
        {
            let Usage { used, quota, .. } = self.view().usage();
            page.0.quota = Some(QuotaUse { used_bytes: used, limit_bytes: quota });
        }
        if let AdminResponse::LockKeys(keys) = response {
            let auth = self.auth_of(&pending.ctx);
            // A client of the other kind of lock must wait for them, whether or not it may read them.
            let is_rival = |queue: &[u8]| {
                let own = KeyRange::prefix([&other_lock_queue(queue)[..], b"/"].concat());
                auth.permits(Need::Write(Keys::Range(&own)))
            };
            let is_rival = matches!(&pending.action, Action::Read(ReadRequest::LockKeys(Some(queue))) if is_rival(queue));
            keys.retain_mut(|it| {
                let may_read = auth.permits(Need::Read(Keys::One(&it.key)));
                if !may_read {
                    it.value.clear();
                }
                may_read || is_rival
            });
        }
        if let AdminResponse::Listed(Listed::Lease { keys: Some(keys), .. }) = response
            && !keys.is_empty()
            && let auth = self.auth_of(&pending.ctx)
            && !auth.permits(Need::Read(Keys::ALL))
        {
            let listed = std::mem::take(keys);
            let check = move || {
                auth.check_all(listed.iter().map(|key| Need::Read(Keys::One(key)))).map(|()| listed)
            };
            *keys = Box::pin(self.run_blocking(check)).await??;
        }
        if let AdminResponse::Leases(leases) = response {
            Box::pin(self.restrict_leases(&pending.auth, leases)).await?;
        }
        Ok(())
    }
}

/// Released native clients retry a storage error until their deadline, but `TooStale` only once on each node.
pub(super) fn make_lag_retryable(read: &ReadRequest, error: &mut Fault) {
    if let Fault::TooStale { node, .. } = *error
        && !matches!(read.consistency(), Consistency::Stale { .. })
    {
        *error = Fault::Storage { node, reason: BEHIND.to_owned() };
    }
}
