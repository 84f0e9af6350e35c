//! [`Incoming`]: reassembles fragments, and separates the codec's frames from pings and acknowledgements.

use std::{collections::VecDeque, io};

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::ReadBuf;

use super::{HEADER_BYTES, KIND_ACK, KIND_FRAGMENT, KIND_PING, LENGTH_BYTES};

/// The socket is not read while this much waits for the codec.
const READY_BYTES_MAX: usize = 256 << 10;

/// Something that has arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Arrival {
    /// The last byte of one of the codec's frames.
    Frame,
    Ping,
    Ack(u64),
}

/// The part of the stream that comes next.
#[derive(Clone, Copy, Debug)]
enum Next {
    Header,
    /// The rest of a frame that is passed to the codec as it arrives.
    Frame {
        left: usize,
    },
    /// The rest of a fragment.
    Fragment {
        left: usize,
        is_last: bool,
    },
}

/// The bytes that have been read from the socket, but not by the codec.
#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) unparsed: BytesMut,
    next: Next,
    /// The fragments of the current frame so far.
    partial: BytesMut,
    ready: VecDeque<Bytes>,
    ready_bytes: usize,
    /// The offset to acknowledge.
    pub(super) received: u64,
    max_frame_bytes: usize,
}

impl Incoming {
    pub(super) fn new(max_frame_bytes: usize) -> Self {
        Self {
            unparsed: BytesMut::new(),
            next: Next::Header,
            partial: BytesMut::new(),
            ready: VecDeque::new(),
            ready_bytes: 0,
            received: 0,
            max_frame_bytes,
        }
    }

    pub(super) const fn ready_bytes(&self) -> usize {
        self.ready_bytes
    }

    pub(super) const fn is_full(&self) -> bool {
        self.ready_bytes >= READY_BYTES_MAX
    }

    /// Returns whether fragments are held that the codec has not seen.
    pub(super) fn is_reassembling(&self) -> bool {
        !self.partial.is_empty()
    }

    /// Returns whether a frame has arrived in part.
    pub(super) fn is_within_frame(&self) -> bool {
        self.is_reassembling() || !matches!(self.next, Next::Header)
    }

    /// Moves the codec's bytes to `buffer`.
    pub(super) fn read(&mut self, buffer: &mut ReadBuf<'_>) {
        while buffer.remaining() > 0
            && let Some(bytes) = self.ready.front_mut()
        {
            let piece = bytes.split_to(bytes.len().min(buffer.remaining()));
            buffer.put_slice(&piece);
            self.ready_bytes -= piece.len();
            self.ready.pop_front_if(|bytes| bytes.is_empty());
        }
    }

    /// Parses up to the next arrival. Returns `None` if that takes more bytes.
    pub(super) fn parse(&mut self) -> io::Result<Option<Arrival>> {
        loop {
            match self.next {
                Next::Header => {
                    let Some(length) = self.unparsed.first_chunk() else { return Ok(None) };
                    let length = u32::from_le_bytes(*length) as usize;
                    if !(HEADER_BYTES..=self.max_frame_bytes).contains(&length) {
                        // The codec reports this.
                        self.next = Next::Frame { left: usize::MAX };
                        continue;
                    }
                    if self.unparsed.len() < LENGTH_BYTES + HEADER_BYTES {
                        return Ok(None);
                    }
                    if let Some(arrival) = self.parse_header(length)? {
                        return Ok(Some(arrival));
                    }
                }
                Next::Frame { left } => {
                    let piece = self.take(left);
                    self.next = Next::Frame { left: left - piece.len() };
                    let is_complete = piece.len() == left;
                    self.pass_on(piece);
                    if !is_complete {
                        return Ok(None);
                    }
                    self.next = Next::Header;
                    return Ok(Some(Arrival::Frame));
                }
                Next::Fragment { left, is_last } => {
                    let piece = self.take(left);
                    self.partial.extend_from_slice(&piece);
                    if piece.len() < left {
                        self.next = Next::Fragment { left: left - piece.len(), is_last };
                        return Ok(None);
                    }
                    self.next = Next::Header;
                    if is_last {
                        let frame = std::mem::take(&mut self.partial);
                        self.pass_on(frame);
                        return Ok(Some(Arrival::Frame));
                    }
                }
            }
        }
    }

    /// Parses the complete header of a frame of `length` bytes.
    fn parse_header(&mut self, length: usize) -> io::Result<Option<Arrival>> {
        let mut header = &*self.unparsed;
        header.advance(LENGTH_BYTES);
        let (kind, number, payload) = (header.get_u8(), header.get_u64_le(), length - HEADER_BYTES);
        let arrival = match (kind, payload) {
            (KIND_PING, 0) => Some(Arrival::Ping),
            (KIND_ACK, 0) => Some(Arrival::Ack(number)),
            (KIND_FRAGMENT, 0) => {
                self.partial = BytesMut::new();
                None
            }
            (KIND_FRAGMENT, _) => {
                let total = number.saturating_add((self.partial.len() + payload) as u64);
                let limit = self.max_frame_bytes;
                if total.saturating_sub(LENGTH_BYTES as u64) > limit as u64 {
                    let text =
                        format!("fragments of {total} bytes are announced, limit is {limit}");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                }
                self.next = Next::Fragment { left: payload, is_last: number == 0 };
                None
            }
            _ => {
                self.next = Next::Frame { left: LENGTH_BYTES + length };
                return Ok(None);
            }
        };
        self.unparsed.advance(LENGTH_BYTES + HEADER_BYTES);
        Ok(arrival)
    }

    fn take(&mut self, bytes_max: usize) -> BytesMut {
        let piece = self.unparsed.split_to(bytes_max.min(self.unparsed.len()));
        self.received += piece.len() as u64;
        piece
    }

    fn pass_on(&mut self, bytes: BytesMut) {
        if !bytes.is_empty() {
            self.ready_bytes += bytes.len();
            self.ready.push_back(bytes.freeze());
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut as _;

    use super::*;

    #[test]
    fn fragments_of_any_size_are_reassembled_in_order() -> io::Result<()> {
        let sizes = [1, 16 << 10, 7, 48 << 10, 2];
        let frame = Vec::from_iter((0..=250).cycle().take(sizes.iter().sum()));
        let (mut stream, mut rest) = (Vec::new(), &*frame);
        for size in sizes {
            let piece = rest.split_off(..size).unwrap();
            stream.put_u32_le((HEADER_BYTES + size).try_into().unwrap());
            stream.put_u8(KIND_FRAGMENT);
            stream.put_u64_le(rest.len() as u64);
            stream.put_slice(piece);
        }
        for read_bytes in [1, 1000, 32 << 10, stream.len()] {
            let (mut incoming, mut arrivals) = (Incoming::new(1 << 20), Vec::new());
            for read in stream.chunks(read_bytes) {
                assert_eq!(incoming.ready_bytes(), 0, "an incomplete frame may yet be discarded");
                incoming.unparsed.extend_from_slice(read);
                arrivals.extend(incoming.parse()?);
            }
            assert_eq!(arrivals, [Arrival::Frame]);
            let mut received = vec![0; incoming.ready_bytes()];
            incoming.read(&mut ReadBuf::new(&mut received));
            assert!(received == frame && !incoming.is_within_frame(), "reads of {read_bytes}");
        }
        Ok(())
    }
}
