//! The commands that a deployment tool runs unattended, again and again: `setup`, `members shrink`, and a backup after a restore.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use serde_json::{Value, json};
use tests::{
    cluster::free_ports,
    process::{Process, run, wait_for},
    programs,
};

use crate::{
    backup::assert_contains,
    named_members::{Fleet, text},
};

fn file(fleet: &Fleet, name: &str) -> PathBuf {
    fleet.dir(0).with_file_name(name)
}

fn socket(fleet: &Fleet, at: u16) -> String {
    format!("--endpoints=unix:{}", fleet.dir(at).join("admin.sock").display())
}

/// Runs `kvctl` on the admin socket of node 0, and returns all that it prints.
#[track_caller]
fn admin(fleet: &Fleet, line: &str, code: i32) -> String {
    let socket = socket(fleet, 0);
    let arguments = [&socket, "--timeout=30s"].into_iter().chain(line.split_whitespace());
    let output = run(&programs!().kvctl, &Vec::from_iter(arguments));
    assert_eq!(output.status.code(), Some(code), "{line}: {}", text(&output));
    text(&output)
}

/// Writes the file for `setup`, in which root has the password in `root.txt`. Returns the command.
fn describe(fleet: &Fleet, mut wanted: Value) -> String {
    wanted["users"]["root"] =
        json!({ "password_file": file(fleet, "root.txt"), "roles": ["root"] });
    fs::write(file(fleet, "setup.json"), wanted.to_string()).unwrap();
    format!("setup {}", file(fleet, "setup.json").display())
}

fn as_root(fleet: &Fleet, line: &str) -> String {
    format!("--user root --password-file {} {line}", file(fleet, "root.txt").display())
}

/// Starts three empty nodes, each with a `setup --serve`, and waits until all of those accept a probe.
fn start_with_setup(fleet: &mut Fleet, command: &str) -> Vec<Process> {
    let base = free_ports(3);
    let start = |at| {
        fleet.start(at, "--auth-required");
        let line = format!("{} {command} --serve 127.0.0.1:{}", socket(fleet, at), base + at);
        let arguments = Vec::from_iter(line.split_whitespace().map(str::to_owned));
        let log = file(fleet, &format!("setup-{at}.log"));
        fs::write(&log, "").unwrap();
        Process::start(&programs!().kvctl, &arguments, &log, Stdio::null())
    };
    let setups = (0..3).map(start).collect();
    for at in 0..3 {
        wait_for("the probe", || TcpStream::connect(("127.0.0.1", base + at)).ok());
    }
    setups
}

#[test]
fn auth_required_admits_only_the_admin_socket_until_authentication_is_enabled() {
    let mut fleet = Fleet::new(1);
    fleet.start(0, "--auth-required");
    admin(&fleet, "put a secret", 0);
    let range = || fleet.http(0, "/v3/kv/range", r#"{"key":"YQ=="}"#);
    let native = text(&fleet.kvctl(0, "--timeout 1s get a"));
    for response in [native, range(), fleet.http(0, "/", ""), fleet.http(0, "/readyz", "")] {
        assert_contains(&response, "waiting for authentication to be enabled");
    }
    assert_contains(&fleet.http(0, "/livez", ""), "200 OK");

    // No other node serves either, so a gRPC library gets the server's preface, and can check the node's health.
    let mut grpc = TcpStream::connect(fleet.client(0)).unwrap();
    grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    grpc.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    grpc.read_exact(&mut [0]).unwrap();

    // A request with a deadline waits, and is then subject to authentication.
    let (mut held, mut response) = (TcpStream::connect(fleet.client(0)).unwrap(), String::new());
    let headers = "grpc-timeout: 60S\r\nconnection: close\r\ncontent-length: 14";
    write!(held, "POST /v3/kv/range HTTP/1.1\r\n{headers}\r\n\r\n{{\"key\":\"YQ==\"}}").unwrap();

    for line in ["user add root --no-password", "user grant root root", "auth enable"] {
        admin(&fleet, line, 0);
    }
    held.read_to_string(&mut response).unwrap();
    assert_contains(&response, "user name is empty");
    assert_contains(&text(&fleet.kvctl(0, "get a")), "anonymous may not read a");
    assert_contains(&range(), "user name is empty");
    assert_contains(&fleet.http(0, "/", ""), "200 OK");
}

#[test]
fn setup_changes_only_what_differs() {
    let mut fleet = Fleet::new(1);
    fleet.start(0, "");
    admin(&fleet, "put app/a 1", 0);
    fs::write(file(&fleet, "root.txt"), "first\n").unwrap();
    let users = json!({ "ci": { "roles": ["app"] }, "anonymous": { "roles": ["reader"] } });
    let roles = json!({ "app": { "read": ["app/", "app/"], "write": ["app/"] } });
    let setup = describe(&fleet, json!({ "roles": roles, "users": users }));
    assert_contains(&admin(&fleet, &setup, 0), "enabled authentication");
    assert_eq!(text(&fleet.kvctl(0, "get app/a")).trim(), "1");
    assert_eq!(admin(&fleet, &setup, 0), "the cluster is set up\n");

    admin(&fleet, "user add by-hand --no-password", 0);
    fs::write(file(&fleet, "root.txt"), "second\n").unwrap();
    describe(&fleet, json!({ "roles": { "app": { "read": ["app/"] } } }));
    let said = admin(&fleet, &setup, 0);
    for part in
        ["changed the password of root", "no longer permits to write", "removed the user ci"]
    {
        assert_contains(&said, part);
    }
    assert_contains(&admin(&fleet, "user list", 0), "by-hand");
    assert_eq!(fleet.kvctl(0, "get app/a").status.code(), Some(4));
    assert!(fleet.kvctl(0, &as_root(&fleet, "get app/a")).status.success());

    describe(&fleet, json!({ "users": { "ci": { "roles": ["absent"] } } }));
    assert_contains(&admin(&fleet, &setup, 4), "absent");
    describe(&fleet, json!({ "restore": { "from": "backup" } }));
    assert_contains(&admin(&fleet, &setup, 4), "the cluster is in use");
    describe(&fleet, json!({}));
    admin(&fleet, "put __restore claim", 0);
    assert_contains(&admin(&fleet, &setup, 4), "a restore into this cluster is incomplete");
}

#[test]
fn setups_beside_all_nodes_restore_once_and_follow_the_password() {
    let mut fleet = Fleet::of_three();
    let backup = file(&fleet, "backup").display().to_string();
    admin(&fleet, &format!("backup run {backup} --once"), 0);
    (0..3).for_each(|at| fleet.wipe(at));

    fs::write(file(&fleet, "root.txt"), "first").unwrap();
    let wanted =
        json!({ "restore": { "from": backup }, "users": { "ci": { "roles": ["reader"] } } });
    let setup = describe(&fleet, wanted);
    let setups = start_with_setup(&mut fleet, &setup);
    assert_eq!(setups.iter().filter(|it| it.log().contains("started incarnation")).count(), 1);
    assert_eq!(text(&fleet.kvctl(0, &as_root(&fleet, "get k"))).trim(), "v");

    assert_contains(&admin(&fleet, &format!("backup run {backup} --once"), 4), "--incarnation");
    admin(&fleet, &format!("backup run {backup} --once --incarnation restored"), 0);

    admin(&fleet, "del k", 0);
    assert_eq!(admin(&fleet, &setup, 0), "the cluster is set up\n");
    admin(&fleet, "get k", 1);

    fs::write(file(&fleet, "root.txt"), "second").unwrap();
    let has_changed = || setups.iter().any(|it| it.log().contains("changed the password of root"));
    wait_for("the new password", || has_changed().then_some(()));
}

#[test]
fn shrink_needs_healthy_survivors_and_can_be_repeated() {
    let mut fleet = Fleet::new(5);
    (0..5).for_each(|at| fleet.start(at, ""));
    fleet.wait_for_voters(0, &[0, 1, 2, 3, 4]);
    let shrink = |to| format!("members shrink --from kv-0,kv-1,kv-2,kv-3,kv-4 --to {to}");
    assert_contains(
        &admin(&fleet, &shrink("kv-0,kv-7"), 4),
        "kv-7 would remain, but is not a member",
    );

    let mistyped = admin(&fleet, "members shrink --from kv4 --to kv-0,kv-1,kv-2,kv-3", 0);
    assert_contains(&mistyped, "kv-4 is in neither list");

    fleet.kill(4);
    assert_contains(
        &admin(&fleet, &shrink("kv-0,kv-1,kv-4"), 4),
        "kv-4 would remain, but is not healthy",
    );
    admin(&fleet, "status --wait 30s", 0);
    assert_eq!(admin(&fleet, &shrink("kv-0,kv-1,kv-2"), 0), "removed kv-4\nremoved kv-3\n");
    assert_contains(&admin(&fleet, &shrink("kv-0,kv-1,kv-2"), 0), "removed already");
    fleet.wait_for_voters(0, &[0, 1, 2]);

    // An upgrade that removes nothing must be possible while the cluster is down.
    (0..4).for_each(|at| fleet.kill(at));
    admin(&fleet, "--tls-ca absent.pem members shrink --from kv-0 --to kv-0,kv-1", 0);
}
