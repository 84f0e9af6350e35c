//! The requests of a watch stream, in batches that the node is ready to handle.
//!
//! A watch from now on and a progress response must reflect every write that was acknowledged before the request, which takes a
//! round trip to a quorum. A watch with a start revision gets the same events in any case. Clients resume those one at a time, so
//! they share the round trip of the stream's first watch.

use etcd_wire::messages::{WatchRequest, Watching};
use futures::{FutureExt as _, Stream, StreamExt as _, stream};
use kv_types::Threshold;
use prost::Message as _;

use crate::errors::GrpcResult;

/// The limits on the requests that share one round of catching up with the leader.
const BATCH_REQUESTS_MAX: Threshold = Threshold::new("watch requests", 256);
const BATCH_BYTES_MAX: Threshold = Threshold::new("bytes of watch requests", 16 << 10).at_least(16);

/// Yields the requests that have arrived together, after waiting for `catch_up` if they need it.
pub(super) fn batches<F: Future>(
    requests: impl Stream<Item = GrpcResult<WatchRequest>> + Unpin,
    catch_up: impl Fn() -> F,
) -> impl Stream<Item = Vec<GrpcResult<WatchRequest>>> {
    let state = (requests.fuse(), catch_up, false);
    stream::unfold(state, |(mut requests, catch_up, has_caught_up)| async move {
        let batch = take_ready(requests.next().await?, &mut requests);
        let must_wait = batch.iter().flatten().any(|it| match &it.request {
            Some(Watching::Create(create)) => create.start_revision == 0 || !has_caught_up,
            Some(Watching::Progress(_)) => true,
            Some(Watching::Cancel(_)) | None => false,
        });
        if must_wait {
            Box::pin(catch_up()).await;
        }
        Some((batch, (requests, catch_up, has_caught_up || must_wait)))
    })
}

/// Returns `first` and the items that follow it without waiting.
fn take_ready(
    first: GrpcResult<WatchRequest>,
    requests: &mut (impl Stream<Item = GrpcResult<WatchRequest>> + Unpin),
) -> Vec<GrpcResult<WatchRequest>> {
    let (mut batch, mut bytes) = (vec![first], 0);
    while let Some(Ok(last)) = batch.last() {
        bytes += last.encoded_len();
        if batch.len() == BATCH_REQUESTS_MAX.get() || bytes >= BATCH_BYTES_MAX.get() {
            break;
        }
        let Some(Some(next)) = requests.next().now_or_never() else { break };
        batch.push(next);
    }
    batch
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use etcd_wire::messages::WatchCreateRequest;
    use tokio::sync::Notify;

    use super::*;

    #[test]
    fn resumed_watches_share_one_round_trip_and_an_interrupted_wait_loses_nothing() {
        let ((mut sender, requests), quorum) = (futures::channel::mpsc::channel(1), Notify::new());
        let mut batches = pin!(batches(requests, || quorum.notified()));
        let create = |start_revision| {
            Watching::Create(WatchCreateRequest { start_revision, ..Default::default() })
        };
        let progress = Watching::Progress(Default::default());
        for (request, waits) in [
            (create(5), true),
            (create(5), false),
            (create(0), true),
            (progress, true),
            (create(9), false),
        ] {
            sender.try_send(Ok(WatchRequest { request: Some(request) })).unwrap();
            if waits {
                assert!(batches.next().now_or_never().is_none());
                quorum.notify_one();
            }
            assert_eq!(batches.next().now_or_never().unwrap().unwrap().len(), 1);
        }
    }
}
