//! Confines a client to the keys under a prefix: see [`Client::scoped`](crate::Client::scoped).
//!
//! The rest of the library works with relative keys. `client` passes each request through a [`Scope`] to add the prefix,
//! and each response to remove it. The matches here are exhaustive, so a new kind of request does not compile until it is
//! handled.
//!
//! Invariant: a scope behaves like a store of its own. Keys are never empty, so the key that equals the prefix is outside.

use bytes::Bytes;
use kv_types::{
    AdminRequest, AdminResponse, Change, Compare, CompareKeys, GetRequest, Growing, KeyRange,
    KeyValue, Nested, OrderedOperation, OrderedRead, OrderedTransaction, RangeRequest, Request,
    Response, Transaction, TransactionOperation, TransactionResult, Update, WatchRequest,
    WriteOperation, WriteRequest,
};

use crate::error::{Effect, Error, ErrorKind, Result};
use crate::kv::keys::{KEY_BYTES_MAX, check_key, prefix};

const WHOLE_STORE_HINT: &str = "this concerns the whole store: use a client that is not scoped";

/// The prefix of all keys of a client; empty if the client is not scoped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    prefix: Bytes,
}

impl Scope {
    pub(crate) const fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// Returns the scope under `prefix` within this one.
    pub(crate) fn nested(&self, prefix: &[u8]) -> Self {
        Self { prefix: self.full_key(prefix) }
    }

    /// Returns the key as it is stored. Error messages use this form, as those of the nodes do.
    pub(crate) fn full_key(&self, key: &[u8]) -> Bytes {
        [&*self.prefix, key].concat().into()
    }

    /// Adds the prefix to all keys of a request. Fails if the request cannot be confined to the scope.
    pub(crate) fn apply<T: Scoped>(&self, mut request: T) -> Result<T> {
        if !self.prefix.is_empty() {
            request.add_prefix(self)?;
        }
        Ok(request)
    }

    /// Removes the prefix from all keys of a response. `effect` is that of the request, for the error.
    pub(crate) fn strip(&self, mut response: Response, effect: Effect) -> Result<Response> {
        if self.prefix.is_empty() || self.strip_response(&mut response).is_some() {
            return Ok(response);
        }
        Err(Error::new(
            ErrorKind::Protocol,
            effect,
            format!("the response has a key outside the scope {}", self.prefix.escape_ascii()),
            "the client and the node are incompatible; check their versions",
        ))
    }

    fn contains(&self, key: &[u8]) -> bool {
        key.len() > self.prefix.len() && key.starts_with(&self.prefix)
    }

    /// Returns the bound of a range with the prefix. An empty bound is equivalent to the smallest key, a single zero byte.
    fn full_bound(&self, bound: &[u8]) -> Bytes {
        self.full_key(if bound.is_empty() { b"\0" } else { bound })
    }

    fn add_to_key(&self, key: &mut Bytes) -> Result<()> {
        // Once it has the prefix, a node cannot tell that a key was empty.
        check_key(key)?;
        *key = self.full_key(key);
        if key.len() <= KEY_BYTES_MAX {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::TooLarge,
            Effect::None,
            format!(
                "key is {} bytes including the {} bytes of its scope, limit is {KEY_BYTES_MAX} bytes",
                key.len(),
                self.prefix.len()
            ),
            "use a shorter key or prefix",
        ))
    }

    /// Returns the error for a request that could affect keys outside the scope.
    fn reject(&self, action: &str, hint: &str) -> Result<()> {
        let scope = self.prefix.escape_ascii();
        Err(Error::bad_input(format!("a client that is scoped to {scope} cannot {action}"), hint))
    }

    /// Returns `None` if a key is outside the scope, as do the methods below.
    fn strip_response(&self, response: &mut Response) -> Option<()> {
        match response {
            Response::Written { previous: item, .. }
            | Response::Deleted { previous: item, .. }
            | Response::Refused { current: item, .. }
            | Response::Value { found: item, .. } => self.strip_items(item),
            Response::Page { items, .. } => self.strip_items(items),
            Response::Changes { changes, .. } => {
                changes.iter_mut().try_for_each(|Change { revision: _, key, now, previous }| {
                    self.strip_key(key)?;
                    self.strip_items(now.iter_mut().chain(previous))
                })
            }
            Response::Transaction { result, .. } => {
                let placeholder = TransactionResult { succeeded: false, results: Vec::new() };
                modify(result, placeholder, |result| {
                    result.results.iter_mut().try_for_each(|it| self.strip_response(it))
                })
            }
            Response::Admin(response) => self.strip_admin_response(response),
            Response::Session { .. }
            | Response::Count { .. }
            | Response::Lease { .. }
            | Response::Compacted { .. } => Some(()),
        }
    }

    fn strip_admin_response(&self, response: &mut AdminResponse) -> Option<()> {
        match response {
            AdminResponse::LockKeys(items) => {
                items.retain(|item| self.contains(&item.key));
                self.strip_items(items)
            }
            AdminResponse::Members { .. }
            | AdminResponse::HandedOver { .. }
            | AdminResponse::KeptAlive { .. }
            | AdminResponse::Leases(_)
            | AdminResponse::LevelRaised { .. }
            | AdminResponse::Access(_)
            | AdminResponse::AccessBackup(_)
            | AdminResponse::Stamps(_)
            | AdminResponse::RevisionAt { .. }
            | AdminResponse::Backups(_)
            | AdminResponse::Space(_)
            | AdminResponse::Listed(_)
            | AdminResponse::Inspected(_) => Some(()),
        }
    }

    fn strip_items<'a>(&self, items: impl IntoIterator<Item = &'a mut KeyValue>) -> Option<()> {
        items.into_iter().try_for_each(|item| self.strip_key(&mut item.key))
    }

    fn strip_key(&self, key: &mut Bytes) -> Option<()> {
        self.contains(key).then(|| *key = key.slice(self.prefix.len()..))
    }
}

/// Changes a nested value in place.
fn modify<T, R>(nested: &mut Nested<T>, placeholder: T, change: impl FnOnce(&mut T) -> R) -> R {
    let mut inner = std::mem::replace(nested, Nested::new(placeholder)).into_inner();
    let result = change(&mut inner);
    *nested = Nested::new(inner);
    result
}

/// A request, or a part of one, that may contain keys.
pub(crate) trait Scoped {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()>;
}

impl<T: Scoped> Scoped for [T] {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        self.iter_mut().try_for_each(|part| part.add_prefix(scope))
    }
}

impl<T: Scoped + Default> Scoped for Nested<T> {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        modify(self, T::default(), |inner| inner.add_prefix(scope))
    }
}

impl Scoped for KeyRange {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        self.start = scope.full_bound(&self.start);
        self.end = match &self.end {
            Some(end) => Some(scope.full_bound(end)),
            None => prefix(&scope.prefix).end,
        };
        Ok(())
    }
}

impl Scoped for Request {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        match self {
            Self::Write(WriteRequest { operation, .. }) => operation.add_prefix(scope),
            Self::Get(GetRequest { key, .. }) => scope.add_to_key(key),
            Self::Range(RangeRequest { range, .. }) => range.add_prefix(scope),
            Self::Admin(request) => request.add_prefix(scope),
            Self::Watch(request) => request.add_prefix(scope),
        }
    }
}

impl Scoped for WatchRequest {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        self.ranges.add_prefix(scope)
    }
}

impl Scoped for WriteOperation {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        match self {
            Self::Put { key, .. }
            | Self::Delete { key, .. }
            | Self::Update(Growing(Update { key, .. })) => scope.add_to_key(key),
            Self::DeleteRange { range } => range.add_prefix(scope),
            Self::Transaction(transaction) => transaction.add_prefix(scope),
            Self::Ordered(transaction) => transaction.add_prefix(scope),
            Self::RegisterSession | Self::GrantLease { .. } | Self::GrantLeaseAs { .. } => Ok(()),
            Self::RevokeLease { .. } => scope.reject(
                "revoke a lease by its id",
                "keys outside the scope may be attached to it: use `Lease::revoke`, or a client that is not scoped",
            ),
            Self::Compact { .. } => scope.reject("compact the history", WHOLE_STORE_HINT),
            Self::RaiseRevision { .. } => scope.reject("raise the revision", WHOLE_STORE_HINT),
            Self::Import(_) => scope.reject("import a history", WHOLE_STORE_HINT),
            Self::Access(_) => scope.reject("change users and roles", WHOLE_STORE_HINT),
        }
    }
}

impl Scoped for AdminRequest {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        match self {
            Self::LockKeys { queue: Some(queue) } => *queue = scope.full_key(queue),
            // The response is filtered instead.
            Self::LockKeys { queue: None } => {}
            Self::Stamps { changes } => {
                // An empty key selects the revision alone.
                let mut keys = changes.iter_mut().map(|(_, key)| key).filter(|key| !key.is_empty());
                keys.try_for_each(|key| scope.add_to_key(key))?;
            }
            Self::Space(_) => scope.reject("measure the space", WHOLE_STORE_HINT)?,
            Self::RecordBackup { .. } | Self::Backup(_) => {
                scope.reject("record a backup", WHOLE_STORE_HINT)?
            }
            Self::Members
            | Self::RevisionAt { .. }
            | Self::ChangeMembers { .. }
            | Self::TransferLeader { .. }
            | Self::KeepAlive { .. }
            | Self::Leases
            | Self::Lease { .. }
            | Self::RaiseLevel { .. }
            | Self::Access
            | Self::AccessBackup
            | Self::Defragment
            | Self::Inspect { .. }
            | Self::AnnounceMisaddressed { .. } => {}
        }
        Ok(())
    }
}

impl Scoped for Compare {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        match &mut self.keys {
            CompareKeys::One(key) => scope.add_to_key(key),
            CompareKeys::Range(range) => range.add_prefix(scope),
        }
    }
}

impl Scoped for Transaction {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        let Self { when, then, otherwise } = self;
        when.add_prefix(scope)?;
        then.add_prefix(scope)?;
        otherwise.add_prefix(scope)
    }
}

impl Scoped for TransactionOperation {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        match self {
            Self::Put { key, .. } | Self::Delete { key, .. } | Self::Get { key } => {
                scope.add_to_key(key)
            }
            Self::DeleteRange { range } | Self::Range { range, .. } => range.add_prefix(scope),
            Self::Transaction(nested) => nested.add_prefix(scope),
        }
    }
}

impl Scoped for OrderedTransaction {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        let Self { when, then, otherwise } = self;
        when.add_prefix(scope)?;
        then.add_prefix(scope)?;
        otherwise.add_prefix(scope)
    }
}

impl Scoped for OrderedOperation {
    fn add_prefix(&mut self, scope: &Scope) -> Result<()> {
        match self {
            Self::Put(Update { key, .. }) => scope.add_to_key(key),
            Self::Delete(range) | Self::Read(OrderedRead { range, .. }) => range.add_prefix(scope),
            Self::Transaction(nested) => nested.add_prefix(scope),
        }
    }
}
