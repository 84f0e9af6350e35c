//! The client in ordinary async code, which parks futures, drops them, and uses several runtimes.

use std::pin::pin;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, future::join_all, poll};
use kv_client::{
    Client, Effect, ErrorKind, Revision, WatchEvent, WatchStream, only, prefix, transaction::put,
};
use kv_server::testing::{self, TestResult};
use kv_testbed::{run, run_on};
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

/// A few round trips.
const PROMPT: Duration = Duration::from_millis(200);
const TTL: Duration = Duration::from_secs(3);

async fn next_change(events: &mut WatchStream) -> kv_client::Result<u64> {
    loop {
        if let WatchEvent::Changes { revision, .. } = events.next().await.expect("no end")? {
            return Ok(revision.0);
        }
    }
}

#[test]
fn awaited_watch_reports_a_change_before_its_first_poll() {
    run(async |kv| {
        kv.put("job/0", "earlier").await?;
        let mut plain = kv.watch(prefix("job/")).await?;
        let mut listed = kv.watch(prefix("job/")).with_initial_state().await?;
        let written = kv.put("job/1", "").await?.revision;
        kv.delete("job/1").await?;
        assert_eq!(next_change(&mut plain).await?, written.0);
        assert_eq!(next_change(&mut listed).await?, written.0);
        Ok(())
    });
}

#[test]
fn watch_of_an_unreachable_cluster_fails_to_start() {
    run_on(1, async |cluster| {
        let kv = cluster.client().with_timeout(TTL);
        cluster.kill(1);
        assert!(kv.watch(prefix("job/")).await.is_err_and(|error| error.is_retryable()));
        Ok(())
    });
}

#[test]
fn call_that_is_parked_at_any_point_holds_up_no_other() {
    run_on(3, async |cluster| {
        let _holder = cluster.client().lock("leader").acquire().await?;
        for polls in 1..12 {
            let kv = cluster.client();
            let mut calls = [
                kv.lock("leader").acquire().map(drop).boxed(),
                kv.put("parked", "").ttl(TTL).into_future().map(drop).boxed(),
                kv.get("parked").into_future().map(drop).boxed(),
            ]
            .map(|call| call.fuse());
            for _ in 0..polls {
                for call in &mut calls {
                    let _progress = poll!(call);
                }
                sleep(Duration::from_millis(1)).await;
            }
            timeout(PROMPT, kv.put("heartbeat", "")).await??;
            timeout(PROMPT, kv.get("heartbeat")).await??;
        }
        Ok(())
    });
}

#[test]
fn parked_write_does_not_exhaust_the_session() {
    run(async |kv| {
        kv.put("first", "").await?;
        let mut parked = pin!(kv.put("parked", "").into_future());
        assert!(poll!(&mut parked).is_pending());
        // The sequence numbers of a session must stay close to its oldest open one.
        for _ in 0..12 {
            let puts = join_all((0..1_000).map(|_| kv.put("key", "").into_future()));
            timeout(TTL, puts).await?.into_iter().try_for_each(|it| it.map(drop))?;
        }
        assert_eq!(parked.await?.revision, Revision(3));
        Ok(())
    });
}

#[test]
fn parked_watch_does_not_hold_up_an_equal_one() {
    run(async |kv| {
        let (mut parked, mut active) = (kv.watch(only("key")).await?, kv.watch(only("key")).await?);
        assert!(timeout(PROMPT, next_change(&mut parked)).await.is_err());
        let written = kv.put("key", "").await?.revision;
        assert_eq!(timeout(PROMPT, next_change(&mut active)).await??, written.0);
        sleep(100 * TTL).await;
        assert_eq!(next_change(&mut parked).await?, written.0);
        Ok(())
    });
}

#[test]
fn lease_is_renewed_while_its_grant_is_parked() {
    run(async |kv| {
        let mut grant = pin!(kv.lease(TTL).keep_alive().into_future());
        assert!(poll!(&mut grant).is_pending());
        sleep(3 * TTL).await;
        let lease = grant.await?;
        assert!(!lease.is_lost());
        kv.put("key", "").lease(&lease).await?;
        Ok(())
    });
}

#[test]
fn dropped_release_still_frees_the_lock() {
    run(async |kv| {
        let guard = kv.lock("leader").ttl(100 * TTL).acquire().await?;
        assert!(guard.release().now_or_never().is_none());
        let _next = timeout(PROMPT, kv.lock("leader").acquire()).await??;
        Ok(())
    });
}

#[test]
fn oversized_requests_fail_at_once_and_without_effect() {
    run(async |kv| {
        let (began, value) = (Instant::now(), bytes::Bytes::from(vec![0; 1 << 20]));
        let large = kv.txn().then((0..40).map(|n| put(n.to_string(), value.clone())));
        let many = kv.txn().then((0..100_001).map(|n| put(n.to_string(), "")));
        for txn in [large, many] {
            let error = txn.commit().await.expect_err("it is too large");
            assert_eq!((error.kind(), error.effect()), (ErrorKind::TooLarge, Effect::None));
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
        kv.txn().then((0..4).map(|n| put(n.to_string(), value.clone()))).commit().await?;
        Ok(())
    });
}

#[test]
fn transaction_starts_over_after_a_compaction() {
    run(async |kv| {
        kv.put("key", "old").await?;
        let other = kv.clone();
        let read = kv.transact(async move |attempt| {
            if attempt.revision() == Revision(2) {
                other.cluster().compact(other.put("key", "new").await?.revision).await?;
            }
            attempt.get("key").await
        });
        assert_eq!(read.await?.expect("it exists"), "new");
        Ok(())
    });
}

#[cfg(feature = "typed")]
#[test]
fn floats_are_read_back_exactly_or_rejected() {
    run(async |kv| {
        let floats = kv.keyspace::<String, Vec<Option<f64>>>("floats/");
        let exact = Vec::from_iter((1..300).map(|n| Some(f64::from(n) / 7.0 * 0.37)));
        floats.put("a", &exact).await?;
        // JSON would store them as `null`.
        for other in [f64::NAN, f64::INFINITY] {
            let error =
                floats.put("a", &vec![Some(other)]).await.expect_err("JSON has no such number");
            assert_eq!(error.effect(), Effect::None);
        }
        assert_eq!(floats.get("a").await?.expect("it exists").value, exact);
        Ok(())
    });
}

/// Runs `call` on a runtime that then shuts down, as a synchronous helper does.
async fn on_brief_runtime<T: Send + 'static>(call: impl Future<Output = T> + Send + 'static) -> T {
    let runtime = || Builder::new_current_thread().enable_all().build().expect("a runtime");
    spawn_blocking(move || runtime().block_on(call)).await.expect("it does not panic")
}

/// Waits until the cluster has seen a renewal of the client's only lease.
async fn assert_renews(kv: &Client) -> TestResult {
    let lease = kv.lease(TTL).keep_alive().await?;
    let time_left = async || kv.leases().await.map(|it| it.first().map(|it| it.left_ms));
    let mut last = time_left().await?;
    loop {
        let before = std::mem::replace(&mut last, time_left().await?);
        assert!(last.is_some() && !lease.is_lost(), "the lease has expired");
        if last > before {
            return Ok(lease.revoke().await.map(drop)?);
        }
    }
}

#[test]
fn client_outlives_the_runtime_of_its_first_call_and_of_its_creation() {
    testing::run_on(1, async |cluster| {
        let lock = async |kv: Client| kv.lock("migration").acquire().await?.release().await;
        let lent = cluster.client();
        on_brief_runtime(lock(lent.clone())).await?;
        assert_renews(&lent).await?;

        let endpoints = cluster.endpoints();
        let orphan = on_brief_runtime(async move {
            let kv = Client::connect(endpoints).await?;
            lock(kv.clone()).await.map(|()| kv)
        });
        assert_renews(&orphan.await?).await
    });
}

#[test]
fn idle_client_replaces_its_session_before_the_store_expires_it() {
    run_on(1, async |cluster| {
        let (kv, mut sessions) = (cluster.client(), Vec::new());
        for minutes in [0, 20, 20, 31] {
            tokio::time::advance(Duration::from_secs(60 * minutes)).await;
            kv.put("key", "").await?;
            sessions.push(cluster.parts(1).state.applied().sessions);
        }
        assert_eq!(sessions, [1, 1, 1, 2]);
        Ok(())
    });
}
