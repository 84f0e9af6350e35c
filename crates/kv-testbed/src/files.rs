//! [`Files`]: certificates and audit logs, which a node keeps outside its simulated disk.

use std::{path::PathBuf, sync::Arc};

use kv_net::{
    Connector,
    tls::{Authority, Holder, Identity, TlsConnector},
};
use kv_server::config::TlsConfig;
use raft_core::NodeId;
use tempfile::TempDir;

/// A real directory with a CA.
pub(crate) struct Files {
    directory: TempDir,
    authority: Authority,
}

impl Files {
    pub(crate) fn new() -> Self {
        let directory = TempDir::new().expect("a temporary directory");
        Self { authority: Authority::create(directory.path()).expect("it is writable"), directory }
    }

    pub(crate) fn audit_log(&self, id: u64) -> PathBuf {
        self.directory.path().join(format!("audit-{id}.log"))
    }

    /// Issues a certificate for a node, and sets the paths in `tls`.
    pub(crate) fn certify(&self, id: NodeId, tls: &mut TlsConfig) {
        ([tls.cert, tls.key], tls.ca) = (self.issue(&Holder::Node(id)), self.ca());
    }

    pub(crate) fn connector(&self, user: Option<&str>, plain: Arc<dyn Connector>) -> TlsConnector {
        let identity = user.map(|user| {
            let [cert, key] = self.issue(&Holder::User(user.to_owned()));
            Identity::read(&cert, &key).expect("it was just issued")
        });
        TlsConnector::new(&self.ca(), identity.as_ref()).expect("the CA is valid").over(plain)
    }

    fn issue(&self, holder: &Holder) -> [PathBuf; 2] {
        self.authority.sign(holder, &[]).expect("the directory is writable")
    }

    fn ca(&self) -> PathBuf {
        self.directory.path().join("ca.pem")
    }
}
