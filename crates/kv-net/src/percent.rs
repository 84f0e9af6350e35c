//! Decodes the percent-encoding of URIs strictly.

use bytes::Bytes;
use percent_encoding::percent_decode_str;

/// Decodes `text`. Returns `None` if an escape is incomplete, which the library alone would pass through.
#[must_use]
pub fn percent_decode(text: &str) -> Option<Bytes> {
    let is_complete =
        |escape: &str| escape.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    text.split('%').skip(1).all(is_complete).then(|| percent_decode_str(text).collect())
}
