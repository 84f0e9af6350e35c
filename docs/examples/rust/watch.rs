//! Keeps a local copy of the JSON values under a prefix.

use std::time::Duration;

use kv_client::{Client, Result, typed::Snapshot};
use serde_json::Value;

/// Prints the values, at first and after each change.
pub(crate) async fn follow(
    kv: &Client,
    prefix: &str,
    mut stop: impl Future<Output = ()> + Unpin,
) -> Result<()> {
    let mut cache = kv.keyspace::<String, Value>(prefix.to_owned()).cache().await?;
    print(&cache.snapshot());
    loop {
        tokio::select! {
            values = cache.changed() => print(&values?),
            () = &mut stop => return Ok(()),
            // The cache retries in silence, so report what keeps it from being updated.
            () = tokio::time::sleep(Duration::from_secs(10)) => cache.error().map_or(Ok(()), Err)?,
        }
    }
}

fn print(values: &Snapshot<String, Value>) {
    for (_, error) in values.errors() {
        eprintln!("skipped: {error}");
    }
    let entries = values.iter().map(|it| (it.key.clone(), it.value.clone()));
    println!("{}", entries.collect::<Value>());
}
