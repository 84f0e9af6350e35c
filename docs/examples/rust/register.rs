//! Lists an address under `shop/services/` while this process runs.

use std::time::Duration;

use kv_client::{Client, Result};
use serde_json::json;

/// Registers the address, and does so again whenever its lease has ended.
pub(crate) async fn register(
    kv: &Client,
    address: &str,
    mut stop: impl Future<Output = ()> + Unpin,
) -> Result<()> {
    loop {
        let lease = kv.lease(Duration::from_secs(10)).keep_alive().await?;
        let key = format!("shop/services/{:x}", lease.id());
        kv.put(key, json!({ "address": address }).to_string()).lease(&lease).await?;
        println!("registered {address}");
        tokio::select! {
            () = lease.lost() => {}
            () = &mut stop => {
                // If this fails, the key stays until the lease expires.
                drop(lease.revoke().await);
                return Ok(());
            }
        }
    }
}
