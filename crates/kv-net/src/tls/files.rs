//! Loads certificates, keys and CAs from PEM files.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject as _},
    },
    sign::{CertifiedKey, SigningKey, SingleCertAndKey},
};

use super::{Certificate, Holder, Validity, extensions::parse, provider};

const UNSUPPORTED_KEY: &str = "the key is malformed or of an unsupported type: reissue the certificate with an \
    ECDSA P-256, P-384 or P-521 key, an Ed25519 key, or an RSA key of 2048 to 8192 bits";
const ENCRYPTED_KEY: &str = "the key is encrypted: remove its passphrase with `openssl pkey`";
const BOM: &str = "\u{feff}";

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
    file: PathBuf,
    /// The key's file, unless it came from memory.
    key_file: Option<PathBuf>,
    certificate: Certificate,
    key: Arc<CertifiedKey>,
    /// The node or user that the certificate identifies.
    pub holder: Option<Holder>,
}

impl Identity {
    /// Reads a certificate and its key, and checks that they match.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if either file is unreadable or unusable, or if the key is world-readable.
    pub fn read(cert: &Path, key: &Path) -> Result<Self, TlsError> {
        let (identity, exposed) = Self::read_any_mode(cert, key)?;
        exposed.map_or(Ok(identity), Err)
    }

    /// Like [`Identity::read`], but returns [`TlsError::Exposed`] as a warning. Kubernetes mounts a Secret with mode 0644.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if either file is unreadable or unusable.
    pub fn read_any_mode(cert: &Path, key: &Path) -> Result<(Self, Option<TlsError>), TlsError> {
        let identity = Self::new((cert, certificates(cert)?), key, || private_key(key))?;
        let mode = fs::metadata(key).map_err(failed(key))?.permissions().mode();
        let identity = Self { key_file: Some(key.to_owned()), ..identity };
        Ok((identity, (mode & 0o007 > 0).then(|| TlsError::Exposed { file: key.to_owned() })))
    }

    /// Like [`Identity::read`], for a certificate and a key in memory. Errors call them `the chain` and `the key`.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if either is unusable, or if they do not match.
    pub fn from_pem(cert: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let (cert_name, key_name) = (Path::new("the chain"), Path::new("the key"));
        Self::new((cert_name, parse_certificates(cert_name, cert)?), key_name, || {
            parse_private_key(key_name, key)
        })
    }

    fn new(
        (cert, chain): (&Path, Vec<CertificateDer<'static>>),
        key: &Path,
        load_key: impl FnOnce() -> Result<Arc<dyn SigningKey>, TlsError>,
    ) -> Result<Self, TlsError> {
        let malformed = |_error| unusable(cert, &"cannot parse the certificate");
        let certificate = Certificate::new(&chain).map_err(malformed)?;
        let private = load_key()?;
        if !chain.first().is_some_and(|leaf| certifies(leaf, &*private)) {
            return Err(TlsError::Mismatch { key: key.to_owned(), cert: cert.to_owned() });
        }
        let (key, holder) =
            (Arc::new(CertifiedKey::new(chain, private)), certificate.holder.clone());
        Ok(Self { file: cert.to_owned(), key_file: None, certificate, key, holder })
    }

    /// Returns the path of the certificate.
    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Returns the paths of the certificate and the key, if they came from files.
    pub(super) fn files(&self) -> Option<[&Path; 2]> {
        Some([&self.file, self.key_file.as_deref()?])
    }

    /// Returns the certificate.
    #[must_use]
    pub const fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Returns the validities of the certificates in the file.
    #[must_use]
    pub fn validities(&self) -> Vec<Validity> {
        let parsed = self.certificate.chain().iter().filter_map(|der| parse(der).ok());
        parsed.map(|it| Validity::of(&it)).collect()
    }

    pub(super) fn algorithm(&self) -> rustls::SignatureAlgorithm {
        self.key.key.algorithm()
    }

    pub(super) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(SingleCertAndKey::from(Arc::clone(&self.key)))
    }
}

/// Returns whether `certificate` holds the public half of `key`.
pub(super) fn certifies(certificate: &CertificateDer<'_>, key: &dyn SigningKey) -> bool {
    let found = parse(certificate).ok().zip(key.public_key());
    found.is_some_and(|(certificate, key)| certificate.public_key().raw == key.as_ref())
}

/// Reads a key in PKCS #8, PKCS #1 or SEC 1 format.
pub(super) fn private_key(file: &Path) -> Result<Arc<dyn SigningKey>, TlsError> {
    parse_private_key(file, &fs::read(file).map_err(failed(file))?)
}

fn parse_private_key(file: &Path, pem: &[u8]) -> Result<Arc<dyn SigningKey>, TlsError> {
    let pem = without_bom(pem);
    let text = String::from_utf8_lossy(&pem);
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(unusable(file, &ENCRYPTED_KEY));
    }
    let missing = |_none| TlsError::Missing { file: file.to_owned(), what: "private key" };
    let key = PrivateKeyDer::from_pem_slice(&pem).map_err(missing)?;
    provider().key_provider.load_private_key(key).map_err(|_error| unusable(file, &UNSUPPORTED_KEY))
}

/// Removes byte-order marks. Concatenated files have one each.
pub(super) fn without_bom(pem: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(pem).replace(BOM, "").into_bytes()
}

pub(super) fn unusable(file: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError::Unusable { file: file.to_owned(), reason: error.to_string() }
}

pub(super) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_certificates(file, &fs::read(file).map_err(failed(file))?)
}

pub(super) fn parse_certificates(
    file: &Path,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let pem = without_bom(pem);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    if let Err(pem::Error::MissingSectionEnd { .. }) = found {
        // The library's message lists the bytes of the label as numbers.
        return Err(unusable(file, &"it is cut off before an END line"));
    }
    let found = found.map_err(|error| unusable(file, &error))?;
    if found.is_empty() {
        return Err(TlsError::Missing { file: file.to_owned(), what: "certificate" });
    }
    Ok(found)
}

pub(super) fn failed(file: &Path) -> impl Fn(io::Error) -> TlsError {
    move |source| TlsError::File { file: file.to_owned(), source }
}

impl Certificate {
    /// Reads the first certificate in a PEM file.
    ///
    /// # Errors
    /// Fails if the file is unreadable or holds no valid certificate.
    pub fn read(file: &Path) -> Result<Self, TlsError> {
        Self::new(&certificates(file)?).map_err(|error| unusable(file, &error))
    }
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
            (
                &*cert,
                &*garbage.replace("CERTIFICATE", "PRIVATE KEY"),
                "own.key: the key is malformed or of an unsupported type",
            ),
            (V1_CERT, &key, "own.key does not belong to the certificate"),
            (&cert, &key.replace("PRIVATE", "ENCRYPTED PRIVATE"), "own.key: the key is encrypted"),
            (garbage, &key, "own.pem: cannot parse the certificate"),
            (&cert, &other_key, "own.key does not belong to the certificate"),
        ] {
            let error = read(cert, key, 0o600).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn p521_key_is_read() {
        read(P521_CERT, P521_KEY, 0o600).unwrap();
    }

    #[test]
    fn files_from_windows_and_version_1_are_read() {
        let saved = |pem: &str| format!("{BOM}{}", pem.replace('\n', "\r\n"));
        let identity = read(&saved(V1_CERT).repeat(2), &saved(V1_KEY), 0o600).unwrap();
        assert_eq!(identity.validities().len(), 2);
    }

    #[test]
    fn world_readable_key_error_suggests_a_mode_that_works() {
        let (cert, key) = generate();
        let error = read(&cert, &key, 0o644).unwrap_err();
        assert!(error.contains("chmod 600") && error.contains("`defaultMode: 0440`"), "{error}");
        read(&cert, &key, 0o440).unwrap();
    }
}
