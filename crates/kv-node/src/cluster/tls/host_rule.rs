//! [`HostRule`]: whether the certificate that a peer dials with must be valid for the host of its peer address.
//!
//! etcd never compares the two, so any client of the same CA can act as a peer. This node does, except where the operator has
//! evidently issued dialling certificates that cannot pass: it then accepts those that are like its own.

use std::net::IpAddr;

use kv_config::{
    policies::TlsPolicy,
    tls::{PeerVerify, TlsConfig},
};
use kv_net::tls::Certificate;
use kv_types::units::host_of;

/// The rule is fixed at startup, so that a faulty renewal cannot relax it.
#[derive(Clone, Copy, Debug)]
pub(super) struct HostRule {
    is_checked: bool,
    accepts_no_hosts: bool,
    /// The kind of host that this node's server certificate has, and that the hosts of its dialling certificate lack.
    omitted: Option<HostKind>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum HostKind {
    Name,
    Ip,
}

impl HostKind {
    fn of(host: &str) -> Self {
        if host.parse::<IpAddr>().is_ok() { Self::Ip } else { Self::Name }
    }

    fn is_in(self, certificate: &Certificate) -> bool {
        certificate.hosts.iter().any(|host| Self::of(host) == self)
    }
}

impl HostRule {
    /// `own` are the certificates with which this node accepts and dials peers.
    pub(super) fn new(
        config: &TlsConfig,
        policy: TlsPolicy,
        own: Option<(&Certificate, &Certificate)>,
    ) -> Self {
        let mut this = Self {
            is_checked: config.peer_verify == PeerVerify::Host,
            // An allowed common name identifies a peer too.
            accepts_no_hosts: !config.peer_allowed_cn.is_empty(),
            omitted: None,
        };
        // The check of the source address takes the place of what is omitted.
        if let Some((accepting, dialling)) = own.filter(|_| policy.checks_peer_source)
            && dialling.holder.is_none()
        {
            let mut kinds = [HostKind::Name, HostKind::Ip].into_iter();
            let omitted = kinds.find(|kind| kind.is_in(accepting) && !kind.is_in(dialling));
            match dialling.hosts.is_empty() {
                true => this.accepts_no_hosts |= omitted.is_some(),
                false => this.omitted = omitted,
            }
        }
        this
    }

    /// Returns whether `certificate` is accepted for any address.
    pub(super) const fn exempts(self, certificate: &Certificate) -> bool {
        !self.is_checked || self.accepts_no_hosts && certificate.hosts.is_empty()
    }

    /// Returns whether the node at `address` may dial with `certificate`.
    pub(super) fn permits(self, certificate: &Certificate, address: &str) -> bool {
        let kind = HostKind::of(&host_of(address));
        let is_like_own =
            self.omitted == Some(kind) && !certificate.hosts.is_empty() && !kind.is_in(certificate);
        self.exempts(certificate) || is_like_own || certificate.fits(address)
    }
}
