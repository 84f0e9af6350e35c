//! Keeps a local copy of the keys under a prefix.

use std::time::Duration;

use kv_client::{Client, Result};
use serde_json::Value;

/// Prints the values, at first and after each change.
pub(crate) async fn follow(kv: &Client, prefix: &str) -> Result<!> {
    let mut config = kv.config::<Value>(prefix).allow_empty().await?;
    println!("{}", config.get());
    loop {
        tokio::select! {
            values = config.changed() => println!("{}", values?),
            // It retries by itself, so report what keeps it from being updated.
            () = tokio::time::sleep(Duration::from_secs(10)) => config.error().map_or(Ok(()), Err)?,
        }
    }
}
