//! The small files that identify a data directory.

pub mod identity;
pub mod small_file;
