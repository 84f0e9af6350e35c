//! Describes the changes between two states of users, roles and limits.

use std::collections::{BTreeMap, BTreeSet};

use kv_types::{AccessBackup, Limit, revocation::Revocation, show_name};

/// Returns a sentence for each change that leads from the first state to the second. None of them has a password's hash.
#[must_use]
pub fn access_changes(
    from: (&AccessBackup, &[Limit]),
    to: (&AccessBackup, &[Limit]),
) -> Vec<String> {
    let ((old, old_limits), (new, new_limits), mut found) = (from, to, Vec::new());
    if old.enabled != new.enabled {
        found.push(format!(
            "authentication was {}",
            if new.enabled { "enabled" } else { "disabled" }
        ));
    }
    if old.requires_tls != new.requires_tls {
        found
            .push(format!("TLS became {}", if new.requires_tls { "required" } else { "optional" }));
    }
    for (name, [old, new]) in pairs(&old.users, &new.users, |it| &it.name) {
        let user = match old.or(new).is_some_and(|it| it.is_anonymous()) {
            true => "access without a login".to_owned(),
            false => format!("the user {}", show_name(name)),
        };
        match (old, new) {
            (Some(_), None) => found.push(format!("{user} was removed")),
            (None, _) => found.push(format!("{user} was added")),
            (Some(old), Some(new)) => found.extend(
                (old.hash != new.hash).then(|| format!("the password of {user} was changed")),
            ),
        }
        if let Some(new) = new {
            let roles = differences(old.map_or(&[], |it| &it.roles), &new.roles);
            found.extend(
                roles.map(|(verb, role)| format!("{user} {verb} the role {}", show_name(role))),
            );
        }
    }
    for (name, [old, new]) in pairs(&old.roles, &new.roles, |it| &it.name) {
        let role = format!(
            "the {} {}",
            if Revocation::of_role(name).is_some() { "revocation" } else { "role" },
            show_name(name)
        );
        found
            .extend(old.xor(new).map(|_| {
                format!("{role} was {}", if new.is_some() { "added" } else { "removed" })
            }));
        if let Some(new) = new {
            let permissions = differences(old.map_or(&[], |it| &it.permissions), &new.permissions);
            found.extend(
                permissions.map(|(verb, permission)| {
                    format!("{role} {verb} the permission to {permission}")
                }),
            );
        }
    }
    found.extend(differences(old_limits, new_limits).map(
        |(verb, Limit { subject, resource, max })| {
            format!("{subject} {verb} the limit `{}` of {}", resource.name(), resource.show(*max))
        },
    ));
    found
}

/// Matches the items of two lists by name.
fn pairs<'a, T>(
    old: &'a [T],
    new: &'a [T],
    name: fn(&T) -> &String,
) -> impl Iterator<Item = (&'a String, [Option<&'a T>; 2])> {
    let sides = [old, new].map(|items| BTreeMap::from_iter(items.iter().map(|it| (name(it), it))));
    let names = BTreeSet::from_iter(old.iter().chain(new).map(name));
    names.into_iter().map(move |name| (name, sides.each_ref().map(|side| side.get(name).copied())))
}

/// Returns the items that only one list has, each with a verb.
fn differences<'a, T: PartialEq>(
    old: &'a [T],
    new: &'a [T],
) -> impl Iterator<Item = (&'static str, &'a T)> {
    let lost = old.iter().filter(|it| !new.contains(it)).map(|it| ("lost", it));
    lost.chain(new.iter().filter(|it| !old.contains(it)).map(|it| ("got", it)))
}
