//! Scoped clients against real nodes: a scope behaves like a store of its own, and leaves its neighbours alone.

use std::{assert_matches, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _};
use kv_client::transaction::{count, delete, delete_range, each_of, either, get, key, put, range};
use kv_client::{
    Client, ErrorKind, KEY_BYTES_MAX, KeyValue, LeaseId, Result, Revision, all, between, only,
    prefix, starting_at,
};
use kv_testbed::{Setup, run};

const LONG: Duration = Duration::from_secs(600);

type Keys = &'static [&'static [u8]];

async fn everything(kv: &Client) -> Result<Vec<KeyValue>> {
    kv.range(all()).stream().try_collect().await
}

/// Makes every kind of call on an empty keyspace, and returns the results as text.
async fn transcript(kv: &Client) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    macro_rules! record {
        ($($call:expr;)*) => { $(lines.push(format!("{}: {:?}", stringify!($call), $call.await));)* };
    }
    let start = kv.revision().await?;
    let lease = kv.lease(LONG).id(LeaseId(7)).await?;
    let reads = || [get("a"), range(all()).limit(2), range(all()).reverse(), count(all())];
    let writes =
        || [put("a", "5").previous(), delete("b").previous(), delete_range(starting_at("x"))];
    record! {
        kv.put_many([(&b"\0"[..], "0"), (b"a", "1"), (b"b", "2"), (b"c", "3"), (b"\xff\xff", "4")]);
        kv.put("a", "2").previous();
        kv.put("a", "3").if_absent();
        kv.put("leased", "").lease(&lease).if_absent();
        kv.put("leased", "").lease(&lease).if_absent();
        kv.put("leased", "kept").keep_lease().previous();
        kv.attach("c", LeaseId(7)).previous();
        kv.put("", "empty");
        kv.get("");
        kv.get("a");
        kv.get("a").at(start + 1);
        kv.get_many(["a", "missing", "c"]);
        kv.exists("b");
        kv.increment("a", 1);
    }
    let ranges =
        [all(), prefix(b"\xff"), starting_at("b"), between("", "b"), between("", ""), only("")];
    for keys in ranges.into_iter().chain([between("b", "a"), between("a", "")]) {
        record! {
            kv.count(keys.clone());
            kv.range(keys.clone());
            kv.range(keys.clone()).reverse().keys_only();
        }
    }
    for first in [kv.range(all()).limit(2), kv.range(all()).limit(2).reverse()] {
        let mut next = first.clone().await?.next;
        while let Some(cursor) = next {
            let page = first.clone().from(cursor).await?;
            lines.push(format!("{page:?}"));
            next = page.next;
        }
    }
    for txn in [kv.txn(), kv.txn().in_order()] {
        record! {
            kv.put_many([("b", "2"), ("y", "")]);
            txn.clone().when([key("a").absent()]).otherwise(reads()).commit();
            txn.clone().when([each_of(starting_at("zz")).absent()]).then(reads()).commit();
            txn.clone().then([either([key("b").exists()], writes(), [])]).then(reads()).commit();
            txn.clone().then([either([key("b").exists()], [], reads())]).commit();
        }
        for empty in [put("", ""), delete(""), get("")] {
            let done = txn.clone().then([empty]).commit().await;
            lines.push(format!("{:?}", done.map_err(|error| error.kind())));
        }
    }
    record! {
        kv.transact(async |attempt| {
            let items = attempt.range(all()).await?;
            attempt.put("copy", items[0].key.clone());
            attempt.delete(&items[0].key);
            Ok(items)
        });
        kv.delete("a").if_value("other");
        kv.delete("a").previous();
        lease.revoke();
        kv.watch(all()).with_initial_state().await?.next();
        kv.delete(between("", "b")).in_batches();
        kv.delete(all());
    }
    let revisions = usize::try_from(kv.revision().await?.since(start)).expect("there are few");
    let history = kv.watch(all()).and(only("a")).from_revision(start + 1).previous().await?;
    record! { history.take(revisions).collect::<Vec<_>>(); }
    Ok(lines)
}

#[test]
fn scope_behaves_like_a_store_of_its_own() {
    let expected = Setup::nodes(1).run(async |cluster| {
        // Both stores start at revision 3.
        cluster.client().put("a", "").await.unwrap();
        cluster.client().delete("a").await.unwrap();
        transcript(&cluster.client()).await.unwrap()
    });

    let scopes: [(Keys, Keys); 3] = [
        (&[b"app/", b"", b"eu/"], &[b"a", b"app/eu", b"app/eu/", b"app/eu0", b"eu/a", b"z"]),
        (&[b"p\xff"], &[b"a", b"p", b"p\xfe\xff", b"p\xff", b"q"]),
        (&[b"\xff"], &[b"a", b"\xfe\xff", b"\xff"]),
    ];
    for (prefixes, neighbours) in scopes {
        Setup::nodes(1).run(async |cluster| {
            let kv = cluster.client();
            kv.put("a", "").await.unwrap();
            kv.put_many(neighbours.iter().map(|key| (*key, "outside"))).await.unwrap();
            let before = everything(&kv).await.unwrap();

            let scoped = prefixes.iter().fold(kv.clone(), |kv, prefix| kv.scoped(*prefix));
            let found = transcript(&scoped).await.unwrap();
            assert_eq!(found.len(), expected.len());
            for (found, expected) in found.iter().zip(&expected) {
                assert_eq!(found, expected, "in {:?}", scoped.scope());
            }
            assert_eq!(everything(&kv).await.unwrap(), before);
        });
    }
}

#[test]
fn identical_watches_in_different_scopes_are_distinct() {
    run(async |kv| {
        let next = kv.revision().await? + 1;
        let watch = |scope| kv.scoped(scope).watch(all()).from_revision(next);
        let (a, b) = (watch("a/").await?.into_future(), watch("b/").await?.into_future());
        let write = kv.put_many([("a/key", "1"), ("b/key", "2")]);
        let ((a, _), (b, _), written) = tokio::join!(a, b, write);
        written?;
        for (event, value) in [(a, "1"), (b, "2")] {
            let Some(Ok(kv_client::WatchEvent::Changes { changes, .. })) = event else {
                return Err(format!("unexpected {event:?}").into());
            };
            let items: Vec<_> = changes.into_iter().filter_map(|change| change.now).collect();
            assert_matches!(&*items, [it] if it.key == "key" && it.value == value);
        }
        Ok(())
    });
}

#[test]
fn locks_are_per_scope_and_fence_any_scope() {
    run(async |kv| {
        let (a, b) = (kv.scoped("a/"), kv.scoped("b/"));
        let global = kv.lock("leader").acquire().await?;
        let leader = a.lock("leader").value("one").acquire().await?;
        assert!(a.lock("leader").try_acquire().await?.applied().is_err());
        b.lock("leader").try_acquire().await?.applied()?.release().await?;
        assert_eq!(kv.count(prefix("a/__lock/leader/")).await?.count, 1);

        let etcd = a.etcd_lock("nightly").acquire().await?;
        assert!(kv.etcd_lock("a/nightly").try_acquire().await?.applied().is_err());
        etcd.release().await?;

        for (writer, guard) in [(&a, &leader), (&b, &leader), (&kv, &leader), (&a, &global)] {
            writer.put("key", "").fenced_by(guard).await?;
            writer.txn().then([put("key", "2")]).fenced_by(guard).commit().await?;
            let deleted = writer.delete("key").previous().fenced_by(guard).await?;
            assert!(deleted.previous.is_some_and(|it| it.key == "key" && it.value == "2"));
        }

        let mut holders = a.lock("leader").watch_holder().await?;
        assert!(holders.try_next().await?.flatten().is_some_and(|it| it.value == "one"));
        let successor = kv_runtime::spawn(a.lock("leader").value("two").acquire());
        while a.count(prefix("__lock/")).await?.count < 2 {}
        let entry = everything(&a).await?.into_iter().find(|it| it.value == "one");
        a.delete(entry.ok_or("the leader has an entry")?.key).await?;
        leader.lost().await;
        let _successor = successor.await??;
        assert!(holders.try_next().await?.flatten().is_some_and(|it| it.value == "two"));
        let error = b.delete(all()).fenced_by(&leader).await.expect_err("the lock is lost");
        assert!(error.to_string().starts_with("lock a/leader is no longer held"), "{error}");
        Ok(())
    });
}

#[test]
fn calls_that_reach_beyond_the_scope_are_rejected() {
    run(async |kv| {
        let lease = kv.lease(LONG).await?;
        let written = kv.put("outside", "").lease(&lease).await?;
        let app = kv.scoped("app/");
        for error in [
            app.revoke_lease(lease.id()).await.err(),
            app.cluster().compact(written.revision).await.err(),
            app.raise_revision(Revision(100)).await.err(),
            app.record_backup(std::time::SystemTime::now()).await.err(),
            app.access().add_role("role").await.err(),
        ] {
            let error = error.ok_or("the call is rejected")?;
            assert_eq!(error.kind(), ErrorKind::BadInput);
            assert!(error.to_string().contains("scoped to app/"), "{error}");
        }
        assert!(kv.exists("outside").await?);

        // The lease of a put that is refused does not leak.
        app.put("key", "").await?;
        assert!(!app.put("key", "").ttl(LONG).if_absent().await?.is_applied());
        assert_eq!(app.leases().await?.len(), 1);
        Ok(())
    });
}

#[test]
fn errors_name_full_keys() {
    run(async |kv| {
        let app = kv.scoped("app/");
        app.put("n/1", "many").await?;
        for error in [
            app.increment("n/1", 1).await.err(),
            app.put_many([("n/1", ""), ("n/1", "")]).await.err(),
            #[cfg(feature = "typed")]
            app.keyspace::<String, u32>("n/").get("1").await.err(),
        ] {
            let error = error.ok_or("the call fails")?;
            assert!(error.to_string().contains("app/n/1"), "{error}");
        }

        let longest = "k".repeat(KEY_BYTES_MAX - 4);
        app.put(&longest, "").await?;
        let first = app.range(all()).limit(1).await?;
        assert_eq!(app.range(all()).from(first.next.ok_or("there are two")?).await?.items.len(), 1);
        let error = app.put(longest + "k", "").await.expect_err("the prefix counts");
        let text = "key is 4097 bytes including the 4 bytes of its scope, limit is 4096 bytes";
        assert_eq!((error.kind(), error.to_string().as_str()), (ErrorKind::TooLarge, text));
        Ok(())
    });
}
