//! Running under a supervisor: notifications, configuration reloads, quotas and the probe port.

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use std::{
    fs,
    io::Write as _,
    net::TcpStream,
    os::{
        fd::OwnedFd,
        unix::net::{UnixDatagram, UnixStream},
    },
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use kv_client::{Client, ErrorKind};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, free_ports, node, wait_until},
    process::{run, signal_process, wait_for},
    programs,
};

use crate::{monitoring::fetch, tls::words};

/// A node started as systemd would start it, with its notification socket.
struct Service {
    process: Child,
    notifications: UnixDatagram,
}

impl Service {
    fn start(program: &Path, directory: &Path, config: &Path) -> Self {
        let log = fs::File::create(directory.join("log")).unwrap();
        Self::start_with_log(program, directory, config, log.into())
    }

    fn start_with_log(program: &Path, directory: &Path, config: &Path, log: Stdio) -> Self {
        let socket = directory.join("notify");
        let notifications = UnixDatagram::bind(&socket).unwrap();
        notifications.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        let process = Command::new("env")
            // As under systemd, whatever this test has inherited.
            .arg("--default-signal")
            .arg(program)
            .args(["run", "--config"])
            .arg(config)
            .env("NOTIFY_SOCKET", &socket)
            .stdin(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        Self { process, notifications }
    }

    /// Waits for a notification that starts with `prefix`.
    fn await_notification(&self, prefix: &str) -> String {
        let (until, mut buffer) = (Instant::now() + WAIT_LIMIT, [0; 4_096]);
        let mut all = Vec::new();
        while Instant::now() < until {
            let Ok(length) = self.notifications.recv(&mut buffer) else { continue };
            let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
            if let Some(line) = text.lines().find(|line| line.starts_with(prefix)) {
                return line.to_owned();
            }
            all.push(text);
        }
        panic!("{prefix} was not notified: {all:?}");
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // Both calls can fail if the process has already exited.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[tokio::test]
async fn service_notifies_and_reloads_its_config() {
    let directory = tempfile::tempdir().unwrap();
    let (config, data) = (directory.path().join("kv.toml"), directory.path().join("data"));
    let port = free_ports(3);
    let [client, peer, probes] = [0, 1, 2].map(|more| format!("127.0.0.1:{}", port + more));
    let write = |more: &str| {
        let text = format!(
            "[node]\nid = 1\ndata-dir = {data:?}\ncluster = \"1={peer}/{client}\"\n\
             listen-client = \"{client}\"\nlisten-peer = \"{peer}\"\n[http]\nlisten = \"{probes}\"\n{more}"
        );
        fs::write(&config, text).unwrap();
    };
    write("");
    let mut service = Service::start(&programs!().node, directory.path(), &config);
    service.await_notification("READY=1");
    service.await_notification("STATUS=leads since term");
    service.await_notification("WATCHDOG=1");
    assert_eq!(fetch(&probes, "/livez").await.unwrap(), "ok\n");
    assert!(fetch(&probes, "/metrics").await.unwrap().contains("kv_raft_has_leader 1"));
    let page = fetch(&probes, "/").await.unwrap();
    assert!(page.starts_with("not found; there are /livez"), "{page}");

    let audit = directory.path().join("audit");
    let kv = Client::connect([&client]).await.unwrap();
    let log = || fs::read_to_string(directory.path().join("log")).unwrap();
    let logged = async |text: &str| {
        let found =
            wait_until(WAIT_LIMIT, async || if log().contains(text) { Ok(()) } else { Err(log()) });
        found.await.unwrap_or_else(|log| panic!("{text:?} is not in {log}"));
    };
    write(&format!("[audit]\nfile = {audit:?}\nwrites = true\n"));
    service.signal(Signal::HUP);
    logged("reloaded the configuration").await;
    kv.put("city/Utrecht", "1").await.unwrap();
    let audited = wait_until(WAIT_LIMIT, async || {
        let text = fs::read_to_string(&audit).map_err(|error| error.to_string())?;
        if text.contains("city/Utrecht") { Ok(()) } else { Err(text) }
    });
    audited.await.unwrap();

    write("[raft]\nelection = \"1s\"\n[log]\nslow = \"1\"\n");
    service.signal(Signal::HUP);
    logged("reload failed; keeping the previous configuration").await;
    assert!(log().contains("slow: missing unit in `1`"), "{}", log());
    write("[raft]\nelection = \"1s\"\n");
    service.signal(Signal::HUP);
    logged("raft.election takes effect only after a restart").await;
    kv.put("city/Utrecht", "2").await.unwrap();
    let alarm_is = async |is_raised: bool| {
        let check = async || {
            let status = kv.cluster().status().await.map_err(|error| error.to_string())?;
            let alarms = status.nodes[0].status.clone()?.alarms.concat();
            if alarms.contains("raft.election") == is_raised { Ok(()) } else { Err(alarms) }
        };
        wait_until(WAIT_LIMIT, check).await.unwrap();
    };
    alarm_is(true).await;
    write("");
    service.signal(Signal::HUP);
    alarm_is(false).await;

    service.signal(Signal::TERM);
    service.await_notification("STOPPING=1");
    assert!(service.process.wait().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn node_over_quota_accepts_only_writes_that_free_space() {
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&["--quota-size", "3MiB", "--storage-memtable", "1MiB"]);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let kv = cluster.client().await;
    let mut noise = 1_u64;
    let mut value = || {
        let next = |noise: &mut u64| {
            *noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            noise.to_le_bytes()
        };
        (0..1 << 15).flat_map(|_| next(&mut noise)).collect::<Vec<u8>>()
    };
    let mut written = 0;
    let refused = wait_until(WAIT_LIMIT, async || {
        match kv.put(format!("key/{written}"), value()).await {
            Ok(_) => written += 1,
            Err(error) => return Ok(error),
        }
        Err(format!("{written} writes were accepted"))
    });
    let refused = refused.await.unwrap();
    assert_eq!(refused.kind(), ErrorKind::NoSpace, "{refused}");
    assert!(kv.get("key/0").await.unwrap().is_some(), "reads still work");
    kv.delete("key/0").await.expect("so do deletes");
    let output =
        run(&cluster.programs().kvctl, &["--endpoints", &cluster.endpoint(node(1)), "doctor"]);
    assert!(words(&output).contains("`quota.size` permits 3"), "{}", words(&output));

    kv.delete(kv_client::prefix("key/")).await.unwrap();
    let revision = kv.put("key/end", "").await.expect_err("still too much").to_string();
    assert!(revision.contains("`quota.size`"), "{revision}");
    let now = kv.cluster().status().await.unwrap().revision;
    kv.cluster().compact(now).await.unwrap();
    let accepted = wait_until(WAIT_LIMIT, async || {
        kv.put("key/new", "").await.map(drop).map_err(|error| error.to_string())
    });
    accepted.await.unwrap();
}

#[tokio::test]
async fn doctor_reports_differing_settings() {
    let mut cluster = Cluster::new(programs!(), 3).await;
    cluster.start(node(1));
    cluster.set_extra_arguments(&["--raft-election", "1s"]);
    cluster.start(node(2));
    cluster.start(node(3));
    cluster.wait_for_agreement().await;
    let output = cluster.kvctl(&cluster.ids(), &["doctor", "-o", "plain"]);
    let expected = "raft.election is 1s on nodes 2 and 3, and 300ms on node 1";
    assert!(words(&output).contains(expected), "{}", words(&output));
}

#[tokio::test]
async fn blocked_log_does_not_stall_the_node() {
    let directory = tempfile::tempdir().unwrap();
    let (config, data) = (directory.path().join("kv.toml"), directory.path().join("data"));
    let port = free_ports(2);
    let [client, peer] = [0, 1].map(|more| format!("127.0.0.1:{}", port + more));
    let text = format!(
        "[node]\nid = 1\ndata-dir = {data:?}\ncluster = \"1={peer}/{client}\"\n\
         listen-client = \"{client}\"\nlisten-peer = \"{peer}\"\n"
    );
    fs::write(&config, text).unwrap();
    // A full socket, as when journald hangs.
    let (_reader, mut log) = UnixStream::pair().unwrap();
    log.set_nonblocking(true).unwrap();
    while log.write_all(b"\n").is_ok() {}
    log.set_nonblocking(false).unwrap();

    let log = OwnedFd::from(log).into();
    let mut service = Service::start_with_log(&programs!().node, directory.path(), &config, log);
    service.await_notification("STATUS=leads since term");
    Client::connect([&client]).await.unwrap().put("key", "value").await.unwrap();
    service.signal(Signal::TERM);
    assert!(wait_for("the node to exit", || service.process.try_wait().unwrap()).success());
}

#[tokio::test]
async fn hangup_does_not_stop_a_node_outside_a_service() {
    let cluster = Cluster::started(programs!(), 1).await;
    signal_process(cluster.process(node(1)).id(), Signal::HUP);
    cluster.wait_for_log(node(1), "ignoring SIGHUP");
    cluster.client().await.put("key", "value").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn node_that_cannot_accept_connections_raises_an_alarm() {
    let cluster = Cluster::started(programs!(), 1).await;
    // A node stops if it cannot create the files for its feature level.
    cluster.wait_for_success(node(1), "defrag");
    cluster.wait_for_success(node(1), "put k v");
    let pid = Pid::from_raw(cluster.process(node(1)).id().cast_signed());
    let limit = getrlimit(Resource::Nofile);
    let limit = prlimit(pid, Resource::Nofile, Rlimit { current: Some(3), ..limit }).unwrap();
    let _waiting = TcpStream::connect(cluster.endpoint(node(1))).unwrap();
    let finding = "accepting connections keeps failing";
    wait_until(Duration::from_secs(60) + WAIT_LIMIT, async || {
        let log = cluster.log(node(1));
        log.contains(finding).then_some(()).ok_or(log)
    })
    .await
    .unwrap();
    prlimit(pid, Resource::Nofile, limit).unwrap();
    let report = words(&cluster.kvctl_at(node(1), "doctor"));
    assert!(report.contains(finding), "{report}");
}
