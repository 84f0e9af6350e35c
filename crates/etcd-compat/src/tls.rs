//! Translates the TLS flags, and creates the certificates of `--auto-tls` and `--peer-auto-tls`.

use std::{
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use kv_config::tls::{TlsConfig, system_cas};
use kv_net::tls::{Identity, self_sign};
use kv_types::units::host_of;
use lsm_store::vfs::{RealVfs, create_dir_durable};

use super::translation::Translation;

/// Settings, and the flags whose values they take unchanged.
const COPIED: [(&str, &str); 16] = [
    ("tls.cert", "cert-file"),
    ("tls.key", "key-file"),
    ("tls.ca", "trusted-ca-file"),
    ("tls.crl", "client-crl-file"),
    ("tls.allowed-cn", "client-cert-allowed-cn"),
    ("tls.allowed-hosts", "client-cert-allowed-hostname"),
    ("tls.peer-cert", "peer-cert-file"),
    ("tls.peer-key", "peer-key-file"),
    ("tls.peer-client-cert", "peer-client-cert-file"),
    ("tls.peer-client-key", "peer-client-key-file"),
    ("tls.peer-ca", "peer-trusted-ca-file"),
    ("tls.peer-crl", "peer-crl-file"),
    ("tls.peer-allowed-cn", "peer-cert-allowed-cn"),
    ("tls.peer-allowed-hosts", "peer-cert-allowed-hostname"),
    ("tls.cipher-suites", "cipher-suites"),
    ("tls.max-version", "tls-max-version"),
];

/// The flags that only take effect if peers present certificates.
const PEER_RESTRICTIONS: [&str; 4] =
    ["peer-trusted-ca-file", "peer-crl-file", "peer-cert-allowed-cn", "peer-cert-allowed-hostname"];

/// A self-signed certificate that must exist before the node starts. It is where etcd keeps it, since scripts read it.
#[derive(Debug)]
pub(super) struct SelfSigned {
    directory: PathBuf,
    hosts: Vec<String>,
    years: u32,
}

impl SelfSigned {
    fn files(&self) -> [PathBuf; 2] {
        ["cert.pem", "key.pem"].map(|name| self.directory.join(name))
    }

    /// Creates the certificate, unless there is one that is usable and not about to expire.
    pub(super) fn create(&self) -> Result<(), String> {
        let [cert, key] = self.files();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let is_fresh = |it: Identity| it.validities().iter().all(|it| now < it.overdue_at());
        if Identity::read(&cert, &key).is_ok_and(is_fresh) {
            return Ok(());
        }
        create_dir_durable(&RealVfs, &self.directory)
            .map_err(|error| format!("cannot create {}: {error}", self.directory.display()))?;
        self_sign(&cert, &key, &self.hosts, self.years * 365).map_err(|error| error.to_string())
    }

    /// Creates the certificate below `scratch` instead, and points `config` there.
    pub(super) fn rehearse(&self, scratch: &Path, config: &mut TlsConfig) -> Result<(), String> {
        let directory = scratch.join(self.directory.file_name().unwrap_or_default());
        let stand_in = Self { directory, hosts: self.hosts.clone(), ..*self };
        for file in [&mut config.cert, &mut config.key, &mut config.peer_cert, &mut config.peer_key]
        {
            if let Ok(name) = file.strip_prefix(&self.directory) {
                *file = stand_in.directory.join(name);
            }
        }
        stand_in.create()
    }
}

/// Returns the certificates to create.
pub(super) fn translate(to: &mut Translation, data_dir: &Path) -> Vec<SelfSigned> {
    for (setting, flag) in COPIED {
        to.copy(setting, flag);
    }
    to.copy("tls.min-version", "tls-min-version");
    to.copy("tls.client-cert", "client-cert-auth");
    // etcd accepts no expired certificate.
    to.set("tls.grace", "0s", "peer-cert-file");
    if is_set(to, "client-cert-file") != is_set(to, "client-key-file") {
        to.error(
            "client-cert-file",
            "client-cert-file and client-key-file belong together".to_owned(),
        );
    } else if is_set(to, "client-cert-file") {
        to.warn("client-cert-file", "not needed, since the JSON gateway does not dial this node");
    }
    if is_set(to, "peer-cert-allowed-cn") && is_set(to, "peer-cert-allowed-hostname") {
        let message = "peer-cert-allowed-cn and peer-cert-allowed-hostname are mutually exclusive";
        to.error("peer-cert-allowed-cn", message.to_owned());
    }
    let client =
        self_signed(to, data_dir, "client", ["auto-tls", "cert-file", "listen-client-urls"]);
    let peer =
        self_signed(to, data_dir, "peer", ["peer-auto-tls", "peer-cert-file", "listen-peer-urls"]);
    let skips_hosts = is_on(to, "peer-skip-client-san-verification");
    let authenticates_peers = is_on(to, "peer-client-cert-auth");
    let restricts_peers = authenticates_peers || PEER_RESTRICTIONS.iter().any(|it| is_set(to, it));
    if peer.is_some() {
        to.set("tls.peer-verify", "none", "peer-auto-tls");
    } else if is_set(to, "peer-cert-file") && !restricts_peers {
        to.set("tls.peer-verify", "server", "peer-client-cert-auth");
        let message =
            "peers that connect are not authenticated, as in etcd: set peer-trusted-ca-file";
        to.warn("peer-cert-file", message);
    } else if skips_hosts {
        to.set("tls.peer-verify", "ca", "peer-skip-client-san-verification");
    }
    if authenticates_peers && !is_set(to, "peer-cert-file") {
        let message = "peers can only be authenticated with peer-cert-file and peer-key-file";
        to.error("peer-client-cert-auth", message.to_owned());
    }
    if is_on(to, "client-cert-auth") && !is_set(to, "trusted-ca-file") {
        trust_system(to, "tls.ca", "client-cert-auth", "trusted-ca-file");
    }
    if is_set(to, "peer-cert-file") && !is_set(to, "peer-trusted-ca-file") {
        trust_system(to, "tls.peer-ca", "peer-cert-file", "peer-trusted-ca-file");
    }
    for (ca, urls) in
        [("trusted-ca-file", "listen-client-urls"), ("peer-trusted-ca-file", "listen-peer-urls")]
    {
        let is_plain = |url: &str| url.starts_with("http:") || url.starts_with("unix:");
        if is_set(to, ca) && to.text(urls).split(',').any(is_plain) {
            to.warn(urls, "a URL without TLS is exempt from certificates, as in etcd");
        }
    }
    client.into_iter().chain(peer).collect()
}

fn is_set(to: &mut Translation, flag: &'static str) -> bool {
    !to.text(flag).is_empty()
}

fn is_on(to: &mut Translation, flag: &'static str) -> bool {
    to.text(flag) == "true"
}

fn self_signed(
    to: &mut Translation,
    data_dir: &Path,
    port: &str,
    [auto, cert_file, urls]: [&'static str; 3],
) -> Option<SelfSigned> {
    const VALIDITY: &str = "self-signed-cert-validity";
    to.text(VALIDITY);
    if !is_on(to, auto) {
        return None;
    }
    if is_set(to, cert_file) {
        to.warn(auto, &format!("has no effect, because {cert_file} is set"));
        return None;
    }
    let years: u32 = to.number(VALIDITY)?;
    if !(1..=1_000).contains(&years) {
        to.error(VALIDITY, format!("invalid validity {years}: expected 1 to 1000 years"));
    }
    let urls = to.text(urls);
    let hosts = urls.split(',').filter(|url| url.starts_with("http")).map(host_of);
    let made = SelfSigned {
        directory: data_dir.join("fixtures").join(port),
        hosts: hosts.collect(),
        years,
    };
    let (prefix, [cert, key]) = (auto.trim_end_matches("auto-tls"), made.files());
    to.set(&format!("tls.{prefix}cert"), cert.display(), auto);
    to.set(&format!("tls.{prefix}key"), key.display(), auto);
    Some(made)
}

/// Sets `setting` to the system's CAs, because `flag` needs a CA and `missing` was not given.
fn trust_system(to: &mut Translation, setting: &str, flag: &'static str, missing: &str) {
    match system_cas() {
        Some(file) => {
            to.set(setting, file.display(), flag);
            to.warn(flag, &format!("without {missing}, every CA in {} is trusted", file.display()));
        }
        None => {
            to.error(flag, format!("needs {missing}, since this system has no CA certificates"))
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_config::tls::PeerVerify;
    use kv_net::Port;

    use crate::tests::{assert_refused, configs};

    const PEER: &str = "--peer-cert-file p.crt --peer-key-file p.key --peer-trusted-ca-file ca.crt";

    #[test]
    fn ports_are_independent() {
        let tls = |arguments: &str| configs(arguments, &[]).1.tls.unwrap();
        let serves =
            |arguments| [Port::Client, Port::Peer].map(|it| tls(arguments).serves(it, true));
        assert_eq!(serves("--cert-file a --key-file b --trusted-ca-file c"), [true, false]);
        assert_eq!(serves(PEER), [false, true]);
        assert_eq!(serves("--auto-tls --peer-auto-tls"), [true, true]);
        assert_eq!(tls(&format!("{PEER} --peer-auto-tls")).peer_verify, PeerVerify::Host);
        assert!(tls(PEER).grace.is_zero());
    }

    #[test]
    fn restrictions_are_never_ignored() {
        for (arguments, expected) in [
            ("--client-cert-auth --trusted-ca-file c", "needs --cert-file"),
            ("--auto-tls --client-crl-file c", "needs --trusted-ca-file"),
            ("--auto-tls --client-cert-allowed-hostname h", "needs --trusted-ca-file"),
            ("--peer-auto-tls --peer-client-cert-auth", "can only be authenticated"),
            ("--peer-auto-tls --peer-trusted-ca-file c", "needs tls.peer-verify"),
            ("--peer-auto-tls --peer-cert-allowed-cn a", "needs --peer-trusted-ca-file"),
            ("--peer-auto-tls --peer-crl-file a", "needs --peer-trusted-ca-file"),
            (
                "--listen-client-urls https://localhost:1 --advertise-client-urls https://a:1",
                "needs --cert-file",
            ),
            ("--auto-tls --self-signed-cert-validity 0", "invalid validity"),
            ("--tls-min-version TLS1.3 --tls-max-version TLS1.2", "is greater than max version"),
            ("--tls-min-version TLS1.1", "unexpected TLS version"),
            ("--cipher-suites TLS_NONE", "unexpected TLS cipher suite"),
        ] {
            assert_refused(arguments, &[], expected);
        }
    }
}
