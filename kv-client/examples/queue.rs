//! A job queue in which one worker at a time has a job, and another takes it over if that worker dies. Start it several
//! times against a cluster (`kv-server dev`), and add a job: `kvctl put jobs/1 'sweep the floor'`.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::time::Duration;

use futures::StreamExt as _;
use kv_client::{
    Client, Conditional, Result, WatchEvent, prefix,
    transaction::{delete, key, put},
};

/// The time after which the jobs of a dead worker are free again.
const TTL: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> Result<()> {
    let me = std::process::id().to_string();
    let perform = async |job: &[u8]| {
        println!("{me}: {}", String::from_utf8_lossy(job));
        tokio::time::sleep(Duration::from_secs(2)).await;
    };
    let kv = Client::from_env().await?;
    // A pause or an outage can outlast the lease. The worker then starts over with a new one.
    while let Err(error) = work(&kv, TTL, perform).await {
        println!("{me}: {error}");
        tokio::time::sleep(TTL).await;
    }
    Ok(())
}

/// Performs jobs until an error occurs. A job whose worker dies is performed again, so it should be idempotent.
pub(crate) async fn work(kv: &Client, ttl: Duration, perform: impl AsyncFn(&[u8])) -> Result<()> {
    let alive = kv.lease(ttl).keep_alive().await?;
    // A job becomes available when it is written, and when its claim disappears with the lease of its worker.
    let watch = kv.watch(prefix("jobs/")).and(prefix("claims/jobs/"));
    let mut events = watch.with_initial_state().resync().await?;
    while let Some(event) = events.next().await {
        let keys: Vec<_> = match event? {
            WatchEvent::State { items, .. } => items.into_iter().map(|it| it.key).collect(),
            WatchEvent::Changes { changes, .. } => changes.into_iter().map(|it| it.key).collect(),
            WatchEvent::Progress { .. } => continue,
        };
        for changed in keys {
            let name = changed.trim_prefix(b"claims/");
            let Some(job) = kv.get(name).await? else { continue };
            let claim = [b"claims/", name].concat();
            let is_unchanged = key(name).revision(job.mod_revision);
            let take = kv.txn().when([key(&claim).absent(), is_unchanged.clone()]);
            let taken = take.then([put(&claim, "").lease(&alive)]).commit().await?;
            let Conditional::Applied(taken) = taken else { continue };
            perform(&job.value).await;
            // A worker that was paused may have lost its claim. A job that was rewritten meanwhile stays in the queue.
            let is_mine = key(&claim).revision(taken.revision);
            let finish =
                kv.txn().when([is_mine, is_unchanged]).then([delete(name), delete(&claim)]);
            if !finish.commit().await?.is_applied() {
                drop(kv.delete(&claim).if_revision(taken.revision).await?);
            }
        }
    }
    Ok(())
}
