//! The `RangeStream` method: a range in chunks, all at one revision.
//!
//! A chunk is read only when the connection has taken the previous one, so a stream holds one native page at a time.
//! Only the last chunk has the header, the count and `more`.

use etcd_wire::messages::{self, RangeResponse, RangeStreamResponse, SortTarget};
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use kv_state::successor;
use kv_types::calls::{Call, Page};
use kv_types::{Consistency, RangeRequest, Revision, calls};
use tonic::Status;

use crate::{
    caller::{Caller, read_revision, signed, unsigned},
    errors::{GrpcResult, internal, rejected},
    kv::range::{Keys, Order, projection},
    transport::{
        memory::{Held, Holdings},
        reply::{RangeReply, into_chunks},
    },
};

/// The keys in the first chunk. As in etcd, the number doubles with each chunk, up to the size of a page.
const FIRST_CHUNK_KEYS: u64 = 10;

pub(crate) fn range_stream(
    caller: Caller,
    holdings: Holdings,
    request: messages::RangeRequest,
) -> impl Stream<Item = GrpcResult<RangeStreamResponse>> + Send + 'static {
    let chunks = stream::once(begin(caller, holdings, request)).try_flatten();
    chunks.map_ok(|it| RangeStreamResponse { range_response: Some(it) })
}

async fn begin(
    caller: Caller,
    holdings: Holdings,
    request: messages::RangeRequest,
) -> GrpcResult<impl Stream<Item = GrpcResult<RangeResponse>> + Send + 'static> {
    let (keys, order) = (Keys::new(&request.key, &request.range_end)?, Order::of(&request)?);
    if order.needs_all {
        let feature = if order.is_default { "revision filters" } else { "custom sort orders" };
        return Err(rejected(Status::unimplemented(format!(
            "RangeStream does not support {feature}"
        ))));
    }
    let range = match keys {
        Keys::Range(range)
            if !request.count_only && request.sort_target == i32::from(SortTarget::Key) =>
        {
            range
        }
        // These results are small, or sorted by a target that was given without an order.
        _ => {
            let RangeReply { response, memory } = caller.range(request).await?;
            let memory = holdings.hold(memory);
            let chunks = into_chunks(response).inspect(move |_| {
                let _memory = &memory;
            });
            return Ok(stream::iter(chunks.map(Ok)).left_stream());
        }
    };
    let current = caller.begin_read(&request).await?;
    let cursor = Cursor {
        next: RangeRequest {
            range,
            limit: None,
            reverse: false,
            projection: projection(&request, order),
            revision: read_revision(request.revision),
            consistency: caller.consistency(&request),
        },
        limit: Some(unsigned(request.limit)).filter(|limit| *limit > 0).unwrap_or(u64::MAX),
        chunk_keys: FIRST_CHUNK_KEYS,
        sent: 0,
        header_revision: current,
        holdings,
        memory: None,
        is_finished: false,
        caller,
    };
    let chunks = stream::try_unfold(cursor, |mut cursor| async {
        cursor.memory = None;
        if cursor.is_finished {
            return Ok(None);
        }
        let chunk = cursor.read_chunk().await?;
        cursor.is_finished = chunk.header.is_some();
        Ok(Some((chunk, cursor)))
    });
    Ok(chunks.right_stream())
}

/// The position of a stream in its range.
struct Cursor {
    caller: Caller,
    /// The request for the keys that have not been sent.
    next: RangeRequest,
    limit: u64,
    chunk_keys: u64,
    sent: u64,
    /// The store's revision when the stream began.
    header_revision: Revision,
    holdings: Holdings,
    /// The memory of the last chunk, until it is encoded.
    memory: Held,
    is_finished: bool,
}

impl Cursor {
    async fn read_chunk(&mut self) -> GrpcResult<RangeResponse> {
        let limit = Some(self.chunk_keys.min(self.limit - self.sent));
        let Call { request, decoder } = calls::page(RangeRequest { limit, ..self.next.clone() });
        let (response, memory) = self.caller.call_charged(self.caller.op(request)).await?;
        self.memory = self.holdings.hold(memory);
        self.caller.ctx = self.caller.ctx.continued();
        let Page { revision, items, more } = decoder.decode(response).map_err(internal)?;
        self.header_revision = self.header_revision.max(revision);
        (self.next.revision, self.next.consistency) =
            (Some(revision), Consistency::AtLeast(revision));
        self.sent += items.len() as u64;
        self.chunk_keys = self.chunk_keys.saturating_mul(2);
        let rest = items.last().filter(|_| more).map(|last| successor(&last.key));
        let kvs = items.into_iter().map(Into::into).collect();
        let mut remaining = 0;
        if let Some(start) = rest {
            self.next.range.start = start;
            if self.sent < self.limit {
                return Ok(RangeResponse { kvs, ..RangeResponse::default() });
            }
            remaining = self.count_remaining().await?;
        }
        Ok(RangeResponse {
            header: self.caller.header(self.header_revision),
            kvs,
            more: remaining > 0,
            count: signed(self.sent + remaining),
        })
    }

    async fn count_remaining(&self) -> GrpcResult<u64> {
        let (_revision, count) = self.caller.call(calls::count(self.next.clone())).await?;
        Ok(count)
    }
}
