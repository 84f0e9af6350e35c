//! This crate is internal, and empty. Its manifest explains its purpose.

// Cargo would report them as unused.
use {
    either as _, kv_runtime as _, kv_types as _, lsm_table as _, rustix as _, similar as _,
    tokio as _,
};
