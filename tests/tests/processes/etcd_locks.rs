//! Locks that native clients share with etcd's clients. Requires `etcdctl` in `PATH`.

use std::{path::Path, process::Stdio, time::Duration};

use kv_client::{Client, ErrorKind, Permission, Secret, prefix};
use kv_server::require;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    process::{Process, wait_for},
    programs,
};

use crate::{
    access::client_as,
    backup::{assert_contains, shell},
};

/// Starts `etcdctl lock nightly`, and waits until it is number `position` in the queue.
async fn etcdctl_lock(cluster: &Cluster, kv: &Client, position: u64, command: &str) -> Process {
    let line = format!("--endpoints {} lock nightly {command}", cluster.endpoint(node(1)));
    let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let log = cluster.root().join(format!("etcdctl-{position}.log"));
    let process = Process::start(Path::new("etcdctl"), &arguments, &log, Stdio::null());
    queued(kv, position).await;
    process
}

async fn queued(kv: &Client, count: u64) {
    let queued = wait_until(WAIT_LIMIT, async || match kv.count(prefix("nightly/")).await {
        Ok(counted) if counted.count == count => Ok(()),
        other => Err(format!("{other:?}")),
    });
    queued.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcdctl"]
async fn etcd_lock_is_fair_and_fenced_across_clients() {
    require::program("etcdctl", "etcd-client");
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    let first = etcdctl_lock(&cluster, &kv, 1, "").await;
    assert!(kv.etcd_lock("nightly").try_acquire().await.unwrap().is_none());
    shell(&cluster, "kvctl lock --etcd nightly --wait 10ms -- true", 1);
    let second = tokio::spawn(kv.etcd_lock("nightly").acquire());
    queued(&kv, 2).await;
    let ran = cluster.root().join("ran");
    let third = etcdctl_lock(&cluster, &kv, 3, &format!("touch {}", ran.display())).await;
    assert_eq!(
        shell(&cluster, "kvctl locks | cut -f 1,2,5", 0),
        "nightly\theld\tetcd\nnightly\twaiting\tetcd\nnightly\twaiting\tetcd\n"
    );

    let first_fence = kv.etcd_lock("nightly").holder().await.unwrap().unwrap().fence;
    first.terminate();
    let second = second.await.unwrap().unwrap();
    assert!(second.fence() > first_fence);
    kv.put("report", "done").fenced_by(&second).await.unwrap();
    assert!(!ran.exists(), "etcdctl waits for the native client");
    shell(&cluster, "kvctl locks break --etcd nightly --yes", 0);
    second.lost().await;
    let late = kv.put("report", "late").fenced_by(&second).await.unwrap_err();
    assert_eq!(late.kind(), ErrorKind::LockLost);
    assert!(third.wait().success() && ran.exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcdctl"]
async fn name_in_use_by_the_other_kind_is_reported() {
    require::program("etcdctl", "etcd-client");
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    kv.put("nightly/data", "no lock").await.unwrap();
    assert_eq!(
        shell(
            &cluster,
            "kvctl lock nightly -- true; kvctl del nightly/data >/dev/null; kvctl locks",
            0
        ),
        ""
    );

    let _native = kv.lock("nightly").acquire().await.unwrap();
    let warning = shell(&cluster, "kvctl lock --etcd nightly -- true", 0);
    assert_contains(&warning, "warning: nightly is also in use as a native lock");
    wait_for("the node's warning", || {
        cluster.log(node(1)).contains("do not exclude each other").then_some(())
    });
    let _etcd = etcdctl_lock(&cluster, &kv, 1, "").await;
    assert_contains(&shell(&cluster, "kvctl locks", 0), "do not exclude each other");
    let script = "kvctl locks break nightly --yes; kvctl lock nightly -- true";
    assert_contains(&shell(&cluster, script, 0), "warning: nightly is also in use as an etcd lock");
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_client_leaves_no_lease_and_sees_no_foreign_lock() {
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    let access = kv.access();
    access.add_user("root", Secret::Password("root's".to_owned())).await.unwrap();
    access.grant("root", "root").await.unwrap();
    access.add_role("locks").await.unwrap();
    access.allow("locks", Permission::Read(prefix("__lock/"))).await.unwrap();
    access.grant("anonymous", "locks").await.unwrap();
    access.enable().await.unwrap();
    let root = client_as(&cluster, "root", "root's").await;

    for denied in ["put a 1 --ttl 1h", "lock a --ttl 1h -- true", "lock --etcd a --ttl 1h -- true"]
    {
        shell(&cluster, &format!("kvctl {denied}"), 4);
    }
    root.put("a", "1").await.unwrap();
    shell(&cluster, "admin put a 2 --if-absent --ttl 1h", 1);
    assert_eq!(root.leases().await.unwrap(), []);

    let _held = root.etcd_lock("secret").ttl(Duration::from_secs(60)).acquire().await.unwrap();
    assert_eq!(shell(&cluster, "kvctl locks", 0), "");
    assert_contains(&shell(&cluster, "admin locks", 0), "secret\theld");
}
