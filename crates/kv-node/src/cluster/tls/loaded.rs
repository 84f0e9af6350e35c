//! [`Loaded`]: one version of a node's TLS files, and the checks of its own certificates.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use kv_config::{
    policies::TlsPolicy,
    tls::{PeerVerify, PortConfig, TlsConfig},
};
use kv_net::{
    Port,
    tls::{
        Certificate, Holder, Identity, Revocations, TlsAcceptor, TlsConnector, TlsError,
        TrustedCas, Validity, Verifier,
    },
};
use kv_types::OwnCertificate;
use raft_core::NodeId;

use super::host_rule::HostRule;

#[derive(Debug, Default)]
pub(super) struct Loaded {
    pub(super) clients: Option<TlsAcceptor>,
    pub(super) peers: Option<TlsAcceptor>,
    pub(super) dialler: Option<TlsConnector>,
    /// The warnings about keys that all users can read.
    pub(super) exposed: Vec<String>,
    /// The CAs behind each item of `own`.
    pub(super) authorities: Vec<OwnCertificate>,
    own: Vec<Own>,
    /// The verifier of each port that has a CA.
    verifiers: Vec<Verifier>,
    /// Every certificate that the node depends on, with its description.
    lifetimes: Vec<(String, Validity)>,
}

/// One use of a certificate of this node.
#[derive(Debug)]
struct Own {
    usage: Usage,
    identity: Identity,
    verifier: Option<Verifier>,
    /// The reason why the CA of its port does not vouch for it.
    unsigned: Option<String>,
    validities: Vec<Validity>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Usage {
    AcceptingClients,
    AcceptingPeers,
    DiallingPeers,
}

/// A reason why others may refuse a certificate of this node.
#[derive(Debug)]
pub(super) struct TlsProblem {
    pub(super) usage: Usage,
    pub(super) kind: TlsProblemKind,
    pub(super) text: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TlsProblemKind {
    Holder,
    Issuer,
    KeyUsage,
    Time,
    Revoked,
    NotAllowed,
    Host,
}

/// The identity and addresses that this node's certificates must match, as far as they are known.
#[derive(Clone, Default, Debug)]
pub(crate) struct Expected {
    pub(crate) node: Option<NodeId>,
    pub(crate) client_addr: Option<String>,
    pub(crate) peer_addr: Option<String>,
    pub(crate) has_peers: bool,
}

impl Loaded {
    /// Reads the files. Both arrays have an item for the client port, and one for the peer port.
    pub(super) fn read(
        config: &TlsConfig,
        policy: TlsPolicy,
        [for_clients, for_peers]: [Option<Arc<Revocations>>; 2],
        trusted: &[Arc<TrustedCas>; 2],
    ) -> Result<Self, TlsError> {
        let mut this = Self::default();
        if let Some(port) = config.port(Port::Client, policy) {
            let verifier = this.verifier(&port, for_clients, &trusted[0])?;
            let own = this.identity(Usage::AcceptingClients, &port, verifier.as_ref())?;
            let acceptor = TlsAcceptor::new(
                &own,
                verifier.as_ref(),
                policy.ca_requires_certificate,
                &port.protocols,
            )?;
            this.clients = Some(acceptor);
        }
        if let Some(port) = config.port(Port::Peer, policy) {
            let verifier = this.verifier(&port, for_peers, &trusted[1])?;
            let own = this.identity(Usage::AcceptingPeers, &port, verifier.as_ref())?;
            let of_diallers =
                verifier.as_ref().filter(|_| config.peer_verify != PeerVerify::Server);
            this.peers = Some(TlsAcceptor::new(&own, of_diallers, true, &port.protocols)?);
            let own = this.identity(Usage::DiallingPeers, &port, of_diallers)?;
            this.dialler =
                Some(TlsConnector::to_peers(&own, verifier.as_ref(), &config.protocols)?);
        }
        Ok(this)
    }

    fn verifier(
        &mut self,
        port: &PortConfig<'_>,
        revocations: Option<Arc<Revocations>>,
        trusted: &Arc<TrustedCas>,
    ) -> Result<Option<Verifier>, TlsError> {
        let Some(ca) = port.ca else { return Ok(None) };
        let mut verifier = Verifier::new(ca)?;
        (verifier.grace, verifier.revocations) = (port.grace, revocations);
        verifier.trusted = Some(Arc::clone(trusted));
        verifier.allowed_common_names = port.allowed_cn.to_vec();
        verifier.allowed_hosts = port.allowed_hosts.to_vec();
        self.lifetimes
            .extend(verifier.validity().map(|it| (format!("the CA in {}", ca.display()), it)));
        self.verifiers.push(verifier.clone());
        Ok(Some(verifier))
    }

    /// Ends the open connections that these CAs do not vouch for, and returns their number.
    pub(super) fn end_distrusted(&self) -> usize {
        self.verifiers.iter().filter_map(|it| Some(it.trusted.as_ref()?.replace(it))).sum()
    }

    fn identity(
        &mut self,
        usage: Usage,
        port: &PortConfig<'_>,
        verifier: Option<&Verifier>,
    ) -> Result<Identity, TlsError> {
        let (cert, key) =
            port.dialling.filter(|_| usage == Usage::DiallingPeers).unwrap_or(port.identity);
        let (identity, exposed) = Identity::read_any_mode(cert, key)?;
        let exposed = exposed.map(|it| it.to_string()).filter(|it| !self.exposed.contains(it));
        self.exposed.extend(exposed);
        let ca = port.ca.map(PathBuf::from).unwrap_or_default();
        let (validities, unsigned) = match verifier.map(|it| it.path(identity.certificate())) {
            Some(Ok(path)) => (path, None),
            Some(Err(reason)) => (
                identity.validities(),
                Some(format!("{reason} (checked against {})", ca.display())),
            ),
            None => (identity.validities(), None),
        };
        for (depth, validity) in validities.iter().enumerate() {
            let what = match depth {
                0 => format!("the certificate of this node in {}", cert.display()),
                _ => format!("a CA in the chain of {}", cert.display()),
            };
            self.lifetimes.push((what, *validity));
        }
        self.authorities.push(OwnCertificate {
            issuer: identity.certificate().issuer.clone(),
            trusted: verifier.map(Verifier::authorities).unwrap_or_default(),
        });
        let verifier = verifier.cloned();
        self.own.push(Own { usage, identity: identity.clone(), verifier, unsigned, validities });
        Ok(identity)
    }

    /// Returns the earliest expiry, in Unix seconds.
    pub(super) fn expires_at(&self) -> Option<u64> {
        self.lifetimes.iter().map(|(_what, validity)| validity.not_after).min()
    }

    /// Describes the certificate whose renewal is most urgent, if one is overdue at `now`.
    pub(super) fn overdue(&self, now: u64) -> Option<String> {
        let overdue = self.lifetimes.iter().filter(|(_what, it)| it.overdue_at() <= now);
        let (what, validity) = overdue.min_by_key(|(_what, it)| it.not_after)?;
        let when = expiry_text(*validity, now);
        let is_own = |it: &&Own| what.ends_with(&*it.identity.file().to_string_lossy());
        let remedy = match self.own.iter().find(is_own).is_some_and(Own::is_generated) {
            true => "restart the node, which then signs a new one",
            false => "renew it with `kvctl tls node` or your own CA",
        };
        Some(format!("{what} {when}: {remedy}"))
    }

    /// Returns the file of the certificate for clients, if that is not valid for the host of `address`.
    pub(super) fn lacking(&self, address: &str) -> Option<&Path> {
        let own = self.own.iter().find(|it| it.usage == Usage::AcceptingClients)?;
        (!own.is_generated() && !own.identity.certificate().fits(address))
            .then(|| own.identity.file())
    }

    /// Returns whether the certificate for peers has a `kv://` URI.
    pub(super) fn names_node(&self) -> bool {
        self.own.iter().any(|it| it.usage == Usage::DiallingPeers && it.identity.holder.is_some())
    }

    /// Returns the certificates for accepting and for dialling peers.
    pub(super) fn for_peers(&self) -> Option<(&Certificate, &Certificate)> {
        let of = |usage| Some(self.own.iter().find(|it| it.usage == usage)?.identity.certificate());
        of(Usage::AcceptingPeers).zip(of(Usage::DiallingPeers))
    }

    pub(super) fn problems(
        &self,
        rule: HostRule,
        expected: &Expected,
        now: u64,
    ) -> Vec<TlsProblem> {
        self.own.iter().flat_map(|own| own.problems(rule, expected, now)).collect()
    }
}

impl Own {
    /// Returns whether the node has signed the certificate itself, as etcd's `--auto-tls` and `--peer-auto-tls` ask.
    fn is_generated(&self) -> bool {
        self.identity.file().ancestors().nth(2).is_some_and(|it| it.ends_with("fixtures"))
    }

    fn problems(&self, rule: HostRule, expected: &Expected, now: u64) -> Vec<TlsProblem> {
        let (usage, certificate) = (self.usage, self.identity.certificate());
        let mut problems = Vec::new();
        let mut add = |kind, text: &str| {
            let text = format!("{} {text}", self.identity.file().display());
            problems.push(TlsProblem { usage, kind, text });
        };
        match (&certificate.holder, expected.node.map(Holder::Node)) {
            (Some(found), Some(own)) if *found != own => {
                add(
                    TlsProblemKind::Holder,
                    &format!("is the certificate of {found}, but this is {own}"),
                );
            }
            (Some(found @ Holder::User(_)), None) => {
                add(
                    TlsProblemKind::Holder,
                    &format!("is the certificate of {found}, not of a node"),
                );
            }
            (Some(_) | None, _) => {}
        }
        if usage != Usage::DiallingPeers && !certificate.is_for_servers {
            add(TlsProblemKind::KeyUsage, "lacks the extended key usage serverAuth");
        }
        if usage == Usage::DiallingPeers && self.verifier.is_some() && !certificate.is_for_clients {
            add(
                TlsProblemKind::KeyUsage,
                "lacks the extended key usage clientAuth, which peers need",
            );
        }
        if let Some(reason) = &self.unsigned {
            add(TlsProblemKind::Issuer, reason);
        }
        if self.validities.iter().any(|it| it.not_after < now) {
            add(TlsProblemKind::Time, "has expired, or a CA in its chain has");
        } else if self.validities.iter().any(|it| it.not_before > now) {
            add(TlsProblemKind::Time, "is not valid yet");
        }
        let for_peers = self.verifier.as_ref().filter(|_| usage != Usage::AcceptingClients);
        if for_peers.is_some_and(|it| it.is_revoked(certificate)) {
            add(TlsProblemKind::Revoked, "is revoked");
        }
        if for_peers.is_some_and(|it| !it.allows(certificate)) {
            add(TlsProblemKind::NotAllowed, "has none of the names that are allowed for peers");
        }
        let address = match usage {
            _ if certificate.holder.is_some() => None,
            Usage::AcceptingClients => expected.client_addr.as_ref(),
            Usage::AcceptingPeers => for_peers.and(expected.peer_addr.as_ref()),
            Usage::DiallingPeers => {
                expected.peer_addr.as_ref().filter(|it| !rule.permits(certificate, it))
            }
        };
        if let Some(address) = address.filter(|address| !certificate.fits(address)) {
            let text =
                format!("is the certificate of {certificate}, but this node is at {address}");
            add(TlsProblemKind::Host, &text);
        }
        problems
    }
}

/// Describes the end of a certificate's validity, as a phrase that follows its name.
pub(crate) fn expiry_text(validity: Validity, now: u64) -> String {
    match validity.not_after.saturating_sub(now) {
        0 => "has expired".to_owned(),
        left @ ..7_200 => format!("expires in {} minutes", left / 60),
        left @ ..172_800 => format!("expires in {} hours", left / 3_600),
        left => format!("expires in {} days", left / 86_400),
    }
}
