//! A rolling upgrade from the last release, and its rollback, under load.
//!
//! Clients of both releases run throughout: `pipe` writes continuously, `watch` sees every change, and `lock` holds a
//! lock backed by a lease. Nodes are alternately shut down and killed. In each direction, one node stays down until the
//! others have truncated the log entries it needs. The cluster has TLS, users and a quota, and an etcd client writes too.

use std::{
    assert_matches,
    collections::BTreeMap,
    fs,
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use etcd_wire::{
    client::{CallError, Channel},
    messages::{
        AuthenticateRequest, AuthenticateResponse, Compare, Operand, Operation, PutRequest,
        RequestOp, TxnRequest, TxnResponse,
    },
};
use futures::StreamExt as _;
use kv_client::{Client, Connector as _, Credentials, admin::Secret, prefix, tls::TlsConnector};
use kv_state::level::Level;
use raft_core::NodeId;
use rustix::process::Signal;
use serde_json::{Value, json};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    process::{Process, Programs, run, signal_process},
    programs,
    releases::V0_7_0,
};

use crate::tls;

/// Settings that truncate the log aggressively.
const SETTINGS: &[&str] = &[
    "--storage-log-segment",
    "1MiB",
    "--storage-log-trailing-entries",
    "100",
    "--storage-log-trailing",
    "256KiB",
    "--storage-log-lag",
    "2MiB",
    "--storage-memtable",
    "1MiB",
];

/// The number of writes that each `pipe` keeps in flight.
const IN_FLIGHT: u64 = 4;

/// The key whose write stops the watchers.
const LAST: &str = "load/~";

const USER: &str = "admin";
const SECRET: &str = "the key of admin";

/// The gRPC status code of a node that is stopping or has no leader.
const UNAVAILABLE: i32 = 14;

/// A client, by default `kvctl pipe`, that creates one key after the other.
struct Writer {
    stop: Arc<AtomicBool>,
    written: JoinHandle<u64>,
}

impl Writer {
    fn start(kvctl: &Path, options: &[String], name: &'static str) -> Self {
        let mut pipe = Command::new(kvctl)
            .args(options)
            .arg("pipe")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let written = thread::spawn(move || write(&mut pipe, name, &stopped));
        Self { stop, written }
    }

    /// Stops the writer and returns the number of keys written.
    fn finish(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        let written = self.written.join().unwrap();
        assert!(written > IN_FLIGHT, "only {written} writes");
        written
    }
}

/// Creates keys until `stop` is set. A create that was applied twice would fail its condition.
fn write(pipe: &mut Child, name: &str, stop: &AtomicBool) -> u64 {
    let mut requests = pipe.stdin.take().unwrap();
    let mut responses = BufReader::new(pipe.stdout.take().unwrap()).lines();
    let mut next = 0;
    let mut send = || {
        let key = format!("load/{name}/{next:07}");
        let line = json!({"id": next, "op": "cas", "key": key, "value": name, "expect": null});
        writeln!(requests, "{line}").unwrap();
        next += 1;
    };
    (0..IN_FLIGHT).for_each(|_| send());
    let mut check = || {
        let line = responses.next().expect("pipe closed").unwrap();
        let response: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(response["result"], json!(true), "a write of {name}: {line}");
    };
    while !stop.load(Ordering::Relaxed) {
        check();
        send();
    }
    (0..IN_FLIGHT).for_each(|_| check());
    drop(requests);
    assert!(pipe.wait().unwrap().success(), "{name}");
    next
}

/// An etcd client that creates one key after the other, through all nodes in turn.
struct EtcdWriter {
    endpoints: Vec<String>,
    connector: TlsConnector,
    /// Issued by the old release, and used with both.
    token: String,
}

impl EtcdWriter {
    async fn log_in(cluster: &Cluster, ca: &Path) -> Self {
        let endpoints: Vec<_> = cluster.ids().into_iter().map(|id| cluster.endpoint(id)).collect();
        let connector = TlsConnector::to_etcd(ca, None).unwrap();
        let channel = Channel::over(connector.connect(&endpoints[0]).await.unwrap()).await.unwrap();
        let login = AuthenticateRequest { name: USER.to_owned(), password: SECRET.to_owned() };
        let AuthenticateResponse { token, .. } =
            channel.ask("etcdserverpb.Auth/Authenticate", &login).await.unwrap();
        Self { endpoints, connector, token }
    }

    fn start(self) -> Writer {
        let (stop, runtime) = (Arc::new(AtomicBool::new(false)), tokio::runtime::Handle::current());
        let stopped = Arc::clone(&stop);
        Writer { stop, written: thread::spawn(move || runtime.block_on(self.write(&stopped))) }
    }

    async fn write(&self, stop: &AtomicBool) -> u64 {
        let (mut endpoints, mut written) = (self.endpoints.iter().cycle(), 0);
        while !stop.load(Ordering::Relaxed) {
            let key = format!("load/etcd/{written:07}");
            let created = wait_until(WAIT_LIMIT, async || {
                self.create(endpoints.next().unwrap(), &key).await.map_err(|error| {
                    assert_matches!(error.code, None | Some(UNAVAILABLE), "{key}: {error:?}");
                    error.message
                })
            });
            created.await.unwrap();
            written += 1;
        }
        written
    }

    /// Creates `key` unless it exists, so that a retry is idempotent.
    async fn create(&self, endpoint: &str, key: &str) -> Result<TxnResponse, CallError> {
        let connected = async { Channel::over(self.connector.connect(endpoint).await?).await };
        let channel = connected
            .await
            .map_err(|error| CallError { code: None, message: error.to_string() })?;
        let put = PutRequest { key: key.to_owned().into(), ..PutRequest::default() };
        let absent = Compare {
            key: put.key.clone(),
            operand: Some(Operand::Version(0)),
            ..Compare::default()
        };
        let success = vec![RequestOp { request: Some(Operation::Put(put)) }];
        let request = TxnRequest { compare: vec![absent], success, failure: Vec::new() };
        channel.with_token(&self.token)?.ask("etcdserverpb.KV/Txn", &request).await
    }
}

/// `kvctl watch`, which counts the changes of each key until it has seen [`LAST`].
struct Watcher {
    seen: JoinHandle<BTreeMap<String, u64>>,
    _process: Process,
}

impl Watcher {
    fn start(kvctl: &Path, options: &[String], log: &Path) -> Self {
        let watch = ["-o", "json", "watch", "--prefix", "load/", "--from-revision", "1"];
        let arguments = [options, &watch.map(str::to_owned)].concat();
        let mut process = Process::start(kvctl, &arguments, log, Stdio::piped());
        let lines = BufReader::new(process.take_stdout().unwrap()).lines();
        let seen = thread::spawn(move || {
            let (mut seen, mut revision) = (BTreeMap::new(), 0);
            for line in lines {
                let event: Value = serde_json::from_str(&line.unwrap()).unwrap();
                let Some(key) = event["key"].as_str() else { continue };
                let next = event["revision"].as_u64().unwrap();
                assert!(next > revision, "revision {next} comes after {revision}");
                revision = next;
                *seen.entry(key.to_owned()).or_default() += 1;
                if key == LAST {
                    return seen;
                }
            }
            panic!("the watch has ended after revision {revision}");
        });
        Self { seen, _process: process }
    }
}

/// The `kvctl` processes of one release that run throughout the test.
struct Clients {
    writer: Writer,
    watcher: Watcher,
    lock: Process,
}

impl Clients {
    fn start(cluster: &Cluster, programs: &Programs, login: &[&str], name: &'static str) -> Self {
        let endpoints = cluster.endpoints(&cluster.ids());
        let log = |of: &str| cluster.root().join(format!("{of}-{name}"));
        let options = ["--endpoints", &endpoints, "--timeout", "30s"];
        let options: Vec<String> = options.iter().chain(login).map(ToString::to_string).collect();
        let lock = [&options[..], &["lock", name, "--ttl", "10s"].map(str::to_owned)].concat();
        Self {
            writer: Writer::start(&programs.kvctl, &options, name),
            watcher: Watcher::start(&programs.kvctl, &options, &log("watch")),
            lock: Process::start(&programs.kvctl, &lock, &log("lock"), Stdio::null()),
        }
    }
}

/// A cluster whose nodes run different releases.
struct MixedCluster {
    cluster: Cluster,
    client: Client,
    releases: BTreeMap<NodeId, &'static str>,
}

impl MixedCluster {
    /// Stops a node and restarts it on the same directory with another release.
    async fn switch_release(
        &mut self,
        id: NodeId,
        to: (&'static str, &Programs),
        shutdown: Shutdown,
        needs_snapshot: bool,
    ) {
        let before = self.cluster.log(id).len();
        match shutdown {
            Shutdown::Graceful => {
                assert_eq!(self.cluster.stop(id), Some(0), "node {id} shuts down cleanly")
            }
            Shutdown::Killed => self.cluster.kill(id),
        }
        if needs_snapshot {
            // Three times as much log as the others retain for a lagging follower.
            for number in 0..200 {
                self.client.put("blob", vec![number; 32 << 10]).await.unwrap();
            }
        }
        let others = self.cluster.others(id);
        let leader = self.cluster.wait_for_leader_above(0, &others).await.node;
        let applied = self.cluster.status_of(leader).await.applied_index;
        self.cluster.set_programs(to.1);
        self.cluster.start(id);
        self.cluster.wait_for_status(id, "has caught up", |it| it.applied_index >= applied).await;
        self.releases.insert(id, to.0);
        if needs_snapshot {
            // The line is logged after the new state becomes visible.
            tests::process::wait_for("the node installs a snapshot", || {
                self.cluster.log(id)[before..].contains("snapshot installed").then_some(())
            });
        }
        // Let each release lead the mixed cluster.
        let mut leads: BTreeMap<&str, NodeId> = BTreeMap::new();
        leads.extend(self.releases.iter().map(|(id, release)| (*release, *id)));
        for to in leads.into_values() {
            let transferred = wait_until(WAIT_LIMIT, async || {
                let led = self.client.cluster().transfer_leadership(Some(to.get())).await;
                led.map_err(|error| error.to_string())
            });
            assert_eq!(transferred.await, Ok(to.get()));
            // This creates a lease and ends that of the previous put, which both releases must do alike.
            self.client.put("expiring", "1").ttl(Duration::from_secs(3_600)).await.unwrap();
        }
    }

    /// Switches all nodes to a release, one at a time.
    async fn roll(
        &mut self,
        to: (&'static str, &Programs),
        shutdowns: [Shutdown; 3],
        first_needs_snapshot: bool,
    ) {
        for (id, shutdown) in (1..).zip(shutdowns) {
            self.switch_release(node(id), to, shutdown, first_needs_snapshot && id == 1).await;
        }
    }
}

/// The way a node is stopped.
#[derive(Clone, Copy)]
enum Shutdown {
    Graceful,
    Killed,
}

async fn started(programs: Programs) -> Cluster {
    let mut cluster = Cluster::new(programs, 3).await;
    cluster.set_extra_arguments(SETTINGS);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    cluster
}

/// `.ci/run` runs this test early, to build the release while other tests wait.
#[test]
#[ignore = "needs release 0.7.0"]
fn release_builds_from_0_7_0() {
    V0_7_0.assert_builds(&programs!());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs release 0.7.0"]
async fn upgrade_and_rollback_from_0_7_0_with_tls_users_and_etcd() {
    let mut cluster = started(V0_7_0.programs(&programs!())).await;
    let ca =
        tls::enable_at_once(&mut cluster, &[SETTINGS, &["--quota-size", "256MiB"]].concat()).await;
    let secret = cluster.root().join("secret");
    let builder = || tls::client_builder(&cluster, &ca);
    let anonymous = builder().connect().await.unwrap();
    // The leader refuses until every member has connected to it.
    let raised = wait_until(WAIT_LIMIT, async || {
        anonymous.cluster().finish_upgrade().await.map_err(|error| error.to_string())
    });
    assert_eq!(raised.await, Ok(Level::NEWEST.get()));
    anonymous.access().add_user(USER, Secret::Key(SECRET.to_owned())).await.unwrap();
    anonymous.access().grant(USER, "root").await.unwrap();
    let admin = builder().credentials(Credentials::password(USER, SECRET));
    cluster.wait_for_equal_states().await;
    let admin = admin.connect().await.unwrap();
    admin.access().enable().await.unwrap();
    cluster.wait_for_equal_states().await;

    let etcd = EtcdWriter::log_in(&cluster, &ca).await.start();
    fs::write(&secret, SECRET).unwrap();
    let [ca, secret] = [&ca, &secret].map(|path| path.to_str().unwrap());
    let login = ["--tls-ca", ca, "--user", USER, "--password-file", secret];
    upgrade_and_roll_back(cluster, admin, &login, etcd).await;
}

/// Upgrades, rolls back and upgrades again. `login` holds options for `kvctl`.
async fn upgrade_and_roll_back(cluster: Cluster, client: Client, login: &[&str], etcd: Writer) {
    let (old, new) = (cluster.programs().clone(), programs!());
    let clients = [(&old, "old"), (&new, "new")]
        .map(|(programs, name)| Clients::start(&cluster, programs, login, name));
    let locked = wait_until(WAIT_LIMIT, async || {
        let held = client.count(prefix("__lock/")).await.map_err(|error| error.to_string())?;
        if held.count == 2 { Ok(()) } else { Err(format!("{held:?}")) }
    });
    locked.await.unwrap();
    let lease = client.lease(Duration::from_secs(10)).keep_alive().await.unwrap();
    client.put("leased", "1").lease(&lease).await.unwrap();

    // These are flushed into blob files.
    let large = |number: u8| (format!("large/{number}"), vec![number; 32 << 10]);
    for (key, value) in (0..40).map(large) {
        client.put(key, value).await.unwrap();
    }
    revert_and_back_up(&cluster, login);
    let releases = cluster.ids().into_iter().map(|id| (id, "old")).collect();
    let mut mixed = MixedCluster { cluster, client, releases };
    {
        use Shutdown::{Graceful, Killed};
        mixed.roll(("new", &new), [Graceful, Killed, Graceful], true).await;
        revert_and_back_up(&mixed.cluster, login);
        mixed.roll(("old", &old), [Killed, Graceful, Killed], true).await;
        mixed.roll(("new", &new), [Killed, Graceful, Killed], false).await;
    }

    let MixedCluster { mut cluster, client, .. } = mixed;
    let mut written = etcd.finish();
    let mut watchers = Vec::new();
    for Clients { writer, watcher, mut lock } in clients {
        written += writer.finish();
        watchers.push(watcher);
        assert_eq!(lock.ended(), None, "the lock was lost: {}", lock.log());
        signal_process(lock.id(), Signal::INT);
        assert_eq!(lock.wait().code(), Some(130), "held until now");
    }
    assert!(!lease.is_lost() && client.get("leased").await.unwrap().is_some());
    client.put(LAST, "").await.unwrap();
    let mut items = client.range(prefix("load/")).stream();
    let mut keys = BTreeMap::new();
    while let Some(item) = items.next().await {
        let item = item.unwrap();
        assert_eq!(item.version, 1, "{item:?} was written once");
        keys.insert(str::from_utf8(&item.key).unwrap().to_owned(), 1);
    }
    assert_eq!(keys.len() as u64, written + 1, "every write is there");
    for watcher in watchers {
        let seen = watcher.seen.join().unwrap();
        assert!(seen == keys, "a watch saw {} changes of {}", seen.len(), keys.len());
    }
    cluster.wait_for_equal_states().await;

    // There is no new level, so finishing the upgrade does not rule out a rollback.
    let finished =
        cluster.kvctl(&cluster.ids(), &[login, &["upgrade", "finish", "--yes"]].concat());
    assert!(finished.status.success(), "{}", String::from_utf8_lossy(&finished.stderr));
    cluster.wait_for_equal_states().await;
    revert_and_back_up(&cluster, login);
    let id = node(1);
    assert_eq!(cluster.stop(id), Some(0));
    cluster.set_programs(&old);
    cluster.start(id);
    client.put("after", "the rollback").await.unwrap();
    cluster.wait_for_equal_states().await;
    assert_eq!(cluster.stop(id), Some(0));
    cluster.set_programs(&new);
    cluster.start(id);
    cluster.wait_for_equal_states().await;
    client.put("after", "the upgrade").await.unwrap();
    for (key, value) in (0..40).map(large) {
        assert!(client.get(key).await.unwrap().is_some_and(|item| item.value == value));
    }
    cluster.set_programs(&old);
    let read = cluster.kvctl(&cluster.ids(), &[login, &["get", "after"]].concat());
    assert_eq!(tls::words(&read), "the upgrade\n", "the old kvctl still works");
}

/// Reverts a key with the new `kvctl`, and continues the cluster's backup.
fn revert_and_back_up(cluster: &Cluster, login: &[&str]) {
    let endpoints = cluster.endpoints(&cluster.ids());
    let kvctl = |arguments: &[&str]| {
        let global = ["--endpoints", &endpoints, "--timeout", "30s", "--yes"];
        let output = run(&programs!().kvctl, &[&global, login, arguments].concat());
        assert!(output.status.success(), "{arguments:?}: {}", tls::words(&output));
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    };
    let good = kvctl(&["put", "undo", "good"]);
    let bad = kvctl(&["put", "undo", "bad"]);
    kvctl(&["revert", "undo", "--to", &good]);
    assert_eq!(kvctl(&["get", "undo"]), "good");
    let log = kvctl(&["log", "undo", "--since", &bad]);
    assert!(log.lines().last().unwrap().starts_with("20"), "the revert has no time: {log}");

    let backup = cluster.root().join("backup").display().to_string();
    let is_continued = cluster.root().join("backup").exists();
    kvctl(&["backup", "run", &backup, "--once"]);
    if is_continued {
        kvctl(&["backup", "restore", &backup, "--to", &bad, "--key", "undo"]);
        assert_eq!(kvctl(&["get", "undo"]), "bad");
    }
}
