//! The read path: visibility, the memtables and tables that readers search, and the retention of old versions.
//!
//! A read fixes a sequence number (`visible`), then loads the memtables and tables (`superversion`). A `view` pins the
//! number for many reads, and `retention` keeps jobs from dropping the versions it sees. `iter` iterates over the
//! newest versions, `versions` over all of them. `lazy` reads leave values in their blob files, and
//! `deleted` remembers runs of tombstones.

pub(crate) mod deleted;
pub(crate) mod iter;
pub(crate) mod lazy;
pub(crate) mod range;
pub(crate) mod retention;
pub(crate) mod superversion;
pub(crate) mod versions;
pub(crate) mod view;
pub(crate) mod visible;
#[cfg(test)]
mod visible_tests;
