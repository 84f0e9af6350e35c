//! The applier, which is the only writer of the state.

mod access;
pub(crate) mod applier;
mod auditor;
mod authorize;
mod backups;
mod checks;
mod chunk;
mod command;
mod delete;
mod engine;
mod execute;
mod implicit_leases;
mod import;
mod limits;
mod quick;
pub(crate) mod response;
mod schedule;
mod timeline;
pub mod withheld;
mod writes;
