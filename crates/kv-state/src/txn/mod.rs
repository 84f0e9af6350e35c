//! The parts of a transaction that both the applier and readers run: comparisons, and buffered writes.

pub(crate) mod compare;
pub(crate) mod range_set;
pub(crate) mod write_set;
