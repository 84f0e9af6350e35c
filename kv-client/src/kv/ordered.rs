//! An order-preserving encoding for composite keys.
//!
//! ```
//! use kv_client::ordered;
//!
//! assert!(ordered(("orders", 9_u64)) < ordered(("orders", 10_u64)));
//! assert!(ordered(("a", "z")) < ordered(("ab", "a")), "a part ends where it ends");
//! assert!(ordered(-1_i64) < ordered(0_i64));
//! ```
//!
//! Keys with the same first parts have a common prefix: `prefix(ordered("orders"))` includes every `ordered(("orders", …))`.

use bytes::Bytes;

/// Encodes a key made of parts: a string, bytes, an integer, a `bool`, or a tuple of them.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{ordered, prefix};
///
/// for order in [9_u64, 10, 11] {
///     kv.put(ordered(("orders", "DE", order)), "new").await?;
/// }
/// let page = kv.range(prefix(ordered(("orders", "DE")))).await?;
/// assert_eq!(page.items[0].key, ordered(("orders", "DE", 9_u64)));
/// # Ok(()) });
/// ```
pub fn ordered(parts: impl Ordered) -> Bytes {
    let mut out = Vec::new();
    parts.encode(&mut out);
    out.into()
}

/// A part of a key, or several parts. Encoded values of the same type sort like the values.
///
/// ```
/// use kv_client::{Ordered, ordered};
///
/// /// A day, ordered by time.
/// struct Day {
///     year: u16,
///     month: u8,
/// }
///
/// impl Ordered for Day {
///     fn encode(&self, out: &mut Vec<u8>) {
///         (self.year, self.month).encode(out);
///     }
/// }
///
/// let (may, june) = (Day { year: 2026, month: 5 }, Day { year: 2026, month: 6 });
/// assert!(ordered(("log", may)) < ordered(("log", june)));
/// ```
pub trait Ordered {
    /// Appends the encoded value. [Example](Self)
    fn encode(&self, out: &mut Vec<u8>);

    /// Appends the value as the whole key of a typed keyspace. Nothing follows it there, so a string needs no terminator.
    fn encode_alone(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }
}

impl<T: Ordered + ?Sized> Ordered for &T {
    fn encode(&self, out: &mut Vec<u8>) {
        T::encode(self, out);
    }

    fn encode_alone(&self, out: &mut Vec<u8>) {
        T::encode_alone(self, out);
    }
}

/// A byte string ends with 0 0; a 0 within it is followed by 255, so it cannot be mistaken for the end.
impl Ordered for [u8] {
    fn encode(&self, out: &mut Vec<u8>) {
        for byte in self {
            out.push(*byte);
            if *byte == 0 {
                out.push(u8::MAX);
            }
        }
        out.extend([0, 0]);
    }

    fn encode_alone(&self, out: &mut Vec<u8>) {
        out.extend(self);
    }
}

macro_rules! strings {
    ($($string:ty),*) => {$(
        impl Ordered for $string {
            fn encode(&self, out: &mut Vec<u8>) {
                <[u8]>::encode(self.as_ref(), out);
            }

            fn encode_alone(&self, out: &mut Vec<u8>) {
                <[u8]>::encode_alone(self.as_ref(), out);
            }
        }
    )*};
}

strings!(str, String, Vec<u8>, Bytes);

impl Ordered for bool {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
}

macro_rules! integers {
    ($($unsigned:ty, $signed:ty;)*) => {$(
        impl Ordered for $unsigned {
            fn encode(&self, out: &mut Vec<u8>) {
                out.extend(self.to_be_bytes());
            }
        }

        /// With the sign bit inverted, so that negative numbers come first.
        impl Ordered for $signed {
            fn encode(&self, out: &mut Vec<u8>) {
                out.extend((self.cast_unsigned() ^ (1 << (<$signed>::BITS - 1))).to_be_bytes());
            }
        }
    )*};
}

integers! { u8, i8; u16, i16; u32, i32; u64, i64; u128, i128; }

macro_rules! tuples {
    ($($($part:ident)+;)*) => {$(
        impl<$($part: Ordered),+> Ordered for ($($part,)+) {
            fn encode(&self, out: &mut Vec<u8>) {
                #[expect(non_snake_case, reason = "each part is named by its type")]
                let ($($part,)+) = self;
                $($part.encode(out);)+
            }
        }
    )*};
}

tuples! { A; A B; A B C; A B C D; A B C D E; }

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that ascending values have ascending encodings.
    fn assert_rising<T: Ordered + Copy + std::fmt::Debug>(values: &[T]) {
        for pair in values.windows(2) {
            assert!(ordered(pair[0]) < ordered(pair[1]), "{pair:?}");
        }
    }

    #[test]
    fn encoding_preserves_order() {
        assert_rising(&[i64::MIN, -256, -1, 0, 1, 255, 256, i64::MAX]);
        assert_rising(&[i8::MIN, -1, 0, i8::MAX]);
        assert_rising(&[0_u32, 255, 256, u32::MAX]);
        assert_rising(&["", "\0", "\0a", "a", "a\0", "a\0b", "a\x01", "aa", "b"]);
        assert_rising(&[("a", 9), ("a", 10), ("a\0", 0), ("ab", 0)]);
        assert_rising(&[(false, 9_u8, "z"), (true, 0, "a"), (true, 0, "b")]);
    }

    #[test]
    fn leading_parts_form_a_prefix() {
        let keys = crate::prefix(ordered("orders"));
        let inside = ordered(("orders", u64::MAX));
        assert!(keys.start <= inside && keys.end.is_none_or(|end| inside < end));
    }
}
