//! A restored or recovered cluster reuses nothing of the one before it.

use std::{collections::BTreeSet, process::Stdio, time::Duration};

use etcd_wire::{client::Channel, messages::WatchResponse};
use futures::{StreamExt as _, stream};
use kv_client::{ErrorKind, Revision, all};
use kv_test_client::{etcd_watch, in_time};
use tests::{
    cluster::{Cluster, node},
    process::Process,
    programs,
};

use crate::{
    backup::{assert_contains, protected, shell, wipe},
    continuous_backup::{ONCE, covered, report},
    secrets::authenticate,
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn two_restores_of_one_backup_share_no_revision_or_lease() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    shell(&cluster, &format!("kvctl put a 1; {ONCE}"), 0);
    let (mut revisions, mut leases, mut ids) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for _ in 0..3 {
        let kv = cluster.client().await;
        for _ in 0..10 {
            revisions.push(kv.put("a", "2").await.unwrap().revision);
            let lease = kv.lease(Duration::from_secs(60)).await.unwrap();
            assert!(leases.insert(lease.id()), "{leases:?}");
        }
        wipe(&mut cluster, &[]).await;
        shell(&cluster, "kvctl backup restore dest", 0);
        let incarnation = report(&cluster, "kvctl backup list", 0)["incarnation"].take();
        assert_eq!(
            (&incarnation["origin"], &incarnation["parent_revision"]),
            (&"restore".into(), &2.into())
        );
        assert!(ids.insert(incarnation["id"].to_string()));
    }
    assert!(revisions.is_sorted_by(|a, b| a < b), "{revisions:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_that_wait_in_the_empty_cluster_end_as_compacted() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    shell(&cluster, &format!("for n in 1 2 3 4; do kvctl put pod $n; done; {ONCE}"), 0);
    wipe(&mut cluster, &[]).await;
    let channel = Channel::connect(&cluster.endpoint(node(1))).await.unwrap();
    let requests = stream::iter([etcd_watch("pod", Revision(5))]).chain(stream::pending());
    let mut etcd =
        channel.stream::<WatchResponse>("etcdserverpb.Watch/Watch", requests).await.unwrap();
    assert!(etcd.next().await.unwrap().unwrap().created);
    let mut native = cluster.client().await.watch(all()).from_revision(Revision(6)).await.unwrap();
    let native = tokio::spawn(async move { native.next().await.unwrap() });

    shell(&cluster, "kvctl backup restore dest", 0);
    let ended = in_time(etcd.next()).await.unwrap().unwrap();
    assert!(ended.canceled && ended.compact_revision > 5, "{ended:?}");
    assert_eq!(in_time(native).await.unwrap().unwrap_err().kind(), ErrorKind::Compacted);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_jwt_does_not_outlive_its_incarnation() {
    let keys = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/kv-node/tests/jwt");
    let signing =
        format!("jwt,sign-method=RS256,pub-key={keys}/rsa.crt,priv-key={keys}/rsa.key,ttl=1h");
    let mut cluster = protected().await;
    shell(&cluster, ONCE, 0);
    let mut earlier = Vec::new();
    for _ in 0..2 {
        wipe(&mut cluster, &["--auth-token", &signing]).await;
        shell(&cluster, "kvctl backup restore dest", 0);
        let jwt = authenticate(&cluster.endpoint(node(1)), "ci", "ci's").await.unwrap();
        shell(&cluster, &format!("KVCTL_TOKEN={jwt} kvctl get build/1"), 0);
        for old in &earlier {
            shell(&cluster, &format!("KVCTL_TOKEN={old} kvctl get build/1"), 4);
        }
        earlier.push(jwt);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_follows_a_recovery_only_on_request() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    shell(&cluster, &format!("kvctl put a 1; {ONCE}"), 0);
    cluster.stop(node(1));
    let (server, data) = (&cluster.programs().node, cluster.directory(node(1)).display());
    let recover =
        format!("mv {data} old; {} recover --data-dir old --into {data}", server.display());
    let said = shell(&cluster, &recover, 0);
    let value = |flag| said.split_whitespace().skip_while(|it| *it != flag).nth(1).unwrap();
    let line = format!(
        "run --exit-on-stdin-close --data-dir {data} --id {} --join --cluster-id {} --listen-client {} --listen-peer {}",
        value("--id"),
        value("--cluster-id"),
        cluster.endpoint(node(1)),
        cluster.peer_address(node(1)),
    );
    let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let _node =
        Process::start(server, &arguments, &cluster.root().join("recovered.log"), Stdio::null());
    shell(&cluster, "kvctl status --wait 1m", 0);

    let incarnation = report(&cluster, "kvctl backup list", 0)["incarnation"].take();
    assert_eq!(incarnation["origin"], "recovery");
    let consent = format!("--incarnation {}", incarnation["id"].as_str().unwrap());
    assert_contains(&shell(&cluster, ONCE, 4), &consent);
    shell(&cluster, &format!("{ONCE} --incarnation 0123456789abcdef"), 4);
    assert_eq!(covered(&cluster), [(2, 2)]);
    shell(&cluster, &format!("{ONCE} {consent}; {ONCE}; {ONCE} {consent}"), 0);
    let revision = cluster.client().await.revision().await.unwrap();
    assert_eq!(covered(&cluster), [(2, 2), (revision.0, revision.0)]);
    shell(&cluster, "kvctl backup verify dest", 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_cluster_does_not_take_over_the_backup() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    shell(&cluster, &format!("kvctl put a 1; {ONCE}"), 0);
    wipe(&mut cluster, &[]).await;
    // No history is left to compare.
    shell(&cluster, "kvctl put b 1; kvctl put b 2; kvctl compact --yes $(kvctl put b 3)", 0);
    assert_contains(&shell(&cluster, ONCE, 4), "an earlier incarnation");
    assert_eq!(covered(&cluster), [(2, 2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_the_disk_does_not_take_over_the_backup() {
    let mut cluster = Cluster::started(programs!(), 1).await;
    let data = cluster.directory(node(1)).display().to_string();
    shell(&cluster, &format!("kvctl put a 1; {ONCE}"), 0);
    for (swap, then) in [
        (format!("cp -a {data} image"), format!("kvctl put a 2; {ONCE}")),
        (format!("rm -r {data}; mv image {data}"), "kvctl put b 1; kvctl put b 2".to_owned()),
    ] {
        cluster.stop(node(1));
        shell(&cluster, &swap, 0);
        cluster.start_all();
        cluster.wait_for_agreement().await;
        shell(&cluster, &then, 0);
    }
    assert_contains(&shell(&cluster, ONCE, 4), "revision 3 differs");
}
