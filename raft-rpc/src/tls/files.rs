//! Loads certificates, keys and CAs from PEM files.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject as _},
    sign::CertifiedKey,
};

use super::{Holder, provider};

const UNSUPPORTED_KEY: &str = "the key is malformed or of an unsupported type, such as ECDSA P-521: reissue the \
    certificate with an ECDSA P-256 or P-384, Ed25519, or RSA key of 2048 to 4096 bits";
const UNSUPPORTED_VERSION: &str = "only X.509 v3 certificates are supported: reissue this one with a subjectAltName \
    extension, which makes it v3";

/// An error in a certificate or key file. Each message is a single line that names the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The file cannot be read or written.
    #[error("{}: {source}", file.display())]
    File {
        /// The path of the file.
        file: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file lacks the expected PEM section.
    #[error("{} holds no {what} in PEM format", file.display())]
    Missing {
        /// The path of the file.
        file: PathBuf,
        /// The missing item: `certificate` or `private key`.
        what: &'static str,
    },
    /// The key is accessible to all users, who could impersonate its owner.
    #[error(
        "{} can be read by every user of this machine: chmod 600 it, or for a Kubernetes Secret set `defaultMode: 0440` on the volume and `fsGroup` on the pod",
        file.display()
    )]
    Exposed {
        /// The path of the key.
        file: PathBuf,
    },
    /// The key does not match the certificate.
    #[error("{} does not belong to the certificate in {}", key.display(), cert.display())]
    Mismatch {
        /// The path of the key.
        key: PathBuf,
        /// The path of the certificate.
        cert: PathBuf,
    },
    /// The file's contents cannot be used for TLS.
    #[error("{}: {reason}", file.display())]
    Unusable {
        /// The path of the file.
        file: PathBuf,
        /// A description of the problem.
        reason: String,
    },
}

/// A certificate chain and its private key.
#[derive(Clone, Debug)]
pub struct Identity {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: Arc<PrivateKeyDer<'static>>,
    /// The node or user that the certificate identifies.
    pub holder: Option<Holder>,
}

impl Identity {
    /// Reads a certificate and its key, and checks that they match.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if either file is unreadable or unusable, or if the key is world-readable.
    pub fn read(cert: &Path, key: &Path) -> Result<Self, TlsError> {
        let chain = certificates(cert)?;
        let mode = fs::metadata(key).map_err(failed(key))?.permissions().mode();
        if mode & 0o007 > 0 {
            return Err(TlsError::Exposed { file: key.to_owned() });
        }
        let pem = fs::read(key).map_err(failed(key))?;
        let missing = |_none| TlsError::Missing { file: key.to_owned(), what: "private key" };
        let private = PrivateKeyDer::from_pem_slice(&pem).map_err(missing)?;
        if let Some(leaf) = chain.first() {
            check_certificate(cert, leaf)?;
        }
        CertifiedKey::from_der(chain.clone(), private.clone_key(), &provider()).map_err(
            |error| {
                // The certificate parses, so any other error is about the key alone.
                if matches!(error, rustls::Error::InconsistentKeys(_)) {
                    TlsError::Mismatch { key: key.to_owned(), cert: cert.to_owned() }
                } else {
                    unusable(key, &UNSUPPORTED_KEY)
                }
            },
        )?;
        let holder = chain.first().and_then(Holder::of);
        Ok(Self { chain, key: Arc::new(private), holder })
    }
}

impl Identity {
    /// Returns the certificate's expiry in Unix seconds, or `None` if no CA in `roots` signed it.
    pub(super) fn expires_at(&self, roots: &RootCertStore) -> Option<u64> {
        // webpki has no accessor for the expiry, but reports it when verification at a distant time fails.
        const FAR_FUTURE: Duration = Duration::from_secs(20_000_000_000);
        let (own, intermediates) = self.chain.split_first()?;
        let own = webpki::EndEntityCert::try_from(own).ok()?;
        let checked = own.verify_for_usage(
            provider().signature_verification_algorithms.all,
            &roots.roots,
            intermediates,
            UnixTime::since_unix_epoch(FAR_FUTURE),
            webpki::KeyUsage::client_auth(),
            None,
            None,
        );
        let webpki::Error::CertExpired { not_after, .. } = checked.err()? else { return None };
        Some(not_after.as_secs())
    }
}

/// Checks that rustls can parse an end-entity certificate.
fn check_certificate(file: &Path, certificate: &CertificateDer<'_>) -> Result<(), TlsError> {
    match webpki::EndEntityCert::try_from(certificate) {
        Ok(_) => Ok(()),
        Err(webpki::Error::UnsupportedCertVersion) => Err(unusable(file, &UNSUPPORTED_VERSION)),
        Err(error) => Err(unusable(file, &format!("cannot parse the certificate: {error}"))),
    }
}

/// Reads the CA certificates in a file.
pub(super) fn read_roots(ca: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca)? {
        roots.add(certificate).map_err(|error| unusable(ca, &error))?;
    }
    Ok(Arc::new(roots))
}

pub(super) fn unusable(file: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError::Unusable { file: file.to_owned(), reason: error.to_string() }
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let pem = fs::read(file).map_err(failed(file))?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let found = found.map_err(|error| unusable(file, &error))?;
    if found.is_empty() {
        return Err(TlsError::Missing { file: file.to_owned(), what: "certificate" });
    }
    Ok(found)
}

pub(super) fn failed(file: &Path) -> impl Fn(io::Error) -> TlsError {
    move |source| TlsError::File { file: file.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    // Throwaway pairs from OpenSSL, because rcgen can generate neither kind.
    const P521_CERT: &str = "\
-----BEGIN CERTIFICATE-----
MIIB0DCCATGgAwIBAgIUTaxPx0YTLtBilqDVZCcUe8djA44wCgYIKoZIzj0EAwIw
DDEKMAgGA1UEAwwBdDAgFw0yNjEyMjUxODU4MDdaGA8yMTI2MTIwMTE4NTgwN1ow
DDEKMAgGA1UEAwwBdDCBmzAQBgcqhkjOPQIBBgUrgQQAIwOBhgAEAPIHlQfVXOVr
h1YVPRmPSgClMobviftVwCqePG5t5d19QmG+WGsw9kTBb0Ppl2iH8p4GZ3VD1s6f
sixxQTklejUEADYLs1IkQEu6/ZAhuvvmEbu+7CnoJccqdrM/Jwm5xHouSgQpj/Md
TryUGwiEW7HyRWi+MCDI3hWqusWlszhoiHZBoywwKjAJBgNVHRMEAjAAMB0GA1Ud
DgQWBBQa7haqyfTdH/J/LiymdeDBKfh/NjAKBggqhkjOPQQDAgOBjAAwgYgCQgGS
X0Kr1N1WjS4+F/2xqoIm11JzGipe0m23ad1jxG/i8jUkJs6OZ/A+nWHw3HH6fhqM
Ir/TyHIYZnK8vsmh9F2E+gJCAMg+fDBvlHQHO3/3FcEoTzMylHsugJ4kdJqX0/p+
Rqs76e9zhHB8ZRrTe+6yCXRhDKlST8k8+ztT/FRvfDfLMXvb
-----END CERTIFICATE-----
";
    const P521_KEY: &str = "\
-----BEGIN EC PRIVATE KEY-----
MIHcAgEBBEIA+7roA88sjhO3VMPbghkTYSozrSO9WArivYx0z7utm4jYP2ZpC7Eh
oWAQlGkWAVQOU/YF7ZYE/3IgyHr5pftYn2ugBwYFK4EEACOhgYkDgYYABADyB5UH
1Vzla4dWFT0Zj0oApTKG74n7VcAqnjxubeXdfUJhvlhrMPZEwW9D6Zdoh/KeBmd1
Q9bOn7IscUE5JXo1BAA2C7NSJEBLuv2QIbr75hG7vuwp6CXHKnazPycJucR6LkoE
KY/zHU68lBsIhFux8kVovjAgyN4VqrrFpbM4aIh2QQ==
-----END EC PRIVATE KEY-----
";
    const V1_CERT: &str = "\
-----BEGIN CERTIFICATE-----
MIHUMIGHAhRlDuXoHf25x8JUFt52z0piECgmfzAFBgMrZXAwDDEKMAgGA1UEAwwB
dDAgFw0yNjEyMjUxODU4MDdaGA8yMTI2MTIwMTE4NTgwN1owDDEKMAgGA1UEAwwB
dDAqMAUGAytlcAMhAH7Fv3/kg8OWyFd4JWxGeqxNN4U/QqjDq491WRihMKOSMAUG
AytlcANBANJ3jfe0589SSW95qG695Mv9yC2UgPOzOhE+Eb15WmOyeXRAhQ9azZuu
UGxogggmUKse7RpLMT6qYJ68cQ0C+wE=
-----END CERTIFICATE-----
";
    const V1_KEY: &str = "\
-----BEGIN PRIVATE KEY-----
MC4CAQAwBQYDK2VwBCIEIBfoJKbhIkaXy8c7QW7WxFNTYbKVwcNKIUAZevsSIz8X
-----END PRIVATE KEY-----
";

    fn generate() -> (String, String) {
        let key = KeyPair::generate().unwrap();
        (CertificateParams::default().self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    fn read(cert: &str, key: &str, key_mode: u32) -> Result<Identity, String> {
        let dir = tempfile::tempdir().unwrap();
        let (cert_file, key_file) = (dir.path().join("own.pem"), dir.path().join("own.key"));
        fs::write(&cert_file, cert).unwrap();
        fs::write(&key_file, key).unwrap();
        fs::set_permissions(&key_file, fs::Permissions::from_mode(key_mode)).unwrap();
        Identity::read(&cert_file, &key_file).map_err(|error| error.to_string())
    }

    #[test]
    fn errors_name_the_file_and_the_cause() {
        let ((cert, key), (_, other_key)) = (generate(), generate());
        let garbage = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        for (cert, key, expected) in [
            (P521_CERT, P521_KEY, "own.key: the key is malformed or of an unsupported type"),
            (V1_CERT, V1_KEY, "own.pem: only X.509 v3 certificates are supported: reissue"),
            (garbage, &key, "own.pem: cannot parse the certificate"),
            (&cert, &other_key, "own.key does not belong to the certificate"),
        ] {
            let error = read(cert, key, 0o600).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn world_readable_key_error_suggests_a_mode_that_works() {
        let (cert, key) = generate();
        let error = read(&cert, &key, 0o644).unwrap_err();
        assert!(error.contains("chmod 600") && error.contains("`defaultMode: 0440`"), "{error}");
        read(&cert, &key, 0o440).unwrap();
    }
}
