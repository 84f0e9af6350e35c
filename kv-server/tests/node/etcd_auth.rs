//! etcd's rules for users, roles and leases in strict mode, and the tokens of etcd clients.

use std::time::Duration;

use etcd_wire::{
    client::Channel,
    messages::{
        AuthStatusResponse, LeaseGrantRequest, LeaseRequest, Nothing, RolesResponse,
        UserPasswordRequest, UserRequest, UsersResponse, WatchResponse, Watching,
    },
};
use kv_client::Credentials;
use kv_test_client::strict::{
    APP, DENIED, INVALID_TOKEN, PASSWORD, authenticate, enable_users, outcome, put,
};
use kv_testbed::{Cluster, Setup};

use crate::etcd;

/// Watches the key `a` on a new stream, and returns a function that reads the next response.
async fn watch(channel: &Channel) -> impl AsyncFnMut() -> WatchResponse + use<> {
    let mut stream = etcd::watch(channel).await;
    stream.0.send(Watching::Create(etcd::create("a"))).await.unwrap();
    async move || {
        let (_requests, responses) = &mut stream;
        etcd::next(responses).await
    }
}

async fn set_password(channel: &Channel, user: &str) -> String {
    let (name, password) = (user.to_owned(), "new".to_owned());
    let request = UserPasswordRequest { name, password, ..Default::default() };
    outcome(channel, "Auth/UserChangePassword", &request).await
}

async fn connect(cluster: &Cluster, id: u64, token: &str) -> Channel {
    cluster.etcd(id).await.with_token(token).unwrap()
}

async fn token(cluster: &Cluster, user: &str) -> String {
    authenticate(&cluster.etcd(1).await, user, PASSWORD).await.unwrap()
}

async fn log_in(cluster: &Cluster, user: &str) -> Channel {
    connect(cluster, 1, &token(cluster, user).await).await
}

/// Runs `test` in strict mode, after [`enable_users`].
fn protected(setup: Setup, test: impl AsyncFnOnce(&Cluster)) {
    setup.operate(|it| (it.etcd_strict, it.auth.bcrypt_cost) = (true, 4)).run(async |cluster| {
        enable_users(&cluster.etcd(1).await).await;
        test(cluster).await;
    });
}

#[test]
fn strict_mode_has_no_built_in_names_and_no_lease_owners() {
    protected(Setup::nodes(1), async |cluster| {
        let (root, app) = (log_in(cluster, "root").await, log_in(cluster, APP).await);
        let idle = log_in(cluster, "idle").await;
        assert_eq!(outcome(&root, "Auth/AuthEnable", &Nothing {}).await, "");
        let status: AuthStatusResponse =
            idle.ask("etcdserverpb.Auth/AuthStatus", &Nothing {}).await.unwrap();
        let users: UsersResponse =
            root.ask("etcdserverpb.Auth/UserList", &Nothing {}).await.unwrap();
        let roles: RolesResponse =
            root.ask("etcdserverpb.Auth/RoleList", &Nothing {}).await.unwrap();
        assert_eq!(status.auth_revision, 8);
        assert_eq!(users.users, ["idle", "root", APP]);
        assert_eq!(roles.roles, ["reader"]);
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
            authenticate(&cluster.etcd(1).await, APP, "wrong").await.unwrap_err();
        }
        assert_eq!(put(&log_in(cluster, APP).await, "b", 0).await, DENIED);
    });
}

#[test]
fn a_new_password_ends_tokens_but_no_open_watch_in_strict_mode() {
    protected(Setup::nodes(1), async |cluster| {
        let (root, app) = (log_in(cluster, "root").await, log_in(cluster, APP).await);
        let mut next = watch(&app).await;
        assert!(next().await.created);

        assert_eq!(set_password(&root, APP).await, "");
        assert_eq!(put(&app, "a", 0).await, INVALID_TOKEN);
        assert_eq!(put(&root, "a", 0).await, "");
        assert_eq!(next().await.events.len(), 1);

        assert_eq!(outcome(&root, "Auth/UserDelete", &UserRequest { name: APP.into() }).await, "");
        assert!(next().await.canceled);
    });
}

#[test]
fn use_on_one_node_extends_a_token_on_all_and_across_restarts() {
    const TTL: Duration = Duration::from_secs(10);
    protected(Setup::nodes(3).operate(|it| it.auth.token_ttl = TTL), async |cluster| {
        const GRACE: Duration = Duration::from_secs(2);
        // One use on this node extends a token by an hour, so the test needs no steady stream of requests.
        cluster.stop(2).await;
        cluster.operate(|it| it.auth.token_ttl = Duration::from_secs(3_600));
        cluster.restart(2).await;
        cluster.leader().await;

        let (unused, used) = (token(cluster, "root").await, token(cluster, APP).await);
        let expired = tokio::time::sleep(TTL + GRACE + Duration::from_millis(10));
        assert_eq!(put(&connect(cluster, 2, &used).await, "a", 0).await, "");
        expired.await;

        cluster.operate(|it| it.auth.token_ttl = TTL);
        for id in cluster.ids() {
            cluster.stop(id).await;
        }
        for id in 1..=3 {
            cluster.restart(id).await;
        }
        cluster.leader().await;
        for id in 1..=3 {
            assert_eq!(put(&connect(cluster, id, &used).await, "a", 0).await, "");
            assert_eq!(put(&connect(cluster, id, &unused).await, "a", 0).await, INVALID_TOKEN);
        }
    });
}

#[test]
fn a_jwt_goes_stale_and_a_verify_only_node_takes_no_passwords() {
    let keys = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/kv-node/tests/jwt");
    let verifying = format!("jwt,sign-method=RS256,pub-key={keys}/rsa.crt");
    let signing = format!("{verifying},priv-key={keys}/rsa.key,ttl=1h");
    protected(
        Setup::nodes(1).operate(|it| it.auth.token = signing.parse().unwrap()),
        async |cluster| {
            let root = log_in(cluster, "root").await;
            let mut open = watch(&root).await;
            assert!(!open().await.canceled);
            assert_eq!(set_password(&root, "idle").await, "");
            let mut later = watch(&root).await;
            let rejected = later().await;
            assert_eq!((rejected.watch_id, rejected.created, rejected.canceled), (-1, true, true));
            let stale = "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old";
            assert_eq!(rejected.cancel_reason, stale);
            assert_eq!(put(&log_in(cluster, APP).await, "a", 0).await, "");
            assert_eq!(open().await.events.len(), 1);
            assert_eq!(put(&root, "a", 0).await, "etcdserver: revision of auth store is old");
            assert_eq!(outcome(&root, "Auth/UserList", &Nothing {}).await, "", "as in etcd");
            let jwt = token(cluster, APP).await;

            cluster.stop(1).await;
            cluster.operate(|it| {
                (it.etcd_strict, it.auth.token) = (false, verifying.parse().unwrap())
            });
            cluster.restart(1).await;
            cluster.leader().await;
            let app = connect(cluster, 1, &jwt).await;
            assert_eq!(
                (put(&app, "a", 0).await, put(&app, "b", 0).await),
                (String::new(), DENIED.into())
            );
            let refused = authenticate(&cluster.etcd(1).await, APP, PASSWORD).await.unwrap_err();
            assert_eq!(refused.message, "auth: token signing attempted with verify-only key");
            let native = async |credentials| {
                cluster.client_builder(&[1]).credentials(credentials).connect().await
            };
            native(Credentials::password(APP, PASSWORD)).await.unwrap_err();
            let by_jwt = Credentials::token(&jwt);
            native(by_jwt.clone()).await.unwrap().put("a", "1").await.unwrap();
            assert_eq!(
                by_jwt.latest_token(),
                Some(jwt),
                "it is not exchanged for a longer-lived one"
            );
        },
    );
}
