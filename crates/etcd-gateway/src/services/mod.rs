//! etcd's services other than KV.

pub(crate) mod alarm;
pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod health;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod snapshot;
pub(crate) mod watch;
