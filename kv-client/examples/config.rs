//! A configuration that changes while a program runs. Start it twice against a cluster (`kv-server dev`), and change the
//! configuration: `kvctl put config/limits '{"requests":50,"burst":5}'`.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "examples print their results")]

use std::time::Duration;

use futures::StreamExt as _;
use kv_client::{Client, typed::TypedEvent};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

#[derive(Clone, Serialize, Deserialize, Debug)]
struct Limits {
    requests: u32,
    burst: u32,
}

#[tokio::main]
async fn main() -> kv_client::Result<()> {
    let kv = Client::connect(["127.0.0.1:3331", "127.0.0.1:3332", "127.0.0.1:3333"]).await?;
    let config = kv.typed::<Limits>("config/");
    let first = Limits { requests: 100, burst: 10 };
    if config.create("limits", &first).await?.is_none() {
        println!("the limits are already set");
    }

    // The rest of the program reads the latest value without waiting for the cluster.
    let (limits, mut current) = watch::channel(first);
    tokio::spawn(async move {
        let mut events = Box::pin(config.watch());
        while let Some(event) = events.next().await {
            let newest = match event {
                Ok(TypedEvent::All(mut all)) => all.pop(),
                Ok(TypedEvent::Put(put)) => Some(put),
                Ok(TypedEvent::Deleted { .. }) => None,
                Err(error) => {
                    eprintln!("keeping the current configuration: {error}");
                    None
                }
            };
            if let Some(newest) = newest {
                limits.send_replace(newest.value);
            }
        }
    });

    loop {
        println!("limits: {:?}", *current.borrow_and_update());
        // Exit after a minute without changes, or if the watch has ended.
        let changed = tokio::time::timeout(Duration::from_secs(60), current.changed()).await;
        if !matches!(changed, Ok(Ok(()))) {
            return Ok(());
        }
    }
}
