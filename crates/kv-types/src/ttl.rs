//! [`Ttls`]: the keys of a write that expire.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Fault, LeaseId, Nested, Revision, Transaction, TransactionOperation, Update};

/// The minimum TTL of a lease in milliseconds. A slow network would expire shorter ones.
pub const TTL_MS_MIN: u64 = 500;
/// The maximum TTL of a lease in milliseconds: one year.
pub const TTL_MS_MAX: u64 = 366 * 24 * 60 * 60 * 1000;
/// The maximum TTL of a lease with a client-chosen id in milliseconds, as in etcd.
pub const LONG_TTL_MS_MAX: u64 = 9_000_000_000_000;
/// The most leases that one write creates.
pub const DISTINCT_TTLS_MAX: usize = 256;

/// Checks the TTL of a lease whose id the store chooses.
///
/// # Errors
/// `BadInput`.
pub fn check_ttl(ttl_ms: u64) -> Result<(), Fault> {
    match ttl_ms {
        TTL_MS_MIN..=TTL_MS_MAX => Ok(()),
        _ => Err(Fault::BadInput { reason: "a lease lives 500 ms to 366 days".to_owned() }),
    }
}

/// Keys with their TTLs in milliseconds. If the write puts such a key, it attaches it to a new lease.
///
/// Keys with equal TTLs share a lease, which ends when its last key leaves it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ttls(#[serde(deserialize_with = "crate::decode_budget::counted")] pub Vec<(Bytes, u64)>);

impl Ttls {
    /// Returns whether no key expires.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the TTL of each lease that is needed.
    #[must_use]
    pub fn distinct(&self) -> BTreeSet<u64> {
        self.0.iter().map(|(_key, ttl_ms)| *ttl_ms).collect()
    }

    /// Checks that one write can create the leases.
    ///
    /// # Errors
    /// `BadInput`.
    pub fn check(&self) -> Result<(), Fault> {
        let distinct = self.distinct();
        if distinct.len() > DISTINCT_TTLS_MAX {
            let reason = format!("a write has at most {DISTINCT_TTLS_MAX} different TTLs");
            return Err(Fault::BadInput { reason });
        }
        distinct.into_iter().try_for_each(check_ttl)
    }

    /// Returns the lease of each key, given the lease of each TTL.
    #[must_use]
    pub fn leases(&self, by_ttl: &BTreeMap<u64, LeaseId>) -> KeyLeases<'_> {
        let lease_of = |ttl_ms| by_ttl.get(ttl_ms).copied();
        KeyLeases(self.0.iter().filter_map(|(key, ttl)| Some((&**key, lease_of(ttl)?))).collect())
    }
}

/// The leases that the writes of some revisions have created, including those that have ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CreatedLeases {
    /// The revision up to which they are complete.
    pub upto: Revision,
    /// Their ids, with their TTLs in milliseconds.
    pub ttls_ms: Vec<(LeaseId, u64)>,
}

/// The leases that have been created for [`Ttls`].
#[derive(Debug)]
pub struct KeyLeases<'a>(BTreeMap<&'a [u8], LeaseId>);

impl KeyLeases<'_> {
    /// Returns the put with the lease of its key.
    #[must_use]
    pub fn attach_update(&self, update: Update) -> Update {
        Update { lease: self.0.get(&*update.key).copied().unwrap_or(update.lease), ..update }
    }

    /// Returns the transaction with the lease of each key that it puts.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "other operations put no key")]
    pub fn attach_transaction(&self, transaction: Transaction) -> Transaction {
        let attach = |operation| match operation {
            TransactionOperation::Put { key, value, lease, return_previous } => {
                let lease = self.0.get(&*key).copied().unwrap_or(lease);
                TransactionOperation::Put { key, value, lease, return_previous }
            }
            TransactionOperation::Transaction(nested) => TransactionOperation::Transaction(
                Nested::new(self.attach_transaction(nested.into_inner())),
            ),
            other => other,
        };
        let Transaction { when, then, otherwise } = transaction;
        let [then, otherwise] = [then, otherwise].map(|it| it.into_iter().map(attach).collect());
        Transaction { when, then, otherwise }
    }
}
