//! On-disk damage: detection, quarantine, repair and salvage.
//!
//! `verify` reads everything once; `scrub` does so repeatedly in the background. `damage` records the corruption found
//! by these or by any reader, while all other data stays available. `mend` rewrites a damaged table with a `patch` of
//! its lost versions, which other copies of the store `donate`. If there is no other copy, `salvage` builds a new store
//! from the readable data, using `rebuild` if the manifest is lost.

pub(crate) mod damage;
pub(crate) mod donate;
mod mend;
pub(crate) mod patch;
mod rebuild;
pub(crate) mod salvage;
pub(crate) mod salvaged;
pub(crate) mod scrub;
pub(crate) mod verify;
