//! JSON lines, the format of exports, snapshots, backup segments and `kvctl pipe`.
//!
//! [`Object`] writes a line, [`Fields`] parses one, and [`lines`] reads them from a plain or compressed file.

#![expect(
    clippy::missing_errors_doc,
    reason = "an error is an I/O error, or a message that names the field"
)]

mod fields;
pub mod lines;
mod object;
mod unique;

pub use fields::{Fields, check_size};
pub use object::{Object, exported, item};
pub use unique::check_names;
