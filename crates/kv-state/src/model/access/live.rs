//! [`LiveAccess`]: the applied state that requests are checked against.

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::{ArcSwap, Guard};
use kv_types::{LeaseId, TokenId};
use parking_lot::{Mutex, RwLock};

use super::{Access, Extensions, NOBODY, UserId};
use crate::model::{lease::LeaseTable, limits::UserLimits, partitions::MetaRow};

/// A shared handle to the applied users, roles, limits, lease owners and token extensions.
#[derive(Clone, Debug, Default)]
pub struct LiveAccess(Arc<Live>);

#[derive(Debug, Default)]
struct Live {
    /// The newer of `applied` and those that were adopted from the leader.
    now: ArcSwap<Access>,
    /// Its lock also orders the updates of `now`.
    applied: Mutex<Arc<Access>>,
    /// The owners of leases that have one.
    lease_owners: RwLock<BTreeMap<LeaseId, UserId>>,
    /// The number of leases that each user owns, including [`NOBODY`].
    lease_counts: RwLock<BTreeMap<UserId, u64>>,
    extensions: RwLock<Extensions>,
    limits: ArcSwap<UserLimits>,
}

impl LiveAccess {
    /// Returns the latest users and roles that this node knows.
    #[inline]
    pub fn now(&self) -> Arc<Access> {
        self.0.now.load_full()
    }

    /// Returns the users and roles that this node has applied.
    pub fn applied(&self) -> Arc<Access> {
        Arc::clone(&self.0.applied.lock())
    }

    /// Uses the leader's users and roles until this node has applied them, unless it knows newer ones.
    pub fn adopt(&self, access: Access) {
        let _applied = self.0.applied.lock();
        if access.is_newer_than(&self.0.now.load()) {
            self.0.now.store(Arc::new(access));
        }
    }

    /// Returns the current [`Access::epoch`].
    #[inline]
    pub fn epoch(&self) -> u64 {
        self.0.now.load().epoch()
    }

    /// Returns the owner of a lease, or [`NOBODY`] if it has none or this node has not applied its grant.
    pub fn lease_owner(&self, lease: LeaseId) -> UserId {
        self.0.lease_owners.read().get(&lease).copied().unwrap_or(NOBODY)
    }

    /// Returns the number of leases that each user owns.
    pub fn lease_counts(&self) -> BTreeMap<UserId, u64> {
        self.0.lease_counts.read().clone()
    }

    /// Returns the current limits of the users.
    #[inline]
    pub fn limits(&self) -> Guard<Arc<UserLimits>> {
        self.0.limits.load()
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
        let mut applied = self.0.applied.lock();
        let now = self.0.now.load();
        if Arc::ptr_eq(&now, &applied) || !now.is_newer_than(&access) {
            self.0.now.store(Arc::clone(&access));
        }
        *applied = access;
    }

    pub(crate) fn publish_limits(&self, limits: &Arc<UserLimits>) {
        self.0.limits.store(Arc::clone(limits));
    }

    /// Publishes a lease that has just been added to `leases`.
    pub(crate) fn insert_lease(&self, leases: &LeaseTable, lease: LeaseId, owner: UserId) {
        if owner != NOBODY {
            self.0.lease_owners.write().insert(lease, owner);
        }
        self.count_leases(leases, owner);
    }

    /// Publishes the end of a lease that has just been removed from `leases`.
    pub(crate) fn remove_lease(&self, leases: &LeaseTable, lease: LeaseId, owner: UserId) {
        if owner != NOBODY {
            self.0.lease_owners.write().remove(&lease);
        }
        self.count_leases(leases, owner);
    }

    /// Publishes the number of leases that `owner` has.
    pub(crate) fn count_leases(&self, leases: &LeaseTable, owner: UserId) {
        match leases.count_of(owner) {
            0 => self.0.lease_counts.write().remove(&owner),
            count => self.0.lease_counts.write().insert(owner, count),
        };
    }

    pub(crate) fn replace_leases(&self, leases: &LeaseTable) {
        *self.0.lease_owners.write() = leases.owners();
        self.0.lease_counts.write().clone_from(leases.counts());
    }
}
