//! Exports the store as an etcd snapshot, for migrating back: `etcdctl snapshot save`, then `etcdctl snapshot restore`.
//!
//! The snapshot contains the current keys, leases, users and roles. Its keys are sorted on disk and its layout is computed up
//! front, so the file is generated as it is streamed, and memory does not grow with the store.

use std::{io, sync::Arc};

use bytes::Bytes;
use etcd_wire::{
    auth,
    export::{StreamedDatabase, Visit, record},
    messages::{Nothing, SnapshotResponse},
};
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use kv_service::ETCD_VERSION;
use kv_state::SortedExport;
use kv_types::{AccessBackup, AdminRequest, Fault, Request, unix_ms};
use tokio::sync::mpsc;
use tonic::Status;

use crate::{
    caller::Caller,
    errors::{GrpcResult, internal, status_of},
};

const LOG_TARGET: &str = "kv_server::server::etcd::snapshot";

/// The maximum number of chunks queued for the client.
const CHUNKS_MAX: usize = 16;
/// The minimum size of a chunk, except for the last one.
const CHUNK_BYTES: usize = 64 << 10;

const REVOKED: &str = "etcdserver: the snapshot was cancelled, because its client stopped reading, or the node needed the space of \
                       its compacted history";

pub(crate) fn snapshot(
    caller: Caller,
    _request: Nothing,
) -> impl Stream<Item = GrpcResult<SnapshotResponse>> + Send + 'static {
    stream::once(begin(caller)).try_flatten()
}

async fn begin(
    caller: Caller,
) -> GrpcResult<impl Stream<Item = GrpcResult<SnapshotResponse>> + Send + 'static> {
    let unix_ms = unix_ms(kv_runtime::wall_clock());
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
    let turn = Arc::clone(&caller.gateway.sorting).acquire_owned().await.map_err(internal)?;
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let responses = stream::unfold(receiver, |mut receiver| async move {
        receiver.recv().await.map(|chunk| (chunk, receiver))
    });
    // The task ends when the receiver is dropped.
    drop(kv_runtime::spawn_blocking(move || {
        let hold = caller.service().hold_for_export(&caller.ctx);
        let export = state.export_sorted(record, || !sender.is_closed() && hold.is_held());
        drop(turn);
        let emit = |chunk| {
            let sent = kv_runtime::block_on(hold.wait_for_client(sender.send(Ok(chunk))));
            sent.is_some_and(|sent| sent.is_ok())
        };
        let sent = export.map_err(status).and_then(|export| send(&export, &access, emit));
        match sent {
            // In the background, since a snapshot must not depend on a quorum.
            Ok(()) => drop(kv_runtime::spawn(async move {
                caller
                    .as_node()
                    .execute(Request::Admin(AdminRequest::RecordBackup { unix_ms }))
                    .await
            })),
            // In the background, so that a client which does not read keeps no thread.
            Err(error) => {
                let error = if hold.is_held() { error } else { Status::aborted(REVOKED) };
                drop(kv_runtime::spawn(async move { sender.send(Err(error)).await.is_ok() }));
            }
        }
    }));
    Ok(responses.boxed())
}

fn send(
    export: &SortedExport,
    access: &AccessBackup,
    mut emit: impl FnMut(SnapshotResponse) -> bool,
) -> GrpcResult<()> {
    if export.lacks_space() {
        tracing::warn!(target: LOG_TARGET, "the disk has no room to sort the snapshot, which is therefore slow");
    }
    let keys = |with_records: bool, visit: Visit<'_>| export.visit(with_records, visit);
    let file = StreamedDatabase::new(export.revision, keys, &export.leases, access, &[])
        .map_err(status)?;
    let mut remaining = file.bytes();
    let mut buffer = Vec::with_capacity(2 * CHUNK_BYTES);
    let result = file.write(|chunk| {
        remaining = remaining.saturating_sub(chunk.len() as u64);
        buffer.extend(chunk);
        if buffer.len() < CHUNK_BYTES && remaining > 0 {
            return Ok(());
        }
        let response = SnapshotResponse {
            header: None,
            remaining_bytes: remaining,
            blob: Bytes::from(std::mem::take(&mut buffer)),
            version: ETCD_VERSION.to_owned(),
        };
        if emit(response) { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    });
    result.map_err(|error| Status::data_loss(error.to_string()))
}

fn status(error: io::Error) -> Status {
    error.downcast::<Fault>().map_or_else(internal, |error| status_of(&error))
}
