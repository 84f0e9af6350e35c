//! A job queue in which each job is claimed by one idle worker. Start it several times against a cluster (`kv-server
//! dev`), and add a job: `kvctl put jobs/1 'sweep the floor'`.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::time::Duration;

use futures::StreamExt as _;
use kv_client::{
    Client, WatchEvent, prefix,
    transaction::{delete, key, put},
};

#[tokio::main]
async fn main() -> kv_client::Result<()> {
    let kv = Client::from_env().await?;
    let me = std::process::id().to_string();
    // The lease releases this worker's claims if it dies.
    let alive = kv.lease(Duration::from_secs(5)).keep_alive().await?;

    let mut events = kv.watch(prefix("jobs/")).with_initial_state().resync().open();
    while let Some(event) = events.next().await {
        let jobs = match event? {
            WatchEvent::State { items, .. } => items,
            WatchEvent::Changes { changes, .. } => {
                changes.into_iter().filter_map(|it| it.now).collect()
            }
            WatchEvent::Progress { .. } => continue,
        };
        for job in jobs {
            let name = String::from_utf8_lossy(&job.key).into_owned();
            let taken = format!("taken/{name}");
            let claim = kv
                .txn()
                .when([key(&taken).absent(), key(&job.key).revision(job.mod_revision)])
                .then([put(&taken, &me).lease(&alive)]);
            if !claim.commit().await?.succeeded {
                continue;
            }
            println!("{me}: {name}: {}", String::from_utf8_lossy(&job.value));
            tokio::time::sleep(Duration::from_millis(500)).await;
            kv.txn()
                .when([key(&taken).value(&me)])
                .then([delete(&job.key), delete(&taken)])
                .commit()
                .await?;
        }
    }
    Ok(())
}
