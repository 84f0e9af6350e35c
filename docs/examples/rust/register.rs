//! Lists an address under `shop/services/` while this process runs.

use std::time::Duration;

use kv_client::{Client, Result};
use serde_json::json;

/// Registers the address. The session does so again whenever its lease has ended.
pub(crate) async fn register(kv: &Client, address: &str) -> Result<!> {
    let session = kv.session(Duration::from_secs(10)).await?;
    let key = format!("shop/services/{:x}", session.lease());
    session.register(key, json!({ "address": address }).to_string()).await?;
    println!("registered {address}");
    loop {
        tokio::time::sleep(Duration::from_secs(10)).await;
        // The session retries by itself, so report only what it cannot overcome.
        session.error().filter(|error| !error.is_retryable()).map_or(Ok(()), Err)?;
    }
}
