//! Finds an invalid `:authority` in a header block (RFC 7541), without keeping the dynamic table.
//!
//! Later requests refer to the value by its index in that table, and so get the replacement too. The replacement is never
//! longer than the original, so the server evicts no entry before the client does. Indexes count from the newest entry, and
//! therefore still agree.

use std::ops::Range;

use hyper::http::uri::Authority;

/// The index of `:authority` in the static table, where its value is empty.
const AUTHORITY: usize = 1;
/// The string literal `-`. It is not a host name, so the checks against DNS rebinding refuse it.
const PLACEHOLDER: &[u8] = b"\x01-";

/// The symbols of the canonical Huffman code, indexed by code length. No valid authority needs a longer code.
const SYMBOLS: [&[u8]; 14] = [
    b"",
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
];

/// Returns the bytes of `block` to replace and their replacement, if it has an invalid authority.
pub(super) fn find_repair(block: &[u8]) -> Option<(Range<usize>, &'static [u8])> {
    let mut reader = Reader { block, position: 0 };
    loop {
        let field = reader.position;
        let name = match *block.get(field)? {
            // An indexed field.
            0x80.. => match reader.integer(7)? {
                AUTHORITY => return Some((field..reader.position, b"")),
                _ => continue,
            },
            // A literal that enters the table.
            0x40.. => reader.integer(6)?,
            // A new table size.
            0x20.. => {
                reader.integer(5)?;
                continue;
            }
            _ => reader.integer(4)?,
        };
        let is_authority = match name {
            0 => reader.string()?.decode().is_some_and(|name| name == b":authority"),
            index => index == AUTHORITY,
        };
        let (start, value) = (reader.position, reader.string()?);
        if is_authority {
            return match value.decode().as_deref() {
                // Nothing is as short, so the field is dropped, unless the table needs its entry.
                Some([]) => (block[field] < 0x40).then_some((field..reader.position, b"")),
                Some(text) if Authority::try_from(text).is_ok() => None,
                Some(_) | None => Some((start..reader.position, PLACEHOLDER)),
            };
        }
    }
}

struct Reader<'a> {
    block: &'a [u8],
    position: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let bytes = self.block.get(self.position..)?.get(..length)?;
        self.position += length;
        Some(bytes)
    }

    fn integer(&mut self, prefix_bits: u8) -> Option<usize> {
        let mask = (1 << prefix_bits) - 1;
        let mut value = usize::from(self.take(1)?[0]) & mask;
        if value < mask {
            return Some(value);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.take(1)?[0];
            value += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn string(&mut self) -> Option<Literal<'a>> {
        let is_huffman = *self.block.get(self.position)? >= 0x80;
        let length = self.integer(7)?;
        Some(Literal { is_huffman, bytes: self.take(length)? })
    }
}

struct Literal<'a> {
    is_huffman: bool,
    bytes: &'a [u8],
}

impl Literal<'_> {
    /// Returns the text, or `None` if it has a code that is not in [`SYMBOLS`].
    fn decode(&self) -> Option<Vec<u8>> {
        if !self.is_huffman {
            return Some(self.bytes.to_vec());
        }
        // `rank` is the distance of the bits so far from the first code of their length.
        let (mut text, mut length, mut rank) = (Vec::new(), 0, 0);
        for bit in self.bytes.iter().flat_map(|byte| (0..8).rev().map(move |at| byte >> at & 1)) {
            (length, rank) = (length + 1, rank * 2 + usize::from(bit));
            let symbols: &[u8] = SYMBOLS.get(length)?;
            match symbols.get(rank) {
                Some(symbol) => {
                    text.push(*symbol);
                    (length, rank) = (0, 0);
                }
                None => rank -= symbols.len(),
            }
        }
        Some(text)
    }
}
