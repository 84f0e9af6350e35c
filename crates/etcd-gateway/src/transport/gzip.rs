//! The `gzip` encoding of gRPC messages. As in etcd, a call that names it also gets its responses compressed.

use std::io::{self, Read as _, Write as _};

use bytes::Bytes;
use etcd_wire::{PREFIX_BYTES, Prefix};
use flate2::{Compression, bufread::MultiGzDecoder, write::GzEncoder};
use hyper::HeaderMap;
use tonic::Status;

use crate::errors::GrpcResult;

pub(crate) const ENCODING: &str = "grpc-encoding";

/// The sizes of the responses that are compressed. Smaller ones gain nothing, and larger ones would stall the network thread.
const COMPRESSED_BYTES: std::ops::RangeInclusive<usize> = 1 << 10..=2 << 20;

/// Returns whether a call uses gzip.
pub(crate) fn is_requested(headers: &HeaderMap) -> GrpcResult<bool> {
    match headers.get(ENCODING) {
        Some(name) if name == "gzip" => Ok(true),
        Some(name) if name != "identity" => Err(Status::unimplemented(format!(
            "grpc: Decompressor is not installed for grpc-encoding {name:?}"
        ))),
        Some(_) | None => Ok(false),
    }
}

/// Returns the size in the trailer of a message. It covers only the last member, and the sender may have forged it.
pub(crate) fn announced_size(message: &[u8]) -> usize {
    message.last_chunk().map_or(0, |size| u32::from_le_bytes(*size) as usize)
}

/// Decompresses a message, unless it has more than `limit` bytes.
pub(crate) fn decompress(message: &[u8], limit: usize) -> GrpcResult<Option<Bytes>> {
    let mut plain = Vec::new();
    MultiGzDecoder::new(message).take(limit as u64 + 1).read_to_end(&mut plain).map_err(
        |error| {
            Status::internal(format!("grpc: failed to decompress the received message: {error}"))
        },
    )?;
    plain.shrink_to_fit();
    Ok((plain.len() <= limit).then(|| plain.into()))
}

/// Compresses the gRPC frame that starts at `start` and extends to the end of `data`, if that is worthwhile.
pub(crate) fn compress_frame(data: &mut Vec<u8>, start: usize) {
    let message = &data[start + PREFIX_BYTES..];
    if COMPRESSED_BYTES.contains(&message.len())
        && let Ok(compressed) = compress(message)
        && compressed.len() < message.len()
    {
        data.truncate(start);
        data.extend(Prefix { is_compressed: true, length: compressed.len() }.encode());
        data.extend(compressed);
    }
}

fn compress(message: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message)?;
    encoder.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip() {
        for length in [2_000, 100_000] {
            let frame = etcd_wire::framed(&"a".repeat(length));
            let mut data = [b"earlier", &*frame].concat();
            compress_frame(&mut data, 7);
            let (prefix, message) = data[7..].split_at(PREFIX_BYTES);
            let expected = Prefix { is_compressed: true, length: message.len() };
            assert_eq!(Prefix::decode(prefix), Some(expected));
            let size = announced_size(message);
            assert!(decompress(message, size).unwrap().unwrap() == frame[PREFIX_BYTES..]);
            assert!(decompress(&message[..message.len() - 1], size).is_err(), "truncated");
        }
    }

    #[test]
    fn decompression_stops_at_the_limit() {
        let message = compress(&vec![0; 8 << 20]).unwrap();
        assert_eq!(decompress(&message, (8 << 20) - 1).unwrap(), None);
        let truncated = &message[..message.len() / 2];
        assert_eq!(decompress(truncated, 100_000).unwrap(), None, "the rest is not read");
    }
}
