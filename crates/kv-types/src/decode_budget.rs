//! Bounds the memory that decoding a request can take before it is validated.
//!
//! An operation of a transaction takes three bytes on the wire, but over a hundred in memory. So each frame gets a budget of
//! operations, and one of other list items that grows with its length. Decoding fails once the lists in it exceed either.

use std::{cell::Cell, fmt, marker::PhantomData, thread::LocalKey};

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, SeqAccess, Visitor},
};

/// The operations of a frame, and the base budget of other items. It is more than any node accepts in a transaction.
const ITEMS: usize = 128 * 1024;
/// The frame bytes per additional item: about the least that a key and a value take in a large request.
const BYTES_PER_ITEM: usize = 16;
/// The maximum capacity to preallocate from an untrusted length.
const PREALLOCATED_MAX: usize = 256;

thread_local! {
    /// The remaining budgets of the frame being decoded. They are thread-local because serde offers no other place for them.
    static ITEMS_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
    static OPERATIONS_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Returns the item budget for a frame of `length` bytes.
#[must_use]
pub const fn items(length: usize) -> usize {
    ITEMS + length / BYTES_PER_ITEM
}

/// Runs `read` with the budgets for a frame of `length` bytes.
pub fn read_frame<T>(length: usize, read: impl FnOnce() -> T) -> T {
    ITEMS_LEFT.set(items(length));
    OPERATIONS_LEFT.set(ITEMS);
    let read = read();
    ITEMS_LEFT.set(usize::MAX);
    OPERATIONS_LEFT.set(usize::MAX);
    read
}

/// Deserializes a list and charges its items to the budget. For use with `#[serde(deserialize_with)]`.
pub(crate) fn counted<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    deserializer.deserialize_seq(Counted(&ITEMS_LEFT, PhantomData))
}

/// Like [`counted`], for the comparisons and operations of a transaction.
pub(crate) fn operations<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    deserializer.deserialize_seq(Counted(&OPERATIONS_LEFT, PhantomData))
}

struct Counted<T>(&'static LocalKey<Cell<usize>>, PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Counted<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
        let mut items =
            Vec::with_capacity(list.size_hint().unwrap_or_default().min(PREALLOCATED_MAX));
        while let Some(item) = list.next_element()? {
            let left = self.0.get().checked_sub(1);
            self.0.set(left.ok_or_else(|| A::Error::custom("more items than a frame may have"))?);
            items.push(item);
        }
        Ok(items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Import, Revision, Transaction, TransactionOperation};

    #[test]
    fn operations_of_a_frame_are_limited_whatever_its_length() {
        let tiny = |count: usize| {
            let get = TransactionOperation::Get { key: "longer than the bytes of an item".into() };
            let transaction = Transaction { then: vec![get; count], ..Transaction::default() };
            let frame = postcard::to_vec(&transaction).unwrap();
            let read = || postcard::from_bytes::<Transaction>(&frame);
            (read_frame(frame.len(), read).is_ok(), read().is_ok())
        };
        assert_eq!(tiny(ITEMS), (true, true));
        assert_eq!(tiny(ITEMS + 1), (false, true), "no frame, no limit");
        assert_eq!(tiny(ITEMS), (true, true), "each frame has its own budget");
    }

    #[test]
    fn other_items_are_limited_by_the_length_of_their_frame() {
        let fits = |key: &'static str| {
            let change =
                Change { revision: Revision(2), key: key.into(), now: None, previous: None };
            let import = Import { changes: vec![change; 2 * ITEMS], ..Import::default() };
            let frame = postcard::to_vec(&import).unwrap();
            read_frame(frame.len(), || postcard::from_bytes::<Import>(&frame)).is_ok()
        };
        assert_eq!(["k", "deleted/key"].map(fits), [false, true]);
    }
}
