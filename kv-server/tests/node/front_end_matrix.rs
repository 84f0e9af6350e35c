//! Front end × operation × (allowed, denied, over a limit): the same outcome, audit records and counters.
//!
//! Every request goes through a follower, and the audit logs and metrics of all nodes are compared.

use std::collections::BTreeMap;

use kv_test_client::{FrontEnd, Op, Outcome, Rejection, Session, ok};
use kv_types::{AccessChange, LeaseId};
use serde_json::{Value, json};

use crate::secured::{OWNERLESS_LEASES, QUOTA_BYTES, Secured};

/// A lease of `ci`.
const OWN: u64 = 1;
/// A lease of `alice`, with a key that `ci` may not access.
const FOREIGN: u64 = 2;
/// The lease that rows grant and revoke.
const SCRATCH: u64 = 3;
const HOUR: u64 = 3_600;
/// The user whose sign-out separates the cells in the audit logs.
const FENCE: &str = "fence";

/// One operation, and what every front end must make of it.
struct Row<'a> {
    user: Option<&'a str>,
    /// Restores the state that the operation needs, since it runs once for each front end.
    setup: Setup,
    op: Op<'a>,
    outcome: Outcome,
    /// The only counter that rises: by one, on the entry node.
    counter: String,
    /// The fields of the only audit record, if there is one. `outcome` is a prefix.
    record: Option<Value>,
}

#[derive(Clone, Copy)]
enum Setup {
    None,
    Key(&'static str),
    NoScratchLease,
    ScratchLease,
    NoRole(&'static str),
}

impl<'a> Row<'a> {
    fn new(op: Op<'a>, label: &str, outcome: Outcome) -> Self {
        let result = match outcome {
            Ok(_) => "ok",
            Err(Rejection::Denied) => "denied",
            Err(Rejection::NoSpace) => "no_space",
            Err(_) => "refused",
        };
        let counter =
            if let Op::Login { .. } = op { logins(result) } else { requests(label, result) };
        Self { user: Some("ci"), setup: Setup::None, op, outcome, counter, record: None }
    }

    fn read<T: ToString>(op: Op<'a>, label: &str, items: &[T]) -> Self {
        Self::new(op, label, ok(items))
    }

    fn write(op: Op<'a>, label: &str, keys: &[&str]) -> Self {
        Self::new(op, label, Ok(vec![]))
            .audited(json!({ "action": label, "user": "ci", "outcome": "ok", "keys": keys }))
    }

    fn denied(user: Option<&'a str>, op: Op<'a>, label: &str) -> Self {
        let name = user.unwrap_or("anonymous");
        let record = json!({ "action": label, "user": name, "outcome": format!("{name} may not") });
        Self::new(op, label, Err(Rejection::Denied)).by(user).audited(record)
    }

    fn by(self, user: Option<&'a str>) -> Self {
        Self { user, ..self }
    }

    fn after(self, setup: Setup) -> Self {
        Self { setup, ..self }
    }

    fn with(mut self, field: &str, value: Value) -> Self {
        self.record.as_mut().unwrap()[field] = value;
        self
    }

    /// Sets the audited action, where it is more specific than the label of the counter.
    fn action(self, action: &str) -> Self {
        self.with("action", json!(action))
    }

    fn audited(self, record: Value) -> Self {
        Self { record: Some(record), ..self }
    }
}

fn requests(label: &str, result: &str) -> String {
    format!("kv_requests_total{{op=\"{label}\",result=\"{result}\"}}")
}

fn logins(result: &str) -> String {
    format!("kv_logins_total{{result=\"{result}\"}}")
}

const fn txn(put: &str) -> Op<'_> {
    Op::Txn { absent: "app/compared", put, delete: "app/old" }
}

fn allowed() -> Vec<Row<'static>> {
    vec![
        Row::read(Op::Get("app/fixed/a"), "get", &["app/fixed/a"]),
        Row::read(Op::Range("app/fixed/"), "range", &["app/fixed/a", "app/fixed/b"]),
        Row::read(Op::Watch("app/fixed/a"), "watch", &["app/fixed/a"]),
        Row::write(Op::Put("app/new", 1), "put", &["app/new"]),
        Row::write(Op::Delete("app/old"), "delete", &["app/old"]).after(Setup::Key("app/old")),
        // A range deletion is audited by its range and a count, not key by key.
        Row::write(Op::DeleteRange("app/tmp/"), "delete_range", &[])
            .with("ranges", json!([{ "start": "app/tmp/", "end": "app/tmp0" }]))
            .with("deleted", json!(1))
            .after(Setup::Key("app/tmp/a")),
        Row::write(Op::Revoke(LeaseId(SCRATCH)), "lease", &["app/leased"])
            .action("revoke_lease")
            .with("lease", json!(SCRATCH.to_string()))
            .with("deleted", json!(1))
            .after(Setup::ScratchLease),
        Row::write(txn("app/new"), "transaction", &["app/new", "app/old"])
            .after(Setup::Key("app/old")),
        Row::new(
            Op::Txn { absent: "app/fixed/a", put: "app/new", delete: "app/old" },
            "transaction",
            Ok(vec![]),
        )
        .audited(json!({ "action": "transaction", "outcome": "the condition failed", "keys": [] })),
        Row::read(Op::Leases, "admin", &[&[OWN][..], &OWNERLESS_LEASES].concat()),
        Row::read(Op::KeepAlive(LeaseId(OWN)), "admin", &[OWN]),
        Row::write(Op::Grant { lease: LeaseId(SCRATCH), seconds: HOUR }, "lease", &[])
            .action("grant_lease")
            .with("lease", json!(SCRATCH.to_string()))
            .after(Setup::NoScratchLease),
        Row::new(Op::AddRole("new"), "admin", Ok(vec![]))
            .by(Some("alice"))
            .after(Setup::NoRole("new"))
            .audited(
                json!({ "action": "add_role", "user": "alice", "role": "new", "outcome": "ok" }),
            ),
        Row::new(Op::Login { user: "ci", secret: "ci" }, "", Ok(vec![]))
            .by(None)
            .audited(json!({ "action": "login", "user": "ci", "outcome": "ok" })),
    ]
}

fn denied() -> Vec<Row<'static>> {
    let ci = Some("ci");
    vec![
        Row::denied(ci, Op::Get("secret/a"), "get"),
        Row::denied(ci, Op::Range("secret/"), "range"),
        Row::denied(ci, Op::Watch("secret/a"), "watch"),
        Row::denied(ci, Op::Put("secret/a", 1), "put"),
        Row::denied(None, Op::Put("app/new", 1), "put"),
        Row::denied(ci, Op::Delete("secret/a"), "delete"),
        Row::denied(ci, Op::DeleteRange("secret/"), "delete_range"),
        Row::denied(ci, txn("secret/a"), "transaction"),
        Row::denied(None, Op::Leases, "admin").action("list_leases"),
        Row::denied(ci, Op::KeepAlive(LeaseId(FOREIGN)), "admin").action("renew_lease"),
        Row::denied(None, Op::Grant { lease: LeaseId(SCRATCH), seconds: HOUR }, "lease")
            .action("grant_lease"),
        Row::denied(ci, Op::Revoke(LeaseId(FOREIGN)), "lease")
            .action("revoke_lease")
            .with("lease", json!(FOREIGN.to_string())),
        Row::denied(ci, Op::AddRole("other"), "admin").action("add_role"),
        Row::new(Op::Login { user: "ci", secret: "wrong" }, "", Err(Rejection::Unauthenticated))
            .by(None)
            .audited(login_record("ci", WRONG_PASSWORD)),
    ]
}

const WRONG_PASSWORD: &str = "the user or the password is wrong";

fn login_record(user: &str, outcome: &str) -> Value {
    json!({ "action": "login", "user": user, "outcome": outcome })
}

fn too_large<'a>(long_key: &'a str, long_name: &'a str) -> Vec<Row<'a>> {
    let row = |op, label| Row::new(op, label, Err(Rejection::Invalid));
    vec![
        row(Op::Get(long_key), "get"),
        row(Op::Range(long_key), "range"),
        row(Op::Watch(long_key), "watch"),
        row(Op::Put(long_key, 1), "put"),
        // Above both `limits.value` and `etcd.max-request-bytes`.
        row(Op::Put("app/new", 1_600 << 10), "put"),
        row(Op::Delete(long_key), "delete"),
        row(Op::DeleteRange(long_key), "delete_range"),
        row(txn(long_key), "transaction"),
        row(Op::Grant { lease: LeaseId(SCRATCH), seconds: 10_000_000_000 }, "lease"),
        row(Op::AddRole(long_name), "admin").by(Some("alice")),
    ]
}

/// Only requests that take up space fail.
fn over_quota() -> Vec<Row<'static>> {
    let row = |op, label| Row::new(op, label, Err(Rejection::NoSpace));
    vec![
        row(Op::Put("app/new", 1), "put"),
        row(txn("app/new"), "transaction"),
        row(Op::Grant { lease: LeaseId(SCRATCH), seconds: HOUR }, "lease"),
        Row::read(Op::Get("app/fixed/a"), "get", &["app/fixed/a"]),
        Row::read(Op::Range("app/fixed/"), "range", &["app/fixed/a", "app/fixed/b"]),
        Row::read(Op::KeepAlive(LeaseId(OWN)), "admin", &[OWN]),
        Row::write(Op::Delete("app/absent"), "delete", &[]),
    ]
}

/// The audit records and counter increments of all nodes between two fences.
#[derive(Debug)]
struct Effects {
    records: Vec<Value>,
    counters: BTreeMap<(u64, String), u64>,
}

struct Matrix<'a> {
    secured: Secured<'a>,
    /// For each node, a session that reads `/metrics` and the position in its audit log.
    nodes: Vec<(u64, Session, usize)>,
    counters: BTreeMap<(u64, String), u64>,
    failures: Vec<String>,
}

impl<'a> Matrix<'a> {
    async fn start(mut secured: Secured<'a>) -> Self {
        secured.root.change_access(AccessChange::RequireTls(true)).await;
        secured.root.add_user(FENCE).await;
        let mut ci = secured.session(FrontEnd::Native, "ci").await;
        ci.run(Op::Grant { lease: LeaseId(OWN), seconds: HOUR }).await.unwrap();
        secured.root.run(Op::Grant { lease: LeaseId(FOREIGN), seconds: HOUR }).await.unwrap();
        for (key, lease) in [("app/fixed/a", 0), ("app/fixed/b", 0), ("secret/a", FOREIGN)] {
            secured.root.put(key, LeaseId(lease)).await;
        }
        let mut nodes = Vec::new();
        for id in secured.cluster.ids() {
            let endpoint = secured.cluster.endpoint(id);
            let mut session =
                Session::connect(FrontEnd::Console, secured.connector(), endpoint).await;
            session.token.clone_from(&secured.root.token);
            nodes.push((id, session, 0));
        }
        Self { secured, nodes, counters: BTreeMap::new(), failures: Vec::new() }
    }

    /// Returns the effects since the last call.
    ///
    /// Every node audits a sign-out when it applies it, after all earlier records. So no duplicate can still be on its way.
    async fn fence(&mut self) -> Effects {
        self.secured.root.change_access(AccessChange::SignOut { user: FENCE.to_owned() }).await;
        *self.counters.entry((self.secured.entry, requests("admin", "ok"))).or_default() += 1;
        let mut effects = Effects { records: Vec::new(), counters: BTreeMap::new() };
        let secured = &self.secured;
        let nodes = self.nodes.iter_mut().map(async |(id, session, offset)| {
            let is_fence = |record: &Value| record["action"] == "sign_out";
            let records = secured.audit_until(*id, offset, is_fence).await;
            (*id, records, session.console("GET /metrics", "").await.unwrap().1)
        });
        for (id, records, metrics) in futures::future::join_all(nodes).await {
            effects.records.extend(records);
            for (series, count) in metrics.lines().filter_map(|line| line.rsplit_once(' ')) {
                if series.starts_with("kv_requests_total") || series.starts_with("kv_logins_total")
                {
                    let (key, count) = ((id, series.to_owned()), count.parse::<u64>().unwrap());
                    let before = self.counters.insert(key.clone(), count).unwrap_or(0);
                    effects.counters.extend((count != before).then(|| (key, count - before)));
                }
            }
        }
        effects
    }

    async fn set_up(&mut self, setup: Setup) {
        let root = &mut self.secured.root;
        match setup {
            Setup::None => {}
            Setup::Key(key) => drop(root.put(key, LeaseId::NONE).await),
            Setup::NoScratchLease => drop(root.run(Op::Revoke(LeaseId(SCRATCH))).await),
            Setup::ScratchLease => {
                drop(root.run(Op::Revoke(LeaseId(SCRATCH))).await);
                let mut ci = self.secured.session(FrontEnd::Native, "ci").await;
                ci.run(Op::Grant { lease: LeaseId(SCRATCH), seconds: HOUR }).await.unwrap();
                ci.put("app/leased", LeaseId(SCRATCH)).await;
            }
            Setup::NoRole(role) => {
                // Adding it first makes the removal succeed in either state.
                drop(root.run(Op::AddRole(role)).await);
                root.change_access(AccessChange::RemoveRole { role: role.to_owned() }).await;
            }
        }
    }

    async fn check_rows(&mut self, rows: Vec<Row<'_>>) {
        let mut sessions = Vec::new();
        for front_end in FrontEnd::ALL {
            for user in ["ci", "alice"] {
                sessions.push((front_end, user, self.secured.session(front_end, user).await));
            }
        }
        self.fence().await;
        for row in rows {
            let mut native_records = None;
            for front_end in FrontEnd::ALL.into_iter().filter(|it| it.supports(row.op)) {
                if !matches!(row.setup, Setup::None) {
                    self.set_up(row.setup).await;
                    self.fence().await;
                }
                let session =
                    sessions.iter_mut().find(|it| (it.0, Some(it.1)) == (front_end, row.user));
                let outcome = match session {
                    Some((.., session)) => session.run(row.op).await,
                    None => self.secured.anonymous(front_end).await.run(row.op).await,
                };
                let effects = self.fence().await;
                let cell = format!("{front_end:?}, {:.80}", format!("{:?}", row.op));
                self.expect(&cell, "outcome", &outcome, &row.outcome);
                let expected = Vec::from_iter(row.record.clone());
                self.check_effects((&cell, front_end), &effects, &expected, (&row.counter, 1));

                // Even the fields that the table does not spell out are the same as for the native protocol.
                let mut records = effects.records;
                for field in ["time", "index", "revision", "protocol"] {
                    records
                        .iter_mut()
                        .for_each(|it| drop(it.as_object_mut().unwrap().remove(field)));
                }
                let native = native_records.get_or_insert_with(|| records.clone());
                self.expect(&cell, "audit records, against the native ones", &records, native);
            }
        }
    }

    /// The delay after too many failures is short at first, so the number of attempts until it applies is not fixed.
    async fn check_throttled_login(&mut self, front_end: FrontEnd) {
        let user = format!("guess-{}", front_end.protocol());
        self.secured.root.add_user(&user).await;
        self.fence().await;
        let mut session = self.secured.anonymous(front_end).await;
        let (mut expected, mut outcome) = (Vec::new(), session.login(&user, "wrong").await);
        while outcome == Err(Rejection::Unauthenticated) && expected.len() < 20 {
            expected.push(login_record(&user, WRONG_PASSWORD));
            outcome = session.login(&user, "wrong").await;
        }
        expected.push(login_record(&user, "too many failures"));
        let (cell, effects) = (format!("{front_end:?}, throttled login"), self.fence().await);
        self.expect(&cell, "outcome", &outcome, &Err(Rejection::Throttled));
        let counter = (&*logins("refused"), expected.len() as u64);
        self.check_effects((&cell, front_end), &effects, &expected, counter);
    }

    fn check_effects(
        &mut self,
        (cell, front_end): (&str, FrontEnd),
        effects: &Effects,
        records: &[Value],
        (counter, increment): (&str, u64),
    ) {
        let entry = self.secured.entry;
        let counters = BTreeMap::from([((entry, counter.to_owned()), increment)]);
        let mut counted = effects.counters.clone();
        if matches!(front_end, FrontEnd::Grpc | FrontEnd::Json) {
            // etcd's protocol has no sessions, so the node registers one when its pool is empty. A native client sends that
            // request itself.
            counted.remove(&(entry, requests("session", "ok")));
        }
        self.expect(cell, "counters", &counted, &counters);

        let mut expected = Vec::new();
        for record in records {
            // By design, every node audits a change of users and roles, so that no single disk has the only record.
            let is_replicated = record["action"] == "add_role" && record["outcome"] == "ok";
            for id in if is_replicated { self.secured.cluster.ids() } else { vec![entry] } {
                let mut record = record.clone();
                record["node"] = id.into();
                record["from"] = "127.0.1.0".into();
                record["protocol"] = front_end.protocol().into();
                expected.push(record);
            }
        }
        let matches = |(actual, expected): (&Value, &Value)| {
            expected.as_object().unwrap().iter().all(|(field, value)| match &**field {
                "outcome" => actual[field].as_str().unwrap().starts_with(value.as_str().unwrap()),
                _ => actual[field] == *value,
            })
        };
        let actual = &effects.records;
        if actual.len() != expected.len() || !actual.iter().zip(&expected).all(matches) {
            let (actual, expected) = (json!(actual), json!(expected));
            self.failures.push(format!("{cell}: audit records: {actual}, expected {expected}"));
        }
    }

    /// Collects a mismatch, so that one run shows all cells that fail.
    fn expect<T: PartialEq + std::fmt::Debug>(
        &mut self,
        cell: &str,
        what: &str,
        actual: &T,
        expected: &T,
    ) {
        if actual != expected {
            self.failures.push(format!("{cell}: {what}: {actual:?}, expected {expected:?}"));
        }
    }

    fn finish(self) {
        assert!(self.failures.is_empty(), "\n{}", self.failures.join("\n"));
    }
}

#[test]
#[ignore = "slow"]
fn allowed_and_denied_requests_are_the_same_on_every_front_end() {
    Secured::run(3, async |secured| {
        let mut matrix = Matrix::start(secured).await;
        matrix.check_rows(allowed()).await;
        matrix.check_rows(denied()).await;
        matrix.finish();
    });
}

#[test]
#[ignore = "slow"]
fn requests_over_a_limit_are_the_same_on_every_front_end() {
    Secured::run(3, async |secured| {
        let mut matrix = Matrix::start(secured).await;
        matrix
            .check_rows(too_large(&format!("app/{}", "k".repeat(4_100)), &"r".repeat(1_100)))
            .await;
        for front_end in FrontEnd::ALL {
            matrix.check_throttled_login(front_end).await;
        }
        // A write is admitted as long as the store is below the quota.
        for key in ["big/1", "big/2"] {
            matrix.secured.root.run(Op::Put(key, QUOTA_BYTES * 3 / 4)).await.unwrap();
        }
        matrix.check_rows(over_quota()).await;
        matrix.finish();
    });
}
