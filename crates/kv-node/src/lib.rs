//! The node behind every front end.

pub mod auth;
pub mod base;
pub mod cluster;
pub mod config;
pub mod control;
pub(crate) mod dispatch;
pub(crate) mod driver;
pub(crate) mod handle;
pub(crate) mod monitor;
pub mod peer;
pub(crate) mod read;
pub mod service;
pub mod start;
pub mod telemetry;
