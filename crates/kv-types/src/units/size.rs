//! Sizes in bytes: `4096`, `64MiB`, `1.5GB`, `20Gi`.
//!
//! As in Kubernetes, a prefix with an `i` is a power of 1024, and one without is a power of 1000.

use bytesize::ByteSize;

/// Parses a size: a number with an optional unit, such as `4096`, `512M`, `20Gi` or `1.5GiB`. The result is rounded down to
/// whole bytes.
///
/// # Errors
/// The text is malformed, uses the ambiguous unit `m`, or overflows.
pub fn size(text: &str) -> Result<u64, String> {
    let Ok(ByteSize(bytes)) = text.trim().parse() else {
        return Err(format!(
            "invalid size `{text}`: expected one such as 64MiB or 1.5GB, in B, KiB, MiB, GiB, TiB, kB, MB, GB or TB"
        ));
    };
    // Docker reads this as mebibytes, and Kubernetes as thousandths of a byte.
    if let Some(number) = text.trim().strip_suffix('m') {
        return Err(format!("ambiguous unit `m` in `{text}`: write {number}MiB or {number}MB"));
    }
    if text.contains('.') && !text.contains(char::is_alphabetic) {
        return Err(format!("`{text}` is a fraction of bytes: add a unit, as in {text}GiB"));
    }
    // The library saturates.
    (bytes < u64::MAX).then_some(bytes).ok_or_else(|| format!("size `{text}` is too large"))
}

/// Formats a size in the largest of `GiB`, `MiB`, `KiB` and `B` that divides it. [`size`] parses the result.
#[must_use]
pub fn show_size(bytes: u64) -> String {
    for (unit, factor) in [("GiB", 1_u64 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)] {
        if bytes >= factor && bytes.is_multiple_of(factor) {
            return format!("{}{unit}", bytes / factor);
        }
    }
    format!("{bytes}B")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_common_spellings() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("1B", 1),
            ("1KiB", 1024),
            ("1kB", 1000),
            ("1.1KiB", 1126),
            ("64 MiB", 64 << 20),
            ("512M", 512_000_000),
            ("2gb", 2_000_000_000),
            ("1.5GiB", 3 << 29),
            ("20Gi", 20 << 30),
            ("1TiB", 1 << 40),
            ("18446744073709551614", u64::MAX - 1),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn errors_name_the_cause() {
        for (text, part) in [
            ("", "invalid size"),
            ("MiB", "invalid size"),
            ("-1", "invalid size"),
            ("1MiB2", "invalid size"),
            ("1,5GiB", "invalid size"),
            ("1.5", "add a unit"),
            ("512m", "write 512MiB or 512MB"),
            ("1iB", "invalid size"),
            ("1Mbit", "invalid size"),
            ("99999999999GiB", "too large"),
        ] {
            let error = size(text).unwrap_err();
            assert!(error.contains(part), "{text:?} gave {error:?}");
        }
    }
}
