//! The services of the peer port.

pub(crate) mod incarnations;
pub(crate) mod services;
