//! Bounds the memory that decoding a request can take before it is validated.
//!
//! An operation of a transaction takes three bytes on the wire, but over a hundred in memory. So each frame gets a budget of
//! list items according to its length, and decoding fails once the lists in it exceed that.

use std::{cell::Cell, fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, SeqAccess, Visitor},
};

/// The base budget of a frame, which is more than any node accepts in a transaction.
const ITEMS: usize = 128 * 1024;
/// The frame bytes per additional item: about the least that a key and a value take in a large request.
const BYTES_PER_ITEM: usize = 16;
/// The maximum capacity to preallocate from an untrusted length.
const PREALLOCATED_MAX: usize = 256;

thread_local! {
    /// The remaining budget of the frame being decoded. It is thread-local because serde offers no other place for it.
    static LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Returns the item budget for a frame of `length` bytes.
#[must_use]
pub const fn items(length: usize) -> usize {
    ITEMS + length / BYTES_PER_ITEM
}

/// Runs `read` with the item budget for a frame of `length` bytes.
pub fn read_frame<T>(length: usize, read: impl FnOnce() -> T) -> T {
    LEFT.set(items(length));
    let read = read();
    LEFT.set(usize::MAX);
    read
}

/// Deserializes a list and charges its items to the budget. For use with `#[serde(deserialize_with)]`.
pub(crate) fn counted<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    deserializer.deserialize_seq(Counted(PhantomData))
}

struct Counted<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Counted<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
        let mut items =
            Vec::with_capacity(list.size_hint().unwrap_or_default().min(PREALLOCATED_MAX));
        while let Some(item) = list.next_element()? {
            let left = LEFT.get().checked_sub(1);
            LEFT.set(left.ok_or_else(|| A::Error::custom("more items than its length allows"))?);
            items.push(item);
        }
        Ok(items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Transaction, TransactionOperation};

    #[test]
    fn frame_of_tiny_operations_exceeds_budget() {
        let tiny = |count: usize| {
            let get = TransactionOperation::Get { key: bytes::Bytes::new() };
            let transaction = Transaction { then: vec![get; count], ..Transaction::default() };
            let frame = postcard::to_vec(&transaction).unwrap();
            let read = || postcard::from_bytes::<Transaction>(&frame);
            (read_frame(frame.len(), read).is_ok(), read().is_ok())
        };
        assert_eq!(tiny(ITEMS), (true, true));
        assert_eq!(tiny(2 * ITEMS), (false, true), "no frame, no limit");
        assert_eq!(tiny(ITEMS), (true, true), "each frame has its own budget");
    }
}
