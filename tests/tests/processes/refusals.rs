//! Invalid input produces an error that names the problem and the fix. The node either keeps running, or refuses to
//! start and names the file.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use kv_types::Role;
use raft_core::NodeId;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, free_ports, node, wait_until},
    process::{Process, run},
    programs,
};

/// Starts a node that is expected to refuse to start, and returns its log.
fn refusal(cluster: &mut Cluster, id: NodeId) -> String {
    let before = cluster.log(id).len();
    cluster.start(id);
    let code = cluster.wait_for_exit(id);
    let log = cluster.log(id)[before..].to_owned();
    assert_eq!(code, Some(1), "{log}");
    log
}

/// Runs a node with custom arguments until it exits, and returns its exit code and log.
fn run_node(cluster: &Cluster, arguments: &[String]) -> (Option<i32>, String) {
    let log = cluster.root().join("another-log");
    let mut process = Process::start(&programs!().node, arguments, &log, Stdio::null());
    let status = tests::process::wait_for("the node to refuse", || process.ended());
    let message = process.log();
    fs::remove_file(&log).unwrap();
    (status.code(), message)
}

/// Returns `arguments` with the value of `flag` replaced.
fn with(mut arguments: Vec<String>, flag: &str, value: &str) -> Vec<String> {
    let at = arguments.iter().position(|argument| argument == flag).unwrap();
    arguments[at + 1] = value.to_owned();
    arguments
}

#[track_caller]
fn assert_contains_all(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "`{part}` is not in:\n{message}");
    }
}

#[tokio::test]
async fn oversized_keys_and_values_are_rejected() {
    let cluster = Cluster::started(programs!(), 3).await;
    let ids = cluster.ids();
    let file = cluster.root().join("large");
    fs::write(&file, vec![b'v'; (1 << 20) + 1]).unwrap();
    let output =
        cluster.kvctl(&ids, &["-o", "json", "put", "large", "--file", file.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(4));
    let message = String::from_utf8(output.stderr).unwrap();
    assert_contains_all(
        &message,
        &["\"kind\":\"too_large\"", "limits.value", "\"effect\":\"none\""],
    );

    let output = cluster.kvctl(&ids, &["-o", "json", "put", &"k".repeat(4097), "v"]);
    assert_eq!(output.status.code(), Some(4));
    let message = String::from_utf8(output.stderr).unwrap();
    assert_contains_all(
        &message,
        &["\"kind\":\"too_large\"", "key is 4097 bytes", "\"effect\":\"none\""],
    );

    fs::write(&file, vec![b'v'; 1 << 20]).unwrap();
    let output = cluster.kvctl(&ids, &["put", "large", "--file", file.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(0), "a value of exactly the limit is stored");
    let output = cluster.kvctl(&ids, &["put", &"k".repeat(4096), "v"]);
    assert_eq!(output.status.code(), Some(0), "a key of exactly the limit is stored");
}

#[tokio::test]
async fn malformed_import_line_is_reported_or_skipped() {
    let cluster = Cluster::started(programs!(), 3).await;
    let ids = cluster.ids();
    let file = cluster.root().join("rows.jsonl");
    fs::write(
        &file,
        "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"2\"}\n{\"key\":\"c\",\"val\n{\"key\":\"d\",\"value\":\"4\"}\n",
    )
    .unwrap();
    let path = file.to_str().unwrap();
    let output = cluster.kvctl(&ids, &["-o", "json", "import", path]);
    assert_eq!(output.status.code(), Some(2));
    let message = String::from_utf8(output.stderr).unwrap();
    assert_contains_all(&message, &["rows.jsonl", "3"]);
    let output = cluster.kvctl(&ids, &["-o", "json", "import", "--skip-bad", path]);
    assert_eq!(output.status.code(), Some(0));
    let stdout = String::from_utf8(output.stdout).unwrap();
    let summary: serde_json::Value = serde_json::from_str(stdout.lines().last().unwrap()).unwrap();
    assert_eq!((&summary["written"], &summary["skipped"]), (&3.into(), &1.into()));
}

#[tokio::test]
async fn port_in_use_is_reported() {
    let mut cluster = Cluster::new(programs!(), 3).await;
    // Two nodes, because a process that another test is spawning can keep the first port bound after it was closed here.
    for (id, address) in
        [(node(1), cluster.endpoint(node(1))), (node(2), cluster.peer_address(node(2)))]
    {
        let _held = TcpListener::bind(&address).unwrap();
        let message = refusal(&mut cluster, id);
        assert_contains_all(&message, &[&address, "in use"]);
    }
}

#[tokio::test]
async fn foreign_data_directory_is_refused() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    cluster.stop(node(1));
    let directory = cluster.directory(node(1)).to_str().unwrap().to_owned();

    let as_another_node = with(cluster.arguments(node(1)), "--id", "2");
    let (code, message) = run_node(&cluster, &as_another_node);
    assert_eq!(code, Some(1), "{message}");
    assert_contains_all(&message, &["node-01", "belongs to cluster", "node 1", "2"]);

    let list = cluster.member_list().replace("127.0.0.1", "localhost");
    let as_another_cluster = with(cluster.arguments(node(1)), "--cluster", &list);
    let (code, message) = run_node(&cluster, &as_another_cluster);
    assert_eq!(code, Some(1), "{message}");
    assert_contains_all(&message, &[&directory, "belongs to cluster"]);

    cluster.start(node(1));
    cluster.wait_for_agreement().await;
}

#[tokio::test]
async fn locked_data_directory_is_refused() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    let arguments = with(cluster.arguments(node(1)), "--listen-client", "127.0.0.1:0");
    let arguments = with(arguments, "--listen-peer", "127.0.0.1:0");
    let (code, message) = run_node(&cluster, &arguments);
    assert_eq!(code, Some(1), "{message}");
    assert_contains_all(&message, &["node-01", "in use by another process"]);
    cluster.status_of(node(1)).await;
}

/// Sends an invalid handshake and waits until the node closes the connection.
fn send_and_await_close(address: &str, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    // The node may close the connection before it has read everything.
    drop(stream.write_all(bytes));
    let mut response = Vec::new();
    match stream.read_to_end(&mut response) {
        Ok(_) => {}
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{error}"),
    }
    assert!(response.len() <= 4096 + 4, "{} bytes came back", response.len());
}

#[tokio::test]
async fn garbage_closes_only_its_connection() {
    let mut cluster = Cluster::started_calm(programs!(), 3).await;
    let before = cluster.status_of(node(1)).await;
    let mut garbage = vec![0_u8; 64 << 10];
    let mut state = 0x9e37_79b9_u32;
    for byte in &mut garbage {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        *byte = state.to_le_bytes()[0];
    }
    let huge = [u32::MAX.to_be_bytes(), u32::MAX.to_le_bytes()].concat();
    let mut senders = tokio::task::JoinSet::new();
    for address in [cluster.endpoint(node(1)), cluster.peer_address(node(1))] {
        for bytes in [&garbage[..], &huge[..], b"get / http/1.1\r\nhost: x\r\n\r\n", b"\0"] {
            let (address, bytes) = (address.clone(), bytes.to_vec());
            senders.spawn_blocking(move || send_and_await_close(&address, &bytes));
        }
    }
    senders.join_all().await;
    let client = cluster.client_of(node(1)).await;
    client.put("still", "here").await.unwrap();
    let after = cluster.status_of(node(1)).await;
    assert_eq!((after.term, after.role), (before.term, before.role), "term and role are unchanged");
    assert_contains_all(&cluster.log(node(1)), &["handshake"]);
}

/// Every node rejects a peer from another cluster and logs the reason. The peer gets no votes and causes no election.
#[tokio::test]
async fn peer_from_another_cluster_is_rejected() {
    let mut cluster = Cluster::started_calm(programs!(), 4).await;
    let lead = cluster.wait_for_agreement().await;
    let base = free_ports(1);
    let own = format!("127.0.0.1:{}/127.0.0.1:{base}", base + 1000);
    // A different address for node 4 changes the member list, and therefore the cluster id.
    let theirs = format!("{}/{}", cluster.peer_address(node(4)), cluster.endpoint(node(4)));
    let list = cluster.member_list().replace(&theirs, &own);
    let directory = cluster.root().join("stranger");
    let mut arguments = with(cluster.arguments(node(4)), "--cluster", &list);
    arguments = with(arguments, "--data-dir", directory.to_str().unwrap());
    arguments = with(arguments, "--listen-client", &format!("127.0.0.1:{base}"));
    arguments = with(arguments, "--listen-peer", &format!("127.0.0.1:{}", base + 1000));
    let log = cluster.root().join("stranger-log");
    let foreign = Process::start(&programs!().node, &arguments, &log, Stdio::null());

    for id in [Some(node(1)), Some(node(2)), Some(node(3)), None] {
        let logged = wait_until(WAIT_LIMIT, async || {
            let log = id.map_or_else(|| foreign.log(), |id| cluster.log(id));
            if log.contains("belongs to cluster") { Ok(()) } else { Err(log) }
        });
        logged.await.unwrap();
    }
    let now = cluster.wait_for_agreement().await;
    assert_eq!(now, lead, "the leader is unchanged");
}

/// The log's reader can exit early, as in `kv-server run 2>&1 | head`.
#[tokio::test]
async fn node_survives_closed_stderr() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    let mut process = Command::new(&cluster.programs().node)
        .args(cluster.arguments(node(1)))
        .args(["--log", "debug"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(process.stderr.take());
    let status = wait_until(WAIT_LIMIT, async || {
        let status = cluster.status(node(1)).await?;
        if status.role == Role::Leader { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;
    drop(process.stdin.take());
    let code = process.wait().unwrap().code();
    assert_eq!(status, Ok(()));
    assert_eq!(code, Some(0), "closing stdin shuts the node down cleanly");
}

#[tokio::test]
async fn config_file_works_for_run_and_check_config() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    let file = cluster.root().join("kv.toml");
    let text = format!(
        "[node]\nid = 1\ndata-dir = {:?}\nlisten-client = {:?}\nlisten-peer = {:?}\ncluster = {:?}\n",
        cluster.directory(node(1)),
        cluster.endpoint(node(1)),
        cluster.peer_address(node(1)),
        cluster.member_list()
    );
    fs::write(&file, text).unwrap();
    let path = file.to_str().unwrap();
    let checked = run(&cluster.programs().node, &["check-config", path]);
    assert_eq!(checked.status.code(), Some(0));
    assert_eq!(String::from_utf8(checked.stdout).unwrap(), format!("{path}: ok\n"));

    let arguments = ["run", "--exit-on-stdin-close", "--config", path].map(str::to_owned);
    let log = cluster.root().join("file-log");
    let process = Process::start(&cluster.programs().node, &arguments, &log, Stdio::null());
    let status = cluster.wait_for_status(node(1), "leads", |s| s.role == Role::Leader).await;
    assert_eq!(status.id, 1);
    process.terminate();
    assert_eq!(process.wait().code(), Some(0));

    fs::write(&file, "[raft]\nelectoin = \"1s\"\nheartbeat = 50\n").unwrap();
    let checked = run(&cluster.programs().node, &["check-config", path]);
    assert_eq!(checked.status.code(), Some(2));
    let message = String::from_utf8(checked.stderr).unwrap();
    assert_contains_all(
        &message,
        &["kv.toml:2: unknown key \"electoin\"", "\"election\"", "kv.toml:3: "],
    );
}

#[tokio::test]
async fn json_log_has_one_object_per_line() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&["--log-format", "json"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    assert_eq!(cluster.stop(node(1)), Some(0));
    let log = cluster.log(node(1));
    let lines: Vec<serde_json::Value> =
        log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let role_lines: Vec<_> = lines.iter().filter(|line| line["term"] == 1).collect();
    assert!(!role_lines.is_empty(), "{log}");
    for line in role_lines {
        assert_eq!((&line["level"], &line["node"]), (&"INFO".into(), &1.into()), "{line}");
    }
}

#[tokio::test]
async fn newer_data_directory_is_refused() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    cluster.stop(node(3));
    let file = cluster.directory(node(3)).join("IDENTITY");
    let text = fs::read_to_string(&file).unwrap();
    // The version depends on whether the new cluster raised its feature level before the node stopped.
    let (version, values) = text.split_once('\n').unwrap();
    assert!(version.starts_with("kv-server identity version "), "{text}");
    fs::write(&file, format!("kv-server identity version 3\n{values}")).unwrap();
    let message = refusal(&mut cluster, node(3));
    assert_contains_all(&message, &["IDENTITY", "version 3", "newer"]);
}

#[tokio::test]
async fn invalid_settings_are_all_reported() {
    let cluster = Cluster::new(programs!(), 3).await;
    let mut arguments = with(cluster.arguments(node(1)), "--id", "7");
    arguments.extend(["--raft-heartbeat", "50"].map(str::to_owned));
    let (code, message) = run_node(&cluster, &arguments);
    assert_eq!(code, Some(2), "{message}");
    assert_contains_all(&message, &["node.id is 7", "--raft-heartbeat", "missing unit"]);
    assert!(!cluster.directory(node(1)).exists(), "nothing was created");
}

#[test]
fn packaged_config_is_valid() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/deb/kv.toml");
    let checked = run(&programs!().node, &["check-config", file.to_str().unwrap()]);
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
}
