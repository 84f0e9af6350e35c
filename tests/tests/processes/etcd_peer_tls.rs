//! The peer TLS configurations that etcd accepts, and the certificates that they must still refuse.

use std::process::Stdio;

use kv_client::tls::{Identity, TlsConnector};
use raft_rpc::{ClusterId, ConnectOptions, Hello, Purpose, StorageId, connect_raft};
use tempfile::TempDir;
use tests::{
    cluster::{free_ports, node},
    process::{Process, run, wait_for},
    programs,
};

use crate::pki::{CA, CLIENT, NODE, Pki};

const OWN: &str = "--peer-cert-file @own.pem --peer-key-file @own.key";

/// Two members on a system that trusts the CA `ca`. The certificate `own` is only for servers.
struct Pair {
    pki: Pki,
    base: u16,
    _dir: TempDir,
}

impl Pair {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let pki = Pki::new(dir.path());
        pki.issue(
            "own",
            "ca",
            "subjectAltName=DNS:localhost,IP:127.0.0.1\nextendedKeyUsage=serverAuth",
        );
        Self { pki, base: free_ports(4), _dir: dir }
    }

    /// Starts the members. One without flags has an `http://` peer URL.
    fn start(&self, host: &str, flags: [&str; 2]) -> [Process; 2] {
        let url = |host: &str, at: u16| {
            let scheme = if flags[usize::from(at)].is_empty() { "http" } else { "https" };
            format!("{scheme}://{host}:{}", self.base + at)
        };
        [0, 1].map(|at| {
            let line = format!(
                "SSL_CERT_FILE={} {} etcd --name n{at} --data-dir @data-{at} --initial-cluster n0={},n1={}
                 --initial-advertise-peer-urls {} --listen-peer-urls {} --listen-client-urls http://127.0.0.1:{} {}",
                self.pki.file("ca.pem"), programs!().node.display(), url(host, 0), url(host, 1), url(host, at),
                url("127.0.0.1", at), self.base + 2 + at, flags[usize::from(at)],
            );
            let log = self.pki.file(&format!("log-{at}"));
            Process::start("env".as_ref(), &self.pki.arguments(&line), log.as_ref(), Stdio::null())
        })
    }

    fn wait_for_writes(&self) {
        for port in [self.base + 2, self.base + 3] {
            let arguments = ["--endpoints", &format!("127.0.0.1:{port}"), "put", "key", "value"];
            wait_for("a write", || {
                run(&programs!().kvctl, &arguments).status.success().then_some(())
            });
        }
    }

    /// Dials the first member as node 2 of another cluster, with a certificate that has `extensions`. Returns the refusal.
    async fn dial(&self, extensions: &str) -> String {
        self.pki.issue("other", "ca", extensions);
        let [ca, cert, key] = ["ca.pem", "other.pem", "other.key"].map(|it| self.pki.file(it));
        let identity = Identity::read(cert.as_ref(), key.as_ref()).unwrap();
        let connector = TlsConnector::new(ca.as_ref(), Some(&identity)).unwrap();
        let hello = Hello::of_node(node(2), ClusterId(1), 0, StorageId(1), Purpose::Raft);
        let (address, options) = (format!("127.0.0.1:{}", self.base), ConnectOptions::default());
        connect_raft(&connector, &address, &hello, node(1), &options)
            .await
            .err()
            .unwrap()
            .to_string()
    }
}

fn wait_for_log(process: &Process, text: &str) {
    wait_for(text, || process.log().contains(text).then_some(()));
}

#[test]
#[ignore = "needs openssl"]
fn peers_need_no_client_certificate_by_default() {
    for second in [OWN, ""] {
        let pair = Pair::new();
        let members = pair.start("127.0.0.1", [OWN, second]);
        pair.wait_for_writes();
        wait_for_log(&members[0], "peers that connect are not authenticated");
    }
}

#[test]
#[ignore = "needs openssl"]
fn dialled_peer_is_always_verified() {
    for second in [OWN, ""] {
        let pair = Pair::new();
        pair.pki.issue("other-ca", "other-ca", CA);
        pair.pki.issue("foreign", "other-ca", NODE);
        let foreign = "--peer-cert-file @foreign.pem --peer-key-file @foreign.key";
        let members = pair.start("127.0.0.1", [foreign, second]);
        wait_for_log(&members[1], "is signed by another authority");
    }
}

#[test]
#[ignore = "needs openssl"]
fn any_restriction_makes_client_certificates_mandatory() {
    for restriction in [
        "--peer-client-cert-auth",
        "--peer-trusted-ca-file @ca.pem",
        "--peer-cert-allowed-cn own",
        "--peer-cert-allowed-hostname localhost",
        "--peer-crl-file @crl.pem",
    ] {
        let pair = Pair::new();
        pair.pki.revoke(&[]);
        let members = pair.start("127.0.0.1", [&format!("{OWN} {restriction}"), ""]);
        wait_for_log(&members[1], "CertificateRequired");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl"]
async fn dialling_certificate_may_omit_only_what_the_own_omits() {
    const IP: &str = "subjectAltName=IP:127.0.0.1";
    const NAME: &str = "subjectAltName=DNS:localhost";
    const ELSEWHERE: &str = "subjectAltName=IP:192.0.2.1";
    let flags = format!(
        "{OWN} --peer-client-cert-auth --peer-trusted-ca-file @ca.pem --peer-client-cert-file @dial.pem
         --peer-client-key-file @dial.key"
    );
    for (host, own, refused) in [
        ("localhost", CLIENT, [IP, ELSEWHERE]),
        ("localhost", IP, [CLIENT, ELSEWHERE]),
        ("localhost", NAME, [CLIENT, IP]),
        ("127.0.0.1", NAME, [CLIENT, ELSEWHERE]),
        ("127.0.0.1", IP, [CLIENT, NAME]),
    ] {
        let pair = Pair::new();
        pair.pki.issue("dial", "ca", own);
        let _members = pair.start(host, [&flags, &flags]);
        pair.wait_for_writes();
        for other in refused {
            let reason = pair.dial(other).await;
            assert!(
                reason.contains("its certificate is that of"),
                "{host} {own} {other}: {reason}"
            );
        }
    }
}
