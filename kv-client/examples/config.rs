//! A configuration that changes while a program runs. Start it twice against a cluster (`kv-server dev`), and change the
//! configuration: `kvctl put config/limits '{"requests":50,"burst":5}'`.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "examples print their results")]

use std::time::Duration;

use kv_client::Client;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

#[derive(Serialize, Deserialize, Debug)]
struct Limits {
    requests: u32,
    burst: u32,
}

#[tokio::main]
async fn main() -> kv_client::Result<()> {
    let kv = Client::from_env().await?;
    let config = kv.keyspace::<String, Limits>("config/");
    if !config.create("limits", &Limits { requests: 100, burst: 10 }).await?.is_applied() {
        println!("the limits are already set");
    }

    // Other tasks can clone the cache, and read the latest value without waiting for the cluster.
    let mut cache = config.cache().await?;
    loop {
        match cache.get("limits") {
            Ok(Some(limits)) => println!("revision {}: {:?}", limits.revision, limits.value),
            Ok(None) => println!("the limits were deleted"),
            Err(error) => eprintln!("{error}"),
        }
        // Exit after a minute without changes.
        let Ok(changed) = timeout(Duration::from_secs(60), cache.changed()).await else {
            return Ok(());
        };
        changed?;
    }
}
