//! The client against nodes that are frozen or slow: when it waits, and when it moves on. Tokio's clock is paused.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use kv_client::{
    Client, Consistency, Effect, ErrorKind, LeaseId, Result, Revision, WatchEvent, prefix,
};
use kv_testbed::until;
use kv_types::{Fault, Limit, LimitChange, Resource, Subject};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::client::{builder, client};
use crate::fake::{Act, Fake, node_id};

#[tokio::test(start_paused = true)]
async fn fails_over_from_frozen_leader() -> Result<()> {
    let fake = Fake::new(3);
    let kv = client(&fake, &[1, 2, 3]).await;
    kv.put("key", "1").await?;
    fake.freeze(1);
    fake.lead(2);
    let start = Instant::now();
    // With this timeout, the failed pings trigger the retry long before the attempt times out.
    kv.put("key", "2").timeout(Duration::from_secs(60)).await?;
    assert!(start.elapsed() < Duration::from_secs(2), "took {:?}", start.elapsed());
    assert_eq!(fake.value("key").as_deref(), Some(&b"2"[..]));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn does_not_wait_for_the_handshakes_of_frozen_nodes() -> Result<()> {
    let fake = Fake::new(1);
    let connector = fake.connector().await;
    let _unserved = [connector.listen("a:3330").await, connector.listen("b:3330").await];
    let endpoints = ["a:3330", "b:3330", &fake.address(1)];
    let kv = Client::builder().connector(connector).endpoints(endpoints).connect_lazily()?;
    let start = Instant::now();
    kv.get("key").consistency(Consistency::Stale { max_age: None }).await?;
    kv.put("key", "1").await?;
    assert!(start.elapsed() < Duration::from_millis(300), "took {:?}", start.elapsed());
    assert_eq!(fake.applied(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn fails_over_from_node_that_only_answers_pings() -> Result<()> {
    // A follower that has forwarded its requests to a frozen leader behaves like this.
    let fake = Fake::new(2);
    fake.lead(0);
    let kv = client(&fake, &[1, 2]).await;
    kv.put("key", "1").await?;
    fake.always(1, Some(Act::Never));
    let start = Instant::now();
    let calls = (0..2000).map(|number| kv.put(format!("key/{number}"), "2").into_future());
    for result in join_all(calls).await {
        result?;
    }
    assert!(start.elapsed() < Duration::from_secs(4), "took {:?}", start.elapsed());
    assert_eq!(fake.applied(), 2001);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn write_waits_for_slow_leader() -> Result<()> {
    let fake = Fake::new(3);
    let kv = client(&fake, &[1, 2, 3]).await;
    kv.put("key", "1").await?;
    let disk = Arc::new(Semaphore::new(0));
    fake.script(1, [Act::hold(Arc::clone(&disk))]);
    let mut write = kv.put("key", "2").into_future();
    assert!(tokio::time::timeout(Duration::from_secs(4), &mut write).await.is_err());
    disk.add_permits(1);
    write.await?;
    assert_eq!(fake.tags().len(), 2, "each write was sent once");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn attempt_timeout_retries_with_same_tag() -> Result<()> {
    let fake = Fake::new(2);
    let limit = Duration::from_millis(300);
    let kv = builder(&fake, &[1, 2]).await.attempt_timeout(limit).connect_lazily()?;
    kv.put("key", "1").await?;
    fake.script(1, [Act::Never]);
    let start = Instant::now();
    kv.put("key", "2").await?;
    assert_eq!(start.elapsed(), limit);
    let tags = fake.tags();
    assert_eq!((tags[1].0, tags[2].0), (1, 2), "first the leader, then the other");
    assert_eq!(tags[1].1.sequence, tags[2].1.sequence, "the same write");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn write_moves_to_new_leader_promptly() {
    let fake = Fake::new(3);
    let kv = client(&fake, &[1, 2, 3]).await;
    kv.put("k", "before").await.expect("written");
    let begun = Instant::now();
    fake.freeze(1);
    let waiting = {
        let kv = kv.clone();
        tokio::spawn(async move { kv.put("k", "after").await })
    };
    sleep(Duration::from_millis(400)).await;
    assert!(!waiting.is_finished(), "there is no new leader yet");
    fake.lead(2);
    waiting.await.expect("no panic").expect("written through the new leader");
    let waited = begun.elapsed();
    assert!(waited < Duration::from_millis(500), "after {waited:?}");
    assert_eq!(fake.value("k").as_deref(), Some(&b"after"[..]));
}

/// The former leader forwards the write, while the client finds the new one and sends it again.
#[test]
fn refusal_stays_definite_after_an_unnoticed_change_of_leader() {
    for seconds in [0, 3] {
        kv_testbed::run_on(3, async |cluster| {
            let (leader, kv) = (cluster.leader().await, cluster.client());
            kv.put("key", "1").await?;
            let limit = Limit {
                subject: Subject::Prefix("full/".into()),
                resource: Resource::Keys,
                max: 0,
            };
            cluster.client().change_limits(LimitChange::Set(vec![limit])).await?;
            kv.cluster().status().await?;
            cluster.client().cluster().transfer_leadership(Some(leader % 3 + 1)).await?;
            cluster.leader().await;
            (1..=3).for_each(|id| cluster.disk(id).set_sync_time(Duration::from_millis(200)));
            cluster.network().throttle(&[leader], &[leader % 3 + 1], 100_000);
            let began = Instant::now();
            let written = kv.put("full/key", "x".repeat(seconds * 100_000)).await;
            let error = written.expect_err("the prefix is full");
            assert_eq!((error.kind(), error.effect()), (ErrorKind::LimitExceeded, Effect::None));
            assert_eq!(began.elapsed().as_secs(), seconds as u64, "the time of the forwarding");
            Ok(())
        });
    }
}

#[test]
fn refusal_waits_only_briefly_for_a_frozen_former_leader() {
    kv_testbed::run_on(3, async |cluster| {
        let (leader, kv) = (cluster.leader().await, cluster.client());
        kv.put("key", "1").await?;
        kv.cluster().status().await?;
        let (_pause, began) = (cluster.process(leader).pause(None), Instant::now());
        let error =
            kv.cluster().compact(Revision(77)).await.expect_err("there is no such revision");
        assert_eq!(error.effect(), Effect::Unknown, "{error}");
        assert!(began.elapsed() < Duration::from_secs(3), "after {:?}", began.elapsed());
        Ok(())
    });
}

/// The response of the former leader is late. After the compaction, the new one cannot tell the previous value again.
#[test]
fn success_of_an_overtaken_attempt_is_returned() {
    kv_testbed::run_on(3, async |cluster| {
        let (former, kv) = (cluster.leader().await, cluster.client());
        kv.put("key", "1").await?;
        kv.cluster().status().await?;
        let (leader, other) = (former % 3 + 1, cluster.client_of(former % 3 + 1));
        other.cluster().transfer_leadership(Some(leader)).await?;
        let before = cluster.client_of(former).put("other", "").await?.revision;
        cluster.network().cut(leader, former);
        let compact = async {
            other.watch(prefix("key")).from_revision(before + 1).await?.next().await;
            other.cluster().compact(other.put("other", "").await?.revision).await
        };
        let heal = async {
            sleep(Duration::from_millis(200)).await;
            cluster.network().heal();
        };
        let (written, compacted, ()) = tokio::join!(kv.put("key", "2").previous(), compact, heal);
        let written = written?;
        assert_eq!((written.revision, compacted?), (before + 1, before + 2));
        assert_eq!(written.previous.expect("the key existed").value, "1");
        Ok(())
    });
}

fn response_lost() -> Act {
    let reason = "what was there before is compacted".to_owned();
    Act::Fail(Fault::ResponseLost { node: node_id(3), revision: Revision(7), reason })
}

/// Makes a write that is overtaken at nodes 1 and 2. Those act once node 3 has responded with `last`, as all do from then on.
async fn overtake_twice(late: [Act; 2], last: Act) -> Result<u64> {
    let (fake, gate) = (Fake::new(3), Arc::new(Semaphore::new(0)));
    let kv = client(&fake, &[1, 2, 3]).await;
    kv.put("key", "1").await?;
    (1..=3).for_each(|node| fake.always(node, Some(last.clone())));
    for (node, act) in (1..).zip(late) {
        fake.script(node, [Act::After(Arc::clone(&gate), Box::new(act))]);
    }
    let elect = async {
        for node in [2, 3] {
            fake.lead(node);
            until("the write moves on", async || fake.contacted().contains(&node)).await;
        }
        gate.add_permits(2);
    };
    Ok(tokio::join!(biased; kv.put("key", "2"), elect).0?.revision.0)
}

#[tokio::test(start_paused = true)]
async fn success_of_either_of_two_overtaken_attempts_is_returned() {
    for other in [response_lost(), Act::Cut, Act::Never] {
        for late in [[Act::Apply, other.clone()], [other.clone(), Act::Apply]] {
            assert_eq!(overtake_twice(late.clone(), response_lost()).await, Ok(3), "{late:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_is_definite_only_if_all_overtaken_attempts_are_refused() {
    let refusal = Act::Fail(Fault::Compacted { requested: Revision(1), oldest: Revision(2) });
    let effect = async |late| overtake_twice(late, refusal.clone()).await.unwrap_err().effect();
    assert_eq!(effect([refusal.clone(), refusal.clone()]).await, Effect::None);
    for other in [response_lost(), Act::Cut, Act::Never] {
        assert_eq!(effect([refusal.clone(), other.clone()]).await, Effect::Unknown, "{other:?}");
        assert_eq!(effect([other.clone(), refusal.clone()]).await, Effect::Unknown, "{other:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lost_response_is_requested_from_one_more_node() -> Result<()> {
    let fake = Fake::new(3);
    let kv = client(&fake, &[1, 2, 3]).await;
    fake.script(1, [response_lost()]);
    kv.put("key", "1").await?;
    assert_eq!(fake.contacted(), [1, 2]);

    (1..=3).for_each(|node| fake.always(node, Some(response_lost())));
    let error = kv.put("key", "2").await.expect_err("no node has the response");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::OutcomeUnknown, Effect::Unknown));
    assert!(error.hint().starts_with("read the key"), "its condition may have failed");
    assert_eq!(fake.contacted(), [1, 2, 1, 2]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lost_response_is_reported_however_the_call_ends() {
    let expired = Act::Fail(Fault::SessionExpired { session: 1 });
    for last in [response_lost(), expired, Act::Never] {
        let fake = Fake::new(1);
        fake.script(1, [Act::Cut, response_lost(), last]);
        let error = client(&fake, &[1]).await.put("key", "1").await.unwrap_err();
        assert!(error.to_string().contains("applied at revision 7"), "{error}");
    }
}

/// The outcome of the first attempt stays unknown, as it does when a switch demotes the leader.
#[test]
fn missing_lease_is_definite_whatever_became_of_an_earlier_attempt() {
    kv_testbed::run_on(3, async |cluster| {
        let (leader, kv) = (cluster.leader().await, cluster.client());
        kv.put("key", "1").await?;
        kv.cluster().status().await?;
        let _pause = cluster.process(leader).pause(None);
        let error =
            kv.put("key", "2").lease_id(LeaseId(77)).await.expect_err("there is no such lease");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::LeaseNotFound, Effect::None));
        Ok(())
    });
}

#[test]
fn spread_watches_leave_a_partitioned_node() {
    kv_testbed::run_on(3, async |cluster| {
        let (leader, keys) =
            (cluster.leader().await, Vec::from_iter((0..12).map(|it| format!("{it}/"))));
        let kv = cluster.client_builder(&[1, 2, 3]).spread_reads(true).connect().await?;
        cluster.partition(&[leader % 3 + 1]);
        let revision = cluster.client_of(leader).revision().await? + 1;
        cluster.client_of(leader).put_many(keys.iter().map(|key| (key, ""))).await?;
        let began = Instant::now();
        let watches = keys.iter().map(async |key| {
            let mut events =
                kv.watch(prefix(key)).from_revision(revision).await.expect("it starts");
            while !matches!(events.next().await, Some(Ok(WatchEvent::Changes { .. }))) {}
        });
        tokio::time::timeout(Duration::from_secs(90), join_all(watches)).await?;
        assert!(began.elapsed() > Duration::from_secs(5), "some began at the partitioned node");
        Ok(())
    });
}
