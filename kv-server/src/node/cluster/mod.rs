//! The other members and the connections to them.

pub(crate) mod forward;
pub(crate) mod link_owner;
pub(crate) mod peers;
pub(crate) mod tls;
