//! The methods of the API, by gRPC name and by JSON path.

use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use hyper::{Request, Response};
use kv_net::{IncomingBody, is_grpc};
use kv_service::Operation;
use kv_types::Login;
use tonic::{Status, body::Body};

use crate::{
    caller::Caller,
    errors::GrpcResult,
    kv::range_stream::range_stream,
    services::{health, lease, lock, snapshot, watch},
    transport::{
        grpc, json,
        memory::{CallKind, CallPermit},
    },
};

/// Returns the label under which the gateway's own rejections of a call are counted.
pub(crate) fn operation(path: &str) -> Operation {
    match path.rsplit('/').next().unwrap_or_default() {
        "Put" | "put" => Operation::Put,
        "Range" | "range" | "RangeStream" => Operation::Range,
        "Txn" | "txn" => Operation::Transaction,
        "DeleteRange" | "deleterange" => Operation::DeleteRange,
        "Watch" | "watch" if !path.contains("Health/") => Operation::Watch,
        _ if path.contains("Lease/") || path.contains("/lease/") => Operation::Lease,
        _ => Operation::Admin,
    }
}

/// Returns the audit log's action for a method whose permissions the gateway checks before it makes a native request.
pub(crate) fn action(method: &Method) -> Option<&'static str> {
    Some(match method.name.rsplit('/').next()? {
        "LeaseTimeToLive" => "inspect_lease",
        "MemberList" => "list_members",
        "MemberAdd" | "MemberUpdate" | "MemberRemove" | "MemberPromote" => "change_members",
        "Status" => "status",
        "Alarm" => "alarms",
        "Compact" => "compact",
        "Hash" | "HashKV" => "hash",
        "MoveLeader" => "transfer_leader",
        "Downgrade" => "downgrade",
        "AuthEnable" => "enable_auth",
        "AuthDisable" => "disable_auth",
        "UserGet" | "UserList" | "RoleGet" | "RoleList" => "list_users",
        "UserAdd" => "add_user",
        "UserDelete" => "remove_user",
        "UserChangePassword" => "set_secret",
        "UserGrantRole" => "grant_role",
        "UserRevokeRole" => "revoke_role",
        "RoleAdd" => "add_role",
        "RoleDelete" => "remove_role",
        "RoleGrantPermission" => "allow",
        "RoleRevokePermission" => "deny",
        _ => return None,
    })
}

/// A method of the API.
#[derive(Debug)]
pub(crate) struct Method {
    /// The gRPC service and method.
    pub(crate) name: &'static str,
    json_paths: &'static [&'static str],
    /// The `grpc_type` label of its metrics.
    pub(crate) grpc_type: &'static str,
}

const STREAMS: &[Method] = &[
    Method { name: "etcdserverpb.Watch/Watch", json_paths: &["watch"], grpc_type: "bidi_stream" },
    Method {
        name: "etcdserverpb.Lease/LeaseKeepAlive",
        json_paths: &["lease/keepalive"],
        grpc_type: "bidi_stream",
    },
    Method { name: "etcdserverpb.KV/RangeStream", json_paths: &[], grpc_type: "server_stream" },
    Method {
        name: "v3electionpb.Election/Observe",
        json_paths: &["election/observe"],
        grpc_type: "server_stream",
    },
    Method {
        name: "etcdserverpb.Maintenance/Snapshot",
        json_paths: &["maintenance/snapshot"],
        grpc_type: "server_stream",
    },
    Method { name: "grpc.health.v1.Health/Watch", json_paths: &[], grpc_type: "server_stream" },
];

impl Method {
    /// Returns all methods, the most frequent ones first.
    pub(crate) fn all() -> impl Iterator<Item = &'static Self> {
        UNARY.iter().chain(STREAMS)
    }

    /// Returns whether this is the method that a request path names.
    pub(crate) fn serves(&self, path: &str, is_grpc: bool) -> bool {
        match is_grpc {
            true => path.strip_prefix('/') == Some(self.name),
            false => json::method(path).is_some_and(|path| self.json_paths.contains(&path)),
        }
    }

    /// Clients send their token with every call, so a login and a health check must succeed with one that has expired.
    pub(crate) fn checks_credentials(&self) -> bool {
        self.name != "etcdserverpb.Auth/Authenticate" && !self.name.starts_with("grpc.health.")
    }

    pub(crate) fn kind(&self) -> CallKind {
        if self.grpc_type == "unary" { CallKind::Unary } else { CallKind::Stream }
    }
}

/// Defines the functions `grpc` and `json` from a list of the unary methods.
macro_rules! methods {
    ($($name:literal $($path:literal)|+ => $method:ident;)+) => {
        const UNARY: &[Method] = &[$(Method { name: $name, json_paths: &[$($path),+], grpc_type: "unary" }),+];

        /// Handles a gRPC call. Each method gets its own boxed future, since a common one would be as large as the largest.
        pub(crate) fn grpc(
            caller: Caller,
            permit: Arc<CallPermit>,
            request: Request<IncomingBody>,
        ) -> BoxFuture<'static, GrpcResult<Response<Body>>> {
            match request.uri().path().strip_prefix('/').unwrap_or_default() {
                $($name => async move {
                    let (request, _memory) = grpc::read_one(&caller, request.into_body(), &permit).await?;
                    grpc::respond(&caller, caller.$method(request).await?)
                }
                .boxed(),)+
                _ => grpc_stream(caller, permit, request).boxed(),
            }
        }

        /// Handles a JSON call.
        pub(crate) async fn json(caller: Caller, permit: Arc<CallPermit>, request: Request<IncomingBody>) -> GrpcResult<Response<Body>> {
            match json::method(request.uri().path()).unwrap_or_default() {
                $($($path)|+ => {
                    let (request, _memory) = json::read_one(&caller, request, &permit).await?;
                    json::respond(&caller, Box::pin(caller.$method(request)).await?).await
                })+
                _ => json_stream(caller, permit, request).await,
            }
        }
    };
}

async fn grpc_stream(
    caller: Caller,
    permit: Arc<CallPermit>,
    request: Request<IncomingBody>,
) -> GrpcResult<Response<Body>> {
    let (head, body) = request.into_parts();
    Ok(match head.uri.path().strip_prefix('/').unwrap_or_default() {
        "etcdserverpb.Watch/Watch" => {
            let requests = grpc::read_all(caller.clone(), body, &permit);
            let responses = watch::watch(caller.clone(), permit.holdings().clone(), requests);
            grpc::respond_all(caller, permit, responses)
        }
        "etcdserverpb.Lease/LeaseKeepAlive" => {
            let requests = grpc::read_all(caller.clone(), body, &permit);
            grpc::respond_all(caller.clone(), permit, lease::keep_alive(caller, requests))
        }
        "etcdserverpb.KV/RangeStream" => {
            let (request, _memory) = grpc::read_one(&caller, body, &permit).await?;
            let chunks = range_stream(caller.clone(), permit.holdings().clone(), request);
            grpc::respond_all(caller, permit, chunks)
        }
        "grpc.health.v1.Health/Watch" => {
            let (request, _memory) = grpc::read_one(&caller, body, &permit).await?;
            grpc::respond_all(caller.clone(), permit, health::watch(caller, request))
        }
        "v3electionpb.Election/Observe" => {
            let (request, _memory) = grpc::read_one(&caller, body, &permit).await?;
            let leaders = lock::observe(caller.clone(), permit.holdings().clone(), request);
            grpc::respond_all(caller, permit, leaders)
        }
        "etcdserverpb.Maintenance/Snapshot" => {
            let (request, _memory) = grpc::read_one(&caller, body, &permit).await?;
            grpc::respond_all(caller.clone(), permit, snapshot::snapshot(caller, request))
        }
        method => return Err(Status::unimplemented(format!("unknown method {method}"))),
    })
}

async fn json_stream(
    caller: Caller,
    permit: Arc<CallPermit>,
    request: Request<IncomingBody>,
) -> GrpcResult<Response<Body>> {
    Ok(match json::method(request.uri().path()).unwrap_or_default() {
        "watch" => {
            let requests = json::read_all(&caller, request, &permit).await?;
            let responses = watch::watch(caller.clone(), permit.holdings().clone(), requests);
            let responses = responses.map_ok(|it| stream::iter(it.into_responses().map(Ok)));
            json::respond_all(caller, permit, responses.try_flatten())
        }
        "lease/keepalive" => {
            let requests = json::read_all(&caller, request, &permit).await?;
            // Patroni takes the status 200 without a TTL for an expired lease.
            let responses = lease::keep_alive(caller.clone(), requests);
            json::respond_all_with_status(caller, permit, responses).await
        }
        "election/observe" => {
            let (request, _memory) = json::read_one(&caller, request, &permit).await?;
            let leaders = lock::observe(caller.clone(), permit.holdings().clone(), request);
            json::respond_all(caller, permit, leaders)
        }
        "maintenance/snapshot" => {
            let (request, _memory) = json::read_one(&caller, request, &permit).await?;
            // With the status 200, `curl --fail` would save an error as the backup.
            let chunks = snapshot::snapshot(caller.clone(), request);
            json::respond_all_with_status(caller, permit, chunks).await
        }
        _ => return Err(Status::not_found("Not Found")),
    })
}

/// Handles a watch stream whose token is invalid.
pub(crate) async fn invalid_token_watch(
    caller: Caller,
    token: Login,
    permit: Arc<CallPermit>,
    request: Request<IncomingBody>,
) -> GrpcResult<Response<Body>> {
    let (watcher, holdings) = (caller.clone(), permit.holdings().clone());
    let watch = |requests| watch::watch_with_invalid_token(watcher, token, holdings, requests);
    Ok(if is_grpc(&request) {
        // jetcd half-closes the stream after a rejection, and would report the end of the stream as that of the watch.
        let requests = grpc::read_all(caller.clone(), request.into_body(), &permit);
        grpc::respond_all(caller, permit, watch(requests.chain(stream::pending()).boxed()))
    } else {
        let responses = watch(json::read_all(&caller, request, &permit).await?.boxed());
        let responses = responses.map_ok(|it| stream::iter(it.into_responses().map(Ok)));
        json::respond_all(caller, permit, responses.try_flatten())
    })
}

methods! {
    "etcdserverpb.KV/Range" "kv/range" => range;
    "etcdserverpb.KV/Put" "kv/put" => put;
    "etcdserverpb.KV/DeleteRange" "kv/deleterange" => delete;
    "etcdserverpb.KV/Txn" "kv/txn" => transact;
    "etcdserverpb.KV/Compact" "kv/compaction" => compact;
    "etcdserverpb.Lease/LeaseGrant" "lease/grant" => grant;
    "etcdserverpb.Lease/LeaseRevoke" "lease/revoke" | "kv/lease/revoke" => revoke;
    "etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive" | "kv/lease/timetolive" => time_to_live;
    "etcdserverpb.Lease/LeaseLeases" "lease/leases" | "kv/lease/leases" => leases;
    "v3lockpb.Lock/Lock" "lock/lock" => lock;
    "v3lockpb.Lock/Unlock" "lock/unlock" => unlock;
    "v3electionpb.Election/Campaign" "election/campaign" => campaign;
    "v3electionpb.Election/Proclaim" "election/proclaim" => proclaim;
    "v3electionpb.Election/Leader" "election/leader" => leader;
    "v3electionpb.Election/Resign" "election/resign" => resign;
    "etcdserverpb.Cluster/MemberList" "cluster/member/list" => members;
    "etcdserverpb.Cluster/MemberAdd" "cluster/member/add" => add_member;
    "etcdserverpb.Cluster/MemberUpdate" "cluster/member/update" => update_member;
    "etcdserverpb.Cluster/MemberRemove" "cluster/member/remove" => remove_member;
    "etcdserverpb.Cluster/MemberPromote" "cluster/member/promote" => promote_member;
    "etcdserverpb.Maintenance/Status" "maintenance/status" => node_status;
    "etcdserverpb.Maintenance/Alarm" "maintenance/alarm" => alarms;
    "etcdserverpb.Maintenance/Defragment" "maintenance/defragment" => defragment;
    "etcdserverpb.Maintenance/Hash" "maintenance/hash" => hash;
    "etcdserverpb.Maintenance/HashKV" "maintenance/hashkv" => hash_kv;
    "etcdserverpb.Maintenance/MoveLeader" "maintenance/transfer-leadership" => move_leader;
    "etcdserverpb.Maintenance/Downgrade" "maintenance/downgrade" => downgrade;
    "etcdserverpb.Auth/AuthStatus" "auth/status" => auth_status;
    "etcdserverpb.Auth/Authenticate" "auth/authenticate" => authenticate;
    "etcdserverpb.Auth/AuthEnable" "auth/enable" => enable_auth;
    "etcdserverpb.Auth/AuthDisable" "auth/disable" => disable_auth;
    "etcdserverpb.Auth/UserAdd" "auth/user/add" => add_user;
    "etcdserverpb.Auth/UserGet" "auth/user/get" => user;
    "etcdserverpb.Auth/UserList" "auth/user/list" => users;
    "etcdserverpb.Auth/UserDelete" "auth/user/delete" => remove_user;
    "etcdserverpb.Auth/UserChangePassword" "auth/user/changepw" => change_password;
    "etcdserverpb.Auth/UserGrantRole" "auth/user/grant" => grant_role;
    "etcdserverpb.Auth/UserRevokeRole" "auth/user/revoke" => revoke_role;
    "etcdserverpb.Auth/RoleAdd" "auth/role/add" => add_role;
    "etcdserverpb.Auth/RoleGet" "auth/role/get" => role;
    "etcdserverpb.Auth/RoleList" "auth/role/list" => roles;
    "etcdserverpb.Auth/RoleDelete" "auth/role/delete" => remove_role;
    "etcdserverpb.Auth/RoleGrantPermission" "auth/role/grant" => grant_permission;
    "etcdserverpb.Auth/RoleRevokePermission" "auth/role/revoke" => revoke_permission;
    "grpc.health.v1.Health/Check" "health/check" => health;
    "grpc.health.v1.Health/List" "health/list" => list_health;
}
