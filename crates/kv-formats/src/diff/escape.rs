//! Turns bytes into one line of text in which each of them can be seen.

use kv_types::units::is_control;
use xxhash_rust::xxh3::xxh3_64;

const SPACE: &str = "\\x20";
/// The bytes that are kept at each end of a long text.
const END_BYTES: usize = 200;

/// Escapes backslashes, invisible characters, invalid UTF-8, and the spaces at both ends. Nothing is lost.
#[must_use]
pub fn escape(bytes: &[u8]) -> String {
    let text = show_trailing_spaces(&escape_fragment(bytes));
    let rest = text.trim_start_matches(' ');
    SPACE.repeat(text.len() - rest.len()) + rest
}

/// Returns a short tag, such as `#9f3a12c4`, that tells values apart when only a part of each is shown.
#[must_use]
pub fn checksum(bytes: &[u8]) -> String {
    format!("#{:08x}", xxh3_64(bytes) >> 32)
}

/// Like [`escape`], but leaves all spaces as they are.
pub(crate) fn escape_fragment(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character == '\\' || is_invisible(character) {
                let mut buffer = [0; 4];
                let encoded = character.encode_utf8(&mut buffer).as_bytes();
                text.extend(encoded.escape_ascii().map(char::from));
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

fn is_invisible(character: char) -> bool {
    is_control(character)
        || (character.is_whitespace() && character != ' ')
        || matches!(character, '\u{ad}' | '\u{200b}'..='\u{200d}' | '\u{2060}'..='\u{2064}' | '\u{feff}')
}

pub(crate) fn show_trailing_spaces(text: &str) -> String {
    let rest = text.trim_end_matches(' ');
    rest.to_owned() + &SPACE.repeat(text.len() - rest.len())
}

/// Like [`escape_fragment`], but replaces the middle of a long text with its size and checksum.
pub(crate) fn abridge(bytes: &[u8]) -> String {
    if bytes.len() <= 3 * END_BYTES {
        return escape_fragment(bytes);
    }
    let [from, to] = [END_BYTES, bytes.len() - END_BYTES].map(|at| character_start(bytes, at));
    let [head, tail] = [&bytes[..from], &bytes[to..]].map(escape_fragment);
    format!("{head}…({} bytes {})…{tail}", to - from, checksum(&bytes[from..to]))
}

/// Returns the start of the UTF-8 sequence that contains the byte `at`.
pub(crate) fn character_start(bytes: &[u8], at: usize) -> usize {
    (at.saturating_sub(3)..=at)
        .rfind(|at| !bytes.get(*at).is_some_and(is_continuation))
        .unwrap_or(at)
}

pub(crate) const fn is_continuation(byte: &u8) -> bool {
    *byte & 0xc0 == 0x80
}
