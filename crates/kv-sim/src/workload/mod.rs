//! Client workloads: random requests that contend for a few keys and write unique values.
//!
//! Unique values let the history checker attribute each observed value to its write. Conditions and comparisons use
//! the state that the client last observed, so that some succeed and some fail.

mod etcd;
pub mod lease;
pub mod lock;
mod transaction;

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::{
    AdminRequest, Condition, Consistency, GetRequest, Growing, KeyRange, KeyValue, LeaseId,
    Projection, RangeRequest, Request, Response, Revision, Update, WriteOperation, WriteRequest,
};

use self::lease::{CHOSEN_LEASES, Granter, Renewer};
use self::lock::Locker;
use crate::sim::plan::Mix;
use crate::sim::random::Random;

/// The projections that range reads pick from, weighted towards keys with values.
const PROJECTIONS: [Projection; 4] =
    [Projection::KeyValues, Projection::KeyValues, Projection::KeysOnly, Projection::Count];

/// The maximum number of leases that a client tracks.
const LEASES_MAX: usize = 4;

/// The behavior of a simulated client.
#[derive(Clone, Debug)]
pub enum Repertoire {
    /// A mix of all request types.
    Everything(Workload),
    /// Contends for a lock.
    Lock(Locker),
    /// Grants and revokes leases with client-chosen ids.
    Grants(Granter),
    /// Renews the leases with client-chosen ids.
    Renewals(Renewer),
}

impl Repertoire {
    /// Returns the next request. Writes have no session tag.
    pub fn next(&mut self, random: &mut Random) -> Request {
        match self {
            Self::Everything(workload) => workload.next(random),
            Self::Lock(locker) => locker.next(random),
            Self::Grants(granter) => granter.next(random),
            Self::Renewals(renewer) => renewer.next(random),
        }
    }

    /// Records a response, on which later requests depend.
    pub fn learn(&mut self, response: &Response) {
        match self {
            Self::Everything(workload) => workload.learn(response),
            Self::Lock(locker) => locker.learn(response),
            Self::Grants(_) | Self::Renewals(_) => {}
        }
    }

    /// Records that an operation ended without a response.
    pub const fn give_up(&mut self) {
        if let Self::Lock(locker) = self {
            locker.give_up();
        }
    }
}

/// A generator of random requests for one client.
#[derive(Clone, Debug)]
pub struct Workload {
    client: u32,
    keys: u64,
    value_bytes_max: u64,
    mix: Mix,
    values: u64,
    seen: BTreeMap<Bytes, KeyValue>,
    revision: Revision,
    /// The leases granted to this client, newest first. Some may have expired or been revoked.
    leases: Vec<LeaseId>,
}

impl Workload {
    /// Creates a workload over `keys` keys. Values have at most `value_bytes_max` bytes, unless they need more to be
    /// unique.
    #[must_use]
    pub const fn new(client: u32, keys: u64, value_bytes_max: u64, mix: Mix) -> Self {
        Self {
            client,
            keys,
            value_bytes_max,
            mix,
            values: 0,
            seen: BTreeMap::new(),
            revision: Revision::ZERO,
            leases: Vec::new(),
        }
    }

    /// Records the revision, key-value pairs and leases in a response for use in later requests.
    pub fn learn(&mut self, response: &Response) {
        let (revision, seen): (Revision, &[KeyValue]) = match response {
            Response::Value { revision, found } => (*revision, found.as_slice()),
            Response::Refused { revision, current } => (*revision, current.as_slice()),
            Response::Page { revision, items, .. } => (*revision, items),
            Response::Written { revision, .. }
            | Response::Deleted { revision, .. }
            | Response::Count { revision, .. } => (*revision, &[]),
            Response::Transaction { revision, result } => {
                result.results.iter().for_each(|response| self.learn(response));
                (*revision, &[])
            }
            Response::Lease { lease, .. } => {
                self.leases.truncate(LEASES_MAX - 1);
                self.leases.insert(0, *lease);
                (Revision::ZERO, &[])
            }
            _ => (Revision::ZERO, &[]),
        };
        self.revision = self.revision.max(revision);
        for found in seen.iter().filter(|found| !found.value.is_empty()) {
            self.seen.insert(found.key.clone(), found.clone());
        }
    }

    /// Returns the next request. Writes have no session tag.
    pub fn next(&mut self, random: &mut Random) -> Request {
        let Mix { put, put_if, delete, delete_range, get, get_stale, get_old, range, .. } =
            self.mix;
        let Mix { transaction, compact, lease, update, ordered, migration, .. } = self.mix;
        let key = self.key(random);
        let write = |operation| Request::Write(WriteRequest { tag: None, operation });
        let read =
            |key, revision, consistency| Request::Get(GetRequest { key, revision, consistency });
        let reads = [get, get_stale, get_old, range];
        let weights = [
            &[put, put_if, delete, delete_range][..],
            &reads,
            &[transaction, compact, lease, update, ordered, migration],
        ];
        match random.weighted(&weights.concat()) {
            0 => {
                let (value, condition) = (self.value(random), Condition::Always);
                write(WriteOperation::Put { key, value, condition, return_previous: false })
            }
            1 => {
                let (value, condition) = (self.value(random), self.condition(&key, random));
                let return_previous = random.chance(300);
                write(WriteOperation::Put { key, value, condition, return_previous })
            }
            2 => {
                let condition = match random.chance(300) {
                    true => self.condition(&key, random),
                    false => Condition::Always,
                };
                let return_previous = random.chance(300);
                write(WriteOperation::Delete { key, condition, return_previous })
            }
            3 => write(WriteOperation::DeleteRange { range: self.key_range(random) }),
            5 => read(key, None, Consistency::Stale { max_age_ms: None }),
            6 if self.revision > Revision::ZERO => {
                let revision = random.between(1, self.revision.0);
                read(key, Some(Revision(revision)), Consistency::Linearizable)
            }
            7 => Request::Range(RangeRequest {
                range: self.key_range(random),
                limit: random.chance(300).then(|| random.between(1, 3)),
                reverse: random.chance(300),
                projection: *random.pick(&PROJECTIONS),
                revision: None,
                consistency: Consistency::Linearizable,
            }),
            8 => write(WriteOperation::Transaction(self.transaction(random))),
            9 if self.revision > Revision::ZERO => {
                let kept_max = *random.pick(&[1, 30, 300]);
                let kept = random.below(kept_max);
                let revision = (self.revision - kept).max(Revision::FIRST);
                write(WriteOperation::Compact { revision })
            }
            10 => self.about_leases(random),
            11 => {
                let (value, condition) = (self.value(random), self.condition(&key, random));
                let return_previous = random.chance(300);
                let put = Update { key, value, condition, return_previous, ..Update::default() };
                write(WriteOperation::Update(Growing(put)))
            }
            12 => write(WriteOperation::Ordered(self.ordered(random))),
            13 => write(self.migration(random)),
            _ => read(key, None, Consistency::Linearizable),
        }
    }

    /// Returns a lease grant, keep-alive or revocation. Leases that are not picked in time expire.
    fn about_leases(&self, random: &mut Random) -> Request {
        let write = |operation| Request::Write(WriteRequest { tag: None, operation });
        match random.weighted(&[3, 5, 1]) {
            1 if !self.leases.is_empty() => {
                let leases = random.subset(&self.leases);
                Request::Admin(AdminRequest::KeepAlive { leases })
            }
            2 if !self.leases.is_empty() => {
                write(WriteOperation::RevokeLease { lease: *random.pick(&self.leases) })
            }
            _ => write(WriteOperation::GrantLease { ttl_ms: random.between(500, 2_500) }),
        }
    }

    fn key(&self, random: &mut Random) -> Bytes {
        format!("k{}", random.below(self.keys)).into()
    }

    fn key_range(&self, random: &mut Random) -> KeyRange {
        let start = if random.chance(500) { Bytes::new() } else { self.key(random) };
        let end = random.chance(500).then(|| self.key(random));
        KeyRange { start, end }
    }

    fn value(&mut self, random: &mut Random) -> Bytes {
        self.values += 1;
        let mut value = format!("c{}-{}", self.client, self.values).into_bytes();
        let size = usize::try_from(random.below(self.value_bytes_max + 1)).unwrap_or(0);
        if value.len() < size {
            value.resize(size, b'.');
        }
        value.into()
    }

    /// Picks the lease to attach a key to, most often 0 (no lease).
    fn lease(&self, random: &mut Random) -> LeaseId {
        if self.mix.chosen_leases && random.chance(150) {
            return random.pick(&CHOSEN_LEASES).0;
        }
        if self.leases.is_empty() || random.chance(600) {
            LeaseId::NONE
        } else {
            *random.pick(&self.leases)
        }
    }

    fn condition(&self, key: &Bytes, random: &mut Random) -> Condition {
        let Some(seen) = self.seen.get(key) else { return Condition::Absent };
        match random.below(3) {
            0 => Condition::Absent,
            1 => Condition::Value(seen.value.clone()),
            _ => Condition::Revision(seen.mod_revision),
        }
    }
}
