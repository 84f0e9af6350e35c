//! The frame in which the API server stores a compressed object, from Kubernetes 1.38 on (KEP-6264).
//!
//! ```text
//! "\0k8s" | algorithm u8 | CRC32C of all other bytes, u32 little-endian | body
//! algorithm 0: the object             algorithm 1: its length, as a varint | raw DEFLATE
//! ```

use std::{borrow::Cow, io::Read as _};

use crc32c::{crc32c, crc32c_append};
use flate2::bufread::DeflateDecoder;

use crate::kubernetes::wire;

pub(crate) const MAGIC: &[u8] = b"\0k8s";
/// The API server compresses no larger object.
const PLAIN_BYTES_MAX: u64 = 1472 << 10;

/// Returns the object in a frame, unless that is damaged or has an unknown algorithm.
pub(crate) fn open(frame: &[u8]) -> Option<Cow<'_, [u8]>> {
    let (head @ [.., algorithm], rest) = frame.split_first_chunk::<5>()?;
    let (checksum, mut body) = rest.split_first_chunk()?;
    if u32::from_le_bytes(*checksum) != checksum_of(head, body) {
        return None;
    }
    let plain = match algorithm {
        0 => Cow::Borrowed(body),
        1 => {
            let length = wire::varint(&mut body).filter(|it| *it <= PLAIN_BYTES_MAX)?;
            let mut plain = Vec::new();
            let read = DeflateDecoder::new(body).take(length + 1).read_to_end(&mut plain).ok()?;
            (read as u64 == length).then_some(Cow::Owned(plain))?
        }
        _ => return None,
    };
    // No object starts like a frame, and frames within frames would have no bound.
    (!plain.starts_with(MAGIC)).then_some(plain)
}

fn checksum_of(head: &[u8], body: &[u8]) -> u32 {
    crc32c_append(crc32c(head), body)
}

#[cfg(test)]
pub(crate) mod tests {
    use flate2::{Compression, bufread::DeflateEncoder};

    use super::*;
    use crate::kubernetes::{Object, Secrets};

    pub(crate) fn framed(algorithm: u8, body: &[u8]) -> Vec<u8> {
        let head = [MAGIC, &[algorithm]].concat();
        [&head, &checksum_of(&head, body).to_le_bytes()[..], body].concat()
    }

    fn deflated(length: &[u8], plain: &[u8]) -> Vec<u8> {
        let mut body = length.to_vec();
        DeflateEncoder::new(plain, Compression::fast()).read_to_end(&mut body).unwrap();
        framed(1, &body)
    }

    #[test]
    fn compressed_secret_is_read_and_masked() {
        let json = br#"{"kind":"Secret","apiVersion":"v1","metadata":{"name":"a"},"data":{"k":"hunter2"}}"#;
        for frame in [framed(0, json), deflated(&[json.len().try_into().unwrap()], json)] {
            let object = Object::of(&frame).unwrap();
            assert_eq!((object.summary(), object.is_secret()), ("Secret a".to_owned(), true));
            assert!(!object.text(Secrets::Masked).contains("hunter2"));
            assert!(object.text(Secrets::Shown).contains("hunter2"));
        }
    }

    #[test]
    fn size_is_bounded() {
        let zeros = |more: usize| vec![0; (1472 << 10) + more];
        assert!(open(&deflated(&[0x80, 0x80, 0x5c], &zeros(0))).is_some());
        assert!(open(&deflated(&[0x81, 0x80, 0x5c], &zeros(1))).is_none());
        assert!(open(&deflated(&[1], &zeros(0))).is_none());
    }

    #[test]
    fn frame_that_cannot_be_opened_may_be_anything() {
        let mut damaged = framed(0, b"{}");
        damaged.push(b' ');
        for frame in [damaged, framed(2, b"{}"), framed(0, &framed(0, b"{}")), MAGIC.to_vec()] {
            assert_eq!(open(&frame), None);
            assert!(Object::of(&frame).unwrap().is_secret());
        }
    }
}
