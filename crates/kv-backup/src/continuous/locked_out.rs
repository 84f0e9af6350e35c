//! Keeps a restore of an earlier state from silently admitting those who were locked out later.

use std::pin::pin;

use futures::StreamExt as _;
use kv_types::{AccessBackup, revocation::Revocation, show_name};

use super::catalog::{Catalog, checked};
use super::destination::Destination;
use super::segment::Segment;
use crate::Warning;
use crate::error::BackupError;
use crate::snapshot::SavedAccess;

/// Adds the newest revocations of the backup to `access`, and warns of all else that it brings back. `access` is at least as new as
/// the segment `first`.
pub(super) async fn keep_locked_out(
    from: &Destination,
    catalog: &Catalog,
    first: u64,
    access: &mut SavedAccess,
) -> Result<(), BackupError> {
    let Some(newest) = newest_access(from, catalog, first).await? else { return Ok(()) };
    let SavedAccess::Complete(restored, _) = access else {
        if newest.roles.iter().any(|role| Revocation::of_role(&role.name).is_some()) {
            from.warn(
                Warning::EarlierAccess,
                "this state has no users or roles, so revoked certificates are valid again",
            );
        }
        return Ok(());
    };
    let is_missing = |name: &str| restored.roles.iter().all(|own| own.name != name);
    let revocations = newest.roles.iter().filter(|it| Revocation::of_role(&it.name).is_some());
    let later = Vec::from_iter(revocations.filter(|it| is_missing(&it.name)).cloned());
    if !later.is_empty() {
        from.note(&format!(
            "keeping {} of certificates",
            kv_units::counted(later.len() as u64, "later revocation")
        ));
        restored.roles.extend(later);
        restored.roles.sort_by(|a, b| a.name.cmp(&b.name));
    }
    for what in brought_back(restored, &newest) {
        from.warn(Warning::EarlierAccess, &format!("this state brings back {what}"));
    }
    Ok(())
}

/// Returns the users and roles in the last segment that has them, from `first` on.
async fn newest_access(
    from: &Destination,
    catalog: &Catalog,
    first: u64,
) -> Result<Option<AccessBackup>, BackupError> {
    let mut segments = pin!(Segment::read_each(from, &catalog.packs, (first..=catalog.last).rev()));
    let mut has_warned = false;
    while let Some((_, segment)) = segments.next().await {
        let problem = match checked(segment)? {
            Ok(Segment { access: Some(SavedAccess::Complete(newest, _)), .. }) => {
                return Ok(Some(newest));
            }
            Ok(segment) if segment.is_locked() => {
                "later segments are encrypted to another key".to_owned()
            }
            Ok(_unchanged) => continue,
            Err(problem) => problem,
        };
        if !std::mem::replace(&mut has_warned, true) {
            from.warn(
                Warning::EarlierAccess,
                &format!("later revocations of certificates may be lost: {problem}"),
            );
        }
    }
    Ok(None)
}

/// Describes the access that `restored` grants, and `newest` does not.
fn brought_back(restored: &AccessBackup, newest: &AccessBackup) -> Vec<String> {
    let mut found = Vec::new();
    for user in &restored.users {
        let name = show_name(&user.name);
        let Some(now) = newest.users.iter().find(|it| it.name == user.name) else {
            found.push(match user.is_anonymous() {
                true => "access without a login".to_owned(),
                false => format!("the removed user {name}"),
            });
            continue;
        };
        if now.hash != user.hash {
            found.push(format!("an earlier password of {name}"));
        }
        let revoked = user.roles.iter().filter(|role| !now.roles.contains(role));
        found.extend(revoked.map(|role| format!("the role {} of {name}", show_name(role))));
    }
    for role in &restored.roles {
        let Some(now) = newest.roles.iter().find(|it| it.name == role.name) else { continue };
        let withdrawn = role.permissions.iter().filter(|it| !now.permissions.contains(it));
        found.extend(
            withdrawn.map(|it| format!("the permission of {} to {it}", show_name(&role.name))),
        );
    }
    found
}
