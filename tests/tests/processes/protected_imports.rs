//! The keys of an etcd that requires logins are never open in their copy. Requires `etcd` and `etcdctl` in `PATH`.

use kv_test_client::require;
use tests::{
    cluster::{Cluster, free_ports, node},
    process::Process,
    programs,
};

use crate::{
    backup::{assert_contains, shell},
    cut_over::{import, wait_for_line},
    from_etcd::start,
    secrets::authenticate,
};

const ETCDCTL: &str = "etcdctl --user root:secret --endpoints";

/// Returns a new cluster, an etcd with the key `a` and its address, and the options that import it.
async fn setup() -> (Cluster, Process, String, String) {
    require::program("etcd", "etcd-server");
    require::program("etcdctl", "etcd-client");
    let cluster = Cluster::started(programs!(), 1).await;
    let (etcd, old, _channel) = start(cluster.root(), free_ports(2)).await;
    let protect = "e put a 1; e user add root:secret; e user add bob:b; e user grant-role root root; e auth enable";
    shell(
        &cluster,
        &format!(r#"e() {{ etcdctl --endpoints {old} "$@"; }}; {protect}; echo secret > secret"#),
        0,
    );
    let secret = cluster.root().join("secret");
    let options =
        format!("--from-etcd {old} --etcd-user root --etcd-password-file {}", secret.display());
    (cluster, etcd, old, options)
}

#[track_caller]
fn assert_protected(cluster: &Cluster) {
    assert_contains(&shell(cluster, "kvctl get a", 4), "anonymous may not");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn live_import_is_closed_throughout_and_resumes() {
    let (cluster, _etcd, old, options) = setup().await;
    let mut first = import(&cluster, &cluster.endpoint(node(1)), &format!("{options} --idle 1h"));
    wait_for_line(&mut first, "following");
    assert_protected(&cluster);
    first.kill();

    let again = format!("kvctl import {options} --follow --idle 100ms");
    assert_contains(&shell(&cluster, &again, 0), "authentication is enabled");
    assert_protected(&cluster);
    assert!(!shell(&cluster, "admin user list", 0).contains("__restore"));
    shell(&cluster, &format!("{ETCDCTL} {old} put a 2"), 0);
    assert_contains(&shell(&cluster, &again, 0), "logged in as root");
    assert_eq!(shell(&cluster, "kvctl --user root --password-file secret get a", 0).trim(), "2");
    shell(&cluster, &format!("{ETCDCTL} {old} user delete bob"), 0);
    assert_contains(&shell(&cluster, &again, 4), "missing or different in etcd: user bob");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn own_administrator_can_repeat_an_import() {
    let (cluster, _etcd, _old, options) = setup().await;
    shell(&cluster, "admin user add own < secret; admin user grant own root; admin auth enable", 0);
    let import =
        format!("kvctl --user own --password-file secret import {options} --follow --idle 100ms");
    shell(&cluster, &format!("{import}; {import}"), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and etcdctl"]
async fn cluster_is_closed_until_the_cut_over() {
    let (cluster, _etcd, _old, options) = setup().await;
    let endpoint = cluster.endpoint(node(1));
    let mut waiting = import(&cluster, &endpoint, &format!("{options} --cut-over wait"));
    wait_for_line(&mut waiting, "ready to cut over");
    assert_protected(&cluster);
    let early = authenticate(&endpoint, "root", "secret").await.map(drop).unwrap_err();
    assert_contains(&format!("{early:?}"), "no leader");
    shell(&cluster, &format!("kill -USR1 {}", waiting.id()), 0);
    wait_for_line(&mut waiting, "stop etcd now");
    assert!(!waiting.log().contains("no watchdog"), "{}", waiting.log());
    assert_protected(&cluster);
    shell(&cluster, &format!("{ETCDCTL} {endpoint} get a"), 0);
}
