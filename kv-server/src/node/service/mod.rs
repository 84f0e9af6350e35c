//! The request pipeline.

pub(crate) mod batcher;
pub(crate) mod call;
pub(crate) mod sessions;
pub(crate) mod token_key;
