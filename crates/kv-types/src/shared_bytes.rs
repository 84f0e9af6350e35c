//! Deserializes byte strings as slices of their input, instead of copying them.
//!
//! serde lends a visitor only `&[u8]`, so the owner of the input waits in a thread-local variable.

use std::{cell::RefCell, fmt};

use bytes::Bytes;
use serde::{
    Deserializer,
    de::{Error, SeqAccess, Visitor},
};

thread_local! {
    static INPUT: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// Runs `read`, whose keys and values then share the memory of `input` and keep all of it alive.
pub fn sharing<T>(input: &Bytes, read: impl FnOnce() -> T) -> T {
    let outer = INPUT.replace(input.clone());
    let read = read();
    INPUT.set(outer);
    read
}

/// For use with `#[serde(deserialize_with)]`.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    deserializer.deserialize_byte_buf(Shared)
}

struct Shared;

impl<'de> Visitor<'de> for Shared {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a byte string")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
        Ok(INPUT.with_borrow(|input| match input.as_ptr_range().contains(&bytes.as_ptr()) {
            true => input.slice_ref(bytes),
            false => Bytes::copy_from_slice(bytes),
        }))
    }

    // `Bytes` also accepts these two forms, which text formats use.
    fn visit_str<E: Error>(self, text: &str) -> Result<Bytes, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Bytes, A::Error> {
        std::iter::from_fn(|| list.next_element::<u8>().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Update;

    #[test]
    fn only_the_named_input_is_shared() {
        let update = Update { key: "key".into(), value: "value".into(), ..Update::default() };
        let input = Bytes::from(postcard::to_vec(&update).unwrap());
        let read = || postcard::from_bytes::<Update>(&input).unwrap();
        let other = Bytes::copy_from_slice(&input);
        for (decoded, is_shared) in
            [(sharing(&input, read), true), (read(), false), (sharing(&other, read), false)]
        {
            assert_eq!(input.as_ptr_range().contains(&decoded.value.as_ptr()), is_shared);
            assert_eq!(decoded, update);
        }
        assert!(input.is_unique(), "nothing is left behind");
    }
}
