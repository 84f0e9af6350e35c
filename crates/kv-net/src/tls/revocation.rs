//! [`Revocations`]: certificate revocation lists.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::RwLock;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, pem::PemObject as _};
use x509_parser::{extensions::X509Extension, x509::X509Name};

use super::{
    REVOKED, TlsError,
    certificate::authority_key_id,
    connections::Connections,
    extensions::parse,
    files::{failed, unusable, without_bom},
};

/// The certificate revocation lists in a file: one in DER format, or any number in PEM format.
///
/// A list applies to the certificates of its own issuer. The file is trusted as the CA file is, so signatures are not checked,
/// and a list stays in force after its `nextUpdate`.
#[derive(Debug)]
pub struct Revocations {
    file: PathBuf,
    lists: RwLock<Vec<List>>,
    pub(super) connections: Connections,
}

#[derive(Debug)]
struct List {
    issuer: Issuer,
    serials: BTreeSet<Vec<u8>>,
}

#[derive(Debug)]
struct Issuer {
    name: String,
    key_id: Option<String>,
}

impl Issuer {
    fn new(name: &X509Name<'_>, extensions: &[X509Extension<'_>]) -> Self {
        Self { name: name.to_string().to_lowercase(), key_id: authority_key_id(extensions) }
    }

    /// A CA and its successor often have the same name, so their keys decide if both are known.
    fn is_same(&self, other: &Self) -> bool {
        match (&self.key_id, &other.key_id) {
            (Some(own), Some(theirs)) => own == theirs,
            _ => self.name == other.name,
        }
    }
}

impl Revocations {
    /// Reads the lists in `file`.
    ///
    /// # Errors
    /// Fails if the file is unreadable or holds no valid list.
    pub fn read(file: &Path) -> Result<Arc<Self>, TlsError> {
        let lists = RwLock::new(read_lists(file)?);
        Ok(Arc::new(Self { file: file.to_owned(), lists, connections: Connections::default() }))
    }

    /// Returns the path of the file.
    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Reads the file again, and ends the connections whose certificates are now revoked. Returns their number.
    ///
    /// # Errors
    /// See [`Revocations::read`]. The previous lists then stay in force.
    pub fn reload(&self) -> Result<usize, TlsError> {
        let lists = read_lists(&self.file)?;
        *self.lists.write() = lists;
        Ok(self.connections.end(REVOKED, |certificate, _side| self.contains(certificate.chain())))
    }

    /// Returns whether any certificate of `chain` is revoked.
    pub(super) fn contains(&self, chain: &[CertificateDer<'_>]) -> bool {
        let lists = self.lists.read();
        chain.iter().filter_map(|der| parse(der).ok()).any(|certificate| {
            let issuer = Issuer::new(certificate.issuer(), certificate.extensions());
            let serial = certificate.serial.to_bytes_be();
            lists.iter().any(|list| list.issuer.is_same(&issuer) && list.serials.contains(&serial))
        })
    }
}

fn read_lists(file: &Path) -> Result<Vec<List>, TlsError> {
    let bytes = std::fs::read(file).map_err(failed(file))?;
    let lists: Result<Vec<_>, _> =
        CertificateRevocationListDer::pem_slice_iter(&without_bom(&bytes)).collect();
    let mut lists = lists.map_err(|error| unusable(file, &error))?;
    if lists.is_empty() {
        lists.push(bytes.into());
    }
    let read = |der: &CertificateRevocationListDer<'_>| {
        let Ok(([], list)) = x509_parser::parse_x509_crl(der) else {
            return Err(unusable(file, &"not a certificate revocation list in PEM or DER format"));
        };
        let serials = list.iter_revoked_certificates().map(|it| it.serial().to_bytes_be());
        Ok(List {
            issuer: Issuer::new(list.issuer(), list.extensions()),
            serials: serials.collect(),
        })
    };
    lists.iter().map(read).collect()
}
