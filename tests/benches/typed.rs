//! Times the typed calls of `kv-client`, and those of `lsm_store::Db`, with 1,000 and 100,000 keys. It writes under `bench-typed/`
//! in the cluster of `KVCTL_ENDPOINTS`.
//!
//! Run `cargo bench -p tests --bench typed`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _};
use kv_client::{Client, all};
use lsm_store::Db;
use serde::{Deserialize, Serialize};

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

const SIZES: [u64; 2] = [1_000, 100_000];
/// The repetitions of a call on one key, and of one on all keys.
const ROUNDS: (usize, usize) = (301, 5);

#[derive(Default, Serialize, Deserialize)]
struct Job {
    owner: String,
    attempts: u64,
}

#[derive(Deserialize)]
struct Settings {
    limits: BTreeMap<String, u64>,
}

/// The median time of each call, in the order of the calls.
#[derive(Default)]
struct Times(Vec<(&'static str, Duration)>);

impl Times {
    async fn of<T, E: std::error::Error + 'static>(
        &mut self,
        name: &'static str,
        rounds: usize,
        mut call: impl AsyncFnMut() -> Result<T, E>,
    ) -> Result<()> {
        let mut times = Vec::new();
        for _ in 0..rounds {
            let began = Instant::now();
            let _result = call().await?;
            times.push(began.elapsed());
        }
        times.sort_unstable();
        self.0.push((name, times[rounds / 2]));
        Ok(())
    }
}

async fn keyspace(kv: &Client, size: u64, times: &mut Times) -> Result<()> {
    let (jobs, (many, few)) = (kv.keyspace::<u64, Job>("jobs/"), ROUNDS);
    let stored = r#"{"owner":"worker-17","attempts":0,"priority":5}"#;
    for first in (0..size).step_by(1_000) {
        kv.put_many((first..first + 1_000).map(|key| (jobs.key(key), stored))).await?;
    }
    let put = async || jobs.put(size / 2, &Job::default()).await;
    let retry = |job: Option<Job>| Job { attempts: 1, ..job.unwrap_or_default() };
    times.of("put", many, put).await?;
    times.of("update, with an unknown field", many, async || jobs.update(1, retry).await).await?;
    times.of("list ten", many, async || jobs.list().range(size / 2..).limit(10).await).await?;
    times.of("count", few, async || jobs.list().count().await).await?;
    times.of("list all", few, async || jobs.list().await).await?;
    let take = async || {
        kv.transact(async |attempt| {
            let first = attempt.typed(&jobs).list().limit(1).await?.remove(0);
            attempt.typed(&jobs).put(first.key, &first.value)
        })
        .await
    };
    times.of("transaction on the first key", many, take).await?;

    times.of("start a watch", few, async || jobs.watch().await?.try_next().await).await?;
    let mut events = jobs.watch().await?;
    events.try_next().await?;
    times
        .of("put, until a watch has it", many, async || put().await.and(events.try_next().await))
        .await?;
    drop(events);

    times.of("load a cache", few, async || jobs.cache().await).await?;
    let (mut updates, mut held) = (jobs.cache().await?.updates(), Vec::new());
    held.extend(updates.next().await);
    let change = async || {
        put().await?;
        held.extend(updates.next().await);
        Ok::<_, kv_client::Error>(())
    };
    times.of("put, until a cache has it", many, change).await
}

async fn config(kv: &Client, size: u64, times: &mut Times) -> Result<()> {
    for first in (0..size).step_by(1_000) {
        kv.put_many((first..first + 1_000).map(|it| (format!("config/limits/user-{it}"), "100")))
            .await?;
    }
    let load = async || kv.config::<Settings>("config/").await;
    times.of("load a configuration", ROUNDS.1, load).await?;
    let mut settings = load().await?;
    let change = async || {
        kv.put("config/limits/user-0", "200").await?;
        settings.changed().await.map(|it| it.limits.len())
    };
    times.of("put, until a configuration has it", ROUNDS.1, change).await
}

async fn session(kv: &Client, times: &mut Times) -> Result<()> {
    let ttl = Duration::from_secs(10);
    times
        .of("open and close a session", ROUNDS.0, async || kv.session(ttl).await?.close().await)
        .await?;
    let session = kv.session(ttl).await?;
    times.of("register", ROUNDS.0, async || session.register("services/a", "").await).await?;
    for (name, lock) in
        [("lock and release", kv.lock("job")), ("the same in a session", session.lock("job"))]
    {
        times.of(name, ROUNDS.0, async || lock.clone().acquire().await?.release().await).await?;
    }
    Ok(session.close().await?)
}

async fn db(size: u64, times: &mut Times) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let db = Db::open(dir.path())?;
    let tree = db.tree("jobs")?;
    let fill = |count: u64| {
        let mut batch = db.batch();
        (0..count).try_for_each(|key| batch.put(&tree, key.to_be_bytes(), "queued"))?;
        batch.commit()
    };
    times.of("`Db`: a batch of all keys", 1, async || fill(size)).await?;
    times.of("`Db`: a batch of ten", ROUNDS.0, async || fill(10)).await?;
    let read = async || db.snapshot().get(&db.tree("jobs")?, (size / 2).to_be_bytes());
    times.of("`Db`: a tree, a snapshot and a get", ROUNDS.0, read).await?;
    let mut end: u64 = 0;
    let delete = async || {
        end += 10;
        tree.delete_range((end - 10).to_be_bytes()..end.to_be_bytes())
    };
    times.of("`Db`: delete a range of ten", ROUNDS.1, delete).await?;
    times.of("`Db`: delete all keys", 1, async || tree.delete_prefix("")).await
}

#[tokio::main]
async fn main() -> Result<()> {
    let kv = Client::from_env().await?.scoped("bench-typed/").with_timeout(Duration::from_secs(60));
    let mut columns = [Times::default(), Times::default()];
    for (size, times) in SIZES.into_iter().zip(&mut columns) {
        let kv = kv.scoped(format!("{}-{size}/", std::process::id()));
        keyspace(&kv, size, times).await?;
        config(&kv, size, times).await?;
        session(&kv, times).await?;
        kv.delete(all()).in_batches().await?;
        db(size, times).await?;
    }
    println!("| median, in ms | {} keys | {} keys |\n|---|---|---|", SIZES[0], SIZES[1]);
    for ((name, small), (_name, large)) in columns[0].0.iter().zip(&columns[1].0) {
        let [small, large] = [small, large].map(|time| time.as_secs_f64() * 1e3);
        println!("| {name} | {small:.3} | {large:.3} |");
    }
    Ok(())
}
