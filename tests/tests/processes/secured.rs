//! [`Secured`]: a cluster with TLS, users, an audit log of writes and a quota.

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use kv_client::{
    Permission, Secret, prefix,
    tls::{Identity, TlsConnector},
};
use kv_server::cli::probe::wait_until;
use raft_core::NodeId;
use raft_rpc::{AccessChange, Connector};
use serde_json::Value;
use tests::{
    cluster::{Cluster, WAIT_LIMIT},
    process::run,
    programs,
};

use crate::{
    front_end::{FrontEnd, Session},
    tls::{arguments, certificates, words},
};

pub(crate) const QUOTA_BYTES: usize = 1 << 20;
/// Leases without an owner, because they were granted before there were users.
pub(crate) const OWNERLESS_LEASES: [u64; 3] = [101, 102, 103];

/// `alice` is root. `ci` has the role `app`, which may read and write `app/`. The secret of a user is its name.
pub(crate) struct Secured {
    pub(crate) cluster: Cluster,
    /// The node that all sessions connect to: a follower, unless it is the only node.
    pub(crate) entry: NodeId,
    /// A native session of `alice`. The entry node has applied a change of permissions by the time it responds.
    pub(crate) root: Session,
    pub(crate) certs: PathBuf,
}

impl Secured {
    /// Starts a cluster that offers TLS, but does not require it yet.
    pub(crate) async fn start(nodes: u16) -> Self {
        let mut cluster = Cluster::started(programs!(), nodes).await;
        let certs = certificates(&cluster);
        let audit = cluster.root().join("audit-{node}.log").display().to_string();
        let quota = format!("{}KiB", QUOTA_BYTES >> 10);
        let more = ["--audit-file", &audit, "--audit-writes", "--quota-size", &quota];
        // The entry node must remain a follower on a busy machine.
        let arguments = arguments(&certs, &[&more[..], &["--raft-election", "1s"]].concat());
        cluster.set_extra_arguments(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
        for id in cluster.ids() {
            cluster.kill(id);
        }
        cluster.start_all();
        let leader = cluster.wait_for_agreement().await.node;
        let entry = cluster.others(leader).first().copied().unwrap_or(leader);

        let kv = cluster.client().await;
        kv.cluster().finish_upgrade().await.unwrap();
        for id in OWNERLESS_LEASES {
            kv.lease(Duration::from_secs(3_600)).id(id).await.unwrap();
        }
        let access = kv.access();
        access.add_role("app").await.unwrap();
        for permission in read_and_write("app/") {
            access.allow("app", permission).await.unwrap();
        }
        for (user, role) in [("alice", "root"), ("ci", "app")] {
            access.add_user(user, Secret::Key(user.to_owned())).await.unwrap();
            access.grant(user, role).await.unwrap();
        }
        cluster.wait_for_equal_states().await;

        let connector = Arc::new(TlsConnector::new(&certs.join("ca.pem"), None).unwrap());
        let mut root = Session::connect(FrontEnd::Native, connector, cluster.endpoint(entry)).await;
        root.login("alice", "alice").await.unwrap();
        root.change_access(AccessChange::Enable { token_key: Vec::new() }).await;
        // Enabling authentication replaces the key that signs tokens.
        root.login("alice", "alice").await.unwrap();
        Self { cluster, entry, root, certs }
    }

    /// Returns a connector without a client certificate.
    pub(crate) fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(TlsConnector::new(&self.certs.join("ca.pem"), None).unwrap())
    }

    /// Issues a certificate for `user`, and returns a connector that presents it.
    pub(crate) fn connector_of(&self, user: &str) -> Arc<dyn Connector> {
        let issue = ["tls", "user", user, "--dir", self.certs.to_str().unwrap()];
        let issued = run(&self.cluster.programs().kvctl, &issue);
        assert!(issued.status.success(), "{}", words(&issued));
        let file = |extension| self.certs.join(format!("user-{user}.{extension}"));
        let identity = Identity::read(&file("pem"), &file("key")).unwrap();
        Arc::new(TlsConnector::new(&self.certs.join("ca.pem"), Some(&identity)).unwrap())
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

    pub(crate) async fn add_user(&self, user: &str) {
        let (user, secret) = (user.to_owned(), Secret::Key(user.to_owned()));
        self.root.change_access(AccessChange::AddUser { user, secret }).await;
    }

    /// Lets `ci` read and write the keys below `keys`.
    pub(crate) async fn allow(&self, keys: &'static str) {
        for permission in read_and_write(keys) {
            self.root.change_access(AccessChange::Allow { role: "app".into(), permission }).await;
        }
    }

    /// Undoes [`allow`](Self::allow).
    pub(crate) async fn deny(&self, keys: &'static str) {
        for permission in read_and_write(keys) {
            self.root.change_access(AccessChange::Deny { role: "app".into(), permission }).await;
        }
    }

    /// Waits until a node's audit log has a record that `is_last` accepts, after the byte `offset`.
    ///
    /// Returns the records before that one, and moves `offset` past it.
    pub(crate) async fn audit_until(
        &self,
        id: NodeId,
        offset: &mut usize,
        is_last: impl Fn(&Value) -> bool,
    ) -> Vec<Value> {
        let path = self.cluster.root().join(format!("audit-{id}.log"));
        let found = wait_until(WAIT_LIMIT, async || {
            let text = fs::read_to_string(&path).unwrap();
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
        let (records, end) = found.await.unwrap();
        *offset = end;
        records
    }
}

fn read_and_write(keys: &'static str) -> [Permission; 2] {
    [Permission::Read(prefix(keys)), Permission::Write(prefix(keys))]
}
