//! Leases, sessions, locks and fencing.

pub(crate) mod fence;
pub(crate) mod guard;
pub(crate) mod keeper;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod lock_kind;
mod registration;
pub(crate) mod session;
mod ticket;
