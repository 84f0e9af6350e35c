//! All methods: by their name over gRPC, and by their path over HTTP.

use futures::{FutureExt as _, future::BoxFuture};
use hyper::{Request, Response, body::Incoming};
use tonic::{Code, Status, body::Body};

use crate::server::etcd::{
    Caller, Outcome,
    grpc::{answers, streaming, unary},
    json::{all, lines, one, read},
    services::{lease, lock, snapshot, watch},
};

/// Those that answer one message with another.
macro_rules! methods {
    ($($name:literal $($path:literal)|+ => $method:ident;)+) => {
        impl Caller {
            /// Each method has a future of its own: one for all would be as large as the largest, and is moved with
            /// every call.
            pub(crate) fn over_grpc(
                self,
                request: Request<Incoming>,
            ) -> BoxFuture<'static, Response<Body>> {
                match request.uri().path().strip_prefix('/').unwrap_or_default() {
                    $($name => async move {
                        unary(request, self.message_bytes_max(), |it| self.$method(it)).await
                    }
                    .boxed(),)+
                    "etcdserverpb.Watch/Watch" => async move {
                        streaming(request, |it| watch::watch(self.clone(), it)).await
                    }
                    .boxed(),
                    "etcdserverpb.Lease/LeaseKeepAlive" => async move {
                        streaming(request, |it| lease::keep_alive(self.clone(), it)).await
                    }
                    .boxed(),
                    "v3electionpb.Election/Observe" => async move {
                        answers(request, |it| lock::observe(self.clone(), it)).await
                    }
                    .boxed(),
                    "etcdserverpb.Maintenance/Snapshot" => async move {
                        answers(request, |it| snapshot::snapshot(self.clone(), it)).await
                    }
                    .boxed(),
                    path => {
                        let reason = format!("unknown method {path}");
                        let answer = Status::new(Code::Unimplemented, reason).into_http();
                        std::future::ready(answer).boxed()
                    }
                }
            }

            pub(crate) async fn over_http(
                self,
                path: &str,
                body: &[u8],
            ) -> Outcome<Response<Body>> {
                match path {
                    $($($path)|+ => one(body, |it| self.$method(it)).await,)+
                    "watch" => Ok(lines(watch::watch(self, all(body)?))),
                    "lease/keepalive" => Ok(lines(lease::keep_alive(self, all(body)?))),
                    "election/observe" => Ok(lines(lock::observe(self, read(body)?))),
                    "maintenance/snapshot" => Ok(lines(snapshot::snapshot(self, read(body)?))),
                    _ => Err(Status::not_found("Not Found")),
                }
            }
        }
    };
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
    "etcdserverpb.Cluster/MemberUpdate" "cluster/member/update" => move_member;
    "etcdserverpb.Cluster/MemberRemove" "cluster/member/remove" => remove_member;
    "etcdserverpb.Cluster/MemberPromote" "cluster/member/promote" => promote_member;
    "etcdserverpb.Maintenance/Status" "maintenance/status" => node_status;
    "etcdserverpb.Maintenance/Alarm" "maintenance/alarm" => alarms;
    "etcdserverpb.Maintenance/Defragment" "maintenance/defragment" => defragment;
    "etcdserverpb.Maintenance/Hash" "maintenance/hash" => hash;
    "etcdserverpb.Maintenance/HashKV" "maintenance/hashkv" => hash;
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
    "etcdserverpb.Auth/RoleGrantPermission" "auth/role/grant" => allow;
    "etcdserverpb.Auth/RoleRevokePermission" "auth/role/revoke" => deny;
    "grpc.health.v1.Health/Check" "health/check" => health;
}
