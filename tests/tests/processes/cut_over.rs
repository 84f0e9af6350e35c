//! The cut-over from a real etcd, with users, TLS and interruptions.

use std::{
    fs,
    path::Path,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use etcd_wire::{
    client::Channel,
    messages::{PutRequest, PutResponse},
};
use kv_test_client::require;
use kv_types::LeaseId;
use rustix::process::Signal;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, free_ports, node, wait_until},
    process::{Process, signal_process, wait_for},
    programs,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::watch,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    backup::{assert_contains, shell, wipe},
    etcd_restore::{Site, ready},
    from_etcd::{grant, put, start},
    pki::{NODE, Pki},
    secrets::authenticate,
};

const READY: &str = "ready to cut over";
const FENCING: &str = "stopping writes to etcd";

/// Starts `kvctl import --follow` with further `options`.
pub(crate) fn import(cluster: &Cluster, endpoint: &str, options: &str) -> Process {
    let line = format!("--endpoints {endpoint} import --follow {options}");
    let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
    let log = cluster.root().join("import.log");
    // An earlier watchdog may still write to the old file.
    drop(fs::remove_file(&log));
    Process::start(&cluster.programs().kvctl, &arguments, &log, Stdio::null())
}

#[track_caller]
pub(crate) fn wait_for_line(process: &mut Process, line: &str) {
    wait_for(line, || (process.ended().is_some() || process.log().contains(line)).then_some(()));
    assert_contains(&process.log(), line);
}

#[track_caller]
fn assert_exit(process: &mut Process, code: i32) {
    assert_eq!(wait_for("kvctl", || process.ended()).code(), Some(code), "{}", process.log());
}

/// Returns the revision of a write through etcd's API, if it is accepted.
async fn try_put(address: &str) -> Option<i64> {
    let request = PutRequest { key: "probe".into(), ..PutRequest::default() };
    let channel = Channel::connect(address).await.unwrap();
    let response: PutResponse = channel.ask("etcdserverpb.KV/Put", &request).await.ok()?;
    Some(response.header?.revision)
}

/// Pauses kvctl's connections after a number of messages under the fence.
struct Breakpoint {
    log: std::path::PathBuf,
    messages_left: watch::Sender<u64>,
}

impl Breakpoint {
    fn new(cluster: &Cluster, messages: u64) -> Arc<Self> {
        Arc::new(Self {
            log: cluster.root().join("import.log"),
            messages_left: watch::Sender::new(messages),
        })
    }

    fn is_reached(&self) -> bool {
        *self.messages_left.borrow() == 0
    }

    fn resume(&self) {
        self.messages_left.send_replace(u64::MAX);
    }

    /// Returns an address that leads to `target`.
    async fn proxy(self: &Arc<Self>, target: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, this, target) =
            (listener.local_addr().unwrap(), Arc::clone(self), target.to_owned());
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await
                && let Ok(mut server) = TcpStream::connect(&target).await
            {
                let this = Arc::clone(&this);
                tokio::spawn(async move {
                    drop((client.set_nodelay(true), server.set_nodelay(true)));
                    let (client, server) = (client.split(), server.split());
                    tokio::join!(
                        this.forward(client.0, server.1),
                        this.forward(server.0, client.1)
                    );
                });
            }
        });
        address.to_string()
    }

    async fn forward(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            if fs::read_to_string(&self.log).is_ok_and(|log| log.contains(FENCING)) {
                self.messages_left.send_modify(|left| *left = left.saturating_sub(1));
            }
            self.messages_left.subscribe().wait_for(|left| *left > 0).await.unwrap();
            if to.write_all(&buffer[..length]).await.is_err() {
                break;
            }
        }
        drop(to.shutdown().await);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, etcdctl and curl"]
async fn only_one_store_serves_before_and_after() {
    require::program("etcd", "etcd-server");
    require::program("etcdctl", "etcd-client");
    require::program("curl", "curl");
    let mut cluster = Cluster::started(programs!(), 1).await;
    let (port, new) = (free_ports(2), cluster.endpoint(node(1)));
    let (etcd, old, channel) = start(cluster.root(), port).await;
    for lease in [1, 2] {
        grant(&channel, lease, 600).await;
        put(&channel, &format!("leased-{lease}"), String::new(), lease).await;
    }
    let mut kvctl = import(&cluster, &new, &format!("--from-etcd {old} --cut-over wait"));
    wait_for_line(&mut kvctl, READY);
    cluster.kill(node(1));
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let probes = format!(
        "for it in livez readyz health; do curl -so /dev/null -w '%{{http_code}} ' {new}/$it; done"
    );
    assert_eq!(shell(&cluster, &probes, 0).trim(), "200 503 503");
    assert_eq!(try_put(&new).await, None);
    assert_contains(&shell(&cluster, "kvctl put stray 1", 4), "waiting for the cut-over");
    let again = format!("kvctl import --follow --from-etcd {old}");
    assert_contains(&shell(&cluster, &again, 4), "waiting for a cut-over");

    let etcdctl = format!("etcdctl --endpoints {old}");
    shell(&cluster, &format!("{etcdctl} lease revoke 2"), 0);
    grant(&channel, 3, 600).await;
    let last = try_put(&old).await.unwrap();
    signal_process(kvctl.id(), Signal::USR1);
    assert_exit(&mut kvctl, 0);
    assert_eq!(shell(&cluster, &probes, 0).trim(), "200 200 200");
    assert_eq!(try_put(&new).await, Some(last + 1));
    let kv = cluster.client().await;
    assert_eq!(
        kv.leases().await.unwrap().iter().map(|it| it.lease).collect::<Vec<_>>(),
        [LeaseId(1), LeaseId(3)]
    );
    let cleaned = wait_until(WAIT_LIMIT, async || {
        let backup = kv.access().backup().await.unwrap();
        backup.is_empty().then_some(()).ok_or(format!("{backup:?}"))
    });
    cleaned.await.unwrap();

    let itself = format!("kvctl import --follow --from-etcd {new} --cut-over now");
    assert_contains(&shell(&cluster, &itself, 4), "the same cluster");
    assert!(try_put(&new).await.is_some());

    // The fence outlasts a crash of etcd, and any further command, even for another cluster with the same id.
    etcd.kill();
    let _etcd = start(cluster.root(), port).await;
    for _cluster in 0..2 {
        for mode in ["now", "abort"] {
            assert_contains(
                &shell(&cluster, &format!("{again} --cut-over {mode}"), 4),
                "already been cut over",
            );
        }
        wipe(&mut cluster, &[]).await;
    }
    assert_contains(&shell(&cluster, &again, 4), "has been cut over");
    for write in ["put a 1", "del probe", "lease grant 60", "lease revoke 1"] {
        assert_contains(&shell(&cluster, &format!("! {etcdctl} {write}"), 0), "corrupt cluster");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd, etcdctl and openssl"]
async fn password_that_changes_at_the_last_moment_carries_over() {
    require::program("etcd", "etcd-server");
    require::program("etcdctl", "etcd-client");
    require::program("openssl", "openssl");
    let cluster = Cluster::started(programs!(), 1).await;
    let (pki, port, new) = (Pki::new(cluster.root()), free_ports(2), cluster.endpoint(node(1)));
    pki.issue("etcd", "ca", NODE);
    let [ca, cert, key, data, password, log] =
        ["ca.pem", "etcd.pem", "etcd.key", "data", "password", "log"].map(|it| pki.file(it));
    let (old, peer) = (format!("127.0.0.1:{port}"), format!("http://127.0.0.1:{}", port + 1));
    let flags = format!(
        "--data-dir {data} --cert-file {cert} --key-file {key} --bcrypt-cost 4 --listen-client-urls https://{old} \
         --advertise-client-urls https://{old} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} \
         --initial-cluster default={peer}"
    );
    let flags: Vec<_> = flags.split(' ').map(str::to_owned).collect();
    let mut etcd = Process::start(Path::new("etcd"), &flags, Path::new(&log), Stdio::null());
    wait_for_line(&mut etcd, "ready to serve");
    let etcdctl = |script: &str| {
        let options = format!(
            "--endpoints https://{old} --cacert {ca} --user root:secret --dial-timeout 30s"
        );
        shell(&cluster, &format!("e() {{ etcdctl {options} \"$@\"; }}; {script}"), 0)
    };
    etcdctl(
        "e user add root:secret; e user grant-role root root; e user add leaver:old; e user add app:old; e put a 1",
    );
    fs::write(&password, "secret").unwrap();

    let breakpoint = Breakpoint::new(&cluster, 1);
    let options = format!(
        "--from-etcd {} --cut-over wait --timeout 30s --etcd-cacert {ca} --etcd-user root --etcd-password-file {password}",
        breakpoint.proxy(&old).await
    );
    let mut kvctl = import(&cluster, &new, &options);
    wait_for_line(&mut kvctl, READY);
    etcdctl("e user delete leaver; e auth enable; e put a 2");
    signal_process(kvctl.id(), Signal::USR1);
    wait_for_line(&mut kvctl, FENCING);
    etcdctl("echo new | e user passwd app --interactive=false");
    breakpoint.resume();
    assert_exit(&mut kvctl, 0);
    assert_contains(&kvctl.log(), "have just changed");

    authenticate(&new, "app", "new").await.unwrap();
    authenticate(&new, "app", "old").await.unwrap_err();
    authenticate(&new, "leaver", "old").await.unwrap_err();
    shell(&cluster, "kvctl get a", 4);
    assert_eq!(shell(&cluster, "admin get a", 0).trim(), "2");
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    Terminated,
    Killed,
    /// Neither kvctl nor its watchdog reaches the stores until the operator has aborted.
    Partitioned,
    /// Likewise, until the operator has cut over from another host.
    Overtaken,
}

/// Interrupts a cut-over after some messages, and finishes it if etcd serves again. Returns whether it did.
async fn interrupt(fault: Fault, messages: u64) -> bool {
    let cluster = Cluster::started(programs!(), 1).await;
    let (_etcd, old, _channel) = start(cluster.root(), free_ports(2)).await;
    let (new, stop) = (cluster.endpoint(node(1)), Arc::new(AtomicBool::new(false)));
    let writer = tokio::spawn({
        let (old, stop) = (old.clone(), Arc::clone(&stop));
        async move {
            let (mut last, mut pace) =
                (None, tokio::time::interval(std::time::Duration::from_millis(20)));
            while !stop.load(Ordering::Relaxed) {
                pace.tick().await;
                last = try_put(&old).await.or(last);
            }
            last
        }
    });
    let breakpoint = Breakpoint::new(&cluster, messages);
    let options =
        format!("--from-etcd {} --cut-over now --timeout 30s", breakpoint.proxy(&old).await);
    let mut kvctl = import(&cluster, &breakpoint.proxy(&new).await, &options);
    wait_for_line(&mut kvctl, FENCING);
    wait_for("the breakpoint", || {
        (breakpoint.is_reached() || kvctl.ended().is_some()).then_some(())
    });
    let again = format!("kvctl import --follow --from-etcd {old} --timeout 30s --cut-over");
    match fault {
        _ if kvctl.ended().is_some() => {}
        Fault::Terminated => kvctl.terminate(),
        Fault::Killed => signal_process(kvctl.id(), Signal::KILL),
        // It is too late for either once the commit has arrived.
        Fault::Partitioned => drop(shell(&cluster, &format!("{again} abort || [ $? = 4 ]"), 0)),
        Fault::Overtaken => drop(shell(&cluster, &format!("{again} now || [ $? = 4 ]"), 0)),
    }
    breakpoint.resume();
    let status = wait_for("kvctl", || kvctl.ended());
    let serving =
        wait_until(WAIT_LIMIT, async || match (try_put(&new).await, try_put(&old).await) {
            (None, None) => Err(format!("no store serves: {}", kvctl.log())),
            (Some(_), Some(_)) => panic!("both stores serve: {}", kvctl.log()),
            revisions => Ok(revisions),
        });
    let (mut first, in_etcd) = serving.await.unwrap();
    if first.is_none() {
        assert!(!status.success(), "{}", kvctl.log());
        shell(&cluster, &format!("{again} now"), 0);
        first = try_put(&new).await;
    }
    stop.store(true, Ordering::Relaxed);
    assert_eq!(first, writer.await.unwrap().max(in_etcd).map(|last| last + 1), "{}", kvctl.log());
    assert_eq!(try_put(&old).await, None);
    in_etcd.is_some()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn interruption_leaves_one_store_with_all_writes() {
    /// About the number of messages from the fence to the commit.
    const MESSAGES: u64 = 50;
    require::program("etcd", "etcd-server");
    let seeds = std::env::var("CUT_OVER_SEEDS").map_or(8, |it| it.parse().unwrap());
    let faults = [Fault::Terminated, Fault::Killed, Fault::Partitioned, Fault::Overtaken];
    let mut was_undone = false;
    for (seed, fault) in (0_u64..seeds).zip(faults.into_iter().cycle()) {
        let messages = 1 + xxh3_64(&seed.to_le_bytes()) % MESSAGES;
        print!("seed {seed}: {fault:?} after {messages} messages");
        let is_undone = interrupt(fault, messages).await;
        println!(", undone: {is_undone}");
        was_undone |= is_undone;
    }
    assert!(was_undone, "every interruption came too late");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn fence_is_not_raised_where_a_full_database_would_end_it() {
    let (cluster, site) = (Cluster::started(programs!(), 1).await, Site::new());
    let _etcd = ready(site.spawn(Path::new("etcd"), "", 0, &[0], "--quota-backend-bytes 1000000"));
    let old = site.sh("e 0 put a 1 > /dev/null; client 0");
    let mut kvctl = import(
        &cluster,
        &cluster.endpoint(node(1)),
        &format!("--from-etcd {} --cut-over now", old.trim()),
    );
    let is_refused = !wait_for("kvctl", || kvctl.ended()).success();
    assert_eq!(is_refused, kvctl.log().contains("close to its quota"), "{}", kvctl.log());
    // Exactly one store may accept the delete, even after a put has raised the other alarm.
    let deleted = site.sh("head -c 1100000 /dev/zero | e 0 put big || true; e 0 del a || true");
    assert_eq!(is_refused, deleted == "1\n", "{deleted}");
}
