//! Text files, as editors save them.

use std::{borrow::Cow, fs, io, path::Path};

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes any such mark.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] if the text is malformed.
pub fn decode_text(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    let (text, _encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let reason = "it is not text in UTF-8 or UTF-16: save it as UTF-8";
    if is_malformed { Err(io::Error::new(io::ErrorKind::InvalidData, reason)) } else { Ok(text) }
}

/// Reads a file, and [decodes](decode_text) it.
///
/// # Errors
/// The file is unreadable, or is not text.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode_text(&fs::read(path)?).map(Cow::into_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_select_the_encoding() {
        for bytes in
            [&b"\xc3\xa9"[..], b"\xef\xbb\xbf\xc3\xa9", b"\xff\xfe\xe9\0", b"\xfe\xff\0\xe9"]
        {
            assert_eq!(decode_text(bytes).unwrap(), "é");
        }
        assert!(decode_text(b"caf\xe9").is_err() && decode_text(b"\xff\xfe\0\xd8").is_err());
    }
}
