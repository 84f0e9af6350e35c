//! [`Certificate`]: the names in a certificate, and [`Validity`]: its lifetime.

use std::{fmt, net::IpAddr, time::Duration};

use aws_lc_rs::digest::{SHA256, digest};
use kv_types::{revocation::Subject, units::host_of};
use rustls::{
    CertificateError,
    pki_types::{CertificateDer, ServerName},
};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, ParsedExtension, X509Extension},
};

use super::{
    Holder,
    extensions::{parse, relax},
};

pub(super) const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The days for which a certificate of our own CA is valid. It is also backdated by one day.
pub(super) const CERTIFICATE_DAYS: u32 = 365;

/// The end-entity certificate of a connection, with the chain that came with it.
#[derive(Clone, PartialEq, Eq)]
pub struct Certificate {
    /// Never empty.
    chain: Vec<CertificateDer<'static>>,
    /// The node or user in its `kv://` URI.
    pub holder: Option<Holder>,
    /// The common name of its subject.
    pub common_name: Option<String>,
    /// The DNS names and IP addresses among its subject alternative names.
    pub hosts: Vec<String>,
    /// Whether its extended key usage permits server authentication.
    pub is_for_servers: bool,
    /// Whether its extended key usage permits client authentication.
    pub is_for_clients: bool,
    /// The period in which it is valid.
    pub validity: Validity,
    /// The facts that revocations refer to.
    pub subject: Subject,
    /// The CA at the top of its chain, as [`TlsReport`](kv_types::TlsReport) names it.
    pub issuer: String,
    /// Whether it is the certificate of a CA.
    pub is_ca: bool,
}

impl Certificate {
    /// Parses the first certificate of `chain`.
    pub(super) fn new(chain: &[CertificateDer<'_>]) -> Result<Self, CertificateError> {
        let parsed = parse(chain.first().ok_or(CertificateError::BadEncoding)?)?;
        let malformed = |_error| CertificateError::BadEncoding;
        let names = parsed.subject_alternative_name().map_err(malformed)?;
        let (mut holder, mut hosts) = (None, Vec::new());
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            if let GeneralName::URI(uri) = name {
                holder = holder.or_else(|| uri.parse().ok());
            } else if let GeneralName::DNSName(name) = name {
                hosts.push((*name).to_owned());
            } else if let GeneralName::IPAddress(bytes) = name {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                let address = v4.or_else(|_other| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                hosts.extend(address.map(|address| address.to_string()));
            }
        }
        let usage = parsed.extended_key_usage().map_err(malformed)?.map(|usage| usage.value);
        // Of several common names, etcd uses the last.
        let common_name = parsed.subject().iter_common_name().last();
        let common_name = common_name.and_then(|it| it.as_str().ok()).filter(|it| !it.is_empty());
        let user = match &holder {
            Some(Holder::User(name)) => Some(name.clone()),
            Some(Holder::Node(_)) => None,
            None => common_name.map(str::to_owned),
        };
        let validity @ Validity { not_before, not_after } = Validity::of(&parsed);
        let lifetime = not_after.saturating_sub(not_before);
        let is_ours = holder.is_some() && lifetime == (DAY * (CERTIFICATE_DAYS + 1)).as_secs();
        let issued = not_before + if is_ours { DAY.as_secs() } else { 0 };
        let key = hex::encode(digest(&SHA256, parsed.public_key().raw).as_ref());
        let top = chain.last().and_then(|der| parse(der).ok());
        Ok(Self {
            validity,
            subject: Subject { key, user, issued },
            issuer: issuer_id(top.as_ref().unwrap_or(&parsed)),
            is_ca: parsed.is_ca(),
            chain: chain.iter().map(|it| it.clone().into_owned()).collect(),
            holder,
            common_name: common_name.map(str::to_owned),
            hosts,
            is_for_servers: usage.is_none_or(|usage| usage.any || usage.server_auth),
            is_for_clients: usage.is_none_or(|usage| usage.any || usage.client_auth),
        })
    }

    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// Returns whether the certificate is valid for the host of `address`, which is a host, `host:port` or a URL.
    #[must_use]
    pub fn fits(&self, address: &str) -> bool {
        let leaf = self.chain.first().map(|leaf| relax(leaf));
        let leaf = leaf.as_ref().and_then(|leaf| webpki::EndEntityCert::try_from(leaf).ok());
        let name = ServerName::try_from(host_of(address)).ok();
        leaf.zip(name)
            .is_some_and(|(leaf, name)| leaf.verify_is_valid_for_subject_name(&name).is_ok())
    }
}

impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.holder, &self.common_name) {
            (Some(holder), _) => return holder.fmt(f),
            (None, Some(name)) => write!(f, "{name:?}")?,
            (None, None) => f.write_str("an unnamed subject")?,
        }
        match self.hosts.is_empty() {
            true => f.write_str(" (no hosts)"),
            false => write!(f, " ({})", self.hosts.join(", ").escape_debug()),
        }
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificate({self})")
    }
}

/// Returns whether an address is known to be on this machine without a lookup.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    let host = host_of(address);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// The period in which a certificate is valid, in Unix seconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Validity {
    /// The first valid second.
    pub not_before: u64,
    /// The last valid second.
    pub not_after: u64,
}

impl Validity {
    pub(super) fn of(certificate: &X509Certificate<'_>) -> Self {
        let validity = certificate.validity();
        let [not_before, not_after] = [validity.not_before, validity.not_after]
            .map(|time| u64::try_from(time.timestamp()).unwrap_or_default());
        Self { not_before, not_after }
    }

    /// Returns the time from which renewal is overdue: 30 days before the expiry, or the last quarter of a short
    /// lifetime. Automatic renewal usually happens when a third is left.
    #[must_use]
    pub fn overdue_at(self) -> u64 {
        const MONTH: Duration = Duration::from_secs(30 * 24 * 60 * 60);
        let lifetime = self.not_after.saturating_sub(self.not_before);
        self.not_after - MONTH.as_secs().min(lifetime / 4)
    }
}

/// Returns the name of a CA in reports.
pub(super) fn authority_id(ca: &X509Certificate<'_>) -> String {
    let key_id = ca.extensions().iter().find_map(|it| {
        let ParsedExtension::SubjectKeyIdentifier(id) = it.parsed_extension() else { return None };
        Some(hex::encode(id.0))
    });
    key_id.unwrap_or_else(|| ca.subject().to_string())
}

/// Returns the [`authority_id`] of the issuer, or its distinguished name if the certificate lacks the key identifier.
fn issuer_id(certificate: &X509Certificate<'_>) -> String {
    authority_key_id(certificate.extensions()).unwrap_or_else(|| certificate.issuer().to_string())
}

/// Returns the identifier of the key that has signed a certificate or a revocation list.
pub(super) fn authority_key_id(extensions: &[X509Extension<'_>]) -> Option<String> {
    extensions.iter().find_map(|it| {
        let ParsedExtension::AuthorityKeyIdentifier(id) = it.parsed_extension() else {
            return None;
        };
        Some(hex::encode(id.key_identifier.as_ref()?.0))
    })
}
