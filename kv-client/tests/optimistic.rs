//! The deadline and the backoff that all optimistic updates share.

use std::assert_matches;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use kv_client::{BlockingClient, Client, Effect, ErrorKind};
use kv_server::testing::run_on;
use kv_testbed::run;
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::fake::{Act, Fake};

const TIMEOUT: Duration = Duration::from_secs(3);
/// Much longer than any successful step.
const LONG: Duration = Duration::from_secs(30);
/// More attempts than the backoff allows within `TIMEOUT`.
const ATTEMPTS_MAX: u32 = 70;

fn assert_gave_up(error: &kv_client::Error, attempts: u32) {
    assert!((2..ATTEMPTS_MAX).contains(&attempts), "{attempts} attempts");
    // On a stalled machine, the deadline can interrupt the last request.
    if !matches!(error.kind(), ErrorKind::Timeout | ErrorKind::OutcomeUnknown) {
        assert_eq!(
            (error.kind(), error.effect(), error.is_retryable()),
            (ErrorKind::ConditionFailed, Effect::None, true),
            "{error}"
        );
    }
}

#[test]
fn update_gives_up_under_constant_conflicts() {
    run_on(1, async |cluster| {
        let other = cluster.client();
        other.put("n/hot", "0").await?;
        let builder = Client::builder().endpoints(cluster.endpoints());
        let counters = builder.timeout(TIMEOUT).connect().await?.keyspace::<String, u64>("n/");
        let mut attempts = 0;
        let update = counters.update("hot", |old| {
            attempts += 1;
            let write = other.put("n/hot", "0").into_future();
            block_in_place(|| Handle::current().block_on(write)).expect("the other write");
            old.unwrap_or(0) + 1
        });
        let error = timeout(LONG, update).await?.expect_err("every attempt conflicts");
        assert_gave_up(&error, attempts);
        assert_eq!(counters.get("hot").await?.map(|hot| hot.value), Some(0));
        Ok(())
    });
}

#[test]
fn blocking_transaction_gives_up_under_constant_conflicts() {
    run_on(1, async |cluster| {
        block_in_place(|| {
            let kv = BlockingClient::connect(cluster.endpoints())?;
            kv.call(|kv| kv.put("hot", "theirs"))?;
            let attempts = AtomicU32::new(0);
            let result = kv.wait(kv.client().with_timeout(TIMEOUT).transact(async |attempt| {
                attempts.fetch_add(1, Ordering::Relaxed);
                attempt.get("hot").await?;
                attempt.put("hot", "ours");
                kv.client().put("hot", "theirs").await
            }));
            assert_gave_up(&result.expect_err("every attempt conflicts"), attempts.into_inner());
            Ok(())
        })
    });
}

#[test]
fn nothing_is_written_after_the_deadline() {
    run(async |kv| {
        kv.put("hot", "theirs").await?;
        let limit = Duration::from_secs(2);
        let limited = kv.with_timeout(limit);
        for (conflicts, kind) in [(0, ErrorKind::Timeout), (1, ErrorKind::ConditionFailed)] {
            let attempts = AtomicU32::new(0);
            let slow = limited.transact(async |attempt| {
                attempt.get("hot").await?;
                attempt.put("late", "");
                if attempts.fetch_add(1, Ordering::Relaxed) < conflicts {
                    kv.put("hot", "theirs").await?;
                } else {
                    sleep(limit).await;
                }
                Ok(())
            });
            let error = slow.await.expect_err("the body outlasts the timeout");
            assert_eq!((error.kind(), error.effect()), (kind, Effect::None));
        }
        assert!(!kv.exists("late").await?);
        Ok(())
    });
}

#[test]
fn a_retry_does_not_write_just_before_the_deadline() {
    run(async |kv| {
        kv.put("hot", "theirs").await?;
        let (limited, attempts) = (kv.with_timeout(TIMEOUT), AtomicU32::new(0));
        let started = OnceLock::new();
        let slow = limited.transact(async |attempt| {
            let started = *started.get_or_init(Instant::now);
            attempt.get("hot").await?;
            attempt.put("late", "");
            if attempts.fetch_add(1, Ordering::Relaxed) == 0 {
                kv.put("hot", "theirs").await?;
            } else {
                sleep_until(started + TIMEOUT * 92 / 100).await;
            }
            Ok(())
        });
        assert_eq!(slow.await.expect_err("too little time is left").effect(), Effect::None);
        assert!(!kv.exists("late").await?);
        Ok(())
    });
}

#[test]
fn concurrent_updates_and_increments_are_all_counted() {
    run(async |kv| {
        let kv = kv.with_timeout(Duration::MAX);
        let counters = kv.keyspace::<String, u64>("n/");
        let updates = (0..20).map(|_| counters.update("hot", |old| old.unwrap_or(0) + 1));
        let increments = (0..20).map(|_| kv.increment("n/hot", 1));
        tokio::try_join!(try_join_all(updates), try_join_all(increments))?;
        assert_eq!(counters.get("hot").await?.map(|hot| hot.value), Some(40));
        Ok(())
    });
}

#[tokio::test(start_paused = true)]
async fn timeout_covers_every_request_of_a_call() {
    let fake = Fake::new(1);
    fake.always(1, Some(Act::Never));
    let builder = Client::builder().connector(fake.connector().await).endpoints([fake.address(1)]);
    let kv = builder.timeout(LONG).connect_lazily().expect("the settings are valid");
    let (limited, numbers) =
        (kv.with_timeout(TIMEOUT).scoped("app/"), kv.keyspace::<String, u64>("n/"));
    let numbers = numbers.with_ttl(LONG).with_timeout(TIMEOUT);
    let started = Instant::now();
    let results = tokio::join!(
        kv.put("a", "1").ttl(LONG).timeout(TIMEOUT),
        limited.increment("a", 1),
        numbers.put("a", &1),
        numbers.update("a", |_old| 1),
        numbers.list().into_future(),
    );
    assert_matches!(results, (Err(_), Err(_), Err(_), Err(_), Err(_)));
    assert!(started.elapsed().as_secs() <= TIMEOUT.as_secs(), "by the paused clock");
}
