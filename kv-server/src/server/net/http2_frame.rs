//! The layout of an HTTP/2 frame (RFC 9113, section 4.1), for the filters that read a client's bytes before `h2` does.

use std::io;

use kv_net::Io;
use tokio::io::AsyncReadExt as _;

/// More than any client sends before its first request.
const OPENING_BYTES_MAX: usize = 4 << 10;

/// The length of the client's preface, which precedes its first frame.
pub(super) const PREFACE_BYTES: usize = 24;
/// The length of a frame's head.
pub(super) const HEAD_BYTES: usize = 9;

pub(super) const HEADERS: u8 = 1;
pub(super) const CONTINUATION: u8 = 9;

/// Returns the length of the payload that a frame's complete head announces.
pub(super) fn payload_length(head: &[u8]) -> usize {
    head[..3].iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
}

/// Extends `read`, the start of a connection, until a request begins in it or it is implausibly long. It is cancel safe.
pub(crate) async fn read_until_request(io: &mut Io, read: &mut Vec<u8>) -> io::Result<()> {
    let mut frame = PREFACE_BYTES;
    while frame < OPENING_BYTES_MAX {
        if let Some(head) = read.get(frame..frame + HEAD_BYTES) {
            if head[3] == HEADERS {
                break;
            }
            frame += HEAD_BYTES + payload_length(head);
        } else if io.read_buf(read).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}
