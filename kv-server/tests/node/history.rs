//! Times and authors on a cluster with TLS, users and a quota, across protocols and a leader change.

use std::time::Duration;

use futures::StreamExt as _;
use kv_client::{Client, Credentials, ErrorKind, WatchEvent, prefix};
use kv_test_client::{FrontEnd, Op};

use crate::secured::Secured;

#[test]
fn history_has_times_and_authors() {
    Secured::run(3, async |secured| {
        let (alice, ci) = (secured.client("alice"), secured.client("ci"));
        let start = kv_runtime::wall_clock();
        let first = alice.put("app/mode", "on").await.unwrap().revision;
        let secret = alice.put("secret", "1").await.unwrap().revision;
        secured.session(FrontEnd::Grpc, "ci").await.run(Op::Put("app/limit", 1)).await.unwrap();
        let leader = secured.cluster.leader().await;
        secured.cluster.kill(leader);
        alice.put("secret", "2").await.unwrap();
        let before_delete = kv_runtime::wall_clock();
        let deleted = ci.delete(prefix("app/")).await.unwrap().revision;
        let end = kv_runtime::wall_clock() + Duration::from_millis(4);
        alice.access().remove_user("ci").await.unwrap();
        secured.cluster.restart(leader).await;
        secured.cluster.converged().await;

        let (mut changes, mut events) =
            (Vec::new(), alice.watch(prefix("app/")).since(start).await.unwrap());
        while changes.len() < 4 {
            if let WatchEvent::Changes { changes: more, .. } = events.next().await.unwrap().unwrap()
            {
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

        alice.access().add_user("ci", kv_client::admin::Secret::Key("ci".into())).await.unwrap();
        alice.access().grant("ci", "app").await.unwrap();
        secured.cluster.converged().await;
        let ci = secured.client("ci");
        assert_eq!(ci.stamps(&changes).await.unwrap(), stamps);
        assert_eq!(ci.stamps_of([secret]).await.unwrap_err().kind(), ErrorKind::Denied);
        assert_eq!(ci.record_backup(end).await.unwrap_err().kind(), ErrorKind::Denied);

        alice.cluster().compact(deleted).await.unwrap();
        assert_eq!(alice.stamps_of([first]).await.unwrap()[0].time, None);
        assert_eq!(alice.revision_at(start).await.unwrap_err().kind(), ErrorKind::Compacted);
    });
}
