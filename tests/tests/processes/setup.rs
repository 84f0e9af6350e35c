//! The commands that a deployment tool runs unattended, again and again: `setup`, `members shrink`, and a backup after a restore.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use raft_core::NodeId;
use serde_json::{Value, json};
use tests::{
    cluster::{Cluster, N1, N2, N3, N4, N5, free_ports},
    process::{Process, run, wait_for},
    programs,
};

use crate::{
    backup::assert_contains,
    named_members::{named, three_named},
    tls::words,
};

fn file(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.root().join(name)
}

fn socket(cluster: &Cluster, id: NodeId) -> String {
    format!("--endpoints=unix:{}", cluster.directory(id).join("admin.sock").display())
}

/// Runs `kvctl` on the admin socket of node 1, and returns all that it prints.
#[track_caller]
fn admin(cluster: &Cluster, line: &str, code: i32) -> String {
    let socket = socket(cluster, N1);
    let arguments = [&socket, "--timeout=30s"].into_iter().chain(line.split_whitespace());
    let output = run(&programs!().kvctl, &Vec::from_iter(arguments));
    assert_eq!(output.status.code(), Some(code), "{line}: {}", words(&output));
    words(&output)
}

/// Writes the file for `setup`, in which root has the password in `root.txt`. Returns the command.
fn describe(cluster: &Cluster, mut wanted: Value) -> String {
    wanted["users"]["root"] =
        json!({ "password_file": file(cluster, "root.txt"), "roles": ["root"] });
    fs::write(file(cluster, "setup.json"), wanted.to_string()).unwrap();
    format!("setup {}", file(cluster, "setup.json").display())
}

fn as_root(cluster: &Cluster, line: &str) -> String {
    format!("--user root --password-file {} {line}", file(cluster, "root.txt").display())
}

/// Starts three empty nodes, each with a `setup --serve`, and waits until all of those accept a probe.
fn start_with_setup(cluster: &mut Cluster, command: &str) -> Vec<Process> {
    let base = free_ports(3);
    let start = |(id, port): (NodeId, u16)| {
        cluster.start_with(id, "--auth-required");
        let line = format!("{} {command} --serve 127.0.0.1:{port}", socket(cluster, id));
        let arguments = Vec::from_iter(line.split_whitespace().map(str::to_owned));
        let log = file(cluster, &format!("setup-{id}.log"));
        fs::write(&log, "").unwrap();
        Process::start(&programs!().kvctl, &arguments, &log, Stdio::null())
    };
    let setups = [N1, N2, N3].into_iter().zip(base..).map(start).collect();
    for port in base..base + 3 {
        wait_for("the probe", || TcpStream::connect(("127.0.0.1", port)).ok());
    }
    setups
}

#[tokio::test]
async fn auth_required_admits_only_the_admin_socket_until_authentication_is_enabled() {
    let mut cluster = named(1).await;
    cluster.start_with(N1, "--auth-required");
    admin(&cluster, "put a secret", 0);
    let range = || cluster.http(N1, "/v3/kv/range", r#"{"key":"YQ=="}"#);
    let native = words(&cluster.kvctl_at(N1, "--timeout 1s get a"));
    for response in [native, range(), cluster.http(N1, "/", ""), cluster.http(N1, "/readyz", "")] {
        assert_contains(&response, "waiting for authentication to be enabled");
    }
    assert_contains(&cluster.http(N1, "/livez", ""), "200 OK");

    // No other node serves either, so a gRPC library gets the server's preface, and can check the node's health.
    let mut grpc = TcpStream::connect(cluster.endpoint(N1)).unwrap();
    grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    grpc.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    grpc.read_exact(&mut [0]).unwrap();

    // A request with a deadline waits, and is then subject to authentication.
    let (mut held, mut response) =
        (TcpStream::connect(cluster.endpoint(N1)).unwrap(), String::new());
    let headers = "grpc-timeout: 60S\r\nconnection: close\r\ncontent-length: 14";
    write!(held, "POST /v3/kv/range HTTP/1.1\r\n{headers}\r\n\r\n{{\"key\":\"YQ==\"}}").unwrap();

    for line in ["user add root --no-password", "user grant root root", "auth enable"] {
        admin(&cluster, line, 0);
    }
    held.read_to_string(&mut response).unwrap();
    assert_contains(&response, "user name is empty");
    assert_contains(&words(&cluster.kvctl_at(N1, "get a")), "anonymous may not read a");
    assert_contains(&range(), "user name is empty");
    assert_contains(&cluster.http(N1, "/", ""), "200 OK");
}

#[tokio::test]
async fn setup_changes_only_what_differs() {
    let mut cluster = named(1).await;
    cluster.start(N1);
    admin(&cluster, "put app/a 1", 0);
    fs::write(file(&cluster, "root.txt"), "first\n").unwrap();
    let users = json!({ "ci": { "roles": ["app"] }, "anonymous": { "roles": ["reader"] } });
    let roles = json!({ "app": { "read": ["app/", "app/"], "write": ["app/"] } });
    let setup = describe(&cluster, json!({ "roles": roles, "users": users }));
    assert_contains(&admin(&cluster, &setup, 0), "enabled authentication");
    assert_eq!(words(&cluster.kvctl_at(N1, "get app/a")).trim(), "1");
    assert_eq!(admin(&cluster, &setup, 0), "the cluster is set up\n");

    admin(&cluster, "user add by-hand --no-password", 0);
    fs::write(file(&cluster, "root.txt"), "second\n").unwrap();
    describe(&cluster, json!({ "roles": { "app": { "read": ["app/"] } } }));
    let said = admin(&cluster, &setup, 0);
    for part in
        ["changed the password of root", "no longer permits to write", "removed the user ci"]
    {
        assert_contains(&said, part);
    }
    assert_contains(&admin(&cluster, "user list", 0), "by-hand");
    assert_eq!(cluster.kvctl_at(N1, "get app/a").status.code(), Some(4));
    assert!(cluster.kvctl_at(N1, &as_root(&cluster, "get app/a")).status.success());

    describe(&cluster, json!({ "users": { "ci": { "roles": ["absent"] } } }));
    assert_contains(&admin(&cluster, &setup, 4), "absent");
    describe(&cluster, json!({ "restore": { "from": "backup" } }));
    assert_contains(&admin(&cluster, &setup, 4), "the cluster is in use");
    describe(&cluster, json!({}));
    admin(&cluster, "put __restore claim", 0);
    assert_contains(&admin(&cluster, &setup, 4), "a restore into this cluster is incomplete");
}

#[tokio::test]
async fn setups_beside_all_nodes_restore_once_and_follow_the_password() {
    let mut cluster = three_named().await;
    let backup = file(&cluster, "backup").display().to_string();
    admin(&cluster, &format!("backup run {backup} --once"), 0);
    [N1, N2, N3].into_iter().for_each(|id| cluster.wipe(id));

    fs::write(file(&cluster, "root.txt"), "first").unwrap();
    let wanted =
        json!({ "restore": { "from": backup }, "users": { "ci": { "roles": ["reader"] } } });
    let setup = describe(&cluster, wanted);
    let setups = start_with_setup(&mut cluster, &setup);
    assert_eq!(setups.iter().filter(|it| it.log().contains("started incarnation")).count(), 1);
    assert_eq!(words(&cluster.kvctl_at(N1, &as_root(&cluster, "get k"))).trim(), "v");

    assert_contains(&admin(&cluster, &format!("backup run {backup} --once"), 4), "--incarnation");
    admin(&cluster, &format!("backup run {backup} --once --incarnation restored"), 0);

    admin(&cluster, "del k", 0);
    assert_eq!(admin(&cluster, &setup, 0), "the cluster is set up\n");
    admin(&cluster, "get k", 1);

    fs::write(file(&cluster, "root.txt"), "second").unwrap();
    let has_changed = || setups.iter().any(|it| it.log().contains("changed the password of root"));
    wait_for("the new password", || has_changed().then_some(()));
}

#[tokio::test]
async fn shrink_needs_healthy_survivors_and_can_be_repeated() {
    let mut cluster = named(5).await;
    cluster.start_all();
    cluster.wait_for_voters(N1, &[N1, N2, N3, N4, N5]);
    let shrink = |to| format!("members shrink --from kv-1,kv-2,kv-3,kv-4,kv-5 --to {to}");
    assert_contains(
        &admin(&cluster, &shrink("kv-1,kv-8"), 4),
        "kv-8 would remain, but is not a member",
    );

    let mistyped = admin(&cluster, "members shrink --from kv5 --to kv-1,kv-2,kv-3,kv-4", 4);
    assert_contains(&mistyped, "kv-5 is in neither list");

    cluster.kill(N5);
    assert_contains(
        &admin(&cluster, &shrink("kv-1,kv-2,kv-5"), 4),
        "kv-5 would remain, but is not healthy",
    );
    admin(&cluster, "status --wait 30s", 0);
    assert_eq!(admin(&cluster, &shrink("kv-1,kv-2,kv-3"), 0), "removed kv-5\nremoved kv-4\n");
    assert_contains(&admin(&cluster, &shrink("kv-1,kv-2,kv-3"), 0), "removed already");
    cluster.wait_for_voters(N1, &[N1, N2, N3]);

    // An upgrade that removes nothing must be possible while the cluster is down.
    cluster.kill_all();
    admin(&cluster, "--tls-ca absent.pem members shrink --from kv-1 --to kv-1,kv-2", 0);
}
