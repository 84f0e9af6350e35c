//! Leases: granted, kept alive, listed and revoked.

use std::time::Duration;

use futures::{Stream, StreamExt as _};
use kv_state::{
    LONG_TTL_MS_MAX, TTL_MS_MAX,
    access::{Keys, Need},
    level::Level,
};
use raft_rpc::{
    AdminRequest, AdminResponse, LeaseStatus, Request, Response, WriteOperation,
    etcd::messages::{
        HeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse,
        LeaseLeasesResponse, LeaseRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
        Nothing,
    },
};
use tonic::Code;

use crate::server::{
    etcd::{
        Caller, Outcome,
        errors::{self, status_of},
        mismatch, signed,
    },
    start::entropy,
};

/// As etcd's: shorter ones would end with every election.
const TTL_MIN: i64 = 2;

/// Questions of one stream under way at a time.
const QUESTIONS_MAX: usize = 256;

/// How long leases that are to be kept alive are gathered for one question: each costs a quorum, and none is urgent.
const GATHERED_FOR: Duration = Duration::from_millis(10);

/// Keeps alive what one stream names.
pub(crate) fn keep_alive(
    caller: Caller,
    requests: impl Stream<Item = Outcome<LeaseRequest>> + Send + 'static,
) -> impl Stream<Item = Outcome<LeaseKeepAliveResponse>> + Send + 'static {
    let keeper = caller.clone();
    let answers = requests.map(move |request| {
        let caller = keeper.clone();
        async move { caller.keep(request?.id).await }
    });
    caller.while_served(answers.buffered(QUESTIONS_MAX))
}

/// Whole seconds, as etcd counts them.
fn seconds(ms: u64) -> i64 {
    signed(Duration::from_millis(ms + 500).as_secs())
}

/// As etcd's: positive, and not to be guessed.
fn drawn_id() -> u64 {
    (entropy() >> 1).max(1)
}

impl Caller {
    pub(crate) async fn grant(&self, request: LeaseGrantRequest) -> Outcome<LeaseGrantResponse> {
        let ttl_ms = request.ttl.max(TTL_MIN).cast_unsigned().saturating_mul(1_000);
        if ttl_ms > LONG_TTL_MS_MAX {
            return Err(errors::error(Code::OutOfRange, "too large lease TTL"));
        }
        // The result of a grant has no revision, and this node's may be older than one that the client has seen elsewhere.
        // Catching up comes first because it can fail, which must not be reported for a lease that exists.
        self.catch_up().await?;
        let level = self.gateway.shared.gate.applied().level;
        let operation = match request.id.cast_unsigned() {
            // The store's own ids are small: a client may choose one of them.
            0 if level < Level::THREE && ttl_ms <= TTL_MS_MAX => {
                WriteOperation::GrantLease { ttl_ms }
            }
            0 => WriteOperation::GrantLeaseAs { lease: drawn_id(), ttl_ms },
            lease => WriteOperation::GrantLeaseAs { lease, ttl_ms },
        };
        match self.write(operation).await? {
            Response::Refused { .. } => {
                Err(errors::error(Code::FailedPrecondition, "lease already exists"))
            }
            Response::Lease { lease, ttl_ms } => Ok(LeaseGrantResponse {
                header: self.header(self.revision()),
                id: signed(lease),
                ttl: seconds(ttl_ms),
                error: String::new(),
            }),
            other => Err(mismatch(&other)),
        }
    }

    pub(crate) async fn revoke(&self, request: LeaseRequest) -> Outcome<HeaderResponse> {
        let operation = WriteOperation::RevokeLease { lease: request.id.cast_unsigned() };
        match self.write(operation).await? {
            Response::Deleted { revision, .. } => {
                Ok(HeaderResponse { header: self.header(revision) })
            }
            other => Err(mismatch(&other)),
        }
    }

    async fn keep(&self, id: i64) -> Outcome<LeaseKeepAliveResponse> {
        let (gateway, lease) = (&self.gateway, id.cast_unsigned());
        let left_ms = if gateway.shared.access.now().is_enabled() {
            // Each may keep only its own.
            self.keep_all(vec![lease]).await?.first().copied()
        } else {
            let send = || drop(tokio::spawn(self.clone().keep_group()));
            let answer = gateway.groups.leases.ask(lease, send).await;
            answer.unwrap_or_else(|| Err(errors::stopped()))?
        };
        // One that has ended lives for 0 seconds.
        let (header, ttl) = (self.header(self.revision()), left_ms.map_or(0, seconds));
        Ok(LeaseKeepAliveResponse { header, id, ttl })
    }

    /// Asks once for all leases that have to be kept alive just then.
    async fn keep_group(self) {
        tokio::time::sleep(GATHERED_FOR).await;
        let (leases, senders) = self.gateway.groups.leases.take();
        let left_ms = self.keep_all(leases).await;
        for (place, sender) in senders.into_iter().enumerate() {
            let left_ms = left_ms.as_ref().map(|left_ms| left_ms.get(place).copied());
            // Whoever has left needs no answer.
            drop(sender.send(left_ms.map_err(Clone::clone)));
        }
    }

    /// The milliseconds that each has left.
    async fn keep_all(&self, leases: Vec<u64>) -> Outcome<Vec<u64>> {
        match self.ask(Request::Admin(AdminRequest::KeepAlive { leases })).await? {
            Response::Admin(AdminResponse::KeptAlive { ttls_ms }) => Ok(ttls_ms),
            other => Err(mismatch(&other)),
        }
    }

    pub(crate) async fn all_leases(&self) -> Outcome<Vec<LeaseStatus>> {
        match self.ask(Request::Admin(AdminRequest::Leases)).await? {
            Response::Admin(AdminResponse::Leases(leases)) => Ok(leases),
            other => Err(mismatch(&other)),
        }
    }

    pub(crate) async fn time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Outcome<LeaseTimeToLiveResponse> {
        let lease = request.id.cast_unsigned();
        let leases = self.all_leases().await?;
        let found = leases.iter().find(|it| it.lease == lease);
        let keys = match found {
            Some(_) if request.keys => self.keys_of(lease).await?,
            Some(_) | None => Vec::new(),
        };
        Ok(LeaseTimeToLiveResponse {
            header: self.header(self.revision()),
            id: request.id,
            // As etcd says that there is none.
            ttl: found.map_or(-1, |it| signed(it.left_ms / 1_000)),
            granted_ttl: found.map_or(0, |it| seconds(it.ttl_ms)),
            keys,
        })
    }

    async fn keys_of(&self, lease: u64) -> Outcome<Vec<bytes::Bytes>> {
        self.catch_up().await?;
        let state = self.gateway.state.clone();
        let read = tokio::task::spawn_blocking(move || state.keys_of_lease(lease)).await;
        let keys = read.map_err(|_stops| errors::stopped())?;
        let keys = keys.map_err(|error| status_of(&error))?;
        keys.iter().try_for_each(|key| self.check(Need::Read(Keys::One(key))))?;
        Ok(keys)
    }

    pub(crate) async fn leases(&self, _request: Nothing) -> Outcome<LeaseLeasesResponse> {
        let mut leases = self.all_leases().await?;
        leases.sort_by_key(|it| it.left_ms);
        let leases = leases.into_iter().map(|it| LeaseRequest { id: signed(it.lease) }).collect();
        Ok(LeaseLeasesResponse { header: self.header(self.revision()), leases })
    }
}
