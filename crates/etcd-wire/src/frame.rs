//! How gRPC sends a message: behind a mark for compression and its length.

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message;

/// What stands before each message: the mark, and the length in four bytes, the highest first.
pub const PREFIX_BYTES: usize = 5;

/// A message as gRPC sends it, uncompressed.
pub fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    // There is room, and nothing else can fail.
    message.encode(&mut frame).unwrap_or_default();
    frame.freeze()
}
