//! The buffers around a TLS stream.

use bytes::{Buf as _, BufMut as _, BytesMut};

/// Padding at the start of a write buffer. rustls copies its input to offset 5 of a page. On AMD's Zen processors, glibc's `memcpy`
/// is 25 times slower if the destination's offset in its page is just above that of the source.
const PADDING_BYTES: usize = 64;
#[cfg(feature = "tls")]
const READ_BYTES: usize = 32 << 10;

/// Resets an empty write buffer to the start of its allocation, which is still in the CPU's cache.
pub fn rewind(buffer: &mut BytesMut) {
    if buffer.is_empty() {
        let _has_moved = buffer.try_reclaim(buffer.capacity() + 1);
        buffer.put_bytes(0, PADDING_BYTES);
        buffer.advance(PADDING_BYTES);
    }
}

/// Buffers the reads of a socket below TLS, since rustls asks for only 4 KiB per system call.
#[cfg(feature = "tls")]
pub(crate) fn read_ahead(io: crate::Io) -> tokio::io::BufReader<crate::Io> {
    tokio::io::BufReader::with_capacity(READ_BYTES, io)
}
