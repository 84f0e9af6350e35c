//! [`Caller`]: the context of one call, on which all methods of the API are implemented.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{Stream, StreamExt as _, stream};
use kv_net::when_woken;
use kv_service::{Account, Charge, NodeView, Op, Operation, RequestContext, Service};
use kv_state::{access::Need, jobs::Applied};
use kv_types::{
    Fault, Login, Outcome, Request, Response, Revision, Success, WriteOperation, calls::Call,
};
use tokio::time::Instant;
use tonic::Status;

use crate::{
    count_cache::CountCache,
    errors::{self, GrpcResult, status_of},
};

/// The timeout of a call without a deadline, as in etcd.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a serializable read waits for a revision that this node has already reported.
const LAG_MAX: Duration = Duration::from_millis(100);

/// The state that all calls share.
#[derive(Debug)]
pub(crate) struct GatewayState {
    pub(crate) service: Arc<Service>,
    pub(crate) counts: CountCache,
    /// The highest revision sent in a response header. A follower reports the revision of a write before it has applied
    /// it, and must not report a lower one afterwards.
    pub(crate) reported: AtomicU64,
    /// Lets one snapshot at a time sort its keys, which takes memory and a core.
    pub(crate) sorting: Arc<tokio::sync::Semaphore>,
}

impl GatewayState {
    pub(crate) fn new(service: Arc<Service>) -> Self {
        Self {
            service,
            counts: CountCache::default(),
            reported: AtomicU64::new(0),
            sorting: Arc::new(tokio::sync::Semaphore::new(1)),
        }
    }
}

/// One unary or streaming call.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) gateway: Arc<GatewayState>,
    pub(crate) ctx: RequestContext,
    /// The label under which a rejection is counted.
    pub(crate) operation: Operation,
    /// The action under which a denial by [`authorize`](Self::authorize) is audited.
    pub(crate) action: &'static str,
    pub(crate) timeout: Duration,
    /// True if the call must fail on a node without a leader.
    pub(crate) needs_leader: bool,
    /// True if the messages of the call may be compressed.
    pub(crate) uses_gzip: bool,
}

impl Caller {
    pub(crate) fn service(&self) -> &Arc<Service> {
        &self.gateway.service
    }

    pub(crate) fn view(&self) -> &NodeView {
        self.service().view()
    }

    pub(crate) fn account(&self) -> &Arc<Account> {
        self.ctx.conn().account()
    }

    /// Makes the owner of the credentials the user of this call.
    pub(crate) async fn identify(&mut self, credentials: Login) -> GrpcResult<()> {
        let verified = self.service().authenticate(self.ctx.clone(), Some(credentials));
        self.ctx = Box::pin(verified).await.map_err(|error| match error {
            // Also for a JWT from before a migration or a restore. Only this error makes all clients log in again.
            Fault::LoginRefused { .. } => errors::invalid_token(),
            error => status_of(&error),
        })?;
        Ok(())
    }

    /// Executes a native request whose response is passed on, and returns the memory to hold until it is sent.
    pub(crate) async fn call_charged(&self, op: Op) -> GrpcResult<(Response, Charge)> {
        self.service().call_charged(&self.ctx, op).await.map_err(|error| self.status(&error))
    }

    pub(crate) const fn op(&self, request: Request) -> Op {
        Op::new(request, self.timeout)
    }

    /// Executes a native request whose response is small, or is consumed at once.
    pub(crate) async fn call<T>(&self, call: Call<T>) -> GrpcResult<T> {
        self.call_native(call).await.map_err(|error| self.status(&error))
    }

    /// Like [`call`](Self::call), but leaves the error untranslated.
    pub(crate) async fn call_native<T>(&self, call: Call<T>) -> Outcome<T> {
        Ok(call.decoder.decode(self.service().call(&self.ctx, self.op(call.request)).await?)?)
    }

    /// Like [`call`](Self::call), for any request.
    pub(crate) async fn execute(&self, request: impl Into<Request>) -> GrpcResult<Response> {
        let op = self.op(request.into());
        self.service().call(&self.ctx, op).await.map_err(|error| self.status(&error))
    }

    /// Executes a compaction or a lease grant, whose native response has no revision. Returns the revision at which it was
    /// applied, whether it had an effect, and the response.
    pub(crate) async fn write_with_revision(
        &self,
        operation: WriteOperation,
    ) -> GrpcResult<(Revision, bool, Response)> {
        let op = self.op(operation.into());
        let result = self.service().call_in_full(&self.ctx, op).await;
        let (success, _memory) = result.map_err(|error| self.status(&error))?;
        match success {
            Success::AtRevision { response, revision, has_effect } => {
                Ok((revision, has_effect, response))
            }
            // Neither a retry nor a leader of release 0.4.0 reports the revision. A later one still includes the write.
            success @ (Success::Response(_) | Success::Withheld(_)) => {
                let response = success.into_response().map_err(|error| self.status(&error))?;
                self.service().catch_up().await;
                Ok((self.revision(), true, response))
            }
        }
    }

    /// Translates an error of the node.
    pub(crate) fn status(&self, error: &Fault) -> Status {
        match error {
            Fault::Denied { .. } if self.ctx.is_anonymous() => errors::unauthenticated(),
            error => status_of(error),
        }
    }

    /// Records a rejection by the gateway, and translates it.
    pub(crate) fn reject(&self, error: &Fault) -> Status {
        self.service().reject(&self.ctx, self.operation, error);
        self.status(error)
    }

    /// Records the rejection of a request whose `size` exceeds the `limit` configured by `setting`.
    pub(crate) fn reject_size(&self, size: usize, limit: usize, setting: &str) -> Status {
        let (node, what, setting) = (self.view().id(), "request".to_owned(), setting.to_owned());
        self.reject(&Fault::TooLarge {
            node,
            what,
            size: size as u64,
            limit: limit as u64,
            setting,
        })
    }

    /// Returns the caller for the later steps of a call whose first one has been charged.
    pub(crate) fn continued(&self) -> Self {
        Self { ctx: self.ctx.continued(), ..self.clone() }
    }

    /// Returns a caller with all permissions, for work that the node does on its own behalf.
    pub(crate) fn as_node(&self) -> Self {
        Self { ctx: self.service().internal_context(), timeout: DEFAULT_TIMEOUT, ..self.clone() }
    }

    pub(crate) fn authorize(&self, need: Need<'_>) -> GrpcResult<()> {
        self.service()
            .authorize(&self.ctx, self.operation, self.action, need)
            .map_err(|error| self.status(&error))
    }

    /// Rejects a write that is larger than `etcd.max-request-bytes`.
    pub(crate) fn check_size(&self, request: &impl prost::Message) -> GrpcResult<()> {
        let (size, limit) = (request.encoded_len(), self.view().settings().etcd_request_bytes);
        if size <= limit {
            Ok(())
        } else {
            Err(self.reject_size(size, limit, "etcd.max-request-bytes"))
        }
    }

    /// Returns whether there is a leader, after waiting for an election if necessary.
    pub(crate) async fn has_leader(&self) -> bool {
        let mut roles = self.view().roles();
        let elected = roles.wait_for(|it| it.leader.is_some());
        tokio::time::timeout(self.view().leaderless_max(), elected).await.is_ok()
    }

    /// Completes when a stream must end: the node stops, or has lost the leader that the client requires.
    pub(crate) async fn interrupted(self) -> Status {
        kv_runtime::select! {
            () = self.view().stopping() => errors::stopped(),
            status = self.leader_lost() => status,
        }
    }

    /// Completes when the node has lost the leader, if the client requires one.
    pub(crate) async fn leader_lost(&self) -> Status {
        if !self.needs_leader {
            return std::future::pending().await;
        }
        let mut roles = self.view().roles();
        // The sender lives as long as the service.
        while roles.wait_for(|it| it.leader.is_none()).await.is_ok() && self.has_leader().await {}
        errors::no_leader()
    }

    /// Ends a stream of responses with an error once it is [`interrupted`](Self::interrupted).
    pub(crate) fn until_interrupted<
        T: Send + 'static,
        S: Stream<Item = GrpcResult<T>> + Send + 'static,
    >(
        self,
        responses: S,
    ) -> impl Stream<Item = GrpcResult<T>> + Send + 'static {
        end_with(responses, self.interrupted())
    }

    /// Returns a revision that includes every write that was acknowledged before the call. The users, roles and alarms are then
    /// as recent, but this node need not have applied the keys.
    pub(crate) async fn refresh(&self) -> GrpcResult<Revision> {
        self.service().refresh(self.timeout).await.map_err(|error| self.reject(&error))
    }

    /// Like [`barrier`](Self::barrier), for methods that etcd serves without a quorum. These fall back on the local state.
    pub(crate) async fn catch_up(&self) -> Applied {
        self.while_led(self.service().barrier(self.timeout.min(DEFAULT_TIMEOUT))).await;
        self.view().applied()
    }

    /// Like [`refresh`](Self::refresh), for methods that etcd serves without a quorum.
    pub(crate) async fn try_refresh(&self) {
        self.while_led(self.service().refresh(self.timeout.min(DEFAULT_TIMEOUT))).await;
    }

    /// Waits for `read`, unless this node has no leader or loses it.
    async fn while_led(&self, read: impl Future) {
        let mut roles = self.view().roles();
        kv_runtime::select! {
            biased;
            () = async { drop(roles.wait_for(|it| it.leader.is_none()).await) } => {}
            _result = read => {}
        }
    }

    /// Returns the newest revision that this node knows of. It suits only responses that describe no state.
    pub(crate) fn revision(&self) -> Revision {
        self.view().known_revision().max(Revision(self.gateway.reported.load(Ordering::Relaxed)))
    }

    /// Waits briefly until this node has applied the revisions that it has reported, unless it is far behind.
    pub(crate) async fn wait_for_reported(&self) {
        let reported = Revision(self.gateway.reported.load(Ordering::Relaxed));
        if self.view().applied().revision < reported && !self.service().is_behind() {
            drop(Box::pin(self.service().await_revision(reported, Instant::now() + LAG_MAX)).await);
        }
    }
}

/// Ends a stream of responses with the error that `end` yields.
pub(crate) fn end_with<T: Send + 'static>(
    responses: impl Stream<Item = GrpcResult<T>> + Send + 'static,
    end: impl Future<Output = Status> + Send + 'static,
) -> impl Stream<Item = GrpcResult<T>> + Send + 'static {
    let open = (Box::pin(responses), when_woken(end));
    stream::unfold(Some(open), |open| async {
        let (mut responses, mut end) = open?;
        kv_runtime::select! {
            biased;
            status = &mut end => Some((Err(status), None)),
            response = responses.next() => Some((response?, Some((responses, end)))),
        }
    })
}

/// Converts a number for etcd. Lease ids may use all 64 bits; other numbers stay below 2^53.
pub(crate) const fn signed(number: u64) -> i64 {
    number.cast_signed()
}

/// Returns the revision that a read asks for, unless it asks for the current one.
pub(crate) fn read_revision(number: i64) -> Option<Revision> {
    (number > 0).then_some(Revision(number.cast_unsigned()))
}

/// Converts a client's number, treating negative ones as 0.
pub(crate) fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}
