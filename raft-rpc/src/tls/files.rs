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
    #[error("{} can be read by every user of this machine: chmod 600 it", file.display())]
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
        let checked = CertifiedKey::from_der(chain.clone(), private.clone_key(), &provider());
        if checked.is_err() {
            return Err(TlsError::Mismatch { key: key.to_owned(), cert: cert.to_owned() });
        }
        let holder = chain.first().and_then(Holder::of);
        Ok(Self { chain, key: Arc::new(private), holder })
    }
}

impl Identity {
    /// Returns the certificate's expiry in Unix seconds, or `None` if no CA in `roots` signed it.
    pub(super) fn expires_at(&self, roots: &RootCertStore) -> Option<u64> {
        // webpki has no accessor for the expiry, but reports it when verification at a distant time fails.
        const FAR: Duration = Duration::from_secs(20_000_000_000);
        let (own, between) = self.chain.split_first()?;
        let own = webpki::EndEntityCert::try_from(own).ok()?;
        let checked = own.verify_for_usage(
            provider().signature_verification_algorithms.all,
            &roots.roots,
            between,
            UnixTime::since_unix_epoch(FAR),
            webpki::KeyUsage::client_auth(),
            None,
            None,
        );
        let webpki::Error::CertExpired { not_after, .. } = checked.err()? else { return None };
        Some(not_after.as_secs())
    }
}

/// Reads the CA certificates in a file.
pub(super) fn authorities(ca: &Path) -> Result<Arc<RootCertStore>, TlsError> {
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
