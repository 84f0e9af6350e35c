//! The age of the last backup, in the metrics and in `kvctl doctor`.

use std::time::{Duration, SystemTime};

use kv_types::Revision;
use tests::cluster::{WAIT_LIMIT, wait_until};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcdctl"]
async fn backup_age_is_a_metric_and_a_finding() {
    let etcdctl = kv_test_client::require::program("etcdctl", "etcd-client");
    let mut cluster = tests::cluster::Cluster::started(tests::programs!(), 1).await;
    let (kv, ids) = (cluster.client().await, cluster.ids());
    let endpoint = cluster.endpoint(ids[0]);
    let age = async || {
        let metrics = crate::monitoring::fetch(&endpoint, "/metrics").await.unwrap();
        let line = metrics.lines().find_map(|line| line.strip_prefix("kv_backup_age_seconds "));
        line.map(|age| age.parse::<u64>().unwrap())
    };
    let doctor = |cluster: &tests::cluster::Cluster| {
        String::from_utf8(cluster.kvctl(&ids, &["doctor"]).stdout).unwrap()
    };
    assert_eq!(age().await, None);
    kv.raise_revision(Revision(5_000)).await.unwrap();
    assert!(doctor(&cluster).contains("advice\tno backup has been recorded"));

    kv.record_backup(SystemTime::now() - Duration::from_secs(7_200)).await.unwrap();
    assert_eq!(kv.revision().await.unwrap(), Revision(5_000), "a record is not a revision");
    cluster.kill(ids[0]);
    cluster.start(ids[0]);
    kv.revision().await.unwrap();
    assert!(doctor(&cluster).contains("advice\tthe last backup is 2h"));
    assert!(age().await.is_some_and(|age| (7_200..7_800).contains(&age)));

    let file = cluster.root().join("snapshot.db").display().to_string();
    let saved =
        tests::process::run(&etcdctl, &["--endpoints", &endpoint, "snapshot", "save", &file]);
    assert!(saved.status.success(), "{saved:?}");
    let is_fresh =
        async || age().await.filter(|age| *age < 600).ok_or_else(|| "the old age".to_owned());
    wait_until(WAIT_LIMIT, is_fresh).await.unwrap();
}
