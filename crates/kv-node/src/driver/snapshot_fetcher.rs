//! [`SnapshotFetcher`]: sends the requests of the snapshot receiver, in chunks that suit the link.

use std::{sync::Arc, time::Duration};

use kv_net::Connector;
use kv_replica::snapshot::{SnapshotAnswer, SnapshotQuestion};
use kv_types::{SnapshotAsk, SnapshotPart};
use raft_core::NodeId;
use raft_rpc::{ConnectOptions, Purpose, SnapshotsClient, call_within, connect_snapshots};
use tokio::{sync::mpsc, time::Instant};

use crate::{base::inbox::Inbox, cluster::ClusterHandle, driver::snapshots::SnapshotWork};

/// The time that a peer may take to create a snapshot, which includes a flush.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a peer may take to read and send a chunk.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a chunk should take. The link can then slow down tenfold before a request times out.
const CHUNK_TIME: Duration = Duration::from_secs(1);
const CHUNK_BYTES_MIN: u32 = 16 << 10;
/// An idle connection is closed after this time.
const CONNECTION_IDLE: Duration = Duration::from_secs(1);

/// The limit on the size of the next chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ChunkLimit(u32);

impl ChunkLimit {
    const INITIAL: Self = Self(8 * CHUNK_BYTES_MIN);

    /// Returns the limit after a chunk of `bytes` has taken `took`.
    fn after_chunk(self, bytes: usize, took: Duration) -> Self {
        let fitting = bytes as u128 * CHUNK_TIME.as_micros() / took.as_micros().max(1);
        let fitting = u32::try_from(fitting).unwrap_or(u32::MAX);
        if took > CHUNK_TIME {
            Self(fitting.max(CHUNK_BYTES_MIN))
        } else {
            // A short chunk, such as the end of a table, says little about the bandwidth.
            let doubled = u32::try_from(bytes.saturating_mul(2)).unwrap_or(u32::MAX);
            Self(self.0.max(fitting.min(doubled)))
        }
    }
}

/// The task that sends the receiver's requests to other nodes.
pub(crate) struct SnapshotFetcher {
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) max_frame_bytes: usize,
    pub(crate) requests: mpsc::Receiver<SnapshotQuestion>,
    pub(crate) inbox: Arc<Inbox<SnapshotWork>>,
}

impl SnapshotFetcher {
    /// Runs until the snapshot thread exits.
    pub(crate) async fn run(mut self) {
        let mut next = None;
        let mut limit = ChunkLimit::INITIAL;
        let mut open: Option<(NodeId, SnapshotsClient)> = None;
        loop {
            if next.is_none() {
                next = match tokio::time::timeout(CONNECTION_IDLE, self.requests.recv()).await {
                    Ok(request) => request,
                    Err(_idle) => {
                        open = None;
                        self.requests.recv().await
                    }
                };
            }
            let Some(mut request) = next.take() else { return };
            if let SnapshotAsk::Read { max_bytes, .. } = &mut request.ask {
                *max_bytes = limit.0.min(*max_bytes);
            }
            let sent_at = Instant::now();
            let client = open.take_if(|(peer, _client)| *peer == request.to);
            let response = send_request(
                &self.cluster,
                &*self.connector,
                self.max_frame_bytes,
                request,
                client,
            );
            let result = kv_runtime::select! {
                result = response => result,
                // The receiver makes one request at a time, so a new one supersedes the previous one.
                newer = self.requests.recv() => {
                    next = newer;
                    if next.is_none() { return }
                    continue;
                }
            };
            match &result {
                Ok((SnapshotPart::Chunk(chunk), _)) => {
                    limit = limit.after_chunk(chunk.bytes.len(), sent_at.elapsed());
                }
                Ok((SnapshotPart::Description(_), _)) => {}
                Err(_) => limit = ChunkLimit(CHUNK_BYTES_MIN),
            }
            let result = result.map(|(part, client)| {
                open = Some((request.to, client));
                part
            });
            self.inbox.push(SnapshotWork::Response(SnapshotAnswer { id: request.id, result }));
        }
    }
}

/// Sends one request, reusing the connection `open` if there is one.
async fn send_request(
    cluster: &ClusterHandle,
    connector: &dyn Connector,
    max_frame_bytes: usize,
    request: SnapshotQuestion,
    open: Option<(NodeId, SnapshotsClient)>,
) -> Result<(SnapshotPart, SnapshotsClient), String> {
    let client = match open {
        Some((_peer, client)) => client,
        None => connect(cluster, connector, max_frame_bytes, request.to).await?,
    };
    let timeout = match request.ask {
        SnapshotAsk::Describe { .. } => DESCRIBE_TIMEOUT,
        SnapshotAsk::Read { .. } => READ_TIMEOUT,
    };
    let answer = call_within(timeout, |context| client.fetch(context, request.ask)).await;
    let answer = answer.map_err(|error| format!("node {} does not answer: {error}", request.to))?;
    answer.map(|part| (part, client)).map_err(|refusal| refusal.to_string())
}

async fn connect(
    cluster: &ClusterHandle,
    connector: &dyn Connector,
    max_frame_bytes: usize,
    to: NodeId,
) -> Result<SnapshotsClient, String> {
    let ours = cluster.hello(Purpose::Snapshot);
    let options = ConnectOptions { max_frame_bytes, ..ConnectOptions::default() };
    let (ours, options) = (&ours, &options);
    cluster
        .dial(to, |address| async move {
            connect_snapshots(connector, &address, ours, to, options).await
        })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limit after ten full chunks over a link of `bytes_per_second`.
    fn settled(mut limit: ChunkLimit, bytes_per_second: u32) -> ChunkLimit {
        for _ in 0..10 {
            let bytes = limit.0.min(1 << 20);
            let took = Duration::from_secs(bytes.into()) / bytes_per_second;
            assert!(took < READ_TIMEOUT, "{bytes} bytes take {took:?}");
            limit = limit.after_chunk(bytes as usize, took);
        }
        limit
    }

    #[test]
    fn chunks_follow_the_bandwidth() {
        let fast = settled(ChunkLimit::INITIAL, 100_000_000);
        assert!(fast.0 >= 1 << 20, "{fast:?}");
        assert_eq!(fast.after_chunk(10, Duration::from_millis(80)), fast, "the end of a table");
        assert_eq!(settled(fast, 250_000), ChunkLimit(250_000));
        assert_eq!(settled(ChunkLimit::INITIAL, 50_000), ChunkLimit(50_000), "a shared link");
    }
}
