//! Switching from plaintext to TLS under load, and the errors that rejected clients get.

use std::{
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use kv_client::{
    Client,
    tls::{Identity, TlsConnector},
};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, free_ports, node, wait_until},
    process::{Process, run, wait_for},
    programs,
};

/// Generates certificates for a running cluster.
pub(crate) fn certificates(cluster: &Cluster) -> PathBuf {
    let directory = cluster.root().join("certs");
    let made = cluster.kvctl(&[node(1)], &["tls", "init", "--dir", directory.to_str().unwrap()]);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    directory
}

/// Returns the node arguments that enable TLS, followed by `more`.
pub(crate) fn arguments(certs: &Path, more: &[&str]) -> Vec<String> {
    let file = |name: &str| certs.join(name).display().to_string();
    let mut all = vec!["--tls-cert".to_owned(), file("node-{node}.pem")];
    all.extend(["--tls-key".to_owned(), file("node-{node}.key")]);
    all.extend(["--tls-ca".to_owned(), file("ca.pem")]);
    all.extend(more.iter().map(ToString::to_string));
    all
}

/// Kills all nodes, and starts them with new certificates and the arguments in `more`. Returns the CA's file.
pub(crate) async fn enable_at_once(cluster: &mut Cluster, more: &[&str]) -> PathBuf {
    let certs = certificates(cluster);
    cluster.set_extra_arguments(
        &arguments(&certs, more).iter().map(String::as_str).collect::<Vec<_>>(),
    );
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.start_all();
    cluster.wait_for_agreement().await;
    certs.join("ca.pem")
}

/// Returns a builder for a client of all nodes that trusts `ca`.
pub(crate) fn client_builder(cluster: &Cluster, ca: &Path) -> kv_client::ClientBuilder {
    Client::builder()
        .endpoints([cluster.endpoints(&cluster.ids())])
        .connector(Arc::new(TlsConnector::new(ca, None).unwrap()))
        .timeout(WAIT_LIMIT)
}

/// Restarts the nodes one at a time with TLS and the arguments in `more`.
pub(crate) async fn restart_all(cluster: &mut Cluster, certs: &Path, more: &[&str]) {
    let (arguments, ca) = (arguments(certs, more), certs.join("ca.pem").display().to_string());
    cluster.set_extra_arguments(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    for id in cluster.ids() {
        assert_eq!(cluster.stop(id), Some(0), "{}", cluster.log(id));
        let starts = |cluster: &Cluster| cluster.log(id).matches(": started node=").count();
        let before = starts(cluster);
        cluster.start(id);
        // The status below fails at once for a single node, so it does not wait for this.
        wait_for("the node to start", || (starts(cluster) > before).then_some(()));
        // At first, not every node has a certificate.
        let secure: &[&str] = if more.is_empty() { &[] } else { &["--tls-ca", &ca] };
        let number = id.to_string();
        let ready = [secure, &["status", "--restart", &number, "--wait", "30s"]].concat();
        let ready = cluster.kvctl(&cluster.ids(), &ready);
        let is_single_node = cluster.ids().len() == 1;
        assert!(is_single_node || ready.status.success(), "{}\n{}", words(&ready), cluster.log(id));
    }
}

pub(crate) fn words(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn enabling_tls_fails_no_write() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    let certs = certificates(&cluster);
    let connector = TlsConnector::new(&certs.join("ca.pem"), None).unwrap();
    let endpoints = cluster.endpoints(&cluster.ids());
    let plain = cluster.client().await;
    let done = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn({
        let done = Arc::clone(&done);
        async move {
            let mut written = 0_u64;
            while !done.load(Ordering::Relaxed) {
                plain.put("count", written.to_string()).await.map_err(|error| error.to_string())?;
                written += 1;
            }
            Ok::<_, String>(written)
        }
    });
    restart_all(&mut cluster, &certs, &[]).await;
    done.store(true, Ordering::Relaxed);
    let written = writer.await.unwrap().expect("no write failed");
    assert!(written > 10, "{written} writes");

    restart_all(&mut cluster, &certs, &["--tls-required"]).await;
    let urls = format!("https://{}/", endpoints.replace(',', ",https://"));
    let secure = Client::builder().endpoints([&urls]).connector(Arc::new(connector));
    let secure = secure.connect().await.unwrap();
    let found = secure.get("count").await.unwrap().unwrap();
    assert_eq!(found.value, (written - 1).to_string(), "nothing was lost");

    let refused =
        words(&run(&cluster.programs().kvctl, &["--endpoints", &endpoints, "get", "count"]));
    assert!(refused.contains("takes only connections with TLS: kvctl needs --tls-ca"), "{refused}");
    let ca = certs.join("ca.pem").display().to_string();
    let read = ["--endpoints", &endpoints, "--tls-ca", &ca, "get", "count"];
    assert!(run(&cluster.programs().kvctl, &read).status.success(), "the right CA is accepted");
    let read = ["--endpoints", &urls, "--tls-ca", &ca, "get", "count"];
    assert!(run(&cluster.programs().kvctl, &read).status.success(), "https:// uses TLS");

    // A different CA, for a cluster with the same names.
    let other = cluster.root().join("other");
    let read = ["--tls-ca", &ca, "--endpoints", &endpoints, "tls", "init", "--dir"];
    let made = run(&cluster.programs().kvctl, &[&read[..], &[other.to_str().unwrap()]].concat());
    assert!(made.status.success(), "{}", words(&made));
    let ca = other.join("ca.pem").display().to_string();
    let read = ["--endpoints", &endpoints, "--tls-ca", &ca, "--timeout", "1s", "get", "count"];
    let refused = words(&run(&cluster.programs().kvctl, &read));
    assert!(refused.contains("signed by another authority"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn tls_require_and_optional_apply_to_all_nodes() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    let endpoints = cluster.endpoints(&cluster.ids());
    let refused = words(&cluster.kvctl(&cluster.ids(), &["tls", "require", "--yes"]));
    assert!(refused.contains("node 1 has no certificate"), "{refused}");
    let certs = certificates(&cluster);
    restart_all(&mut cluster, &certs, &[]).await;

    let plain = cluster.client().await;
    plain.put("key", "value").await.unwrap();
    let ca = certs.join("ca.pem").display().to_string();
    let kvctl = |arguments: &[&str]| {
        let secure = ["--endpoints", &endpoints, "--tls-ca", &ca];
        run(&cluster.programs().kvctl, &[&secure[..], arguments].concat())
    };
    // On a busy machine, a node that has just started may respond too slowly.
    let warning = wait_until(WAIT_LIMIT, async || {
        let warning = words(&kvctl(&["tls", "require"]));
        if warning.contains("within the last hour (127.0.0.1)") { Ok(()) } else { Err(warning) }
    });
    warning.await.unwrap();
    let required = wait_until(WAIT_LIMIT, async || {
        let required = kvctl(&["tls", "require", "--yes"]);
        if required.status.success() { Ok(()) } else { Err(words(&required)) }
    });
    required.await.unwrap();
    // Each node applies the change at its own pace.
    let refused = wait_until(WAIT_LIMIT, async || match plain.get("key").await {
        Err(error) if error.to_string().contains("takes only connections with TLS") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    refused.await.unwrap();
    assert!(kvctl(&["get", "key"]).status.success());
    assert!(kvctl(&["tls", "optional", "--yes"]).status.success());
    let back = cluster.client().await.get("key").await.unwrap().unwrap();
    assert_eq!(back.value, "value");
}

#[tokio::test]
#[ignore = "needs curl and openssl"]
async fn tls_works_with_openssl_curl_and_client_certificates() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    let certs = certificates(&cluster);
    let (endpoint, ca) = (cluster.endpoint(node(1)), certs.join("ca.pem"));
    let wanted = ["--tls-required", "--tls-client-cert"];
    restart_all(&mut cluster, &certs, &wanted).await;

    let shown = Command::new("openssl")
        .args(["s_client", "-connect", &endpoint, "-verify_return_error", "-CAfile"])
        .arg(&ca)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(words(&shown).contains("Verify return code: 0 (ok)"), "{}", words(&shown));
    let curl = |path: &str| {
        let url = format!("https://{endpoint}{path}");
        words(&Command::new("curl").args(["-sS", "--cacert"]).arg(&ca).arg(url).output().unwrap())
    };
    assert_eq!(curl("/livez"), "ok\n", "probes need no certificate");
    assert!(curl("/metrics").contains("asks clients for a certificate"), "{}", curl("/metrics"));

    let connect = async |identity: Option<&Identity>| {
        let connector = TlsConnector::new(&ca, identity).unwrap();
        let client = Client::builder().endpoints([&endpoint]).connector(Arc::new(connector));
        client.connect().await
    };
    let refused = connect(None).await.expect_err("it has no certificate").to_string();
    assert!(refused.contains("asks clients for a certificate"), "{refused}");
    let made = ["tls", "user", "alice", "--dir", certs.to_str().unwrap()];
    assert!(run(&cluster.programs().kvctl, &made).status.success());
    let identity =
        Identity::read(&certs.join("user-alice.pem"), &certs.join("user-alice.key")).unwrap();
    connect(Some(&identity)).await.unwrap().put("key", "value").await.unwrap();
}

#[tokio::test]
async fn node_refuses_another_nodes_certificate() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    let certs = certificates(&cluster);
    assert_eq!(cluster.stop(node(2)), Some(0));
    let arguments =
        arguments(&certs, &[]).iter().map(|it| it.replace("{node}", "3")).collect::<Vec<_>>();
    cluster.set_extra_arguments(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.start(node(2));
    assert_eq!(cluster.wait_for_exit(node(2)), Some(1));
    let log = cluster.log(node(2));
    assert!(log.contains("is the certificate of kv://node/3, but this is kv://node/2"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_cluster_supports_tls() {
    let slot = Cluster::new(programs!(), 1).await;
    let (base, data) = (free_ports(3), slot.root().join("data"));
    let arguments = ["dev", "--tls", "--nodes", "3", "--data-dir", data.to_str().unwrap()];
    let mut arguments: Vec<String> = arguments.map(str::to_owned).into();
    arguments.extend(["--base-port".to_owned(), base.to_string()]);
    let log = slot.root().join("dev-log");
    let mut dev = Process::start(&slot.programs().node, &arguments, &log, Stdio::piped());
    let lines = BufReader::new(dev.take_stdout().unwrap()).lines();
    let ready = lines.map(Result::unwrap).find(|line| line.starts_with("ready: "));
    assert!(ready.is_some(), "{}", dev.log());
    let ca = data.join("certs/ca.pem").display().to_string();
    let endpoint = format!("127.0.0.1:{base}");
    let put = ["--endpoints", &endpoint, "--tls-ca", &ca, "put", "key", "value"];
    let put = run(&slot.programs().kvctl, &put);
    assert!(put.status.success(), "{}", words(&put));
    let plain = run(&slot.programs().kvctl, &["--endpoints", &endpoint, "get", "key"]);
    assert!(words(&plain).contains("takes only connections with TLS"), "{}", words(&plain));
    dev.terminate();
    assert_eq!(dev.wait().code(), Some(0));
}
