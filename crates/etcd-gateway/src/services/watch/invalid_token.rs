//! Serves a watch stream that was opened with an invalid token.
//!
//! As in etcd, the stream is accepted, and each of its watches is rejected. That rejection makes jetcd log in again, whereas a
//! failed stream ends its watch for good. Node's `etcd3` and `python-etcd3` would reopen a failed stream endlessly.

use etcd_wire::messages::{WatchRequest, Watching};
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use kv_types::Login;
use tonic::Code;

use super::{Multicast, rejection, watch};
use crate::{
    caller::Caller,
    errors::{self, GrpcResult},
    transport::memory::Holdings,
};

/// Rejects watches until the requests end or the token is accepted, which happens if this node was behind, or if
/// authentication is disabled. From then on, the stream is an ordinary one.
pub(crate) fn watch_with_invalid_token(
    caller: Caller,
    token: Login,
    holdings: Holdings,
    requests: impl Stream<Item = GrpcResult<WatchRequest>> + Unpin + Send + 'static,
) -> impl Stream<Item = GrpcResult<Multicast>> + Send + 'static {
    let state = Some((caller.clone(), token, holdings, requests));
    let parts = stream::try_unfold(state, |state| async move {
        let Some((mut caller, token, holdings, mut requests)) = state else { return Ok(None) };
        // Without a watch, the other requests have no response.
        let create = loop {
            let request = requests.try_next().await?;
            match request {
                Some(create @ WatchRequest { request: Some(Watching::Create(_)) }) => break create,
                Some(_other) => {}
                None => return Ok(None),
            }
        };
        match caller.identify(token.clone()).await {
            Ok(()) => {
                let requests = stream::iter([Ok(create)]).chain(requests);
                Ok(Some((watch(caller, holdings, requests).boxed(), None)))
            }
            Err(status) if status.code() == Code::Unauthenticated => {
                let response = rejection(&caller, &errors::cancel_reason(&status));
                let responses = stream::iter([Ok(Multicast::from(response))]).boxed();
                Ok(Some((responses, Some((caller, token, holdings, requests)))))
            }
            Err(status) => Err(status),
        }
    });
    caller.until_interrupted(parts.try_flatten())
}
