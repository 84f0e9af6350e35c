//! [`LiveAccess`]: the applied state that requests are checked against.

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwap;
use kv_types::TokenId;
use parking_lot::RwLock;

use super::{Access, Extensions, NOBODY, UserId};
use crate::model::partitions::MetaRow;

/// A shared handle to the applied users, roles, lease owners and token extensions.
#[derive(Clone, Debug, Default)]
pub struct LiveAccess(Arc<Live>);

#[derive(Debug, Default)]
struct Live {
    now: ArcSwap<Access>,
    /// The owners of leases that have one.
    lease_owners: RwLock<BTreeMap<u64, UserId>>,
    extensions: RwLock<Extensions>,
}

impl LiveAccess {
    /// Returns the current users and roles.
    #[inline]
    pub fn now(&self) -> Arc<Access> {
        self.0.now.load_full()
    }

    /// Returns the current [`Access::epoch`].
    #[inline]
    pub fn epoch(&self) -> u64 {
        self.0.now.load().epoch()
    }

    /// Returns the owner of a lease, or [`NOBODY`] if it has none or this node has not applied its grant.
    pub fn lease_owner(&self, lease: u64) -> UserId {
        self.0.lease_owners.read().get(&lease).copied().unwrap_or(NOBODY)
    }

    /// Returns the expiry that a token has been extended to, in milliseconds since the Unix epoch.
    pub fn token_expiry_ms(&self, token: TokenId) -> Option<u64> {
        self.0.extensions.read().expiry_ms(token)
    }

    /// Applies an `ExtendTokens`, and returns the rows to write.
    pub(crate) fn extend_tokens(&self, now_ms: u64, tokens: &[(TokenId, u64)]) -> Vec<MetaRow> {
        self.0.extensions.write().extend(now_ms, tokens)
    }

    pub(crate) fn replace_extensions(&self, extensions: Extensions) {
        *self.0.extensions.write() = extensions;
    }

    pub(crate) fn publish(&self, access: Arc<Access>) {
        self.0.now.store(access);
    }

    pub(crate) fn insert_lease(&self, lease: u64, owner: UserId) {
        if owner != NOBODY {
            self.0.lease_owners.write().insert(lease, owner);
        }
    }

    pub(crate) fn remove_lease(&self, lease: u64) {
        let has_owners = !self.0.lease_owners.read().is_empty();
        if has_owners {
            self.0.lease_owners.write().remove(&lease);
        }
    }

    pub(crate) fn replace_leases(&self, owners: BTreeMap<u64, UserId>) {
        *self.0.lease_owners.write() = owners;
    }
}
