//! Authentication: enabling it on an open cluster, and each way to log in.

use std::{
    assert_matches, fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Command, Output},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use futures::StreamExt as _;
use kv_client::{
    Change, Client, Credentials, ErrorKind, WatchEvent, WatchStream,
    admin::{Permission, Secret},
    prefix,
};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    process::run,
    programs,
};

use crate::{
    secured::Secured,
    tls::{certificates, restart_all, words},
};

/// Runs `kvctl` on the admin socket of node 1.
fn on_socket(cluster: &Cluster, arguments: &[&str]) -> Output {
    let socket = format!("unix:{}/admin.sock", cluster.directory(node(1)).display());
    run(&cluster.programs().kvctl, &[&["--endpoints", &socket][..], arguments].concat())
}

/// Runs `kvctl` on the admin socket, asserts success, and returns its standard output.
pub(crate) fn administer(cluster: &Cluster, arguments: &[&str]) -> String {
    let done = on_socket(cluster, arguments);
    assert!(done.status.success(), "{arguments:?}: {}", words(&done));
    String::from_utf8(done.stdout).unwrap()
}

/// Returns the next changes, skipping progress events.
async fn next_changes(watch: &mut WatchStream) -> kv_client::Result<Vec<Change>> {
    loop {
        let next = tokio::time::timeout(WAIT_LIMIT, watch.next()).await.expect("watch timed out");
        if let WatchEvent::Changes { changes, .. } = next.expect("watch closed")? {
            return Ok(changes);
        }
    }
}

pub(crate) async fn client_as(cluster: &Cluster, user: &str, secret: &str) -> Client {
    let endpoints = cluster.endpoints(&cluster.ids());
    let credentials = Credentials::password(user, secret);
    Client::builder().endpoints([endpoints]).credentials(credentials).connect().await.unwrap()
}

/// Adds `alice`, who is root, and `ci`, who can read and write the prefix `build/`.
pub(crate) async fn with_users(cluster: &Cluster) {
    let access = cluster.client().await.access();
    access.add_user("alice", Secret::Password("alice's".to_owned())).await.unwrap();
    access.grant("alice", "root").await.unwrap();
    access.add_role("builds").await.unwrap();
    access.allow("builds", Permission::Read(prefix("build/"))).await.unwrap();
    access.allow("builds", Permission::Write(prefix("build/"))).await.unwrap();
    access.add_user("ci", Secret::Key("ci's".to_owned())).await.unwrap();
    access.grant("ci", "builds").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn enabling_authentication_fails_no_write() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    cluster.wait_for_agreement().await;
    with_users(&cluster).await;
    // Credentials are accepted before authentication is enabled.
    let (ci, alice) =
        (client_as(&cluster, "ci", "ci's").await, client_as(&cluster, "alice", "alice's").await);
    let done = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn({
        let (ci, done) = (ci.clone(), Arc::clone(&done));
        async move {
            let mut written = 0_u64;
            while !done.load(Ordering::Relaxed) {
                ci.put("build/count", written.to_string()).await?;
                written += 1;
            }
            Ok::<_, kv_client::Error>(written)
        }
    });
    alice.access().enable().await.unwrap();
    let anonymous = cluster.client().await;
    let refused = anonymous.get("build/count").await.expect_err("the client is anonymous");
    assert_eq!((refused.kind(), refused.hint()), (ErrorKind::Denied, "log in: kvctl login"));
    done.store(true, Ordering::Relaxed);
    let written = writer.await.unwrap().expect("no write failed");
    assert_eq!(ci.get("build/count").await.unwrap().unwrap().value, (written - 1).to_string());

    // Revoking the permission cancels the watch before it delivers any later write.
    let mut watch = ci.watch(prefix("build/")).await.unwrap();
    let first_event = watch.next().await.unwrap().unwrap();
    assert_matches!(first_event, WatchEvent::Progress { .. });
    ci.put("build/1", "seen").await.unwrap();
    let seen = next_changes(&mut watch).await.unwrap();
    let keys: Vec<_> = seen.into_iter().map(|change| change.key).collect();
    assert_eq!(keys, ["build/1"]);
    alice.access().revoke("ci", "builds").await.unwrap();
    alice.put("build/2", "secret").await.unwrap();
    let ended = next_changes(&mut watch).await.expect_err("the permission was revoked");
    assert_eq!(ended.kind(), ErrorKind::Denied);
    for id in cluster.ids() {
        let endpoint = cluster.endpoint(id);
        let credentials = Credentials::password("ci", "ci's");
        let ci = Client::builder().endpoints([endpoint]).credentials(credentials);
        let read = ci.connect().await.unwrap().get("build/2").await;
        assert_eq!(
            read.expect_err("every node denies the read").kind(),
            ErrorKind::Denied,
            "node {id}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_socket_is_never_locked_out() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    let audit = cluster.root().join("audit.log");
    cluster.set_extra_arguments(&["--audit-file", audit.to_str().unwrap(), "--audit-writes"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let socket = cluster.directory(node(1)).join("admin.sock");
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o600);

    with_users(&cluster).await;
    administer(&cluster, &["auth", "enable"]);
    let last = words(&on_socket(&cluster, &["user", "remove", "alice"]));
    assert!(last.contains("nobody would have the role root"), "{last}");
    // Reset a lost password.
    let key = administer(&cluster, &["user", "passwd", "alice", "--generate"]);
    let alice = client_as(&cluster, "alice", key.trim()).await;
    alice.put("build/key", "a value").await.unwrap();

    let wrong = Credentials::password("alice", "alice's");
    let wrong = Client::builder().endpoints([cluster.endpoint(node(1))]).credentials(wrong);
    let refused = wrong.connect().await.expect_err("that was her old password");
    assert_eq!(refused.to_string(), "the user or the password is wrong");

    let audited = wait_until(WAIT_LIMIT, async || {
        let text = fs::read_to_string(&audit).unwrap();
        let has = |user: &str, action: &str, outcome: &str| {
            text.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()).any(
                |line| {
                    let field = |name: &str| line[name].as_str().unwrap_or_default().to_owned();
                    field("user") == user
                        && field("action").starts_with(action)
                        && field("outcome").starts_with(outcome)
                },
            )
        };
        let all = has("alice", "login", "ok")
            && has("alice", "login", "the user or the password is wrong")
            && has("alice", "put", "ok")
            && has("root", "enable_auth", "ok");
        if all { Ok(()) } else { Err(text) }
    });
    audited.await.unwrap();
    let text = fs::read_to_string(&audit).unwrap();
    for secret in ["alice's", "ci's", "a value", key.trim()] {
        assert!(!text.contains(secret), "{secret} is in {text}");
    }
}

/// Returns the status code and body of the response.
fn curl(arguments: &[&str], ca: &Path) -> (String, String) {
    let output = Command::new("curl")
        .args(["-s", "-w", "\n%{http_code}", "--cacert"])
        .arg(ca)
        .args(arguments)
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let (body, status) = text.rsplit_once('\n').unwrap();
    (status.to_owned(), body.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn certificates_passwords_and_cookies_authenticate() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    let certs = certificates(&cluster);
    let ca = certs.join("ca.pem");
    restart_all(&mut cluster, &certs, &[]).await;
    cluster.wait_for_agreement().await;
    with_users(&cluster).await;
    administer(&cluster, &["auth", "enable"]);

    // By certificate, without a password.
    let made = ["tls", "user", "ci", "--dir", certs.to_str().unwrap()];
    assert!(run(&cluster.programs().kvctl, &made).status.success());
    let file = |name: &str| certs.join(name).display().to_string();
    let endpoint = cluster.endpoint(node(1));
    let (ca_file, cert, key) = (file("ca.pem"), file("user-ci.pem"), file("user-ci.key"));
    let as_ci = |arguments: &[&str]| {
        let tls = ["--tls-ca", &ca_file, "--tls-cert", &cert, "--tls-key", &key];
        let all = [&["--endpoints", &endpoint][..], &tls, arguments].concat();
        words(&run(&cluster.programs().kvctl, &all))
    };
    assert!(!as_ci(&["put", "build/1", "x"]).contains("error"));
    assert!(as_ci(&["put", "city", "x"]).contains("ci may not write city"));

    // Over HTTP. Probes need no login.
    let url = |path: &str| format!("https://{endpoint}{path}");
    assert_eq!(curl(&[&url("/readyz")], &ca).0, "200");
    let (status, text) = curl(&[&url("/metrics")], &ca);
    assert_eq!(
        (&*status, &*text),
        ("401", "anonymous may not read the metrics: log in: kvctl login\n")
    );
    let (status, text) = curl(&["-u", "alice:alice's", &url("/metrics")], &ca);
    assert!(status == "200" && text.contains("kv_logins_total{result=\"ok\"}"), "{status} {text}");
    assert_eq!(curl(&["-u", "ci:ci's", &url("/cluster.json")], &ca).0, "403");

    // By cookie, as the web console does.
    let jar = cluster.root().join("cookies");
    let form = r#"{"user":"alice","secret":"alice's"}"#;
    let json = ["-H", "content-type: application/json", "-d", form];
    let into = ["-c", jar.to_str().unwrap(), &url("/login")];
    assert_eq!(curl(&[&json[..], &into].concat(), &ca).0, "200");
    let cookies = fs::read_to_string(&jar).unwrap();
    assert!(cookies.contains("#HttpOnly_") && cookies.contains("\tTRUE\t"), "{cookies}");
    let (status, text) = curl(&["-b", jar.to_str().unwrap(), &url("/cluster.json")], &ca);
    assert!(status == "200" && text.contains("\"leader\":1"), "{status} {text}");
    let other_site = ["-H", "content-type: text/plain", "-d", form, &url("/login")];
    assert_eq!(curl(&other_site, &ca).0, "400", "cross-site forms are rejected");
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_and_the_audit_log_are_safe_to_show() {
    let secured = Secured::start(1).await;
    let script = r#"echo x > key; admin user add olga < key; admin user grant olga operator
        lease=$(admin lease grant 10m); admin put $'merger\xc2\x9b' x --lease "$lease" > /dev/null
        kvctl --user olga --password-file key lease keepalive "$lease" 2>&1 || true"#;
    let said = crate::backup::shell(&secured.cluster, script, 0);
    assert!(said.contains("write all its keys") && !said.contains("merger"), "{said}");
    let audit = || fs::read_to_string(secured.cluster.root().join("audit-1.log")).unwrap();
    let audit = tests::process::wait_for("the audit record", || {
        Some(audit()).filter(|it| it.contains("merger"))
    });
    assert!(audit.contains(r"merger\u009b") && !audit.contains('\u{9b}'), "{audit}");
}
