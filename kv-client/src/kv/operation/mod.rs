//! The operations: each is configured first, and runs when it is awaited.
//!
//! An operation holds a clone of its client, so its future is `'static` and `Send`, and can be spawned. It can override the
//! timeout and the consistency of the client.

mod delete;
mod get;
mod put;
mod range;
mod single;

pub use delete::{ConditionalDelete, Delete, DeleteRange, DeleteTarget, Deleted};
pub use get::{Get, GetWithRevision, ReadAt};
pub(crate) use put::Lifetime;
pub use put::{ConditionalPut, Put, Written};
pub(crate) use range::restart_if_compacted;
pub use range::{Count, Counted, Cursor, Page, Range, RangeStream};

use kv_types::{KeyValue, Revision};

use crate::error::{Effect, Error, ErrorKind, Result};

/// The result of any call that can be refused: a conditional write, a transaction with conditions, or an attempt to take a
/// lock. A refusal is a result, not an error, and the compiler warns if it is ignored.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::Conditional;
///
/// kv.put("job/1", "hers").await?;
/// match kv.put("job/1", "mine").if_absent().await? {
///     Conditional::Applied(written) => println!("taken at revision {}", written.revision),
///     Conditional::Refused { current, .. } => {
///         assert!(current.is_some_and(|current| current.value == "hers"));
///     }
/// }
/// # Ok(()) });
/// ```
#[must_use = "the call may have been refused; to make that an error, call `applied`"]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Conditional<T = Written, Current = Option<KeyValue>> {
    /// The condition held, and the write was applied.
    Applied(T),
    /// The condition failed, and the write was not applied.
    Refused {
        /// The revision of the store when the condition was checked.
        revision: Revision,
        /// The current state: the key, if it exists; the results of a transaction's
        /// [`otherwise`](crate::transaction::Txn::otherwise); or the holder of a lock.
        current: Current,
    },
}

impl<T, Current> Conditional<T, Current> {
    /// Returns whether the condition held, so that the write was applied. An attempt to take a lock lacks this method, since
    /// the guard would be dropped, and the lock released, before the program acts on the result.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// assert!(kv.put("job/1", "mine").if_absent().await?.is_applied());
    /// assert!(!kv.put("job/1", "mine").if_absent().await?.is_applied());
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn is_applied(&self) -> bool
    where
        T: Clone,
    {
        matches!(self, Self::Applied(_))
    }

    /// Turns a failed condition into an error.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// use kv_client::ErrorKind;
    ///
    /// let written = kv.put("job/1", "mine").if_absent().await?.applied()?;
    /// let error = kv.delete("job/1").if_revision(written.revision - 1).await?.applied();
    /// assert_eq!(error.expect_err("it was changed since").kind(), ErrorKind::ConditionFailed);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::ConditionFailed`] if the condition failed.
    pub fn applied(self) -> Result<T> {
        match self {
            Self::Applied(done) => Ok(done),
            Self::Refused { revision, .. } => Err(Error::new(
                ErrorKind::ConditionFailed,
                Effect::None,
                format!("condition failed at revision {revision}"),
                "read the current state, then decide",
            )),
        }
    }

    /// Converts the result of a write that was applied.
    ///
    /// ```
    /// # kv_server::testing::run(async |kv| {
    /// let revision = kv.put("job/1", "mine").if_absent().await?.map(|written| written.revision);
    /// assert_eq!(revision.applied()?, kv.revision().await?);
    /// # Ok(()) });
    /// ```
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Conditional<U, Current> {
        match self {
            Self::Applied(done) => Conditional::Applied(convert(done)),
            Self::Refused { revision, current } => Conditional::Refused { revision, current },
        }
    }
}
