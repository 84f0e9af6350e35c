//! The routing of authorized requests.

pub(crate) mod bootstrap;
pub(crate) mod dispatcher;
pub(crate) mod preflight;
