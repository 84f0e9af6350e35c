//! Locks that native clients share with etcd's clients. Requires `etcdctl` in `PATH`.

use std::{path::Path, process::Stdio, time::Duration};

use kv_client::{
    Client, ErrorKind,
    admin::{Permission, Secret},
    prefix,
};
use kv_test_client::require;
use tests::{
    cluster::{Cluster, WAIT_LIMIT, node, wait_until},
    process::{Process, wait_for},
    programs,
};

use crate::{
    access::client_as,
    backup::{assert_contains, protected, shell},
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
    assert!(kv.etcd_lock("nightly").try_acquire().await.unwrap().applied().is_err());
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
async fn native_and_etcd_locks_of_one_name_have_one_holder() {
    require::program("etcdctl", "etcd-client");
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    let etcdctl = etcdctl_lock(&cluster, &kv, 1, "").await;
    assert!(kv.lock("nightly").try_acquire().await.unwrap().applied().is_err());
    assert_contains(&shell(&cluster, "kvctl lock nightly --wait 10ms -- true", 1), "waiting for");
    assert_contains(&shell(&cluster, "kvctl locks break nightly --yes", 1), "pass --etcd");
    let native = tokio::spawn(kv.lock("nightly").visible_to_etcd().acquire());
    queued(&kv, 2).await;
    let ran = cluster.root().join("ran");
    let last = etcdctl_lock(&cluster, &kv, 3, &format!("touch {}", ran.display())).await;
    assert_eq!(shell(&cluster, "kvctl locks | cut -f 2", 0), "held\nwaiting\nwaiting\n");
    etcdctl.terminate();
    let native = native.await.unwrap().unwrap();
    shell(&cluster, "kvctl lock --etcd nightly --wait 10ms -- true", 1);
    assert!(!ran.exists(), "etcdctl waits for the native holder");
    native.release().await.unwrap();
    assert!(last.wait().success() && ran.exists());
    let waits = format!(
        "kvctl lock nightly -- timeout 1 etcdctl --endpoints {} lock nightly true",
        cluster.endpoint(node(1))
    );
    shell(&cluster, &waits, 124);
    assert!(!cluster.log(node(1)).contains("cannot see"), "every holder was visible");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcdctl"]
async fn holder_that_etcd_cannot_see_is_logged() {
    require::program("etcdctl", "etcd-client");
    let cluster = Cluster::started(programs!(), 1).await;
    let kv = cluster.client().await;
    let _native = kv.lock("nightly").acquire().await.unwrap();
    shell(&cluster, "kvctl lock --etcd nightly --wait 10ms -- true", 1);
    let _etcd = etcdctl_lock(&cluster, &kv, 1, "").await;
    wait_for("the node's warning", || cluster.log(node(1)).contains("cannot see").then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn user_of_only_native_locks_waits_for_etcd_and_is_never_denied() {
    let cluster = protected().await;
    let grants = "admin role allow builds read __lock/n/; admin role allow builds write __lock/n/";
    shell(&cluster, &format!(r#"{grants}; echo "ci's" > ci"#), 0);
    let root = client_as(&cluster, "alice", "alice's").await;
    let held = root.etcd_lock("n").value("confidential").acquire().await.unwrap();
    let lock = "kvctl --user ci --password-file ci lock n";
    assert_contains(
        &shell(&cluster, &format!("{lock} --wait 10ms -- true"), 1),
        "an unnamed client",
    );
    let script = format!(
        "{lock} -- true 2> log & until [ -s log ]; do sleep 0.02; done; admin locks break --etcd n; wait $!"
    );
    shell(&cluster, &script, 0);
    held.lost().await;
    assert!(!shell(&cluster, "admin doctor", 0).contains("may not"), "no request was denied");
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_adds_no_key_to_a_prefix_with_data() {
    let cluster = Cluster::started(programs!(), 1).await;
    let count = |options| {
        shell(&cluster, &format!(r#"kvctl lock shop {options} -- "$KVCTL" range shop/ --count"#), 0)
    };
    assert_eq!([count(""), count("--native")], ["1\n", "0\n"]);
    cluster.client().await.put("shop/limit", "100").await.unwrap();
    assert_eq!(count(""), "1\n");
    shell(&cluster, "admin limit set --prefix shop/ --keys 1; kvctl lock shop/cleanup -- true", 0);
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
