//! Authorization at apply time, when permissions may have changed since a command was accepted.

use std::assert_matches;

use kv_types::{AccessChange, Permission, RESTORE_MARKER, ROOT, Redacted, RestoreMode, Secret};

use super::*;
use crate::{
    level::Level,
    user::{Author, NOBODY, Rules, SUPERUSER, UserId},
};

/// Applies commands, each signed by its author.
pub(super) struct Signed {
    pub(super) applier: Applier,
    index: u64,
}

impl Signed {
    pub(super) fn new(vfs: &MemVfs) -> Self {
        Self { applier: open(vfs, 1, 1 << 20), index: 0 }
    }

    pub(super) fn epoch(&self) -> u64 {
        self.applier.access.epoch()
    }

    pub(super) fn send(
        &mut self,
        author: Option<Author>,
        request: &WriteRequest,
    ) -> Outcome<Response> {
        let command = command::encode(request);
        let command = author.map_or_else(|| command.clone(), |it| command::sign(&command, it));
        self.apply(&command, command::returns_previous(request))
    }

    pub(super) fn apply(&mut self, command: &[u8], return_previous: bool) -> Outcome<Response> {
        self.index += 1;
        let body = command::stamped(0, command);
        let pos = LogPos { term: Term(1), index: LogIndex(self.index) };
        let entries = [Entry { pos, body: Body::Command(body) }];
        let waiters = vec![ApplyWaiter { index: pos.index, return_previous, waiter: () }];
        let job = ApplyJob::Entries { entries: entries.into(), waiters };
        self.applier.handle(job).1.pop().expect("there is one waiter").1
    }

    pub(super) fn write(
        &mut self,
        author: Option<Author>,
        operation: WriteOperation,
    ) -> Outcome<Response> {
        self.send(author, &WriteRequest { tag: None, operation })
    }

    pub(super) fn change(&mut self, change: AccessChange) {
        let author = Author { user: SUPERUSER, epoch: self.epoch() };
        self.write(Some(author), WriteOperation::Access(change)).expect("the change is valid");
    }

    /// Alice is root, and ci may read and write a.
    pub(super) fn enabled() -> Self {
        let mut store = Self::new(&MemVfs::new(1));
        let (alice, ci) = ("alice".to_owned(), "ci".to_owned());
        let a = || KeyRange { start: "a".into(), end: Some("b".into()) };
        let allow = |permission| AccessChange::Allow { role: "a".to_owned(), permission };
        for change in [
            AccessChange::AddUser { user: alice.clone(), secret: Secret::None },
            AccessChange::Grant { user: alice, role: ROOT.to_owned() },
            AccessChange::AddUser { user: ci.clone(), secret: Secret::None },
            AccessChange::AddRole { role: "a".to_owned() },
            allow(Permission::Read(a())),
            allow(Permission::Write(a())),
            AccessChange::Grant { user: ci, role: "a".to_owned() },
            AccessChange::Enable { token_key: vec![0; 32] },
        ] {
            store.change(change);
        }
        store
    }
}

pub(super) const CI: UserId = 2;

pub(super) fn put(key: &'static str) -> WriteOperation {
    WriteOperation::Put {
        key: key.into(),
        value: "v".into(),
        condition: Condition::Always,
        return_previous: true,
    }
}

fn is_denied(response: &Outcome<Response>) -> bool {
    matches!(response, Err(Fault::Denied { .. }))
}

#[test]
fn revoked_permission_is_rechecked_at_apply() {
    let mut store = Signed::enabled();
    let accepted = Some(Author { user: CI, epoch: store.epoch() });
    assert!(store.write(accepted, put("a")).is_ok());
    assert!(store.write(accepted, put("x")).is_ok(), "the receiving node authorized it");
    let (user, role) = ("ci".to_owned(), "a".to_owned());
    store.change(AccessChange::Revoke { user, role });
    let revision = store.applier.applied().revision;
    assert!(is_denied(&store.write(accepted, put("a"))));
    assert!(is_denied(&store.write(Some(Author { user: NOBODY, epoch: 0 }), put("a"))));
    assert!(is_denied(&store.write(None, put("a"))), "from a node that has not applied any users");
    assert_eq!(store.applier.applied().revision, revision, "nothing was written");
    assert!(
        store.write(None, WriteOperation::Compact { revision: Revision(2) }).is_ok(),
        "the leader's own"
    );
}

#[test]
fn denied_retry_reports_unknown_outcome() {
    let mut store = Signed::enabled();
    let author = Some(Author { user: CI, epoch: store.epoch() });
    let Ok(Response::Session { id: session }) =
        store.write(author, WriteOperation::RegisterSession)
    else {
        panic!("no session")
    };
    let tag = Some(SessionTag { session, sequence: 1, lowest_unacknowledged: 1 });
    let request = WriteRequest { tag, operation: put("a") };
    assert!(store.send(author, &request).is_ok());
    let other = Some(Author { user: 1, epoch: store.epoch() });
    let stolen = store.send(other, &request);
    assert_eq!(stolen, Err(Fault::SessionExpired { session }), "it belongs to ci");
    store.change(AccessChange::RemoveUser { user: "ci".to_owned() });
    let repeated = store.send(author, &request);
    assert_matches!(repeated, Err(Fault::OutcomeUnknown { .. }));
}

#[test]
fn lease_is_owned_by_its_creator() {
    let mut store = Signed::enabled();
    let ci = Some(Author { user: CI, epoch: store.epoch() });
    let granted = store.write(ci, WriteOperation::GrantLease { ttl_ms: 500 });
    let Ok(Response::Lease { lease, .. }) = granted else { panic!("{granted:?}") };
    assert_eq!(store.applier.live_access.lease_owner(lease), CI);
    let attach = |key: &'static str| {
        WriteOperation::Update(Growing(Update { key: key.into(), lease, ..Update::default() }))
    };
    assert!(store.write(ci, attach("a")).is_ok());
    let (user, secret) = ("bob".to_owned(), Secret::None);
    store.change(AccessChange::AddUser { user: user.clone(), secret });
    store.change(AccessChange::Grant { user: user.clone(), role: "a".to_owned() });
    let bob = Some(Author { user: 3, epoch: store.epoch() });
    assert!(is_denied(&store.write(bob, attach("a1"))));
    assert!(is_denied(&store.write(bob, WriteOperation::RevokeLease { lease })));
    store.change(AccessChange::Grant { user, role: kv_types::OPERATOR.to_owned() });
    let operator = Some(Author { user: 3, epoch: store.epoch() });
    assert!(store.write(operator, WriteOperation::RevokeLease { lease }).is_ok());
    assert_eq!(store.applier.live_access.lease_owner(lease), NOBODY);
}

#[test]
fn users_roles_and_owners_survive_a_restart() {
    let vfs = MemVfs::new(1);
    let mut store = Signed::new(&vfs);
    store.change(AccessChange::AddUser { user: "ci".to_owned(), secret: Secret::None });
    let author = Some(Author { user: 1, epoch: store.epoch() });
    store.write(author, WriteOperation::GrantLease { ttl_ms: 500 }).unwrap();
    let (access, hash) = (Arc::clone(&store.applier.access), store.applier.applied().state_hash);
    store.applier.close().unwrap();
    let again = open(&vfs, 2, 1 << 20);
    assert_eq!((&again.access, again.applied().state_hash), (&access, hash));
    assert_eq!(again.live_access.now().report(), access.report());
    assert_eq!(again.live_access.lease_owner(LeaseId(2)), 1);
}

#[test]
fn the_entry_that_raises_the_level_to_four_discards_the_token_key() {
    let mut store = Signed::enabled();
    let raise =
        |store: &mut Signed, level| store.apply(&command::raise_level(level), false).unwrap();
    raise(&mut store, Level::TWO);
    raise(&mut store, Level::THREE);
    assert_eq!(store.applier.access.token_key(), [0; 32]);
    raise(&mut store, Level::FOUR);
    assert!(store.applier.live_access.now().needs_token_key());

    // Two leaders may both propose a key, and both raise the level.
    for byte in [201, 202] {
        store.change(AccessChange::InitTokenKey { token_key: Redacted::new(vec![byte; 32]) });
    }
    raise(&mut store, Level::FOUR);
    assert_eq!(store.applier.access.token_key(), [201; 32]);
    assert!(!format!("{:?}", store.applier.access).contains("201"));
}

#[test]
fn a_restore_enables_authentication_only_together_with_releasing_its_claim() {
    let backup = Signed::enabled().applier.access.backup();
    let restore =
        |mode| WriteOperation::Access(AccessChange::Restore { backup: backup.clone(), mode });
    let finish = |claim: &str| restore(RestoreMode::Finish { claim: claim.to_owned() });
    let mut store = Signed::new(&MemVfs::new(1));
    store.write(None, put(RESTORE_MARKER)).unwrap();
    store.write(None, restore(RestoreMode::DryRun)).unwrap();
    store.write(None, finish("another file")).unwrap_err();
    assert!(store.applier.access.backup().is_empty());

    assert_eq!(
        store.write(None, finish("v")),
        Ok(Response::Written { revision: Revision(3), previous: None })
    );
    assert_eq!(store.applier.access.backup(), backup);
    assert!(store.applier.access.needs_token_key());
}

#[test]
fn a_delayed_restore_does_not_undo_later_changes() {
    let backup = Signed::enabled().applier.access.backup();
    let once = WriteOperation::Access(AccessChange::Restore { backup, mode: RestoreMode::Once });
    let mut store = Signed::new(&MemVfs::new(1));
    store.write(None, once.clone()).unwrap();
    let root = Some(Author { user: SUPERUSER, epoch: store.epoch() });
    store.write(root, WriteOperation::Access(AccessChange::Disable)).unwrap();
    store.write(None, once).unwrap_err();
    assert!(!store.applier.access.is_enabled());
}

#[test]
fn only_an_administrator_may_suspend_the_expiry_of_leases() {
    let mut store = Signed::enabled();
    let hold = WriteOperation::GrantLeaseAs { lease: kv_types::LEASE_HOLD, ttl_ms: 500 };
    assert!(is_denied(&store.write(Some(Author { user: CI, epoch: 0 }), hold.clone())));
    store.write(Some(Author { user: 1, epoch: 0 }), hold).unwrap();
}

#[test]
fn using_a_lease_requires_write_permission_on_its_keys_from_level_four() {
    let attach =
        |key: &'static str| Update { key: key.into(), lease: LeaseId(7), ..Update::default() };
    let uses = [
        WriteOperation::Update(Growing(attach("a3"))),
        WriteOperation::Ordered(OrderedTransaction {
            otherwise: vec![OrderedOperation::Put(attach("a3"))],
            ..OrderedTransaction::default()
        }),
        WriteOperation::RevokeLease { lease: LeaseId(7) },
    ];
    for (level, keys, is_allowed) in [
        (Level::FOUR, &["a1", "a2", "c"][..], true),
        (Level::FOUR, &["a1", "a2", "b", "c"], false),
        (Level::FOUR, &["A", "a1"], false),
        (Level::FOUR, &["a1", "c", "d"], false),
        (Level::THREE, &["a1", "b"], true),
    ] {
        let mut store = Signed::enabled();
        while store.applier.state.level < level {
            store.apply(&command::raise_level(store.applier.state.level.next()), false).unwrap();
        }
        let permission = Permission::Write(KeyRange::prefix("c"));
        store.change(AccessChange::Allow { role: "a".to_owned(), permission });
        // The lease has no owner, like one from before authentication was enabled.
        let author = |user| Some(Author { user, epoch: store.epoch() });
        let (anonymous, root, ci) = (author(NOBODY), author(1), author(CI));
        store
            .write(anonymous, WriteOperation::GrantLeaseAs { lease: LeaseId(7), ttl_ms: 500 })
            .unwrap();
        for key in keys {
            store.write(root, WriteOperation::Update(Growing(attach(key)))).unwrap();
        }
        for operation in uses.clone() {
            let response = store.write(ci, operation);
            assert_eq!(
                (response.is_ok(), is_denied(&response)),
                (is_allowed, !is_allowed),
                "{keys:?}"
            );
        }
    }
}

#[test]
fn leases_have_no_owner_under_etcd_rules() {
    let mut store = Signed::enabled();
    let ci = Some(Author { user: CI, epoch: store.epoch() });
    store.write(ci, WriteOperation::GrantLeaseAs { lease: LeaseId(7), ttl_ms: 500 }).unwrap();
    store.change(AccessChange::AddUser { user: "bob".to_owned(), secret: Secret::None });
    let operation = WriteOperation::RevokeLease { lease: LeaseId(7) };
    let revoke = command::encode(&WriteRequest { tag: None, operation });
    let signed = |rules, user| command::sign_under(rules, &revoke, Author { user, epoch: 0 });
    assert_eq!(signed(Rules::Etcd, 3)[0], Level::FOUR.command_version());
    assert!(is_denied(&store.apply(&signed(Rules::Native, 3), false)));
    assert!(is_denied(&store.apply(&signed(Rules::Etcd, NOBODY), false)));
    store.apply(&signed(Rules::Etcd, 3), false).unwrap();
}
