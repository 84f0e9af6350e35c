//! The layout of an HTTP/2 frame (RFC 9113, section 4.1), for the filters that read a client's bytes before `h2` does.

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
