//! [`ReadRequest`]: everything that is served from the applied state.

use std::sync::Arc;

use bytes::Bytes;
use kv_types::{
    AdminResponse, CompareKeys, Consistency, GetRequest, LeaseId, Listed, OrderedOperation,
    OrderedTransaction, RangeRequest, Response, Revision, SpaceRequest, TokenId, WatchRequest,
};
use serde::{Deserialize, Serialize};

use super::holds::Hold;

/// The response to a [`ReadRequest::Barrier`].
pub(crate) const CAUGHT_UP: Response = Response::Admin(AdminResponse::Listed(Listed::CaughtUp));

/// A read of the applied state. Followers forward it in its serialized form, so new variants go at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ReadRequest {
    /// A read-only transaction.
    Transaction(Arc<OrderedTransaction>, Consistency),
    /// One key.
    Get(GetRequest),
    /// A range.
    Range(RangeRequest),
    /// Nothing: the caller only waits until this node has caught up.
    Barrier,
    /// The members of the cluster.
    Members,
    /// Users and roles.
    Access,
    /// Users and roles, including password hashes.
    AccessBackup,
    /// The keys of all locks, or one key of a queue.
    LockKeys(Option<Bytes>),
    /// The times and authors of changes.
    Stamps(Arc<[(Revision, Bytes)]>),
    /// The revision at a Unix time in milliseconds.
    RevisionAt(u64),
    /// Watch events, and the history that is held for them.
    Changes(WatchRequest, #[serde(skip)] Option<Hold>),
    /// The backups on record, and the incarnation.
    Backups,
    /// The space by key prefix.
    Space(SpaceRequest),
    /// A `Range` or `Changes` that also sees the history that backups hold.
    Held(Box<Self>),
    /// The expiry that a token has been extended to.
    TokenExpiry(TokenId),
    /// Leases or limits.
    Listing(Listing),
}

/// The request for a [`Listed`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Listing {
    /// Whether a lease exists.
    Lease(LeaseId),
    /// A lease with its keys.
    LeaseKeys(LeaseId),
    /// The ids of all leases.
    LeaseIds,
    /// The leases that a range of revisions has created.
    CreatedLeases {
        /// The revision before the range.
        after: Revision,
        /// Its last revision.
        upto: Revision,
    },
    /// The limits.
    Limits,
}

impl ReadRequest {
    /// Encodes the request for the leader.
    pub(crate) fn encode(&self) -> Bytes {
        postcard::to_vec(self).expect("serializing plain data cannot fail").into()
    }

    /// Returns whether the read may cover many keys or revisions.
    pub(crate) fn is_scan(&self) -> bool {
        match self {
            Self::Range(RangeRequest { range, .. }) => range.single_key().is_none(),
            Self::Transaction(transaction, _) => {
                !transaction.operations().all(reads_one_key)
                    || transaction.when.iter().any(|it| matches!(it.keys, CompareKeys::Range(_)))
            }
            Self::Changes(..) | Self::Held(_) | Self::Stamps(_) | Self::LockKeys(None) => true,
            Self::Space(_) => true,
            Self::Listing(listing) => !matches!(listing, Listing::Lease(_)),
            Self::Get(_) | Self::LockKeys(Some(_)) | Self::RevisionAt(_) => false,
            Self::Members | Self::Access | Self::AccessBackup | Self::Backups => false,
            Self::Barrier | Self::TokenExpiry(_) => false,
        }
    }

    /// Returns how recent the data must be.
    pub const fn consistency(&self) -> Consistency {
        match self {
            Self::Get(GetRequest { consistency, .. })
            | Self::Range(RangeRequest { consistency, .. })
            | Self::Space(SpaceRequest { consistency, .. })
            | Self::Transaction(_, consistency) => *consistency,
            Self::Members | Self::Access | Self::AccessBackup => Consistency::Linearizable,
            Self::LockKeys(_) | Self::Stamps(_) | Self::RevisionAt(_) => Consistency::Linearizable,
            Self::Barrier | Self::Backups | Self::Held(_) => Consistency::Linearizable,
            Self::TokenExpiry(_) | Self::Listing(_) => Consistency::Linearizable,
            // A watch request carries its own position.
            Self::Changes(..) => Consistency::Stale { max_age_ms: None },
        }
    }
}

fn reads_one_key(operation: &OrderedOperation) -> bool {
    matches!(operation, OrderedOperation::Read(read) if read.range.single_key().is_some())
}

#[cfg(test)]
mod tests {
    use kv_types::{Check, Compare, KeyRange};

    use super::*;

    /// A rolling upgrade depends on the order of the variants. Their contents are wire types, which have golden files.
    #[test]
    fn variants_keep_their_numbers() {
        let (consistency, range) = (Consistency::AtLeast(Revision(5)), KeyRange::prefix("k"));
        let get = ReadRequest::Get(GetRequest { key: "k".into(), revision: None, consistency });
        let projection = kv_types::Projection::Count;
        let range = RangeRequest {
            range,
            limit: None,
            reverse: false,
            projection,
            revision: None,
            consistency,
        };
        let requests = [
            ReadRequest::Transaction(Arc::default(), consistency),
            get.clone(),
            ReadRequest::Range(range),
            ReadRequest::Barrier,
            ReadRequest::Members,
            ReadRequest::Access,
            ReadRequest::AccessBackup,
            ReadRequest::LockKeys(None),
            ReadRequest::Stamps(Arc::default()),
            ReadRequest::RevisionAt(9),
            ReadRequest::Backups,
            ReadRequest::Held(Box::new(get)),
            ReadRequest::TokenExpiry(TokenId { user: 3, expires: 9 }),
            ReadRequest::Listing(Listing::Limits),
        ];
        assert_eq!(
            requests.map(|it| it.encode()[0]),
            [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 11, 13, 14, 15]
        );
    }

    #[test]
    fn comparing_a_range_is_a_scan() {
        let is_scan = |keys| {
            let when = vec![Compare { keys, check: Check::Exists }];
            let transaction = OrderedTransaction { when, ..OrderedTransaction::default() };
            ReadRequest::Transaction(Arc::new(transaction), Consistency::Linearizable).is_scan()
        };
        assert!(is_scan(CompareKeys::Range(KeyRange { start: "a".into(), end: None })));
        assert!(!is_scan(CompareKeys::One("a".into())));
    }
}
