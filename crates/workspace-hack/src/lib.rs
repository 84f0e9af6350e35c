//! An empty crate, internal to the workspace. Its manifest explains its purpose.
