//! Makes the calls of `kv-client` that `../native.go` requests, so that all clients share one workload and one checker.
//!
//! Each line of input is `ID TIMEOUT_MS VERB KEY NUMBER`, and starts a call. Its last line of output is `ID ok REVISION` or
//! `ID error MESSAGE`. Before that, a watch prints `ID put REVISION KEY` and `ID delete REVISION KEY`, and a lease `ID held`.
//! The variables of `kvctl` select the cluster.

use std::{
    hash::{BuildHasher as _, RandomState},
    io::{self, Write as _},
    time::Duration,
};

use futures::{TryStreamExt as _, future::try_join};
use kv_client::{Client, Revision, WatchEvent, prefix, transaction::get};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

struct Call {
    id: u64,
    timeout: Duration,
    verb: String,
    key: String,
    /// The size of a value, a TTL in seconds, or the first revision of a watch.
    number: u64,
}

impl Call {
    fn parse(line: &str) -> Result<Self> {
        let [id, timeout, verb, key, number] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("expected five words: {line}").into());
        };
        Ok(Self {
            id: id.parse()?,
            timeout: Duration::from_millis(timeout.parse()?),
            verb: verb.to_owned(),
            key: key.to_owned(),
            number: number.parse()?,
        })
    }

    fn reply(&self, text: &str) -> io::Result<()> {
        writeln!(io::stdout(), "{} {}", self.id, text.replace('\n', " "))
    }

    async fn run(&self, kv: Client) -> Result<u64> {
        let (key, ttl) = (self.key.clone(), Duration::from_secs(self.number));
        match self.verb.as_str() {
            "put" => Ok(kv.put(key, incompressible(self.number)).await?.revision.0),
            "read" => {
                // The transaction goes through the log, so only the get is served as a read.
                let transaction = kv.txn().then([get(key.clone())]).commit();
                Ok(try_join(transaction, kv.get(key).into_future()).await?.0.revision.0)
            }
            "lock" => {
                // Without a scope, the lock's keys would be outside the user's prefix.
                let acquire = kv.scoped(key).lock("lock").ttl(ttl).acquire();
                tokio::time::timeout(self.timeout, acquire).await??.release().await?;
                Ok(0)
            }
            "hold" => {
                let lease = kv.lease(ttl).keep_alive().await?;
                kv.put(key, "").lease(&lease).await?;
                self.reply("held")?;
                lease.lost().await;
                Err("the lease is lost".into())
            }
            "watch" => {
                let mut events =
                    kv.watch(prefix(key)).from_revision(Revision(self.number)).previous().await?;
                while let Some(event) = events.try_next().await? {
                    let WatchEvent::Changes { revision, changes } = event else { continue };
                    for change in changes {
                        let kind = if change.now.is_some() { "put" } else { "delete" };
                        self.reply(&format!("{kind} {revision} {}", change.key.escape_ascii()))?;
                    }
                }
                Err("the watch has ended".into())
            }
            verb => Err(format!("unknown verb {verb}").into()),
        }
    }
}

fn incompressible(size: u64) -> Vec<u8> {
    let random = RandomState::new();
    (0..size / 8).flat_map(|word| random.hash_one(word).to_le_bytes()).collect()
}

fn main() -> Result<()> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let kv = kv_client::ClientBuilder::from_env()?;
    let kv = runtime.block_on(async { kv.connect_lazily() })?;
    for line in io::stdin().lines() {
        let call = Call::parse(&line?)?;
        let kv = kv.with_timeout(call.timeout);
        drop(runtime.spawn(async move {
            match call.run(kv).await {
                Ok(revision) => call.reply(&format!("ok {revision}")),
                Err(error) => call.reply(&format!("error {error}")),
            }
        }));
    }
    Ok(())
}
