//! The audit records of applied commands.

use kv_types::{
    ANONYMOUS, AccessBackup, AccessChange, Growing, ROOT, RestoreMode, Revision, Update,
};

use super::{
    access::{CI, Signed, put},
    envelope::origin,
    *,
};
use crate::{
    audit::{Action, AppliedCommand, AuditOutcome, AuditScope, WriteSummary},
    user::Author,
};

fn audited(mut store: Signed, scope: AuditScope) -> Signed {
    store.applier.set_audit_scope(scope);
    store
}

#[test]
fn a_write_is_recorded_once_with_its_user_and_origin() {
    let mut store = audited(Signed::enabled(), AuditScope::Writes);
    let author = Author { user: CI, epoch: store.epoch() };
    let registered = store.write(Some(author), WriteOperation::RegisterSession);
    let Ok(Response::Session { id: session }) = registered else { panic!("{registered:?}") };
    let tag = Some(SessionTag { session, sequence: 1, lowest_unacknowledged: 1 });
    let signed =
        command::sign(&command::encode(&WriteRequest { tag, operation: put("a") }), author);
    for _ in 0..2 {
        store.apply(&command::with_origin(&signed, &origin()), false).unwrap();
    }
    store.write(None, put("denied")).unwrap_err();
    store.apply(&command::tick(), false).unwrap();
    store.apply(&command::compact(Revision(2)), false).unwrap();
    let summary = WriteSummary { kind: "put", put: vec!["a".into()], ..WriteSummary::default() };
    let expected = AppliedCommand {
        index: session + 1,
        user: "ci".to_owned(),
        origin: Some(origin()),
        action: Action::Write(summary),
        revision: Some(Revision(2)),
        outcome: AuditOutcome::Applied,
    };
    assert_eq!(store.applier.take_audit(), [expected]);
    assert_eq!(store.applier.take_audit(), []);
}

#[test]
fn the_scope_selects_the_commands() {
    for (scope, users) in [
        (AuditScope::Off, &[][..]),
        (AuditScope::Access, &[ROOT, ANONYMOUS]),
        (AuditScope::Writes, &[ROOT, ANONYMOUS, ANONYMOUS, ANONYMOUS]),
    ] {
        let mut store = audited(Signed::new(&MemVfs::new(1)), scope);
        let add = AccessChange::AddRole { role: "r".to_owned() };
        store.change(add.clone());
        let error = store.write(None, WriteOperation::Access(add)).unwrap_err();
        store.change(AccessChange::Restore {
            backup: AccessBackup::default(),
            mode: RestoreMode::DryRun,
        });
        store.write(None, put("a")).unwrap();
        store
            .apply(&command::with_origin(&command::compact(Revision(2)), &origin()), false)
            .unwrap();
        let records = store.applier.take_audit();
        assert_eq!(records.iter().map(|it| &*it.user).collect::<Vec<_>>(), users, "{scope:?}");
        let rejected = AuditOutcome::Rejected(error.to_string());
        assert!(records.get(1).is_none_or(|it| it.outcome == rejected), "{records:?}");
    }
}

#[test]
fn each_ended_lease_is_recorded_with_a_bounded_list_of_keys() {
    let mut store = Signed::new(&MemVfs::new(1));
    // The number and length of the keys of leases 1 to 4.
    for (lease, (count, length)) in
        (1..).map(LeaseId).zip([(1_001, 8), (2, 8), (0, 8), (70, 1_024)])
    {
        store.write(None, WriteOperation::GrantLeaseAs { lease, ttl_ms: 1_000 }).unwrap();
        for number in 0..count {
            let key = format!("{lease}{number:0>digits$}", digits = length - 1).into();
            let update = Update { key, lease, ..Update::default() };
            store.write(None, WriteOperation::Update(Growing(update))).unwrap();
        }
    }
    let (mut store, gone) = (audited(store, AuditScope::Writes), 9);
    let before = store.applier.applied().revision;
    store.write(None, WriteOperation::RevokeLease { lease: LeaseId(1) }).unwrap();
    store.apply(&command::end_leases(&[2, gone, 3, 4].map(LeaseId)), false).unwrap();
    let outline = |record: AppliedCommand| {
        let Action::Write(it) = record.action else { panic!("{record:?}") };
        let revision = record.revision.map(|revision| revision.0 - before.0);
        (
            it.kind,
            it.lease.unwrap().0,
            revision,
            it.deleted.len(),
            it.deleted_count,
            it.is_truncated,
        )
    };
    let expected = [
        ("revoke_lease", 1, Some(1), 1_000, 1_001, true),
        ("expire_lease", 2, Some(2), 2, 2, false),
        ("expire_lease", 3, None, 0, 0, false),
        ("expire_lease", 4, Some(3), 64, 70, true),
    ];
    assert_eq!(Vec::from_iter(store.applier.take_audit().into_iter().map(outline)), expected);
}

/// Checks the record of every generated command against the watch events of its revision.
#[test]
fn records_list_exactly_the_written_keys() {
    let mut else_branches_that_wrote = 0;
    for seed in 0..20 {
        let mut applier = open(&MemVfs::new(seed), 1, 1 << 20);
        applier.set_audit_scope(AuditScope::Writes);
        let (log, _) = Generator::new(seed).log(200);
        for index in 1..=200 {
            let after = applier.applied().revision;
            let (_, response) = apply(&mut applier, &log, index, 1).unwrap().remove(0);
            let (revision, context) = (applier.applied().revision, format!("{seed}/{index}"));
            let mut records = applier.take_audit();
            // Of the leases that expire together, check the last one that has keys.
            let written: Vec<Revision> = records.iter().filter_map(|it| it.revision).collect();
            assert_eq!(written.last().copied().unwrap_or(after), revision, "{context}");
            let after = written.iter().rev().nth(1).copied().unwrap_or(after);
            records.sort_by_key(|it| it.revision);
            let Some(record) = records.pop() else {
                continue;
            };
            assert_eq!(record.revision, (revision > after).then_some(revision), "{context}");
            if let Ok(Response::Transaction { result, .. }) = &response {
                let failed = record.outcome == AuditOutcome::ConditionFailed;
                assert_eq!(failed, !result.succeeded, "{context}");
                else_branches_that_wrote += usize::from(failed && revision > after);
            }
            let Action::Write(mut summary) = record.action else { panic!("{record:?}") };
            let ranges = vec![KeyRange { start: Bytes::new(), end: None }];
            let watch = WatchRequest { ranges, after, previous: false, wait_ms: 0 };
            let Ok(Response::Changes { changes, .. }) =
                applier.reader().changes_until(&watch, None, None)
            else {
                assert!(["compact", "raise_revision"].contains(&summary.kind), "{context}");
                continue;
            };
            let keys = |is_put| {
                let events = changes.iter().filter(move |it| it.now.is_some() == is_put);
                events.map(|it| it.key.clone()).collect::<Vec<_>>()
            };
            assert_eq!(summary.put, keys(true), "{context}");
            let deleted = keys(false);
            assert_eq!(summary.deleted_count, deleted.len() as u64, "{context}");
            assert!(summary.deleted.iter().all(|key| deleted.contains(key)), "{context}");
            summary.deleted_ranges.extend(summary.deleted.iter().map(only));
            let is_listed = |key: &Bytes| summary.deleted_ranges.iter().any(|it| it.contains(key));
            assert!(deleted.iter().all(is_listed), "{context}");
        }
    }
    assert!(else_branches_that_wrote > 0, "the generator covers them");
}
