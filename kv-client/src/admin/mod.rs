//! Status, membership, upgrades and access control.

pub(crate) mod access;
mod backups;
pub(crate) mod clocks;
pub(crate) mod cluster;
pub(crate) mod health;
pub(crate) mod join;
pub(crate) mod limits;
pub(crate) mod lost_writes;
pub(crate) mod members;
mod space;
pub(crate) mod survey;
mod switch;
pub(crate) mod takeover;
pub(crate) mod upgrade;
