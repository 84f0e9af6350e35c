//! The history of client requests and responses, which is the input of every check.
//!
//! The driver of the clients (the simulation, or a test with real processes) records the history. It uses the wire
//! types, so that no information is lost in a conversion.
//!
//! Rules:
//! 1. An [`Operation`] is one logical call. Retries with the same session tag belong to the original operation.
//! 2. Time is an event counter ([`Moment`]), not a clock: `a` precedes `b` if and only if `a.completed < b.invoked`.
//! 3. An operation that never completes has an unknown outcome: it may take effect at any time after its invocation, or
//!    never.
//! 4. `NoEffect` is the store's guarantee that the operation never takes effect. The checker verifies it.

use std::fmt;

use bytes::Bytes;
use kv_types::{
    Compare, CompareKeys, Condition, KeyRange, KeyValue, OrderedOperation, OrderedTransaction,
    Request, Response, Transaction, TransactionOperation, TransactionResult, Update,
    WriteOperation, WriteRequest,
};

/// A point in the order of a history's events.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Moment(pub u64);

impl Moment {
    /// Later than every event.
    pub const NEVER: Self = Self(u64::MAX);
}

/// The id of an operation within its history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct OperationId(pub usize);

/// The id of a client. A client may have any number of operations in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClientId(pub u32);

/// The outcome of an operation, as known to the client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The client received a response.
    Answered(Response),
    /// The operation failed, and the store guarantees that it has no effect.
    NoEffect,
    /// The operation may have taken effect, may do so later, or may never.
    Unknown,
}

/// One call by a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// The operation's id.
    pub id: OperationId,
    /// The calling client.
    pub client: ClientId,
    /// The request.
    pub request: Request,
    /// The time of the invocation.
    pub invoked: Moment,
    /// The time of completion, or [`Moment::NEVER`] while the outcome is unknown.
    pub completed: Moment,
    /// The outcome.
    pub outcome: Outcome,
}

/// All calls of all clients.
#[derive(Clone, Debug, Default)]
pub struct History {
    operations: Vec<Operation>,
    events: u64,
}

impl History {
    /// Creates an empty history.
    #[must_use]
    pub const fn new() -> Self {
        Self { operations: Vec::new(), events: 0 }
    }

    /// Records the invocation of an operation.
    pub fn invoke(&mut self, client: ClientId, request: Request) -> OperationId {
        let id = OperationId(self.operations.len());
        let invoked = self.next_moment();
        self.operations.push(Operation {
            id,
            client,
            request,
            invoked,
            completed: Moment::NEVER,
            outcome: Outcome::Unknown,
        });
        id
    }

    /// Records the response to an operation.
    pub fn answer(&mut self, id: OperationId, response: Response) {
        self.end(id, Outcome::Answered(response));
    }

    /// Records a failure that the store guarantees has no effect.
    pub fn no_effect(&mut self, id: OperationId) {
        self.end(id, Outcome::NoEffect);
    }

    /// Records that the client gave up. The operation stays open, because it may still take effect.
    pub fn give_up(&mut self, id: OperationId) {
        let operation = &self.operations[id.0];
        assert!(
            operation.completed == Moment::NEVER,
            "operation {id:?} has ended already: {operation}"
        );
    }

    /// Returns a copy in which `known` supplies the outcomes of the operations that never completed.
    #[must_use]
    pub fn informed(&self, known: impl Fn(&Operation) -> Outcome) -> Self {
        let mut informed = self.clone();
        for operation in &mut informed.operations {
            if operation.outcome == Outcome::Unknown {
                operation.outcome = known(operation);
            }
        }
        informed
    }

    /// Returns all operations in invocation order.
    #[must_use]
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Returns the operation with the given id.
    #[must_use]
    pub fn operation(&self, id: OperationId) -> &Operation {
        &self.operations[id.0]
    }

    fn end(&mut self, id: OperationId, outcome: Outcome) {
        let completed = self.next_moment();
        let operation = &mut self.operations[id.0];
        assert!(
            operation.completed == Moment::NEVER,
            "operation {id:?} is ended twice: {operation}, then {outcome:?}"
        );
        operation.completed = completed;
        operation.outcome = outcome;
    }

    fn next_moment(&mut self) -> Moment {
        self.events += 1;
        Moment(self.events)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{} client {} [{}..", self.id.0, self.client.0, self.invoked.0)?;
        if self.completed != Moment::NEVER {
            write!(f, "{}", self.completed.0)?;
        }
        write!(f, "] {}: ", ShowRequest(&self.request))?;
        match &self.outcome {
            Outcome::Answered(response) => write!(f, "{}", ShowResponse(response)),
            Outcome::NoEffect => f.write_str("failed without effect"),
            Outcome::Unknown => f.write_str("outcome unknown"),
        }
    }
}

/// Normalizes an update to a put, so that the linearizability checker needs only one form.
#[must_use]
pub fn normalize(request: Request) -> Request {
    let Request::Write(WriteRequest { tag, operation: WriteOperation::Update(put) }) = request
    else {
        return request;
    };
    let Update { key, value, condition, return_previous, .. } = put.into_inner();
    let operation = WriteOperation::Put { key, value, condition, return_previous };
    Request::Write(WriteRequest { tag, operation })
}

/// Returns the key-value pairs that a write may store.
#[must_use]
pub fn puts(operation: &WriteOperation) -> Vec<(&Bytes, &Bytes)> {
    fn add<'a>(request: &'a Transaction, found: &mut Vec<(&'a Bytes, &'a Bytes)>) {
        for operation in request.then.iter().chain(&request.otherwise) {
            match operation {
                TransactionOperation::Put { key, value, .. } => found.push((key, value)),
                TransactionOperation::Transaction(nested) => add(nested, found),
                _ => {}
            }
        }
    }
    let mut found = Vec::new();
    match operation {
        WriteOperation::Put { key, value, .. } => found.push((key, value)),
        WriteOperation::Transaction(request) => add(request, &mut found),
        WriteOperation::Ordered(request) => {
            let puts = ordered_puts(request).into_iter().filter(|put| !put.keep_value);
            found.extend(puts.map(|put| (&put.key, &put.value)));
        }
        _ => {}
    }
    found
}

/// Returns whether a write contains a put, including one that keeps the value.
#[must_use]
pub fn may_put(operation: &WriteOperation) -> bool {
    match operation {
        WriteOperation::Update(_) => true,
        WriteOperation::Ordered(request) => !ordered_puts(request).is_empty(),
        _ => !puts(operation).is_empty(),
    }
}

fn ordered_puts(request: &OrderedTransaction) -> Vec<&Update> {
    let puts = request.operations().flat_map(|operation| match operation {
        OrderedOperation::Put(put) => vec![put],
        OrderedOperation::Transaction(nested) => ordered_puts(nested),
        OrderedOperation::Delete(_) | OrderedOperation::Read(_) => Vec::new(),
    });
    puts.collect()
}

/// Returns whether the response to a write shows that it changed the store.
#[must_use]
pub fn has_changed(response: &Response) -> bool {
    match response {
        Response::Written { .. } => true,
        Response::Deleted { count, .. } => *count > 0,
        Response::Transaction { result, .. } => result.results.iter().any(has_changed),
        _ => false,
    }
}

/// A short display form of a request.
#[derive(Clone, Copy, Debug)]
pub struct ShowRequest<'a>(pub &'a Request);

impl fmt::Display for ShowRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Request::Write(write) => match &write.operation {
                WriteOperation::RegisterSession => f.write_str("register session"),
                WriteOperation::Put { key, value, condition, .. } => {
                    write!(f, "put {}={}", Text(key), Text(value))?;
                    display_condition(condition, f)
                }
                WriteOperation::Delete { key, condition, .. } => {
                    write!(f, "delete {}", Text(key))?;
                    display_condition(condition, f)
                }
                WriteOperation::Update(update) => {
                    write!(f, "update {}={}", Text(&update.key), Text(&update.value))?;
                    display_condition(&update.condition, f)
                }
                WriteOperation::DeleteRange { range } => {
                    f.write_str("delete range ")?;
                    display_range(range, f)
                }
                WriteOperation::Transaction(request) => display_transaction(request, f),
                WriteOperation::GrantLease { ttl_ms } => write!(f, "grant lease of {ttl_ms} ms"),
                WriteOperation::RevokeLease { lease } => write!(f, "revoke lease {lease}"),
                WriteOperation::Compact { revision } => write!(f, "compact up to {revision}"),
                WriteOperation::RaiseRevision { revision } => {
                    write!(f, "raise the revision to {revision}")
                }
                WriteOperation::Access(change) => write!(f, "{change:?}"),
                WriteOperation::Ordered(request) => write!(f, "{request:?}"),
                WriteOperation::GrantLeaseAs { lease, ttl_ms } => {
                    write!(f, "grant lease {lease} of {ttl_ms} ms")
                }
                WriteOperation::Import(import) => {
                    write!(f, "import {} changes", import.changes.len())
                }
            },
            Request::Get(get) => {
                write!(f, "get {} {:?}", Text(&get.key), get.consistency)?;
                get.revision.map_or(Ok(()), |revision| write!(f, " at revision {revision}"))
            }
            Request::Range(range) => {
                f.write_str("range ")?;
                display_range(&range.range, f)?;
                write!(f, " {:?} {:?}", range.projection, range.consistency)?;
                range.revision.map_or(Ok(()), |revision| write!(f, " at revision {revision}"))
            }
            Request::Admin(request) => write!(f, "{request:?}"),
            Request::Watch(request) => write!(f, "{request:?}"),
        }
    }
}

/// A short display form of a response.
#[derive(Clone, Copy, Debug)]
pub struct ShowResponse<'a>(pub &'a Response);

impl fmt::Display for ShowResponse<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Response::Session { id } => write!(f, "session {id}"),
            Response::Written { revision, .. } => write!(f, "written at revision {revision}"),
            Response::Deleted { revision, count, .. } => {
                write!(f, "{count} deleted, revision {revision}")
            }
            Response::Refused { revision, current } => {
                write!(f, "refused at revision {revision}, holds {}", ShowValue(current.as_ref()))
            }
            Response::Value { revision, found } => {
                write!(f, "at revision {revision} holds {}", ShowValue(found.as_ref()))
            }
            Response::Page { revision, items, more } => {
                write!(f, "at revision {revision} {} items", items.len())?;
                for item in items {
                    write!(f, " {}={}", Text(&item.key), ShowValue(Some(item)))?;
                }
                if *more { f.write_str(" and more") } else { Ok(()) }
            }
            Response::Count { revision, count } => {
                write!(f, "at revision {revision} {count} keys")
            }
            Response::Admin(response) => write!(f, "{response:?}"),
            Response::Transaction { revision, result } => {
                write!(f, "at revision {revision} ")?;
                display_result(result, f)
            }
            Response::Lease { lease, ttl_ms } => write!(f, "lease {lease} of {ttl_ms} ms"),
            Response::Compacted { oldest } => write!(f, "oldest revision {oldest}"),
            Response::Changes { revision, changes } => {
                write!(f, "up to revision {revision} {} changes", changes.len())?;
                for change in changes {
                    let (key, now) = (Text(&change.key), ShowValue(change.now.as_ref()));
                    write!(f, ", {}: {key}={now}", change.revision)?;
                }
                Ok(())
            }
        }
    }
}

/// A display form of a key's value and metadata.
#[derive(Clone, Copy, Debug)]
pub struct ShowValue<'a>(pub Option<&'a KeyValue>);

impl fmt::Display for ShowValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            None => f.write_str("nothing"),
            Some(found) => write!(
                f,
                "{} (mod {} create {} version {})",
                Text(&found.value),
                found.mod_revision,
                found.create_revision,
                found.version
            ),
        }
    }
}

/// A display form of bytes, escaped and truncated to 40.
#[derive(Clone, Copy, Debug)]
pub struct Text<'a>(pub &'a [u8]);

impl fmt::Display for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_BYTES_MAX: usize = 40;
        let shown = &self.0[..self.0.len().min(SHOWN_BYTES_MAX)];
        write!(f, "{}", shown.escape_ascii())?;
        if shown.len() < self.0.len() { write!(f, "…({} bytes)", self.0.len()) } else { Ok(()) }
    }
}

fn display_condition(condition: &Condition, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match condition {
        Condition::Always => Ok(()),
        Condition::Absent => f.write_str(" if absent"),
        Condition::Value(value) => write!(f, " if value {}", Text(value)),
        Condition::Revision(revision) => write!(f, " if revision {revision}"),
    }
}

fn display_transaction(request: &Transaction, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let Transaction { when, then, otherwise } = request;
    f.write_str("{")?;
    for (index, Compare { keys, check }) in when.iter().enumerate() {
        f.write_str(if index == 0 { "if " } else { " and " })?;
        match keys {
            CompareKeys::One(key) => write!(f, "{}", Text(key))?,
            CompareKeys::Range(range) => display_range(range, f)?,
        }
        write!(f, " {check:?}")?;
    }
    for (word, operations) in [(" then ", then), (" else ", otherwise)] {
        f.write_str(word)?;
        for (index, operation) in operations.iter().enumerate() {
            f.write_str(if index == 0 { "" } else { ", " })?;
            match operation {
                TransactionOperation::Put { key, value, lease, .. } => {
                    write!(f, "put {}={} on lease {lease}", Text(key), Text(value))?;
                }
                TransactionOperation::Delete { key, .. } => write!(f, "delete {}", Text(key))?,
                TransactionOperation::DeleteRange { range } => {
                    f.write_str("delete range ")?;
                    display_range(range, f)?;
                }
                TransactionOperation::Get { key } => write!(f, "get {}", Text(key))?,
                TransactionOperation::Range { range, projection, .. } => {
                    f.write_str("range ")?;
                    display_range(range, f)?;
                    write!(f, " {projection:?}")?;
                }
                TransactionOperation::Transaction(nested) => display_transaction(nested, f)?,
            }
        }
    }
    f.write_str("}")
}

fn display_result(result: &TransactionResult, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str(if result.succeeded { "held [" } else { "did not hold [" })?;
    for (index, response) in result.results.iter().enumerate() {
        write!(f, "{}{}", if index == 0 { "" } else { ", " }, ShowResponse(response))?;
    }
    f.write_str("]")
}

fn display_range(range: &KeyRange, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(f, "{}..", Text(&range.start))?;
    range.end.as_ref().map_or(Ok(()), |end| write!(f, "{}", Text(end)))
}
