//! Checks a connection against the TLS settings, and a peer against its certificate.

use std::{future::pending, sync::Arc};

use kv_net::{Port, tls::Holder};
use kv_node::cluster::tls::listener::{Anonymous, Requirements};
use kv_service::Transport;
use kv_types::CertifiedClient;
use raft_rpc::{Hello, Refusal, Refused};

use crate::server::{
    http::Trust,
    listen::{accept::Acceptor, socket::Remote},
};

impl Acceptor {
    /// Returns whether a connection is as secure as the settings require.
    pub(super) fn trust(&self, remote: &Remote, port: Port) -> Trust {
        match remote.transport {
            Transport::Tls(Some(ref certificate))
                if port == Port::Client && self.service.view().is_revoked(certificate) =>
            {
                Trust::Revoked
            }
            Transport::Local | Transport::Tls(Some(_)) => Trust::Sufficient,
            Transport::Loopback | Transport::Plaintext | Transport::Tls(None) => {
                let requirements = Requirements {
                    tls: self.tls.as_deref(),
                    cluster_requires_tls: self.service.view().requires_tls(),
                };
                match requirements.anonymous(port, remote.scheme, !remote.lacks_tls()) {
                    Anonymous::Admitted => Trust::Sufficient,
                    Anonymous::NeedsTls => Trust::NoTls,
                    Anonymous::NeedsCertificate => Trust::NoCertificate,
                }
            }
        }
    }

    /// Checks that `trust` is sufficient, and that a peer is the node that it claims to be.
    pub(super) async fn check_trust(
        &self,
        trust: Trust,
        port: Port,
        theirs: &Hello,
        remote: &Remote,
    ) -> Result<(), Refused> {
        let checked = match (trust.refusal_reason(), port, &remote.transport) {
            (Some(reason), ..) => Err(reason.to_owned()),
            (None, Port::Peer, Transport::Tls(Some(certificate))) => {
                self.peers.authenticate(certificate, theirs, &remote.address).await
            }
            (None, ..) => Ok(()),
        };
        checked.map_err(|reason| Refused { refusal: Refusal::TLS_REQUIRED, advice: Some(reason) })
    }

    /// Lists a client's certificate among those in use, and completes when its connection must end: the certificate has been
    /// revoked, or it gives all permissions and its member has been removed.
    pub(super) fn certificate_lapsed(&self, remote: &Remote) -> impl Future<Output = ()> + use<'_> {
        let (transport, address) = (remote.transport.clone(), Arc::clone(&remote.address));
        async move {
            let Transport::Tls(Some(certificate)) = transport else { return pending().await };
            let _open = self.telemetry.certified.connected(CertifiedClient {
                name: certificate.subject.user.clone().unwrap_or_else(|| certificate.to_string()),
                address: address.to_string(),
                issuer: certificate.issuer.clone(),
                idle_ms: 0,
            });
            let view = self.service.view();
            let member_left = async {
                let Some(Holder::Node(node)) = certificate.holder else { return pending().await };
                view.left(node).await;
            };
            kv_runtime::select! {
                () = self.wait_for_access(|| view.is_revoked(&certificate)) => {}
                () = member_left => {}
            }
        }
    }
}
