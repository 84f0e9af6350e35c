//! Parses the `tls.*` settings that are not plain values, and checks that they fit together.

use std::path::Path;

use crate::tls::PeerVerify;
use kv_net::Port;

use super::{ListenAddress, Scheme, TlsConfig, setting::Draft};

/// The name of a setting, and whether it is set.
type Condition = (&'static str, bool);

const PEER_VERIFY: [(&str, PeerVerify); 4] = [
    ("host", PeerVerify::Host),
    ("ca", PeerVerify::Ca),
    ("server", PeerVerify::Server),
    ("none", PeerVerify::None),
];

pub(super) fn parse_peer_verify(text: &str) -> Result<PeerVerify, String> {
    let found = PEER_VERIFY.into_iter().find(|(name, _value)| *name == text);
    let invalid = || format!("invalid value `{text}`: expected host, ca, server or none");
    found.map(|(_name, value)| value).ok_or_else(invalid)
}

pub(super) fn show_peer_verify(value: PeerVerify) -> Option<String> {
    PEER_VERIFY.into_iter().find(|(_name, it)| *it == value).map(|(name, _)| name.to_owned())
}

/// Returns the TLS settings, if there is a certificate.
pub(super) fn finish(tls: &TlsConfig) -> Option<TlsConfig> {
    (is_set(&tls.cert) || is_set(&tls.peer_cert)).then(|| tls.clone())
}

fn is_set(file: &Path) -> bool {
    !file.as_os_str().is_empty()
}

/// Reports settings that would have no effect without others, so that no restriction is silently ignored.
pub(super) fn check(draft: &Draft, found: &mut Vec<(&'static str, String)>) {
    let (tls, policy) = (&draft.tls, draft.operations.policies().tls);
    let inherits = !policy.configures_ports_apart;
    let listen = &draft.operations.listen;
    let has_tls = |list: &[ListenAddress]| {
        list.iter().any(|it| matches!(it.scheme, Scheme::Tls | Scheme::Both))
    };
    let (cert, key) = (("tls.cert", is_set(&tls.cert)), ("tls.key", is_set(&tls.key)));
    let (ca, client_cert) = (("tls.ca", is_set(&tls.ca)), ("tls.client-cert", tls.client_cert));
    let own_cert = ("tls.peer-cert", is_set(&tls.peer_cert));
    let own_key = ("tls.peer-key", is_set(&tls.peer_key));
    let dial_cert = ("tls.peer-client-cert", is_set(&tls.peer_client_cert));
    let dial_key = ("tls.peer-client-key", is_set(&tls.peer_client_key));
    let peer_cert = (own_cert.0, own_cert.1 || inherits && cert.1);
    let is_verified = tls.peer_verify != PeerVerify::None;
    let peer_ca = ("tls.peer-ca", is_set(&tls.peer_ca) || inherits && ca.1);
    let peer_ca_if_verified = (peer_ca.0, peer_ca.1 || !is_verified);
    let verified = ("tls.peer-verify other than none", is_verified);
    let is_mutual = is_verified && tls.peer_verify != PeerVerify::Server;
    let mutual =
        if is_verified { ("tls.peer-verify other than server", is_mutual) } else { verified };
    let mandatory = (client_cert.0, client_cert.1 || policy.ca_requires_certificate);
    let has_peers = draft.join || draft.cluster.as_ref().is_some_and(|members| members.len() > 1);
    let required_ca = (ca.0, !has_peers || tls.speaks_tls(Port::Peer, policy) || ca.1);
    let rules: [(Condition, &[Condition]); 20] = [
        (cert, &[key]),
        (key, &[cert]),
        ((ca.0, ca.1 && (!inherits || !own_cert.1)), &[cert, key]),
        (("tls.required", tls.required), &[cert, key, required_ca]),
        (client_cert, &[cert, key, ca]),
        (("tls.crl", is_set(&tls.crl)), &[ca]),
        (("tls.allowed-cn", !tls.allowed_cn.is_empty()), &[ca, mandatory]),
        (("tls.allowed-hosts", !tls.allowed_hosts.is_empty()), &[ca, mandatory]),
        (own_cert, &[own_key, peer_ca_if_verified]),
        (own_key, &[own_cert]),
        (dial_cert, &[dial_key, peer_cert, peer_ca_if_verified]),
        (dial_key, &[dial_cert]),
        (("tls.peer-ca", is_set(&tls.peer_ca)), &[peer_cert, verified]),
        (("tls.peer-crl", is_set(&tls.peer_crl)), &[peer_ca, mutual]),
        (("tls.peer-allowed-cn", !tls.peer_allowed_cn.is_empty()), &[peer_ca, mutual]),
        (("tls.peer-allowed-hosts", !tls.peer_allowed_hosts.is_empty()), &[peer_ca, mutual]),
        (("node.listen-client", has_tls(&listen.client)), &[cert, key]),
        (("http.separate", has_tls(&listen.http)), &[cert, key]),
        (("http.listen", has_tls(&listen.probes)), &[cert, key]),
        (("node.listen-peer", has_tls(&listen.peer)), &[peer_cert, peer_ca_if_verified]),
    ];
    // A missing setting is reported once, for the first that needs it.
    let mut reported = Vec::new();
    for ((name, _is_set), needs) in rules.into_iter().filter(|((_name, is_set), _)| *is_set) {
        let missing = needs.iter().filter(|(name, is_met)| !is_met && !reported.contains(name));
        let missing: Vec<&str> = missing.map(|(name, _is_met)| *name).collect();
        if !missing.is_empty() {
            let subject = if name.starts_with("tls.") { "" } else { " with TLS" };
            found.push((name, format!("{name}{subject} needs {} as well", missing.join(" and "))));
            reported.extend(missing);
        }
    }
    if let Err(message) = tls.protocols.check() {
        let has_suites = !tls.protocols.cipher_suites.is_empty();
        found.push((if has_suites { "tls.cipher-suites" } else { "tls.min-version" }, message));
    }
}
