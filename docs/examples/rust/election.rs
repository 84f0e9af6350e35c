//! Elects one leader among several processes.

use std::time::Duration;

use kv_client::{Client, LockGuard, Result};

/// Queues up, works once this candidate is first, and queues up again if it loses the lock.
pub(crate) async fn campaign(kv: &Client, name: &str) -> Result<!> {
    let session = kv.session(Duration::from_secs(10)).await?;
    loop {
        println!("{name} is a candidate");
        let guard = session.etcd_lock("shop/election").value(name).acquire().await?;
        println!("{name} leads with fencing token {}", guard.fence());
        tokio::select! {
            never = work(kv, name, &guard) => never,
            () = guard.lost() => println!("{name} no longer leads"),
        }
    }
}

/// Does the leader's work. The cluster refuses its writes once the lock is lost.
async fn work(kv: &Client, name: &str, guard: &LockGuard) -> ! {
    loop {
        if let Err(error) = kv.put("shop/report", name).fenced_by(guard).await {
            eprintln!("retrying: {error}");
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
