//! Installs a token signing key whenever authentication is enabled without one: after the upgrade to level 4, which discards
//! the old key, and after a restore.
//!
//! The need is part of the replicated state, so if the leader crashes first, its successor installs the key.

use std::{sync::Arc, time::Duration};

use raft_core::RoleKind;
use raft_rpc::{AccessChange, Request, WriteOperation, WriteRequest};

use crate::node::{
    auth::{Pass, secrets},
    dispatch::dispatcher::Router,
};

const LOG_TARGET: &str = "kv_server::server::access::token_key";

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until the node stops.
pub(crate) async fn maintain_token_key(router: Arc<Router>) {
    let shared = &router.shared;
    let from = Arc::from("this node");
    let mut epoch = shared.access_epoch.subscribe();
    while epoch.wait_for(|_epoch| shared.access.now().needs_token_key()).await.is_ok() {
        if shared.leadership.borrow().role == RoleKind::Leader {
            let change = AccessChange::InitTokenKey { token_key: secrets::new_token_key() };
            let request = Request::Write(WriteRequest {
                tag: None,
                operation: WriteOperation::Access(change),
            });
            let pass = Pass::of_node(&shared.access);
            match Arc::clone(&router).ask(&from, pass, request, PROPOSAL_TIMEOUT).await {
                Ok(_written) => {
                    tracing::info!(target: LOG_TARGET, "installed a new token signing key")
                }
                Err(error) => {
                    tracing::debug!(target: LOG_TARGET, %error, "cannot install a token signing key yet")
                }
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
