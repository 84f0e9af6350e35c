//! This crate is internal, and empty. Its manifest explains its purpose.
