//! gRPC message framing: a compression flag and a length precede each message.

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message;

/// The size of the prefix: a one-byte flag and a four-byte big-endian length.
pub const PREFIX_BYTES: usize = 5;

/// Encodes a message as an uncompressed gRPC frame.
pub fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    // Encoding only fails for lack of capacity, which was reserved above.
    message.encode(&mut frame).unwrap_or_default();
    frame.freeze()
}
