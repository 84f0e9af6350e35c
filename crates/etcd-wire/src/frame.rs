//! gRPC message framing: a compression flag and a length precede each message.

use bytes::Bytes;
use prost::Message;

/// The size of the prefix: a one-byte flag and a four-byte big-endian length.
pub const PREFIX_BYTES: usize = 5;

/// The prefix of a gRPC message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prefix {
    /// Whether the message is compressed with the encoding that the headers name.
    pub is_compressed: bool,
    /// The length of the message on the wire.
    pub length: usize,
}

impl Prefix {
    /// Returns the prefix of an uncompressed message.
    pub fn of(message: &impl Message) -> Self {
        Self { is_compressed: false, length: message.encoded_len() }
    }

    /// Decodes the prefix at the start of `bytes`, unless they are too short.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let [flag, length @ ..] = bytes.first_chunk::<PREFIX_BYTES>()?;
        Some(Self { is_compressed: *flag != 0, length: u32::from_be_bytes(*length) as usize })
    }

    /// Encodes the prefix.
    #[must_use]
    pub fn encode(self) -> [u8; PREFIX_BYTES] {
        let [a, b, c, d] = u32::try_from(self.length).unwrap_or(u32::MAX).to_be_bytes();
        [self.is_compressed.into(), a, b, c, d]
    }
}

/// Appends a message to `data` as an uncompressed gRPC frame.
pub fn append_frame(data: &mut Vec<u8>, message: &impl Message) {
    let prefix = Prefix::of(message);
    data.reserve(PREFIX_BYTES + prefix.length);
    data.extend(prefix.encode());
    // Encoding only fails for lack of capacity, and a vector grows.
    message.encode(data).unwrap_or_default();
}

/// Encodes a message as an uncompressed gRPC frame.
pub fn framed(message: &impl Message) -> Bytes {
    let mut frame = Vec::new();
    append_frame(&mut frame, message);
    frame.into()
}
