//! The typed cache against real nodes.

use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kv_client::typed::{Cache, Codec, Json, Snapshot};
use kv_client::{
    Connector, Credentials, Error, ErrorKind, Io, Revision,
    admin::{Permission, Secret},
    prefix,
};
use kv_testbed::{Setup, run, run_on};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::copy_bidirectional;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Much longer than any successful step.
const TIMEOUT: Duration = Duration::from_secs(30);

fn values(snapshot: &Snapshot<i64>) -> Vec<(String, i64)> {
    snapshot.iter().map(|it| (it.key.escape_ascii().to_string(), it.value)).collect()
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
        let mut cache = kv.typed::<i64>("n/").cache().await?;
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
        let texts = kv.typed::<String>("text/");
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
        let mut cache = kv.typed::<i64>("n/").cache().await?;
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
        let cache = kv.scoped("app/").typed::<i64>("n/").cache().await?;
        let error = cache.get("a").expect_err("it is no number");
        assert!(error.to_string().starts_with("cannot decode the value of app/n/a"), "{error}");
        assert_eq!(values(&cache.snapshot()), pairs([("b", 2)]));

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
        let mut cache = reader.typed::<i64>("n/").cache().await?;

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
    cache: Cache<i64>,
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
            let mut cache = kv.typed::<i64>("n/").cache().await?;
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
        let mut cache = kv.typed::<i64>("n/").cache().await?;
        let leader = kv.cluster().status().await?.leader.ok_or("there is a leader")?;
        cluster.partition(&[leader]);
        cluster.client().put("n/a", "2").await?;
        assert_eq!(values(&timeout(TIMEOUT, cache.changed()).await??), pairs([("a", 2)]));
        Ok(())
    });
}

/// JSON, with a receiver that shows whether any copy of the codec is alive.
#[derive(Clone)]
struct Tracked {
    _alive: watch::Receiver<()>,
}

impl Codec for Tracked {
    fn encode<T: Serialize>(&self, value: &T) -> Result<Vec<u8>, String> {
        Json.encode(value)
    }

    fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, String> {
        assert_ne!(bytes, b"panic", "a bug in the codec");
        Json.decode(bytes)
    }
}

#[test]
fn task_ends_with_the_last_clone() {
    run(async |kv| {
        let (codec, _alive) = watch::channel(());
        let cache = kv.typed_with::<i64, _>("n/", Tracked { _alive }).cache().await?;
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
        let mut cache = kv.typed_with::<i64, _>("n/", Tracked { _alive }).cache().await?;
        kv.put("n/a", "panic").await?;
        let error = timeout(TIMEOUT, cache.changed()).await?.expect_err("the task has ended");
        assert_eq!(cache.error(), Some(error));
        Ok(())
    });
}

#[test]
fn cache_reloads_from_a_recreated_cluster() {
    Setup::nodes(1).run(async |cluster| {
        let numbers = cluster.client().typed::<u32>("n/");
        for value in 0..5 {
            numbers.put("old", &value).await.unwrap();
        }
        let cache = numbers.cache().await.unwrap();
        let old_revision = cache.snapshot().revision();

        cluster.kill(1);
        cluster.wipe(1);
        cluster.restart(1).await;
        cluster.leader().await;
        let written = cluster.client().put("n/new", "7").await.unwrap();
        assert!(written.revision < old_revision);
        let snapshot = cache.sync().await.unwrap();
        assert_eq!(snapshot.iter().map(|it| it.value).collect::<Vec<_>>(), [7]);
    });
}
