//! etcd's Lock and Election services. `etcdctl` and most libraries implement the same protocol with KV requests, so
//! both kinds of client interoperate.
//!
//! Each contender puts a key under the name of the lock or election, and the key with the lowest create revision wins.
//! Every other contender waits for the deletion of its predecessor's key.

use std::time::Duration;

use bytes::Bytes;
use etcd_wire::messages::{
    CampaignRequest, CampaignResponse, HeaderResponse, LeaderKey, LeaderRequest, LeaderResponse,
    LockRequest, LockResponse, ProclaimRequest, ResignRequest, UnlockRequest,
};
use futures::{Stream, TryStreamExt as _, stream};
use kv_service::Charge;
use kv_types::{
    Change, Check, Compare, CompareKeys, Condition, Fault, KeyRange, KeyValue, LeaseId, Relation,
    Response, Revision, Transaction, TransactionOperation, WatchRequest, WriteOperation, calls,
    only,
};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::{
    caller::{Caller, signed, unsigned},
    errors::{self, GrpcResult, mismatch},
    kv::{range::RangeResult, write::write_result},
    transport::{memory::Holdings, reply::Charged},
};

/// The TTL of the lease granted to a contender that has none.
const DEFAULT_TTL_MS: u64 = 60_000;
/// The timeout of one long poll for changes.
const POLL_TIMEOUT_MS: u32 = 60_000;
/// The time that a stopping node gives a contender, since most locks are held briefly. Watches do not wait then, so it polls.
const STOP_GRACE: Duration = Duration::from_secs(2);
const STOP_POLL: Duration = Duration::from_millis(50);

/// Returns the range of the keys with the prefix `name/`.
fn queue_range(name: &[u8]) -> KeyRange {
    // `0` is the byte after `/`.
    let (start, end) = ([name, b"/"].concat().into(), [name, b"0"].concat().into());
    KeyRange { start, end: Some(end) }
}

/// An entry in the queue of a lock or election.
struct Contender {
    key: Bytes,
    created: Revision,
    lease: i64,
    /// The store revision at which the contender was enqueued.
    revision: Revision,
}

/// A guard that deletes a contender's key if the call is canceled or fails while waiting.
struct WaitGuard<'a> {
    caller: &'a Caller,
    key: Option<Bytes>,
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let Some(key) = self.key.take() else { return };
        let caller = self.caller.clone();
        drop(kv_runtime::spawn(async move {
            // Best effort: the key also expires with its lease.
            drop(caller.execute(delete(key)).await);
        }));
    }
}

const fn delete(key: Bytes) -> WriteOperation {
    WriteOperation::Delete { key, condition: Condition::Always, return_previous: false }
}

impl Caller {
    pub(crate) async fn lock(&self, request: LockRequest) -> GrpcResult<LockResponse> {
        let contender = self.enqueue(&request.name, request.lease, &Bytes::new()).await?;
        let revision = self.continued().wait_for_turn(&request.name, &contender).await?;
        Ok(LockResponse { header: self.header(revision), key: contender.key })
    }

    pub(crate) async fn unlock(&self, request: UnlockRequest) -> GrpcResult<HeaderResponse> {
        if request.key.is_empty() {
            return Err(errors::no_key());
        }
        let (revision, _count, _previous) = write_result(self.execute(delete(request.key)).await?)?;
        Ok(HeaderResponse { header: self.header(revision) })
    }

    pub(crate) async fn campaign(&self, request: CampaignRequest) -> GrpcResult<CampaignResponse> {
        self.check_size(&request)?;
        let CampaignRequest { name, lease, value } = request;
        let contender = self.enqueue(&name, lease, &value).await?;
        self.continued().wait_for_turn(&name, &contender).await?;
        let Contender { key, created, lease, revision } = contender;
        let leader = Some(LeaderKey { name, key, rev: signed(created.0), lease });
        Ok(CampaignResponse { header: self.header(revision), leader })
    }

    pub(crate) async fn proclaim(&self, request: ProclaimRequest) -> GrpcResult<HeaderResponse> {
        self.check_size(&request)?;
        let leader = request.leader.ok_or_else(no_leader_key)?;
        let put = TransactionOperation::Put {
            key: leader.key.clone(),
            value: request.value,
            lease: LeaseId(leader.lease.cast_unsigned()),
            return_previous: false,
        };
        let (succeeded, revision) = self.as_leader(&leader, put).await?;
        if !succeeded {
            return Err(Status::unknown("election: not leader"));
        }
        Ok(HeaderResponse { header: self.header(revision) })
    }

    /// Gives up leadership. Succeeds without effect if the caller is not the leader.
    pub(crate) async fn resign(&self, request: ResignRequest) -> GrpcResult<HeaderResponse> {
        let leader = request.leader.ok_or_else(no_leader_key)?;
        let key = leader.key.clone();
        let delete = TransactionOperation::Delete { key, return_previous: false };
        let (_succeeded, revision) = self.as_leader(&leader, delete).await?;
        Ok(HeaderResponse { header: self.header(revision) })
    }

    pub(crate) async fn leader(
        &self,
        request: LeaderRequest,
    ) -> GrpcResult<Charged<LeaderResponse>> {
        let (revision, first, memory) = self.first(&request.name).await?;
        let first = first.ok_or_else(|| Status::unknown("election: no leader"))?;
        let response = LeaderResponse { header: self.header(revision), kv: Some(first.into()) };
        Ok(Charged { response, memory })
    }

    /// Executes `operation` if the leader's key still has its original create revision.
    async fn as_leader(
        &self,
        leader: &LeaderKey,
        operation: TransactionOperation,
    ) -> GrpcResult<(bool, Revision)> {
        let check = Check::CreateRevision(Relation::Equal, Revision(unsigned(leader.rev)));
        let when = vec![Compare { keys: CompareKeys::One(leader.key.clone()), check }];
        let transaction = Transaction { when, then: vec![operation], otherwise: Vec::new() };
        let (revision, result) = self.call(calls::transact(transaction)).await?;
        Ok((result.succeeded, revision))
    }

    async fn enqueue(&self, name: &Bytes, lease: i64, value: &Bytes) -> GrpcResult<Contender> {
        if lease != 0 {
            return self.enqueue_with(name, lease, value).await;
        }
        let grant = WriteOperation::GrantLease { ttl_ms: DEFAULT_TTL_MS };
        let Response::Lease { lease, .. } = self.write_with_revision(grant).await?.2 else {
            return Err(mismatch());
        };
        let caller = self.continued();
        let enqueued = caller.enqueue_with(name, signed(lease.0), value).await;
        if enqueued.is_err() {
            // If this fails too, the lease expires.
            drop(caller.call(calls::revoke_lease(lease)).await);
        }
        enqueued
    }

    async fn enqueue_with(&self, name: &Bytes, lease: i64, value: &Bytes) -> GrpcResult<Contender> {
        let sign = if lease < 0 { "-" } else { "" };
        let id = format!("/{sign}{:x}", lease.unsigned_abs());
        let key = Bytes::from([&**name, id.as_bytes()].concat());
        let put = TransactionOperation::Put {
            key: key.clone(),
            value: value.clone(),
            lease: LeaseId(lease.cast_unsigned()),
            return_previous: false,
        };
        let transaction = Transaction {
            when: vec![Compare { keys: CompareKeys::One(key.clone()), check: Check::Absent }],
            then: vec![put],
            otherwise: vec![TransactionOperation::Get { key: key.clone() }],
        };
        let (revision, mut result) =
            self.call_native(calls::transact(transaction)).await.map_err(|error| {
                let status = self.status(&error);
                // etcd implements this service with an internal client, whose errors have the code `Unknown`. It has no limits.
                if matches!(error, Fault::LimitExceeded { .. }) {
                    status
                } else {
                    Status::unknown(status.message())
                }
            })?;
        let created = match result.results.pop() {
            // A retry with the same lease keeps its position in the queue.
            Some(Response::Value { found: Some(found), .. }) => {
                let (created, is_same) = (found.create_revision, found.value == *value);
                if !is_same {
                    let (name, rev) = (name.clone(), signed(created.0));
                    let leader = Some(LeaderKey { name, key: key.clone(), rev, lease });
                    self.continued()
                        .proclaim(ProclaimRequest { leader, value: value.clone() })
                        .await?;
                }
                created
            }
            _ => revision,
        };
        Ok(Contender { key, created, lease, revision })
    }

    /// Waits until no earlier contender is left, and returns the store revision at that point.
    async fn wait_for_turn(&self, name: &[u8], contender: &Contender) -> GrpcResult<Revision> {
        let mut guard = WaitGuard { caller: self, key: Some(contender.key.clone()) };
        let mut stopping_since = None;
        loop {
            let RangeResult { revision, items, .. } =
                self.range_all(queue_range(name), true).await?.0;
            if !items
                .iter()
                .any(|it| it.key == contender.key && it.create_revision == contender.created)
            {
                guard.key = None;
                return Err(Status::unknown("mutex: session is expired"));
            }
            let earlier = items.into_iter().filter(|it| it.create_revision < contender.created);
            let Some(predecessor) = earlier.max_by_key(|it| it.create_revision) else {
                guard.key = None;
                return Ok(revision);
            };
            if let Err(status) = self.next_changes(only(&predecessor.key), revision).await {
                if !self.view().is_stopping()
                    || stopping_since.get_or_insert_with(Instant::now).elapsed() >= STOP_GRACE
                {
                    return Err(status);
                }
                sleep(STOP_POLL).await;
            }
        }
    }

    /// Waits for changes to a range after a revision. Returns none if they were compacted; the caller must then reread.
    async fn next_changes(
        &self,
        range: KeyRange,
        mut after: Revision,
    ) -> GrpcResult<(Vec<Change>, Charge)> {
        // Polls return immediately during shutdown, so this loop would spin.
        while !self.view().is_stopping() {
            let ranges = vec![range.clone()];
            let request = WatchRequest { ranges, after, previous: false, wait_ms: POLL_TIMEOUT_MS };
            match self.service().watch(&self.ctx, request).await {
                Ok((Response::Changes { revision, changes }, _)) if changes.is_empty() => {
                    after = revision
                }
                Ok((Response::Changes { changes, .. }, memory)) => return Ok((changes, memory)),
                Ok(_) => return Err(mismatch()),
                Err(Fault::Compacted { .. }) => return Ok(Default::default()),
                Err(error) => return Err(self.status(&error)),
            }
        }
        Err(errors::stopped())
    }

    /// Waits for the next values that the leader proclaims, or else for its successor. `last`
    /// is the key and the revision of the last value that was sent.
    async fn next_proclaimed(
        &self,
        name: &[u8],
        mut last: Option<(Bytes, Revision)>,
    ) -> GrpcResult<(Vec<KeyValue>, Charge)> {
        loop {
            let (revision, first, memory) = self.first(name).await?;
            let has_changed =
                first.as_ref().map(|it| it.mod_revision) != last.as_ref().map(|it| it.1);
            if has_changed && last.is_none() {
                return Ok((Vec::from_iter(first), memory));
            }
            // Nothing is held while waiting.
            drop((first, memory));
            let Some((key, after)) = last.take_if(|_| has_changed) else {
                drop(self.next_changes(queue_range(name), revision).await?);
                continue;
            };
            let (changes, memory) = self.next_changes(only(&key), after).await?;
            let values = Vec::from_iter(changes.into_iter().map_while(|change| change.now));
            if !values.is_empty() {
                return Ok((values, memory));
            }
        }
    }

    /// Returns the store revision and the oldest key under a name.
    async fn first(&self, name: &[u8]) -> GrpcResult<(Revision, Option<KeyValue>, Charge)> {
        let (found, memory) = self.range_all(queue_range(name), false).await?;
        let first = found.items.into_iter().min_by_key(|it| it.create_revision);
        Ok((found.revision, first, memory))
    }
}

fn no_leader_key() -> Status {
    Status::unknown("\"leader\" field must be provided")
}

/// Streams the current leader and every value that it proclaims.
pub(crate) fn observe(
    caller: Caller,
    holdings: Holdings,
    request: LeaderRequest,
) -> impl Stream<Item = GrpcResult<LeaderResponse>> + Send + 'static {
    let observed = (caller.clone(), holdings, request.name, None);
    let values = stream::try_unfold(observed, |(caller, holdings, name, last)| async move {
        let (values, memory) = caller.next_proclaimed(&name, last).await?;
        let caller = caller.continued();
        let last = values.last().map(|it| (Bytes::copy_from_slice(&it.key), it.mod_revision));
        let (sender, memory) = (caller.clone(), holdings.hold(memory));
        let responses = values.into_iter().map(move |value| {
            let _memory = &memory;
            Ok(LeaderResponse { header: sender.header(value.mod_revision), kv: Some(value.into()) })
        });
        GrpcResult::Ok(Some((stream::iter(responses), (caller, holdings, name, last))))
    });
    caller.until_interrupted(values.try_flatten())
}
