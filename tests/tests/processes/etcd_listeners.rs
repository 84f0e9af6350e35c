//! A node started as `etcd`, with every kind of listener at once. Requires `curl` and `etcdctl` in `PATH`.

use std::{
    fs,
    os::unix::{fs::symlink, net::UnixListener},
    path::Path,
    process::{Command, Stdio},
};

use kv_test_client::require;
use raft_rpc::tls::{Authority, Holder};
use tempfile::TempDir;
use tests::{
    cluster::{free_ports, node},
    process::{Process, run, wait_for},
    programs,
};

use crate::tls::words;

/// Returns the status of a request, or 0 if there is no response.
fn status(url: &str, options: &[&str]) -> u16 {
    let mut curl = Command::new("curl");
    curl.args(["-s", "-m", "30", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", url])
        .args(options);
    if url.contains("/v3/") {
        curl.args(["-d", r#"{"key":"YQ=="}"#]);
    }
    String::from_utf8(curl.output().unwrap().stdout).unwrap().parse().unwrap()
}

fn etcdctl(endpoint: &str, arguments: &str) -> String {
    let mut etcdctl = Command::new("etcdctl");
    etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", endpoint]).args(arguments.split(' '));
    words(&etcdctl.output().unwrap())
}

/// Starts the program under the name `etcd`, and waits for the line that etcd's users wait for.
fn start(dir: &Path, flags: &str) -> Process {
    let (program, log) = (dir.join("etcd"), dir.join("etcd.log"));
    symlink(&programs!().node, &program).unwrap();
    let flags =
        format!("-data-dir {0}/data --log-outputs=stderr,{0}/copy.log {flags}", dir.display());
    let flags: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
    let mut process = Process::start(&program, &flags, &log, Stdio::null());
    wait_for("the node to be ready", || {
        assert_eq!(process.ended(), None, "{}", process.log());
        let copy = fs::read_to_string(dir.join("copy.log")).ok()?;
        copy.contains("ready to serve client requests").then_some(())
    });
    process
}

fn require_programs() {
    require::program("curl", "curl");
    require::program("etcdctl", "etcd-client");
}

#[test]
#[ignore = "needs curl and etcdctl"]
fn scheme_of_each_listener_decides_on_tls() {
    require_programs();
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let authority = Authority::create(dir.path()).unwrap();
    authority.sign(&Holder::Node(node(1)), &["localhost".to_owned()]).unwrap();
    let base = free_ports(5);
    let [plain, secure, both, probes, secure_probes] =
        [0, 1, 2, 3, 4].map(|at| format!("localhost:{}", base + at));
    let (socket, ca, cert, key) =
        (path("client.sock"), path("ca.pem"), path("node-1.pem"), path("node-1.key"));
    // A killed process leaves its socket behind.
    drop(UnixListener::bind(&socket).unwrap());
    let process = start(
        dir.path(),
        &format!(
            "--listen-client-urls http://{plain},https://{secure},http://{both},https://{both},unix://{socket}
             --advertise-client-urls https://{secure} --listen-peer-urls http://localhost:0
             --listen-metrics-urls http://{probes},https://{secure_probes}
             --cert-file {cert} --key-file {key} --trusted-ca-file {ca} --client-cert-auth"
        ),
    );
    let anonymous: &[&str] = &["--cacert", &ca];
    let certified: &[&str] = &["--cacert", &ca, "--cert", &cert, "--key", &key];
    for (url, options, is_served) in [
        (format!("http://{plain}/v3/kv/range"), &[][..], true),
        (format!("https://{plain}/v3/kv/range"), certified, false),
        (format!("http://{secure}/v3/kv/range"), &[], false),
        (format!("https://{secure}/v3/kv/range"), anonymous, false),
        (format!("https://{secure}/v3/kv/range"), certified, true),
        (format!("http://{both}/v3/kv/range"), &[], true),
        (format!("https://{both}/v3/kv/range"), certified, true),
        ("http://localhost/v3/kv/range".to_owned(), &["--unix-socket", &socket], true),
        (format!("http://{probes}/metrics"), &[], true),
        (format!("http://{probes}/v3/kv/range"), &[], false),
        (format!("http://{secure_probes}/metrics"), &[], false),
        (format!("https://{secure_probes}/metrics"), anonymous, false),
        (format!("https://{secure_probes}/metrics"), certified, true),
    ] {
        assert_eq!(status(&url, options) == 200, is_served, "{url} {options:?}\n{}", process.log());
    }

    // Unlike the admin socket, a client socket grants nothing.
    for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
        etcdctl(&plain, command);
    }
    assert_eq!(status("http://localhost/v3/kv/range", &["--unix-socket", &socket]), 400);
    assert_eq!(etcdctl(&plain, "--user root:secret put a b"), "OK\n");
    assert_eq!(status(&format!("http://{probes}/metrics"), &[]), 200);

    process.terminate();
    assert!(process.wait().success());
    assert!(!Path::new(&socket).exists());
}

#[test]
#[ignore = "needs curl and etcdctl"]
fn http_listener_takes_http_from_the_others() {
    require_programs();
    let (dir, base) = (TempDir::new().unwrap(), free_ports(2));
    let [grpc, http] = [0, 1].map(|at| format!("http://127.0.0.1:{}", base + at));
    let flags = format!(
        "--listen-client-urls {grpc} --advertise-client-urls {grpc} --listen-client-http-urls {http}
         --listen-peer-urls http://localhost:0"
    );
    let _process = start(dir.path(), &flags);
    assert_eq!(etcdctl(&grpc, "put a b"), "OK\n");
    assert!(etcdctl(&http, "put a b").contains("Error"));
    assert_eq!([&grpc, &http].map(|url| status(&format!("{url}/v3/kv/range"), &[])), [404, 200]);
}

#[test]
#[ignore = "needs curl and etcdctl"]
fn early_client_waits_for_the_start() {
    require_programs();
    let (dir, port) = (TempDir::new().unwrap(), free_ports(2));
    // A node that joins keeps starting for as long as it finds no member.
    let peer = format!("http://127.0.0.1:{}", port + 1);
    let flags = format!(
        "etcd --data-dir {} --listen-client-urls http://127.0.0.1:{port} --listen-peer-urls http://localhost:0 \
         --initial-cluster default=http://localhost:2380,other={peer} --initial-cluster-state existing",
        dir.path().join("data").display()
    );
    let flags: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
    let process = Process::start(&programs!().node, &flags, &dir.path().join("log"), Stdio::null());
    wait_for("the search for members", || {
        process.log().contains("waiting for a member").then_some(())
    });
    let error = etcdctl(&format!("127.0.0.1:{port}"), "--command-timeout 500ms put a b");
    assert!(error.ends_with("Error: context deadline exceeded\n"), "{error}");
}

#[test]
#[ignore = "needs curl and etcdctl"]
fn invalid_authority_is_served_but_passes_no_host_check() {
    require_programs();
    let (dir, url) = (TempDir::new().unwrap(), format!("http://127.0.0.1:{}", free_ports(1)));
    let socket = format!("unix://{}/client.sock", dir.path().display());
    let flags = format!(
        "--listen-client-urls {url},{socket} --advertise-client-urls {url} --listen-peer-urls http://localhost:0
         --host-whitelist localhost"
    );
    let _process = start(dir.path(), &flags);
    assert_eq!(etcdctl(&socket, "put a b"), "OK\n");
    for endpoint in [&url, &socket] {
        let found = etcdctl(endpoint, "endpoint status");
        assert!(found.contains(", 3.7."), "{found}");
    }
    let call = |host: &str, path: &str, options: &[&str]| {
        let host = format!("Host: {host}");
        status(
            &format!("{url}{path}"),
            &[&["--http2-prior-knowledge", "-H", &host], options].concat(),
        )
    };
    assert_eq!(call("localhost", "/v3/kv/range", &[]), 200);
    for host in ["#initially=[a:1;b:2]", "a:1%2Cb:2", "localhost/a", "localhost#a", "{é}"] {
        let grpc = ["-H", "content-type: application/grpc", "-d", ""];
        assert_eq!(call(host, "/etcdserverpb.KV/Range", &grpc), 200, "{host}");
        assert_eq!(call(host, "/v3/kv/range", &[]), 421, "{host}");
    }
}

#[test]
fn exit_codes_and_version_are_those_of_etcd() {
    let etcd = |arguments: &[&str]| run(&programs!().node, &[&["etcd"], arguments].concat());
    assert!(words(&etcd(&["-version"])).starts_with("etcd Version: 3.7."));
    assert!(words(&etcd(&["--help"])).contains("\n  --unsafe-no-fsync\n"));
    assert_eq!(etcd(&["--no-such-flag"]).status.code(), Some(2));
    let refused = etcd(&[
        "--listen-client-urls",
        "https://localhost:0",
        "--listen-peer-urls",
        "http://localhost:0",
    ]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(words(&refused).contains("cert"), "{}", words(&refused));
}
