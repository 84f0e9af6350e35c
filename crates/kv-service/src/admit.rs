//! The stages before dispatch: admit, validate and authorize.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kv_replica::pipeline::{RequestKind, Retries};
use kv_state::{
    access::{Keys, Need},
    command::{self, Annex},
    first_key,
    limits::{Limits, OPERATIONS_MAX, VALUE_BYTES_MAX},
    validation,
};
use kv_telemetry::audit::ResponseRecord;
use kv_types::{
    AccessChange, AdminRequest, BackupRequest, Check, Compare, CompareKeys, Condition, Consistency,
    Fault, MemberChange, OrderedOperation, Permission, RESTORE_MARKER, Request, WriteOperation,
    WriteRequest, encoded_len, revocation::Revocation, ttl::Ttls,
};
use tokio::time::Instant;

use super::{
    Op, Operation, RequestContext, Service, limits::Throttled, locks::joined_queue,
    sessions::PooledTag, standby,
};
use kv_node::{
    auth::AuthContext,
    base::{holds::Hold, presence::Caller, read_request::ReadRequest},
    handle::work::misdirected,
    monitor::inspection::is_diagnostic,
};

/// `etcd.max-txn-ops` applies to the comparisons and to each branch, while the native limit counts all three together.
const NATIVE_OPERATIONS: usize = 3;

/// An authorized request that has no response yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) ctx: RequestContext,
    pub(super) auth: Arc<AuthContext>,
    pub(super) operation: Operation,
    pub(super) action: Action,
    pub(super) arrived: Instant,
    pub(super) timeout: Duration,
    pub(super) retries: Retries,
    /// The tag that a write has borrowed from the session pool.
    pub(super) tag: Option<PooledTag>,
    pub(super) audit: ResponseRecord,
    /// The history from before the first attempt at a write, from which its response can be built again.
    pub(super) hold: Option<Hold>,
    /// The memory that has been reserved for the response to a read.
    pub(super) prepaid: usize,
    /// See [`Op::holds_memory`].
    pub(super) holds_memory: bool,
    /// What it must wait for before it is dispatched.
    pub(super) admission: Option<Box<Admission>>,
    /// The client, if it waits apart from the call that dispatches the request.
    pub(super) caller: Option<Caller>,
}

/// The waits of a request that has not been admitted yet, in their order. It holds nothing meanwhile but its own bytes.
#[derive(Debug)]
pub(super) struct Admission {
    /// The limits of its user.
    throttled: Option<Throttled>,
    /// Whether it must let the responses that wait for memory go first.
    needs_turn: bool,
}

/// Returns whether a request is a transaction that brings back earlier values, which it shows by first checking the marker of a
/// restore. Outside a restore, that counts only on a node that `serves_etcd`, where its client could write the same values anyway.
fn restores_values(request: &Request, serves_etcd: bool) -> bool {
    let Request::Write(WriteRequest { operation: WriteOperation::Transaction(txn), .. }) = request
    else {
        return false;
    };
    let needs_marker = |Compare { keys, check }: &Compare| {
        matches!(keys, CompareKeys::One(key) if key == RESTORE_MARKER)
            && (matches!(check, Check::Exists | Check::Value(..))
                || serves_etcd && *check == Check::Absent)
    };
    txn.otherwise.is_empty() && txn.when.first().is_some_and(needs_marker)
}

impl Pending {
    pub(super) fn is_abandoned(&self) -> bool {
        self.caller.as_ref().is_some_and(Caller::has_gone)
    }

    pub(super) fn new(
        ctx: &RequestContext,
        auth: Arc<AuthContext>,
        operation: Operation,
        action: Action,
        audit: ResponseRecord,
        timeout: Duration,
    ) -> Self {
        Self {
            ctx: ctx.clone(),
            auth,
            operation,
            action,
            arrived: Instant::now(),
            timeout,
            retries: Retries::default(),
            tag: None,
            audit,
            hold: None,
            prepaid: 0,
            holds_memory: false,
            admission: None,
            caller: None,
        }
    }
}

#[derive(Debug)]
pub(super) enum Action {
    Write {
        /// The command without its user and origin.
        command: Bytes,
        return_previous: bool,
        /// Whether the response can hold keys or values.
        returns_data: bool,
        changes_access: bool,
        /// The number of operations, if it is a transaction or an import.
        operations: usize,
    },
    Read(ReadRequest),
    Admin(AdminRequest),
}

impl Action {
    pub(super) const fn kind(&self) -> RequestKind<'_> {
        match self {
            Self::Write { command, .. } => RequestKind::Write(command),
            Self::Read(_) => RequestKind::Read,
            Self::Admin(request) => RequestKind::Admin(request),
        }
    }

    pub(super) fn first_key(&self) -> Option<Bytes> {
        match self {
            Self::Write { command, .. } => first_key(command.clone()),
            Self::Read(ReadRequest::Get(get)) => Some(get.key.clone()),
            Self::Read(ReadRequest::Range(range)) => Some(range.range.start.clone()),
            Self::Read(ReadRequest::Transaction(transaction, _)) => {
                transaction.operations().find_map(|operation| {
                    let OrderedOperation::Read(read) = operation else { return None };
                    Some(read.range.start.clone())
                })
            }
            Self::Read(_) | Self::Admin(_) => None,
        }
    }

    const fn plain_write(command: Bytes) -> Self {
        Self::Write {
            command,
            return_previous: false,
            returns_data: false,
            changes_access: false,
            operations: 0,
        }
    }

    fn of(request: Request, is_serializable: bool) -> Self {
        Self::Read(match request {
            // It changes nothing, so it need not be logged.
            Request::Write(WriteRequest {
                operation: WriteOperation::Ordered(transaction),
                ..
            }) if transaction.only_reads() => {
                let consistency = match is_serializable {
                    true => Consistency::Stale { max_age_ms: None },
                    false => Consistency::Linearizable,
                };
                ReadRequest::Transaction(Arc::new(transaction), consistency)
            }
            Request::Write(write) => {
                return Self::Write {
                    command: command::encode_compressed(&write),
                    return_previous: command::returns_previous(&write),
                    returns_data: returns_data(&write),
                    changes_access: matches!(write.operation, WriteOperation::Access(_)),
                    operations: count_operations(&write.operation),
                };
            }
            Request::Get(get) => ReadRequest::Get(get),
            Request::Range(range) => ReadRequest::Range(range),
            Request::Watch(watch) => ReadRequest::Changes(watch, None),
            Request::Admin(AdminRequest::Members) => ReadRequest::Members,
            Request::Admin(AdminRequest::Access) => ReadRequest::Access,
            Request::Admin(AdminRequest::AccessBackup) => ReadRequest::AccessBackup,
            Request::Admin(AdminRequest::LockKeys { queue }) => ReadRequest::LockKeys(queue),
            Request::Admin(AdminRequest::Space(request)) => {
                ReadRequest::Space(request.into_inner())
            }
            Request::Admin(AdminRequest::Stamps { changes }) => ReadRequest::Stamps(changes.into()),
            Request::Admin(AdminRequest::RevisionAt { unix_ms }) => {
                ReadRequest::RevisionAt(unix_ms)
            }
            Request::Admin(AdminRequest::RecordBackup { unix_ms }) => {
                return Self::plain_write(command::record_backup(unix_ms));
            }
            Request::Admin(AdminRequest::Backup(request)) => match request {
                BackupRequest::List => ReadRequest::Backups,
                BackupRequest::Change(change) => {
                    return Self::plain_write(command::change_backups(&change));
                }
                BackupRequest::Changes(watch) => {
                    ReadRequest::Held(Box::new(ReadRequest::Changes(watch, None)))
                }
                BackupRequest::Range(range) => {
                    ReadRequest::Held(Box::new(ReadRequest::Range(range)))
                }
            },
            Request::Admin(request) => return Self::Admin(request),
        })
    }
}

impl Service {
    /// Takes a request through the stages before dispatch, and records it if it is rejected.
    ///
    /// Ordinary reads and writes never wait here, which keeps the requests of a connection in order.
    pub(super) async fn admit(
        &self,
        ctx: &RequestContext,
        auth: &Arc<AuthContext>,
        op: Op,
    ) -> Result<Pending, Fault> {
        let (arrived, operation, timeout) = (Instant::now(), op.label(), op.timeout);
        let (audit, holds_memory) = (ResponseRecord::of(&op.request), op.holds_memory);
        if let Request::Write(WriteRequest {
            operation: WriteOperation::RevokeLease { lease },
            ..
        }) = op.request
        {
            ctx.conn.client.record_lease(self.local.clock.now(), lease, 0);
        }
        match self.check(ctx, auth, op).await {
            Ok((action, auth)) => {
                let throttled = self.pace(ctx, &auth, (operation, &action), timeout).await;
                // A native client needs no turn, since it can fetch a response later by repeating its write.
                let needs_turn = matches!(action, Action::Write { returns_data: true, .. })
                    && ctx.protocol.server_retries()
                    && self.memory().is_contended();
                let admission = (throttled.is_some() || needs_turn)
                    .then(|| Box::new(Admission { throttled, needs_turn }));
                let pending = Pending::new(ctx, auth, operation, action, audit, timeout);
                Ok(Pending { arrived, holds_memory, admission, ..pending })
            }
            Err(error) => {
                self.record(ctx, operation, audit, Some(&error), Duration::ZERO);
                Err(error)
            }
        }
    }

    /// Waits until a request may be dispatched.
    pub(super) async fn wait_for_admission(&self, pending: &mut Pending) -> Result<(), Fault> {
        let Some(admission) = pending.admission.take() else { return Ok(()) };
        if let Some(throttled) = admission.throttled {
            self.wait_for_rate(pending, throttled).await?;
        }
        if admission.needs_turn {
            self.wait_for_turn(pending).await?;
        }
        Ok(())
    }

    /// Returns the action, and the permissions that authorized it.
    async fn check(
        &self,
        ctx: &RequestContext,
        auth: &Arc<AuthContext>,
        op: Op,
    ) -> Result<(Action, Arc<AuthContext>), Fault> {
        let operation = op.label();
        let Op { mut request, ttls, timeout, is_serializable, .. } = op;
        let node = self.local.node();
        if timeout.is_zero() {
            return Err(Fault::Timeout { node });
        }
        if is_diagnostic(&request) {
            return Err(misdirected());
        }
        if !standby::is_exempt(ctx, &request) {
            self.check_standby(ctx).await?;
        }
        if let Request::Write(WriteRequest { operation: WriteOperation::Access(change), .. }) =
            &mut request
        {
            if !ctx.protocol.is_etcd() {
                check_native_name(change)?;
            }
            Box::pin(self.auth.prepare(auth, change)).await?;
        }

        match ctx.protocol.is_etcd() {
            true => validation::check(&self.etcd_limits(), node, &request)?,
            false if restores_values(&request, self.local.settings.load().etcd) => {
                validation::check(&self.restore_limits(), node, &request)?;
            }
            false => validation::check(&self.local.limits, node, &request)?,
        }

        let annex = self.annex_of(ctx, &request, ttls)?;

        let lock = ctx.protocol.is_etcd().then(|| joined_queue(&request)).flatten();
        let mut action = Action::of(request, is_serializable);
        if let (Some(annex), Action::Write { command, .. }) = (annex, &mut action) {
            *command = command::with_annex(command, &annex);
        }
        let auth = match self.check_action(auth, &action).await {
            // etcd's clients rotate among the nodes, so a permission may just have been granted through another one.
            Err(Fault::Denied { .. }) if ctx.protocol.is_etcd() => {
                Box::pin(self.catch_up()).await;
                let auth = self.auth_of(ctx);
                self.check_action(&auth, &action).await.map(|()| auth)
            }
            checked => checked.map(|()| Arc::clone(auth)),
        }?;
        if let Action::Write { command, .. } = &action {
            self.check_alarms(operation, command)?;
        }
        if let Some(queue) = lock {
            self.lock_conflicts.check(&self.state, queue, self.view.settings().log_keys);
        }
        Ok((action, auth))
    }

    /// Returns what the command of a request needs beyond its operation.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other writes have no annex")]
    fn annex_of(
        &self,
        ctx: &RequestContext,
        request: &Request,
        ttls: Ttls,
    ) -> Result<Option<Annex>, Fault> {
        let operation = match request {
            Request::Write(write) => Some(&write.operation),
            _ => None,
        };
        match operation {
            Some(WriteOperation::Access(AccessChange::EndToken { now_ms, .. })) => {
                self.record_logout(ctx, *now_ms);
                Ok(ctx.principal.nonce().map(Annex::Login))
            }
            _ if ttls.is_empty() => Ok(None),
            Some(operation @ (WriteOperation::Update(_) | WriteOperation::Transaction(_))) => {
                ttls.check()?;
                // The limits on the write thus bound its TTLs too.
                if ttls.0.iter().map(|(key, _)| key.len().max(1)).sum::<usize>()
                    > encoded_len(operation)
                {
                    let reason = "the TTLs name keys that the write does not put".to_owned();
                    return Err(Fault::BadInput { reason });
                }
                Ok(Some(Annex::Ttls(ttls)))
            }
            _ => Err(Fault::BadInput { reason: "only a put or a transaction has TTLs".to_owned() }),
        }
    }

    async fn check_action(&self, auth: &AuthContext, action: &Action) -> Result<(), Fault> {
        match action {
            Action::Write { command, return_previous, .. } => {
                auth.check_command(command, *return_previous)
            }
            Action::Read(request) => auth.check_read(request),
            Action::Admin(request) => Box::pin(self.check_admin(auth, request)).await,
        }
    }

    /// Returns the limits for etcd's clients, which admit whatever the settings `etcd.*` promise.
    fn etcd_limits(&self) -> Limits {
        let (limits, settings) = (&self.local.limits, self.local.settings.load());
        let operations =
            settings.etcd_operations.saturating_mul(NATIVE_OPERATIONS).min(OPERATIONS_MAX);
        Limits {
            // As in etcd, a value is limited only by the size of its request.
            value_bytes: VALUE_BYTES_MAX,
            operations: limits.operations.max(operations),
            ..limits.clone()
        }
    }

    /// Returns the limits for a restore, which admit any value that a client of either protocol can write.
    fn restore_limits(&self) -> Limits {
        let (limits, settings) = (&self.local.limits, self.local.settings.load());
        Limits {
            value_bytes: limits.value_bytes.max(settings.etcd_request_bytes),
            ..limits.clone()
        }
    }

    pub(super) async fn check_admin(
        &self,
        auth: &AuthContext,
        request: &AdminRequest,
    ) -> Result<(), Fault> {
        auth.check_admin(request)?;
        if let AdminRequest::KeepAlive { leases } = request {
            self.check_renewal(auth, leases).await?;
        }
        // Until TLS is required, a new address gets a copy of all data without a certificate.
        if let AdminRequest::ChangeMembers { changes } = request
            && changes
                .iter()
                .any(|it| matches!(it, MemberChange::Add { .. } | MemberChange::Move { .. }))
            && self.tls.is_some()
            && !self.view.requires_tls()
        {
            auth.check(Need::Read(Keys::ALL))?;
        }
        Ok(())
    }

    /// Checks a permission for a request that a front end serves from [`view`](Self::view), and audits a denial as `action`.
    ///
    /// # Errors
    /// `Denied`, or `LoginRefused` if the login has ended.
    pub fn authorize(
        &self,
        ctx: &RequestContext,
        operation: Operation,
        action: &str,
        need: Need<'_>,
    ) -> Result<(), Fault> {
        let checked = self.auth_of(ctx).check(need);
        checked.inspect_err(|error| self.deny(ctx, operation, action, error))
    }

    /// Returns whether a permission is granted, so that a front end can offer only what will succeed. Nothing is audited.
    #[must_use]
    pub fn permits(&self, ctx: &RequestContext, need: Need<'_>) -> bool {
        self.auth_of(ctx).permits(need)
    }

    /// Returns all permissions of the principal. Their ranges may overlap.
    #[must_use]
    pub fn permissions(&self, ctx: &RequestContext) -> Vec<Permission> {
        self.auth_of(ctx).permissions()
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "other writes are one operation")]
fn count_operations(operation: &WriteOperation) -> usize {
    match operation {
        WriteOperation::Transaction(transaction) => {
            transaction.then.len().max(transaction.otherwise.len())
        }
        WriteOperation::Ordered(transaction) => transaction.operation_count(),
        WriteOperation::Import(import) => import.changes.len(),
        _ => 0,
    }
}

/// Returns whether the response to a write can hold keys or values.
#[expect(clippy::wildcard_enum_match_arm, reason = "other writes have no condition and no reads")]
fn returns_data(write: &WriteRequest) -> bool {
    let condition = match &write.operation {
        WriteOperation::Transaction(_) | WriteOperation::Ordered(_) => return true,
        WriteOperation::Put { condition, .. } | WriteOperation::Delete { condition, .. } => {
            condition
        }
        WriteOperation::Update(update) => &update.0.condition,
        _ => return false,
    };
    *condition != Condition::Always || command::returns_previous(write)
}

/// Restricts the names that native clients create, which scripts rely on. etcd clients and restores may use any.
fn check_native_name(change: &AccessChange) -> Result<(), Fault> {
    let (AccessChange::AddUser { user: name, .. } | AccessChange::AddRole { role: name }) = change
    else {
        return Ok(());
    };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_@+:".contains(&byte);
    // A revocation has a hash in its name, or any common name.
    let is_revocation =
        matches!(change, AccessChange::AddRole { .. }) && Revocation::of_role(name).is_some();
    if is_revocation || (1..=64).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let reason = "a user or role name must have 1 to 64 letters, digits or characters of .-_@+:";
    Err(Fault::BadInput { reason: reason.to_owned() })
}
