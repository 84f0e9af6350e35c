//! Internal keys (user key, sequence number, kind) and their ordering.
//!
//! Keys sort by user key ascending, then by sequence number **descending**. The newest version of a user key thus comes
//! first, and a seek to `(key, s)` lands on the newest version at or below `s`. Each `(user key, sequence number)` pair
//! is unique within a partition, so the kind never affects the order.
//!
//! Internal keys are compared field by field, never as encoded byte strings.

use std::cmp::Ordering;

/// Greater than any sequence number of a write. Seeking to it finds the newest version.
pub const SEQUENCE_ABOVE_ALL: u64 = u64::MAX;

/// Less than any sequence number of a write. Seeking to it finds the next user key.
pub const SEQUENCE_BELOW_ALL: u64 = 0;

/// The kind of an entry. The discriminants are stored on disk and must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Kind {
    /// Sets the key's value.
    Value = 0,
    /// A tombstone: deletes the key.
    Delete = 1,
    /// Sets the key's value to one in a blob file. The entry holds a [reference](crate::sstable::blob) to it.
    Blob = 3,
}

impl Kind {
    pub(crate) const fn from_number(number: u64) -> Option<Self> {
        match number {
            0 => Some(Self::Value),
            1 => Some(Self::Delete),
            3 => Some(Self::Blob),
            _ => None,
        }
    }
}

/// Compares two internal keys.
pub fn compare(a: (&[u8], u64), b: (&[u8], u64)) -> Ordering {
    a.0.cmp(b.0).then(b.1.cmp(&a.1))
}

/// An owned internal key, used for table bounds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InternalKey {
    /// The key as the caller wrote it. Keys are ordered bytewise.
    pub user_key: Vec<u8>,
    /// The version. Among equal user keys, the higher number sorts first.
    pub sequence: u64,
}

/// Returns a short user key `s` with `last <= s < next`, to separate two blocks.
///
/// Requires `last < next`. Falls back to `last` if it finds no shorter key.
pub(crate) fn shortest_separator(last: &[u8], next: &[u8]) -> Vec<u8> {
    let common = last.iter().zip(next).take_while(|(a, b)| a == b).count();
    if let (Some(&a), Some(&b)) = (last.get(common), next.get(common)) {
        // The keys differ at `common` and a < b, so a + 1 cannot overflow. If it is still below b, the first common + 1
        // bytes are a separator.
        if a + 1 < b {
            let mut separator = last.get(..common).unwrap_or_default().to_vec();
            separator.push(a + 1);
            return separator;
        }
    }
    last.to_vec()
}

/// Returns the first 8 bytes as a zero-padded big-endian integer, which sorts like the key except for ties.
pub fn head(key: &[u8]) -> u64 {
    if let Some(first) = key.first_chunk::<8>() {
        return u64::from_be_bytes(*first);
    }
    let mut padded = [0_u8; 8];
    for (to, from) in padded.iter_mut().zip(key) {
        *to = *from;
    }
    u64::from_be_bytes(padded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_version_sorts_first() {
        assert_eq!(compare((b"a", 9), (b"a", 3)), Ordering::Less, "9 is newer than 3");
        assert_eq!(
            compare((b"a", 1), (b"ab", 9)),
            Ordering::Less,
            "a prefix is before its extension"
        );
        assert_eq!(
            compare((b"", SEQUENCE_BELOW_ALL), (b"\0", 5)),
            Ordering::Less,
            "empty key first"
        );
    }

    #[test]
    fn separator_is_between_its_neighbours() {
        for (last, next, expected) in [
            (&b"abc"[..], &b"abzz"[..], &b"abd"[..]),
            (b"abc", b"abd", b"abc"),
            (b"abc", b"abcd", b"abc"),
            (b"", b"a", b""),
            (b"a\xff\xff", b"c", b"b"),
            (b"ab\xff", b"ac", b"ab\xff"),
        ] {
            let separator = shortest_separator(last, next);
            assert_eq!(separator, expected, "between {last:?} and {next:?}");
            assert!(last <= separator.as_slice() && separator.as_slice() < next, "order");
        }
    }

    #[test]
    fn heads_preserve_key_order() {
        let keys: [&[u8]; 7] =
            [b"", b"\0", b"\0\0\0\0\0\0\0\0\0", b"a", b"ab", b"abcdefgh", b"abcdefghi"];
        for pair in keys.windows(2) {
            assert!(head(pair[0]) <= head(pair[1]), "{pair:?}");
        }
    }
}
