//! [`Authority`]: a CA that issues a cluster's certificates into a directory.
//!
//! ```text
//! ca.pem      the CA certificate, distributed to every node and client
//! ca.key      the CA key, whose holder can impersonate any node
//! node-1.pem  node-1.key  user-alice.pem  user-alice.key  …
//! ```

use std::{
    fs::{self, Permissions},
    io::{self, Write as _},
    net::IpAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType, date_time_ymd,
};

use super::{
    Holder, TlsError,
    files::{failed, unusable},
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const CA_DAYS: u32 = 3650;
const CERTIFICATE_DAYS: u32 = 365;
const CA_KEY: &str = "ca.key";

/// A CA that signs the certificates of all nodes and clients.
#[derive(Debug)]
pub struct Authority {
    directory: PathBuf,
    issuer: Issuer<'static, KeyPair>,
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
        if key_file.exists() {
            return Err(unusable(&key_file, &"there is an authority already"));
        }
        let key = KeyPair::generate().map_err(|error| unusable(&key_file, &error))?;
        let params = authority();
        let cert = params.self_signed(&key).map_err(|error| unusable(&key_file, &error))?;
        write(&key_file, &key.serialize_pem(), 0o600)?;
        write(&directory.join(Self::CERTIFICATE), &cert.pem(), 0o644)?;
        Ok(Self { directory: directory.to_owned(), issuer: Issuer::new(params, key) })
    }

    /// Opens the CA in `directory`.
    ///
    /// # Errors
    /// Fails if the CA key cannot be read or parsed.
    pub fn open(directory: &Path) -> Result<Self, TlsError> {
        let key_file = directory.join(CA_KEY);
        let pem = fs::read_to_string(&key_file).map_err(failed(&key_file))?;
        let key = KeyPair::from_pem(&pem).map_err(|error| unusable(&key_file, &error))?;
        Ok(Self { directory: directory.to_owned(), issuer: Issuer::new(authority(), key) })
    }

    /// Issues a certificate and key for `holder`, replacing any existing files, and returns their paths. `hosts` are
    /// DNS names or IP addresses, for clients that verify the address they dial.
    ///
    /// # Errors
    /// Fails if a host is invalid, or on an I/O error.
    pub fn sign(&self, holder: &Holder, hosts: &[String]) -> Result<[PathBuf; 2], TlsError> {
        let name = match holder {
            Holder::Node(id) => format!("node-{id}"),
            Holder::User(name) => format!("user-{name}"),
        };
        let [cert_file, key_file] =
            ["pem", "key"].map(|ending| self.directory.join(format!("{name}.{ending}")));
        let mut params = validity(CERTIFICATE_DAYS);
        params.distinguished_name = distinguished_name(&name);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let bad = |name: &str| unusable(&cert_file, &format!("{name:?} is no host name"));
        let uri = holder.to_string().try_into().map_err(|_not_ascii| bad(&name))?;
        params.subject_alt_names.push(SanType::URI(uri));
        for host in hosts {
            params.subject_alt_names.push(match host.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => {
                    SanType::DnsName(host.clone().try_into().map_err(|_not_ascii| bad(host))?)
                }
            });
        }
        let failed = |error| unusable(&cert_file, &error);
        let key = KeyPair::generate().map_err(failed)?;
        let cert = params.signed_by(&key, &self.issuer).map_err(failed)?;
        write(&key_file, &key.serialize_pem(), 0o600)?;
        write(&cert_file, &cert.pem(), 0o644)?;
        Ok([cert_file, key_file])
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
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = date_time_ymd(1970, 1, 1) + now;
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days);
    params
}

/// Replaces a file atomically.
fn write(file: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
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
