//! Background tasks that keep the replicated state of tokens current.

use std::{sync::Arc, time::Duration};

use kv_state::command;
use kv_telemetry::jobs::BackgroundJob;
use kv_types::{AccessChange, Redacted, Request, WriteOperation, WriteRequest};
use tokio::time::Instant;

use super::{Op, Service};
use kv_node::{base::presence::Caller, dispatch::dispatcher::Job};

const LOG_TARGET: &str = "kv_server::server::access::token_key";

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Installs a token signing key whenever authentication is enabled without one: after the upgrade to level 4, which discards
/// the old key, and after a restore. Runs until the node stops.
///
/// The need is part of the replicated state, so if the leader crashes first, its successor installs the key.
pub(crate) async fn maintain_token_key(service: Arc<Service>) {
    let (ctx, mut epoch) = (service.internal_context(), service.auth.epoch.subscribe());
    while epoch.wait_for(|_epoch| service.auth.live.now().needs_token_key()).await.is_ok() {
        if service.dispatcher.consensus.is_leader() {
            // The pipeline generates the key.
            let operation = WriteOperation::Access(AccessChange::InitTokenKey {
                token_key: Redacted::default(),
            });
            let request = Request::Write(WriteRequest { tag: None, operation });
            let installed = service.call(&ctx, Op::new(request, PROPOSAL_TIMEOUT)).await;
            service.local.jobs.record(BackgroundJob::Tokens, &installed);
            match installed {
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

/// Logs the extensions of the tokens that this node's clients use. Runs until the node stops.
pub(crate) async fn extend_tokens(service: Arc<Service>) {
    let ctx = service.internal_context();
    while !service.view.is_stopping() {
        let (now_ms, tokens) = service.auth.next_extensions().await;
        let change = AccessChange::ExtendTokens { now_ms, tokens: tokens.clone() };
        let write = WriteRequest { tag: None, operation: WriteOperation::Access(change) };
        let command = service.auth_of(&ctx).attribute(command::encode(&write));
        // It bypasses the pipeline, because it must not count as a client's request.
        let job = Job::Write { command, return_previous: false, claim: None, caller: Caller::NODE };
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        let batch = service.dispatcher.dispatch([job].into_iter(), deadline, None);
        let is_applied = matches!(batch.wait_until(deadline).await.pop(), Some(Some(Ok(_))))
            && service.barrier(PROPOSAL_TIMEOUT).await.is_ok();
        if is_applied {
            service.local.jobs.succeeded(BackgroundJob::Tokens);
            service.auth.confirm_extensions(&tokens);
        } else {
            service.local.jobs.failed(BackgroundJob::Tokens, "their use cannot be logged");
        }
        // This also batches the extensions of many tokens.
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
