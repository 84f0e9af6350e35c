//! [`Entries`]: a scan as a standard iterator.

use std::iter::FusedIterator;

use bytes::Bytes;
use lsm_table::error::Result;

use super::iter::Iter;

/// The keys and values that follow the position of an [`Iter`], in ascending order. It ends after an error.
///
/// The entry that the [`Iter`] is on, as after a seek, is not among them. To start at a key, use
/// [`View::range`](crate::View::range).
#[derive(Debug)]
pub struct Entries(Option<Iter>);

impl IntoIterator for Iter {
    type Item = Result<(Bytes, Bytes)>;
    type IntoIter = Entries;

    fn into_iter(self) -> Entries {
        Entries(Some(self))
    }
}

impl Iterator for Entries {
    type Item = Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        let iter = self.0.as_mut()?;
        let moved = iter.next();
        if matches!(moved, Ok(true)) {
            return Some(Ok((Bytes::copy_from_slice(iter.key()), iter.value_bytes())));
        }
        // Releases the files that the scan has pinned.
        self.0 = None;
        moved.err().map(Err)
    }
}

impl FusedIterator for Entries {}
