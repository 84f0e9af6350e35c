//! The framing and serialization of requests and responses.
//!
//! ```text
//! frame     length u32 | kind u8 | request id u64 | rest        little-endian; length counts what follows it
//! request   kind 1     | time left u32, milliseconds | message  postcard
//! cancel    kind 2     |                                        the caller no longer waits
//! response  kind 3     | message                                postcard
//! failure   kind 4     | UTF-8 text                             the request failed without a response
//! ```
//!
//! The header is written by hand instead of being derived from tarpc's types, for three reasons: the wire format does
//! not depend on tarpc's version; a malicious deadline cannot overflow `Instant` arithmetic (tarpc adds it to the clock
//! unchecked); and a request is about 40 bytes shorter. tarpc's `serde_transport` is not used because it copies every
//! message twice and requires `LengthDelimitedCodec`, which reserves memory as soon as it sees a frame's length.
//!
//! Invariants:
//! 1. No memory is allocated based on a length prefix: the read buffer grows only as bytes arrive.
//! 2. An incoming length above the limit closes the connection with [`FrameError::TooLong`].
//! 3. An outgoing message above the limit writes nothing. It fails, and the connection stays usable.
//! 4. The same applies to a request that is newer than the connection's protocol version.
//!
//! Message semantics, timeouts and reconnection are handled elsewhere.

pub(crate) mod pacing;

use std::{
    fmt, io,
    marker::PhantomData,
    time::{Duration, Instant},
};

use bytes::{Buf as _, BufMut as _, BytesMut};
use kv_net::{Io, MemoryGrant, RequestMemory, Reservation, buffers::rewind};
use kv_types::{CLIENT_FRAME_BYTES, OLDEST_VERSION, decode_budget};
use postcard::{BufferFull, SerializerError};
use serde::{Serialize, de::DeserializeOwned};
use tarpc::{ClientMessage, Request as RpcRequest, Response as RpcResponse, ServerError};
use tokio_util::codec::{Decoder, Encoder, Framed};

use self::pacing::Paced;

/// The largest frame on a peer port unless a single entry needs more, in bytes.
pub const PEER_FRAME_BYTES: usize = 4 * 1024 * 1024;
/// The allowance for overhead around a single entry in a peer frame, in bytes.
pub const PEER_FRAME_SLACK_BYTES: usize = 64 * 1024;

/// The size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;
/// The size of the kind and request id, which is the minimum frame length.
const HEADER_BYTES: usize = 1 + 8;
const KIND_REQUEST: u8 = 1;
const KIND_CANCEL: u8 = 2;
const KIND_RESPONSE: u8 = 3;
const KIND_FAILURE: u8 = 4;
// Kinds 5 to 7 belong to `pacing`.

/// The initial capacity of the read and write buffers, enough for a few hundred small requests.
const BUFFER_BYTES: usize = 64 * 1024;
/// A write buffer above this is flushed before the next message is encoded. tokio's default of 8 KiB
/// would cut a batch into many small writes.
const BACKPRESSURE_BYTES: usize = 256 * 1024;
/// An empty buffer above this capacity is released, so that one large message does not pin its memory for the
/// lifetime of the connection.
const KEPT_BUFFER_BYTES: usize = 4 * 1024 * 1024;
/// The limit on requests in a client batch. Each takes a few hundred bytes of memory, however small its encoding.
const BATCH_REQUESTS_MAX: u64 = 16_384;
/// Timeouts are capped at a day, because tarpc's timer wheel only supports about two years.
const LONGEST_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the frame limit of a client port: the larger of [`CLIENT_FRAME_BYTES`] and twice the largest request.
#[must_use]
pub fn client_frame_limit(largest_request_bytes: usize) -> usize {
    CLIENT_FRAME_BYTES.max(largest_request_bytes.saturating_mul(2)).min(u32::MAX as usize)
}

/// Returns the frame limit of a peer port: the larger of [`PEER_FRAME_BYTES`] and one entry plus overhead.
#[must_use]
pub fn peer_frame_limit(largest_entry_bytes: usize) -> usize {
    PEER_FRAME_BYTES
        .max(largest_entry_bytes.saturating_add(PEER_FRAME_SLACK_BYTES))
        .min(u32::MAX as usize)
}

/// Returns a tarpc context whose deadline is `timeout` from now.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "tarpc uses the real clock")]
pub fn context_for(timeout: Duration) -> tarpc::context::Context {
    let mut context = tarpc::context::current();
    context.deadline = Instant::now() + timeout.min(LONGEST_TIMEOUT);
    context
}

/// A request that knows which protocol version it needs. A node closes the connection on a request that it does not know, which
/// fails all others in flight, so the codec withholds those. A response is never newer than its request.
pub trait Since {
    /// Returns the oldest protocol version that has the request.
    fn since(&self) -> u16 {
        OLDEST_VERSION
    }
}

/// A framing error. [`FrameError::DoesNotFit`] and [`FrameError::TooNew`] affect a single message; the others close the
/// connection.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The remote end announced a frame above the limit, so the rest of the stream cannot be parsed.
    #[error(
        "a frame of {length} bytes is announced, limit is {limit}; not this protocol, or a message beyond the configured sizes"
    )]
    TooLong {
        /// The announced length in bytes.
        length: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// An outgoing message exceeds the limit. It was not sent, and the connection remains usable.
    #[error("a message does not fit a frame of {limit} bytes")]
    DoesNotFit {
        /// The limit in bytes.
        limit: usize,
    },
    /// The remote end does not support an outgoing message. It was not sent, and the connection remains usable.
    #[error("this needs protocol version {since}, the connection speaks {spoken}")]
    TooNew {
        /// The version that introduced the message.
        since: u16,
        /// The connection's negotiated version.
        spoken: u16,
    },
    /// The frame cannot be decoded.
    #[error("a frame of {length} bytes cannot be read: {reason}")]
    Malformed {
        /// The frame's length in bytes.
        length: usize,
        /// A description of the problem.
        reason: String,
    },
}

/// The client side of a connection, which sends requests and receives responses.
pub type ClientTransport<Req, Resp> = Framed<Io, ClientCodec<Req, Resp>>;
/// The server side of a connection, which receives requests and sends responses.
pub type ServerTransport<Req, Resp> = Framed<Io, ServerCodec<Req, Resp>>;

/// Wraps `io` in a client transport for protocol `version`. `max_frame_bytes` applies in both directions.
#[must_use]
pub fn client_transport<Req, Resp>(
    io: Io,
    version: u16,
    max_frame_bytes: usize,
) -> ClientTransport<Req, Resp>
where
    Req: Serialize + Since,
    Resp: DeserializeOwned,
{
    framed(io, ClientCodec::new(version, max_frame_bytes))
}

/// Wraps `io` in a server transport. `max_frame_bytes` applies in both directions. Large frames are paced if the dialler paces its
/// own, as nodes do. So far, all protocol versions are served alike.
#[must_use]
pub fn server_transport<Req, Resp>(
    io: Io,
    _version: u16,
    max_frame_bytes: usize,
) -> ServerTransport<Req, Resp>
where
    Req: DeserializeOwned,
    Resp: Serialize,
{
    paced_server_transport(Paced::listener(io, max_frame_bytes), max_frame_bytes)
}

pub(crate) fn paced_server_transport<Req: DeserializeOwned, Resp>(
    io: Paced,
    max_frame_bytes: usize,
) -> ServerTransport<Req, Resp> {
    framed(Box::new(io), ServerCodec::new(max_frame_bytes))
}

/// Like [`server_transport`], for the client port: a batch of more than 16,384 requests closes the connection, and large requests
/// draw on `memory`, which is shared with other connections.
pub(crate) fn client_port_transport<Req: DeserializeOwned, Resp>(
    io: Io,
    max_frame_bytes: usize,
    memory: &RequestMemory,
) -> ServerTransport<Req, Resp> {
    let (io, grant) = memory.connect(io);
    framed(io, ServerCodec { grant: Some(grant), ..ServerCodec::new(max_frame_bytes) })
}

fn framed<C>(io: Io, codec: C) -> Framed<Io, C>
where
    C: Decoder<Error = FrameError>,
{
    let mut framed = Framed::with_capacity(io, codec, BUFFER_BYTES);
    framed.set_backpressure_boundary(BACKPRESSURE_BYTES);
    framed
}

/// A codec that encodes requests and decodes responses.
pub struct ClientCodec<Req, Resp> {
    /// The negotiated protocol version.
    version: u16,
    max_frame_bytes: usize,
    types: PhantomData<fn(Req) -> Resp>,
}

/// A codec that decodes requests and encodes responses.
pub struct ServerCodec<Req, Resp> {
    max_frame_bytes: usize,
    /// On the client port, the memory budget that a large request must acquire.
    grant: Option<MemoryGrant>,
    types: PhantomData<fn(Req) -> Resp>,
}

impl<Req, Resp> ClientCodec<Req, Resp> {
    /// Creates a codec for protocol `version`, with frames of at most `max_frame_bytes`.
    #[must_use]
    pub const fn new(version: u16, max_frame_bytes: usize) -> Self {
        Self { version, max_frame_bytes, types: PhantomData }
    }
}

impl<Req, Resp> ServerCodec<Req, Resp> {
    /// Creates a codec for frames of at most `max_frame_bytes`.
    #[must_use]
    pub const fn new(max_frame_bytes: usize) -> Self {
        Self { max_frame_bytes, grant: None, types: PhantomData }
    }

    /// Returns whether reading is paused until memory is available for the current request.
    pub(crate) fn waits_for_room(&self) -> bool {
        self.grant.as_ref().is_some_and(MemoryGrant::is_wanted)
    }

    /// Takes the memory reservation of the last request, to be held until its response is sent.
    pub(crate) fn take_grant(&self) -> Option<Reservation> {
        self.grant.as_ref()?.take()
    }
}

impl<Req, Resp> fmt::Debug for ClientCodec<Req, Resp> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientCodec")
            .field("version", &self.version)
            .field("max_frame_bytes", &self.max_frame_bytes)
            .finish()
    }
}

impl<Req, Resp> fmt::Debug for ServerCodec<Req, Resp> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerCodec").field("max_frame_bytes", &self.max_frame_bytes).finish()
    }
}

impl<Req: Serialize + Since, Resp> Encoder<ClientMessage<Req>> for ClientCodec<Req, Resp> {
    type Error = FrameError;

    fn encode(
        &mut self,
        message: ClientMessage<Req>,
        buffer: &mut BytesMut,
    ) -> Result<(), FrameError> {
        match message {
            ClientMessage::Request(request) => {
                check_supported(&request.message, self.version)?;
                #[expect(clippy::disallowed_methods, reason = "tarpc uses the real clock")]
                let left = request.context.deadline.saturating_duration_since(Instant::now());
                let left_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
                write_frame(buffer, self.max_frame_bytes, |out| {
                    out.put_u8(KIND_REQUEST);
                    out.put_u64_le(request.id);
                    out.put_u32_le(left_ms);
                    Some(&request.message)
                })
            }
            ClientMessage::Cancel { request_id, .. } => {
                write_frame(buffer, self.max_frame_bytes, |out| {
                    out.put_u8(KIND_CANCEL);
                    out.put_u64_le(request_id);
                    None::<&()>
                })
            }
            _ => Err(FrameError::Malformed {
                length: 0,
                reason: "a kind of client message that this version does not know".to_owned(),
            }),
        }
    }
}

impl<Req, Resp: DeserializeOwned> Decoder for ClientCodec<Req, Resp> {
    type Item = RpcResponse<Resp>;
    type Error = FrameError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Self::Item>, FrameError> {
        let Some(frame) = take_frame(buffer, self.max_frame_bytes)? else { return Ok(None) };
        let length = frame.len();
        let mut body = &*frame;
        let (kind, request_id) = (body.get_u8(), body.get_u64_le());
        let message = match kind {
            KIND_RESPONSE => Ok(read_message(body, length)?),
            KIND_FAILURE => Err(ServerError::new(
                io::ErrorKind::Other,
                String::from_utf8_lossy(body).into_owned(),
            )),
            other => return Err(unknown_kind(other, length)),
        };
        Ok(Some(RpcResponse { request_id, message }))
    }
}

impl<Req, Resp: Serialize> Encoder<RpcResponse<Resp>> for ServerCodec<Req, Resp> {
    type Error = FrameError;

    fn encode(
        &mut self,
        response: RpcResponse<Resp>,
        buffer: &mut BytesMut,
    ) -> Result<(), FrameError> {
        match &response.message {
            Ok(message) => write_frame(buffer, self.max_frame_bytes, |out| {
                out.put_u8(KIND_RESPONSE);
                out.put_u64_le(response.request_id);
                Some(message)
            }),
            Err(error) => write_frame(buffer, self.max_frame_bytes, |out| {
                out.put_u8(KIND_FAILURE);
                out.put_u64_le(response.request_id);
                out.put_slice(error.detail.as_bytes());
                None::<&()>
            }),
        }
    }
}

impl<Req: DeserializeOwned, Resp> Decoder for ServerCodec<Req, Resp> {
    type Item = ClientMessage<Req>;
    type Error = FrameError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Self::Item>, FrameError> {
        let Some(frame) = take_frame(buffer, self.max_frame_bytes)? else {
            if let Some((grant, length)) = self.grant.as_ref().zip(buffer.first_chunk()) {
                grant.ask(u32::from_le_bytes(*length) as usize);
            }
            return Ok(None);
        };
        let length = frame.len();
        let mut body = &*frame;
        let (kind, id) = (body.get_u8(), body.get_u64_le());
        Ok(Some(match kind {
            KIND_REQUEST => {
                let left_ms = body.try_get_u32_le().map_err(|_short| FrameError::Malformed {
                    length,
                    reason: "it ends inside the time left".to_owned(),
                })?;
                if self.grant.is_some() {
                    check_batch(body, length)?;
                }
                let context = context_for(Duration::from_millis(left_ms.into()));
                let message = decode_budget::read_frame(length, || read_message(body, length))?;
                ClientMessage::Request(RpcRequest { context, id, message })
            }
            KIND_CANCEL => ClientMessage::Cancel {
                trace_context: tarpc::trace::Context::default(),
                request_id: id,
            },
            other => return Err(unknown_kind(other, length)),
        }))
    }
}

/// Rejects an oversized batch before decoding it, based on the count that precedes its requests.
fn check_batch(message: &[u8], length: usize) -> Result<(), FrameError> {
    // Variants 0 and 7 of `NativeRequest` are batches. Malformed input is reported later, by the decoder.
    let count = match postcard::take_from_bytes::<(u32, u64)>(message) {
        Ok(((0 | 7, count), _requests)) => count,
        Ok(_) | Err(_) => 0,
    };
    if count <= BATCH_REQUESTS_MAX {
        return Ok(());
    }
    let reason = format!("a batch of {count} requests, and at most {BATCH_REQUESTS_MAX} are taken");
    Err(FrameError::Malformed { length, reason })
}

/// Checks that protocol `version` supports `message`.
fn check_supported(message: &impl Since, version: u16) -> Result<(), FrameError> {
    let since = message.since();
    if since > version { Err(FrameError::TooNew { since, spoken: version }) } else { Ok(()) }
}

/// Appends a frame with the bytes that `header` writes and the message that it returns. Appends nothing on error.
fn write_frame<'a, M: Serialize + 'a>(
    buffer: &mut BytesMut,
    max_frame_bytes: usize,
    header: impl FnOnce(&mut BytesMut) -> Option<&'a M>,
) -> Result<(), FrameError> {
    if buffer.is_empty() && buffer.capacity() > KEPT_BUFFER_BYTES {
        *buffer = BytesMut::with_capacity(BUFFER_BYTES);
    }
    rewind(buffer);
    let start = buffer.len();
    buffer.put_u32_le(0);
    let message = header(buffer);
    let end_max = start.saturating_add(LENGTH_BYTES).saturating_add(max_frame_bytes);
    let written = match message {
        Some(message) => {
            postcard::serialize_with_flavor(message, BufferFlavor { buffer: &mut *buffer, end_max })
        }
        None if buffer.len() > end_max => Err(SerializerError::PushError(BufferFull)),
        None => Ok(()),
    };
    let result = match written {
        Ok(()) => match u32::try_from(buffer.len().saturating_sub(start + LENGTH_BYTES)) {
            Ok(length) => match buffer.get_mut(start..start + LENGTH_BYTES) {
                Some(slot) => {
                    slot.copy_from_slice(&length.to_le_bytes());
                    Ok(())
                }
                None => Err(FrameError::DoesNotFit { limit: max_frame_bytes }),
            },
            Err(_wide) => Err(FrameError::DoesNotFit { limit: max_frame_bytes }),
        },
        Err(SerializerError::PushError(BufferFull)) => {
            Err(FrameError::DoesNotFit { limit: max_frame_bytes })
        }
        Err(error) => Err(FrameError::Malformed { length: 0, reason: error.to_string() }),
    };
    if result.is_err() {
        buffer.truncate(start);
    }
    result
}

/// Removes the first frame from `buffer` and returns it without its length prefix, or `None` if it is incomplete.
fn take_frame(
    buffer: &mut BytesMut,
    max_frame_bytes: usize,
) -> Result<Option<BytesMut>, FrameError> {
    let Some(length) = buffer.first_chunk::<LENGTH_BYTES>() else {
        if buffer.is_empty() && buffer.capacity() > KEPT_BUFFER_BYTES {
            *buffer = BytesMut::with_capacity(BUFFER_BYTES);
        }
        return Ok(None);
    };
    let length = u32::from_le_bytes(*length) as usize;
    if length > max_frame_bytes {
        return Err(FrameError::TooLong { length, limit: max_frame_bytes });
    }
    if length < HEADER_BYTES {
        return Err(FrameError::Malformed {
            length,
            reason: format!("a frame holds at least {HEADER_BYTES} bytes"),
        });
    }
    if buffer.len() < LENGTH_BYTES + length {
        return Ok(None);
    }
    buffer.advance(LENGTH_BYTES);
    Ok(Some(buffer.split_to(length)))
}

fn read_message<M: DeserializeOwned>(body: &[u8], length: usize) -> Result<M, FrameError> {
    let malformed = |reason| FrameError::Malformed { length, reason };
    let (message, rest) = postcard::take_from_bytes(body)
        .map_err(|error| malformed(format!("its message cannot be decoded: {error:?}")))?;
    if !rest.is_empty() {
        return Err(malformed(format!("{} bytes are left after its message", rest.len())));
    }
    Ok(message)
}

fn unknown_kind(kind: u8, length: usize) -> FrameError {
    FrameError::Malformed { length, reason: format!("{kind} is no kind of frame here") }
}

/// A postcard flavor that appends whole slices directly to the buffer, up to a limit.
struct BufferFlavor<'a> {
    buffer: &'a mut BytesMut,
    end_max: usize,
}

impl postcard::ser_flavors::Flavor for BufferFlavor<'_> {
    type Output = ();
    type PushError = BufferFull;
    type FinalizeError = !;

    fn try_push(&mut self, byte: u8) -> Result<(), BufferFull> {
        self.try_extend(&[byte])
    }

    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), BufferFull> {
        if bytes.len() > self.end_max.saturating_sub(self.buffer.len()) {
            return Err(BufferFull);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> Result<(), !> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kv_types::{AdminRequest, Request, TimedRequest};

    use super::*;
    use crate::NativeRequest;

    #[test]
    fn oversized_batch_is_rejected_before_decoding() {
        let request =
            TimedRequest { timeout_ms: 1, request: Request::Admin(AdminRequest::Members) };
        let checked = |count: u64| {
            let batch = vec![request.clone(); usize::try_from(count).unwrap()];
            let message = postcard::to_vec(&NativeRequest::Execute { batch }).unwrap();
            check_batch(&message, message.len()).map_err(|error| error.to_string())
        };
        assert_eq!(checked(BATCH_REQUESTS_MAX), Ok(()));
        let refused = checked(BATCH_REQUESTS_MAX + 1).unwrap_err();
        assert!(
            refused.ends_with("a batch of 16385 requests, and at most 16384 are taken"),
            "{refused}"
        );
        let others = postcard::to_vec(&NativeRequest::Status {}).unwrap();
        assert!(check_batch(&others, others.len()).is_ok(), "not a batch");
    }
}
