//! Sessions, and the guards of locks, against real nodes.

use std::pin::pin;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::try_join_all, poll};
use kv_client::{Client, Conditional, ErrorKind, Result, SessionEvent, all, prefix};
use kv_testbed::{Links, run, run_on, until};
use kv_types::{Limit, LimitChange, Resource, Subject};
use tokio::time::{Instant, sleep, timeout};

const TTL: Duration = Duration::from_secs(10);
/// A few round trips.
const PROMPT: Duration = Duration::from_millis(300);

async fn queued(kv: &Client) -> u64 {
    kv.count(prefix("__lock/")).await.expect("the cluster is up").count
}

async fn value(kv: &Client, key: &str) -> Option<bytes::Bytes> {
    kv.get(key).await.expect("the cluster is up").map(|found| found.value)
}

#[test]
fn busy_holder_notices_a_broken_lock_and_sends_nothing_meanwhile() {
    run_on(1, async |cluster| {
        let latency = Duration::from_millis(10);
        cluster.network().set_links(Links { latency, bytes_per_second: None, window: 64 << 10 });
        let guard = cluster.client().lock("leader").ttl(100 * TTL).acquire().await?;
        let work =
            async { while timeout(Duration::from_millis(1), guard.lost()).await.is_err() {} };
        let mut work = pin!(work);
        assert!(timeout(PROMPT, &mut work).await.is_err());
        assert_eq!(cluster.parts(1).watchers.count(), 1);
        cluster.client().delete(all()).await?;
        Ok(timeout(PROMPT, work).await?)
    });
}

#[test]
fn guard_that_is_never_checked_has_no_watch() {
    run_on(1, async |cluster| {
        let _guard = cluster.client().lock("leader").acquire().await?;
        sleep(TTL).await;
        assert_eq!(cluster.parts(1).watchers.count(), 0);
        Ok(())
    });
}

#[test]
fn dropped_guard_or_session_releases() {
    run(async |kv| {
        let session = kv.session(TTL).await?;
        session.register("services/a", "").await?;
        for lock in [kv.lock("leader"), session.lock("leader")] {
            drop(lock.acquire().await?);
            timeout(PROMPT, kv.lock("leader").acquire()).await??.release().await?;
        }
        let guard = session.lock("leader").acquire().await?;
        drop(session);
        sleep(2 * TTL).await;
        assert!(!guard.is_lost() && kv.exists("services/a").await?, "a guard keeps its session");
        drop(guard);
        sleep(PROMPT).await;
        assert_eq!((kv.count(all()).await?.count, kv.leases().await?.len()), (0, 0));
        Ok(())
    });
}

#[test]
fn closed_client_leaves_nothing_wherever_its_calls_were_stopped() {
    run_on(3, async |cluster| {
        let (other, _holder) = (cluster.client(), cluster.client().lock("held").acquire().await?);
        for polls in 0..25 {
            let kv = cluster.client();
            let (session, unrenewed) = (kv.session(TTL).await?, kv.lease(TTL).await?);
            let mut calls = [
                kv.lock("held").acquire().map(drop).boxed(),
                session.lock("held").acquire().map(drop).boxed(),
                kv.lock("free").acquire().then(async |_guard| sleep(TTL).await).boxed(),
                session.register("services/a", "").map(drop).boxed(),
            ]
            .map(|call| call.fuse());
            for _ in 0..polls {
                for call in &mut calls {
                    let _progress = poll!(call);
                }
                sleep(Duration::from_millis(1)).await;
            }
            let _parked = (polls % 2 == 0).then_some(calls);
            kv.close().await?;
            assert_eq!(other.count(all()).await?.count, 1, "after {polls} polls");
            let errors =
                [kv.lock("free").acquire().await.err(), session.register("a", "").await.err()];
            assert_eq!(errors.map(|error| Some(error?.kind())), [Some(ErrorKind::Closed); 2]);
            unrenewed.revoke().await?;
        }
        Ok(())
    });
}

#[test]
fn candidate_that_stops_at_any_point_leaves_the_queue_and_keeps_its_session() {
    run_on(3, async |cluster| {
        let (kv, _holder) = (cluster.client(), cluster.client().lock("leader").acquire().await?);
        let session = kv.session(TTL).await?;
        let lease = session.lease();
        for micros in (0..12_000).step_by(500) {
            let waiting = timeout(Duration::from_micros(micros), session.lock("leader").acquire());
            assert!(waiting.await.is_err());
            sleep(PROMPT).await;
            assert_eq!((queued(&kv).await, session.lease()), (1, lease), "after {micros} µs");
        }
        Ok(())
    });
}

#[test]
fn tasks_of_one_session_exclude_each_other() {
    run(async |kv| {
        let session = kv.session(TTL).await?;
        let first = session.lock("leader").value("first").acquire().await?;
        let Conditional::Refused { current, .. } = session.lock("leader").try_acquire().await?
        else {
            return Err("it is held".into());
        };
        assert!(current.is_some_and(|holder| holder.value == "first"));
        let mut second = pin!(session.etcd_lock("leader").acquire());
        assert!(timeout(TTL, &mut second).await.is_err());
        let fence = first.fence();
        drop(first);
        assert!(timeout(PROMPT, second).await??.fence() > fence);

        let error =
            session.lock("other").ttl(TTL).acquire().await.expect_err("it has the session's");
        assert_eq!(error.kind(), ErrorKind::BadInput);
        Ok(())
    });
}

#[test]
fn observer_sees_each_leader_and_what_it_publishes() {
    run(async |kv| {
        let leaders = kv.lock("leader").watch_holder().await?;
        let session = kv.session(TTL).await?;
        let leader = session.lock("leader").visible_to_etcd().value("a").acquire().await?;
        leader.publish("b").await?;
        assert!(kv.etcd_lock("leader").holder().await?.is_some_and(|it| it.value == "b"));
        leader.release().await?;
        assert_eq!(kv.count(all()).await?.count, 0);
        let values = leaders.take(4).map_ok(|leader| leader.map(|it| it.value));
        assert_eq!(
            values.try_collect::<Vec<_>>().await?,
            [None, Some("a".into()), Some("b".into()), None]
        );

        let former = session.lock("leader").acquire().await?;
        session.close().await?;
        assert_eq!(former.publish("c").await.map_err(|it| it.kind()), Err(ErrorKind::LockLost));
        Ok(())
    });
}

#[test]
fn session_outlasts_an_outage_without_a_gap_in_its_registration() {
    run_on(1, async |cluster| {
        let kv = cluster.client();
        let session = kv.session(TTL).await?;
        session.register("services/a", "old").await?;
        session.register("services/a", "new").await?;
        let created = kv.get("services/a").await?.ok_or("it exists")?.create_revision;
        let (mut events, former) = (session.events(), session.lock("leader").acquire().await?);
        let candidate = kv_runtime::spawn(session.lock("leader").acquire());

        cluster.kill(1);
        assert_eq!(events.next().await, Some(SessionEvent::Lost));
        assert!(former.is_lost());
        drop(former);
        sleep(3 * TTL).await;
        assert!(session.error().is_some_and(|error| error.is_retryable()));
        cluster.restart(1).await;
        assert_eq!(events.next().await, Some(SessionEvent::Restored));

        let _leader = timeout(TTL / 4, candidate).await???;
        let found = kv.get("services/a").await?.ok_or("it exists")?;
        assert_eq!(
            (found.value, found.lease, found.create_revision),
            ("new".into(), session.lease(), created)
        );
        assert_eq!((kv.leases().await?.len(), session.error()), (1, None));
        session.close().await?;
        assert_eq!(events.next().await, None);
        Ok(())
    });
}

#[test]
fn session_moves_to_a_recreated_cluster() {
    run_on(1, async |cluster| {
        let session = cluster.client().session(TTL).await?;
        session.register("services/a", "").await?;
        let mut events = session.events();
        cluster.kill(1);
        cluster.wipe(1);
        cluster.restart(1).await;
        assert_eq!(events.by_ref().skip(1).next().await, Some(SessionEvent::Restored));
        assert!(
            timeout(3 * TTL, events.next()).await.is_err(),
            "the old lease's end spares the new"
        );
        assert!(cluster.client().exists("services/a").await?);
        Ok(())
    });
}

#[test]
fn healthy_session_is_never_lost_and_writes_nothing() {
    run_on(3, async |cluster| {
        let kv = cluster.client();
        let session = kv.session(TTL).await?;
        session.register("services/a", "").await?;
        let (guard, mut events) = (session.lock("leader").acquire().await?, session.events());
        let (start, revision, mut puts) = (Instant::now(), kv.revision().await?, 0);
        while start.elapsed() < 3 * TTL {
            kv.cluster().compact(kv.put("busy", "").await?.revision).await?;
            puts += 1;
            if puts % 50 == 0 {
                kv.cluster().transfer_leadership(None).await?;
            }
            assert!(timeout(PROMPT / 2, guard.lost()).await.is_err());
        }
        assert!(events.next().now_or_never().is_none());
        assert_eq!(kv.revision().await?, revision + puts);
        Ok(())
    });
}

#[test]
fn registration_returns_when_its_key_is_gone_but_yields_to_a_successor() {
    run(async |kv| {
        let (old, new) = (kv.session(TTL).await?, kv.session(TTL).await?);
        let is = async |expected: &str| value(&kv, "web").await.is_some_and(|it| it == expected);
        old.register("web", "old").await?;
        kv.delete("web").await?;
        until("it is restored", async || is("old").await).await;

        new.register("web", "new").await?;
        let mut events = old.events().skip(1);
        kv.revoke_lease(old.lease()).await?;
        assert_eq!(events.next().await, Some(SessionEvent::Restored));
        assert!(is("new").await);
        new.close().await?;
        until("the first has it again", async || is("old").await).await;

        kv.put("web", "permanent").await?;
        old.unregister("web").await?;
        assert!(is("permanent").await);
        kv.delete("web").await?;
        sleep(TTL).await;
        assert_eq!(value(&kv, "web").await, None);
        Ok(())
    });
}

#[test]
fn waiter_that_loses_its_lease_fails_or_queues_again() {
    run(async |kv| {
        let (holder, session) = (kv.lock("leader").acquire().await?, kv.session(TTL).await?);
        let waiters = [kv.lock("leader"), session.lock("leader")];
        let [alone, in_session] = waiters.map(|lock| kv_runtime::spawn(lock.acquire()));
        until("both wait", async || queued(&kv).await == 3).await;
        for entry in kv.range(prefix("__lock/")).await?.items {
            if entry.create_revision != holder.fence() {
                kv.revoke_lease(entry.lease).await?;
            }
        }
        let error = alone.await?.expect_err("its lease is gone");
        assert_eq!(error.to_string(), "no longer in the queue of lock leader");
        assert!(error.is_retryable());
        until("one waits again", async || queued(&kv).await == 2).await;
        drop(holder);
        let next: Result<_> = timeout(PROMPT, in_session).await??;
        Ok(next.map(drop)?)
    });
}

#[test]
fn lost_guard_that_is_kept_does_not_block_its_session() {
    run(async |kv| {
        let (session, mut former) = (kv.session(TTL).await?, Vec::new());
        for is_revoked in [false, true, false] {
            former.push(timeout(TTL, session.lock("leader").acquire()).await??);
            match is_revoked {
                true => drop(kv.revoke_lease(session.lease()).await?),
                false => drop(kv.delete(all()).await?),
            }
        }
        let guard = timeout(TTL, session.lock("leader").acquire()).await??;
        drop(former);
        assert!(timeout(TTL, guard.lost()).await.is_err());
        Ok(())
    });
}

#[test]
fn registration_whose_call_is_dropped_is_kept_like_any_other() {
    run(async |kv| {
        let session = kv.session(TTL).await?;
        session.register("web", "ready").await?;
        assert!(session.register("web", "draining").now_or_never().is_none());
        sleep(PROMPT).await;
        kv.delete("web").await?;
        sleep(PROMPT).await;
        assert_eq!(value(&kv, "web").await, Some("draining".into()));
        Ok(())
    });
}

#[test]
fn close_revokes_a_lease_that_only_the_client_has_lost() {
    run_on(1, async |cluster| {
        let kv = cluster.client();
        let guard = kv.lock("leader").ttl(TTL).acquire().await?;
        cluster.kill(1);
        guard.lost().await;
        sleep(TTL).await;
        cluster.restart(1).await;
        assert_eq!(queued(&kv).await, 1);
        kv.close().await?;
        assert_eq!(queued(&kv).await, 0);
        Ok(())
    });
}

#[test]
fn more_registrations_and_leases_than_fit_in_flight_are_restored_and_revoked() {
    run(async |kv| {
        let session = kv.session(TTL).await?;
        try_join_all((0..1_100).map(|key| session.register(format!("web/{key}"), ""))).await?;
        let mut events = session.events().skip(1);
        kv.revoke_lease(session.lease()).await?;
        assert_eq!(events.next().await, Some(SessionEvent::Restored));
        assert_eq!(kv.count(all()).await?.count, 1_100);

        let _leases =
            try_join_all((0..1_100).map(|_| kv.lease(TTL).keep_alive().into_future())).await?;
        kv.close().await?;
        assert_eq!((kv.count(all()).await?.count, kv.leases().await?.len()), (0, 0));
        Ok(())
    });
}

#[test]
fn no_rate_delays_the_release_of_a_session_lock() {
    run(async |kv| {
        let session = kv.session(TTL).await?;
        let guard = session.lock("leader").visible_to_etcd().acquire().await?;
        let limit = Limit { subject: Subject::EveryUser, resource: Resource::Writes, max: 1 };
        kv.change_limits(LimitChange::Set(vec![limit])).await?;
        while timeout(PROMPT, kv.put("busy", "")).await.is_ok() {}
        timeout(PROMPT, guard.release()).await??;
        assert_eq!(queued(&kv).await, 0);
        Ok(())
    });
}
