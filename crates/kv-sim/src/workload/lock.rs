//! A client that repeatedly acquires a lock, writes the guarded key and releases the lock, as `kv-client` does.
//!
//! A contender joins the queue by creating a key attached to a lease; the key's create revision is its fencing token.
//! The contender with the lowest token holds the lock, and each of its writes checks the token. The client renews its
//! lease only at random and deliberately keeps writing when the lease may have expired, so only fencing stops it.

use bytes::Bytes;
use kv_types::{
    AdminRequest, Check, Compare, CompareKeys, Consistency, KeyRange, LeaseId, Projection,
    RangeRequest, Relation, Request, Response, Revision, Transaction, TransactionOperation,
    WriteOperation, WriteRequest,
};

use crate::sim::random::Random;

/// The key that the lock protects.
pub const GUARDED: &str = "out";

/// The start and the exclusive end of the lock queue's key range.
const LINE: [&str; 2] = ["__lock/out/", "__lock/out0"];

/// A request generator for one lock contender.
#[derive(Clone, Debug)]
pub struct Locker {
    client: u32,
    /// True if writes check the fencing token. Disabled only to show what happens without fencing.
    is_fenced: bool,
    values: u64,
    step: Step,
    /// The number of times the client acquired the lock.
    pub acquired: u64,
    /// The number of writes refused because the client had lost the lock.
    pub refused: u64,
}

/// The client's state in the lock protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Outside,
    Leased { lease: LeaseId },
    InLine { lease: LeaseId, fence: Revision },
    Holding { lease: LeaseId, fence: Revision },
}

impl Locker {
    /// Creates a client that has no lease and is not yet queued.
    #[must_use]
    pub const fn new(client: u32, is_fenced: bool) -> Self {
        Self { client, is_fenced, values: 0, step: Step::Outside, acquired: 0, refused: 0 }
    }

    /// Returns the next request. Writes have no session tag.
    pub fn next(&mut self, random: &mut Random) -> Request {
        let write = |operation| Request::Write(WriteRequest { tag: None, operation });
        match self.step {
            Step::Outside => {
                write(WriteOperation::GrantLease { ttl_ms: random.between(500, 1_500) })
            }
            Step::Leased { lease } => {
                let key = place(lease);
                let when = vec![compare(&key, Check::Absent)];
                let then = vec![self.put(key.clone(), lease, "place".to_owned())];
                let otherwise = vec![TransactionOperation::Get { key }];
                write(WriteOperation::Transaction(Transaction { when, then, otherwise }))
            }
            Step::InLine { lease, .. } | Step::Holding { lease, .. } if random.chance(300) => {
                Request::Admin(AdminRequest::KeepAlive { leases: vec![lease] })
            }
            Step::InLine { .. } => {
                let [start, end] = LINE.map(Bytes::from);
                Request::Range(RangeRequest {
                    range: KeyRange { start, end: Some(end) },
                    limit: None,
                    reverse: false,
                    projection: Projection::KeysOnly,
                    revision: None,
                    consistency: Consistency::Linearizable,
                })
            }
            Step::Holding { lease, .. } if random.chance(150) => {
                write(WriteOperation::RevokeLease { lease })
            }
            Step::Holding { lease, fence } => {
                let check = Check::CreateRevision(Relation::Equal, fence);
                let when = vec![compare(&place(lease), check)];
                let when = if self.is_fenced { when } else { Vec::new() };
                let then = vec![self.put(GUARDED.into(), LeaseId::NONE, fence.to_string())];
                let otherwise = vec![TransactionOperation::Get { key: GUARDED.into() }];
                write(WriteOperation::Transaction(Transaction { when, then, otherwise }))
            }
        }
    }

    /// Advances the lock protocol with a response.
    pub fn learn(&mut self, response: &Response) {
        self.step = match (self.step, response) {
            (Step::Outside, Response::Lease { lease, .. }) => Step::Leased { lease: *lease },
            (Step::Leased { lease }, Response::Transaction { result, .. }) => {
                match result.results.first() {
                    Some(Response::Written { revision, .. }) => {
                        Step::InLine { lease, fence: *revision }
                    }
                    Some(Response::Value { found: Some(found), .. }) => {
                        Step::InLine { lease, fence: found.create_revision }
                    }
                    _ => Step::Outside,
                }
            }
            (Step::InLine { lease, fence }, Response::Page { items, .. }) => {
                if items.iter().all(|item| item.create_revision != fence) {
                    Step::Outside
                } else if items.iter().any(|item| item.create_revision < fence) {
                    Step::InLine { lease, fence }
                } else {
                    self.acquired += 1;
                    Step::Holding { lease, fence }
                }
            }
            (Step::Holding { .. }, Response::Transaction { result, .. }) if !result.succeeded => {
                self.refused += 1;
                Step::Outside
            }
            (Step::Holding { .. }, Response::Deleted { .. }) => Step::Outside,
            (step, _) => step,
        };
    }

    /// Handles a failed or indeterminate operation: starts over if the client was joining the queue.
    pub const fn give_up(&mut self) {
        if let Step::Leased { .. } = self.step {
            self.step = Step::Outside;
        }
    }

    /// Returns a put of a unique value that starts with `about`.
    fn put(&mut self, key: Bytes, lease: LeaseId, about: String) -> TransactionOperation {
        self.values += 1;
        let value = format!("{about}-c{}-{}", self.client, self.values).into();
        TransactionOperation::Put { key, value, lease, return_previous: false }
    }
}

/// Returns the fencing token that a value was written with.
#[must_use]
pub fn fence_of(value: &[u8]) -> Option<Revision> {
    let digits = value.split(|byte| *byte == b'-').next()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

fn place(lease: LeaseId) -> Bytes {
    format!("{}{lease:016x}", LINE[0]).into()
}

fn compare(key: &Bytes, check: Check) -> Compare {
    Compare { keys: CompareKeys::One(key.clone()), check }
}
