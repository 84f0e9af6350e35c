//! Names the keys that a damaged file affects.

use lsm_store::{Damage, Error, Store, error::damaged_file};

use crate::{apply_error::ApplyError, model::partitions::DATA};

/// Names the unreadable keys, as in `the keys "a" to "c" and the key "x"`.
pub fn name_keys(damage: &[Damage]) -> String {
    /// Further ranges are only counted.
    const NAMED_MAX: usize = 5;
    let name = |Damage { partition, smallest, largest, .. }: &Damage| {
        let (first, last) = (smallest.escape_ascii(), largest.escape_ascii());
        match *partition == DATA {
            true if smallest == largest => format!("the key \"{first}\""),
            true => format!("the keys \"{first}\" to \"{last}\""),
            false => "the records of sessions, leases, users and times".to_owned(),
        }
    };
    let mut names: Vec<String> = damage.iter().map(name).collect();
    names.dedup();
    let unnamed = names.split_off(names.len().min(NAMED_MAX)).len();
    names.extend((unnamed > 0).then(|| format!("{unnamed} more ranges")));
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        Some(_) | None => names.concat(),
    }
}

/// Describes a failed read of `store`. If the cause is damage, the description names the keys that it affects.
pub(crate) fn describe(store: &Store, error: &(dyn std::error::Error + 'static)) -> String {
    let engine_error = match error.downcast_ref() {
        Some(ApplyError::Engine(error)) => Some(error),
        Some(_) | None => error.downcast_ref::<Error>(),
    };
    let Some(file) = engine_error.and_then(damaged_file) else { return error.to_string() };
    let mut damage = store.damage().unwrap_or_default();
    damage.retain(|damage| damage.file == file);
    match damage.is_empty() {
        true => error.to_string(),
        false => format!("{error}; this affects {}", name_keys(&damage)),
    }
}
