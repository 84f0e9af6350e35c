//! Nodes that respond but cannot be used: they share no protocol version with this client, belong to another cluster,
//! disagree with it on TLS, or cannot be logged in to.
//!
//! A client stays with the first cluster that it connects to. Another cluster can replace it at the same addresses: `kv-server
//! recover` creates one with a new id, which the handshake refuses. A cluster recreated with empty directories and the same
//! members has the same id, but its nodes have new storage ids, which never change within a cluster.

use std::io;

use kv_types::Fault;
use raft_rpc::{ClusterId, ConnectError, HandshakeError, NoCommonVersion, Refusal};

use crate::error::{Effect, Error, ErrorKind};
use crate::net::transport::secret_withheld;

/// The reason why a node that responds cannot be used.
#[derive(Clone, Debug)]
pub(crate) enum Incompatible {
    /// It has no protocol version in common with this client.
    Program(NoCommonVersion),
    /// It belongs to another cluster.
    Cluster { theirs: ClusterId, ours: ClusterId },
    /// It refuses the login of this client.
    Login(Fault),
    /// Logging in would send a secret to another machine unencrypted.
    Plaintext,
    /// One side refuses the other's certificate, or only one uses TLS. Holds the description.
    Tls(String),
}

impl Incompatible {
    /// Classifies a failed handshake, whichever side refused it.
    pub(crate) fn of(error: &ConnectError, ours: Option<ClusterId>) -> Option<Self> {
        if let Some(programs) = error.no_common_version() {
            return Some(Self::Program(programs.clone()));
        }
        // A client that has been connected keeps trying instead, since a renewal may be under way.
        if ours.is_none() && is_tls_refusal(error) {
            return Some(Self::Tls(error.to_string()));
        }
        let Some(Refusal::Cluster { found, expected }) = error.refusal() else { return None };
        let ours = ours?;
        let theirs = if found == ours.0 { expected } else { found };
        Some(Self::Cluster { theirs: ClusterId(theirs), ours })
    }

    /// Describes why there is no connection.
    pub(crate) fn failure(&self, address: &str) -> String {
        match self {
            Self::Program(programs) => format!("{address}: {programs}"),
            Self::Login(error) => format!("{address}: {error}"),
            Self::Plaintext => secret_withheld(address).to_string(),
            Self::Tls(failure) => failure.clone(),
            Self::Cluster { theirs, ours } => {
                format!(
                    "{address} belongs to cluster {theirs}, but this client uses cluster {ours}"
                )
            }
        }
    }

    /// Returns the error for a call that needed this node. `program` names the client in the message.
    pub(crate) fn error(&self, address: &str, program: &str) -> Error {
        match self {
            Self::Program(programs) => {
                let (theirs, ours) = (&programs.theirs, &programs.ours);
                Error::new(
                    ErrorKind::Protocol,
                    Effect::None,
                    format!(
                        "{address} (release {}) speaks protocol versions {}, this {program} ({}) {}",
                        theirs.release, theirs.versions, ours.release, ours.versions
                    ),
                    programs.remedy(program),
                )
            }
            Self::Login(error) => Error::from_wire(error, Effect::None),
            Self::Plaintext => secret_withheld(address),
            Self::Tls(failure) => Error::new(
                ErrorKind::Unavailable,
                Effect::None,
                failure.clone(),
                "the node is up, but TLS failed: check the CA and the client certificate (--tls-ca, --tls-cert, --tls-key)",
            )
            .retryable(false),
            Self::Cluster { .. } => Error::new(
                ErrorKind::AnotherCluster,
                Effect::None,
                self.failure(address),
                "if the cluster was recreated or recovered, restart this program; otherwise, check the addresses",
            ),
        }
    }
}

fn is_tls_refusal(error: &ConnectError) -> bool {
    // rustls reports its own errors as invalid data. With TLS 1.3, the refusal of a client arrives after the TLS handshake.
    let (ConnectError::Io { source, .. }
    | ConnectError::Handshake { source: HandshakeError::Io(source), .. }) = error
    else {
        return error.refusal() == Some(Refusal::TLS_REQUIRED);
    };
    source.kind() == io::ErrorKind::InvalidData
}

/// Returns the error for a call that refers to a revision of the previous cluster.
pub(crate) fn recreated() -> Error {
    Error::new(
        ErrorKind::AnotherCluster,
        Effect::None,
        "the cluster was recreated, so revisions of the old cluster are no longer valid",
        "start again from the current state of the cluster",
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::{FutureExt as _, StreamExt as _};
    use kv_types::{Request, Revision};
    use tokio::time::{Instant, sleep, timeout};

    use super::*;
    use crate::error::Result;
    use crate::fake::{Act, Fake};
    use crate::{Client, Consistency, prefix};

    async fn client(fake: &Fake) -> Result<Client> {
        let connector = fake.connector().await;
        Client::builder().connector(connector).endpoints(fake.addresses()).connect_lazily()
    }

    #[tokio::test(start_paused = true)]
    async fn recreated_cluster_invalidates_revisions() -> Result<()> {
        let fake = Fake::new(3);
        let kv = client(&fake).await?;
        for number in 0..5 {
            kv.put("key", number.to_string()).await?;
        }
        let mut watch = kv.watch(prefix("key")).from_revision(Revision(7)).await?;
        fake.script(1, [Act::Never]);
        assert!(watch.next().now_or_never().is_none(), "nothing has happened");
        // The paused clock advances only when all tasks are idle, so the node has the request afterwards.
        sleep(Duration::from_millis(1)).await;
        fake.recreate(ClusterId(7));
        let started = Instant::now();
        let ended = timeout(Duration::from_secs(60), watch.next()).await;
        let ended = ended.expect("the watch ends").transpose();
        assert_eq!(ended.expect_err("the cluster was replaced").kind(), ErrorKind::AnotherCluster);
        assert!(started.elapsed() < Duration::from_secs(1), "does not wait for the long poll");
        // Calls that do not depend on old revisions continue with the new cluster.
        assert_eq!(kv.put("key", "new").await?.revision, Revision(2));
        let read = kv.get("key").consistency(Consistency::Session).await?;
        assert!(read.is_some_and(|found| found.value == "new"), "reads its own write");
        let seen = fake.cluster.seen.lock();
        let Some(Request::Get(last)) = seen.last().map(|seen| &seen.request.request) else {
            panic!("a read came last")
        };
        assert_eq!(last.consistency, kv_types::Consistency::AtLeast(Revision(2)));
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn other_cluster_id_fails_immediately() -> Result<()> {
        let fake = Fake::new(3);
        let kv = client(&fake).await?;
        kv.put("key", "value").await?;
        fake.recreate(ClusterId(8));
        let started = Instant::now();
        let error = kv.get("key").await.expect_err("the cluster was replaced");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::AnotherCluster, Effect::None));
        let (theirs, ours) = (ClusterId(8), ClusterId(7));
        let text = format!("belongs to cluster {theirs}, but this client uses cluster {ours}");
        assert!(error.to_string().ends_with(&text), "{error}");
        assert!(started.elapsed() < Duration::from_secs(1), "fails without retries");
        Ok(())
    }
}
