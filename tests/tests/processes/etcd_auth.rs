//! etcd's rules for users, roles and leases in strict mode, and the tokens of etcd clients.

use std::time::Duration;

use kv_client::{Client, Credentials};
use kv_server::require;
use prost::Message;
use raft_rpc::etcd::{
    client::Channel,
    messages::{
        AuthStatusResponse, HeaderResponse, LeaseGrantRequest, LeaseRequest, Nothing, Permission,
        PutRequest, RoleAddRequest, RoleGrantRequest, RolesResponse, UserAddRequest,
        UserGrantRequest, UserPasswordRequest, UsersResponse, WatchCreateRequest, WatchRequest,
        WatchResponse, Watching,
    },
};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, free_ports, node},
    programs,
};

use crate::{
    backup::{assert_contains, shell},
    from_etcd::start,
    secrets::authenticate,
};

const STRICT: [&str; 3] = ["--etcd-strict", "--auth-bcrypt-cost", "4"];
const DENIED: &str = "etcdserver: permission denied";
const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
/// A user whose name native clients cannot create. It has the role `reader`, which may read and write only the key `a`.
const APP: &str = "tenant/app 1";
const PASSWORD: &str = "secret";

/// Sends a request, and returns the message of its error, or an empty string.
async fn outcome(channel: &Channel, method: &str, request: &impl Message) -> String {
    let response = channel.ask::<HeaderResponse>(&format!("etcdserverpb.{method}"), request).await;
    response.err().map(|error| error.message).unwrap_or_default()
}

async fn put(channel: &Channel, key: &'static str, lease: i64) -> String {
    outcome(channel, "KV/Put", &PutRequest { key: key.into(), lease, ..Default::default() }).await
}

/// Watches the key `a` on a new stream, and returns a function that reads the next response.
async fn watch(channel: &Channel) -> impl AsyncFnMut() -> WatchResponse + use<> {
    let create = Watching::Create(WatchCreateRequest { key: "a".into(), ..Default::default() });
    let requests = futures::stream::iter([WatchRequest { request: Some(create) }]);
    let requests = futures::StreamExt::chain(requests, futures::stream::pending());
    let mut watch =
        channel.stream::<WatchResponse>("etcdserverpb.Watch/Watch", requests).await.unwrap();
    async move || tokio::time::timeout(WAIT_LIMIT, watch.next()).await.unwrap().unwrap().unwrap()
}

async fn set_password(channel: &Channel, user: &str) -> String {
    let (name, password) = (user.to_owned(), "new".to_owned());
    let request = UserPasswordRequest { name, password, ..Default::default() };
    outcome(channel, "Auth/UserChangePassword", &request).await
}

async fn connect(cluster: &Cluster, id: u64, token: &str) -> Channel {
    Channel::connect(&cluster.endpoint(node(id))).await.unwrap().with_token(token).unwrap()
}

async fn token(cluster: &Cluster, user: &str) -> String {
    authenticate(&cluster.endpoint(node(1)), user, PASSWORD).await.unwrap()
}

async fn log_in(cluster: &Cluster, user: &str) -> Channel {
    connect(cluster, 1, &token(cluster, user).await).await
}

/// Starts a strict cluster with authentication, and the users `root`, [`APP`] and `idle`, which has no role.
async fn protected(nodes: u16, arguments: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(programs!(), nodes).await;
    cluster.set_extra_arguments(&[&STRICT, arguments].concat());
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let open = Channel::connect(&cluster.endpoint(node(1))).await.unwrap();
    for name in ["root", APP, "idle"] {
        let (name, password) = (name.to_owned(), PASSWORD.to_owned());
        let user = UserAddRequest { name, password, ..Default::default() };
        assert_eq!(outcome(&open, "Auth/UserAdd", &user).await, "");
    }
    assert_eq!(outcome(&open, "Auth/RoleAdd", &RoleAddRequest { name: "reader".into() }).await, "");
    let perm = Some(Permission { perm_type: 2, key: "a".into(), range_end: "".into() });
    let grant = RoleGrantRequest { name: "reader".into(), perm };
    assert_eq!(outcome(&open, "Auth/RoleGrantPermission", &grant).await, "");
    for (user, role) in [("root", "root"), (APP, "reader")] {
        let grant = UserGrantRequest { user: user.into(), role: role.into() };
        assert_eq!(outcome(&open, "Auth/UserGrantRole", &grant).await, "");
    }
    assert_eq!(outcome(&open, "Auth/AuthEnable", &Nothing {}).await, "");
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_mode_has_no_built_in_names_and_no_lease_owners() {
    let cluster = protected(1, &[]).await;
    let (root, app) = (log_in(&cluster, "root").await, log_in(&cluster, APP).await);
    let idle = log_in(&cluster, "idle").await;
    assert_eq!(outcome(&root, "Auth/AuthEnable", &Nothing {}).await, "");
    let status: AuthStatusResponse =
        idle.ask("etcdserverpb.Auth/AuthStatus", &Nothing {}).await.unwrap();
    let users: UsersResponse = root.ask("etcdserverpb.Auth/UserList", &Nothing {}).await.unwrap();
    let roles: RolesResponse = root.ask("etcdserverpb.Auth/RoleList", &Nothing {}).await.unwrap();
    assert_eq!(status.auth_revision, 8);
    assert_eq!(users.users, ["idle", "root", APP]);
    assert_eq!(roles.roles, ["reader"]);
    assert_contains(&shell(&cluster, "admin user list", 0), "\"tenant/app 1\"\treader");
    assert_eq!(set_password(&app, APP).await, DENIED);
    assert_eq!(outcome(&idle, "Maintenance/Status", &Nothing {}).await, "");
    assert_eq!(outcome(&idle, "Cluster/MemberList", &Nothing {}).await, "");
    assert_eq!(outcome(&app, "Maintenance/HashKV", &Nothing {}).await, DENIED);

    let grant = LeaseGrantRequest { id: 7, ttl: 3_600 };
    assert_eq!(outcome(&idle, "Lease/LeaseGrant", &grant).await, "");
    assert_eq!(put(&app, "a", 7).await, "");
    assert_eq!(outcome(&app, "Lease/LeaseLeases", &Nothing {}).await, "");
    assert_eq!(outcome(&idle, "Lease/LeaseLeases", &Nothing {}).await, DENIED);
    assert_eq!(outcome(&idle, "Lease/LeaseRevoke", &LeaseRequest { id: 7 }).await, DENIED);
    assert_eq!(outcome(&app, "Lease/LeaseRevoke", &LeaseRequest { id: 7 }).await, "");

    for _ in 0..10 {
        authenticate(&cluster.endpoint(node(1)), APP, "wrong").await.unwrap_err();
    }
    assert_eq!(put(&log_in(&cluster, APP).await, "b", 0).await, DENIED);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_password_ends_tokens_but_no_open_watch_in_strict_mode() {
    let cluster = protected(1, &[]).await;
    let (root, app) = (log_in(&cluster, "root").await, log_in(&cluster, APP).await);
    let mut next = watch(&app).await;
    assert!(next().await.created);

    assert_eq!(set_password(&root, APP).await, "");
    assert_eq!(put(&app, "a", 0).await, INVALID_TOKEN);
    assert_eq!(put(&root, "a", 0).await, "");
    assert_eq!(next().await.events.len(), 1);

    shell(&cluster, &format!("admin user remove '{APP}'"), 0);
    assert!(next().await.canceled);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn use_on_one_node_extends_a_token_on_all_and_across_restarts() {
    const TTL: Duration = Duration::from_secs(10);
    const GRACE: Duration = Duration::from_secs(2);
    let mut cluster = protected(3, &["--auth-token-ttl", "10s"]).await;
    // One use on this node extends a token by an hour, so the test needs no steady stream of requests.
    cluster.stop(node(2));
    cluster.set_extra_arguments(&STRICT);
    cluster.start(node(2));
    cluster.wait_for_agreement().await;

    let (unused, used) = (token(&cluster, "root").await, token(&cluster, APP).await);
    let expired = tokio::time::sleep(TTL + GRACE + Duration::from_millis(10));
    assert_eq!(put(&connect(&cluster, 2, &used).await, "a", 0).await, "");
    expired.await;

    cluster.set_extra_arguments(&[&STRICT[..], &["--auth-token-ttl", "10s"]].concat());
    for id in cluster.ids() {
        cluster.stop(id);
    }
    cluster.start_all();
    cluster.wait_for_agreement().await;
    for id in 1..=3 {
        assert_eq!(put(&connect(&cluster, id, &used).await, "a", 0).await, "");
        assert_eq!(put(&connect(&cluster, id, &unused).await, "a", 0).await, INVALID_TOKEN);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_jwt_goes_stale_and_a_verify_only_node_takes_no_passwords() {
    let keys = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/kv-node/tests/jwt");
    let verifying = format!("jwt,sign-method=RS256,pub-key={keys}/rsa.crt");
    let signing = format!("{verifying},priv-key={keys}/rsa.key,ttl=1h");
    let mut cluster = protected(1, &["--auth-token", &signing]).await;
    let root = log_in(&cluster, "root").await;
    let mut open = watch(&root).await;
    assert!(!open().await.canceled);
    assert_eq!(set_password(&root, "idle").await, "");
    let mut later = watch(&root).await;
    let rejected = later().await;
    assert_eq!((rejected.watch_id, rejected.created, rejected.canceled), (-1, true, true));
    let stale =
        "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old";
    assert_eq!(rejected.cancel_reason, stale);
    assert_eq!(put(&log_in(&cluster, APP).await, "a", 0).await, "");
    assert_eq!(open().await.events.len(), 1);
    assert_eq!(put(&root, "a", 0).await, "etcdserver: revision of auth store is old");
    assert_eq!(outcome(&root, "Auth/UserList", &Nothing {}).await, "", "as in etcd");
    let jwt = token(&cluster, APP).await;

    cluster.stop(node(1));
    cluster.set_extra_arguments(&["--auth-token", &verifying]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let (app, endpoint) = (connect(&cluster, 1, &jwt).await, cluster.endpoint(node(1)));
    assert_eq!((put(&app, "a", 0).await, put(&app, "b", 0).await), (String::new(), DENIED.into()));
    let refused = authenticate(&endpoint, APP, PASSWORD).await.unwrap_err();
    assert_eq!(refused.message, "auth: token signing attempted with verify-only key");
    let native = async |credentials| {
        Client::builder().endpoints([&endpoint]).credentials(credentials).connect().await
    };
    native(Credentials::password(APP, PASSWORD)).await.unwrap_err();
    let by_jwt = Credentials::token(&jwt);
    native(by_jwt.clone()).await.unwrap().put("a", "1").await.unwrap();
    assert_eq!(by_jwt.latest_token(), Some(jwt), "it is not exchanged for a longer-lived one");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn etcd_restores_the_passwords_of_strict_mode() {
    require::program("etcd", "etcd-server");
    require::program("etcdctl", "etcd-client");
    let cluster = protected(1, &[]).await;
    let port = free_ports(2);
    let peers = format!("http://127.0.0.1:{}", port + 1);
    let restore = format!(
        "etcdctl --endpoints $KVCTL_ENDPOINTS --user root:{PASSWORD} snapshot save back.db
         etcdctl snapshot restore back.db --name=a --data-dir=etcd \
         --initial-cluster=a={peers} --initial-advertise-peer-urls={peers}"
    );
    shell(&cluster, &restore, 0);
    let (_etcd, address, anonymous) = start(cluster.root(), port).await;
    assert_eq!(put(&anonymous, "a", 0).await, "etcdserver: user name is empty");
    let app = anonymous.with_token(&authenticate(&address, APP, PASSWORD).await.unwrap()).unwrap();
    assert_eq!((put(&app, "a", 0).await, put(&app, "b", 0).await), (String::new(), DENIED.into()));
}
