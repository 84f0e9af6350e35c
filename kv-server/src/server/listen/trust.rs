//! Checks a connection against the TLS settings, and a peer against its certificate.

use std::future::pending;

use kv_config::listen::Scheme;
use kv_net::{Port, tls::Holder};
use kv_node::service::Transport;
use raft_rpc::{Hello, Refusal, Refused};

use crate::server::{
    http::Trust,
    listen::{accept::Acceptor, socket::Remote},
};

impl Acceptor {
    /// Returns whether a connection is as secure as the settings require.
    pub(super) fn trust(&self, remote: &Remote, port: Port) -> Trust {
        let wants_certificate =
            port == Port::Client && self.tls.as_ref().is_some_and(|tls| tls.wants_client_cert());
        match remote.transport {
            Transport::Local | Transport::Tls(Some(_)) => Trust::Sufficient,
            Transport::Loopback | Transport::Plaintext
                if remote.scheme == Scheme::Tls || self.service.view().requires_tls() =>
            {
                Trust::NoTls
            }
            // As in etcd, an `http://` listener is exempt from client certificates.
            Transport::Loopback | Transport::Plaintext if remote.scheme != Scheme::Unspecified => {
                Trust::Sufficient
            }
            Transport::Loopback | Transport::Plaintext | Transport::Tls(None)
                if wants_certificate =>
            {
                Trust::NoCertificate
            }
            Transport::Loopback | Transport::Plaintext | Transport::Tls(None) => Trust::Sufficient,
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

    /// Completes when the member whose certificate gives a client all permissions is removed.
    pub(super) fn member_left(&self, transport: &Transport) -> impl Future<Output = ()> + use<'_> {
        let view = self.service.view();
        let member = if let Transport::Tls(Some(certificate)) = transport
            && let Some(Holder::Node(node)) = certificate.holder
        {
            Some(node)
        } else {
            None
        };
        async move {
            let Some(node) = member else { return pending().await };
            view.left(node).await;
        }
    }
}
