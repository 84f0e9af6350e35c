//! The client against a fake cluster: its retries and reported effects when responses are lost, or nodes refuse or die.
//! Tokio's clock is paused and jumps to the next timer when all tasks are idle, so long deadlines pass instantly.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::fake::{Act, Fake, node_id};
use bytes::Bytes;
use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use kv_client::{
    Client, ClientBuilder, Conditional, Consistency, Credentials, Effect, Error, ErrorKind, Result,
    Revision, prefix,
};
use kv_types::{Fault, Request};
use tokio::sync::Semaphore;
use tokio::time::Instant;

pub(crate) async fn builder(fake: &Fake, nodes: &[u64]) -> ClientBuilder {
    Client::builder()
        .connector(fake.connector().await)
        .endpoints(nodes.iter().map(|id| fake.address(*id)))
}

pub(crate) async fn client(fake: &Fake, nodes: &[u64]) -> Client {
    builder(fake, nodes).await.connect_lazily().expect("good endpoints")
}

fn no_leader(node: u64) -> Act {
    Act::Fail(Fault::NoLeader { node: node_id(node) })
}

fn failure<T: std::fmt::Debug>(result: Result<T>) -> Error {
    result.expect_err("the call fails")
}

#[tokio::test(start_paused = true)]
async fn reads_back_values_and_history() -> Result<()> {
    let fake = Fake::new(4);
    let kv = client(&fake, &[1, 2, 3, 4]).await;
    let first = kv.put("key-01", "content 01").await?;
    let second = kv.put("key-01", "content 02").previous().await?;
    assert_eq!((first.revision, second.revision), (Revision(2), Revision(3)));
    assert_eq!(second.previous.expect("requested").value, "content 01");
    let found = kv.get("key-01").await?.expect("just written");
    assert_eq!((&found.value[..], found.version), (&b"content 02"[..], 2));
    assert_eq!((found.create_revision, found.mod_revision), (Revision(2), Revision(3)));
    let old = kv.get("key-01").at(Revision(2)).await?.expect("history is kept");
    assert_eq!(old.value, "content 01");
    assert_eq!(kv.get("key-02").await?, None);
    let deleted = kv.delete("key-01").await?;
    assert_eq!((deleted.revision, deleted.count), (Revision(4), 1));
    assert_eq!(kv.delete(prefix("key-")).await?.count, 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failed_condition_returns_current_value() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    assert!(kv.put("job", "mine").if_absent().await?.is_applied(), "the key is absent");
    let Conditional::Refused { revision, current } = kv.put("job", "theirs").if_absent().await?
    else {
        panic!("the key exists");
    };
    assert_eq!(revision, Revision(2));
    assert_eq!(current.expect("exists").value, "mine");
    assert!(!kv.put("job", "x").if_value("other").await?.is_applied(), "another value");
    assert!(kv.put("job", "x").if_revision(Revision(2)).await?.is_applied(), "unchanged since 2");
    let error = failure(kv.put("job", "y").if_revision(Revision(2)).await?.applied());
    assert_eq!((error.kind(), error.effect()), (ErrorKind::ConditionFailed, Effect::None));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn retried_write_is_applied_once() -> Result<()> {
    let fake = Fake::new(3);
    fake.script(1, [Act::ApplyAndCut]);
    fake.script(
        2,
        [Act::ApplyAndFail(Fault::OutcomeUnknown {
            node: node_id(2),
            reason: "leader changed".into(),
        })],
    );
    let kv = client(&fake, &[1, 2, 3]).await;
    let written = kv.put("key", "value").await?;
    assert_eq!(written.revision, Revision(2), "the original response");
    assert_eq!(fake.applied(), 1);
    let tags = fake.tags();
    assert_eq!(tags.len(), 3, "three attempts: {tags:?}");
    let distinct: BTreeSet<(u64, u64)> =
        tags.iter().map(|(_, tag)| (tag.session, tag.sequence)).collect();
    assert_eq!(distinct.len(), 1, "one tag: {tags:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn follows_and_remembers_leader_hint() -> Result<()> {
    let fake = Fake::new(3);
    fake.lead(0);
    let kv = client(&fake, &[1, 2, 3]).await;
    fake.script(
        1,
        [Act::Fail(Fault::NotLeader {
            node: node_id(1),
            hint: Some(node_id(3)),
            hint_addr: Some(fake.address(3)),
        })],
    );
    let start = Instant::now();
    kv.put("key", "value").await?;
    assert_eq!(start.elapsed(), Duration::ZERO, "no pause before following");
    kv.put("key", "value 2").await?;
    assert_eq!(fake.contacted(), [1, 3, 3]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn redirect_loop_backs_off() {
    let fake = Fake::new(2);
    fake.lead(0);
    let kv = client(&fake, &[1, 2]).await;
    for (node, other) in [(1, 2), (2, 1)] {
        let hint_addr = Some(fake.address(other));
        let error = Fault::NotLeader { node: node_id(node), hint: Some(node_id(other)), hint_addr };
        fake.always(node, Some(Act::Fail(error)));
    }
    // Use a read, which needs no session registration.
    let error = failure(kv.get("key").await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::NoLeader, Effect::None));
    let contacted = fake.contacted().len();
    assert!((10..300).contains(&contacted), "{contacted} attempts in 5 s");
}

#[tokio::test(start_paused = true)]
async fn finds_leader_without_a_hint() -> Result<()> {
    let fake = Fake::new(4);
    fake.lead(3);
    let kv = client(&fake, &[1, 2, 3, 4]).await;
    kv.put("a", "1").await?;
    kv.put("b", "2").await?;
    kv.get("a").await?;
    let contacted = fake.contacted();
    assert_eq!(contacted[1..], [3, 3], "later requests go to the leader: {contacted:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn no_leader_fails_without_effect() {
    let fake = Fake::new(4);
    fake.lead(0);
    for node in [2, 3, 4] {
        fake.kill(node);
    }
    fake.always(1, Some(no_leader(1)));
    let kv = client(&fake, &[1, 2, 3, 4]).await;
    let start = Instant::now();
    let error = failure(kv.put("key", "value").await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::NoLeader, Effect::None));
    assert_eq!(
        error.to_string(),
        "no leader among node-1:3330 (+3): 1 of 4 nodes reachable, 3 needed"
    );
    assert!(error.is_retryable(), "nothing has happened");
    assert!(start.elapsed() > Duration::from_secs(4), "retries until the deadline");
    assert!(start.elapsed() <= Duration::from_secs(5), "and not beyond");
}

#[tokio::test(start_paused = true)]
async fn no_leader_is_reported_to_all_writers() {
    let fake = Fake::new(2);
    fake.lead(0);
    for node in [1, 2] {
        fake.always(node, Some(no_leader(node)));
    }
    let kv = client(&fake, &[1, 2]).await;
    for result in join_all((0..20).map(|_| kv.put("key", "value").into_future())).await {
        let error = failure(result);
        assert_eq!((error.kind(), error.effect()), (ErrorKind::NoLeader, Effect::None), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn recovered_node_is_used_again() -> Result<()> {
    let fake = Fake::new(2);
    let kv = client(&fake, &[1, 2]).await;
    kv.put("key", "1").await?;
    fake.kill(1);
    fake.lead(2);
    kv.put("key", "2").await?;
    fake.revive(1);
    fake.lead(1);
    // The leader is checked once a second while in use.
    for _ in 0..30 {
        kv.get("key").await?;
        tokio::time::advance(Duration::from_millis(100)).await;
    }
    fake.cluster.seen.lock().clear();
    kv.put("key", "3").await?;
    assert_eq!(fake.contacted(), [1], "straight to the leader");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn session_replacement_is_bounded() {
    let fake = Fake::new(1);
    fake.always(1, Some(Act::Fail(Fault::SessionExpired { session: 1 })));
    let kv = client(&fake, &[1]).await;
    let error = failure(kv.put("key", "value").await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Protocol, Effect::None));
}

#[tokio::test(start_paused = true)]
async fn retries_during_election() -> Result<()> {
    let fake = Fake::new(2);
    fake.lead(0);
    fake.script(1, vec![no_leader(1); 6]);
    fake.script(2, vec![no_leader(2); 6]);
    let kv = client(&fake, &[1, 2]).await;
    assert_eq!(kv.put("key", "value").await?.revision, Revision(2));
    assert_eq!(fake.applied(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn unreachable_cluster_fails_without_effect() {
    let fake = Fake::new(2);
    fake.kill(1);
    fake.kill(2);
    let kv = client(&fake, &[1, 2]).await;
    let error = failure(kv.put("key", "value").timeout(Duration::from_secs(1)).await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None));
    assert!(error.to_string().starts_with("cannot reach node-1:3330 (+1) within 1s: "), "{error}");
    let error = failure(builder(&fake, &[1, 2]).await.connect().await);
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn honours_retry_after() -> Result<()> {
    let fake = Fake::new(1);
    let overloaded = Fault::Overloaded { node: node_id(1), retry_after_ms: 200 };
    fake.script(1, [Act::Fail(overloaded.clone())]);
    let kv = client(&fake, &[1]).await;
    let start = Instant::now();
    kv.put("key", "value").await?;
    assert!(start.elapsed() >= Duration::from_millis(200), "waited {:?}", start.elapsed());
    let tags = fake.tags();
    assert_eq!(tags[0].1.sequence, tags[1].1.sequence, "the same write");

    // A delay beyond the deadline is skipped, and reported to the caller instead.
    fake.always(1, Some(Act::Fail(overloaded)));
    let start = Instant::now();
    let error = failure(kv.get("key").timeout(Duration::from_millis(150)).await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Overloaded, Effect::None));
    assert_eq!(error.retry_after(), Some(Duration::from_millis(200)));
    assert_eq!(start.elapsed(), Duration::ZERO);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn timeout_is_unknown_only_for_writes() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    kv.put("key", "registers the session").await?;
    fake.always(1, Some(Act::Never));
    let start = Instant::now();
    let error = failure(kv.put("key", "value").await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::OutcomeUnknown, Effect::Unknown));
    assert_eq!(
        error.to_string(),
        "write outcome unknown: no answer from node 1 (node-1:3330) (deadline 5s)"
    );
    assert!(!error.is_retryable(), "a retry might apply twice");
    assert_eq!(start.elapsed(), Duration::from_secs(5));
    let error = failure(kv.get("key").timeout(Duration::from_millis(300)).await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Timeout, Effect::None));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn unknown_outcome_survives_later_errors() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    kv.put("key", "registers the session").await?;
    fake.script(1, [Act::ApplyAndCut]);
    fake.always(1, Some(no_leader(1)));
    let error = failure(kv.put("key", "value").await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::OutcomeUnknown, Effect::Unknown));
    assert!(error.to_string().contains("lost after send"), "{error}");
    assert_eq!(fake.value("key").as_deref(), Some(&b"value"[..]), "it did take effect");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn refused_member_change_keeps_its_reason() {
    let fake = Fake::new(2);
    let kv = client(&fake, &[1, 2]).await;
    let reason = "learner 3 is still catching up".to_owned();
    let refused =
        Fault::ChangeRefused { node: node_id(2), reason: reason.clone().into(), retry_after_ms: 0 };
    fake.script(1, [Act::Cut]);
    fake.always(2, Some(Act::Fail(refused)));
    let error = kv.cluster().promote(3).await.unwrap_err();
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Refused, Effect::Unknown));
    assert_eq!(error.to_string(), reason);
}

#[tokio::test(start_paused = true)]
async fn expired_session_is_replaced_on_first_attempt() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    kv.put("key", "1").await?;
    fake.expire_sessions();
    assert_eq!(kv.put("key", "2").await?.revision, Revision(3));
    assert_eq!(fake.cluster.store.lock().registered, 2);

    // A retry cannot know whether its first attempt was applied before the session expired.
    fake.script(1, [Act::ApplyAndCut, Act::Fail(Fault::SessionExpired { session: 102 })]);
    let error = failure(kv.put("key", "3").await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::OutcomeUnknown, Effect::Unknown));
    assert_eq!(fake.applied(), 3);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn storage_error_fails_over_reads_and_leaves_writes_unknown() -> Result<()> {
    let fake = Fake::new(2);
    let storage = |node| Act::Fail(Fault::Storage { node, reason: "sync failed".into() });
    let kv = client(&fake, &[1, 2]).await;
    kv.put("key", "value").await?;
    fake.always(1, Some(storage(node_id(1))));
    assert!(kv.get("key").await?.is_some(), "node 2 has it");
    fake.always(2, Some(storage(node_id(2))));
    let error = failure(kv.put("key", "2").await);
    assert_eq!(error.effect(), Effect::Unknown);
    for node in [1, 2] {
        fake.script(node, [storage(node_id(node))]);
        fake.always(node, Some(Act::Never));
    }
    assert_eq!(failure(kv.get("key").await).kind(), ErrorKind::Storage, "not the last timeout");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn oversized_value_is_not_retried() -> Result<()> {
    let fake = Fake::with_limits(1, 100, 10);
    let kv = client(&fake, &[1]).await;
    let error = failure(kv.put("key", vec![0; 101]).await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::TooLarge, Effect::None));
    assert_eq!(
        error.to_string(),
        "value is 101 bytes, limit is 100 bytes (limits.value on node 1)"
    );
    assert_eq!(fake.contacted().len(), 1);
    // A value above the highest configurable limit is not sent at all.
    let error = failure(kv.put("key", vec![0; (16 << 20) + 1]).await);
    assert_eq!(error.kind(), ErrorKind::TooLarge);
    assert_eq!(fake.contacted().len(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn single_endpoint_gets_all_requests() -> Result<()> {
    let fake = Fake::new(4);
    fake.lead(1);
    let kv = client(&fake, &[3]).await;
    kv.put("key", "value").await?;
    kv.get("key").await?;
    kv.get("key").consistency(Consistency::Stale { max_age: None }).await?;
    // A hint to a node that is not among the endpoints is not followed.
    fake.script(
        3,
        [Act::Fail(Fault::NotLeader {
            node: node_id(3),
            hint: Some(node_id(1)),
            hint_addr: Some(fake.address(1)),
        })],
    );
    kv.get("key").await?;
    assert_eq!(fake.contacted(), [3; 5]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn discovery_finds_the_leader() -> Result<()> {
    let fake = Fake::new(3);
    fake.lead(2);
    let kv = builder(&fake, &[1]).await.discover(true).connect().await?;
    kv.put("key", "value").await?;
    kv.put("key", "value").await?;
    assert_eq!(fake.contacted(), [2, 2], "the leader was discovered");
    let status = kv.cluster().status().await?;
    assert_eq!((status.leader, status.healthy, status.nodes.len()), (Some(2), true, 3));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn batches_concurrent_calls_without_delay() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    let start = Instant::now();
    kv.put("first", "registers the session").await?;
    assert_eq!(start.elapsed(), Duration::ZERO, "no delay is added");
    fake.cluster.batches.lock().clear();
    let puts = (0..256).map(|number| kv.put(format!("key-{number}"), "value").into_future());
    let gets = (0..100).map(|_| kv.get("first").into_future());
    let (puts, gets) = tokio::join!(join_all(puts), join_all(gets));
    assert!(puts.iter().all(Result::is_ok) && gets.iter().all(Result::is_ok), "all succeed");
    assert_eq!(start.elapsed(), Duration::ZERO, "no delay is added");
    let batches = fake.cluster.batches.lock().clone();
    // Reads start with small batches, because the size of their responses is still unknown.
    assert!(batches.len() <= 12, "356 calls in a handful of batches: {batches:?}");
    assert!(
        batches.iter().all(|(writes, reads)| *writes == 0 || *reads == 0),
        "reads and writes are kept apart: {batches:?}"
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn read_batches_adapt_to_response_size() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    kv.put("large", vec![b'v'; 1 << 20]).await?;
    kv.put("small", "v").await?;
    for (key, rounds) in [("large", 1), ("small", 6)] {
        for _ in 0..rounds {
            fake.cluster.batches.lock().clear();
            let found = join_all((0..100).map(|_| kv.get(key).into_future())).await;
            assert!(found.iter().all(|found| matches!(found, Ok(Some(_)))), "all are read");
        }
        let largest = fake.cluster.batches.lock().iter().map(|(_, reads)| *reads).max();
        match key {
            "large" => assert!(largest <= Some(16), "at most 16 MiB in a frame: {largest:?}"),
            _ => assert!(largest >= Some(64), "grown again: {largest:?}"),
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn slow_write_does_not_block_other_calls() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    kv.put("key", "value").await?;
    let gate = Arc::new(Semaphore::new(0));
    fake.script(1, [Act::hold(Arc::clone(&gate))]);
    let held = tokio::spawn(kv.put("held", "value").into_future());
    tokio::task::yield_now().await;
    assert!(kv.get("key").await?.is_some(), "reads pass");
    kv.put("other", "value").await?;
    assert!(!held.is_finished(), "still held");
    gate.add_permits(1);
    held.await.expect("not cancelled")?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn writes_stay_within_the_window() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    let puts = (0..3000).map(|number| kv.put(format!("key-{number}"), "v").into_future());
    let results = join_all(puts).await;
    assert!(results.iter().all(Result::is_ok), "all are written");
    assert_eq!(fake.applied(), 3000);
    for (_, tag) in fake.tags() {
        assert!(tag.lowest_unacknowledged <= tag.sequence, "{tag:?}");
        assert!(tag.sequence - tag.lowest_unacknowledged < 1024, "{tag:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn dropped_write_frees_its_sequence_number() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    kv.put("key", "1").await?;
    fake.script(1, [Act::Never]);
    {
        let mut dropped = kv.put("key", "2").into_future();
        assert!((&mut dropped).now_or_never().is_none(), "not answered");
        tokio::task::yield_now().await;
    }
    kv.put("key", "3").await?;
    let tags = fake.tags();
    let (first, last) = (tags[0].1.sequence, tags[tags.len() - 1].1);
    assert_eq!((last.sequence, last.lowest_unacknowledged), (first + 2, first + 2));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn response_before_close_is_delivered() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    fake.script(1, [Act::ApplyAndClose]);
    assert_eq!(kv.put("key", "1").await?.revision, Revision(2));
    assert_eq!(fake.contacted(), [1], "the write was not sent again");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn survives_close_with_the_response_to_a_login() -> Result<()> {
    let fake = Fake::new(1);
    let builder = builder(&fake, &[1]).await.credentials(Credentials::password("ci", "secret"));
    let kv = builder.allow_plaintext_secrets(true).connect_lazily()?;
    fake.script(1, [Act::LogInAndClose]);
    // The caller gives up, so no failed request tells the connection that it has ended.
    assert!(kv.get("key").into_future().now_or_never().is_none());
    kv_testbed::until("the login", async || fake.logins() == 1).await;
    kv.put("key", "1").await?;
    assert_eq!((fake.logins(), fake.applied()), (2, 1));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn survives_node_restart() -> Result<()> {
    let fake = Fake::new(1);
    let kv = client(&fake, &[1]).await;
    kv.put("key", "1").await?;
    fake.kill(1);
    let waiting = tokio::spawn(kv.put("key", "2").into_future());
    tokio::task::yield_now().await;
    fake.revive(1);
    assert_eq!(waiting.await.expect("not cancelled")?.revision, Revision(3));
    assert_eq!(fake.applied(), 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pages_share_one_revision() -> Result<()> {
    let fake = Fake::with_limits(1, 1 << 20, 10);
    let kv = client(&fake, &[1]).await;
    for number in 0..35 {
        kv.put(format!("city/{number:02}"), "before").await?;
    }
    let mut items = kv.range(prefix("city/")).stream();
    let mut seen: Vec<Bytes> = Vec::new();
    while let Some(item) = items.next().await {
        let item = item?;
        assert_eq!(item.value, "before", "as of the first page");
        seen.push(item.key);
        kv.delete("city/34").await?;
        kv.put("city/33", "after").await?;
        kv.put("city/99", "new").await?;
    }
    assert_eq!(seen.len(), 35);
    assert!(seen.is_sorted(), "in key order");

    let reverse: Vec<_> =
        kv.range(prefix("city/")).keys_only().reverse().limit(12).stream().try_collect().await?;
    assert_eq!(reverse.len(), 12);
    assert_eq!(reverse[0].key, "city/99");
    assert!(reverse.iter().all(|item| item.value.is_empty()), "keys only");
    assert_eq!(kv.count(prefix("city/")).await?.count, 35);

    let page = kv.range(prefix("city/")).limit(3).await?;
    let rest = kv.range(prefix("city/")).limit(3).from(page.next.expect("more")).await?;
    assert_eq!(rest.items[0].key, "city/03");
    assert_eq!(rest.revision, page.revision);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn session_read_requires_last_seen_revision() -> Result<()> {
    let fake = Fake::new(1);
    let kv = builder(&fake, &[1]).await.consistency(Consistency::Session).connect().await?;
    let written = kv.put("key", "value").await?;
    kv.clone().get("key").await?;
    let seen = fake.cluster.seen.lock().last().cloned().expect("a request");
    let Request::Get(get) = seen.request.request else { panic!("a get") };
    assert_eq!(get.consistency, kv_types::Consistency::AtLeast(written.revision));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn too_stale_read_tries_each_node_once() {
    let fake = Fake::new(3);
    for node in 1..=3 {
        let error = Fault::TooStale { node: node_id(node), age_ms: 900, max_age_ms: 100 };
        fake.always(node, Some(Act::Fail(error)));
    }
    let kv = client(&fake, &[1, 2, 3]).await;
    let stale = Consistency::Stale { max_age: Some(Duration::from_millis(100)) };
    let error = failure(kv.get("key").consistency(stale).await);
    assert_eq!((error.kind(), error.effect()), (ErrorKind::TooStale, Effect::None));
    assert_eq!(fake.contacted().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn read_that_a_node_has_held_in_vain_moves_on() {
    let fake = Fake::new(3);
    fake.always(1, Some(Act::Fail(Fault::Timeout { node: node_id(1) })));
    assert_eq!(client(&fake, &[1, 2, 3]).await.get("key").await, Ok(None));
    assert_eq!(fake.contacted(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn rejects_malformed_endpoints() {
    for bad in ["", "https://localhost", "localhost:0", "localhost:99999", ":3331", "a b:1"] {
        let error = failure(Client::builder().endpoints([bad]).connect_lazily());
        assert_eq!(error.kind(), ErrorKind::BadInput, "{bad:?}");
    }
    let none: [&str; 0] = [];
    assert_eq!(failure(Client::connect(none).await).kind(), ErrorKind::BadInput);
}

#[test]
fn futures_and_errors_are_send() {
    fn send<T: Send + 'static>(_: Option<T>) {}
    fn error<T: std::error::Error + Send + Sync + 'static>() {}
    send::<<kv_client::operation::Put as IntoFuture>::IntoFuture>(None);
    send::<kv_client::operation::RangeStream>(None);
    send::<Client>(None);
    error::<Error>();
}

#[tokio::test]
async fn discovery_tracks_membership_changes() {
    let fake = Fake::new(4);
    let kv = builder(&fake, &[1, 2]).await.discover(true).connect().await.expect("connected");
    kv.put("k", "1").await.expect("written");
    let report = kv.cluster().status().await.expect("answered");
    assert_eq!(report.nodes.len(), 4, "all are found");
    kv.cluster().remove(1).await.expect("removed");
    kv.cluster().remove(2).await.expect("removed");
    fake.lead(3);
    kv.cluster().status().await.expect("answered");
    let before = fake.contacted().len();
    for _ in 0..8 {
        kv.put("k", "2").await.expect("written");
    }
    assert!(fake.contacted()[before..].iter().all(|node| *node > 2), "{:?}", fake.contacted());
}
