//! Certificates from OpenSSL, as an operator's own CA would issue them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::tls::words;

/// The extensions of a certificate for a node on this machine.
pub(crate) const NODE: &str = "subjectAltName=IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth";
/// The extensions of kubeadm's certificate for the API server.
pub(crate) const CLIENT: &str = "extendedKeyUsage=clientAuth";
pub(crate) const CA: &str = "basicConstraints=critical,CA:true\nkeyUsage=keyCertSign,cRLSign";

const SETTINGS: &str = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nnew_certs_dir=.\nserial=serial\ndefault_md=sha256\n\
    unique_subject=no\npolicy=any\n[any]\ncommonName=supplied\n";

/// A directory in which `NAME.pem` has the common name `NAME` and the key `NAME.key`.
pub(crate) struct Pki(PathBuf);

impl Pki {
    /// Creates the directory `pki` in `root`, with the CA `ca`.
    pub(crate) fn new(root: &Path) -> Self {
        let this = Self(root.join("pki"));
        fs::create_dir(&this.0).unwrap();
        fs::write(this.file("settings"), SETTINGS).unwrap();
        fs::write(this.file("index"), "").unwrap();
        this.issue("ca", "ca", CA);
        this
    }

    pub(crate) fn file(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    /// Runs `openssl` in the directory, and returns its output.
    pub(crate) fn openssl(&self, arguments: &str) -> String {
        let output = Command::new("openssl")
            .args(arguments.split(' '))
            .current_dir(&self.0)
            .output()
            .unwrap();
        assert!(output.status.success(), "openssl {arguments}: {}", words(&output));
        words(&output)
    }

    pub(crate) fn issue(&self, name: &str, issuer: &str, extensions: &str) {
        self.issue_for("-days 365", name, issuer, extensions);
    }

    /// Issues a certificate with the `validity` options of `openssl ca`. An existing key is reused.
    pub(crate) fn issue_for(&self, validity: &str, name: &str, issuer: &str, extensions: &str) {
        fs::write(self.file("extensions"), extensions).unwrap();
        if !self.0.join(format!("{name}.key")).exists() {
            self.openssl(&format!("ecparam -name prime256v1 -genkey -out {name}.key"));
        }
        self.openssl(&format!("req -new -key {name}.key -subj /CN={name} -out request"));
        let signer =
            if name == issuer { "-selfsign".to_owned() } else { format!("-cert {issuer}.pem") };
        self.openssl(&format!(
            "ca -batch -notext -rand_serial -config settings {signer} -keyfile {issuer}.key -in request \
             -extfile extensions {validity} -out {name}.pem"
        ));
    }

    /// Revokes `names`, and writes the list of `ca` to `crl.pem`.
    pub(crate) fn revoke(&self, names: &[&str]) {
        let ca = "ca -config settings -cert ca.pem -keyfile ca.key";
        for name in names {
            self.openssl(&format!("{ca} -revoke {name}.pem"));
        }
        self.openssl(&format!("{ca} -gencrl -crldays 1 -out crl.pem"));
    }

    /// Splits a command line, and replaces each `@FILE` with the path of that file.
    pub(crate) fn arguments(&self, line: &str) -> Vec<String> {
        let expand =
            |word: &str| word.strip_prefix('@').map_or(word.to_owned(), |it| self.file(it));
        line.split_whitespace().map(expand).collect()
    }
}

pub(crate) fn borrowed(arguments: &[String]) -> Vec<&str> {
    arguments.iter().map(String::as_str).collect()
}
