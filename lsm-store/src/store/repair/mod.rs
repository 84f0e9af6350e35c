//! On-disk damage: detection, quarantine and salvage.
//!
//! `verify` reads everything once; `scrub` does so repeatedly in the background. `damage` records the corruption found
//! by these or by any reader, while all other data stays available. `salvage` builds a new store from the readable
//! data, using `rebuild` if the manifest is lost. To restore a damaged range from another copy, see
//! [`copy`](super::copy).

pub(crate) mod damage;
mod rebuild;
pub(crate) mod salvage;
pub(crate) mod scrub;
pub(crate) mod verify;
