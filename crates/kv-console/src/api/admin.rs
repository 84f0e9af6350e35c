//! The backups on record, and the users and roles.

use kv_types::{Fault, calls, revocation::Revocation, unix_ms};
use serde_json::{Value, json};

use super::store::Store;

pub(super) async fn backups(store: &Store<'_>) -> Result<Value, Fault> {
    let backups = store.call(calls::backups()).await?;
    let backups = backups.list;
    let now_ms = unix_ms(kv_runtime::wall_clock());
    let listed = backups.iter().map(|backup| {
        json!({
            "name": backup.name,
            "mode": backup.mode.name(),
            "until_ms": backup.until_ms,
            "lag_s": backup.lag(now_ms).as_secs(),
            "held_bytes": backup.held_bytes,
            "has_lost_hold": backup.has_lost_hold(),
            "gaps": backup.gaps,
            "failure": backup.failure,
        })
    });
    Ok(json!({ "backups": Value::from_iter(listed) }))
}

pub(super) async fn access(store: &Store<'_>) -> Result<Value, Fault> {
    let report = store.call(calls::access()).await?;
    let users = report.users.iter().map(|user| {
        let login = match (user.is_anonymous(), user.has_secret) {
            (true, _) => "none",
            (false, true) => "password",
            (false, false) => "certificate",
        };
        json!({ "name": user.name, "roles": user.roles, "login": login })
    });
    let (revocations, roles): (Vec<_>, Vec<_>) =
        report.all_roles().into_iter().partition(|(name, _)| Revocation::of_role(name).is_some());
    let roles = roles.into_iter().map(|(name, permissions)| {
        let permissions = Value::from_iter(permissions.iter().map(ToString::to_string));
        json!({ "name": name, "permissions": permissions })
    });
    Ok(json!({
        "is_enabled": report.enabled,
        "requires_tls": report.requires_tls,
        "users": Value::from_iter(users),
        "roles": Value::from_iter(roles),
        "revocations": revocations.len(),
    }))
}
