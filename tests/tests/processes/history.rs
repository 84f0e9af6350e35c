//! Times, authors and `revert` on a cluster with TLS, users and a quota, across protocols and a leader change.

use std::time::{Duration, SystemTime};

use futures::StreamExt as _;
use kv_client::{Client, Credentials, ErrorKind, WatchEvent, prefix};
use kv_server::cli::probe::wait_until;
use tests::cluster::WAIT_LIMIT;

use crate::{
    front_end::{FrontEnd, Op},
    secured::Secured,
};

async fn client(secured: &Secured, user: &str) -> Client {
    let endpoints = secured.cluster.ids().into_iter().map(|id| secured.cluster.endpoint(id));
    let builder = Client::builder().endpoints(endpoints).connector(secured.connector());
    let builder = builder.credentials(Credentials::password(user, user)).timeout(WAIT_LIMIT);
    builder.connect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn history_has_times_and_authors() {
    let mut secured = Secured::start(3).await;
    let (alice, ci) = (client(&secured, "alice").await, client(&secured, "ci").await);
    let start = SystemTime::now();
    let first = alice.put("app/mode", "on").await.unwrap().revision;
    let secret = alice.put("secret", "1").await.unwrap().revision;
    secured.session(FrontEnd::Grpc, "ci").await.run(Op::Put("app/limit", 1)).await.unwrap();
    let leader = secured.cluster.wait_for_agreement().await.node;
    secured.cluster.kill(leader);
    alice.put("secret", "2").await.unwrap();
    let before_delete = SystemTime::now();
    let deleted = ci.delete(prefix("app/")).await.unwrap().revision;
    let end = SystemTime::now() + Duration::from_millis(4);
    alice.access().remove_user("ci").await.unwrap();
    secured.cluster.start(leader);
    secured.cluster.wait_for_equal_states().await;

    let (mut changes, mut events) = (Vec::new(), alice.watch(prefix("app/")).since(start).open());
    while changes.len() < 4 {
        if let WatchEvent::Changes { changes: more, .. } = events.next().await.unwrap().unwrap() {
            changes.extend(more);
        }
    }
    let stamps = alice.stamps(&changes).await.unwrap();
    let users: Vec<_> = stamps.iter().map(|it| it.user.as_deref().unwrap()).collect();
    assert_eq!(users, ["alice", "ci", "ci", "ci"], "the name of a removed user stays");
    let times = stamps.iter().map(|it| it.time.unwrap());
    assert!([start].into_iter().chain(times).chain([end]).is_sorted(), "{start:?} {stamps:?}");
    assert!(stamps[2].time > Some(before_delete), "the new leader has logged its clock");
    assert_eq!(alice.revision_at(stamps[2].time.unwrap()).await.unwrap(), deleted);
    assert_eq!(alice.count(prefix("app/")).at_time(before_delete).await.unwrap().count, 2);
    for id in secured.cluster.ids() {
        let node = Client::builder()
            .endpoints([secured.cluster.endpoint(id)])
            .connector(secured.connector());
        let node =
            node.credentials(Credentials::password("alice", "alice")).connect().await.unwrap();
        assert_eq!(node.stamps(&changes).await.unwrap(), stamps, "node {id}");
    }

    alice.access().add_user("ci", kv_client::Secret::Key("ci".into())).await.unwrap();
    alice.access().grant("ci", "app").await.unwrap();
    secured.cluster.wait_for_equal_states().await;
    let ci = client(&secured, "ci").await;
    assert_eq!(ci.stamps(&changes).await.unwrap(), stamps);
    assert_eq!(ci.stamps_of([secret]).await.unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!(ci.record_backup(end).await.unwrap_err().kind(), ErrorKind::Denied);

    alice.compact(deleted).await.unwrap();
    assert_eq!(alice.stamps_of([first]).await.unwrap()[0].time, None);
    assert_eq!(alice.revision_at(start).await.unwrap_err().kind(), ErrorKind::Compacted);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcdctl"]
async fn backup_age_is_a_metric_and_a_finding() {
    let etcdctl = kv_server::require::program("etcdctl", "etcd-client");
    let mut cluster = tests::cluster::Cluster::started(tests::programs!(), 1).await;
    let (kv, ids) = (cluster.client().await, cluster.ids());
    kv.cluster().finish_upgrade().await.unwrap();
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
    kv.raise_revision(5_000).await.unwrap();
    assert!(doctor(&cluster).contains("advice\tno backup has been recorded"));

    kv.record_backup(SystemTime::now() - Duration::from_secs(7_200)).await.unwrap();
    assert_eq!(kv.revision().await.unwrap(), 5_000, "a record is not a revision");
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
