//! Monitoring: Prometheus and its rules, `kvctl top` and the log. Uses Debian's Prometheus.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use futures::future::try_join_all;
use kv_test_client::require;
use rustix::fs::OFlags;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, free_ports, node, wait_until},
    process::{Process, run, wait_for},
    programs,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use xxhash_rust::xxh3::xxh3_64;

/// Sends an HTTP GET request and returns the response body.
pub(crate) async fn fetch(address: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response.split_once("\r\n\r\n").map(|(_head, body)| body.to_owned()).unwrap_or_default())
}

fn monitoring() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/monitoring")
}

#[tokio::test]
#[ignore = "needs prometheus"]
async fn prometheus_scrapes_nodes_and_loads_alerts() {
    let prometheus = require::program("prometheus", "prometheus");
    let mut cluster = Cluster::started(programs!(), 3).await;
    let lead = cluster.wait_for_agreement().await;
    let targets: Vec<String> =
        cluster.ids().into_iter().map(|id| format!("\"{}\"", cluster.endpoint(id))).collect();
    let config = cluster.root().join("prometheus.yml");
    let text = format!(
        "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\n\
         rule_files: [\"{}\"]\n\
         scrape_configs: [{{ job_name: kv, static_configs: [{{ targets: [{}] }}] }}]\n",
        monitoring().join("alerts.yml").display(),
        targets.join(", "),
    );
    fs::write(&config, text).unwrap();
    let address = format!("127.0.0.1:{}", free_ports(1));
    let arguments = [
        format!("--config.file={}", config.display()),
        format!("--storage.tsdb.path={}", cluster.root().join("prometheus").display()),
        format!("--web.listen-address={address}"),
    ];
    let log = cluster.root().join("prometheus.log");
    let process = Process::start(&prometheus, &arguments, &log, Stdio::null());

    let leads = "/api/v1/query?query=sum(kv_raft_role%7Brole%3D%22leader%22%7D)%20%2B%20sum(up)";
    let scraped = wait_until(WAIT_LIMIT, async || {
        let response = fetch(&address, leads).await.map_err(|error| error.to_string())?;
        // One leader plus three nodes up.
        if response.contains(r#","4"]"#) { Ok(()) } else { Err(response) }
    });
    scraped.await.unwrap_or_else(|error| panic!("{error}\n{}", process.log()));

    cluster.kill(lead.node);
    let down = "/api/v1/query?query=ALERTS%7Balertname%3D%22KvNodeDown%22%7D";
    let alerted = wait_until(WAIT_LIMIT, async || {
        let response = fetch(&address, down).await.map_err(|error| error.to_string())?;
        if response.contains("pending") { Ok(()) } else { Err(response) }
    });
    alerted.await.unwrap();
}

#[test]
#[ignore = "needs promtool"]
fn each_alert_fires_only_for_its_fault() {
    let promtool = require::program("promtool", "prometheus");
    let tested = Command::new(promtool)
        .args(["test", "rules", "alerts_test.yml"])
        .current_dir(monitoring())
        .output()
        .unwrap();
    assert!(tested.status.success(), "{}", String::from_utf8_lossy(&tested.stdout));
}

#[tokio::test]
async fn alerts_and_dashboard_use_existing_metrics() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client_of(node(1)).await;
    kv.put("key", "value").await.unwrap();
    assert!(
        cluster
            .kvctl(&[node(1)], &["limit", "set", "--prefix", "k", "--keys", "9"])
            .status
            .success()
    );
    let metrics = fetch(&cluster.endpoint(node(1)), "/metrics").await.unwrap();
    let mut referenced = BTreeSet::new();
    for file in ["alerts.yml", "grafana.json"] {
        let text = fs::read_to_string(monitoring().join(file)).unwrap();
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let names = words.filter(|word| word.starts_with("kv_") || word.starts_with("process_"));
        referenced.extend(names.map(str::to_owned));
    }
    assert!(referenced.len() > 10, "{referenced:?}");
    // These need followers, a quota, a certificate and a backup.
    referenced.retain(|name| !name.starts_with("kv_backup_"));
    referenced.remove("kv_quota_bytes");
    referenced.remove("kv_raft_peer_lag_entries");
    referenced.remove("kv_tls_expiry_timestamp_seconds");
    let missing: Vec<&String> = referenced.iter().filter(|name| !metrics.contains(*name)).collect();
    assert!(missing.is_empty(), "{missing:?} are not in:\n{metrics}");
}

#[tokio::test]
async fn top_has_a_line_for_each_node() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    cluster.wait_for_agreement().await;
    // No restart is safe during an election, or while a node is slow to respond or to catch up.
    let settled = wait_until(WAIT_LIMIT, async || {
        let output = cluster.kvctl(&[node(1)], &["top", "--once"]);
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let counts = (text.matches("\tsafe\n").count(), text.matches("\tleader\t").count());
        if counts == (3, 1) { Ok(()) } else { Err(text) }
    });
    settled.await.unwrap();
}

/// In a container, lxcfs may serve these files, and it can hang. A FIFO that stays empty does the same.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn hung_proc_files_stop_neither_writes_nor_alarms_nor_metrics() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&["--quota-size", "1MiB"]);
    let (id, root) = (node(1), cluster.root());
    let program = cluster.programs().node.display().to_string();
    let arguments = [vec!["--mount".to_owned(), program], cluster.arguments(id)].concat();
    let can_isolate = run("unshare".as_ref(), &["--mount", "true"]).status.success();
    require::that(can_isolate, "mount namespaces");
    let process = Process::start("unshare".as_ref(), &arguments, &root.join("log"), Stdio::null());
    let kv = cluster.client_of(id).await;
    kv.put("ready", "yes").await.unwrap();
    for name in ["stat", "meminfo"] {
        let script = r#"mkfifo "$0/$1" && nsenter --mount -t "$2" mount --bind "$0/$1" "/proc/$1""#;
        let arguments = ["-c", script, root.to_str().unwrap(), name, &process.id().to_string()];
        let mounted = run("sh".as_ref(), &arguments);
        assert!(mounted.status.success(), "{mounted:?}");
    }
    // This succeeds once the node has opened the other end.
    let mut options = fs::File::options();
    options.write(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed());
    let _writer = wait_for("the node reads its limit", || options.open(root.join("meminfo")).ok());

    let puts = (0..500).map(|key| kv.put(format!("key/{key}"), "value").into_future());
    try_join_all(puts).await.unwrap();
    let noise = (0..105_000_u64).flat_map(|at| xxh3_64(&at.to_le_bytes()).to_le_bytes());
    kv.put("large", Vec::from_iter(noise)).await.unwrap();
    wait_for("the alarm is raised", || process.log().contains("quota_low").then_some(()));
    let metrics = timeout(WAIT_LIMIT, fetch(&cluster.endpoint(id), "/metrics")).await;
    assert!(metrics.unwrap().unwrap().contains("process_start_time_seconds 1"));
    process.terminate();
    assert!(process.wait().success());
}
