//! The commands that read or undo the history of keys.

mod diff;
mod kubernetes;
mod log;
mod plan;
mod previous;
mod revert;
mod rollback;
mod selection;
mod source;
mod splits;

pub(crate) use self::source::deleted_since;
pub(crate) use self::{
    diff::diff,
    log::log,
    revert::revert,
    rollback::old_value,
    source::{History, suggest_backup},
};
