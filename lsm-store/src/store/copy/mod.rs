//! Copies of a store or of a key range, and their transfer to another store.
//!
//! | scope | created by | applied by |
//! |---|---|---|
//! | the whole store | `checkpoint` | `adopt`: the copy replaces the store |
//! | a range of keys | `export` | `ingest`: the copy replaces the range |
//!
//! Both kinds use the same `description` file and are received in the same way (`adopt`).

pub(crate) mod adopt;
pub(crate) mod checkpoint;
pub(crate) mod description;
pub(crate) mod export;
pub(crate) mod files;
pub(crate) mod ingest;
