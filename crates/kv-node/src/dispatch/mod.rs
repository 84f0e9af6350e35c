//! The routing of authorized requests.

pub mod bootstrap;
pub mod dispatcher;
pub(crate) mod preflight;
