//! The findings of `kvctl doctor` for real faults.

use std::{ffi::OsStr, io, net::SocketAddr, process::Command, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use kv_client::Client;
use kv_test_client::{FrontEnd, Op, require};
use raft_rpc::{Connector, Io, tcp_io};
use rustix::process::Signal;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    mount::Mount,
    process::{run, signal_process},
    programs,
};
use tokio::{
    net::TcpSocket,
    task::JoinSet,
    time::{interval, sleep},
};

use crate::{
    secured::Secured,
    tls::{arguments, certificates, words},
};

/// Runs `kvctl doctor`, and returns its output and exit code.
fn doctor(cluster: &Cluster, endpoints: &str) -> (String, Option<i32>) {
    let arguments = ["--endpoints", endpoints, "--timeout", "2s", "doctor", "-o", "plain"];
    let output = run(&cluster.programs().kvctl, &arguments);
    (words(&output), output.status.code())
}

/// Waits until the output of `kvctl doctor` contains all of `expected`.
async fn await_findings(cluster: &Cluster, expected: &[&str]) {
    let endpoints = cluster.endpoints(&cluster.ids());
    let output = wait_until(WAIT_LIMIT, async || {
        let (output, _code) = doctor(cluster, &endpoints);
        let is_all = expected.iter().all(|finding| output.contains(finding));
        if is_all { Ok(()) } else { Err(output) }
    });
    output.await.unwrap_or_else(|output| panic!("{expected:?} not found in {output}"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn doctor_reports_cluster_faults() {
    let mut cluster = Cluster::started(programs!(), 3).await;
    let other = Cluster::started(programs!(), 1).await;
    let healthy = doctor(&cluster, &cluster.endpoints(&cluster.ids()));
    assert_eq!(healthy.1, Some(0), "{}", healthy.0);
    assert!(healthy.0.contains("nothing is wrong with 3 nodes"), "{}", healthy.0);

    let wrong_port = doctor(&cluster, &cluster.peer_address(node(1)));
    assert!(wrong_port.0.contains("--endpoints") && wrong_port.1 != Some(0), "{wrong_port:?}");
    let two = format!("{},{}", cluster.endpoint(node(1)), other.endpoint(node(1)));
    let foreign = doctor(&cluster, &two);
    assert!(
        foreign.0.contains("but this client uses cluster") && foreign.1 == Some(6),
        "{foreign:?}"
    );

    for _ in 0..4 {
        let transferred = cluster.kvctl(&cluster.ids(), &["transfer-leader"]);
        assert!(transferred.status.success(), "{}", words(&transferred));
    }
    // Only these count.
    for _ in 0..3 {
        let lead = cluster.wait_for_agreement().await;
        cluster.freeze(lead.node);
        cluster.wait_for_leader_above(lead.term, &cluster.others(lead.node)).await;
        cluster.thaw(lead.node);
    }
    await_findings(&cluster, &["elections within an hour"]).await;
    cluster.kill(node(3));
    await_findings(&cluster, &["problem\tnode 3 at", "kvctl members replace 3 NEW"]).await;
    cluster.kill(node(2));
    await_findings(&cluster, &["problem\tnothing can be written", "kv-server recover"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs permission to mount"]
async fn doctor_reports_disk_voter_and_tls_problems() {
    let mut cluster = Cluster::new(programs!(), 2).await;
    let _mount = Mount::new(cluster.directory(node(1)), "256m");
    cluster.start_all();
    cluster.wait_for_agreement().await;
    await_findings(&cluster, &["there are two voters", "kvctl members add"]).await;
    await_findings(&cluster, &["node 1: the data is in memory (tmpfs)"]).await;
    let with_tls = arguments(&certificates(&cluster), &[]);
    cluster.set_extra_arguments(&with_tls.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(cluster.stop(node(1)), Some(0), "{}", cluster.log(node(1)));
    cluster.start(node(1));
    await_findings(&cluster, &["node 2 takes no TLS, unlike the others", "kvctl tls node"]).await;
}

/// A connector that dials from a second loopback address.
#[derive(Debug)]
struct SecondAddress;

impl Connector for SecondAddress {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        let address: SocketAddr = address.parse().unwrap();
        Box::pin(async move {
            let socket = TcpSocket::new_v4()?;
            socket.bind(SocketAddr::from(([127, 0, 0, 2], 0)))?;
            tcp_io(socket.connect(address).await?)
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn doctor_reports_a_dominant_client() {
    let cluster = Cluster::started(programs!(), 1).await;
    let endpoint = cluster.endpoint(node(1));
    let busy = Client::builder().endpoints([&endpoint]).connector(Arc::new(SecondAddress));
    let busy = busy.connect().await.unwrap();
    // 4,000 requests per second, where 1,000 trigger the finding. An unthrottled client would starve other tests.
    let mut tasks = JoinSet::new();
    for _ in 0..40 {
        let (busy, mut pace) = (busy.clone(), interval(Duration::from_millis(10)));
        tasks.spawn(async move {
            while busy.get("key").await.is_ok() {
                pace.tick().await;
            }
        });
    }
    await_findings(&cluster, &["client 127.0.0.2 makes", "kvctl top"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn doctor_names_a_throttled_node() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = Client::builder().endpoints([cluster.endpoint(node(1))]).connect().await.unwrap();
    let process = cluster.process(node(1)).id();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move { while kv.put("key", "value").await.is_ok() {} });
    tasks.spawn(async move {
        for (signal, millis) in [(Signal::STOP, 200), (Signal::CONT, 50)].into_iter().cycle() {
            signal_process(process, signal);
            sleep(Duration::from_millis(millis)).await;
        }
    });
    await_findings(&cluster, &["queueing takes", "throttled"]).await;
    tasks.shutdown().await;
    cluster.thaw(node(1));
}

const LIST: Op<'_> = Op::Range("app/jobs/");
const TOP: [&str; 4] = ["top", "--once", "-o", "table"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn top_names_a_greedy_user() {
    let expected = ["network ms", "user ci", "user alice", "app/jobs/"];
    beside_a_greedy_user(LIST, &TOP, &expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn top_names_a_user_who_only_watches() {
    beside_a_greedy_user(Op::Watch("app/jobs/0"), &TOP, &["user ci", "user alice"]).await;
}

/// The advice begins at a tenth of a core, which the user cannot reach while other tests compete for the CPU.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine"]
async fn doctor_names_a_greedy_user() {
    beside_a_greedy_user(LIST, &["doctor"], &["user ci causes", "kvctl top"]).await;
}

/// Runs `kvctl` until it prints everything in `expected`, while one user repeats `greedy` and another reads a key.
async fn beside_a_greedy_user(greedy: Op<'static>, command: &[&str], expected: &[&str]) {
    let mut secured = Secured::start(3).await;
    for n in 0..100 {
        secured.root.run(Op::Put(&format!("app/jobs/{n}"), 1_900)).await.unwrap();
    }
    let mut tasks = JoinSet::new();
    for (front_end, user, op) in [
        (FrontEnd::Grpc, "ci", greedy),
        (FrontEnd::Native, "ci", greedy),
        (FrontEnd::Native, "alice", Op::Get("config/mode")),
    ] {
        let mut session = secured.session(front_end, user).await;
        let mut pace = interval(Duration::from_millis(5));
        tasks.spawn(async move {
            loop {
                session.run(op).await.unwrap();
                pace.tick().await;
            }
        });
    }
    let (ca, secret) = (secured.certs.join("ca.pem"), secured.cluster.root().join("secret"));
    std::fs::write(&secret, "alice").unwrap();
    let [ca, secret] = [&ca, &secret].map(|path| path.to_str().unwrap());
    let arguments = [&["--tls-ca", ca, "--user", "alice", "--password-file", secret], command];
    let found = wait_until(WAIT_LIMIT, async || {
        let output = words(&secured.cluster.kvctl(&[secured.entry], &arguments.concat()));
        if expected.iter().all(|it| output.contains(it)) { Ok(()) } else { Err(output) }
    });
    found.await.unwrap_or_else(|output| panic!("{expected:?} not found in {output}"));
}

/// Runs in its own network namespace, so that the port is not actually exposed.
#[test]
#[ignore = "needs namespaces"]
fn doctor_reports_unprotected_ports() {
    const SCRIPT: &str = r#"
        ip link set lo up
        "$0" run --insecure --id 1 --data-dir "$2" --listen-client 0.0.0.0:3331 --listen-peer 127.0.0.1:4331 \
            --cluster 1=127.0.0.1:4331/127.0.0.1:3331 > /dev/null 2>&1 &
        for _ in $(seq 100); do
            told=$("$1" --endpoints 127.0.0.1:3331 --timeout 2s doctor -o plain 2>&1)
            case $told in *"any client that can reach 0.0.0.0:3331"*) break ;; esac
            sleep 0.1
        done
        kill $!
        wait
        echo "$told""#;
    let isolated =
        |arguments: &[&OsStr]| Command::new("unshare").arg("--net").args(arguments).output().ok();
    let can_isolate =
        isolated(&["ip".as_ref(), "link".as_ref()]).is_some_and(|it| it.status.success());
    require::that(can_isolate, "network namespaces and ip (Debian: iproute2)");
    let (directory, programs) = (tempfile::tempdir().unwrap(), programs!());
    let (server, kvctl) = (programs.node.as_os_str(), programs.kvctl.as_os_str());
    let shell = ["sh".as_ref(), "-c".as_ref(), SCRIPT.as_ref()];
    let output = isolated(&[&shell[..], &[server, kvctl, directory.path().as_os_str()]].concat());
    let output = words(&output.unwrap());
    assert!(
        output.contains("any client that can reach 0.0.0.0:3331 can read and write everything"),
        "{output}"
    );
}
