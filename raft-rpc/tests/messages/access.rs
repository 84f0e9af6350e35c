//! Samples of user and role messages.

use kv_types::*;

use super::bytes;

pub(super) fn report() -> AccessReport {
    let mut report = AccessReport::default();
    report.enabled = true;
    let (name, roles) = ("ci".to_owned(), vec!["builds".to_owned()]);
    report.users.push(UserReport { name, roles, has_secret: true });
    let permissions = vec![Permission::Operate];
    report.roles.push(RoleReport { name: "builds".to_owned(), permissions });
    report
}

pub(super) fn backup() -> AccessBackup {
    let (name, roles) = ("ci".to_owned(), vec!["builds".to_owned()]);
    let users = vec![UserBackup { name, hash: Redacted::new("hash".to_owned()), roles }];
    AccessBackup { enabled: true, requires_tls: false, users, roles: report().roles }
}

/// Returns one sample of each access change.
pub(super) fn changes() -> Vec<AccessChange> {
    let alarm = |kind, is_active| AccessChange::SetAlarm {
        alarm: ClusterAlarm { member: 2, kind },
        is_active,
    };
    let (user, role) = ("ci".to_owned(), "builds".to_owned());
    let secret = |text: &str| text.to_owned();
    let keys = || KeyRange { start: bytes("a"), end: Some(bytes("b")) };
    let add = |secret| AccessChange::AddUser { user: user.clone(), secret };
    let allow = |permission| AccessChange::Allow { role: role.clone(), permission };
    let restore = |mode| AccessChange::Restore { backup: backup(), mode };
    vec![
        add(Secret::None),
        add(Secret::Password(secret("password"))),
        add(Secret::Key(secret("key"))),
        AccessChange::SetSecret { user: user.clone(), secret: Secret::Hash(secret("hash")) },
        AccessChange::RemoveUser { user: user.clone() },
        AccessChange::SignOut { user: user.clone() },
        AccessChange::Grant { user: user.clone(), role: role.clone() },
        AccessChange::Revoke { user: user.clone(), role: role.clone() },
        AccessChange::AddRole { role: role.clone() },
        AccessChange::RemoveRole { role: role.clone() },
        allow(Permission::Read(keys())),
        allow(Permission::Write(keys())),
        allow(Permission::Operate),
        AccessChange::Deny { role: role.clone(), permission: Permission::Admin },
        AccessChange::Enable { token_key: vec![1, 2, 3] },
        AccessChange::Disable,
        AccessChange::RequireTls(true),
        AccessChange::InitTokenKey { token_key: Redacted::new(vec![1, 2, 3]) },
        restore(RestoreMode::DryRun),
        restore(RestoreMode::Apply),
        restore(RestoreMode::Once),
        restore(RestoreMode::Finish { claim: "claim".to_owned() }),
        AccessChange::RotateTokenKey { token_key: Redacted::new(vec![1, 2, 3]) },
        AccessChange::SetPermission { role: role.clone(), range: keys(), read: true, write: false },
        AccessChange::ExtendTokens {
            now_ms: 1,
            tokens: vec![(TokenId { user: 2, expires: 3 }, 4)],
        },
        alarm(AlarmKind::NoSpace, true),
        alarm(AlarmKind::Corrupt, false),
        AccessChange::EndToken { token: TokenId { user: 2, expires: 3 }, now_ms: 4, until_ms: 5 },
    ]
}
