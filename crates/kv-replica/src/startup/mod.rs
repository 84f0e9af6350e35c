//! Opening a data directory, repairing damage in it, and recovering a cluster from it.

pub(crate) mod claim;
pub(crate) mod error;
pub(crate) mod etcd_directory;
pub(crate) mod former;
pub(crate) mod in_place;
pub(crate) mod open;
pub(crate) mod options;
pub(crate) mod rebuild;
pub(crate) mod recover;
pub(crate) mod retire;
pub(crate) mod salvage;
pub(crate) mod seed;
pub(crate) mod unassigned;
