//! [`Growing`]: a wire struct that later releases can extend.

use std::ops::Deref;

use bytes::Bytes;
use postcard::UnexpectedEnd;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned, de::Error as _,
    ser::Error as _,
};

/// A struct that is encoded as a byte string, so that a later release can append fields.
///
/// An older reader ignores the extra fields. A newer one reads missing fields as zero: `0`, `false`, `None`, an empty list
/// or string, or the first variant of an enum. Fields must never be removed, reordered or change their type.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Growing<T>(pub T);

impl<T> Growing<T> {
    /// Returns the wrapped struct.
    #[must_use]
    pub fn into_inner(self) -> T {
        self.0
    }
}

impl<T> Deref for Growing<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Serialize> Serialize for Growing<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bytes = postcard::to_vec(&self.0).map_err(S::Error::custom)?;
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Growing<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = Bytes::deserialize(deserializer)?;
        let padded = ZeroPadded { left: &bytes, padding: PADDING_MAX };
        let mut reader = postcard::Deserializer::from_flavor(padded);
        T::deserialize(&mut reader).map(Self).map_err(D::Error::custom)
    }
}

/// The limit on the zeros that stand for missing fields, which take one each. Without it, a damaged length would make a list
/// grow until the memory is exhausted.
const PADDING_MAX: u8 = 128;

/// Yields the input, followed by zeros.
struct ZeroPadded<'a> {
    left: &'a [u8],
    /// The number of zeros that may still be read.
    padding: u8,
}

impl<'de> postcard::de_flavors::Flavor<'de> for ZeroPadded<'de> {
    type Remainder = ();
    type PopError = UnexpectedEnd;
    type FinalizeError = !;

    fn pop(&mut self) -> Result<u8, UnexpectedEnd> {
        let Some((first, rest)) = self.left.split_first() else {
            let padding = self.padding.checked_sub(1);
            self.padding = padding.ok_or(UnexpectedEnd)?;
            return Ok(0);
        };
        self.left = rest;
        Ok(*first)
    }

    fn try_take_n(&mut self, count: usize) -> Result<&'de [u8], UnexpectedEnd> {
        // Only whole fields may be missing: a length from the input must be followed by its data.
        let (taken, rest) = self.left.split_at_checked(count).ok_or(UnexpectedEnd)?;
        self.left = rest;
        Ok(taken)
    }

    fn finalize(self) -> Result<(), !> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    enum Kind {
        #[default]
        First,
        Second,
    }

    #[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    struct Old {
        number: u64,
        text: String,
    }

    #[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    struct New {
        number: u64,
        text: String,
        list: Vec<u16>,
        maybe: Option<u64>,
        mark: bool,
        kind: Kind,
        bytes: Bytes,
    }

    #[test]
    fn added_fields_are_compatible_both_ways() {
        let old = Growing(Old { number: 300, text: "x".to_owned() });
        let new = Growing(New {
            number: 300,
            text: "x".to_owned(),
            list: vec![1, 2],
            maybe: Some(5),
            mark: true,
            kind: Kind::Second,
            bytes: Bytes::from_static(b"ab"),
        });
        // The byte after the struct must not be read as part of it.
        let from_new = postcard::to_vec(&(&new, 7_u8)).unwrap();
        let from_old = postcard::to_vec(&(&old, 7_u8)).unwrap();
        assert_eq!(postcard::from_bytes::<(Growing<Old>, u8)>(&from_new).unwrap(), (old, 7));
        let expected = New { number: 300, text: "x".to_owned(), ..New::default() };
        let read = postcard::from_bytes::<(Growing<New>, u8)>(&from_old).unwrap();
        assert_eq!(read, (Growing(expected), 7));
        assert_eq!(postcard::from_bytes::<(Growing<New>, u8)>(&from_new).unwrap(), (new, 7));
    }

    #[test]
    fn list_cannot_be_made_of_padding() {
        let length_only = postcard::to_vec(&Growing(1_000_000_u64)).unwrap();
        assert!(postcard::from_bytes::<Growing<Vec<u64>>>(&length_only).is_err());
    }

    #[test]
    fn truncated_field_is_rejected() {
        let bytes = postcard::to_vec(&Old { number: 1, text: "text".to_owned() }).unwrap();
        let cut = postcard::to_vec(&Bytes::copy_from_slice(&bytes[..3])).unwrap();
        assert!(postcard::from_bytes::<Growing<Old>>(&cut).is_err());
    }
}
