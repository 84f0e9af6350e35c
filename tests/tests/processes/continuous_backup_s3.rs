//! `kvctl backup` with a real S3 server on loopback: SeaweedFS.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use kv_test_client::require;
use serde_json::json;
use tempfile::{TempDir, TempPath};
use tests::{
    cluster::{Cluster, free_ports},
    process::{Process, wait_for},
    programs,
};

use crate::{
    backup::{assert_contains, shell, wipe},
    continuous_backup::{periods, report, start, wait_for_log},
};

const KEY_ID: &str = "backup";
const SECRET: &str = "backup-secret";
const DESTINATION: &str = "s3://backups/kv/main";

struct S3 {
    _server: Process,
    url: String,
    tls_url: String,
    /// The sockets that the server creates in `/tmp`, whatever its options.
    _sockets: Vec<TempPath>,
    _root: TempDir,
}

impl S3 {
    /// Starts a server with the bucket `backups`. For TLS, it borrows the certificate of node 1 from `certs`.
    fn start(certs: &Path) -> Self {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path();
        let credentials = [json!({"accessKey": KEY_ID, "secretKey": SECRET})];
        let identity = json!({"name": KEY_ID, "credentials": credentials, "actions": ["Admin"]});
        fs::write(directory.join("s3.json"), json!({"identities": [identity]}).to_string())
            .unwrap();
        let (directory, first) = (directory.display(), free_ports(9));
        let fixed = "-logtostderr server -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
             -master.volumeSizeLimitMB=64 -volume.max=32 -volume.minFreeSpace=10MiB -s3 -s3.port.iceberg=0";
        let mut arguments: Vec<String> = fixed.split(' ').map(str::to_owned).collect();
        let mut sockets = Vec::new();
        for (service, port) in
            ["s3", "master", "volume", "filer"].into_iter().zip((first..).step_by(2))
        {
            arguments.push(format!("-{service}.port={port}"));
            arguments.push(format!("-{service}.port.grpc={}", port + 1));
            let socket = format!("/tmp/seaweedfs-{service}-grpc-{}.sock", port + 1);
            sockets.push(TempPath::try_from_path(socket).unwrap());
        }
        arguments.extend([
            format!("-dir={directory}"),
            format!("-s3.port.https={}", first + 8),
            format!("-s3.cert.file={}/node-1.pem", certs.display()),
            format!("-s3.key.file={}/node-1.key", certs.display()),
            format!("-s3.config={directory}/s3.json"),
            format!("-s3.localSocket={directory}/s3.sock"),
            format!("-filer.localSocket={directory}/filer.sock"),
        ]);
        let mut server =
            Process::start(Path::new("weed"), &arguments, &root.path().join("log"), Stdio::null());
        let url = format!("http://127.0.0.1:{first}");
        // Release 4.18 accepts no content during its first 15 s.
        for (path, body) in [("backups", ""), ("backups/ready", "yes")] {
            wait_for("the S3 server", || {
                assert!(server.ended().is_none(), "{}", server.log());
                request(&url, "PUT", path, body).then_some(())
            });
        }
        let tls_url = format!("https://127.0.0.1:{}", first + 8);
        Self { _server: server, url, tls_url, _sockets: sockets, _root: root }
    }

    /// Returns the variables for `kvctl`. With an endpoint and static credentials, it contacts no other host.
    fn variables(&self) -> String {
        let credentials = format!("AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={SECRET}");
        format!("AWS_ENDPOINT_URL={} AWS_ALLOW_HTTP=true {credentials}", self.url)
    }
}

/// Sends a request, and returns whether it succeeded.
fn request(url: &str, method: &str, path: &str, body: &str) -> bool {
    let mut curl = Command::new("curl");
    curl.args(["-q", "--fail", "--noproxy", "*", "--max-time", "10", "--request", method]);
    curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &format!("{KEY_ID}:{SECRET}")]);
    curl.args([
        "--header",
        "x-amz-content-sha256: UNSIGNED-PAYLOAD",
        "--header",
        "Content-Type: text/plain",
    ]);
    curl.args(["--data-raw", body]).arg(format!("{url}/{path}")).output().unwrap().status.success()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl and SeaweedFS"]
async fn backs_up_to_a_bucket_and_restores_from_it() {
    let has_server = Command::new("weed").arg("version").output().is_ok();
    require::that(has_server, "weed (conda-forge: seaweedfs)");
    require::program("curl", "curl");
    let mut cluster = Cluster::started(programs!(), 1).await;
    let certs = crate::tls::certificates(&cluster);
    let s3 = S3::start(&certs);
    let variables = s3.variables();
    let backup = |command: &str| format!("{variables} kvctl backup {command} {DESTINATION}");
    let kv = cluster.client().await;
    // Incompressible, so that the snapshot has several parts.
    for n in 0..10_u64 {
        let words =
            (0..120_000_u64).map(|at| xxhash_rust::xxh3::xxh3_64_with_seed(&at.to_le_bytes(), n));
        let value: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        kv.put(format!("large/{n}"), value).await.unwrap();
    }

    assert_contains(&shell(&cluster, &format!("{} --once", backup("run")), 2), "--no-encryption");
    // Later runs need no option, since the backup exists.
    let mut first =
        start(&cluster, &variables, &format!("{DESTINATION} --interval 50ms --no-encryption"));
    wait_for_log(&mut first, "saved a snapshot");
    // The server's conditional writes decide between two processes.
    first.freeze();
    shell(&cluster, &format!("kvctl put a 1; {} --once; kvctl put a 2", backup("run")), 0);
    first.thaw();
    wait_for_log(&mut first, "standing by");
    first.kill();
    let expected = shell(&cluster, "kvctl export | cksum", 0);
    shell(&cluster, &format!("kvctl del --prefix large/ --yes; {} --once", backup("run")), 0);
    let verified = report(&cluster, &backup("verify"), 0);
    assert_eq!(periods(&verified), [(11, 14)]);
    assert_eq!((&verified["snapshots"], &verified["segments"]), (&json!(1), &json!(3)));

    assert!(!request(&s3.url, "GET", "backups/kv/main/index.zst", ""), "no object is replaced");

    let wrong = backup("run").replace(SECRET, "wrong");
    assert_contains(&shell(&cluster, &wrong, 7), "AWS_* variables");
    let plaintext = backup("verify").replace("AWS_ALLOW_HTTP=true", "");
    assert_contains(&shell(&cluster, &plaintext, 2), "AWS_ALLOW_HTTP");

    wipe(&mut cluster, &[]).await;
    let over_tls =
        backup("restore").replace(&s3.url, &s3.tls_url).replace("AWS_ALLOW_HTTP=true", "");
    shell(&cluster, &format!("SSL_CERT_FILE={}/ca.pem {over_tls} --to 13", certs.display()), 0);
    assert_eq!(shell(&cluster, "kvctl export | cksum", 0), expected);

    let first = "backups/kv/main/changes/000000000001.zst";
    assert!(request(&s3.url, "GET", first, ""));
    let id = &report(&cluster, "kvctl backup list", 0)["incarnation"]["id"];
    let expire = format!(
        "kvctl del --prefix large/ --yes; {} --once --retain 1ms --incarnation {id}",
        backup("run")
    );
    shell(&cluster, &expire, 0);
    assert!(!request(&s3.url, "GET", first, ""), "it has expired");
    assert!(request(&s3.url, "DELETE", "backups/kv/main/changes/000000000004.zst", ""));
    assert_contains(&shell(&cluster, &backup("verify"), 6), "changes/000000000004.zst is missing");
}
