//! Flushes and compactions: moving entries from memtables into level 0 and from level to level.
//!
//! Pure functions choose a job from the [`shape`] of a partition ([`picker`], [`manual`]), decide which versions to
//! drop ([`gc`]) and split the output into tables ([`cut`]). They are tested individually, and together on a simulated
//! partition. [`merge`] executes a job: it keeps or drops each input entry, writes tables, and checks by count and
//! digest that the entries read equal those written plus those dropped. Large values go to blob files ([`separate`]),
//! which are collected when they become sparse ([`blob_gc`]).
//!
//! Invariants:
//! 1. Any input error aborts the job and removes its outputs. Nothing is skipped or partially installed.
//! 2. The retention bound of a job is fixed when the job starts.
//! 3. A user key is never split across two output tables.
//! 4. Concurrent jobs share no table and never write overlapping ranges into the same level ([`claims`]). A flush can
//!    run alongside any job, because it only adds to level 0.

pub(crate) mod blob_gc;
pub(crate) mod claims;
pub(crate) mod cut;
mod garbage;
pub(crate) mod gc;
mod likeness;
pub(crate) mod manual;
pub(crate) mod merge;
pub(crate) mod neighbours;
pub(crate) mod output;
pub(crate) mod picker;
pub(crate) mod separate;
pub(crate) mod shape;
#[cfg(test)]
mod tests;
