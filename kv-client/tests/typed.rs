//! Typed values with leases, fences and transactions, and with malformed neighbours, against a real node.

use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use kv_client::typed::{Change, Event, Keyspace, Versioned};
use kv_client::{Client, Effect, Error, ErrorKind, LeaseId, Result, prefix};
use kv_testbed::run;
use tokio::time::timeout;

/// Much longer than any test.
const LONG: Duration = Duration::from_secs(60);

fn shown<'a>(values: impl IntoIterator<Item = &'a Versioned<String, u32>>) -> String {
    let pairs = values.into_iter().map(|it| format!("{}={}", it.key, it.value));
    pairs.collect::<Vec<_>>().join(" ")
}

fn bad(error: &Error) -> String {
    format!("bad {}", error.malformed_key().expect("a key").escape_ascii())
}

async fn expect_events(events: impl Stream<Item = Result<Event<String, u32>>>, expected: &[&str]) {
    let events = events.take(expected.len()).map(|event| match event.expect("no error") {
        Event::State { values, malformed, .. } => {
            let all = format!("all {}", shown(&values));
            malformed.iter().map(bad).chain([all]).collect::<Vec<_>>().join(", ")
        }
        Event::Changes { changes, .. } => {
            let changes = changes.iter().map(|change| match change {
                Change::Put(one) => shown([one]),
                Change::Deleted(key) => format!("deleted {key}"),
                Change::Malformed(error) => bad(error),
            });
            changes.collect::<Vec<_>>().join(", ")
        }
    });
    let events: Vec<_> = timeout(LONG, events.collect()).await.expect("enough events");
    assert_eq!(events, expected, "the next events");
}

#[test]
fn watch_starts_when_awaited_and_resumes_from_a_revision() {
    run(async |kv| {
        let numbers = kv.keyspace::<String, u32>("n/");
        let events = numbers.watch().await?;
        let first = kv.put_many([("n/a", "1"), ("n/b", "2")]).await?;
        kv.put("other", "").await?;
        let last = numbers.delete("a").await?.revision;
        expect_events(events, &["all ", "a=1, b=2", "deleted a"]).await;
        expect_events(numbers.watch().from_revision(first + 1).await?, &["deleted a"]).await;
        kv.cluster().compact(last).await?;
        expect_events(numbers.watch().from_revision(first).await?, &["all b=2"]).await;
        Ok(())
    });
}

#[test]
fn watch_reports_each_malformed_value_and_delivers_the_rest() {
    run(async |kv| {
        let kv = kv.scoped("app/");
        kv.put_many([("n/api", "100"), ("n/empty", ""), ("n/typo", "1O")]).await?;
        let mut events = pin!(kv.keyspace::<String, u32>("n/").watch().await?);
        expect_events(&mut events, &["bad empty, bad typo, all api=100"]).await;

        kv.put_many([("n/api", "-1"), ("n/typo", "10")]).await?;
        kv.delete("n/empty").await?;
        expect_events(&mut events, &["bad api, typo=10", "deleted empty"]).await;
        Ok(())
    });
}

#[test]
fn watch_keeps_intact_values_after_compaction() {
    run(async |kv| {
        kv.put("n/a", "1").await?;
        let mut events = pin!(kv.keyspace::<String, u32>("n/").watch().await?);
        expect_events(&mut events, &["all a=1"]).await;

        kv.put("n/a", "one").await?;
        kv.put("n/b", "2").await?;
        kv.cluster().compact(kv.put("other", "").await?.revision).await?;
        expect_events(&mut events, &["bad a, all b=2"]).await;
        kv.put("n/a", "1").await?;
        expect_events(&mut events, &["a=1"]).await;
        Ok(())
    });
}

#[test]
fn every_read_reports_a_malformed_value_alike() {
    run(async |kv| {
        kv.put_many([("n/a", "one"), ("n/b", "2"), ("other", "3")]).await?;
        let numbers = kv.keyspace::<String, u32>("n/");
        let snapshot = numbers.cache().await?.snapshot();
        assert_eq!(shown(snapshot.iter()), "b=2");
        let expected = snapshot.get("a").expect_err("it is no number");
        assert!(expected.malformed_key().is_some_and(|key| key == "a"));
        for error in [
            numbers.get("a").await.err(),
            numbers.list().await.err(),
            numbers.list().stream().next().await.and_then(Result::err),
            numbers.update("a", |_old| 1).await.err(),
            numbers.cache().await?.get("a").err(),
            kv.transact(async |attempt| attempt.typed(&numbers).get("a").await).await.err(),
            kv.transact(async |attempt| attempt.typed(&numbers).list().await).await.err(),
        ] {
            assert_eq!(error.as_ref(), Some(&expected));
        }
        let other = kv.get("other").await?.ok_or("it exists")?;
        let error = numbers.decode(&other).expect_err("it lacks the prefix");
        assert_eq!(error.to_string(), "other is outside the keyspace n/");
        Ok(())
    });
}

/// Writes a key under `n/` in each possible way, and returns the results. All keys but `create` exist before, with `lease`.
async fn write_in_every_way(
    kv: &Client,
    numbers: &Keyspace<String, u32>,
    lease: LeaseId,
) -> Result<[Result<()>; 5]> {
    kv.delete(prefix("n/")).await?;
    let keys = ["n/put", "n/replace", "n/transact", "n/update"];
    let puts = keys.map(|key| kv_client::transaction::put(key, "0").lease_id(lease));
    kv.txn().then(puts).commit().await?;
    let old = numbers.get("replace").await?.expect("it exists");
    let transaction = kv.transact(async |attempt| {
        attempt.typed(numbers).get("transact").await?;
        attempt.typed(numbers).put("transact", &1)
    });
    Ok([
        numbers.create("create", &1).await.map(drop),
        numbers.put("put", &1).await.map(drop),
        numbers.replace(&old, &1).await.map(drop),
        transaction.await,
        numbers.update("update", |_old| 1).await.map(drop),
    ])
}

#[test]
fn every_write_gets_the_lease_or_ttl_of_its_handle() {
    run(async |kv| {
        let (old, new) = (kv.lease(LONG).await?.id(), kv.lease(LONG).await?);
        let leases_after = async |numbers: &Keyspace<String, u32>| -> Result<Vec<LeaseId>> {
            write_in_every_way(&kv, numbers, old).await?.into_iter().collect::<Result<()>>()?;
            let items = kv.range(prefix("n/")).await?.items;
            assert!(items.len() == 5 && items.iter().all(|item| item.value == "1"));
            Ok(items.iter().map(|item| item.lease).collect())
        };
        let guard = kv.lock("numbers").ttl(LONG).acquire().await?;
        for numbers in [kv.keyspace("n/"), kv.keyspace("n/").fenced_by(&guard)] {
            assert_eq!(leases_after(&numbers).await?, [0, 0, old.0, old.0, old.0].map(LeaseId));
            assert_eq!(leases_after(&numbers.with_lease(&new)).await?, [new.id(); 5]);
            let leases = leases_after(&numbers.with_ttl(2 * LONG)).await?;
            assert_eq!(kv.renew_leases(&leases).await?, [Some(2 * LONG); 5]);
        }
        Ok(())
    });
}

#[test]
fn former_holder_changes_nothing_and_leaves_no_lease() {
    run(async |kv| {
        let (former, held) =
            (kv.lock("a").acquire().await?, kv.lock("b").ttl(LONG).acquire().await?);
        let fenced = kv.keyspace::<String, u32>("n/").fenced_by(&former);
        former.release().await?;
        for numbers in [fenced.with_ttl(LONG), fenced.fenced_by(&held), fenced] {
            let writes = write_in_every_way(&kv, &numbers, LeaseId::NONE).await?;
            let old = numbers.get("put").await?.ok_or("it exists")?;
            let deletes = [
                numbers.delete("put").await.map(drop),
                numbers.delete_if_unchanged(&old).await.map(drop),
                kv.transact(async |it| it.fenced_by(&held).typed(&numbers).delete("put")).await,
            ];
            for result in writes.into_iter().chain(deletes) {
                let error = result.expect_err("the lock is lost");
                assert_eq!((error.kind(), error.effect()), (ErrorKind::LockLost, Effect::None));
                assert!(error.to_string().contains("lock a is no longer held"), "{error}");
            }
            assert_eq!((kv.revision().await?, kv.leases().await?.len()), (old.revision, 1));
        }
        Ok(())
    });
}

#[test]
fn failed_conditions_change_nothing_and_leave_no_lease() {
    run(async |kv| {
        let numbers = kv.keyspace::<String, u32>("n/");
        let old = numbers.update("a", |_old| 1).await?;
        let new = numbers.update("a", |_old| 2).await?;
        let expiring = numbers.with_ttl(LONG);
        assert!(!expiring.create("a", &3).await?.is_applied());
        assert!(!expiring.replace(&old, &3).await?.is_applied());
        assert!(!expiring.delete_if_unchanged(&old).await?.is_applied());
        assert!(kv.leases().await?.is_empty());
        assert_eq!(numbers.delete_if_unchanged(&new).await?.applied()?, new.revision + 1);
        Ok(())
    });
}

#[test]
fn fenced_transaction_retries_a_conflict_but_not_a_lost_lock() {
    run(async |kv| {
        let guard = kv.lock("numbers").ttl(LONG).acquire().await?;
        let (numbers, runs) = (kv.keyspace::<String, u32>("n/").with_ttl(LONG), AtomicU32::new(0));
        let write = async |attempt: &mut kv_client::Attempt| {
            let mut numbers = attempt.fenced_by(&guard).typed(&numbers);
            let a = numbers.get("a").await?.unwrap_or(0);
            if runs.fetch_add(1, Ordering::Relaxed) == 0 {
                kv.put("n/a", "10").await?;
            }
            numbers.put("a", &(a + 1))?;
            numbers.put("b", &a)?;
            numbers.get("a").await
        };
        let read =
            async |attempt: &mut kv_client::Attempt| attempt.fenced_by(&guard).get("n/a").await;
        assert_eq!(kv.transact(&write).await?, Some(11));
        assert!(kv.transact(&read).await?.is_some());
        assert_eq!(kv.leases().await?.len(), 2, "one for the lock, and one for both keys");

        kv.delete(prefix("__lock/")).await?;
        let errors = [kv.transact(&write).await.err(), kv.transact(&read).await.err()];
        assert_eq!(errors.map(|error| Some(error?.kind())), [Some(ErrorKind::LockLost); 2]);
        assert_eq!(runs.into_inner(), 3);
        let all = numbers.list().await?;
        assert_eq!((&*shown(&all), all[0].revision), ("a=11 b=10", all[1].revision));
        Ok(())
    });
}

#[test]
fn transaction_respects_both_scopes() {
    run(async |kv| {
        let (shop, blog) = (kv.scoped("shop/"), kv.scoped("blog/"));
        kv.put("shop/", "outside the scope").await?;
        let (scoped, unscoped) =
            (shop.keyspace::<String, u32>(""), kv.keyspace::<String, u32>("shop/"));
        for (client, numbers) in [(&kv, &scoped), (&shop, &scoped), (&shop, &unscoped)] {
            client.transact(async |attempt| attempt.typed(numbers).put("a", &1)).await?;
            let all = client.transact(async |attempt| attempt.typed(numbers).list().await).await?;
            assert_eq!((&*shown(&all), kv.delete("shop/a").await?.count), ("a=1", 1));
        }
        let outside = blog.transact(async |attempt| attempt.typed(&scoped).put("a", &1)).await;
        let error = outside.expect_err("the scopes are disjoint");
        assert_eq!(error.to_string(), "shop/a is outside the transaction's scope, blog/");
        Ok(())
    });
}
