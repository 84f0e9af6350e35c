//! Nodes and clients with certificates from another CA: identities, renewal and revocation.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    process::{Command, Stdio},
};

use kv_client::tls::{Identity, TlsConnector};
use raft_rpc::{
    ClusterId, ConnectOptions, Connector as _, Hello, Purpose, StorageId, connect_client,
    connect_raft, handshake,
};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node},
    process::{Process, run, wait_for},
    programs,
};

use crate::{
    pki::{CA, CLIENT, NODE, Pki, borrowed},
    tls::words,
};

const OWN: &str = "--tls-cert @own.pem --tls-key @own.key --tls-ca @ca.pem";

struct Setup {
    cluster: Cluster,
    pki: Pki,
}

impl Setup {
    /// Prepares `count` nodes that share the certificate `own`.
    async fn new(count: u16) -> Self {
        let cluster = Cluster::new(programs!(), count).await;
        let pki = Pki::new(cluster.root());
        pki.issue("own", "ca", NODE);
        Self { cluster, pki }
    }

    /// Starts all nodes, and waits until a write succeeds.
    fn start(&mut self, arguments: &str) {
        self.cluster.set_extra_arguments(&borrowed(&self.pki.arguments(arguments)));
        self.cluster.start_all();
        wait_for("a write", || self.admin("put key value").ok());
    }

    fn kvctl(&self, endpoint: &str, line: &str) -> Result<String, String> {
        let arguments = self.pki.arguments(&format!("--endpoints {endpoint} --yes {line}"));
        let output = run(&self.cluster.programs().kvctl, &borrowed(&arguments));
        if output.status.success() { Ok(words(&output)) } else { Err(words(&output)) }
    }

    fn admin(&self, line: &str) -> Result<String, String> {
        self.kvctl(&format!("unix:{}/admin.sock", self.cluster.directory(node(1)).display()), line)
    }

    /// Reads a key with the certificate `name`.
    fn read_as(&self, name: &str) -> Result<String, String> {
        let line = format!(
            "--tls-ca @ca.pem --tls-cert @{name}.pem --tls-key @{name}.key --timeout 3s get key"
        );
        self.kvctl(&self.cluster.endpoint(node(1)), &line)
    }

    fn curl(&self, path: &str, options: &str) -> String {
        let url = format!("https://{}{path}", self.cluster.endpoint(node(1)));
        let arguments = self.pki.arguments(&format!("-sS --cacert @ca.pem {options} {url}"));
        words(&Command::new("curl").args(arguments).output().unwrap())
    }

    fn connector(&self, name: &str) -> TlsConnector {
        let [ca, cert, key] =
            ["ca.pem", &format!("{name}.pem"), &format!("{name}.key")].map(|it| self.pki.file(it));
        let identity = Identity::read(cert.as_ref(), key.as_ref()).unwrap();
        TlsConnector::new(ca.as_ref(), Some(&identity)).unwrap()
    }

    /// Dials node 1 as node `claimed` of another cluster, and returns the refusal.
    async fn dial_as_peer(&self, name: &str, claimed: u64) -> String {
        let hello = Hello::of_node(node(claimed), ClusterId(1), 0, StorageId(1), Purpose::Raft);
        let (connector, address) = (self.connector(name), self.cluster.peer_address(node(1)));
        let options = ConnectOptions::default();
        connect_raft(&connector, &address, &hello, node(1), &options)
            .await
            .err()
            .unwrap()
            .to_string()
    }

    /// Connects to node 1 with the certificate `name`, runs `event`, and waits until the node closes the connection.
    async fn assert_closed_by(&self, name: &str, event: impl FnOnce()) {
        let (connector, address) = (self.connector(name), self.cluster.endpoint(node(1)));
        let options = ConnectOptions::default();
        let open = connect_client(&connector, &address, None, &options).await.unwrap();
        event();
        drop(
            tokio::time::timeout(WAIT_LIMIT, open.dispatch)
                .await
                .expect("the connection stays open"),
        );
    }

    fn wait_for_doctor(&self, text: &str) {
        wait_for(text, || self.admin("doctor").err().filter(|found| found.contains(text)));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl and openssl"]
async fn peers_are_identified_by_host_and_clients_by_common_name() {
    let mut setup = Setup::new(3).await;
    for (name, extensions) in [
        ("alice", CLIENT),
        ("elsewhere", "subjectAltName=IP:192.0.2.1"),
        ("member", "subjectAltName=URI:kv://node/3"),
        ("stranger", "subjectAltName=URI:kv://node/9"),
    ] {
        setup.pki.issue(name, "ca", extensions);
    }
    setup.start(&format!("{OWN} --tls-required --tls-client-cert"));
    for (name, claimed) in [("alice", 2), ("elsewhere", 2), ("member", 2), ("alice", 9), ("own", 9)]
    {
        let refused = setup.dial_as_peer(name, claimed).await;
        assert!(
            refused.contains(&format!("but it says that it is node {claimed}")),
            "{name}: {refused}"
        );
    }
    let refused = setup.dial_as_peer("own", 2).await;
    assert!(!refused.contains("certificate"), "only its cluster id is wrong: {refused}");

    wait_for("a user", || setup.admin("user add alice --no-password").ok());
    setup.admin("user grant alice root").unwrap();
    setup.admin("auth enable").unwrap();
    for (name, may_read) in [("alice", true), ("member", true), ("own", false), ("stranger", false)]
    {
        let read = setup.read_as(name);
        assert_eq!(read.is_ok(), may_read, "{name}: {read:?}");
    }
    let json =
        setup.curl("/v3/kv/range", r#"--cert @alice.pem --key @alice.key -d {"key":"a2V5"}"#);
    assert!(json.contains("user name is empty"), "{json}");

    setup.assert_closed_by("member", || drop(setup.admin("members remove 3").unwrap())).await;
    assert!(setup.read_as("member").is_err(), "its node was removed");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl"]
async fn certificates_of_company_cas_are_accepted_but_still_validated() {
    const POLICY: &str = "certificatePolicies=critical,2.999.1";
    const ANY: &str = "extendedKeyUsage=anyExtendedKeyUsage";
    let mut setup = Setup::new(2).await;
    let issue = |pki: &Pki, hash: &str, name: &str, issuer: &str, extensions: &[&str]| {
        pki.issue_for(&format!("-days 365 -md {hash}"), name, issuer, &extensions.join("\n"));
        let chain = [name, issuer].map(|it| fs::read(pki.file(&format!("{it}.pem"))).unwrap());
        fs::write(pki.file(&format!("{name}.pem")), chain.concat()).unwrap();
    };
    setup.pki.openssl("ecparam -name secp384r1 -genkey -out middle.key");
    let constraint = "nameConstraints=critical,excluded;DNS:other.test";
    issue(&setup.pki, "sha512", "middle", "ca", &[CA, POLICY, ANY, constraint]);
    issue(&setup.pki, "sha256", "for-servers", "ca", &[CA, "extendedKeyUsage=serverAuth"]);
    issue(&setup.pki, "sha512", "own", "middle", &["subjectAltName=IP:127.0.0.1", POLICY, ANY]);
    setup.start(&format!("{OWN} --tls-required --tls-client-cert"));
    let is_accepted = async |name: &str| {
        let (connector, address) = (setup.connector(name), setup.cluster.endpoint(node(1)));
        connect_client(&connector, &address, None, &ConnectOptions::default()).await.is_ok()
    };
    let policies =
        |count| (2..count).fold(POLICY.to_owned(), |list, it| format!("{list},2.999.{it}"));
    for (hash, issuer, extensions, expected) in [
        ("sha256", "ca", [ANY, ""], true),
        ("sha256", "ca", [CLIENT, &policies(25)], true),
        ("sha384", "middle", [CLIENT, &policies(60)], true),
        ("sha512", "middle", [CLIENT, POLICY], true),
        ("sha512", "ca", ["basicConstraints=CA:true", POLICY], true),
        ("sha256", "for-servers", [ANY, POLICY], false),
        ("sha256", "ca", ["extendedKeyUsage=serverAuth", POLICY], false),
        ("sha256", "ca", ["2.999.7=critical,ASN1:NULL", POLICY], false),
        ("sha256", "middle", ["subjectAltName=DNS:other.test", POLICY], false),
    ] {
        issue(&setup.pki, hash, "alice", issuer, &extensions);
        assert_eq!(is_accepted("alice").await, expected, "{hash} {issuer} {extensions:?}");
        if expected {
            setup.pki.openssl("x509 -in alice.pem -badsig -out forged.pem");
            let chain =
                ["forged.pem", "middle.pem"].map(|it| fs::read(setup.pki.file(it)).unwrap());
            fs::write(setup.pki.file("alice.pem"), chain.concat()).unwrap();
            assert!(!is_accepted("alice").await, "forged: {hash} {issuer} {extensions:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl"]
async fn ports_can_have_separate_cas() {
    let mut setup = Setup::new(2).await;
    setup.pki.issue("peer-ca", "peer-ca", CA);
    setup.pki.openssl("genrsa -traditional -out peer.key 2048");
    setup.pki.issue("peer", "peer-ca", NODE);
    let peer = "--tls-peer-cert @peer.pem --tls-peer-key @peer.key --tls-peer-ca @peer-ca.pem";
    setup.start(&format!("{OWN} {peer} --tls-required --tls-client-cert"));
    setup.read_as("own").unwrap();
    assert!(setup.read_as("peer").is_err(), "a peer's certificate is not a client's");
    assert!(setup.dial_as_peer("own", 2).await.contains("signed by another authority"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl and openssl"]
async fn wrong_renewal_is_rejected_while_running_and_at_startup() {
    let mut setup = Setup::new(1).await;
    setup.pki.issue("other-ca", "other-ca", CA);
    // As the kubelet does, switch a link to a directory of world-readable files.
    let mount = |pki: &Pki, cert: &str, key: &str| {
        let directory = pki.file(&format!("secret-{cert}-{key}"));
        fs::create_dir_all(&directory).unwrap();
        for (from, to) in [(format!("{cert}.pem"), "tls.crt"), (format!("{key}.key"), "tls.key")] {
            let to = Path::new(&directory).join(to);
            fs::copy(pki.file(&from), &to).unwrap();
            fs::set_permissions(to, fs::Permissions::from_mode(0o644)).unwrap();
        }
        drop(fs::remove_file(pki.file("secret")));
        symlink(directory, pki.file("secret")).unwrap();
    };
    mount(&setup.pki, "own", "own");
    setup.start("--tls-cert @secret/tls.crt --tls-key @secret/tls.key --tls-ca @ca.pem");
    setup.cluster.wait_for_log(node(1), "can be read by every user");
    let served = |setup: &Setup| setup.curl("/livez", "-v");
    let for_clients = format!("subjectAltName=IP:127.0.0.1\n{CLIENT}");
    let fatal = [
        ("foreign", "other-ca", NODE, "foreign", "is signed by another authority"),
        ("second", "ca", "subjectAltName=URI:kv://node/2", "second", "but this is kv://node/1"),
        ("client", "ca", &for_clients, "client", "lacks the extended key usage serverAuth"),
        ("renewed", "ca", NODE, "own", "does not belong to the certificate"),
    ];
    let moved =
        ("moved", "ca", "subjectAltName=IP:192.0.2.1", "moved", "but this node is at 127.0.0.1");
    for (name, issuer, extensions, key, reason) in fatal.into_iter().chain([moved]) {
        setup.pki.issue(name, issuer, extensions);
        mount(&setup.pki, name, key);
        setup.cluster.wait_for_log(node(1), reason);
        assert!(served(&setup).contains("CN=own"), "{name}: {}", served(&setup));
    }
    setup.wait_for_doctor("the new certificate cannot be used");
    mount(&setup.pki, "renewed", "renewed");
    wait_for("the renewal", || served(&setup).contains("CN=renewed").then_some(()));

    setup.cluster.stop(node(1));
    for (name, _issuer, _extensions, key, reason) in fatal {
        mount(&setup.pki, name, key);
        let before = setup.cluster.log(node(1)).len();
        setup.cluster.start(node(1));
        assert_eq!(setup.cluster.wait_for_exit(node(1)), Some(1), "{name}");
        let log = setup.cluster.log(node(1));
        assert!(log[before..].contains(reason), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl and openssl"]
async fn revoked_client_is_disconnected_logged_and_counted() {
    let mut setup = Setup::new(1).await;
    setup.pki.issue("alice", "ca", CLIENT);
    setup.pki.revoke(&[]);
    setup.start(&format!("{OWN} --tls-crl @crl.pem"));
    // A renewal that is stuck must not delay a revocation.
    fs::write(setup.pki.file("own.pem"), "").unwrap();
    setup.assert_closed_by("alice", || setup.pki.revoke(&["alice"])).await;
    assert!(setup.read_as("alice").is_err(), "it is revoked");
    setup.cluster.wait_for_log(node(1), "the TLS handshake failed: its certificate is revoked");
    let metrics = setup.curl("/metrics", "");
    assert!(metrics.contains("kv_connections_refused_total{reason=\"tls\"}"), "{metrics}");
    let address = setup.cluster.endpoint(node(1));
    let session = setup.pki.openssl(&format!("s_client -connect {address} -tls1_2 -reconnect"));
    assert!(session.contains("New, ") && !session.contains("Reused, "), "{session}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl"]
async fn expiring_intermediate_raises_the_alarm() {
    let mut setup = Setup::new(1).await;
    setup.pki.issue_for("-startdate 200101000000Z -days 3", "middle", "ca", CA);
    setup.pki.issue("own", "middle", NODE);
    let chain = ["own.pem", "middle.pem"].map(|it| fs::read(setup.pki.file(it)).unwrap());
    fs::write(setup.pki.file("own.pem"), chain.concat()).unwrap();
    setup.start(OWN);
    setup.wait_for_doctor("a CA in the chain of");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl and openssl"]
async fn expiring_client_certificate_raises_an_alarm_until_it_is_renewed() {
    let mut setup = Setup::new(1).await;
    setup.pki.issue_for("-startdate 200101000000Z -days 3", "alice", "ca", CLIENT);
    setup.start(OWN);
    setup.admin("put key value").unwrap();
    setup.read_as("alice").unwrap();
    setup.wait_for_doctor("the certificate of the client alice at 127.0.0.1 expires in");
    let status = setup.admin("tls status").unwrap();
    assert!(
        status.lines().any(|it| it.contains("alice") && it.contains("valid until")),
        "{status}"
    );
    assert!(setup.curl("/metrics", "").contains("\nkv_tls_client_expiry_timestamp_seconds "));
    setup.pki.issue("alice", "ca", CLIENT);
    setup.read_as("alice").unwrap();
    wait_for("the end of the alarm", || setup.admin("doctor").ok());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl and openssl"]
async fn etcd_flags_demand_certificates_as_etcd_does() {
    let setup = Setup::new(1).await;
    let (client, peer) = (setup.cluster.endpoint(node(1)), setup.cluster.peer_address(node(1)));
    let start = |flags: &str| {
        let line = format!(
            "etcd --data-dir @data --listen-client-urls https://{client} --advertise-client-urls https://{client} \
             --listen-peer-urls https://{peer} --initial-advertise-peer-urls https://{peer} {flags}"
        );
        let log = setup.cluster.root().join("etcd-log");
        Process::start(
            &setup.cluster.programs().node,
            &setup.pki.arguments(&line),
            &log,
            Stdio::null(),
        )
    };
    let wait_for_health = |options: &str| {
        wait_for("health", || setup.curl("/health", options).contains("\"true\"").then_some(()));
    };
    let process = start("--auto-tls --peer-auto-tls");
    wait_for_health("--cacert @data/fixtures/client/cert.pem");
    process.kill();

    setup.pki.issue("alice", "ca", CLIENT);
    setup.pki.issue("elsewhere", "ca", "subjectAltName=IP:192.0.2.1");
    let _process = start(
        "--cert-file @own.pem --key-file @own.key --trusted-ca-file @ca.pem --tls-min-version TLS1.3 \
         --peer-cert-file @own.pem --peer-key-file @own.key --peer-trusted-ca-file @ca.pem \
         --peer-cert-allowed-cn own,elsewhere",
    );
    let alice = "--cert @alice.pem --key @alice.key";
    wait_for_health(alice);
    assert!(setup.curl("/health", "").starts_with("curl: "), "a CA alone demands a certificate");
    assert!(setup.curl("/health", &format!("{alice} --tls-max 1.2")).starts_with("curl: "));
    assert!(setup.dial_as_peer("elsewhere", 1).await.contains("but it says that it is node 1"));
    setup.dial_as_peer("alice", 1).await;
    let log = || fs::read_to_string(setup.cluster.root().join("etcd-log")).unwrap();
    wait_for("a refusal", || log().contains("which is not an allowed name").then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl"]
async fn etcd_peers_are_dialled_by_scheme_and_checked_by_source() {
    let setup = Setup::new(3).await;
    let url = |id| {
        let scheme = if id == 3 { "http" } else { "https" };
        format!("{scheme}://{}", setup.cluster.peer_address(node(id)))
    };
    let members = [1, 2, 3].map(|id| format!("n{id}={}", url(id))).join(",");
    let _processes = [1, 2, 3].map(|id| {
        let (client, peer) = (setup.cluster.endpoint(node(id)), url(id));
        let line = format!(
            "etcd --name n{id} --data-dir @data-{id} --initial-cluster {members} --listen-peer-urls {peer} \
             --initial-advertise-peer-urls {peer} --listen-client-urls http://{client} \
             --advertise-client-urls http://{client} --peer-cert-file @own.pem --peer-key-file @own.key \
             --peer-trusted-ca-file @ca.pem"
        );
        let log = setup.cluster.root().join(format!("etcd-log-{id}"));
        Process::start(&setup.cluster.programs().node, &setup.pki.arguments(&line), &log, Stdio::null())
    });
    for id in [1, 2, 3] {
        let log =
            || fs::read_to_string(setup.cluster.root().join(format!("etcd-log-{id}"))).unwrap();
        let links = || log().matches("established TCP streaming connection").count();
        wait_for("links to both peers", || (links() >= 2).then_some(()));
        wait_for("a write", || {
            setup.kvctl(&setup.cluster.endpoint(node(id)), "put key value").ok()
        });
    }
    for (name, extensions, reason) in [
        ("alice", CLIENT, "and not of a node"),
        ("elsewhere", "subjectAltName=IP:192.0.2.1", "but it connects from 127.0.0.1"),
    ] {
        setup.pki.issue(name, "ca", extensions);
        let mut io =
            setup.connector(name).connect(&setup.cluster.peer_address(node(1))).await.unwrap();
        let hello = Hello { purpose: Purpose::Discovery, ..Hello::of_client(None) };
        let refused = handshake::dial(&mut io, &hello).await.err().unwrap().to_string();
        assert!(refused.contains(reason), "{refused}");
    }
}
