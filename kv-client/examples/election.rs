//! Leader election: one of several processes does the work, and another takes over if it dies. Start it several times
//! against a cluster (`kv-server dev`), and kill the leader.

#![expect(clippy::print_stdout, reason = "examples print their results")]
#![expect(clippy::disallowed_methods, reason = "examples run in real time")]

use std::time::Duration;

use futures::StreamExt as _;
use kv_client::{Client, ErrorKind};

#[tokio::main]
async fn main() -> kv_client::Result<()> {
    let kv = Client::from_env().await?;
    let me = std::process::id();
    let lock = kv.lock("example/leader").ttl(Duration::from_secs(3)).value(me.to_string());
    let mut leaders = lock.watch_holder().await?;
    drop(tokio::spawn(async move {
        while let Some(Ok(leader)) = leaders.next().await {
            let leader = leader.map(|leader| String::from_utf8_lossy(&leader.value).into_owned());
            println!("{me}: the leader is {}", leader.as_deref().unwrap_or("nobody"));
        }
    }));
    loop {
        println!("{me}: campaigning");
        let lead = lock.clone().acquire().await?;
        println!("{me}: elected, with fencing token {}", lead.fence());
        loop {
            // The store refuses this write once there is another leader, however long this process was suspended.
            match kv.put("example/leader-says", format!("{me}")).fenced_by(&lead).await {
                Ok(written) => println!("{me}: worked at revision {}", written.revision),
                Err(error) if error.kind() == ErrorKind::LockLost => break,
                Err(error) => println!("{me}: {error}"),
            }
            tokio::select! {
                () = lead.lost() => break,
                () = tokio::time::sleep(Duration::from_secs(1)) => {}
            }
        }
        println!("{me}: lost leadership");
    }
}
