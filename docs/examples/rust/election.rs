//! Elects one leader among several processes.

use std::time::Duration;

use kv_client::{Client, ErrorKind, LockGuard, Result};

/// Queues up, works once this candidate is first, and queues up again if it loses the lock.
pub(crate) async fn campaign(
    kv: &Client,
    name: &str,
    mut stop: impl Future<Output = ()> + Unpin,
) -> Result<()> {
    loop {
        println!("{name} is a candidate");
        let lock = kv.etcd_lock("shop/election").value(name.to_owned());
        let guard = tokio::select! {
            guard = lock.acquire() => guard?,
            () = &mut stop => return Ok(()),
        };
        println!("{name} leads with fencing token {}", guard.fence());
        let is_stopping = tokio::select! {
            () = work(kv, name, &guard) => false,
            () = guard.lost() => false,
            () = &mut stop => true,
        };
        println!("{name} no longer leads");
        // If this fails, the next candidate waits for the lease to expire.
        drop(guard.release().await);
        if is_stopping {
            return Ok(());
        }
    }
}

/// Does the leader's work, until the cluster refuses a write because the lock is lost.
async fn work(kv: &Client, name: &str, guard: &LockGuard) {
    loop {
        match kv.put("shop/report", name.to_owned()).fenced_by(guard).await {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::LockLost => return,
            Err(error) => eprintln!("retrying: {error}"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
