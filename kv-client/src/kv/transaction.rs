//! Transactions: conditions, and two lists of operations, of which one is applied atomically. Start at [`Txn`].
//!
//! * Conditions and reads see the state before the transaction. All its writes have the same revision.
//! * A transaction that could write a key twice is refused, unless its operations are applied [in order](Txn::in_order).
//! * By default, the limits are 10,000 operations and 16 MiB of keys and values.

#![expect(clippy::wildcard_enum_match_arm, reason = "any other response is a bug in the node")]

use std::time::Duration;

use kv_types::{
    Check, Compare, CompareKeys, KeyRange, KeyValue, LeaseId, Nested, Projection, Relation,
    Response, Revision, Transaction, TransactionOperation, TransactionResult, WriteOperation,
};

use crate::client::Client;
use crate::coordination::fence::Fence;
use crate::coordination::guard::LockGuard;
use crate::coordination::lease::Lease;
use crate::error::{Effect, Result, mismatch};
use crate::kv::keys::IntoBytes;
use crate::kv::operation::{Conditional, Cursor, Deleted, Page, Written};
use crate::kv::txn_ordered::{convert_results, ordered};

/// The subject of a condition: a key, or each key of a range.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{Relation, transaction::key};
///
/// let written = kv.put("job/1", "new").await?;
/// let job = || key("job/1");
/// let known = [
///     job().exists(),
///     job().value("new"),
///     job().value_is(Relation::Less, "old"),
///     job().revision(written.revision),
///     job().revision_is(Relation::Greater, kv_client::Revision::FIRST),
///     job().created_is(Relation::Equal, written.revision),
///     job().version_is(Relation::Less, 2),
///     job().lease(kv_client::LeaseId::NONE),
///     key("job/2").absent(),
/// ];
/// assert!(kv.txn().when(known).commit().await?.is_applied());
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Subject(CompareKeys);

/// Starts a condition on a key. If the key does not exist, its revisions, version and lease count as 0, and it has no
/// value.
///
/// [Example](Subject)
pub fn key(key: impl IntoBytes) -> Subject {
    Subject(CompareKeys::One(key.into_bytes()))
}

/// Starts a condition on each key of a range. An empty range counts as a single key that does not exist.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{prefix, transaction::{each_of, put}};
///
/// kv.put("job/1", "done").await?;
/// kv.put("job/2", "done").await?;
/// let all_done = each_of(prefix("job/")).value("done");
/// let done = kv.txn().when([all_done]).then([put("report", "all done")]).commit().await?;
/// assert!(done.is_applied());
/// # Ok(()) });
/// ```
#[must_use]
pub fn each_of(range: KeyRange) -> Subject {
    Subject(CompareKeys::Range(range))
}

impl Subject {
    fn check(self, check: Check) -> Compare {
        Compare { keys: self.0, check }
    }

    /// Requires the key to exist. [Example](Self)
    #[must_use]
    pub fn exists(self) -> Compare {
        self.check(Check::Exists)
    }

    /// Requires the key to be absent. [Example](Self)
    #[must_use]
    pub fn absent(self) -> Compare {
        self.check(Check::Absent)
    }

    /// Requires the value to equal `value`. [Example](Self)
    pub fn value(self, value: impl IntoBytes) -> Compare {
        self.check(Check::Value(Relation::Equal, value.into_bytes()))
    }

    /// Compares the value with `value`, byte by byte. [Example](Self)
    pub fn value_is(self, relation: Relation, value: impl IntoBytes) -> Compare {
        self.check(Check::Value(relation, value.into_bytes()))
    }

    /// Requires the key to have been last changed at `revision`. [Example](Self)
    #[must_use]
    pub fn revision(self, revision: Revision) -> Compare {
        self.revision_is(Relation::Equal, revision)
    }

    /// Compares the revision of the key's last change with `revision`. [Example](Self)
    #[must_use]
    pub fn revision_is(self, relation: Relation, revision: Revision) -> Compare {
        self.check(Check::ModRevision(relation, revision))
    }

    /// Compares the revision that created the key with `revision`. [Example](Self)
    #[must_use]
    pub fn created_is(self, relation: Relation, revision: Revision) -> Compare {
        self.check(Check::CreateRevision(relation, revision))
    }

    /// Compares the key's version with `version`. It is 1 for a new key, and increases with each write. [Example](Self)
    #[must_use]
    pub fn version_is(self, relation: Relation, version: u64) -> Compare {
        self.check(Check::Version(relation, version))
    }

    /// Requires the key to be attached to this lease; 0 for none. [Example](Self)
    #[must_use]
    pub fn lease(self, lease: LeaseId) -> Compare {
        self.check(Check::Lease(Relation::Equal, lease))
    }
}

/// An operation of a transaction. Created by [`put`], [`delete`], [`delete_range`], [`get`], [`range`], [`count`] and
/// [`either`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{prefix, transaction::{count, delete, delete_range, get, put, range}};
///
/// kv.put("job/1", "new").await?;
/// let done = kv
///     .txn()
///     .then([
///         put("job/2", "new").previous(),
///         delete("job/1").previous(),
///         delete_range(prefix("tmp/")),
///         get("job/1"),
///         range(prefix("job/")).reverse().limit(10).keys_only(),
///         count(prefix("job/")),
///     ])
///     .commit()
///     .await?;
/// // Reads see the state before the transaction.
/// assert!(done.results[3].found().is_some());
/// # Ok(()) });
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation(TransactionOperation);

/// Returns an operation as it is sent.
#[must_use]
pub const fn as_sent(operation: &Operation) -> &TransactionOperation {
    &operation.0
}

/// Stores a value.
///
/// [Example](Operation)
pub fn put(key: impl IntoBytes, value: impl IntoBytes) -> Operation {
    let (key, value) = (key.into_bytes(), value.into_bytes());
    Operation(TransactionOperation::Put {
        key,
        value,
        lease: LeaseId::NONE,
        return_previous: false,
    })
}

/// Deletes a key.
///
/// [Example](Operation)
pub fn delete(key: impl IntoBytes) -> Operation {
    Operation(TransactionOperation::Delete { key: key.into_bytes(), return_previous: false })
}

/// Deletes all keys of a range.
///
/// [Example](Operation)
#[must_use]
pub fn delete_range(range: KeyRange) -> Operation {
    Operation(TransactionOperation::DeleteRange { range })
}

/// Reads a key.
///
/// [Example](Operation)
pub fn get(key: impl IntoBytes) -> Operation {
    Operation(TransactionOperation::Get { key: key.into_bytes() })
}

/// Reads a page of a range.
///
/// [Example](Operation)
#[must_use]
pub fn range(range: KeyRange) -> Operation {
    let projection = Projection::KeyValues;
    Operation(TransactionOperation::Range { range, limit: None, reverse: false, projection })
}

/// Counts the keys of a range.
///
/// [Example](Operation)
#[must_use]
pub fn count(range: KeyRange) -> Operation {
    let projection = Projection::Count;
    Operation(TransactionOperation::Range { range, limit: None, reverse: false, projection })
}

/// Nests a transaction: conditions, and two lists of operations.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::transaction::{either, key, put};
///
/// // Two independent decisions, at one revision.
/// kv.txn()
///     .then([
///         either([key("a").exists()], [put("a/seen", "yes")], [put("a", "new")]),
///         either([key("b").exists()], [put("b/seen", "yes")], [put("b", "new")]),
///     ])
///     .commit()
///     .await?;
/// assert_eq!(kv.count(kv_client::all()).await?.count, 2);
/// # Ok(()) });
/// ```
pub fn either(
    when: impl IntoIterator<Item = Compare>,
    then: impl IntoIterator<Item = Operation>,
    otherwise: impl IntoIterator<Item = Operation>,
) -> Operation {
    let nested = transaction(when, then, otherwise);
    Operation(TransactionOperation::Transaction(Nested::new(nested)))
}

impl Operation {
    /// Attaches the key of a put to this lease.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use std::time::Duration;
    /// use kv_client::transaction::put;
    ///
    /// let alive = kv.lease(Duration::from_secs(10)).keep_alive().await?;
    /// let here = [put("worker/7", "here").lease(&alive), put("worker/7/load", "0").lease_id(alive.id())];
    /// kv.txn().then(here).commit().await?;
    /// assert_eq!(alive.revoke().await?.count, 2);
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn lease(self, lease: &Lease) -> Self {
        self.lease_id(lease.id())
    }

    /// Attaches the key of a put to a lease by its id. [Example](Self::lease)
    #[must_use]
    pub fn lease_id(mut self, id: LeaseId) -> Self {
        if let TransactionOperation::Put { lease, .. } = &mut self.0 {
            *lease = id;
        }
        self
    }

    /// Makes a put or a delete also return the previous value. [Example](Self)
    #[must_use]
    pub fn previous(mut self) -> Self {
        if let TransactionOperation::Put { return_previous, .. }
        | TransactionOperation::Delete { return_previous, .. } = &mut self.0
        {
            *return_previous = true;
        }
        self
    }

    /// Limits the number of keys that a range returns. [Example](Self)
    #[must_use]
    pub fn limit(mut self, most: u64) -> Self {
        if let TransactionOperation::Range { limit, .. } = &mut self.0 {
            *limit = Some(most);
        }
        self
    }

    /// Makes a range return its keys in reverse order. [Example](Self)
    #[must_use]
    pub fn reverse(mut self) -> Self {
        if let TransactionOperation::Range { reverse, .. } = &mut self.0 {
            *reverse = true;
        }
        self
    }

    /// Makes a range omit the values. [Example](Self)
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        if let TransactionOperation::Range { projection, .. } = &mut self.0 {
            *projection = Projection::KeysOnly;
        }
        self
    }
}

fn transaction(
    when: impl IntoIterator<Item = Compare>,
    then: impl IntoIterator<Item = Operation>,
    otherwise: impl IntoIterator<Item = Operation>,
) -> Transaction {
    let list = |operations: Vec<Operation>| operations.into_iter().map(|it| it.0).collect();
    Transaction {
        when: when.into_iter().collect(),
        then: list(then.into_iter().collect()),
        otherwise: list(otherwise.into_iter().collect()),
    }
}

/// A transaction. Created by [`Client::txn`]; nothing happens until it is committed.
///
/// Once it [has conditions](Self::when), it is a `Txn<true>`, which can be refused, so its `commit` returns an [`Outcome`].
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use std::time::Duration;
/// use kv_client::{Conditional, transaction::{get, key, put}};
///
/// kv.put("job/1", "hers").await?;
/// let taken = kv
///     .txn()
///     .when([key("job/1").absent()])
///     .then([put("job/1", "mine")])
///     .otherwise([get("job/1")])
///     .timeout(Duration::from_secs(1))
///     .commit()
///     .await?;
/// let Conditional::Refused { current, .. } = taken else { return Err("it is hers".into()) };
/// assert!(current[0].found().is_some_and(|job| job.value == "hers"));
/// # Ok(()) });
/// ```
#[must_use = "nothing happens before it is committed"]
#[derive(Clone, Debug)]
pub struct Txn<const HAS_CONDITIONS: bool = false> {
    client: Client,
    transaction: Transaction,
    in_order: bool,
    pub(crate) fence: Option<Fence>,
    timeout: Option<Duration>,
}

/// The result of a transaction with conditions. If it was refused, it has the results of [`otherwise`](Txn::otherwise).
///
/// [Example](Txn)
pub type Outcome = Conditional<Committed, Vec<OperationResult>>;

/// The result of a transaction whose conditions held, or that has none.
///
/// [Example](Operation)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Committed {
    /// The revision of its writes; if it wrote nothing, the current revision of the store.
    pub revision: Revision,
    /// The results of the operations that were applied, in their order.
    pub results: Vec<OperationResult>,
}

/// The result of an operation in a transaction.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{prefix, transaction::{OperationResult, count, put}};
///
/// let done = kv.txn().then([put("job/1", "new"), count(prefix("job/"))]).commit().await?;
/// for result in done.results {
///     match result {
///         OperationResult::Written(written) => assert_eq!(written.revision, done.revision),
///         OperationResult::Count(count) => assert_eq!(count, 0, "as it was before"),
///         other => return Err(format!("unexpected result {other:?}").into()),
///     }
/// }
/// # Ok(()) });
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OperationResult {
    /// The result of [`put`].
    Written(Written),
    /// The result of [`delete`] or [`delete_range`].
    Deleted(Deleted),
    /// The result of [`get`]: the key before the transaction, unless it runs [in order](Txn::in_order).
    Found(Option<KeyValue>),
    /// The result of [`range`]. If there is more, continue with [`Range::from`](crate::kv::operation::Range::from).
    Page(Page),
    /// The result of [`count`].
    Count(u64),
    /// The result of [`either`].
    Transaction(Outcome),
}

impl OperationResult {
    /// Returns the key that a [`get`] found. [Example](Txn)
    #[must_use]
    pub fn found(&self) -> Option<&KeyValue> {
        match self {
            Self::Found(found) => found.as_ref(),
            _ => None,
        }
    }
}

impl Txn {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            transaction: Transaction::default(),
            in_order: false,
            fence: None,
            timeout: None,
        }
    }

    /// Applies the transaction. When it returns, its writes are on disk on a majority of the nodes. If the future is dropped
    /// after it was first polled, the transaction may or may not take effect, but only once, and only as a whole.
    /// [Example](Operation)
    ///
    /// # Errors
    /// [`BadInput`](crate::ErrorKind::BadInput) if a key is written twice; [`LeaseNotFound`](crate::ErrorKind::LeaseNotFound);
    /// [`TooLarge`](crate::ErrorKind::TooLarge); or any write error.
    pub async fn commit(self) -> Result<Committed> {
        self.send().await?.applied()
    }
}

impl Txn<true> {
    /// Adds operations to apply if a condition fails. [Example](Self)
    pub fn otherwise(mut self, operations: impl IntoIterator<Item = Operation>) -> Self {
        self.transaction.otherwise.extend(operations.into_iter().map(|it| it.0));
        self
    }

    /// Checks the conditions, and applies one of the two lists, like a transaction without conditions. [Example](Self)
    ///
    /// # Errors
    /// The same as without conditions. A failed condition is not an error.
    pub async fn commit(self) -> Result<Outcome> {
        self.send().await
    }
}

impl<const HAS_CONDITIONS: bool> Txn<HAS_CONDITIONS> {
    /// Adds conditions, which must all hold. [Example](Self)
    pub fn when(self, comparisons: impl IntoIterator<Item = Compare>) -> Txn<true> {
        let Self { client, mut transaction, in_order, fence, timeout } = self;
        transaction.when.extend(comparisons);
        Txn { client, transaction, in_order, fence, timeout }
    }

    /// Adds operations to apply if all conditions hold. [Example](Self)
    pub fn then(mut self, operations: impl IntoIterator<Item = Operation>) -> Self {
        self.transaction.then.extend(operations.into_iter().map(|it| it.0));
        self
    }

    /// Applies the operations in their order: reads see what the operations before them have done, and a key may be written
    /// more than once. Conditions still see the state before the transaction.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::{prefix, transaction::{OperationResult, count, delete_range, put}};
    ///
    /// kv.put("job/old", "done").await?;
    /// # kv.cluster().finish_upgrade().await?;
    /// let replaced = kv
    ///     .txn()
    ///     .in_order()
    ///     .then([delete_range(prefix("job/")), put("job/new", "open"), count(prefix("job/"))])
    ///     .commit()
    ///     .await?;
    /// assert_eq!(replaced.results[2], OperationResult::Count(1));
    /// # Ok(()) });
    /// ```
    pub fn in_order(mut self) -> Self {
        self.in_order = true;
        self
    }

    /// Runs the transaction only if this lock is still held. Otherwise neither list of operations is applied, and the commit
    /// fails with [`LockLost`](crate::ErrorKind::LockLost). The check takes one level of nesting. After several
    /// calls, all of the locks must be held.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::transaction::{delete, put};
    ///
    /// let guard = kv.lock("jobs").acquire().await?;
    /// kv.txn().then([delete("job/1"), put("done/1", "by us")]).fenced_by(&guard).commit().await?;
    /// # Ok(()) });
    /// ```
    pub fn fenced_by(mut self, guard: &LockGuard) -> Self {
        guard.to_fence().add_to(&mut self.fence);
        self
    }

    /// Sets a timeout for this call, retries included, instead of the client's. [Example](Self)
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    async fn send(self) -> Result<Outcome> {
        let operation = match self.in_order {
            true => WriteOperation::Ordered(ordered(&self.transaction)),
            false => WriteOperation::Transaction(self.transaction.clone()),
        };
        match self.client.write_fenced(operation, self.fence.as_ref(), self.timeout).await? {
            Response::Transaction { revision, result } if self.in_order => {
                let result = convert_results(&self.transaction, result.into_inner())
                    .ok_or_else(|| mismatch(Effect::Unknown))?;
                outcome(revision, result, &self.transaction)
            }
            Response::Transaction { revision, result } => {
                outcome(revision, result.into_inner(), &self.transaction)
            }
            _ => Err(mismatch(Effect::Unknown)),
        }
    }
}

fn outcome(
    revision: Revision,
    result: TransactionResult,
    request: &Transaction,
) -> Result<Outcome> {
    let operations = if result.succeeded { &request.then } else { &request.otherwise };
    let results = result.results.into_iter().zip(operations).map(|(response, operation)| {
        Ok(match response {
            Response::Written { revision, previous } => {
                OperationResult::Written(Written { revision, previous })
            }
            Response::Deleted { revision, count, previous } => {
                OperationResult::Deleted(Deleted { revision, count, previous })
            }
            Response::Value { found, .. } => OperationResult::Found(found),
            Response::Page { revision, items, more } => {
                let next = match (operation, items.last()) {
                    (TransactionOperation::Range { range, reverse, .. }, Some(last)) if more => {
                        Some(Cursor::after(&last.key, range.clone(), *reverse, revision))
                    }
                    _ => None,
                };
                OperationResult::Page(Page { items, next, revision })
            }
            Response::Count { count, .. } => OperationResult::Count(count),
            Response::Transaction { revision, result } => {
                let TransactionOperation::Transaction(nested) = operation else {
                    return Err(mismatch(Effect::Unknown));
                };
                OperationResult::Transaction(outcome(revision, result.into_inner(), nested)?)
            }
            _ => {
                return Err(mismatch(Effect::Unknown));
            }
        })
    });
    let results = results.collect::<Result<_>>()?;
    Ok(match result.succeeded {
        true => Conditional::Applied(Committed { revision, results }),
        false => Conditional::Refused { revision, current: results },
    })
}
