//! A service with live configuration, registration and leader election. Start it several times against a cluster
//! (`kv-server dev`), each with another address, once it has its settings:
//! `echo '{greeting: hello, pause_ms: 1000}' | kvctl apply - --format yaml --prefix shop/config/ --yes`.

#![allow(clippy::print_stderr, reason = "examples print their errors")]

use kv_client::Client;
use std::{env, error::Error, time::Duration};
use tokio::signal::unix::{SignalKind, signal};

#[derive(serde::Deserialize)]
struct Settings {
    greeting: String,
    pause_ms: u64,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = env::args().nth(1).ok_or("usage: service ADDRESS")?;
    let mut terminate = signal(SignalKind::terminate())?;
    let kv = Client::from_env().await?;
    let result = tokio::select! {
        result = serve(&kv, &address) => result,
        _ = terminate.recv() => Ok(()),
    };
    Ok(result.and(kv.close().await)?)
}

async fn serve(kv: &Client, address: &str) -> kv_client::Result<()> {
    let settings = kv.config::<Settings>("shop/config/").await?;
    let session = kv.session(Duration::from_secs(10)).await?;
    session.register(format!("shop/services/{address}"), address).await?;
    loop {
        let leader = session.etcd_lock("shop/election").value(address).acquire().await?;
        while !leader.is_lost() {
            let report = format!("{address} says {}", settings.get().greeting);
            if let Err(error) = kv.put("shop/report", report).fenced_by(&leader).await {
                eprintln!("no report: {error}");
            }
            tokio::time::sleep(Duration::from_millis(settings.get().pause_ms)).await;
        }
    }
}
