//! The backup engine: [snapshot files](snapshot), and [continuous backups](continuous) that consist of them and of the
//! changes in between.
//!
//! It reads a cluster through an ordinary client, prints nothing, and reports to an [`Observer`].
//!
//! This crate is internal, and its API may change in any release. Its file formats are stable.

#![expect(
    clippy::missing_errors_doc,
    reason = "the variants of `BackupError` apply alike to all functions"
)]

pub mod continuous;
mod error;
mod files;
mod keys;
mod lease_ttls;
mod observer;
mod platform;
mod redacted;
mod s3_settings;
mod slot;
pub mod snapshot;
mod spill_map;

pub use error::BackupError;
pub use files::{blocking, directory};
pub use keys::{Encrypting, Keys};
pub use kv_types::units::Warning;
pub use lease_ttls::lease_ttls;
pub use observer::{Observer, Progress};
pub use slot::{Slot, slot_name};
pub use spill_map::{Spill, SpillMap};
