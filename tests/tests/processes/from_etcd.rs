//! Migration from a real etcd and back. Requires `etcd` and `etcdctl` in `PATH`.

use std::{
    path::Path,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use etcd_wire::{
    client::{Answers, Channel},
    messages::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseRequest, PutRequest,
        PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse,
        Watching,
    },
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kv_test_client::require;
use kv_types::{LeaseId, Revision};
use tests::{
    cluster::{Cluster, WAIT_LIMIT, free_ports, node, wait_until},
    process::{Process, run},
    programs,
};
use tokio::task::JoinHandle;

use crate::{
    backup::{assert_contains, shell, wipe},
    cut_over::{import, wait_for_line},
};

const INVALID_ARGUMENT: i32 = 3;

/// Starts a single-member etcd on `port` and `port + 1`. Returns the process, its address and a connection.
pub(crate) async fn start(directory: &Path, port: u16) -> (Process, String, Channel) {
    let (clients, peers) =
        (format!("http://127.0.0.1:{port}"), format!("http://127.0.0.1:{}", port + 1));
    let data = directory.join("etcd").display().to_string();
    let cluster = format!("a={peers}");
    let arguments = [
        ["--name", "a"],
        ["--data-dir", &data],
        ["--listen-client-urls", &clients],
        ["--advertise-client-urls", &clients],
        ["--listen-peer-urls", &peers],
        ["--initial-advertise-peer-urls", &peers],
        ["--initial-cluster", &cluster],
    ];
    let arguments: Vec<String> = arguments.concat().into_iter().map(str::to_owned).collect();
    let log = directory.join("etcd.log");
    let process = Process::start(Path::new("etcd"), &arguments, &log, Stdio::null());
    let address = format!("127.0.0.1:{port}");
    let ready = wait_until(WAIT_LIMIT, async || {
        let channel = Channel::connect(&address).await.map_err(|error| error.to_string())?;
        let request = RangeRequest { key: "a".into(), ..RangeRequest::default() };
        let response: Result<RangeResponse, _> =
            channel.ask("etcdserverpb.KV/Range", &request).await;
        match response {
            // With authentication enabled, a rejection also shows that it is serving.
            Err(error) if error.code != Some(INVALID_ARGUMENT) => Err(error.to_string()),
            Ok(_) | Err(_) => Ok(channel),
        }
    });
    let channel = ready.await.unwrap();
    (process, address, channel)
}

pub(crate) async fn put(channel: &Channel, key: &str, value: String, lease: i64) -> i64 {
    let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), value.into());
    let request = PutRequest { key, value, lease, ..PutRequest::default() };
    let response: PutResponse = channel.ask("etcdserverpb.KV/Put", &request).await.unwrap();
    response.header.unwrap().revision
}

pub(crate) async fn grant(channel: &Channel, id: i64, ttl: i64) {
    let grant = LeaseGrantRequest { ttl, id };
    channel.ask::<LeaseGrantResponse>("etcdserverpb.Lease/LeaseGrant", &grant).await.unwrap();
}

/// Starts `kvctl import --follow` and waits until it has copied `key`. The task returns the command's output.
async fn follow(cluster: &Cluster, etcd: &str, idle: &str, key: &str) -> JoinHandle<String> {
    let (kvctl, endpoints) = (cluster.programs().kvctl.clone(), cluster.endpoints(&cluster.ids()));
    let line = format!("--endpoints {endpoints} import --from-etcd {etcd} --follow --idle {idle}");
    let importing = tokio::task::spawn_blocking(move || {
        let imported = run(&kvctl, &line.split(' ').collect::<Vec<_>>());
        assert!(imported.status.success(), "{}", String::from_utf8_lossy(&imported.stderr));
        String::from_utf8(imported.stdout).unwrap()
    });
    let kv = cluster.client().await;
    let follows = wait_until(WAIT_LIMIT, async || match kv.get(key).await {
        Ok(Some(_)) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    follows.await.unwrap();
    importing
}

/// Watches a key from `start_revision`.
async fn watch(address: &str, key: &str, start_revision: i64) -> Answers<WatchResponse> {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let create = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
    let request = WatchRequest { request: Some(Watching::Create(create)) };
    let requests = stream::iter([request]).chain(stream::pending());
    let channel = Channel::connect(address).await.unwrap();
    channel.stream("etcdserverpb.Watch/Watch", requests).await.unwrap()
}

/// Collects values from a watch up to the response that contains `awaited`. Returns them with the last one's revision.
async fn values(responses: &mut Answers<WatchResponse>, awaited: &str) -> (Vec<String>, i64) {
    let (mut values, mut revision) = (Vec::new(), 0);
    while !values.iter().any(|value| value == awaited) {
        for event in responses.next().await.unwrap().expect("watch closed").events {
            let item = event.kv.unwrap();
            values.push(String::from_utf8(item.value.to_vec()).unwrap());
            revision = item.mod_revision;
        }
    }
    (values, revision)
}

/// Writes increasing numbers to a key until `stop` is set. Returns the next number.
async fn count(address: String, from: u64, stop: Arc<AtomicBool>) -> u64 {
    let channel = Channel::connect(&address).await.unwrap();
    let mut next = from;
    while !stop.load(Ordering::Relaxed) {
        put(&channel, "count", next.to_string(), 0).await;
        next += 1;
    }
    next
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn migration_loses_no_write_or_event() {
    require::program("etcd", "etcd-server");
    let mut cluster = Cluster::started(programs!(), 3).await;
    let (_etcd, old, channel) = start(cluster.root(), free_ports(2)).await;
    grant(&channel, 77, 600).await;
    put(&channel, "leased", "yes".to_owned(), 77).await;
    let mut watched = watch(&old, "count", 1).await;

    let stop = Arc::new(AtomicBool::new(false));
    let counting = tokio::spawn(count(old.clone(), 1, Arc::clone(&stop)));
    let (mut seen, _revision) = values(&mut watched, "50").await;
    let importing = follow(&cluster, &old, "2s", "count").await;
    stop.store(true, Ordering::Relaxed);
    let next = counting.await.unwrap();
    let (more, revision) = values(&mut watched, &(next - 1).to_string()).await;
    seen.extend(more);
    assert_eq!(importing.await.unwrap(), format!("equal at revision {revision}: 2 keys\n"));

    // The application switches to the new address and resumes its watch.
    let new = cluster.endpoint(node(2));
    let mut watched = watch(&new, "count", revision + 1).await;
    let stop = Arc::new(AtomicBool::new(false));
    let counting = tokio::spawn(count(new.clone(), next, Arc::clone(&stop)));
    seen.extend(values(&mut watched, &(next + 50).to_string()).await.0);
    stop.store(true, Ordering::Relaxed);
    counting.await.unwrap();
    let all: Vec<String> = (1..=next + 50).map(|number| number.to_string()).collect();
    assert_eq!(seen.get(..all.len()), Some(&*all), "each value once, in order");

    let kv = cluster.client().await;
    let leased = kv.get("leased").await.unwrap().unwrap();
    assert_eq!((leased.lease, leased.create_revision), (LeaseId(77), Revision(2)));
    assert_eq!(kv.revoke_lease(LeaseId(77)).await.unwrap().count, 1);
    cluster.stop(node(1));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn import_follows_slow_writer_and_copies_short_and_empty_leases() {
    require::program("etcd", "etcd-server");
    let cluster = Cluster::started(programs!(), 1).await;
    let (_etcd, old, channel) = start(cluster.root(), free_ports(2)).await;
    let mut revision = put(&channel, "large", "x".repeat(1_200 << 10), 0).await;
    let importing = follow(&cluster, &old, "3s", "large").await;
    let (short, empty) = (1, 2);
    grant(&channel, empty, 600).await;
    grant(&channel, short, 3).await;
    // Write so slowly that the import is almost always caught up, and for longer than its idle timeout.
    let mut pace = tokio::time::interval(Duration::from_millis(450));
    for step in (0..).take_while(|step| *step < 10 || !importing.is_finished()) {
        pace.tick().await;
        let (method, lease) = ("etcdserverpb.Lease/LeaseKeepAlive", LeaseRequest { id: short });
        channel.ask::<LeaseKeepAliveResponse>(method, &lease).await.unwrap();
        if step < 10 {
            revision = put(&channel, "slow", step.to_string(), short).await;
        }
    }
    assert_eq!(importing.await.unwrap(), format!("equal at revision {revision}: 2 keys\n"));
    let leases = cluster.client().await.leases().await.unwrap();
    assert!(leases.iter().any(|it| it.lease == LeaseId(empty.cast_unsigned())), "{leases:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn imported_leases_last_until_the_first_write() {
    require::program("etcd", "etcd-server");
    let cluster = Cluster::started(programs!(), 1).await;
    let (_etcd, old, channel) = start(cluster.root(), free_ports(2)).await;
    grant(&channel, 77, 3).await;
    put(&channel, "held", "yes".to_owned(), 77).await;
    let owner = channel.clone();
    let _renewals = tokio::spawn(async move {
        let mut pace = tokio::time::interval(Duration::from_millis(300));
        let (method, lease) = ("etcdserverpb.Lease/LeaseKeepAlive", LeaseRequest { id: 77 });
        while owner.ask::<LeaseKeepAliveResponse>(method, &lease).await.is_ok() {
            pace.tick().await;
        }
    });
    let import = format!("kvctl import --from-etcd {old} --follow --idle 100ms");
    assert_contains(&shell(&cluster, &import, 0), "leases do not expire until a client writes");

    // The lease would have expired by the time that it has been seen to run low twice.
    let kv = cluster.client().await;
    for is_low in [true, false, true] {
        let seen = wait_until(WAIT_LIMIT, async || {
            let leases = kv.leases().await.unwrap();
            let left_ms =
                leases.iter().find(|it| it.lease == LeaseId(77)).expect("it has expired").left_ms;
            ((left_ms < 1_500) == is_low).then_some(()).ok_or(format!("{left_ms} ms left"))
        });
        seen.await.unwrap();
    }
    put(&channel, "later", "yes".to_owned(), 0).await;
    assert_contains(&shell(&cluster, &import, 0), "equal at revision 3: 2 keys");

    kv.put("switched", "yes").await.unwrap();
    let expired = wait_until(WAIT_LIMIT, async || match kv.get("held").await {
        Ok(None) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    expired.await.unwrap();
    assert_contains(&shell(&cluster, &import, 4), "the expiry of a lease counts as a write");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn import_over_limits_writes_nothing() {
    require::program("etcd", "etcd-server");
    let cluster = Cluster::started(programs!(), 1).await;
    let (_etcd, old, channel) = start(cluster.root(), free_ports(2)).await;
    // More data than fits in one command.
    for key in ["a", "b", "c"] {
        put(&channel, key, "x".repeat(600 << 10), 0).await;
    }
    put(&channel, &"k".repeat(5_000), String::new(), 0).await;
    let refused = cluster.kvctl(&cluster.ids(), &["import", "--from-etcd", &old]);
    let errors = String::from_utf8_lossy(&refused.stderr);
    assert!(errors.contains("revision 5, key kkk"), "{errors}");
    assert_eq!(cluster.client().await.revision().await.unwrap(), Revision(1));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn snapshot_restores_into_etcd() {
    require::program("etcd", "etcd-server");
    require::program("etcdctl", "etcd-client");
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    for number in 0..3_000 {
        kv.put(format!("key-{number:04}"), "x".repeat(number % 300)).await.unwrap();
    }
    kv.put("large", "y".repeat(100_000)).await.unwrap();
    kv.delete("key-0007").await.unwrap();
    let revision = kv.revision().await.unwrap();

    let file = cluster.root().join("snapshot.db").display().to_string();
    let etcdctl = |arguments: &[&str]| {
        let done =
            run(Path::new("/usr/bin/env"), &[&["ETCDCTL_API=3", "etcdctl"], arguments].concat());
        let errors = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success(), "{arguments:?}: {errors}");
    };
    etcdctl(&["--endpoints", &cluster.endpoint(node(1)), "snapshot", "save", &file]);
    let port = free_ports(2);
    let peers = format!("http://127.0.0.1:{}", port + 1);
    let data = cluster.root().join("etcd").display().to_string();
    etcdctl(&[
        "snapshot",
        "restore",
        &file,
        "--name=a",
        &format!("--data-dir={data}"),
        &format!("--initial-cluster=a={peers}"),
        &format!("--initial-advertise-peer-urls={peers}"),
    ]);
    let (_etcd, _address, channel) = start(cluster.root(), port).await;
    let (key, range_end) = (Bytes::from("\0"), Bytes::from("\0"));
    let everything = RangeRequest { key, range_end, ..RangeRequest::default() };
    let in_etcd: RangeResponse = channel.ask("etcdserverpb.KV/Range", &everything).await.unwrap();
    assert_eq!(in_etcd.header.unwrap().revision.unsigned_abs(), revision.0);
    let in_store: Vec<kv_types::KeyValue> =
        kv.range(kv_client::all()).stream().try_collect().await.unwrap();
    let in_etcd: Vec<_> = in_etcd.kvs.into_iter().map(kv_types::KeyValue::from).collect();
    assert_eq!((in_etcd.len(), in_etcd == in_store), (3_000, true));

    // The same file can be imported here.
    let other = Cluster::started(programs!(), 1).await;
    let imported = other.kvctl(&other.ids(), &["import", "--from-etcd-snapshot", &file]);
    let errors = String::from_utf8_lossy(&imported.stderr);
    assert!(imported.status.success(), "{errors}");
    let copy: Vec<kv_types::KeyValue> =
        other.client().await.range(kv_client::all()).stream().try_collect().await.unwrap();
    assert!(copy == in_store, "the copy differs");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn an_interrupted_import_is_reported_and_resumes() {
    require::program("etcd", "etcd-server");
    require::program("etcdctl", "etcd-client");
    let mut cluster = Cluster::started(programs!(), 1).await;
    let (_etcd, old, channel) = start(cluster.root(), free_ports(2)).await;
    let etcdctl = format!("etcdctl --endpoints {old}");
    shell(&cluster, &format!("{etcdctl} put other 1; {etcdctl} snapshot save other.db"), 0);
    grant(&channel, 77, 600).await;
    let mut revision = 0;
    for key in 0..8 {
        let part = |at: u32| {
            format!("{:032x}", xxhash_rust::xxh3::xxh3_128_with_seed(&at.to_le_bytes(), key))
        };
        revision =
            put(&channel, &format!("k{}", key % 7), (0..12_000).map(part).collect(), 77).await;
    }
    let protect = "user add root:secret; e user grant-role root root; e auth enable; \
                   e --user root:secret snapshot save etcd.db; e --user root:secret auth disable";
    shell(&cluster, &format!("e() {{ {etcdctl} \"$@\"; }}; e {protect}"), 0);
    let live = format!("--from-etcd {old}");
    let follow = format!("{live} --follow --idle 100ms");
    for (source, anonymous_code) in
        [("--from-etcd-snapshot etcd.db", 4), (live.as_str(), 0), (follow.as_str(), 0)]
    {
        wipe(&mut cluster, &["--quota-size", "256KiB"]).await;
        let import = format!("kvctl import {source}");
        assert_contains(&shell(&cluster, &import, 4), "the import is incomplete: run the same");
        cluster.kill(node(1));
        cluster.set_extra_arguments(&[]);
        cluster.start_all();
        cluster.wait_for_agreement().await;
        shell(&cluster, "kvctl get other", anonymous_code);
        assert_contains(&shell(&cluster, "admin snapshot save x.zst", 4), "incomplete");
        assert_contains(&shell(&cluster, "admin status -o json", 6), "restoring");
        let other = shell(&cluster, "admin import --from-etcd-snapshot other.db", 4);
        assert_contains(&other, "cannot resume");

        let resumed = shell(&cluster, &import, 0);
        assert_contains(&resumed, "resuming an interrupted import");
        assert_contains(&resumed, &format!("revision {revision}"));
        assert_eq!(shell(&cluster, "admin range --count", 0).trim(), "8");
        assert!(!shell(&cluster, "admin user list", 0).contains("__restore"));
        shell(&cluster, "admin status; admin snapshot save x.zst", 0);
        shell(&cluster, "kvctl get other", anonymous_code);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn oversized_history_does_not_fail_an_import() {
    require::program("etcd", "etcd-server");
    require::program("etcdctl", "etcd-client");
    let limits = ["--limits-transaction", "8KiB", "--limits-operations", "8"];
    let mut cluster = Cluster::new(programs!(), 1).await;
    cluster.set_extra_arguments(&limits);
    cluster.start_all();
    cluster.wait_for_agreement().await;
    let (_etcd, old, channel) = start(cluster.root(), free_ports(2)).await;
    let etcdctl = format!("etcdctl --endpoints {old}");
    grant(&channel, 1, 600).await;
    for number in 0..10 {
        for prefix in ["before", "during", "paused", "scattered"] {
            put(
                &channel,
                &format!("{prefix}/{number:01000}"),
                String::new(),
                (prefix == "scattered").into(),
            )
            .await;
        }
        put(&channel, &format!("scattered/{number:01000}/kept"), String::new(), 0).await;
    }
    put(&channel, &"k".repeat(5_000), String::new(), 0).await;
    put(&channel, "shrunk", "x".repeat(20_000), 0).await;
    put(&channel, "shrunk", "x".to_owned(), 0).await;
    shell(&cluster, &format!("{etcdctl} del --prefix k; {etcdctl} del --prefix before"), 0);
    let floor =
        put(&channel, &format!("before/{:01000}", 0), String::new(), 0).await.unsigned_abs() - 1;

    let mut kvctl =
        import(&cluster, &cluster.endpoint(node(1)), &format!("--from-etcd {old} --cut-over wait"));
    wait_for_line(&mut kvctl, "ready to cut over");
    assert_contains(
        &kvctl.log(),
        &format!("warning: dropping the history before revision {floor}:"),
    );
    shell(&cluster, &format!("{etcdctl} del --prefix during; {etcdctl} lease revoke 1"), 0);
    let kv = cluster.client().await;
    let followed = wait_until(WAIT_LIMIT, async || {
        (kv.revision().await.unwrap() == Revision(floor + 3)).then_some(()).ok_or(kvctl.log())
    });
    followed.await.unwrap();
    assert_eq!(kv.get("shrunk").at(Revision(floor)).await.unwrap().unwrap().version, 2);
    assert_eq!(
        kv.get("shrunk").at(Revision(floor - 1)).await.unwrap_err().kind(),
        kv_client::ErrorKind::Compacted
    );

    kvctl.kill();
    shell(&cluster, &format!("{etcdctl} del --prefix paused; {etcdctl} snapshot save etcd.db"), 0);
    let resume = format!("kvctl import --from-etcd {old} --follow --cut-over now --timeout 30s");
    assert_contains(&shell(&cluster, &resume, 0), "compared 12 keys");
    let keys = shell(&cluster, "kvctl range -o json", 0);
    wipe(&mut cluster, &limits).await;
    let imported = shell(&cluster, "kvctl import --from-etcd-snapshot etcd.db", 0);
    assert_contains(&imported, &format!("copied up to revision {}", floor + 4));
    assert_eq!(shell(&cluster, "kvctl range -o json", 0), keys);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn deleted_users_do_not_return() {
    require::program("etcd", "etcd-server");
    require::program("etcdctl", "etcd-client");
    let cluster = Cluster::started(programs!(), 1).await;
    let (_etcd, old, _channel) = start(cluster.root(), free_ports(2)).await;
    let user = |change| shell(&cluster, &format!("etcdctl --endpoints {old} user {change}"), 0);
    user("add leaver:secret");
    let stop = Arc::new(AtomicBool::new(false));
    tokio::spawn(count(old.clone(), 1, Arc::clone(&stop)));
    let importing = follow(&cluster, &old, "2s", "count").await;
    user("delete leaver");
    user("add joiner:secret");
    stop.store(true, Ordering::Relaxed);
    importing.await.unwrap();
    let users = cluster.client().await.access().backup().await.unwrap().users;
    assert_eq!(users.iter().map(|it| &it.name).collect::<Vec<_>>(), ["joiner"]);

    user("delete joiner");
    let again = shell(&cluster, &format!("kvctl import --from-etcd {old} --follow"), 4);
    assert_contains(&again, "missing or different in etcd: user joiner");
}
