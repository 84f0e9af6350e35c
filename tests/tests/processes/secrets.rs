//! Passwords that are set by their hash.

use etcd_wire::{
    client::{CallError, Channel},
    messages::{HeaderResponse, UserAddOptions, UserAddRequest, UserPasswordRequest},
};
use tests::{
    cluster::{Cluster, node},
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
    kv_test_client::strict::authenticate(&Channel::connect(endpoint).await.unwrap(), name, password)
        .await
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

/// Starts a cluster with authentication.
async fn protected() -> Cluster {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.start_all();
    cluster.wait_for_agreement().await;
    with_users(&cluster).await;
    administer(&cluster, &["auth", "enable"]);
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn password_set_by_hash_is_never_empty() {
    let cluster = protected().await;
    let endpoint = cluster.endpoint(node(1));
    let as_root = async || {
        with_token(&endpoint, &authenticate(&endpoint, "alice", "alice's").await.unwrap()).await
    };
    let logs_in = async |name, password| authenticate(&endpoint, name, password).await.is_ok();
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
