//! Logins while a cluster changes its signing key or its members.

use etcd_wire::messages::Nothing;
use kv_client::{Credentials, ErrorKind, Result, admin::Secret};
use kv_test_client::strict::{INVALID_TOKEN, authenticate, outcome};
use kv_testbed::{client_addr, peer_addr, until};
use kv_types::{AccessChange, Redacted, WriteOperation, WriteRequest};

use crate::secured::Secured;

async fn fails_with<T>(call: impl IntoFuture<Output = Result<T>>, kind: ErrorKind) -> bool {
    call.await.is_err_and(|error| error.kind() == kind)
}

#[test]
fn new_signing_key_ends_tokens_and_stays_out_of_the_audit_log() {
    Secured::run_with(
        3,
        |it| it.audit_writes = false,
        async |secured| {
            let cluster = secured.cluster;
            // Its hash must not reach the audit log.
            secured
                .client("alice")
                .access()
                .add_user("bo", Secret::Password("secret".into()))
                .await
                .unwrap();
            cluster.converged().await;
            let log_in =
                async || authenticate(&cluster.etcd(1).await, "alice", "alice").await.unwrap();
            let (old, by_password) = (log_in().await, secured.client("ci"));
            by_password.put("app/1", "before").await.unwrap();
            let by_token = cluster.client_builder(&[1]).credentials(Credentials::token(&old));
            let (by_token, leader) = (by_token.connect().await.unwrap(), cluster.leader().await);

            secured.client("alice").access().rotate_token_key().await.unwrap();
            until("it is logged out", async || {
                fails_with(by_token.get("app/1"), ErrorKind::Denied).await
            })
            .await;
            cluster.kill(leader);
            cluster.restart(leader).await;
            by_password.put("app/1", "after").await.unwrap();

            for id in cluster.ids() {
                let list_users = async |token: &str| {
                    let channel = cluster.etcd(id).await.with_token(token).unwrap();
                    outcome(&channel, "Auth/UserList", &Nothing {}).await
                };
                assert_eq!(list_users(&log_in().await).await, "");
                assert_eq!(list_users(&old).await, INVALID_TOKEN);
                // The killed node may have lost its last lines.
                let is_recorded =
                    || id == leader || cluster.audit_log(id).contains("rotate_token_key");
                until("the audit record", async || is_recorded()).await;
                let audit = cluster.audit_log(id);
                let has_bytes = audit.replace(r#""ranges":["#, "").contains('[');
                assert!(!has_bytes && !audit.contains('$'), "bytes or a hash: {audit}");
            }
        },
    );
}

#[test]
fn node_that_knows_no_users_yet_does_not_reject_a_password() {
    Secured::run(1, async |secured| {
        let (cluster, members) = (secured.cluster, secured.client("alice").cluster());
        cluster.network().cut(1, 2);
        members.add_learner(peer_addr(2).to_string(), client_addr(2).to_string()).await.unwrap();
        cluster.join(2).await;
        cluster.stop(1).await;

        let builder =
            cluster.client_builder(&[2]).credentials(Credentials::password("alice", "alice"));
        let error = async { builder.connect().await?.get("key").await }.await.unwrap_err();
        assert!(error.is_retryable() && !error.to_string().contains("password"), "{error}");
    });
}

/// Without a key, no etcd client could log in to free the space.
#[test]
fn full_store_still_gets_a_signing_key() {
    let token_key = Redacted::new(vec![7; 32]);
    let install = WriteOperation::Access(AccessChange::InitTokenKey { token_key });
    let command = kv_state::command::encode(&WriteRequest { tag: None, operation: install });
    assert!(!kv_state::adds_data(&command), "the node's own change after a recovery");

    Secured::run(1, async |secured| {
        let cluster = secured.cluster;
        cluster.stop(1).await;
        cluster.operate(|it| it.quota_bytes = 1);
        cluster.restart(1).await;
        let alice = secured.client("alice");
        until("it is full", async || fails_with(alice.put("a", ""), ErrorKind::NoSpace).await)
            .await;
        alice.access().rotate_token_key().await.unwrap();
        authenticate(&cluster.etcd(1).await, "alice", "alice").await.unwrap();
    });
}
