//! Status, health and background checks.

pub(crate) mod addresses;
pub(crate) mod control;
pub(crate) mod description;
pub(crate) mod divergence;
pub(crate) mod exposition;
pub(crate) mod health;
pub(crate) mod inspection;
pub(crate) mod sampler;
pub(crate) mod status;
pub(crate) mod summary;
