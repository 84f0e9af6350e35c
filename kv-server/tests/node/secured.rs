//! [`Secured`]: a cluster with TLS, users, an audit log of writes and a quota.

use std::{cell::Cell, sync::Arc, time::Duration};

use futures::{FutureExt as _, future::join_all};
use kv_client::{Client, ClientBuilder, Credentials, LeaseId};
use kv_server::config::OperationsConfig;
use kv_test_client::{FrontEnd, Op, Session};
use kv_testbed::{Cluster, Setup, eventually};
use raft_rpc::Connector;
use serde_json::Value;
use tokio::time::sleep;

use crate::native::other_than;

pub(crate) const QUOTA_BYTES: usize = 1 << 20;
/// Leases without an owner, because they were granted before there were users.
pub(crate) const OWNERLESS_LEASES: [u64; 3] = [101, 102, 103];

/// It has the users of [`Session::enable_users`]. It offers TLS, but does not require it yet.
pub(crate) struct Secured<'a> {
    pub(crate) cluster: &'a Cluster,
    /// The node that all sessions connect to: a follower, unless it is the only node.
    pub(crate) entry: u64,
    /// A native session of `alice`.
    pub(crate) root: Session,
}

impl Secured<'_> {
    pub(crate) fn run(nodes: u64, test: impl AsyncFnOnce(Secured<'_>)) {
        Self::run_with(nodes, |_| {}, test);
    }

    pub(crate) fn run_with(
        nodes: u64,
        operate: fn(&mut OperationsConfig),
        test: impl AsyncFnOnce(Secured<'_>),
    ) {
        let setup = Setup::nodes(nodes).with_tls().with_audit_log();
        let setup =
            setup.operate(|it| (it.audit_writes, it.quota_bytes) = (true, QUOTA_BYTES as u64));
        setup.operate(operate).run(async |cluster| {
            let entry = other_than(cluster.leader().await).min(nodes);
            let connector = Arc::new(cluster.tls_connector(None));
            let mut root =
                Session::connect(FrontEnd::Native, connector, cluster.endpoint(entry)).await;
            for lease in OWNERLESS_LEASES {
                root.run(Op::Grant { lease: LeaseId(lease), seconds: 3_600 }).await.unwrap();
            }
            root.enable_users().await;
            test(Secured { cluster, entry, root }).await;
        });
    }

    /// Returns a connector without a client certificate.
    pub(crate) fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(self.cluster.tls_connector(None))
    }

    pub(crate) fn connector_of(&self, user: &str) -> Arc<dyn Connector> {
        Arc::new(self.cluster.tls_connector(Some(user)))
    }

    /// Returns a new client of all nodes.
    pub(crate) fn client(&self, user: &str) -> Client {
        self.builder(user, &self.cluster.ids()).connect_lazily().unwrap()
    }

    fn builder(&self, user: &str, nodes: &[u64]) -> ClientBuilder {
        let builder = self.cluster.client_builder(nodes).connector(self.connector());
        builder.credentials(Credentials::password(user, user))
    }

    pub(crate) fn endpoint(&self) -> String {
        self.cluster.endpoint(self.entry)
    }

    pub(crate) async fn anonymous(&self, front_end: FrontEnd) -> Session {
        Session::connect(front_end, self.connector(), self.endpoint()).await
    }

    pub(crate) async fn session(&self, front_end: FrontEnd, user: &str) -> Session {
        let mut session = self.anonymous(front_end).await;
        session.login(user, user).await.unwrap();
        session
    }

    /// Runs `event` while every node serves writes and reads over each front end. None of them may fail.
    pub(crate) async fn while_busy<T>(&self, event: impl Future<Output = T>) -> T {
        let (mut sessions, mut natives) = (Vec::new(), Vec::new());
        for id in self.cluster.ids() {
            // A native write that a change of leader overtakes is repeated by its client, and any other by its node.
            natives.push(self.builder("alice", &[id]).discover(false).connect().await.unwrap());
            for front_end in FrontEnd::APIS.into_iter().filter(|it| *it != FrontEnd::Native) {
                let mut session =
                    Session::connect(front_end, self.connector(), self.cluster.endpoint(id)).await;
                session.login("alice", "alice").await.unwrap();
                sessions.push(session);
            }
        }
        let is_over = &Cell::new(false);
        let pause = || sleep(Duration::from_millis(kv_runtime::entropy() % 400));
        let natives = natives.into_iter().map(async |kv| {
            while !is_over.get() {
                kv.put("busy", "1").await.unwrap();
                kv.get("busy").await.unwrap();
                pause().await;
            }
        });
        let sessions = sessions.into_iter().map(async |mut session| {
            while !is_over.get() {
                session.run(Op::Put("busy", 1)).await.unwrap();
                session.run(Op::Get("busy")).await.unwrap();
                pause().await;
            }
        });
        tokio::join!(event.inspect(|_| is_over.set(true)), join_all(natives), join_all(sessions)).0
    }

    /// Waits until a node's audit log has a record that `is_last` accepts, after the byte `offset`.
    ///
    /// Returns the records before that one, and moves `offset` past it.
    pub(crate) async fn audit_until(
        &self,
        id: u64,
        offset: &mut usize,
        is_last: impl Fn(&Value) -> bool,
    ) -> Vec<Value> {
        let found = eventually(async || {
            let text = self.cluster.audit_log(id);
            let (mut records, mut end) = (Vec::new(), *offset);
            for line in text[*offset..].split_inclusive('\n').filter(|line| line.ends_with('\n')) {
                let record: Value = serde_json::from_str(line).unwrap();
                end += line.len();
                if is_last(&record) {
                    return Ok((records, end));
                }
                records.push(record);
            }
            Err(format!("the audit log of node {id} ends with {}", &text[*offset..]))
        });
        let (records, end) = found.await;
        *offset = end;
        records
    }
}
