//! The `Hello` extension: fields added after release 0.1.0, which ignores everything after the address.
//!
//! ```text
//! extension    items up to the end of the Hello
//! item         tag u16 | length u16 | content       in ascending order of tags
//! 1 versions   lowest u16 | highest u16             supported protocol versions; default 6 to 6
//! 2 release    UTF-8, at most 64 bytes              default 0.1.0
//! 3 levels     lowest u16 | highest u16 | in force u16       nodes only; default 1, 1, 1
//! 4 advice     UTF-8, at most 512 bytes             the remedy for a refusal
//! 5 start      u64                                  nodes only: chosen at random at process start
//! 16 watches   empty                                nodes, to clients: watches do not count as requests in flight
//! 17 …         further capabilities, an item each
//! ```
//!
//! Integers are little-endian. Items with unknown tags are skipped, so that new ones can be added. A malformed item
//! fails the handshake. Items with default values are omitted, so a `Hello` that release 0.1.0 could have sent is
//! encoded exactly as in that release.

use bytes::{Buf as _, BufMut as _};
use kv_types::{Levels, UNNAMED_RELEASE, Versions};

use crate::HandshakeError;

const VERSIONS: u16 = 1;
const RELEASE: u16 = 2;
const LEVELS: u16 = 3;
const ADVICE: u16 = 4;
const START: u16 = 5;
const PARKS_WATCHES: u16 = 16;

const RELEASE_BYTES_MAX: usize = 64;
const ADVICE_BYTES_MAX: usize = 512;

/// The size of an item's tag and length.
const ITEM_HEADER_BYTES: usize = 2 + 2;
/// The maximum size of an encoded extension, in bytes.
pub(crate) const EXTENSION_BYTES_MAX: usize =
    6 * ITEM_HEADER_BYTES + 2 * 2 + RELEASE_BYTES_MAX + 3 * 2 + ADVICE_BYTES_MAX + 8;

/// The decoded items of an extension.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Extension {
    pub(crate) versions: Versions,
    pub(crate) release: String,
    pub(crate) levels: Option<Levels>,
    pub(crate) advice: Option<String>,
    pub(crate) start: Option<u64>,
    /// Whether to send item 16, without which a client of release 0.7.0 limits itself to 900 watches.
    pub(crate) parks_watches: bool,
}

impl Default for Extension {
    /// Returns the values implied by absent items.
    fn default() -> Self {
        let release = UNNAMED_RELEASE.to_owned();
        Self {
            versions: Versions::UNNAMED,
            release,
            levels: None,
            advice: None,
            start: None,
            parks_watches: false,
        }
    }
}

impl Extension {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let Versions { lowest, highest } = self.versions;
        if self.versions != Versions::UNNAMED {
            write_numbers(out, VERSIONS, &[lowest, highest]);
        }
        if self.release != UNNAMED_RELEASE {
            write_text(out, RELEASE, &self.release, RELEASE_BYTES_MAX);
        }
        if let Some(Levels { lowest, highest, in_force }) = self.levels {
            write_numbers(out, LEVELS, &[lowest, highest, in_force]);
        }
        if let Some(advice) = &self.advice {
            write_text(out, ADVICE, advice, ADVICE_BYTES_MAX);
        }
        if let Some(start) = self.start {
            out.put_u16_le(START);
            out.put_u16_le(8);
            out.put_u64_le(start);
        }
        if self.parks_watches {
            write_numbers(out, PARKS_WATCHES, &[]);
        }
    }

    /// Reads all items of `bytes`.
    ///
    /// # Errors
    /// Returns [`HandshakeError::Item`] if an item is malformed.
    pub(crate) fn read(mut bytes: &[u8]) -> Result<Self, HandshakeError> {
        let mut read = Self::default();
        let mut last = 0;
        while !bytes.is_empty() {
            let cut = |_short| HandshakeError::Item { tag: last, reason: "the next is cut off" };
            let tag = bytes.try_get_u16_le().map_err(cut)?;
            let length = usize::from(bytes.try_get_u16_le().map_err(cut)?);
            let malformed = |reason| HandshakeError::Item { tag, reason };
            let (content, rest) =
                bytes.split_at_checked(length).ok_or_else(|| malformed("it is cut off"))?;
            if tag <= last {
                return Err(malformed("tags have to rise"));
            }
            match tag {
                VERSIONS => {
                    let [lowest, highest] = read_numbers(content).map_err(malformed)?;
                    if lowest > highest {
                        return Err(malformed("the lowest version is above the highest"));
                    }
                    read.versions = Versions { lowest, highest };
                }
                RELEASE => {
                    read.release = read_text(content, RELEASE_BYTES_MAX).map_err(malformed)?;
                }
                LEVELS => {
                    let [lowest, highest, in_force] = read_numbers(content).map_err(malformed)?;
                    read.levels = Some(Levels { lowest, highest, in_force });
                }
                ADVICE => {
                    read.advice = Some(read_text(content, ADVICE_BYTES_MAX).map_err(malformed)?);
                }
                START => {
                    let start =
                        content.try_into().map_err(|_short| malformed("its length is wrong"))?;
                    read.start = Some(u64::from_le_bytes(start));
                }
                PARKS_WATCHES => read.parks_watches = true,
                _later => {}
            }
            (bytes, last) = (rest, tag);
        }
        Ok(read)
    }
}

fn write_numbers(out: &mut Vec<u8>, tag: u16, numbers: &[u16]) {
    out.put_u16_le(tag);
    #[expect(clippy::cast_possible_truncation, reason = "two or three numbers")]
    out.put_u16_le(2 * numbers.len() as u16);
    for number in numbers {
        out.put_u16_le(*number);
    }
}

/// Writes `text`, truncated to `bytes_max` at a character boundary.
fn write_text(out: &mut Vec<u8>, tag: u16, text: &str, bytes_max: usize) {
    let (text, _beyond) = text.split_at(text.floor_char_boundary(bytes_max));
    out.put_u16_le(tag);
    #[expect(clippy::cast_possible_truncation, reason = "at most 512")]
    out.put_u16_le(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn read_numbers<const COUNT: usize>(mut content: &[u8]) -> Result<[u16; COUNT], &'static str> {
    if content.len() != 2 * COUNT {
        return Err("its length is wrong");
    }
    Ok([(); COUNT].map(|()| content.get_u16_le()))
}

/// Decodes text and strips control characters, since it ends up in logs and terminals.
fn read_text(content: &[u8], bytes_max: usize) -> Result<String, &'static str> {
    if content.len() > bytes_max {
        return Err("it is too long");
    }
    let text = std::str::from_utf8(content).map_err(|_invalid| "it is not UTF-8")?;
    Ok(text.chars().filter(|char| !char.is_control()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> Extension {
        Extension {
            versions: Versions { lowest: 6, highest: 9 },
            release: "2.1.0".to_owned(),
            levels: Some(Levels { lowest: 1, highest: 4, in_force: 3 }),
            parks_watches: false,
            advice: Some("do this".to_owned()),
            start: Some(7),
        }
    }

    fn bytes_of(extension: &Extension) -> Vec<u8> {
        let mut bytes = Vec::new();
        extension.write(&mut bytes);
        bytes
    }

    fn reason(bytes: &[u8]) -> String {
        Extension::read(bytes).unwrap_err().to_string()
    }

    #[test]
    fn items_round_trip_and_unknown_tags_are_skipped() {
        let mut bytes = bytes_of(&full());
        assert_eq!(Extension::read(&bytes).unwrap(), full());
        // The next unassigned item, and a capability.
        bytes.extend([6, 0, 1, 0, 0xff, 17, 0, 3, 0, 1, 2, 3]);
        assert_eq!(Extension::read(&bytes).unwrap(), full());
        assert!(bytes_of(&Extension::default()).is_empty(), "0.1.0 has no extension");
        assert_eq!(Extension::read(&[]).unwrap(), Extension::default());
    }

    #[test]
    fn malformed_item_is_reported() {
        let cases: [(&[u8], &str); 9] = [
            (&[1], "item 0 of the handshake: the next is cut off"),
            (&[1, 0, 4], "item 0 of the handshake: the next is cut off"),
            (&[1, 0, 4, 0, 6, 0, 7], "item 1 of the handshake: it is cut off"),
            (&[1, 0, 2, 0, 6, 0], "item 1 of the handshake: its length is wrong"),
            (
                &[1, 0, 4, 0, 7, 0, 6, 0],
                "item 1 of the handshake: the lowest version is above the highest",
            ),
            (&[2, 0, 1, 0, 0xff], "item 2 of the handshake: it is not UTF-8"),
            (&[16, 0, 0, 0, 16, 0, 0, 0], "item 16 of the handshake: tags have to rise"),
            (&[0, 0, 0, 0], "item 0 of the handshake: tags have to rise"),
            (
                &[&[2, 0, 65, 0][..], &[b'1'; 65]].concat(),
                "item 2 of the handshake: it is too long",
            ),
        ];
        for (bytes, text) in cases {
            assert_eq!(reason(bytes), text);
        }
    }

    #[test]
    fn texts_are_truncated_and_sanitized() {
        let advice = Some("é".repeat(300));
        let bytes = bytes_of(&Extension { advice, ..full() });
        assert_eq!(Extension::read(&bytes).unwrap().advice.unwrap().len(), 512);
        let release = format!("{}ü", "x".repeat(63));
        let bytes = bytes_of(&Extension { release, ..full() });
        assert_eq!(Extension::read(&bytes).unwrap().release.len(), 63);
        let advice = Some("red \u{1b}[31m\n".to_owned());
        let bytes = bytes_of(&Extension { advice, ..full() });
        assert_eq!(Extension::read(&bytes).unwrap().advice.as_deref(), Some("red [31m"));
    }
}
