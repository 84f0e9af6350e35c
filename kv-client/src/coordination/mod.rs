//! Leases, locks and fencing.

pub(crate) mod fence;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod lock_kind;
