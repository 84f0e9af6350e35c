//! Locks, leases and watches against real nodes within this process.

use std::time::Duration;

use futures::StreamExt as _;
use kv_client::transaction::{OperationResult, either, put, range};
use kv_client::{Client, ErrorKind, Result, WatchEvent, all, only, prefix};
use kv_testbed::run;
use tokio::time::timeout;

/// Much longer than any successful step, and much shorter than the leases.
const TIMEOUT: Duration = Duration::from_secs(20);
const LONG: Duration = Duration::from_secs(600);

/// Waits until the queues of all locks have `count` entries in total.
async fn wait_for_entries(kv: &Client, count: u64) -> Result<()> {
    while kv.count(prefix("__lock/")).await?.count != count {}
    Ok(())
}

#[test]
fn cancelled_waiter_leaves_the_queue() {
    run(async |kv| {
        let holder = kv.lock("nightly").acquire().await?;
        let lock = kv.lock("nightly").ttl(LONG);
        let waiting = kv_runtime::spawn(lock.acquire());
        wait_for_entries(&kv, 2).await?;
        waiting.abort();
        assert!(waiting.await.is_err_and(|error| error.is_cancelled()), "it was cancelled");
        timeout(TIMEOUT, wait_for_entries(&kv, 1)).await??;
        holder.release().await?;
        let _next = timeout(TIMEOUT, kv.lock("nightly").acquire()).await??;
        Ok(())
    });
}

#[test]
fn holder_notices_broken_lock() {
    run(async |kv| {
        let guard = kv.lock("nightly").ttl(LONG).acquire().await?;
        // Other clients that join and leave the queue do not affect the holder.
        assert!(kv.lock("nightly").try_acquire().await?.applied().is_err(), "it is taken");
        assert!(timeout(Duration::from_millis(200), guard.lost()).await.is_err(), "it is held");
        assert!(!guard.is_lost(), "it is held");
        kv.delete(prefix("__lock/")).await?;
        timeout(TIMEOUT, guard.lost()).await?;
        assert!(guard.is_lost(), "the lock is broken");
        Ok(())
    });
}

#[test]
fn many_watches_do_not_block_writes() {
    run(async |kv| {
        let begin = kv.revision().await? + 1;
        let mut watching = tokio::task::JoinSet::new();
        for number in 0..600 {
            let mut events = kv.watch(only(format!("quiet/{number}"))).from_revision(begin).await?;
            watching.spawn(async move {
                loop {
                    match events.next().await {
                        Some(Ok(WatchEvent::Progress { .. })) => {}
                        event => return event,
                    }
                }
            });
        }
        // An idle watch returns after 10 s, and no single step may wait for that.
        let limit = Duration::from_secs(8);
        for number in 0..300 {
            kv.put("busy", number.to_string()).timeout(limit).await?;
        }
        kv.put("quiet/599", "seen").timeout(limit).await?;
        let event = timeout(limit, watching.join_next()).await?;
        let Some(Ok(Some(Ok(WatchEvent::Changes { changes, .. })))) = event else {
            panic!("{event:?}")
        };
        assert_eq!(changes.len(), 1, "by the watch of that key");
        Ok(())
    });
}

#[test]
fn compacted_watch_reports_requested_revision() {
    run(async |kv| {
        let first = kv.put("job/1", "new").await?.revision;
        let last = kv.put("job/1", "done").await?.revision;
        kv.cluster().compact(last).await?;
        let mut events = kv.watch(prefix("job/")).from_revision(first).await?;
        let error = events.next().await.transpose().expect_err("it was compacted");
        assert_eq!(error.kind(), ErrorKind::Compacted);
        let text = format!("revision {first} was compacted; oldest readable is {last}");
        assert_eq!(error.to_string(), text);
        assert!(error.hint().starts_with("read the keys again"), "{}", error.hint());
        Ok(())
    });
}

#[test]
fn range_in_transaction_returns_a_cursor() {
    run(async |kv| {
        for key in ["a", "b", "c"] {
            kv.put(key, "old").await?;
        }
        let first = [range(all()).limit(2), put("c", "new")];
        let done = kv.txn().then([either([], first, [])]).commit().await?;
        let Some(OperationResult::Transaction(inner)) = done.results.into_iter().next() else {
            return Err("expected a transaction".into());
        };
        let Some(OperationResult::Page(page)) = inner.applied()?.results.into_iter().next() else {
            return Err("expected a range".into());
        };
        let rest = kv.range(all()).from(page.next.ok_or("there is more")?).await?;
        assert_eq!(rest.items.len(), 1, "what is left: {rest:?}");
        assert_eq!(rest.items[0].value, "old", "as it was before the transaction");
        Ok(())
    });
}

#[test]
#[cfg(feature = "typed")]
fn updates_keep_the_lease() {
    run(async |kv| {
        let lease = kv.lease(LONG).await?;
        let ages = kv.keyspace::<String, u32>("age/");
        kv.put("age/Ada", "36").lease(&lease).await?;
        let held = async |value: &str| -> Result<bool> {
            let found = kv.get("age/Ada").await?;
            Ok(found.is_some_and(|it| (it.lease, &*it.value) == (lease.id(), value.as_bytes())))
        };
        let updated = ages.update("Ada", |age| age.unwrap_or(0) + 1).await?;
        assert!(held("37").await?, "update");
        assert!(ages.replace(&updated, &38).await?.is_applied(), "no conflict");
        assert!(held("38").await?, "replace");
        assert!(!ages.replace(&updated, &1).await?.is_applied(), "it was changed since");
        kv.transact(async |attempt| {
            attempt.get("age/Ada").await?;
            attempt.put("age/Ada", "39");
            attempt.put("age/Bob", "40");
            Ok(())
        })
        .await?;
        assert!(held("39").await?, "transact");
        let bob = ages.get("Bob").await?.ok_or("it was written")?;
        assert!(ages.replace(&bob, &41).await?.is_applied(), "without a lease");
        assert_eq!(lease.revoke().await?.count, 1, "only the attached key is deleted");
        Ok(())
    });
}
