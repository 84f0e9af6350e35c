//! Requests, each with the type of its response.
//!
//! On the wire, all responses are variants of one enum. A [`Call`] knows which of them belongs to its request, so that its
//! caller need not check.

use bytes::Bytes;

use crate::{
    AccessBackup, AccessChange, AccessReport, AdminRequest, AdminResponse, BackupRequest, Backups,
    Change, Fault, GetRequest, Growing, Inspection, KeyRange, KeyValue, LeaseId, LeaseStatus,
    Limit, LimitUse, ManageRequest, ManageResponse, MemberChange, MemberStatus, NodeReply,
    Projection, RangeRequest, Request, Response, Revision, SpacePage, SpaceRequest, Survey,
    Transaction, TransactionResult, WatchRequest, WireStamp, WriteOperation, WriteRequest,
    takeover::{MemberReport, SupersededRead, TakeoverPlan, TakeoverRequest, TakeoverResponse},
    ttl::CreatedLeases,
};

/// A request whose response is a `T`.
#[derive(Clone, Debug)]
#[must_use]
pub struct Call<T, Q = Request, A = Response> {
    /// The request.
    pub request: Q,
    /// The decoder of its response.
    pub decoder: Decoder<T, A>,
}

/// An operator's request whose response is a `T`.
pub type ManageCall<T> = Call<T, ManageRequest, ManageResponse>;

/// Extracts the result of a [`Call`] from its response.
#[derive(Clone, Debug)]
pub struct Decoder<T, A = Response>(fn(A) -> Option<T>);

impl<T, A> Decoder<T, A> {
    /// Returns the result in `response`.
    ///
    /// # Errors
    /// The response belongs to another kind of request.
    pub fn decode(&self, response: A) -> Result<T, UnexpectedResponse> {
        self.0(response).ok_or(UnexpectedResponse)
    }
}

/// A response that does not match its request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the node sent a response of an unexpected kind")]
pub struct UnexpectedResponse;

impl From<UnexpectedResponse> for Fault {
    fn from(error: UnexpectedResponse) -> Self {
        Self::BadInput { reason: error.to_string() }
    }
}

/// A page of a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The revision of the read. Request the next page at this revision.
    pub revision: Revision,
    /// The items, in the requested order.
    pub items: Vec<KeyValue>,
    /// Whether more keys follow the last item.
    pub more: bool,
}

macro_rules! call {
    ($request:expr, $($response:pat => $result:expr),+ $(,)?) => {
        Call {
            request: $request,
            decoder: Decoder(|response| match response {
                $($response => Some($result),)+
                _ => None,
            }),
        }
    };
}

macro_rules! admin {
    ($request:expr, $response:pat => $result:expr) => {
        call!(Request::Admin($request), Response::Admin($response) => $result)
    };
}

macro_rules! takeover {
    ($request:expr, $($response:pat => $result:expr),+ $(,)?) => {
        call!(ManageRequest::Takeover($request), $(ManageResponse::Takeover($response) => $result),+)
    };
}

/// A write without a session tag.
impl From<WriteOperation> for Request {
    fn from(operation: WriteOperation) -> Self {
        Self::Write(WriteRequest { tag: None, operation })
    }
}

/// Reads one key, and returns the revision of the read.
pub fn get(request: GetRequest) -> Call<(Revision, Option<KeyValue>)> {
    call!(Request::Get(request), Response::Value { revision, found } => (revision, found))
}

/// Reads a page of a range. The projection must not be [`Projection::Count`].
pub fn page(request: RangeRequest) -> Call<Page> {
    call!(Request::Range(request), Response::Page { revision, items, more } => Page { revision, items, more })
}

/// Counts the keys of a range, whatever its projection, and returns the revision of the read.
pub fn count(request: RangeRequest) -> Call<(Revision, u64)> {
    let request = RangeRequest { projection: Projection::Count, ..request };
    call!(Request::Range(request), Response::Count { revision, count } => (revision, count))
}

/// Waits for changes, and returns the revision up to which they are complete.
pub fn changes(request: WatchRequest) -> Call<(Revision, Vec<Change>)> {
    call!(Request::Watch(request), Response::Changes { revision, changes } => (revision, changes))
}

/// Runs a transaction, and returns the revision after it.
pub fn transact(transaction: Transaction) -> Call<(Revision, TransactionResult)> {
    call!(
        WriteOperation::Transaction(transaction).into(),
        Response::Transaction { revision, result } => (revision, result.into_inner()),
    )
}

/// Compacts the history, and returns the oldest revision that can still be read.
pub fn compact(revision: Revision) -> Call<Revision> {
    call!(WriteOperation::Compact { revision }.into(), Response::Compacted { oldest } => oldest)
}

/// Changes the users, the roles or their settings, and returns the store's revision.
pub fn change_access(change: AccessChange) -> Call<Revision> {
    call!(WriteOperation::Access(change).into(), Response::Written { revision, .. } => revision)
}

/// Revokes a lease. Returns the revision after it, and the number of deleted keys.
pub fn revoke_lease(lease: LeaseId) -> Call<(Revision, u64)> {
    call!(WriteOperation::RevokeLease { lease }.into(), Response::Deleted { revision, count, .. } => (revision, count))
}

/// Renews leases, and returns their TTLs in milliseconds; 0 for one that no longer exists.
pub fn keep_alive(leases: Vec<LeaseId>) -> Call<Vec<u64>> {
    admin!(AdminRequest::KeepAlive { leases }, AdminResponse::KeptAlive { ttls_ms } => ttls_ms)
}

/// Lists the leases.
pub fn leases() -> Call<Vec<LeaseStatus>> {
    admin!(AdminRequest::Leases, AdminResponse::Leases(leases) => leases)
}

/// Looks up one lease.
pub fn lease(lease: LeaseId) -> Call<Option<LeaseStatus>> {
    admin!(AdminRequest::Lease { lease }, AdminResponse::Leases(mut found) => found.pop())
}

/// Lists the keys of all locks, or one key of `queue`.
pub fn lock_keys(queue: Option<Bytes>) -> Call<Vec<KeyValue>> {
    admin!(AdminRequest::LockKeys { queue }, AdminResponse::LockKeys(keys) => keys)
}

/// Looks up the time and the author of each revision, given a key that it changed.
pub fn stamps(changes: Vec<(Revision, Bytes)>) -> Call<Vec<WireStamp>> {
    admin!(AdminRequest::Stamps { changes }, AdminResponse::Stamps(stamps) => stamps)
}

/// Looks up the revision at a Unix time in milliseconds. Also returns the earliest time that has one, or 0.
pub fn revision_at(unix_ms: u64) -> Call<(Option<Revision>, u64)> {
    admin!(
        AdminRequest::RevisionAt { unix_ms },
        AdminResponse::RevisionAt { revision, oldest_unix_ms } => (revision, oldest_unix_ms)
    )
}

/// Measures the space by key prefix.
pub fn space(request: SpaceRequest) -> Call<SpacePage> {
    admin!(AdminRequest::Space(Growing(request)), AdminResponse::Space(page) => page.into_inner())
}

/// Lists the backups on record.
pub fn backups() -> Call<Backups> {
    admin!(AdminRequest::Backup(BackupRequest::List), AdminResponse::Backups(backups) => backups.into_inner())
}

/// Lists the users and roles.
pub fn access() -> Call<AccessReport> {
    admin!(AdminRequest::Access, AdminResponse::Access(report) => report.into_inner())
}

/// Exports the users and roles, with the hashes of their passwords.
pub fn access_backup() -> Call<AccessBackup> {
    admin!(AdminRequest::AccessBackup, AdminResponse::AccessBackup(backup) => backup)
}

/// Lists the members, and returns the store's revision.
pub fn members() -> Call<(Revision, Vec<MemberStatus>)> {
    admin!(AdminRequest::Members, AdminResponse::Members { revision, members } => (revision, members))
}

/// Changes the members, and returns the same as [`members`].
pub fn change_members(changes: Vec<MemberChange>) -> Call<(Revision, Vec<MemberStatus>)> {
    Call { request: Request::Admin(AdminRequest::ChangeMembers { changes }), ..members() }
}

/// Transfers leadership. Returns the new leader, if it is known yet, and the highest known term.
pub fn transfer_leader(from: Option<u64>, to: Option<u64>) -> Call<(Option<u64>, u64)> {
    admin!(AdminRequest::TransferLeader { from, to }, AdminResponse::HandedOver { leader, term } => (leader, term))
}

/// Raises the feature level, and returns the new one.
pub fn raise_level(to: u16) -> Call<u16> {
    admin!(AdminRequest::RaiseLevel { to }, AdminResponse::LevelRaised { level } => level)
}

/// Fetches the status of a member over its peer port.
pub fn inspect(node: u64) -> Call<Inspection> {
    admin!(AdminRequest::Inspect { node }, AdminResponse::Inspected(inspection) => inspection)
}

/// Sends an operator's request whose response carries no result.
pub fn command(request: ManageRequest) -> ManageCall<()> {
    Call { request, decoder: Decoder(|_response| Some(())) }
}

/// Lists the limits.
pub fn limits() -> ManageCall<Vec<Limit>> {
    call!(ManageRequest::Limits, ManageResponse::Limits(limits) => limits)
}

/// Lists the limits with their usage.
pub fn limit_usage() -> ManageCall<Vec<LimitUse>> {
    call!(ManageRequest::LimitUsage, ManageResponse::LimitUsage(usage) => usage)
}

/// Asks every member for a report.
pub fn survey(survey: Survey) -> ManageCall<Vec<(u64, Result<NodeReply, String>)>> {
    call!(ManageRequest::Survey(survey), ManageResponse::Survey(replies) => replies)
}

/// Closes a client's connection, and returns whether it was open.
pub fn disconnect(node: u64, connection: u64) -> ManageCall<bool> {
    call!(ManageRequest::Disconnect { node, connection }, ManageResponse::Disconnected(was_open) => was_open)
}

/// Lists the leases that a range of revisions has created, one page at a time.
pub fn created_leases(after: Revision, upto: Revision) -> ManageCall<CreatedLeases> {
    call!(ManageRequest::CreatedLeases { after, upto }, ManageResponse::CreatedLeases(page) => page)
}

/// Returns whether the caller may read and write all of a range.
pub fn may_use(range: KeyRange) -> ManageCall<bool> {
    call!(ManageRequest::MayUse(range), ManageResponse::MayUse(is_allowed) => is_allowed)
}

/// Returns a digest of the users, the roles and the limits.
pub fn access_digest() -> ManageCall<u64> {
    call!(ManageRequest::AccessDigest, ManageResponse::AccessDigest(digest) => digest)
}

/// Plans a takeover by `voters`, unless it is already done.
pub fn plan_takeover(voters: Vec<String>) -> ManageCall<Option<TakeoverPlan>> {
    takeover!(
        TakeoverRequest::Plan { voters },
        TakeoverResponse::Plan(plan) => Some(plan.into_inner()),
        TakeoverResponse::Done => None,
    )
}

/// Lists the members that a takeover has superseded.
pub fn superseded() -> ManageCall<Vec<MemberReport>> {
    takeover!(
        TakeoverRequest::ListSuperseded,
        TakeoverResponse::Members(members) => members.into_iter().map(Growing::into_inner).collect(),
    )
}

/// Reads the changes of a superseded node after a revision, and returns the same as [`changes`].
pub fn superseded_changes(node: u64, after: Revision) -> ManageCall<(Revision, Vec<Change>)> {
    takeover!(
        TakeoverRequest::Read(node, SupersededRead::Changes(after)),
        TakeoverResponse::Page(Response::Changes { revision, changes }) => (revision, changes),
    )
}

/// Reads the keys of a superseded node. Values that were written up to `values_after` are left empty.
pub fn superseded_keys(
    node: u64,
    revision: Revision,
    start: Bytes,
    values_after: Revision,
) -> ManageCall<Page> {
    takeover!(
        TakeoverRequest::Read(node, SupersededRead::Keys { revision, start, values_after }),
        TakeoverResponse::Page(Response::Page { revision, items, more }) => Page { revision, items, more },
    )
}

/// Exports the users, roles and limits of a superseded node, unless they are those of the cluster.
pub fn superseded_access(node: u64) -> ManageCall<Option<(AccessBackup, Vec<Limit>)>> {
    takeover!(TakeoverRequest::ReadAccess(node), TakeoverResponse::Access(access) => access)
}
