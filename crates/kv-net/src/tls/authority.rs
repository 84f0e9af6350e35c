//! [`Authority`]: a CA that issues a cluster's certificates into a directory.
//!
//! ```text
//! ca.pem      the CA certificate, distributed to every node and client
//! ca.key      the CA key, whose holder can impersonate any node
//! node-1.pem  node-1.key  user-alice.pem  user-alice.key  …
//! ```

use std::{
    fs::{self, Permissions},
    hash::{DefaultHasher, Hasher as _},
    io::{self, Write as _},
    net::IpAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SignatureAlgorithm, date_time_ymd,
};
use rustls::{
    SignatureScheme,
    sign::{Signer, SigningKey},
};
use x509_parser::{prelude::FromDer as _, x509::SubjectPublicKeyInfo};

use super::{
    Certificate, Holder, TlsError, Validity, Verifier,
    certificate::{CERTIFICATE_DAYS, DAY},
    extensions::parse,
    files::{certificates, certifies, failed, private_key, unusable},
    percent_encode,
    roots::{check_time, unix_time},
};

const CA_DAYS: u32 = 3650;
const FILE_NAME_BYTES: usize = 200;
pub(super) const CA_KEY: &str = "ca.key";

/// A CA that signs the certificates of all nodes and clients.
#[derive(Debug)]
pub struct Authority {
    directory: PathBuf,
    issuer: Issuer<'static, CaKey>,
    /// Checks each new certificate. `None` if the directory holds only the key.
    verifier: Option<Verifier>,
}

impl Authority {
    /// The file name of the CA certificate.
    pub const CERTIFICATE: &str = "ca.pem";

    /// Creates a CA in `directory`, creating the directory if necessary.
    ///
    /// # Errors
    /// Fails if the directory already holds a CA, or on an I/O error.
    pub fn create(directory: &Path) -> Result<Self, TlsError> {
        fs::create_dir_all(directory).map_err(failed(directory))?;
        let key_file = directory.join(CA_KEY);
        let files = [key_file.clone(), directory.join(Self::CERTIFICATE)];
        if let Some(file) = files.iter().find(|file| file.exists()) {
            return Err(unusable(file, &"there is an authority already"));
        }
        let key = KeyPair::generate().map_err(|error| unusable(&key_file, &error))?;
        let params = authority();
        let cert = params.self_signed(&key).map_err(|error| unusable(&key_file, &error))?;
        write(&key_file, &key.serialize_pem(), 0o600)?;
        write(&directory.join(Self::CERTIFICATE), &cert.pem(), 0o644)?;
        Self::open(directory)
    }

    /// Opens the CA in `directory`, which another tool may have created.
    ///
    /// # Errors
    /// Fails if the CA key cannot be read or parsed, or does not belong to a valid CA certificate beside it.
    pub fn open(directory: &Path) -> Result<Self, TlsError> {
        let (key_file, file) = (directory.join(CA_KEY), directory.join(Self::CERTIFICATE));
        let key = private_key(&key_file)?;
        let signer =
            CaKey::new(&key).ok_or_else(|| unusable(&key_file, &"unsupported key type"))?;
        let directory = directory.to_owned();
        if !file.exists() {
            if signer.algorithm != &rcgen::PKCS_ECDSA_P256_SHA256 {
                return Err(unusable(&file, &"missing: put the certificate of the CA there"));
            }
            return Ok(Self {
                directory,
                issuer: Issuer::new(authority(), signer),
                verifier: None,
            });
        }
        let all = certificates(&file)?;
        let own = all.iter().filter(|der| certifies(der, &*key));
        let own = own.filter_map(|der| Some((der, parse(der).ok()?)));
        let Some((der, parsed)) = own.max_by_key(|(_der, it)| Validity::of(it).not_after) else {
            return Err(TlsError::Mismatch { key: key_file, cert: file });
        };
        if !parsed.is_ca() && parsed.version().0 > 0 {
            return Err(unusable(&file, &"not the certificate of a CA"));
        }
        if check_time(Validity::of(&parsed), unix_time(kv_runtime::unix_time().as_secs())).is_err()
        {
            return Err(unusable(&file, &"the CA has expired or is not valid yet"));
        }
        let issuer =
            Issuer::from_ca_cert_der(der, signer).map_err(|error| unusable(&file, &error))?;
        Ok(Self { directory, issuer, verifier: Some(Verifier::new(&file)?) })
    }

    /// Issues a certificate and key for `holder`, replacing any existing files, and returns their paths. `hosts` are
    /// DNS names or IP addresses, for clients that verify the address they dial.
    ///
    /// # Errors
    /// Fails if a host is invalid, or on an I/O error.
    pub fn sign(&self, holder: &Holder, hosts: &[String]) -> Result<[PathBuf; 2], TlsError> {
        let name = match holder {
            Holder::Node(id) => node_name(&id.to_string()),
            Holder::User(name) => {
                let name = format!("user-{}", percent_encode(name));
                // Keeps the name of a long user within the limit of file systems, and still distinct.
                match name
                    .split_at_checked(FILE_NAME_BYTES)
                    .filter(|(_start, rest)| !rest.is_empty())
                {
                    Some((start, rest)) => {
                        let mut hasher = DefaultHasher::new();
                        hasher.write(rest.as_bytes());
                        format!("{start}~{:016x}", hasher.finish())
                    }
                    None => name,
                }
            }
        };
        self.issue(&name, Some(holder), hosts)
    }

    /// Issues a certificate without a node id, which is valid for the nodes at `hosts`. `name` only names the files.
    ///
    /// # Errors
    /// See [`Authority::sign`].
    pub fn sign_hosts(&self, name: &str, hosts: &[String]) -> Result<[PathBuf; 2], TlsError> {
        self.issue(&node_name(name), None, hosts)
    }

    /// Returns the hosts in the current certificate of the node with the id or name `node`, if it has one.
    ///
    /// # Errors
    /// Fails if the certificate exists and is unreadable.
    pub fn hosts_of(&self, node: &str) -> Result<Vec<String>, TlsError> {
        let file = self.directory.join(format!("{}.pem", node_name(node)));
        if !file.exists() {
            return Ok(Vec::new());
        }
        Ok(Certificate::read(&file)?.hosts)
    }

    pub(super) fn issue(
        &self,
        name: &str,
        holder: Option<&Holder>,
        hosts: &[String],
    ) -> Result<[PathBuf; 2], TlsError> {
        let [cert_file, key_file] =
            ["pem", "key"].map(|ending| self.directory.join(format!("{name}.{ending}")));
        let failed = |error| unusable(&cert_file, &error);
        let mut params = end_entity(name, CERTIFICATE_DAYS, hosts).map_err(failed)?;
        params.use_authority_key_identifier_extension = true;
        let failed = |error| unusable(&cert_file, &error);
        if let Some(holder) = holder {
            let uri = holder.to_string().try_into().map_err(failed)?;
            params.subject_alt_names.insert(0, SanType::URI(uri));
        }
        let key = KeyPair::generate().map_err(failed)?;
        let cert = params.signed_by(&key, &self.issuer).map_err(failed)?;
        if let Some(verifier) = &self.verifier {
            let issued = Certificate::new(std::slice::from_ref(cert.der()));
            let issued = issued.map_err(|error| unusable(&cert_file, &error))?;
            verifier.path(&issued).map_err(|reason| {
                let reason = format!("cannot sign with this CA: the result {reason}");
                unusable(&self.directory.join(Self::CERTIFICATE), &reason)
            })?;
        }
        write(&key_file, &key.serialize_pem(), 0o600)?;
        write(&cert_file, &cert.pem(), 0o644)?;
        Ok([cert_file, key_file])
    }
}

/// Writes a self-signed certificate for `hosts` that is valid for `days`, and its key.
///
/// # Errors
/// Fails if a host is invalid, or on an I/O error.
pub fn self_sign(cert: &Path, key: &Path, hosts: &[String], days: u32) -> Result<(), TlsError> {
    let params = end_entity("kv-server", days, hosts).map_err(|error| unusable(cert, &error))?;
    let pair = KeyPair::generate().map_err(|error| unusable(key, &error))?;
    let signed = params.self_signed(&pair).map_err(|error| unusable(cert, &error))?;
    write(key, &pair.serialize_pem(), 0o600)?;
    write(cert, &signed.pem(), 0o644)
}

fn node_name(node: &str) -> String {
    format!("node-{}", percent_encode(node))
}

fn end_entity(name: &str, days: u32, hosts: &[String]) -> Result<CertificateParams, String> {
    let mut params = validity(days);
    params.distinguished_name = distinguished_name(name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    for host in hosts {
        let is_name = rustls::pki_types::DnsName::try_from(host.trim_start_matches("*.")).is_ok();
        params.subject_alt_names.push(match (host.parse::<IpAddr>(), host.clone().try_into()) {
            (Ok(address), _) => SanType::IpAddress(address),
            (Err(_), Ok(name)) if is_name => SanType::DnsName(name),
            (Err(_), _) => return Err(format!("{host:?} is no host name")),
        });
    }
    Ok(params)
}

/// Lets rcgen, which reads only PKCS #8, sign with any key that rustls reads.
struct CaKey {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
    public: Vec<u8>,
}

impl CaKey {
    fn new(key: &Arc<dyn SigningKey>) -> Option<Self> {
        let schemes = [
            (SignatureScheme::ECDSA_NISTP256_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256),
            (SignatureScheme::ECDSA_NISTP384_SHA384, &rcgen::PKCS_ECDSA_P384_SHA384),
            (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
            (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
        ];
        let (signer, algorithm) = (schemes.into_iter())
            .find_map(|(scheme, algorithm)| Some((key.choose_scheme(&[scheme])?, algorithm)))?;
        let der = key.public_key()?;
        let (_rest, info) = SubjectPublicKeyInfo::from_der(&der).ok()?;
        Some(Self { signer, algorithm, public: info.subject_public_key.data.to_vec() })
    }
}

impl PublicKeyData for CaKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl rcgen::SigningKey for CaKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|_error| rcgen::Error::RemoteKeyError)
    }
}

/// Returns the CA's parameters. Its name is fixed, so that the key alone is enough to sign.
fn authority() -> CertificateParams {
    let mut params = validity(CA_DAYS);
    params.distinguished_name = distinguished_name("kv-server authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn distinguished_name(name: &str) -> DistinguishedName {
    let mut distinguished_name = DistinguishedName::new();
    distinguished_name.push(DnType::CommonName, name);
    distinguished_name
}

/// Returns parameters that are valid for `days`, backdated by one day to tolerate clock skew.
fn validity(days: u32) -> CertificateParams {
    let now = kv_runtime::unix_time();
    let now = date_time_ymd(1970, 1, 1) + now;
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days);
    params
}

/// Replaces a file atomically.
pub(super) fn write(file: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    let written = || -> io::Result<()> {
        let directory = file.parent().unwrap_or(Path::new("."));
        let permissions = Permissions::from_mode(mode);
        let mut new = tempfile::Builder::new().permissions(permissions).tempfile_in(directory)?;
        new.write_all(text.as_bytes())?;
        new.as_file().sync_all()?;
        new.persist(file)?;
        Ok(())
    };
    written().map_err(failed(file))
}
