//! [`Filter`]: finds the `HEADERS` frames in a client's bytes. It leaves all validation to `h2`.

use super::hpack;
use crate::server::net::http2_frame::{HEAD_BYTES, HEADERS, PREFACE_BYTES, payload_length};

/// The default `SETTINGS_MAX_FRAME_SIZE`, above which `h2` closes the connection.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;

const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// Replaces invalid authorities, and buffers at most one frame.
///
/// A gRPC channel has a single authority, so the filter turns itself off if the first request needs no repair.
pub(super) struct Filter {
    state: State,
    frame: Vec<u8>,
    has_repaired: bool,
}

#[derive(Clone, Copy)]
enum State {
    /// This many bytes pass unchanged.
    Passing(usize),
    /// The frame is buffered until it has this length.
    Buffering(usize),
    Off,
}

impl Filter {
    pub(super) const fn new() -> Self {
        Self { state: State::Passing(PREFACE_BYTES), frame: Vec::new(), has_repaired: false }
    }

    /// Returns whether all further bytes pass unchanged.
    pub(super) const fn is_off(&self) -> bool {
        matches!(self.state, State::Off)
    }

    /// Consumes `input`, and returns the bytes that are ready for `h2`.
    pub(super) fn feed(&mut self, mut input: &[u8]) -> Vec<u8> {
        let mut output = Vec::with_capacity(input.len());
        while !input.is_empty() {
            let mut take = |most: usize| {
                let taken;
                (taken, input) = input.split_at(most.min(input.len()));
                taken
            };
            match self.state {
                State::Off => output.extend_from_slice(take(usize::MAX)),
                State::Passing(0) => self.state = State::Buffering(HEAD_BYTES),
                State::Passing(left) => {
                    let taken = take(left);
                    output.extend_from_slice(taken);
                    self.state = State::Passing(left - taken.len());
                }
                State::Buffering(length) => {
                    self.frame.extend_from_slice(take(length - self.frame.len()));
                    if self.frame.len() == length {
                        self.state = self.examine(&mut output);
                    }
                }
            }
        }
        output
    }

    /// Handles the buffer, which holds the head of a frame or a whole `HEADERS` frame. Returns the next state.
    fn examine(&mut self, output: &mut Vec<u8>) -> State {
        let length = payload_length(&self.frame);
        let next = if self.frame[3] != HEADERS || length > PAYLOAD_BYTES_MAX {
            State::Passing(length)
        } else if self.frame.len() < HEAD_BYTES + length {
            return State::Buffering(HEAD_BYTES + length);
        } else {
            self.has_repaired |= repair(&mut self.frame).is_some();
            if self.has_repaired { State::Passing(0) } else { State::Off }
        };
        output.append(&mut self.frame);
        next
    }
}

/// Repairs a `HEADERS` frame, or returns `None` and leaves it unchanged. Pseudo-headers come first in a block, so
/// `CONTINUATION` frames are not searched.
fn repair(frame: &mut Vec<u8>) -> Option<()> {
    let (flags, mut start, mut end) = (frame[4], HEAD_BYTES, frame.len());
    if flags & PADDED != 0 {
        end = end.checked_sub(usize::from(*frame.get(start)?))?;
        start += 1;
    }
    if flags & PRIORITY != 0 {
        start += PRIORITY_BYTES;
    }
    let (range, replacement) = hpack::find_repair(frame.get(start..end)?)?;
    frame.splice(start + range.start..start + range.end, replacement.iter().copied());
    let [.., high, middle, low] = (frame.len() - HEAD_BYTES).to_be_bytes();
    frame[..3].copy_from_slice(&[high, middle, low]);
    Some(())
}
