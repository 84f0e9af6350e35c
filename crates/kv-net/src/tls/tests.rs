//! Handshakes between an acceptor and a connector, over a pipe.

use std::{fs, path::PathBuf, sync::Arc};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SanType,
    date_time_ymd,
};
use rustls::{
    pki_types::{CertificateDer, pem::PemObject as _},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{verifier::ServerVerifier, *};
use crate::{Io, Port};

// From OpenSSL, because rcgen cannot issue X.509 v1. They are valid for a century.
const V1_CA: &str = "\
-----BEGIN CERTIFICATE-----
MIIBMjCB5aADAgECAhQSSMP5VxzP5Mm34O3WcwKe0hgfvzAFBgMrZXAwDjEMMAoG
A1UEAwwDb2xkMCAXDTI2MTIyNTIxNTA0NVoYDzIxMjYxMjAxMjE1MDQ1WjAOMQww
CgYDVQQDDANvbGQwKjAFBgMrZXADIQD7D5mt0yEtFFk8sqLC+HmehbDY5HL9wgsL
VFYC/TY6P6NTMFEwHQYDVR0OBBYEFNr7Ykl1aFuQlKL0o3DN54CxJeumMB8GA1Ud
IwQYMBaAFNr7Ykl1aFuQlKL0o3DN54CxJeumMA8GA1UdEwEB/wQFMAMBAf8wBQYD
K2VwA0EAJzF6BNS8ansir+YDpfNhjgTEVllV3sQamLhl2J2mwNAfWQztbZtu5OP1
y+p2pFBQ44evy9l5IdBk13QGiY8NCg==
-----END CERTIFICATE-----
";
const V1_CERT: &str = "\
-----BEGIN CERTIFICATE-----
MIHGMHoCAQIwBQYDK2VwMA4xDDAKBgNVBAMMA29sZDAgFw0yNjEyMjUyMTUwNDVa
GA8yMTI2MDgyMzIxNTA0NVowEDEOMAwGA1UEAwwFYWxpY2UwKjAFBgMrZXADIQAs
t8bLRns8Ks746Uhxv0M9e6Snz3QXV38iv4zDkYG0DTAFBgMrZXADQQAG9Ke4kvEv
sKsfSDZah+I1tclNZ6UxICR6pFVjBNTQP5GvgnEC+F2zheGOj+v3S/AzCEpjGD+M
B2s+PcMKu3gJ
-----END CERTIFICATE-----
";
const V1_KEY: &str = "\
-----BEGIN PRIVATE KEY-----
MC4CAQAwBQYDK2VwBCIEIE8C2tm5WuJ9ybzUP3ufHGrcqLrEckhFVP4Lg9B47Zdk
-----END PRIVATE KEY-----
";

const HOUR: i32 = 1;
const DAY: i32 = 24;

struct Ca {
    directory: tempfile::TempDir,
    issuer: Issuer<'static, KeyPair>,
    /// The certificates between an end entity and the root.
    chain: String,
    root: String,
}

/// Returns parameters that are valid between two times, in hours from now.
fn params(name: &str, from: i32, until: i32) -> CertificateParams {
    let now = date_time_ymd(1970, 1, 1) + kv_runtime::unix_time();
    let at = |hours: i32| {
        let distance = Duration::from_secs(3_600) * hours.unsigned_abs();
        if hours < 0 { now - distance } else { now + distance }
    };
    let mut params = CertificateParams::new(["h".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (at(from), at(until));
    params
}

fn valid(name: &str) -> CertificateParams {
    params(name, -DAY, 365 * DAY)
}

fn as_ca(mut params: CertificateParams) -> CertificateParams {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn with_serial(mut params: CertificateParams, serial: u64) -> CertificateParams {
    params.serial_number = Some(serial.into());
    params
}

impl Ca {
    fn new() -> Self {
        Self::root(params("root", -900 * DAY, 900 * DAY))
    }

    fn root(params: CertificateParams) -> Self {
        let (params, key) = (as_ca(params), KeyPair::generate().unwrap());
        let (root, directory) =
            (params.self_signed(&key).unwrap().pem(), tempfile::tempdir().unwrap());
        Self { directory, issuer: Issuer::new(params, key), chain: String::new(), root }
    }

    fn intermediate(&self, params: CertificateParams) -> Self {
        let (params, key) = (as_ca(params), KeyPair::generate().unwrap());
        let chain = params.signed_by(&key, &self.issuer).unwrap().pem();
        let directory = tempfile::tempdir().unwrap();
        Self { directory, issuer: Issuer::new(params, key), chain, root: self.root.clone() }
    }

    fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let file = self.directory.path().join(name);
        fs::write(&file, contents).unwrap();
        file
    }

    fn read(&self, cert: &str, key: &str) -> Identity {
        Identity::read_any_mode(&self.write("own.pem", cert), &self.write("own.key", key))
            .unwrap()
            .0
    }

    fn issue(&self, params: &CertificateParams) -> Identity {
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap().pem() + &self.chain;
        self.read(&cert, &key.serialize_pem())
    }

    fn verifier(&self) -> Verifier {
        Verifier::new(&self.write("ca.pem", &self.root)).unwrap()
    }

    fn list(&self, serials: &[u64]) -> rcgen::CertificateRevocationList {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2020, 2, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).unwrap()
    }
}

type Accepted = io::Result<(Io, Option<Arc<Certificate>>)>;

async fn handshake(server: &TlsAcceptor, client: &TlsConnector) -> (Accepted, io::Result<Io>) {
    let (near, far) = tokio::io::duplex(64 << 10);
    let (accepted, dialled) =
        tokio::join!(server.accept(Box::new(far)), client.secure("h:1", Box::new(near)));
    (accepted, dialled.map(|(io, _holder)| io))
}

/// Presents `client` to an acceptor with `verifier`.
async fn present(
    client: &Identity,
    verifier: &Verifier,
    protocols: &Protocols,
) -> (Accepted, io::Result<Io>) {
    let server = Ca::new().issue(&valid("server"));
    let server = TlsAcceptor::new(&server, Some(verifier), true, protocols).unwrap();
    handshake(&server, &TlsConnector::to_peers(client, None, protocols).unwrap()).await
}

/// Returns `accepted`, or the reason why an acceptor refuses `client`.
async fn verdict(client: &Identity, verifier: &Verifier) -> String {
    let (accepted, _dialled) = present(client, verifier, &Protocols::default()).await;
    accepted.map_or_else(|error| error.to_string(), |_| "accepted".to_owned())
}

#[test]
fn holders_are_named_by_uri() {
    for text in ["kv://node/3", "kv://user/alice", "kv://user/system:node%2F%C3%A9%20100%25"] {
        assert_eq!(text.parse::<Holder>().unwrap().to_string(), text);
    }
    assert_eq!("kv://user/a%20b".parse(), Ok(Holder::User("a b".to_owned())));
    for other in
        ["kv://node/0", "kv://node/x", "kv://user/", "kv://user/%4", "kv://group/a", "https://a/b"]
    {
        assert_eq!(other.parse::<Holder>(), Err(()), "{other}");
    }
}

#[test]
fn certificate_fits_its_hosts() {
    let mut params = valid("other.test");
    let hosts = ["*.kv.test", "10.0.0.1", "::1"].map(str::to_owned);
    params.subject_alt_names = CertificateParams::new(hosts).unwrap().subject_alt_names;
    let identity = Ca::new().issue(&params);
    for address in ["a.kv.test", "A.kv.test:1", "https://10.0.0.1:2380/", "[::1]:1", "::1"] {
        assert!(identity.certificate().fits(address), "{address}");
    }
    for address in ["kv.test:1", "a.b.kv.test:1", "10.0.0.2:1", "other.test:1", ""] {
        assert!(!identity.certificate().fits(address), "{address}");
    }
}

#[tokio::test]
async fn grace_covers_the_whole_chain_and_short_lifetimes() {
    let (ca, old) = (Ca::new(), |name, hours: i32| params(name, -400 * DAY, -hours));
    let (middle, expired_ca) = (ca.intermediate(old("middle", DAY)), Ca::root(old("root", DAY)));
    let long = params("a", -30 * DAY, 30 * DAY);
    for (ca, params, within_grace) in [
        (&ca, old("a", 6 * DAY), "accepted"),
        (&ca, old("a", 8 * DAY), "its certificate has expired"),
        (&ca, params("a", -2 * HOUR, -HOUR), "accepted"),
        (&middle, old("a", HOUR), "accepted"),
        (&middle, long.clone(), "accepted"),
        (&expired_ca, long, "accepted"),
    ] {
        let (client, mut verifier) = (ca.issue(&params), ca.verifier());
        assert_eq!(verdict(&client, &verifier).await, "its certificate has expired");
        verifier.grace = GRACE;
        assert_eq!(verdict(&client, &verifier).await, within_grace);
    }
}

#[tokio::test]
async fn node_certificate_needs_no_host_and_has_grace_only_between_peers() {
    let (ca, mut params) = (Ca::new(), params("a", -400 * DAY, -2 * DAY));
    params.subject_alt_names = vec![SanType::URI("kv://node/3".try_into().unwrap())];
    let (own, file) = (ca.issue(&params), ca.write("ca.pem", &ca.root));
    let server = TlsServer::new(&file, &own, GRACE).unwrap();
    assert_eq!(server.expires_at, Some(own.validities()[0].not_after));
    for (port, client, expected) in [
        (Port::Peer, TlsConnector::of_node(&file, &own, GRACE), Ok(own.holder.clone())),
        (
            Port::Client,
            TlsConnector::new(&file, None),
            Err("its certificate has expired".to_owned()),
        ),
    ] {
        let ((near, far), client) = (tokio::io::duplex(64 << 10), client.unwrap());
        let (_accepted, dialled) =
            tokio::join!(server.accept(Box::new(far), port), client.secure("h:1", Box::new(near)));
        assert_eq!(dialled.map(|(_io, holder)| holder).map_err(|it| it.to_string()), expected);
    }
}

#[tokio::test]
async fn ordinary_server_certificate_must_fit_the_host() {
    let (ca, mut params) = (Ca::new(), valid("a"));
    params.subject_alt_names = vec![SanType::DnsName("elsewhere".try_into().unwrap())];
    let server = TlsAcceptor::new(&ca.issue(&params), None, false, &Protocols::default()).unwrap();
    let client = TlsConnector::new(&ca.write("ca.pem", &ca.root), None).unwrap();
    let refused = handshake(&server, &client).await.1.err().unwrap().to_string();
    assert_eq!(refused, "its certificate is that of \"a\" (elsewhere), and not valid for h");
}

#[test]
fn renewal_is_overdue_relative_to_the_lifetime() {
    let left = |not_after| not_after - Validity { not_before: 0, not_after }.overdue_at();
    assert_eq!([left(86_400), left(365 * 86_400)], [6 * 3_600, 30 * 86_400]);
}

#[tokio::test]
async fn usage_and_allowed_names_are_enforced() {
    let (ca, mut for_servers) = (Ca::new(), valid("a"));
    for_servers.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    for params in [as_ca(for_servers.clone()), for_servers] {
        assert!(verdict(&ca.issue(&params), &ca.verifier()).await.contains("extended key usage"));
    }
    let client = ca.issue(&valid("a"));
    for (names, hosts, is_allowed) in
        [("b,a", "", true), ("b", "", false), ("", "x,h", true), ("", "a", false)]
    {
        let list = |text: &str| text.split_terminator(',').map(str::to_owned).collect();
        let mut verifier = ca.verifier();
        (verifier.allowed_common_names, verifier.allowed_hosts) = (list(names), list(hosts));
        let expected = if is_allowed { "accepted" } else { "not an allowed name" };
        assert!(verdict(&client, &verifier).await.ends_with(expected), "{names} {hosts}");
    }
}

#[tokio::test]
async fn certificate_marked_as_ca_needs_a_direct_signature() {
    let (ca, marked) = (Ca::new(), as_ca(valid("a")));
    assert_eq!(verdict(&ca.issue(&marked), &ca.verifier()).await, "accepted");
    let expired = ca.issue(&as_ca(params("a", -DAY, -HOUR)));
    assert_eq!(verdict(&expired, &ca.verifier()).await, "its certificate has expired");
    // The other CA has the same name.
    for issuer in [ca.intermediate(valid("middle")), Ca::new()] {
        assert!(verdict(&issuer.issue(&marked), &ca.verifier()).await.contains("with CA:FALSE"));
    }
}

#[tokio::test]
async fn version_1_certificate_is_accepted_only_with_its_key_and_ca() {
    let ca = Ca::new();
    let (client, verifier) =
        (ca.read(V1_CERT, V1_KEY), Verifier::new(&ca.write("v1.pem", V1_CA)).unwrap());
    assert!(verdict(&client, &ca.verifier()).await.contains("X.509 version 1"));
    for max in [Version::Tls12, Version::Tls13] {
        let protocols = Protocols { max, ..Protocols::default() };
        let (_io, certificate) = present(&client, &verifier, &protocols).await.0.unwrap();
        assert_eq!(certificate.unwrap().common_name.as_deref(), Some("alice"));

        // `Identity` refuses a key that does not match, so this client is built by hand.
        let other = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap().serialize_pem();
        let chain = vec![CertificateDer::from_pem_slice(V1_CERT.as_bytes()).unwrap()];
        let key =
            CertifiedKey::new(chain, files::private_key(&ca.write("other.key", other)).unwrap());
        let (provider, versions) = protocols.select().unwrap();
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier {
                verifier: None,
                accepts_any_node: false,
            }))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        let server =
            TlsAcceptor::new(&ca.issue(&valid("s")), Some(&verifier), true, &protocols).unwrap();
        let (near, far) = tokio::io::duplex(64 << 10);
        let dialled = tokio_rustls::TlsConnector::from(Arc::new(config))
            .connect("h".try_into().unwrap(), near);
        let (accepted, _dialled) = tokio::join!(server.accept(Box::new(far)), dialled);
        assert!(accepted.err().unwrap().to_string().contains("BadSignature"), "{max}");
    }
}

#[tokio::test]
async fn revocation_refuses_new_connections_and_ends_open_ones() {
    let root = Ca::new();
    let ca = root.intermediate(with_serial(valid("middle"), 7));
    let [revoked, other] = [7, 8].map(|serial| ca.issue(&with_serial(valid("a"), serial)));
    let lists = Revocations::read(&ca.write("crl", ca.list(&[]).der())).unwrap();
    let mut verifier = ca.verifier();
    verifier.revocations = Some(Arc::clone(&lists));
    let (accepted, _client) = present(&revoked, &verifier, &Protocols::default()).await;
    let (mut open, _certificate) = accepted.unwrap();
    let reading = kv_runtime::spawn(async move { open.read_u8().await.unwrap_err().to_string() });
    let (kept, _client) = present(&other, &verifier, &Protocols::default()).await;

    ca.write("crl", ca.list(&[7]).pem().unwrap());
    assert_eq!(lists.reload().unwrap(), 1);
    assert_eq!(reading.await.unwrap(), REVOKED);
    kept.unwrap().0.write_u8(1).await.unwrap();
    assert_eq!(verdict(&other, &verifier).await, "accepted", "its issuer has the same serial");

    ca.write("crl", "half a file");
    assert!(lists.reload().unwrap_err().to_string().contains("not a certificate revocation list"));
    assert_eq!(verdict(&revoked, &verifier).await, REVOKED, "the old list stays");

    ca.write("crl", ca.list(&[]).pem().unwrap() + &root.list(&[7]).pem().unwrap());
    lists.reload().unwrap();
    assert_eq!(verdict(&other, &verifier).await, REVOKED, "its issuer is revoked");
}

#[tokio::test]
async fn revocation_list_applies_only_to_its_issuer() {
    // Both have the same name.
    let [old, new] = [Ca::new(), Ca::new()];
    let mut params = with_serial(valid("a"), 2);
    params.use_authority_key_identifier_extension = true;
    let mut verifier = Verifier::new(&old.write("ca.pem", old.root.clone() + &new.root)).unwrap();
    let list = old.write("crl", old.list(&[2]).der());
    verifier.revocations = Some(Revocations::read(&list).unwrap());
    assert_eq!(verdict(&old.issue(&params), &verifier).await, REVOKED);
    assert_eq!(verdict(&new.issue(&params), &verifier).await, "accepted");
}

#[tokio::test]
async fn removing_a_ca_ends_its_connections() {
    let [old, new] = [Ca::new(), Ca::new()];
    let [distrusted, other] = [&old, &new].map(|ca| ca.issue(&valid("a")));
    let mut both = Verifier::new(&old.write("ca.pem", old.root.clone() + &new.root)).unwrap();
    let trusted = both.trusted.insert(Arc::default()).clone();
    let (ended, _client) = present(&distrusted, &both, &Protocols::default()).await;
    let (kept, _client) = present(&other, &both, &Protocols::default()).await;

    assert_eq!(trusted.replace(&new.verifier()), 1);
    let error = ended.unwrap().0.read_u8().await.unwrap_err();
    assert_eq!(error.to_string(), trusted::DISTRUSTED);
    kept.unwrap().0.write_u8(1).await.unwrap();
    assert_eq!(verdict(&distrusted, &both).await, trusted::DISTRUSTED, "a handshake in progress");
}

#[tokio::test]
async fn versions_and_cipher_suites_restrict_the_handshake() {
    let only = |suite: &str| Protocols {
        max: Version::Tls12,
        cipher_suites: vec![format!("TLS_ECDHE_ECDSA_WITH_{suite}")],
        ..Protocols::default()
    };
    let (own, new) =
        (Ca::new().issue(&valid("a")), Protocols { min: Version::Tls13, ..Protocols::default() });
    for (server, client, works) in [
        (only("CHACHA20_POLY1305"), Protocols::default(), true),
        (only("CHACHA20_POLY1305"), only("AES_128_GCM_SHA256"), false),
        (only("AES_128_GCM_SHA256"), new.clone(), false),
        (new, only("AES_128_GCM_SHA256"), false),
    ] {
        let acceptor = TlsAcceptor::new(&own, None, false, &server).unwrap();
        let connector = TlsConnector::to_peers(&own, None, &client).unwrap();
        assert_eq!(
            handshake(&acceptor, &connector).await.0.is_ok(),
            works,
            "{server:?} {client:?}"
        );
    }
    assert!(only("AES_128_CBC_SHA").check().unwrap_err().starts_with("none of the cipher suites"));
    assert!(only("NOTHING").check().unwrap_err().starts_with("unexpected TLS cipher suite"));
}

/// Returns the common name that a server of `ca` sees when `connector` dials it.
async fn name_seen_by_server(ca: &Ca, connector: &TlsConnector) -> io::Result<Option<String>> {
    let (own, verifier) = (ca.issue(&valid("server")), ca.verifier());
    let acceptor = TlsAcceptor::new(&own, Some(&verifier), false, &Protocols::default()).unwrap();
    let (accepted, dialled) = handshake(&acceptor, connector).await;
    dialled?;
    Ok(accepted?.1.and_then(|it| it.common_name.clone()))
}

#[tokio::test]
async fn connector_takes_pem_from_memory() {
    let (ca, key) = (Ca::new(), KeyPair::generate().unwrap());
    let cert = valid("alice").signed_by(&key, &ca.issuer).unwrap().pem();
    let identity = Identity::from_pem(cert.as_bytes(), key.serialize_pem().as_bytes()).unwrap();
    let connector = TlsConnector::from_pem(ca.root.as_bytes(), Some(&identity)).unwrap();
    assert_eq!(name_seen_by_server(&ca, &connector).await.unwrap().as_deref(), Some("alice"));
    name_seen_by_server(&Ca::new(), &connector).await.expect_err("another CA");

    let other = KeyPair::generate().unwrap().serialize_pem();
    let error = Identity::from_pem(cert.as_bytes(), other.as_bytes()).unwrap_err();
    assert_eq!(error.to_string(), "the key does not belong to the certificate in the chain");
    let error = TlsConnector::from_pem(b"ca.pem", None).unwrap_err();
    assert_eq!(error.to_string(), "the CA holds no certificate in PEM format");
    let error = TlsConnector::from_pem(&ca.root.as_bytes()[..100], None).unwrap_err();
    assert!(error.to_string().ends_with("it is cut off before an END line"), "{error}");
}

#[tokio::test]
async fn connector_takes_a_rustls_configuration() {
    let (ca, mut roots) = (Ca::new(), rustls::RootCertStore::empty());
    roots.add(CertificateDer::from_pem_slice(ca.root.as_bytes()).unwrap()).unwrap();
    let builder = rustls::ClientConfig::builder_with_provider(Arc::new(provider()));
    let config =
        builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let connector = TlsConnector::from_rustls(Arc::new(config.with_no_client_auth()));
    assert_eq!(name_seen_by_server(&ca, &connector).await.unwrap(), None);
    name_seen_by_server(&Ca::new(), &connector).await.expect_err("another CA");
}

#[tokio::test]
async fn a_client_follows_its_files() {
    let (old, new, protocols) = (Ca::new(), Ca::new(), Protocols::default());
    let server = |ca: &Ca| {
        let mut params = valid("server");
        params.subject_alt_names = vec![SanType::DnsName("h".try_into().unwrap())];
        TlsAcceptor::new(&ca.issue(&params), Some(&ca.verifier()), true, &protocols).unwrap()
    };
    let (old_server, new_server) = (server(&old), server(&new));
    let identity = old.issue(&valid("client"));
    let client = TlsConnector::new(&old.write("ca.pem", &old.root), Some(&identity)).unwrap();
    let connects = async |server| matches!(handshake(server, &client).await, (Ok(_), Ok(_)));
    assert!(connects(&old_server).await && !connects(&new_server).await);

    new.issue(&valid("client"));
    let renew = |name| fs::copy(new.directory.path().join(name), old.directory.path().join(name));
    renew("own.pem").unwrap();
    assert!(connects(&old_server).await, "a certificate without its key is not used");
    renew("own.key").and_then(|_| renew("ca.pem")).unwrap();
    assert!(connects(&new_server).await && !connects(&old_server).await);
}
