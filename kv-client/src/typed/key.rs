//! The types of keys, and of the arguments that stand for them.

use bytes::Bytes;

use crate::kv::ordered::Ordered;

/// The type of the keys of a [`Keyspace`](super::Keyspace): a string, bytes, an integer, a `bool`, or a tuple of them. Keys sort
/// as their values do.
///
/// A key that is only a string or bytes is stored as it is, so `kvctl` shows it as text. All others are stored
/// [`ordered`](crate::ordered). A type of your own delegates to its parts:
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// use kv_client::{Ordered, typed::Key};
///
/// #[derive(Clone, PartialEq, Debug)]
/// struct Month(u16, u8);
///
/// impl Ordered for Month {
///     fn encode(&self, out: &mut Vec<u8>) {
///         (self.0, self.1).encode(out);
///     }
/// }
///
/// impl Key for Month {
///     fn decode(bytes: &mut &[u8]) -> Option<Self> {
///         Key::decode(bytes).map(|(year, month)| Self(year, month))
///     }
/// }
///
/// let sales = kv.keyspace::<Month, u64>("sales/");
/// sales.put(&Month(2026, 12), &310).await?;
/// assert_eq!(sales.list().await?[0].key, Month(2026, 12));
/// # Ok(()) });
/// ```
pub trait Key: Ordered + Clone + Send + Sync + 'static {
    /// Takes what [`Ordered::encode`] has written from the start of `bytes`. Returns `None` if they hold something else.
    fn decode(bytes: &mut &[u8]) -> Option<Self>;

    /// Decodes what [`Ordered::encode_alone`] has written.
    fn decode_alone(mut bytes: &[u8]) -> Option<Self> {
        Self::decode(&mut bytes).filter(|_| bytes.is_empty())
    }
}

/// An argument that stands for a key of type `K`: a reference to one, or one whose strings are borrowed.
///
/// ```
/// # kv_server::testing::run(async |kv| {
/// let orders = kv.keyspace::<(String, u64), u32>("orders/");
/// orders.put(("DE", 7), &1).await?;
/// let key = ("DE".to_owned(), 7);
/// assert!(orders.get(&key).await?.is_some());
/// # Ok(()) });
/// ```
#[diagnostic::on_unimplemented(message = "`{Self}` cannot stand for a key of type `{K}`")]
pub trait AsKey<K>: Ordered {}

/// The start of a key of type `K`: the first parts of a tuple, as a tuple, or the first characters of a string.
///
/// [Example](super::List::prefix)
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not the start of a key of type `{K}`",
    note = "write the first part of a tuple as `(part,)`"
)]
pub trait KeyPrefix<K>: Ordered {}

impl<K: Key> AsKey<K> for &K {}

impl Key for Vec<u8> {
    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut part = Self::new();
        loop {
            match *bytes.split_off_first()? {
                0 => match *bytes.split_off_first()? {
                    0 => return Some(part),
                    u8::MAX => part.push(0),
                    _ => return None,
                },
                byte => part.push(byte),
            }
        }
    }

    fn decode_alone(bytes: &[u8]) -> Option<Self> {
        Some(bytes.into())
    }
}

impl Key for Bytes {
    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Vec::decode(bytes).map(Self::from)
    }

    fn decode_alone(bytes: &[u8]) -> Option<Self> {
        Some(Self::copy_from_slice(bytes))
    }
}

impl Key for String {
    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(Vec::decode(bytes)?).ok()
    }

    fn decode_alone(bytes: &[u8]) -> Option<Self> {
        str::from_utf8(bytes).map(Self::from).ok()
    }
}

macro_rules! strings {
    ($($key:ty: $($argument:ty),+;)*) => {$($(
        impl AsKey<$key> for $argument {}
        impl KeyPrefix<$key> for $argument {}
    )+)*};
}

strings! {
    String: String, &str;
    Vec<u8>: Vec<u8>, &[u8], &str;
    Bytes: Bytes, &[u8], &str;
}

impl KeyPrefix<String> for &String {}

impl Key for bool {
    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Self::try_from(*bytes.split_off_first()?).ok()
    }
}

impl AsKey<Self> for bool {}

macro_rules! integers {
    ($($unsigned:ty, $signed:ty;)*) => {$(
        impl Key for $unsigned {
            fn decode(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self::from_be_bytes(*bytes.split_off(..size_of::<Self>())?.as_array()?))
            }
        }

        impl Key for $signed {
            fn decode(bytes: &mut &[u8]) -> Option<Self> {
                Some(<$unsigned>::decode(bytes)?.cast_signed() ^ Self::MIN)
            }
        }

        impl AsKey<Self> for $unsigned {}
        impl AsKey<Self> for $signed {}
    )*};
}

integers! { u8, i8; u16, i16; u32, i32; u64, i64; u128, i128; }

/// Implements the traits for a tuple, which is also a prefix of the tuples with the further parts in each pair of brackets.
macro_rules! tuples {
    ($($parts:tt $([$($rest:ident)+])*;)*) => {$(tuple!($parts); $(tuple!($parts [$($rest)+]);)*)*};
}

macro_rules! tuple {
    (($($part:ident $argument:ident),+)) => {
        impl<$($part: Key),+> Key for ($($part,)+) {
            fn decode(bytes: &mut &[u8]) -> Option<Self> {
                Some(($($part::decode(bytes)?,)+))
            }
        }

        impl<$($part, $argument: AsKey<$part>),+> AsKey<($($part,)+)> for ($($argument,)+) {}
    };
    (($($part:ident $argument:ident),+) [$($rest:ident)+]) => {
        impl<$($part, $argument: AsKey<$part>,)+ $($rest),+> KeyPrefix<($($part,)+ $($rest),+)>
            for ($($argument,)+)
        {
        }
    };
}

tuples! {
    (A P) [B] [B C] [B C D] [B C D E];
    (A P, B Q) [C] [C D] [C D E];
    (A P, B Q, C R) [D] [D E];
    (A P, B Q, C R, D S) [E];
    (A P, B Q, C R, D S, E T);
}

/// Encodes a key, without the prefix of its keyspace.
pub(super) fn encoded(key: &impl Ordered) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.encode_alone(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use proptest::prelude::*;

    use super::*;

    fn check<K: Key + Ord + Debug>(a: &K, b: &K) {
        assert_eq!(encoded(a).cmp(&encoded(b)), a.cmp(b), "{a:?} and {b:?}");
        assert_eq!(K::decode_alone(&encoded(a)).as_ref(), Some(a));
    }

    proptest! {
        #[test]
        fn keys_sort_as_their_values_and_are_decoded(
            a in ("[\0a\u{ff}]{0,3}", any::<i64>(), any::<bool>(), any::<i8>()),
            b in ("[\0a\u{ff}]{0,3}", any::<i64>(), any::<bool>(), any::<i8>()),
        ) {
            check(&a, &b);
            check(&a.0, &b.0);
            check(&a.1, &b.1);
            check(&(a.2, a.0.into_bytes(), a.3), &(b.2, b.0.into_bytes(), b.3));
        }

        #[test]
        fn only_an_encoded_key_is_decoded(bytes in prop::collection::vec(prop::sample::select(&[0, 1, 255][..]), 0..7)) {
            if let Some(key) = <(Vec<u8>, bool, i16)>::decode_alone(&bytes) {
                prop_assert_eq!(encoded(&key), bytes);
            }
        }
    }
}
