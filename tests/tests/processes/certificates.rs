//! Revoking certificates and replacing the CA, on a cluster with users that requires client certificates.

use std::{
    fs,
    path::PathBuf,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use kv_client::{
    Client,
    tls::{Identity, TlsConnector},
};
use kv_test_client::require;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node},
    process::{Process, run, wait_for},
    programs,
};

use crate::{
    backup::assert_contains,
    tls::{enable_at_once, words},
};

struct Site {
    cluster: Cluster,
    /// The directory of the CA.
    certs: PathBuf,
}

impl Site {
    /// Starts nodes with the administrators `root` and `bob`.
    async fn new(nodes: u16) -> Self {
        let mut cluster = Cluster::started_calm(programs!(), nodes).await;
        let ca = enable_at_once(&mut cluster, &[]).await;
        let site = Self { cluster, certs: ca.parent().unwrap().to_owned() };
        for user in ["root", "bob"] {
            site.issue(user);
            site.succeed("root", &format!("user add {user} --no-password"));
            site.succeed("root", &format!("user grant {user} root"));
        }
        site.succeed("root", "auth enable");
        site
    }

    fn file(&self, name: &str) -> String {
        self.certs.join(name).display().to_string()
    }

    fn issue(&self, user: &str) {
        let made = self.cluster.kvctl(&[node(1)], &["tls", "user", user, "--dir", &self.file("")]);
        assert!(made.status.success(), "{}", words(&made));
    }

    /// Keeps a copy of a user's files under another name, outside of the CA's control.
    fn copy(&self, user: &str, name: &str) {
        for ending in ["pem", "key"] {
            let [from, to] = [format!("user-{user}"), name.to_owned()]
                .map(|it| self.file(&format!("{it}.{ending}")));
            fs::copy(from, to).unwrap();
        }
    }

    /// Returns the certificate and the key of a user, or of a copy.
    fn identity(&self, name: &str) -> [String; 2] {
        let is_copy = self.certs.join(format!("{name}.pem")).exists();
        ["pem", "key"]
            .map(|it| self.file(&format!("{}{name}.{it}", if is_copy { "" } else { "user-" })))
    }

    /// Runs kvctl with a certificate, and returns its exit code and output.
    fn kvctl(&self, name: &str, command: &str) -> (i32, String) {
        let [cert, key] = self.identity(name);
        let line = format!(
            "--tls-ca {} --tls-cert {cert} --tls-key {key} --yes {command}",
            self.file("ca.pem")
        );
        let output = self.cluster.kvctl(&self.cluster.ids(), &Vec::from_iter(line.split(' ')));
        (output.status.code().unwrap(), words(&output))
    }

    #[track_caller]
    fn succeed(&self, name: &str, command: &str) -> String {
        let (code, output) = self.kvctl(name, command);
        assert_eq!(code, 0, "{command}: {output}");
        output
    }

    #[track_caller]
    fn assert_refused(&self, name: &str, reason: &str) {
        // With this timeout, a client that kept trying would exceed the limit of the test.
        let (code, output) = self.kvctl(name, "--timeout 1h get a");
        assert_eq!(code, 3, "{output}");
        assert_contains(&output, reason);
        assert_contains(&output, "TLS failed");
    }

    fn client(&self, name: &str) -> Client {
        let [cert, key] = self.identity(name);
        let identity = Identity::read(cert.as_ref(), key.as_ref()).unwrap();
        let connector = TlsConnector::new(self.file("ca.pem").as_ref(), Some(&identity)).unwrap();
        let builder = Client::builder().endpoints([self.cluster.endpoints(&self.cluster.ids())]);
        builder.connector(Arc::new(connector)).timeout(WAIT_LIMIT).connect_lazily().unwrap()
    }

    /// Revokes certificates, and waits until all nodes have confirmed that.
    fn revoke(&self, arguments: &str) {
        let command = format!("tls revoke {arguments}");
        wait_for(&command, || match self.kvctl("root", &command) {
            (6, _) => None,
            (0, _) => Some(()),
            other => panic!("{other:?}"),
        });
    }

    /// Runs `tls rotate` until its output has `expected`. The nodes need a moment to notice new files.
    fn rotate(&self, options: &str, expected: &str) -> String {
        wait_for(expected, || {
            let (code, output) =
                self.kvctl("root", &format!("tls rotate{options} --dir {}", self.file("")));
            let is_expected = output.contains(expected);
            assert!(is_expected || [3, 4].contains(&code), "{output}");
            is_expected.then_some(output)
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_certificates_stay_out() {
    let mut site = Site::new(1).await;
    site.copy("bob", "first");
    site.issue("bob");
    site.copy("bob", "second");
    site.revoke(&site.file("first.pem"));
    site.assert_refused("first", "is revoked");
    site.succeed("second", "put a 1");
    assert_contains(&site.succeed("root", "user sign-out bob"), "tls revoke --all-of");
    assert_contains(&site.kvctl("root", "tls revoke --all-of root").1, "that this command uses");

    // A replacement works at once, while a user of the same name does not bring the old certificates back.
    site.revoke("--all-of bob");
    site.issue("bob");
    for command in ["user remove bob", "user add bob --no-password", "user grant bob root"] {
        site.succeed("root", command);
    }
    site.cluster.kill(node(1));
    site.cluster.start_all();
    site.cluster.wait_for_agreement().await;
    site.succeed("bob", "put a 2");
    site.assert_refused("second", "is revoked");

    // Nor does a restore.
    let snapshot = site.file("snapshot");
    site.succeed("root", &format!("snapshot save {snapshot}"));
    site.cluster.kill(node(1));
    fs::remove_dir_all(site.cluster.directory(node(1))).unwrap();
    site.cluster.start_all();
    site.cluster.wait_for_agreement().await;
    site.succeed("root", &format!("snapshot restore {snapshot}"));
    site.assert_refused("second", "is revoked");

    let status = site.succeed("root", "tls status");
    let undo = status.lines().find(|it| it.starts_with("revoked\tbob until")).unwrap();
    site.succeed("root", &undo.split_once("undo: kvctl ").unwrap().1.replace('\'', ""));
    site.succeed("second", "get a");
    site.assert_refused("first", "is revoked");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn revocation_ends_open_connections_on_every_node() {
    require::program("curl", "curl");
    let site = Site::new(3).await;
    let ([cert, key], ca) = (site.identity("bob"), site.file("ca.pem"));
    let curl = |id, path: &str| {
        let url = format!("https://{}{path}", site.cluster.endpoint(id));
        ["-sSN", "--noproxy", "*", "--cacert", &ca, "--cert", &cert, "--key", &key, &url]
            .map(str::to_owned)
            .to_vec()
    };
    let mut watches = Vec::from_iter(site.cluster.ids().into_iter().map(|id| {
        let body = ["-d".to_owned(), r#"{"create_request":{"key":"YQ=="}}"#.to_owned()];
        let log = site.cluster.root().join(format!("curl-{id}.log"));
        let arguments =
            [curl(id, "/v3/watch"), body.to_vec(), vec!["-o".into(), "/dev/stderr".into()]]
                .concat();
        let watch = Process::start("curl".as_ref(), &arguments, &log, Stdio::null());
        wait_for("the watch", || watch.log().contains("created").then_some(()));
        watch
    }));
    let kv = site.client("bob");
    kv.put("b", "1").await.unwrap();

    site.revoke("--all-of bob");
    for watch in &mut watches {
        assert!(!wait_for("the watch to end", || watch.ended()).success());
    }
    let arguments = curl(node(2), "/metrics");
    let refused = run("curl".as_ref(), &Vec::from_iter(arguments.iter().map(String::as_str)));
    assert_contains(&words(&refused), "is revoked");
    let error = kv.put("b", "2").timeout(WAIT_LIMIT / 10).await.unwrap_err();
    assert_eq!(site.succeed("root", "get b").trim(), "1", "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rotation_waits_for_each_step_and_fails_no_write() {
    let site = Site::new(3).await;
    let (kv, done) = (site.client("bob"), Arc::new(AtomicBool::new(false)));
    let writer = tokio::spawn({
        let done = Arc::clone(&done);
        async move {
            while !done.load(Ordering::Relaxed) {
                kv.put("count", "1").await.unwrap();
            }
        }
    });
    site.issue("carol");
    site.copy("carol", "forgotten");
    site.kvctl("forgotten", "get a");
    site.issue("dave");
    site.kvctl("dave", "get a");
    site.revoke(&site.file("user-dave.pem"));
    let revoked = fs::read(site.file("user-dave.pem")).unwrap();
    assert_contains(&site.rotate("", "no rotation"), "--begin");
    site.rotate(" --begin", "step 1 of 3");
    assert_contains(&site.rotate(" --begin", "step 2 of 3"), "user-carol.pem");
    let waiting = site.rotate("", "these clients still present");
    assert!(
        waiting.contains("carol at 127.0.0.1") && waiting.contains("bob at 127.0.0.1 (connected)"),
        "{waiting}"
    );
    assert!(!waiting.contains("dave"), "{waiting}");
    site.rotate(" --force", "step 3 of 3");
    site.rotate("", "the rotation is complete");
    done.store(true, Ordering::Relaxed);
    writer.await.unwrap();

    site.assert_refused("forgotten", "alert");
    assert_eq!(fs::read(site.file("user-dave.pem")).unwrap(), revoked);
    site.succeed("bob", "put a 1");
    assert_eq!(fs::read_to_string(site.file("ca.pem")).unwrap().matches("BEGIN").count(), 1);
    site.rotate("", "no rotation");
}
