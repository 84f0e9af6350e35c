//! Permission checks, changes to users and roles, and their persistence.

use kv_types::{AccessChange, Secret};

use super::*;
use crate::level::{Level, level_of};

fn keys(start: &'static str, end: Option<&'static str>) -> KeyRange {
    let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
    KeyRange { start: bytes(start), end: end.map(bytes) }
}

/// Applies `changes` to a store without users.
fn access(changes: &[AccessChange]) -> Access {
    (1..).zip(changes).fold(Access::default(), |access, (index, change)| {
        access.changed(index, change, Level::FOUR, Rules::Native).expect("the change is valid").0
    })
}

fn add_user(user: &str) -> AccessChange {
    AccessChange::AddUser { user: user.to_owned(), secret: Secret::Hash("hash".to_owned()) }
}

fn grant(user: &str, role: &str) -> AccessChange {
    AccessChange::Grant { user: user.to_owned(), role: role.to_owned() }
}

fn allow(role: &str, permission: Permission) -> AccessChange {
    AccessChange::Allow { role: role.to_owned(), permission }
}

fn enable() -> AccessChange {
    AccessChange::Enable { token_key: vec![7; 32] }
}

/// Alice is root. The user ci may read from a to e, through two ranges, and write b.
fn example() -> Access {
    access(&[
        add_user("alice"),
        grant("alice", ROOT),
        add_user("ci"),
        AccessChange::AddRole { role: "builds".to_owned() },
        allow("builds", Permission::Read(keys("a", Some("c")))),
        allow("builds", Permission::Read(keys("b", Some("e")))),
        allow("builds", Permission::Write(keys("b", Some("b\0")))),
        grant("ci", "builds"),
        enable(),
    ])
}

fn id(access: &Access, user: &str) -> UserId {
    access.user(user).unwrap().id
}

#[test]
fn range_requires_full_coverage() {
    let access = example();
    let ci = id(&access, "ci");
    let may_read = |range: KeyRange| access.permits(ci, Need::Read(Keys::Range(&range)));
    for (range, expected) in [
        (keys("a", Some("c")), true),
        (keys("a", Some("e")), true),
        (keys("d", Some("e")), true),
        (keys("a", Some("e\0")), false),
        (keys("a", None), false),
        (keys("", Some("b")), false),
        (keys("Z", Some("a")), false),
        (keys("x", Some("x")), true),
        (keys("", Some("\0")), true),
    ] {
        assert_eq!(may_read(range.clone()), expected, "{range:?}");
    }
    let may = |need| access.permits(ci, need);
    assert!(may(Need::Read(Keys::One(b"d"))) && !may(Need::Read(Keys::One(b"e"))));
    assert!(may(Need::Write(Keys::One(b"b"))) && !may(Need::Write(Keys::One(b"b\0"))));
    assert!(may(Need::Something) && !may(Need::Operate) && !may(Need::Admin));
    assert!(may(Need::Identity("ci")) && !may(Need::Identity("alice")));
}

#[test]
fn unauthenticated_clients_act_as_anonymous() {
    let before = access(&[add_user("alice"), grant("alice", ROOT)]);
    let need = Need::Read(Keys::One(b"a"));
    assert!(before.permits(NOBODY, need), "authentication is disabled at first");
    let (closed, _) = before.changed(9, &enable(), Level::FOUR, Rules::Native).unwrap();
    assert!(!closed.permits(NOBODY, need) && !closed.permits(NOBODY, Need::Something));
    assert!(closed.permits(SUPERUSER, Need::Admin));
    let (open, _) =
        closed.changed(10, &grant(ANONYMOUS, READER), Level::FOUR, Rules::Native).unwrap();
    assert!(open.permits(NOBODY, need) && !open.permits(NOBODY, Need::Write(Keys::One(b"a"))));
    assert!(!open.permits(NOBODY, Need::Identity(ANONYMOUS)), "no client has that identity");
}

#[test]
fn users_and_roles_round_trip() {
    let mut rows = BTreeMap::new();
    let mut current = Access::default();
    let revoke = AccessChange::RemoveRole { role: "extra".to_owned() };
    let changes = [
        add_user("alice"),
        grant("alice", ROOT),
        AccessChange::AddRole { role: "extra".to_owned() },
        grant("alice", "extra"),
        add_user("bob"),
        revoke,
        AccessChange::RemoveUser { user: "bob".to_owned() },
        enable(),
        AccessChange::RequireTls(true),
    ];
    for (index, change) in (1..).zip(changes) {
        let (next, changed) = current.changed(index, &change, Level::FOUR, Rules::Native).unwrap();
        current = next;
        for (key, row) in changed {
            match row {
                Some(row) => rows.insert(key, row),
                None => rows.remove(&key),
            };
        }
        let mut loaded = Access::default();
        rows.iter().for_each(|(key, row)| loaded.load_row(key, row).unwrap());
        assert_eq!(loaded, current, "after {change:?}");
        assert_eq!(loaded.epoch(), index);
    }
    let (key, row) = rows.first_key_value().unwrap();
    let mut newer = row.clone();
    newer[0] += 1;
    let mut loaded = Access::default();
    assert_eq!(loaded.load_row(key, &newer).unwrap_err().what, crate::model::row::NEWER);
    assert!(loaded.load_row(b"ax", row).is_err() && loaded.load_row(key, &row[..3]).is_err());
}

#[test]
fn last_root_cannot_be_removed() {
    let access = example();
    let refused =
        |change: AccessChange| access.changed(99, &change, Level::FOUR, Rules::Native).unwrap_err();
    let (alice, root) = ("alice".to_owned(), ROOT.to_owned());
    let last = AccessChange::Revoke { user: alice.clone(), role: root.clone() };
    assert_eq!(refused(last), Rejection::LastRoot);
    assert_eq!(refused(AccessChange::RemoveUser { user: alice }), Rejection::LastRoot);
    assert_eq!(refused(AccessChange::RemoveRole { role: root }), Rejection::BuiltIn);
    let without_root = self::access(&[add_user("ci"), grant(ANONYMOUS, ROOT)]);
    assert_eq!(
        without_root.changed(9, &enable(), Level::FOUR, Rules::Native).unwrap_err(),
        Rejection::LastRoot
    );
}

#[test]
fn rejected_change_names_its_subject() {
    let access = example();
    let reason = |change: AccessChange| {
        access.changed(99, &change, Level::FOUR, Rules::Native).unwrap_err().reason(&change)
    };
    assert_eq!(reason(add_user("ci")), "there is a user ci already");
    assert_eq!(reason(grant("bob", ROOT)), "there is no user bob");
    assert_eq!(reason(grant("ci", "x")), "there is no role x");
    let again = AccessChange::AddRole { role: READER.to_owned() };
    assert_eq!(reason(again), "there is a role reader already");
    let fixed = allow(OPERATOR, Permission::Admin);
    assert_eq!(reason(fixed), "operator is always there and cannot be changed so");
    for number in 1..=11 {
        assert_eq!(Rejection::from_number(number).map(|it| it as u64), Some(number));
    }
}

#[test]
fn user_ids_are_not_reused() {
    let access =
        access(&[add_user("a"), AccessChange::RemoveUser { user: "a".to_owned() }, add_user("a")]);
    assert_eq!(id(&access, "a"), 2);
    assert!(access.user_by_id(1).is_none());
}

#[test]
fn denial_names_user_action_and_permissions() {
    let access = example();
    let denied = |user, need| {
        let Fault::Denied { reason, advice, .. } =
            access.denied(NodeId::new(1).unwrap(), user, need)
        else {
            panic!("it is denied")
        };
        format!("{reason}: {advice}")
    };
    let ci = id(&access, "ci");
    assert_eq!(denied(ci, Need::Write(Keys::One(b"a"))), "ci may not write a: ci may write b");
    assert_eq!(
        denied(ci, Need::Operate),
        "ci may not operate the cluster: an administrator can permit it: kvctl role --help"
    );
    assert_eq!(
        denied(NOBODY, Need::Read(Keys::One(b"a"))),
        "anonymous may not read a: log in: kvctl login"
    );
}

#[test]
fn validation_rejects_plaintext_secrets_and_bad_names() {
    let with = |secret| AccessChange::AddUser { user: "ci".to_owned(), secret };
    assert!(check_change(&with(Secret::None)).is_ok());
    assert!(check_change(&with(Secret::Hash("hash".to_owned()))).is_ok());
    for secret in
        [Secret::Password("a".to_owned()), Secret::Key("a".to_owned()), Secret::Hash(String::new())]
    {
        assert!(check_change(&with(secret)).is_err());
    }
    for name in ["", &"a".repeat(kv_types::NAME_BYTES_MAX + 1)] {
        assert!(check_change(&add_user(name)).is_err(), "{name:?}");
        assert!(check_change(&grant("ci", name)).is_err() || name.is_empty(), "{name:?}");
    }
    assert!(check_change(&AccessChange::Enable { token_key: vec![1] }).is_err());
}

#[test]
fn ineffective_changes_fail_from_level_four() {
    let revoke = |role: &str| AccessChange::Revoke { user: "ci".to_owned(), role: role.to_owned() };
    let deny = |end| {
        let permission = Permission::Read(keys("a", Some(end)));
        AccessChange::Deny { role: "builds".to_owned(), permission }
    };
    for (change, expected) in [
        (revoke("bilds"), Some(Rejection::NoRole)),
        (revoke(READER), Some(Rejection::RoleNotGranted)),
        (deny("b"), Some(Rejection::PermissionNotGranted)),
        (allow("builds", Permission::Write(keys("b", Some("a")))), Some(Rejection::EmptyRange)),
        (AccessChange::SignOut { user: ANONYMOUS.to_owned() }, Some(Rejection::BuiltIn)),
        (revoke("builds"), None),
        (deny("c"), None),
        (grant("ci", "builds"), None),
        (allow("builds", Permission::Read(keys("a", Some("c")))), None),
    ] {
        assert_eq!(
            example().changed(99, &change, Level::FOUR, Rules::Native).err(),
            expected,
            "{change:?}"
        );
        assert_eq!(
            example().changed(99, &change, Level::THREE, Rules::Native).err(),
            None,
            "{change:?}"
        );
    }
}

#[test]
fn only_rotation_replaces_the_token_key_of_an_enabled_cluster() {
    let key_after = |access: &Access, change, level| {
        access.changed(99, change, level, Rules::Native).unwrap().0.token_key()[0]
    };
    let again = AccessChange::Enable { token_key: vec![8; 32] };
    let rotate = AccessChange::RotateTokenKey { token_key: Redacted::new(vec![9; 32]) };
    assert_eq!(key_after(&example(), &again, Level::THREE), 8);
    assert_eq!(key_after(&example(), &again, Level::FOUR), 7);
    assert_eq!(key_after(&example(), &rotate, Level::FOUR), 9);
    let (disabled, _) =
        example().changed(98, &AccessChange::Disable, Level::FOUR, Rules::Native).unwrap();
    assert_eq!(key_after(&disabled, &again, Level::FOUR), 8);
    assert_eq!(level_of(&rotate), Level::FOUR);
    assert!(
        example()
            .missing(id(&example(), "ci"), &Operation::Access(rotate), Rules::Native)
            .is_some()
    );
}

#[test]
fn an_unusual_name_requires_level_four() {
    let names = ["system:masters", "a b", "a/b", "é", "a\n", &"a".repeat(65)];
    for change in names.into_iter().flat_map(|name| [add_user(name), grant("ci", name)]) {
        assert_eq!((check_change(&change), level_of(&change)), (Ok(()), Level::FOUR));
    }
    assert_eq!(level_of(&add_user("apiserver")), Level::THREE);
}

fn add_role(role: &str) -> AccessChange {
    AccessChange::AddRole { role: role.to_owned() }
}

fn set_permission(role: &str, read: bool, write: bool) -> AccessChange {
    AccessChange::SetPermission { role: role.to_owned(), range: keys("x", Some("y")), read, write }
}

/// Applies `changes` under etcd's rules.
fn as_etcd(access: Access, changes: &[AccessChange]) -> Result<Access, Rejection> {
    changes.iter().try_fold(access, |access, change| {
        Ok(access.changed(access.epoch() + 10, change, Level::FOUR, Rules::Etcd)?.0)
    })
}

/// Returns the state that a restore of its backup into a new cluster gives.
fn restored(original: &Access) -> Access {
    let (backup, mode) = (original.backup(), kv_types::RestoreMode::Apply);
    let restored = access(&[AccessChange::Restore { backup, mode }]);
    assert_eq!(restored.backup(), original.backup());
    restored
}

#[test]
fn the_revision_counts_as_in_etcd() {
    let mut access = Access::default();
    assert_eq!(access.revision(), 1);
    for (change, revision) in [
        (add_user(ROOT), 2),
        (add_role(ROOT), 3),
        (grant(ROOT, ROOT), 4),
        (grant(ROOT, ROOT), 4),
        (AccessChange::Disable, 4),
        (enable(), 4),
        (set_permission(ROOT, true, true), 5),
        (AccessChange::Disable, 6),
    ] {
        access = as_etcd(access, std::slice::from_ref(&change)).unwrap();
        assert_eq!(access.revision(), revision, "{change:?}");
    }
    let (old, rows) =
        Access::default().changed(70, &add_user("a"), Level::THREE, Rules::Native).unwrap();
    assert_eq!((old.revision(), rows.len()), (70, 2), "level 3 has no row for it");
    assert_eq!(as_etcd(old, &[add_user("b")]).unwrap().revision(), 71);
}

#[test]
fn etcd_clients_can_replace_unused_built_in_roles() {
    assert_eq!(as_etcd(example(), &[grant("ci", READER)]), Err(Rejection::NoRole));
    let changes = [
        add_role(READER),
        set_permission(READER, true, false),
        grant("ci", READER),
        add_role(ROOT),
    ];
    let replaced = as_etcd(example(), &changes).unwrap();
    for access in [restored(&replaced), replaced] {
        let may_read = |key| access.permits(id(&access, "ci"), Need::Read(Keys::One(key)));
        assert!(may_read(b"x") && !may_read(b"z"));
        assert!(access.permits(id(&access, "alice"), Need::Admin), "root keeps its permissions");
    }
    let in_use = access(&[add_user("ci"), grant("ci", OPERATOR)]);
    assert_eq!(as_etcd(in_use, &[add_role(OPERATOR)]), Err(Rejection::RoleExists));
}

#[test]
fn an_etcd_user_named_anonymous_is_an_ordinary_user() {
    assert_eq!(as_etcd(example(), &[grant(ANONYMOUS, "builds")]), Err(Rejection::NoUser));
    let add = AccessChange::AddUser { user: ANONYMOUS.to_owned(), secret: Secret::None };
    let added = as_etcd(example(), &[add, grant(ANONYMOUS, "builds")]).unwrap();
    let need = Need::Read(Keys::One(b"a"));
    for access in [&restored(&added), &added] {
        assert!(access.permits(id(access, ANONYMOUS), need) && !access.permits(NOBODY, need));
    }
    let removed = as_etcd(added, &[AccessChange::RemoveUser { user: ANONYMOUS.to_owned() }]);
    assert_eq!(removed.unwrap().report(), example().report());
}

#[test]
fn setting_a_permission_replaces_the_previous_one() {
    let changes = [set_permission("builds", true, true), set_permission("builds", false, true)];
    let access = as_etcd(example(), &changes).unwrap();
    let (ci, key) = (id(&access, "ci"), Keys::One(b"x"));
    assert!(access.permits(ci, Need::Write(key)) && !access.permits(ci, Need::Read(key)));
    let revoke = [set_permission("builds", false, false)];
    let revoked = as_etcd(access, &revoke).unwrap();
    assert_eq!(revoked.report(), example().report());
    assert_eq!(as_etcd(revoked, &revoke), Err(Rejection::PermissionNotGranted));
}
