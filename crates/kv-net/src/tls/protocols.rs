//! [`Protocols`]: the permitted TLS versions and cipher suites.

use std::{fmt, str::FromStr, sync::Arc};

use rustls::{
    SupportedCipherSuite, SupportedProtocolVersion,
    crypto::CryptoProvider,
    version::{TLS12, TLS13},
};

use super::provider;

/// Suites that etcd's `--cipher-suites` accepts, and that have no effect here: those of TLS 1.3 are always enabled,
/// as in etcd, and the others are never offered.
const OTHER_SUITES: [&str; 19] = [
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

/// A version of TLS.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Version {
    /// TLS 1.2
    Tls12,
    /// TLS 1.3
    Tls13,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tls12 => "TLS1.2",
            Self::Tls13 => "TLS1.3",
        })
    }
}

impl FromStr for Version {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "TLS1.2" | "1.2" => Ok(Self::Tls12),
            "TLS1.3" | "1.3" => Ok(Self::Tls13),
            _ => Err(format!("unexpected TLS version {text:?}: expected TLS1.2 or TLS1.3")),
        }
    }
}

/// The permitted TLS versions and cipher suites.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Protocols {
    /// The lowest version.
    pub min: Version,
    /// The highest version.
    pub max: Version,
    /// The IANA names of the permitted TLS 1.2 cipher suites. If empty, all supported ones are.
    pub cipher_suites: Vec<String>,
}

impl Default for Protocols {
    fn default() -> Self {
        Self { min: Version::Tls12, max: Version::Tls13, cipher_suites: Vec::new() }
    }
}

impl Protocols {
    /// Checks that the names are known, and that a handshake is possible.
    ///
    /// # Errors
    /// Returns a description of the problem.
    pub fn check(&self) -> Result<(), String> {
        self.select().map(drop)
    }

    pub(super) fn select(
        &self,
    ) -> Result<(Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>), String> {
        let Self { min, max, cipher_suites: names } = self;
        if min > max {
            return Err(format!("min version ({min}) is greater than max version ({max})"));
        }
        if *min == Version::Tls13 && !names.is_empty() {
            return Err("cipher suites cannot be configured when only TLS1.3 is enabled".to_owned());
        }
        let mut provider = provider();
        let is_known = |name: &&String| {
            OTHER_SUITES.contains(&name.as_str())
                || provider.cipher_suites.iter().any(|suite| is_named(suite, name))
        };
        if let Some(name) = names.iter().find(|name| !is_known(name)) {
            return Err(format!("unexpected TLS cipher suite {name:?}"));
        }
        provider.cipher_suites.retain(|suite| match suite.tls13() {
            Some(_) => *max == Version::Tls13,
            None => {
                *min == Version::Tls12
                    && (names.is_empty() || names.iter().any(|name| is_named(suite, name)))
            }
        });
        let mut versions = vec![&TLS13, &TLS12];
        versions.retain(|version| provider.cipher_suites.iter().any(|it| it.version() == *version));
        if versions.is_empty() {
            let fix = "add an ECDHE suite with AES-GCM or ChaCha20-Poly1305";
            return Err(format!("none of the cipher suites is supported: {fix}"));
        }
        Ok((Arc::new(provider), versions))
    }
}

fn is_named(suite: &SupportedCipherSuite, name: &str) -> bool {
    // Go also knows the ChaCha20 suites by a shorter name.
    let is_short =
        |full: &str| name.ends_with("POLY1305") && full.strip_suffix("_SHA256") == Some(name);
    suite.suite().as_str().is_some_and(|full| full == name || is_short(full))
}
