//! The routing of authorized requests.

pub mod dispatcher;
pub(crate) mod preflight;
