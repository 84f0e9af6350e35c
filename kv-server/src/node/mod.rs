//! The node behind every front end.

pub(crate) mod auth;
pub(crate) mod base;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod control;
pub(crate) mod dispatch;
pub(crate) mod driver;
pub(crate) mod handle;
pub(crate) mod monitor;
pub(crate) mod peer;
pub(crate) mod read;
pub(crate) mod service;
pub(crate) mod start;
pub(crate) mod telemetry;
