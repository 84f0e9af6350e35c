//! Exports the store as an etcd snapshot, for migrating back: `etcdctl snapshot save`, then `etcdctl snapshot restore`.
//!
//! The snapshot contains the current keys, leases, users and roles. Its layout is computed up front, so the file is
//! generated as it is streamed. This holds all keys in memory, but not their values.

use std::time::SystemTime;

use bytes::Bytes;
use etcd_wire::{
    auth,
    bolt::{Elements, Layout},
    messages::{KeyValue, Nothing, SnapshotResponse},
    records::{self, place},
};
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use kv_node::service::ETCD_VERSION;
use kv_state::Export;
use kv_types::{AccessBackup, AdminRequest, Request, unix_ms};
use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;

use crate::{
    caller::{Caller, signed},
    errors::{GrpcResult, status_of},
};

const LOG_TARGET: &str = "kv_server::server::etcd::snapshot";

/// The maximum number of chunks queued for the client.
const CHUNKS_MAX: usize = 16;
/// The minimum size of a chunk, except for the last one.
const CHUNK_BYTES: usize = 64 << 10;

pub(crate) fn snapshot(
    caller: Caller,
    _request: Nothing,
) -> impl Stream<Item = GrpcResult<SnapshotResponse>> + Send + 'static {
    stream::once(begin(caller)).try_flatten()
}

async fn begin(
    caller: Caller,
) -> GrpcResult<impl Stream<Item = GrpcResult<SnapshotResponse>> + Send + 'static> {
    let unix_ms = unix_ms(SystemTime::now());
    let (state, access) = caller
        .service()
        .export(&caller.ctx, caller.timeout)
        .await
        .map_err(|error| caller.status(&error))?;
    if access.enabled && !auth::root_can_log_in(&access) {
        tracing::warn!(target: LOG_TARGET, "no root user has a bcrypt hash, so an etcd restored from this snapshot accepts no administrator's password: \
             to move to etcd, set the passwords again with `etcdctl user passwd` on a node with `etcd.strict`, and save another"
        );
    }
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let responses = stream::unfold(receiver, |mut receiver| async move {
        receiver.recv().await.map(|chunk| (chunk, receiver))
    });
    // The task ends when the receiver is dropped.
    drop(tokio::task::spawn_blocking(move || {
        let sent = state
            .export(|item| KeyValue::from(item).encoded_len())
            .map_err(|error| status_of(&error))
            .and_then(|export| {
                send(&export, &access, |chunk| sender.blocking_send(Ok(chunk)).is_ok())
            });
        match sent {
            // In the background, since a snapshot must not depend on a quorum.
            Ok(()) => drop(tokio::spawn(async move {
                caller.as_node().call(Request::Admin(AdminRequest::RecordBackup { unix_ms })).await
            })),
            Err(error) => drop(sender.blocking_send(Err(error))),
        }
    }));
    Ok(responses.boxed())
}

fn send(
    export: &Export,
    access: &AccessBackup,
    mut emit: impl FnMut(SnapshotResponse) -> bool,
) -> GrpcResult<()> {
    let leases = export
        .leases
        .iter()
        .map(|(lease, ttl_ms)| records::lease(*lease, signed(ttl_ms.div_ceil(1_000))));
    let leases: Vec<(Vec<u8>, Vec<u8>)> = leases.collect();
    let keys: Elements =
        export.items.iter().map(|it| (place(it.revision, it.ordinal), it.bytes)).collect();
    let now = place(export.revision, 0);
    let meta = vec![
        (b"consistent_index".to_vec(), export.revision.to_be_bytes().to_vec()),
        // The file contains no older revisions.
        (b"finishedCompactRev".to_vec(), now.clone()),
        (b"scheduledCompactRev".to_vec(), now),
    ];
    let empty = ["alarm", "cluster", "members", "members_removed"];
    let mut small: Vec<_> = empty.map(|name| (name, Vec::new())).into();
    small.push(("meta", meta));
    let auth = auth::buckets(access).map_err(|error| Status::internal(error.to_string()))?;
    small.extend(auth.into_iter().map(|(name, rows)| (name, Vec::from_iter(rows))));
    let lengths = leases.iter().map(|(id, lease)| (id.clone(), lease.len())).collect();
    let layout = Layout::new(small, vec![("key", keys), ("lease", lengths)]);
    let mut remaining = layout.bytes();
    let mut buffer = Vec::with_capacity(2 * CHUNK_BYTES);
    let result = layout.write(
        |bucket, element| match bucket {
            0 => {
                let item = export.read(element).map_err(std::io::Error::other)?;
                Ok(item.map(|it| KeyValue::from(it).encode_to_vec()).unwrap_or_default())
            }
            _ => Ok(leases.get(element).map(|(_id, lease)| lease.clone()).unwrap_or_default()),
        },
        |chunk| {
            remaining -= chunk.len() as u64;
            buffer.extend(chunk);
            if buffer.len() < CHUNK_BYTES && remaining > 0 {
                return Ok(());
            }
            let response = SnapshotResponse {
                remaining_bytes: remaining,
                blob: Bytes::from(std::mem::take(&mut buffer)),
                version: ETCD_VERSION.to_owned(),
                ..SnapshotResponse::default()
            };
            if emit(response) { Ok(()) } else { Err(std::io::ErrorKind::BrokenPipe.into()) }
        },
    );
    result.map_err(|error| Status::data_loss(error.to_string()))
}
