//! [`Secured`]: a cluster of processes with TLS, users, an audit log of writes and a quota.

use std::{path::PathBuf, sync::Arc};

use kv_client::tls::{Identity, TlsConnector};
use kv_test_client::{FrontEnd, Session};
use raft_core::NodeId;
use raft_rpc::Connector;
use tests::{cluster::Cluster, process::run, programs};

use crate::tls::{arguments, certificates, words};

const QUOTA_BYTES: usize = 1 << 20;

/// It has the users of [`Session::enable_users`].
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
        cluster.kill_all();
        cluster.start_all();
        let leader = cluster.wait_for_agreement().await.node;
        let entry = cluster.others(leader).first().copied().unwrap_or(leader);

        cluster.wait_for_equal_states().await;

        let connector = Arc::new(TlsConnector::new(&certs.join("ca.pem"), None).unwrap());
        let mut root = Session::connect(FrontEnd::Native, connector, cluster.endpoint(entry)).await;
        root.enable_users().await;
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
}
