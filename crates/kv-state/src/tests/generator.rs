//! Generates valid random commands, with the model's responses.

use kv_types::{LeaseId, Revision};

use super::*;

pub(super) struct Generator {
    /// The first command raises the revision to this one.
    pub(super) raised: Option<Revision>,
    pub(super) rng: SplitMix64,
    pub(super) model: Model,
    pub(super) tags: BTreeMap<u64, (u64, u64)>,
    pub(super) sent: Vec<WriteRequest>,
    pub(super) time_ms: u64,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        let (model, tags, sent) = (Model::new(), BTreeMap::new(), Vec::new());
        let raised = (seed % 2 == 1).then_some(command::REVISION_RAISED_MAX - seed);
        Self { raised, rng: SplitMix64::new(seed), model, tags, sent, time_ms: 0 }
    }

    pub(super) fn key(&mut self) -> Bytes {
        const KEYS: [&[u8]; 9] =
            [b"a", b"a\0", b"aa", b"ab", b"b", b"ba", b"\xff", b"\xff\xff", b"c"];
        Bytes::from_static(KEYS[usize::try_from(self.rng.below(9)).unwrap()])
    }

    pub(super) fn value(&mut self) -> Bytes {
        let len = usize::try_from(self.rng.below(60)).unwrap();
        Bytes::from(vec![b'0' + u8::try_from(self.rng.below(4)).unwrap(); len])
    }

    pub(super) fn range(&mut self) -> KeyRange {
        let start = if self.rng.chance(1, 4) { Bytes::new() } else { self.key() };
        let end = (!self.rng.chance(1, 4)).then(|| self.key());
        KeyRange { start, end }
    }

    fn condition(&mut self, key: &Bytes) -> Condition {
        let current = self.model.now().get(key).cloned();
        match (self.rng.below(6), current) {
            (0, _) => Condition::Absent,
            (1, Some(current)) => Condition::Value(current.value),
            (2, Some(current)) => Condition::Revision(current.mod_revision),
            (1 | 3, None) => Condition::Revision(Revision(1 + self.rng.below(9))),
            (3, Some(_)) => Condition::Value(self.value()),
            _ => Condition::Always,
        }
    }

    pub(super) fn operation(&mut self) -> WriteOperation {
        let key = self.key();
        let condition = self.condition(&key);
        let return_previous = self.rng.chance(1, 2);
        if !self.model.now().is_empty() && self.rng.chance(1, 50) {
            return WriteOperation::RaiseRevision { revision: self.model.revision() + 5 };
        }
        match self.rng.below(20) {
            16..=18 => WriteOperation::Ordered(self.ordered(2)),
            19 => WriteOperation::GrantLeaseAs {
                lease: LeaseId(u64::MAX - self.rng.below(8)),
                ttl_ms: LONG_TTL_MS_MAX,
            },
            14 | 15 => {
                let (keep_value, keep_lease) = (self.rng.chance(1, 3), self.rng.chance(1, 2));
                WriteOperation::Update(Growing(Update {
                    key,
                    value: if keep_value { Bytes::new() } else { self.value() },
                    condition,
                    return_previous,
                    lease: if keep_lease { LeaseId::NONE } else { self.lease() },
                    keep_value,
                    keep_lease,
                }))
            }
            10..=12 => WriteOperation::Transaction(self.transaction()),
            13 if self.rng.chance(1, 2) => WriteOperation::GrantLease { ttl_ms: 500 },
            13 => WriteOperation::RevokeLease { lease: self.lease() },
            0 => WriteOperation::DeleteRange { range: self.range() },
            1..=3 => WriteOperation::Delete { key, condition, return_previous },
            _ => WriteOperation::Put { key, value: self.value(), condition, return_previous },
        }
    }

    /// Returns an existing lease, occasionally an unknown one, or 0 if there are none.
    fn lease(&mut self) -> LeaseId {
        let leases: Vec<LeaseId> = self.model.leases.iter().copied().collect();
        if self.rng.chance(1, 20) {
            return LeaseId(1_000_000);
        }
        let at = usize::try_from(self.rng.below(leases.len().max(1) as u64)).unwrap();
        leases.get(at).copied().unwrap_or(LeaseId::NONE)
    }

    /// Returns a valid transaction. Invalid ones are never logged.
    pub(super) fn transaction(&mut self) -> Transaction {
        loop {
            let transaction = self.any_transaction(2);
            let operation = WriteOperation::Transaction(transaction.clone());
            if command::validate(command::encode(&WriteRequest { tag: None, operation })).is_ok() {
                return transaction;
            }
        }
    }

    fn any_transaction(&mut self, levels: u32) -> Transaction {
        let when = (0..self.rng.below(3)).map(|_| self.comparison()).collect();
        let mut list = |most: u64| {
            let count = self.rng.below(most + 1);
            (0..count).map(|_| self.transaction_operation(levels)).collect()
        };
        Transaction { when, then: list(4), otherwise: list(2) }
    }

    fn ordered(&mut self, levels: u32) -> OrderedTransaction {
        let when = (0..self.rng.below(3)).map(|_| self.comparison()).collect();
        let mut list = |most: u64| {
            let count = self.rng.below(most + 1);
            (0..count).map(|_| self.ordered_operation(levels)).collect()
        };
        OrderedTransaction { when, then: list(7), otherwise: list(3) }
    }

    fn ordered_operation(&mut self, levels: u32) -> OrderedOperation {
        let key = self.key();
        match self.rng.below(12) {
            0..=5 => {
                let (keep_value, keep_lease) = (self.rng.chance(1, 8), self.rng.chance(1, 8));
                OrderedOperation::Put(Update {
                    key,
                    value: if keep_value { Bytes::new() } else { self.value() },
                    condition: Condition::Always,
                    return_previous: self.rng.chance(1, 2),
                    lease: if keep_lease || self.rng.chance(1, 2) {
                        LeaseId::NONE
                    } else {
                        self.lease()
                    },
                    keep_value,
                    keep_lease,
                })
            }
            6 => OrderedOperation::Delete(only(&key)),
            7 | 8 => OrderedOperation::Delete(self.range()),
            9 if levels > 0 => OrderedOperation::Transaction(Nested::new(self.ordered(levels - 1))),
            _ => {
                let oldest = self.model.oldest;
                let revisions = (self.model.revision() + 2).since(oldest);
                let past = self.rng.chance(1, 6).then(|| oldest + self.rng.below(revisions));
                let projections = [Projection::KeyValues, Projection::KeysOnly, Projection::Count];
                OrderedOperation::Read(OrderedRead {
                    range: if self.rng.chance(1, 3) { only(&key) } else { self.range() },
                    revision: past,
                    limit: self.rng.chance(1, 2).then(|| self.rng.below(4)),
                    reverse: self.rng.chance(1, 2),
                    projection: projections[usize::try_from(self.rng.below(3)).unwrap()],
                })
            }
        }
    }

    fn comparison(&mut self) -> Compare {
        let key = self.key();
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        let relation = relations[usize::try_from(self.rng.below(4)).unwrap()];
        let current = self.model.now().get(&key).cloned();
        let of = |number: fn(&KeyValue) -> u64| current.as_ref().map_or(0, number);
        let check = match self.rng.below(7) {
            0 => Check::Exists,
            1 => Check::Absent,
            2 => Check::Value(relation, self.value()),
            3 => Check::Version(relation, of(|item| item.version)),
            4 => Check::CreateRevision(relation, Revision(of(|item| item.create_revision.0))),
            5 => Check::ModRevision(relation, Revision(of(|item| item.mod_revision.0))),
            _ => Check::Lease(relation, LeaseId(of(|item| item.lease.0))),
        };
        let keys = if self.rng.chance(1, 4) {
            CompareKeys::Range(self.range())
        } else {
            CompareKeys::One(key)
        };
        Compare { keys, check }
    }

    fn transaction_operation(&mut self, levels: u32) -> TransactionOperation {
        let (key, return_previous) = (self.key(), self.rng.chance(1, 2));
        match self.rng.below(12) {
            0..=5 => {
                let lease = if self.rng.chance(1, 2) { self.lease() } else { LeaseId::NONE };
                TransactionOperation::Put { key, value: self.value(), lease, return_previous }
            }
            6 | 7 => TransactionOperation::Delete { key, return_previous },
            8 => TransactionOperation::DeleteRange { range: self.range() },
            9 => TransactionOperation::Get { key },
            10 if levels > 0 => {
                TransactionOperation::Transaction(Nested::new(self.any_transaction(levels - 1)))
            }
            _ => TransactionOperation::Range {
                range: self.range(),
                limit: self.rng.chance(1, 2).then(|| 1 + self.rng.below(4)),
                reverse: self.rng.chance(1, 2),
                projection: match self.rng.below(3) {
                    0 => Projection::Count,
                    1 => Projection::KeysOnly,
                    _ => Projection::KeyValues,
                },
            },
        }
    }

    fn tag(&mut self) -> Option<SessionTag> {
        let sessions: Vec<u64> = self.tags.keys().copied().collect();
        if sessions.is_empty() || self.rng.chance(1, 3) {
            return None;
        }
        let at = usize::try_from(self.rng.below(sessions.len() as u64)).unwrap();
        let (next, lowest) = self.tags.get_mut(&sessions[at]).unwrap();
        *next += 1;
        if self.rng.chance(1, 4) {
            *lowest += self.rng.below(*next - *lowest + 1);
        }
        let lowest_unacknowledged = *lowest;
        Some(SessionTag { session: sessions[at], sequence: *next, lowest_unacknowledged })
    }

    /// Returns the next command and the model's response.
    pub(super) fn next(&mut self, index: u64) -> (Logged, Outcome<Response>) {
        self.time_ms += self.rng.below(20);
        if self.rng.chance(1, 60) {
            self.time_ms += IDLE_MAX_MS / 2;
        }
        let request = match self.rng.below(20) {
            _ if self.raised.is_some() => self.raised.take().map(|revision| {
                let operation = WriteOperation::RaiseRevision { revision };
                WriteRequest { tag: None, operation }
            }),
            0 => None,
            1 => {
                self.tags.insert(index, (0, 1));
                Some(WriteRequest { tag: None, operation: WriteOperation::RegisterSession })
            }
            2..=5 if !self.sent.is_empty() => {
                let back = self.rng.below(self.sent.len().min(30) as u64) + 1;
                let at = self.sent.len() - usize::try_from(back).unwrap();
                Some(self.sent[at].clone())
            }
            _ => {
                let request = WriteRequest { tag: self.tag(), operation: self.operation() };
                if request.tag.is_some() {
                    self.sent.push(request.clone());
                }
                Some(request)
            }
        };
        let logged = Logged { stamp_ms: self.time_ms, request };
        let response = self.model.apply(index, &logged);
        (logged, response)
    }

    pub(super) fn log(&mut self, count: u64) -> (Vec<Logged>, Vec<Outcome<Response>>) {
        (1..=count).map(|index| self.next(index)).unzip()
    }
}
