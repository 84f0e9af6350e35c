//! The token signing key, and passwords that are set by their hash.

use std::fs;

use kv_client::{Client, Credentials, ErrorKind};
use raft_rpc::etcd::{
    client::{CallError, Channel},
    messages::{
        AuthenticateRequest, AuthenticateResponse, HeaderResponse, Nothing, UserAddOptions,
        UserAddRequest, UserPasswordRequest, UsersResponse,
    },
};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    programs,
};

use crate::access::{administer, client_as, with_users};

/// The bcrypt hash of `from-hash` with cost 4, computed by libxcrypt, in base64.
pub(crate) const HASH: &str =
    "JDJhJDA0JGFiY2RlZmdoaWprbG1ub3BxcnN0dXVPQ0ZJNWZFbW55QnlHMXFNUm9DQXBPbVR3UFIyMnF1";
/// The same with its cost changed to 31.
const COSTLY_HASH: &str =
    "JDJhJDMxJGFiY2RlZmdoaWprbG1ub3BxcnN0dXVPQ0ZJNWZFbW55QnlHMXFNUm9DQXBPbVR3UFIyMnF1";

pub(crate) async fn authenticate(
    endpoint: &str,
    name: &str,
    password: &str,
) -> Result<String, CallError> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    let channel = Channel::connect(endpoint).await.unwrap();
    let response: AuthenticateResponse =
        channel.ask("etcdserverpb.Auth/Authenticate", &request).await?;
    assert!(!format!("{response:?}").contains(&response.token), "{response:?}");
    Ok(response.token)
}

async fn with_token(endpoint: &str, token: &str) -> Channel {
    Channel::connect(endpoint).await.unwrap().with_token(token).unwrap()
}

pub(crate) async fn set_hash(
    channel: &Channel,
    name: &str,
    hash: &str,
) -> Result<HeaderResponse, CallError> {
    let request = UserPasswordRequest {
        name: name.to_owned(),
        hashed_password: hash.to_owned(),
        ..Default::default()
    };
    channel.ask("etcdserverpb.Auth/UserChangePassword", &request).await
}

/// Starts a cluster at level 3 with authentication and an audit log.
async fn before_the_upgrade(nodes: u16) -> Cluster {
    let mut cluster = Cluster::new(programs!(), nodes).await;
    let audit = cluster.root().join("audit-{node}");
    cluster.set_extra_arguments(&["--first-level", "3", "--audit-file", audit.to_str().unwrap()]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    with_users(&cluster).await;
    administer(&cluster, &["auth", "enable"]);
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn finishing_the_upgrade_rotates_the_signing_key() {
    let mut cluster = before_the_upgrade(3).await;
    let first = cluster.endpoint(node(1));
    let old = authenticate(&first, "alice", "alice's").await.unwrap();
    let by_password = client_as(&cluster, "ci", "ci's").await;
    by_password.put("build/1", "before").await.unwrap();
    let by_token = Client::builder().endpoints([&first]).credentials(Credentials::token(&old));
    let by_token = by_token.connect().await.unwrap();
    let leader = cluster.wait_for_agreement().await.node;

    assert_eq!(by_token.cluster().raise_level(4).await.unwrap(), 4);
    let disconnected = wait_until(WAIT_LIMIT, async || match by_token.get("build/1").await {
        Err(error) if error.kind() == ErrorKind::Denied => Ok(()),
        other => Err(format!("{other:?}")),
    });
    disconnected.await.unwrap();
    cluster.kill(leader);
    cluster.start(leader);
    cluster.wait_for_agreement().await;
    by_password.put("build/1", "after").await.unwrap();

    for id in cluster.ids() {
        let endpoint = cluster.endpoint(id);
        let list_users = async |token: &str| {
            with_token(&endpoint, token)
                .await
                .ask::<UsersResponse>("etcdserverpb.Auth/UserList", &Nothing {})
                .await
        };
        let rotated = wait_until(WAIT_LIMIT, async || {
            let new = authenticate(&first, "alice", "alice's").await.map_err(|it| it.message)?;
            list_users(&new).await.map_err(|it| it.message)?;
            let audit = fs::read_to_string(cluster.root().join(format!("audit-{id}"))).unwrap();
            let is_recorded = audit.contains("rotate_token_key");
            // The killed node may have lost its last lines.
            if is_recorded || id == leader { Ok(audit) } else { Err(audit) }
        });
        let audit = rotated.await.unwrap();
        let has_bytes = audit.replace(r#""ranges":["#, "").contains('[');
        assert!(!has_bytes && !audit.contains('$'), "bytes or a hash: {audit}");
        assert_eq!(list_users(&old).await.unwrap_err().message, "etcdserver: invalid auth token");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn password_set_by_hash_is_never_empty() {
    let cluster = before_the_upgrade(1).await;
    let endpoint = cluster.endpoint(node(1));
    let as_root = async || {
        with_token(&endpoint, &authenticate(&endpoint, "alice", "alice's").await.unwrap()).await
    };
    let logs_in = async |name, password| authenticate(&endpoint, name, password).await.is_ok();
    let refused = set_hash(&as_root().await, "ci", HASH).await.unwrap_err();
    assert!(refused.message.contains("kvctl upgrade finish"), "{refused}");

    administer(&cluster, &["upgrade", "finish", "--yes"]);
    let root = as_root().await;
    for bad in ["not base64", "bm90IGJjcnlwdA==", &HASH[..76], COSTLY_HASH] {
        let refused = set_hash(&root, "ci", bad).await.unwrap_err();
        assert!(refused.message.contains("bcrypt hash"), "{bad}: {refused}");
    }
    assert!(logs_in("ci", "ci's").await, "a refused change keeps the password");
    set_hash(&root, "ci", "").await.unwrap();
    assert!(!logs_in("ci", "").await && !logs_in("ci", "ci's").await);
    set_hash(&root, "ci", HASH).await.unwrap();
    assert!(!logs_in("ci", "").await && !logs_in("ci", "wrong").await);
    client_as(&cluster, "ci", "from-hash").await.put("build/1", "x").await.unwrap();

    for (name, no_password) in [("hashed", false), ("certificate", true)] {
        let request = UserAddRequest {
            name: name.to_owned(),
            hashed_password: HASH.to_owned(),
            options: Some(UserAddOptions { no_password }),
            ..Default::default()
        };
        assert!(!format!("{request:?}").contains(HASH));
        root.ask::<HeaderResponse>("etcdserverpb.Auth/UserAdd", &request).await.unwrap();
        assert_eq!(logs_in(name, "from-hash").await, !no_password);
        assert!(!logs_in(name, "").await);
    }
    set_hash(&root, "certificate", HASH).await.unwrap();
    assert!(!logs_in("certificate", "from-hash").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_store_still_rotates_the_signing_key() {
    let mut cluster = before_the_upgrade(1).await;
    cluster.stop(node(1));
    cluster.set_extra_arguments(&["--quota-size", "1"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let alice = client_as(&cluster, "alice", "alice's").await;
    let full = wait_until(WAIT_LIMIT, async || match alice.put("a", "1").await {
        Err(error) if error.kind() == ErrorKind::NoSpace => Ok(()),
        other => Err(format!("{other:?}")),
    });
    full.await.unwrap();
    alice.cluster().raise_level(4).await.unwrap();
    authenticate(&cluster.endpoint(node(1)), "alice", "alice's").await.unwrap();
}
