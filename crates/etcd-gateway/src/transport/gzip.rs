//! The `gzip` encoding of gRPC messages. As in etcd, a call that names it also gets its responses compressed.

use std::io::{self, Read as _, Write as _};

use bytes::Bytes;
use etcd_wire::{PREFIX_BYTES, Prefix};
use flate2::{Compression, bufread::MultiGzDecoder, write::GzEncoder};
use hyper::HeaderMap;
use tonic::Status;

use crate::errors::GrpcResult;

pub(crate) const ENCODING: &str = "grpc-encoding";

/// The output of one step of decompression. Memory is reserved between steps.
const STEP_BYTES: usize = 32 << 10;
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

/// Decompresses a message. After each step, `admit` gets the size so far, and may reject the message.
pub(crate) fn decompress(
    message: &[u8],
    mut admit: impl FnMut(usize) -> GrpcResult<()>,
) -> GrpcResult<Bytes> {
    let (mut decoder, mut plain) = (MultiGzDecoder::new(message), Vec::new());
    loop {
        let read =
            decoder.by_ref().take(STEP_BYTES as u64).read_to_end(&mut plain).map_err(|error| {
                Status::internal(format!(
                    "grpc: failed to decompress the received message: {error}"
                ))
            })?;
        admit(plain.len())?;
        if read < STEP_BYTES {
            plain.shrink_to_fit();
            return Ok(plain.into());
        }
    }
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
        for length in [2_000, STEP_BYTES - 4, 3 * STEP_BYTES] {
            let frame = etcd_wire::framed(&"a".repeat(length));
            let mut data = [b"earlier", &*frame].concat();
            compress_frame(&mut data, 7);
            let (prefix, message) = data[7..].split_at(PREFIX_BYTES);
            let expected = Prefix { is_compressed: true, length: message.len() };
            assert_eq!(Prefix::decode(prefix), Some(expected));
            assert!(decompress(message, |_size| Ok(())).unwrap() == frame[PREFIX_BYTES..]);
            assert!(
                decompress(&message[..message.len() - 1], |_size| Ok(())).is_err(),
                "truncated"
            );
        }
    }

    #[test]
    fn decompression_stops_at_the_limit() {
        let (message, mut largest) = (compress(&vec![0; 8 << 20]).unwrap(), 0);
        let result = decompress(&message, |size| {
            largest = size;
            if size > 100_000 { Err(Status::resource_exhausted("")) } else { Ok(()) }
        });
        assert!(result.is_err() && largest <= 100_000 + STEP_BYTES, "{largest}");
    }
}
