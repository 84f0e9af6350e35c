//! The interface to the consensus thread.

pub(crate) mod pending;
pub(crate) mod shared;
