//! Checks a connection against the settings, also while it is open, and a peer against its certificate.

use std::{future::pending, sync::Arc};

use kv_net::{Port, tls::Holder};
use kv_node::cluster::tls::listener::Anonymous;
use kv_service::{ConnInfo, Transport};
use kv_telemetry::certified::Presented;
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
                match self.service.view().with_requirements(|it| it.anonymous(remote.arrival(port)))
                {
                    Anonymous::Admitted => Trust::Sufficient,
                    Anonymous::NeedsTls => Trust::NoTls,
                    Anonymous::NeedsCertificate => Trust::NoCertificate,
                }
            }
        }
    }

    /// Returns whether a client must wait until authentication is enabled.
    pub(super) fn awaits_auth(&self, remote: &Remote) -> bool {
        let (view, arrival) = (self.service.view(), remote.arrival(Port::Client));
        let has_certificate = matches!(remote.transport, Transport::Tls(Some(_)));
        !view.is_auth_enabled()
            && remote.transport != Transport::Local
            && view.with_requirements(|it| it.needs_login(arrival, has_certificate))
    }

    /// Returns a test for whether a client that is admitted now must connect again, after a reload or a change to the cluster.
    pub(super) fn withdrawal<'a>(
        &'a self,
        remote: &'a Remote,
        conn: &'a ConnInfo,
    ) -> impl Fn() -> bool + 'a {
        let login_terms = move || {
            let settings = self.service.view().settings();
            (settings.auth.token.clone(), conn.is_secure() || settings.accepts_plaintext_secrets())
        };
        let (tokens, took_secrets) = login_terms();
        move || {
            let has_login_lapsed = || {
                let (current, takes_secrets) = login_terms();
                current != tokens || took_secrets && !takes_secrets
            };
            self.trust(remote, Port::Client) != Trust::Sufficient
                || self.awaits_auth(remote)
                || conn.has_logged_in() && has_login_lapsed()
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
            let client = CertifiedClient {
                name: certificate.subject.user.clone().unwrap_or_else(|| certificate.to_string()),
                address: address.to_string(),
                issuer: certificate.issuer.clone(),
                idle_ms: 0,
            };
            let presented =
                Presented::new(client, certificate.validity, kv_runtime::unix_time().as_secs());
            let _open = self.telemetry.certified.connected(presented);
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
