//! Keeps a restore of an earlier state from admitting those who were locked out later.

use std::collections::BTreeMap;
use std::pin::pin;

use futures::StreamExt as _;
use kv_types::{AccessBackup, Permission, ROOT, RoleReport, UserBackup, revocation::Revocation};

use super::destination::Destination;
use super::segment::Segment;
use super::{catalog::Catalog, checked::checked};
use crate::error::BackupError;
use crate::snapshot::{SavedAccess, access_changes};

/// The users that a restore of an earlier state gets. Revoked certificates stay revoked either way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Users {
    /// Those of that state, without whatever has been withdrawn from them since, and with their latest passwords.
    WithoutWithdrawn,
    /// Exactly those of that state.
    Earlier,
    /// The same, for a caller that restores only keys.
    Unwanted,
}

/// Applies the backup's later withdrawals to `access`, which is at least as new as the segment `first`.
pub(super) async fn keep_locked_out(
    from: &Destination,
    catalog: &Catalog,
    first: u64,
    users: Users,
    access: &mut SavedAccess,
) -> Result<(), BackupError> {
    let (newest, mut doubt) = newest_access(from, catalog, first).await?;
    if let (Some(SavedAccess::Omitted { .. }), SavedAccess::Complete(..)) = (&newest, &*access) {
        doubt = Some("later states were saved without users".to_owned());
    }
    let refused = |problem: &str| {
        BackupError::refused(
            format!("{problem}; nothing was changed"),
            "pass --earlier-users, and then repeat later removals of users, changes of passwords and revocations",
        )
    };
    if let Some(doubt) = doubt.filter(|_| users == Users::WithoutWithdrawn) {
        return Err(refused(&format!(
            "access that was withdrawn later would come back unnoticed, because {doubt}"
        )));
    }
    let Some(SavedAccess::Complete(newest, limits)) = newest else { return Ok(()) };
    let SavedAccess::Complete(restored, _) = access else {
        from.note("this state has no users, so it gets the latest ones of the backup");
        *access = SavedAccess::Complete(newest, limits);
        return Ok(());
    };
    let narrowed = without_withdrawn(restored, &newest);
    if users == Users::Earlier {
        for change in access_changes((restored, &[]), (&narrowed, &[])) {
            from.note(&format!("undoing a later change: {change}"));
        }
    }
    let mut kept = if users == Users::WithoutWithdrawn { narrowed } else { restored.clone() };
    if kept.enabled && restored.users.iter().any(is_root) && !kept.users.iter().any(is_root) {
        return Err(refused(
            "this state needs a login, but every user with the role root was removed later",
        ));
    }
    kept.roles
        .extend(newest.roles.into_iter().filter(|it| Revocation::of_role(&it.name).is_some()));
    kept.roles.sort_by(|a, b| a.name.cmp(&b.name));
    kept.roles.dedup_by(|a, b| a.name == b.name);
    for change in access_changes((restored, &[]), (&kept, &[])) {
        from.note(&format!("keeping a later change: {change}"));
    }
    *restored = kept;
    Ok(())
}

/// Returns the users in the last segment that has them, from `first` on, and the problem with a later one that cannot be read.
async fn newest_access(
    from: &Destination,
    catalog: &Catalog,
    first: u64,
) -> Result<(Option<SavedAccess>, Option<String>), BackupError> {
    let mut segments = pin!(Segment::read_each(from, &catalog.packs, (first..=catalog.last).rev()));
    let mut doubt = None;
    while let Some((_, segment)) = segments.next().await {
        match checked(segment)? {
            Ok(Segment { access: Some(newest), .. }) => return Ok((Some(newest), doubt)),
            Ok(segment) if segment.is_locked() => {
                doubt = Some("later files are encrypted to another key".to_owned())
            }
            Ok(_unchanged) => {}
            Err(problem) => doubt = Some(problem),
        }
    }
    Ok((None, doubt))
}

/// Returns the access that both states grant. Later grants may be part of the damage, so they are left out too.
fn without_withdrawn(earlier: &AccessBackup, newest: &AccessBackup) -> AccessBackup {
    let requires_tls = earlier.requires_tls || newest.requires_tls;
    if newest.enabled && !earlier.enabled {
        // Everyone had every permission.
        return AccessBackup { requires_tls, ..newest.clone() };
    }
    let roles = BTreeMap::from_iter(newest.roles.iter().map(|it| (&it.name, it)));
    let narrow_role = |role: &RoleReport| {
        let now = &roles.get(&role.name)?.permissions;
        let permissions = role.permissions.iter().flat_map(|it| common(it, now)).collect();
        Some(RoleReport { name: role.name.clone(), permissions })
    };
    let users = BTreeMap::from_iter(newest.users.iter().map(|it| (&it.name, it)));
    let narrow_user = |user: &UserBackup| {
        let now = *users.get(&user.name)?;
        let roles = user.roles.iter().filter(|it| now.roles.contains(it)).cloned().collect();
        Some(UserBackup { roles, ..now.clone() })
    };
    let mut users = Vec::from_iter(earlier.users.iter().filter_map(narrow_user));
    if earlier.enabled && !users.iter().any(is_root) {
        // The administrators have been replaced, and nobody else could repair anything.
        for root in newest.users.iter().filter(|it| is_root(it)) {
            users.retain(|it| it.name != root.name);
            users.push(UserBackup { roles: vec![ROOT.to_owned()], ..root.clone() });
        }
    }
    let roles = earlier.roles.iter().filter_map(narrow_role).collect();
    AccessBackup { enabled: earlier.enabled, requires_tls, users, roles }
}

fn is_root(user: &UserBackup) -> bool {
    user.roles.iter().any(|role| role == ROOT)
}

/// Returns the parts of a permission that `others` grant too.
fn common(permission: &Permission, others: &[Permission]) -> Vec<Permission> {
    if others.contains(permission) {
        return vec![permission.clone()];
    }
    let overlap = |other: &Permission| match (permission, other) {
        (Permission::Read(a), Permission::Read(b)) => {
            Some(a.intersection(b)).filter(|it| !it.is_empty()).map(Permission::Read)
        }
        (Permission::Write(a), Permission::Write(b)) => {
            Some(a.intersection(b)).filter(|it| !it.is_empty()).map(Permission::Write)
        }
        _ => None,
    };
    others.iter().filter_map(overlap).collect()
}

#[cfg(test)]
mod tests {
    use kv_types::{KeyRange, Redacted};

    use super::*;

    fn state(users: &[(&str, &str, &[&str])], readable: &[&'static str]) -> AccessBackup {
        let user = |(name, hash, roles): &(&str, &str, &[&str])| UserBackup {
            name: (*name).to_owned(),
            hash: Redacted::new((*hash).to_owned()),
            roles: roles.iter().map(|it| (*it).to_owned()).collect(),
        };
        let permissions =
            readable.iter().map(|it| Permission::Read(KeyRange::prefix(*it))).collect();
        let roles = vec![RoleReport { name: "app".to_owned(), permissions }];
        AccessBackup {
            enabled: true,
            requires_tls: false,
            users: users.iter().map(user).collect(),
            roles,
        }
    }

    #[test]
    fn neither_withdrawn_nor_later_access_is_restored() {
        let earlier = state(
            &[("ann", "1", &[ROOT]), ("app", "1", &["app", "reader"]), ("left", "1", &[ROOT])],
            &["a/", "b/x/", "c/"],
        );
        let newest = state(
            &[("ann", "1", &[ROOT]), ("app", "2", &["app", ROOT]), ("new", "1", &[ROOT])],
            &["a/x/", "b/", "d/"],
        );
        let kept = without_withdrawn(&earlier, &newest);
        assert_eq!(
            kept,
            state(&[("ann", "1", &[ROOT]), ("app", "2", &["app"])], &["a/x/", "b/x/"])
        );
        let changes = access_changes((&earlier, &[]), (&kept, &[]));
        assert_eq!(
            changes[..3],
            [
                "the password of the user app was changed",
                "the user app lost the role reader",
                "the user left was removed"
            ]
        );
        assert_eq!(without_withdrawn(&earlier, &earlier), earlier);
    }

    #[test]
    fn restored_cluster_is_protected_and_has_an_administrator() {
        let [earlier, newest] = ["ann", "bob"].map(|name| state(&[(name, "1", &[ROOT])], &[]));
        assert_eq!(without_withdrawn(&earlier, &newest), newest);
        assert_eq!(without_withdrawn(&AccessBackup::default(), &newest), newest);
        assert!(
            without_withdrawn(&newest, &AccessBackup { enabled: false, ..newest.clone() }).enabled
        );
    }
}
