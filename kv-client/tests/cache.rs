//! The typed cache against real nodes.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use kv_client::typed::{Cache, Codec, CodecError, Json, Snapshot, Update};
use kv_client::{
    Connector, Credentials, Error, ErrorKind, Io, Revision,
    admin::{Permission, Secret},
    prefix,
};
use kv_testbed::{Setup, run, run_on};
use tokio::io::copy_bidirectional;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Much longer than any successful step.
const TIMEOUT: Duration = Duration::from_secs(30);

fn values(snapshot: &Snapshot<String, i64>) -> Vec<(String, i64)> {
    snapshot.iter().map(|it| (it.key.clone(), it.value)).collect()
}

fn pairs<const N: usize>(pairs: [(&str, i64); N]) -> Vec<(String, i64)> {
    pairs.map(|(key, value)| (key.to_owned(), value)).into()
}

async fn eventually(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "the condition did not become true");
        sleep(Duration::from_millis(10)).await;
    }
}

/// A connector whose connections can be cut.
#[derive(Debug)]
struct Cable(watch::Receiver<bool>, Arc<dyn Connector>);

impl Connector for Cable {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Io>> {
        let (mut is_cut, dial) = (self.0.clone(), self.1.connect(address));
        Box::pin(async move {
            if *is_cut.borrow() {
                return Err(io::ErrorKind::HostUnreachable.into());
            }
            let mut far = dial.await?;
            let (near, mut relay) = tokio::io::duplex(64 << 10);
            kv_runtime::spawn(async move {
                kv_runtime::select! {
                    biased;
                    _cut = is_cut.wait_for(|is_cut| *is_cut) => {}
                    _closed = copy_bidirectional(&mut relay, &mut far) => {}
                }
            });
            Ok(Box::new(near) as Io)
        })
    }
}

#[test]
fn snapshots_never_show_part_of_a_transaction() {
    run(async |kv| {
        kv.put_many([("n/a", "0"), ("n/b", "0")]).await?;
        let mut cache = kv.keyspace::<String, i64>("n/").cache().await?;
        let first = cache.snapshot();
        let writer = kv_runtime::spawn(async move {
            for n in 1..=50 {
                kv.put_many([("n/a", n.to_string()), ("n/b", (-n).to_string())]).await?;
            }
            Ok::<_, Error>(())
        });
        let mut last = 0;
        while last < 50 {
            let now = timeout(TIMEOUT, cache.changed()).await??;
            let n = i64::try_from(now.revision().since(first.revision()))?;
            assert!(n > last);
            assert_eq!(values(&now), pairs([("a", n), ("b", -n)]));
            last = n;
        }
        assert_eq!(values(&first), pairs([("a", 0), ("b", 0)]));
        Ok(writer.await??)
    });
}

#[test]
fn loads_several_pages() {
    run(async |kv| {
        let texts = kv.keyspace::<String, String>("text/");
        for key in ["a", "b", "c", "d", "e"] {
            texts.put(key, &key.repeat(600_000)).await?;
        }
        let loaded = texts.cache().await?.snapshot();
        assert!(loaded.iter().eq(&texts.list().await?) && loaded.len() == 5);
        Ok(())
    });
}

#[test]
fn reaches_revisions_that_changed_other_keys() {
    run_on(1, async |cluster| {
        // Shorter than a long poll, which would eventually report the revision.
        let builder = cluster.client_builder(&[1]);
        let kv = builder.timeout(Duration::from_secs(2)).connect().await?;
        let mut cache = kv.keyspace::<String, i64>("n/").cache().await?;
        let other = cluster.client().put("other", "").await?.revision;
        assert_eq!(cache.wait_for_revision(other).await?.revision(), other);
        assert!(cache.changed().now_or_never().is_none(), "no cached key has changed");

        let (reached, written) =
            tokio::join!(cache.wait_for_revision(other + 1), kv.put("other", ""));
        assert_eq!(reached?.revision(), written?.revision);
        let error = cache.wait_for_revision(Revision::MAX).await.expect_err("it does not exist");
        assert_eq!(error.kind(), ErrorKind::Timeout);
        Ok(())
    });
}

#[test]
fn undecodable_value_affects_only_its_key() {
    run(async |kv| {
        kv.put_many([("app/n/a", "one"), ("app/n/b", "2")]).await?;
        let cache = kv.scoped("app/").keyspace::<String, i64>("n/").cache().await?;
        let error = cache.get("a").expect_err("it is no number");
        assert!(error.to_string().starts_with("cannot decode the value of app/n/a"), "{error}");
        assert_eq!(values(&cache.snapshot()), pairs([("b", 2)]));
        assert_eq!(cache.error(), Some(error));

        kv.put_many([("app/n/a", "1"), ("app/n/b", "two")]).await?;
        let now = cache.sync().await?;
        assert_eq!(values(&now), pairs([("a", 1)]));
        assert!(now.errors().map(|(key, _error)| key).eq(["b"]) && now.get("b").is_err());

        kv.delete("app/n/b").await?;
        assert_eq!(cache.sync().await?.errors().count(), 0);
        assert_eq!((cache.get("b")?, cache.error()), (None, None));
        Ok(())
    });
}

#[test]
fn reports_an_outage_and_reloads_after_compaction() {
    run_on(1, async |cluster| {
        let kv = cluster.client();
        kv.put_many([("n/deleted", "1"), ("n/kept", "2")]).await?;
        let cut = watch::Sender::new(false);
        let builder = cluster.client_builder(&[1]);
        let builder =
            builder.connector(Arc::new(Cable(cut.subscribe(), cluster.connector().clone())));
        let reader = builder.timeout(Duration::from_secs(1)).connect().await?;
        let mut cache = reader.keyspace::<String, i64>("n/").cache().await?;

        cut.send_replace(true);
        let cut_at = Instant::now();
        kv.delete("n/deleted").await?;
        kv.put("n/added", "3").await?;
        kv.cluster().compact(kv.put("other", "").await?.revision).await?;
        eventually(|| cache.error().is_some()).await;
        let outage = cut_at.elapsed();
        assert!(cache.staleness() >= outage);
        assert_eq!(values(&cache.snapshot()), pairs([("deleted", 1), ("kept", 2)]));

        let restored_at = Instant::now();
        cut.send_replace(false);
        let reloaded = timeout(TIMEOUT, cache.changed()).await??;
        assert_eq!(values(&reloaded), pairs([("added", 3), ("kept", 2)]));
        eventually(|| cache.error().is_none() && cache.staleness() < restored_at.elapsed()).await;
        Ok(())
    });
}

/// Reads the error of a cache when it is woken, like a reader on another thread that runs at once.
struct EagerReader {
    cache: Cache<String, i64>,
    error: OnceLock<Option<Error>>,
}

impl Wake for EagerReader {
    fn wake(self: Arc<Self>) {
        self.error.get_or_init(|| self.cache.error());
    }
}

#[test]
fn update_clears_its_error_before_it_wakes_a_reader() {
    run_on(1, async |cluster| {
        let (access, read) = (cluster.client().access(), || Permission::Read(prefix("n/")));
        access.add_role("readers").await?;
        for (user, role) in [("admin", "root"), ("reader", "readers")] {
            access.add_user(user, Secret::Key(user.to_owned())).await?;
            access.grant(user, role).await?;
        }
        access.allow("readers", read()).await?;
        access.enable().await?;
        let login =
            |user| cluster.client_builder(&[1]).credentials(Credentials::password(user, user));
        let (admin, kv) = (login("admin").connect().await?, login("reader").connect().await?);

        for must_reload in [false, true] {
            let mut cache = kv.keyspace::<String, i64>("n/").cache().await?;
            admin.access().deny("readers", read()).await?;
            eventually(|| cache.error().is_some()).await;
            admin.put("n/a", "1").await?;
            if must_reload {
                admin.cluster().compact(admin.put("n/a", "2").await?.revision).await?;
            }
            let reader = Arc::new(EagerReader { cache: cache.clone(), error: OnceLock::new() });
            let (waker, changed) = (Waker::from(Arc::clone(&reader)), pin!(cache.changed()));
            assert!(changed.poll(&mut Context::from_waker(&waker)).is_pending());
            admin.access().allow("readers", read()).await?;
            eventually(|| reader.error.get().is_some()).await;
            assert_eq!(reader.error.get(), Some(&None), "must_reload: {must_reload}");
        }
        Ok(())
    });
}

#[test]
fn leaves_a_partitioned_leader() {
    run_on(3, async |cluster| {
        let kv = cluster.client();
        kv.put("n/a", "1").await?;
        let mut cache = kv.keyspace::<String, i64>("n/").cache().await?;
        let leader = kv.cluster().status().await?.leader.ok_or("there is a leader")?;
        cluster.partition(&[leader]);
        cluster.client().put("n/a", "2").await?;
        assert_eq!(values(&timeout(TIMEOUT, cache.changed()).await??), pairs([("a", 2)]));
        Ok(())
    });
}

/// JSON, with a receiver that shows whether any copy of the codec is alive.
struct Tracked {
    _alive: watch::Receiver<()>,
}

impl Codec<i64> for Tracked {
    fn encode(&self, value: &i64) -> Result<Vec<u8>, CodecError> {
        Json.encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<i64, CodecError> {
        assert_ne!(bytes, b"panic", "a bug in the codec");
        Json.decode(bytes)
    }
}

#[test]
fn task_ends_with_the_last_clone() {
    run(async |kv| {
        let (codec, _alive) = watch::channel(());
        let cache = kv.keyspace_with::<String, i64>("n/", Tracked { _alive }).cache().await?;
        let mut clone = cache.clone();
        drop(cache);
        kv.put("n/a", "1").await?;
        assert_eq!(timeout(TIMEOUT, clone.changed()).await??.len(), 1);
        assert!(!codec.is_closed());
        drop(clone);
        Ok(timeout(TIMEOUT, codec.closed()).await?)
    });
}

#[test]
fn panic_of_the_task_is_reported() {
    // Any panic would end a simulation.
    kv_server::testing::run(async |kv| {
        let (_codec, _alive) = watch::channel(());
        let mut cache = kv.keyspace_with::<String, i64>("n/", Tracked { _alive }).cache().await?;
        kv.put("n/a", "panic").await?;
        let error = timeout(TIMEOUT, cache.changed()).await?.expect_err("the task has ended");
        assert_eq!(cache.error(), Some(error));
        Ok(())
    });
}

#[test]
fn cache_reloads_from_a_recreated_cluster() {
    Setup::nodes(1).run(async |cluster| {
        let numbers = cluster.client().keyspace::<String, u32>("n/");
        for value in 0..5 {
            numbers.put("old", &value).await.unwrap();
        }
        let cache = numbers.cache().await.unwrap();
        let old_revision = cache.snapshot().revision();

        cluster.kill(1);
        cluster.wipe(1);
        cluster.restart(1).await;
        cluster.leader().await;
        let mut updates = cache.updates().skip(1);
        eventually(|| cache.error().is_some_and(|it| it.kind() == ErrorKind::AnotherCluster)).await;
        assert!(cache.get("old").unwrap().is_some(), "an empty cluster does not empty it");
        let written = cluster.client().put("n/new", "7").await.unwrap();
        assert!(written.revision < old_revision);
        let snapshot = cache.sync().await.unwrap();
        assert_eq!(snapshot.iter().map(|it| it.value).collect::<Vec<_>>(), [7]);
        assert_eq!(changed(&updates.next().await.unwrap()), "new:-/7 old:4/-");
    });
}

/// Shows each change as its key with the old and the new value.
fn changed<V: ToString>(update: &Update<String, V>) -> String {
    let changes = update.changes.iter().map(|it| {
        let old = it.old.as_ref().map_or("-".to_owned(), |old| old.value.to_string());
        let new = match &it.new {
            Ok(new) => new.as_ref().map_or("-".to_owned(), |new| new.value.to_string()),
            Err(_malformed) => "?".to_owned(),
        };
        format!("{}:{old}/{new}", it.key)
    });
    changes.collect::<Vec<_>>().join(" ")
}

#[test]
fn updates_are_revisions_in_step_with_the_contents() {
    run(async |kv| {
        kv.put("n/a", "1").await?;
        let updates = kv.keyspace::<String, i64>("n/").cache().await?.updates();
        kv.put_many([("n/b", "2"), ("n/a", "3"), ("other", "")]).await?;
        kv.put("other", "").await?;
        kv.put("n/a", "typo").await?;
        kv.delete(prefix("n/")).await?;
        let updates = updates.take(4).map(|it| (changed(&it), values(&it.snapshot)));
        let expected = [
            ("a:-/1", pairs([("a", 1)])),
            ("a:1/3 b:-/2", pairs([("a", 3), ("b", 2)])),
            ("a:3/?", pairs([("b", 2)])),
            ("a:-/- b:2/-", pairs([])),
        ];
        assert_eq!(updates.collect::<Vec<_>>().await, expected.map(|it| (it.0.to_owned(), it.1)));
        Ok(())
    });
}

#[test]
fn slow_reader_of_updates_misses_no_change() {
    for (revisions, expected_updates) in [(256, 256), (257, 1)] {
        run(async |kv| {
            let numbers = kv.keyspace::<u8, u32>("n/");
            let cache = numbers.cache().await?;
            let mut updates = cache.updates().skip(1);
            for number in 0..revisions {
                numbers.put(u8::try_from(number % 100)?, &number).await?;
            }
            let (last, mut copy, mut count) = (cache.sync().await?, BTreeMap::new(), 0);
            while let Some(Some(update)) = updates.next().now_or_never() {
                copy.extend(
                    update.changes.into_iter().map(|it| (it.key, it.new.unwrap().unwrap())),
                );
                assert!(copy.values().map(|it| &**it).eq(update.snapshot.iter()));
                count += 1;
                tokio::task::yield_now().await;
            }
            assert!(copy.values().map(|it| &**it).eq(last.iter()));
            assert_eq!(count, expected_updates);
            Ok(())
        });
    }
}
