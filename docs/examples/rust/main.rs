//! Shows a leader election, a watch and a service registration.

mod election;
mod register;
mod watch;

use std::{env, error::Error, pin::pin, time::Duration};

use kv_client::{Client, ErrorKind};
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "usage: shop election NAME | watch PREFIX | register ADDRESS";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().collect();
    let [_, task, argument] = arguments.as_slice() else { return Err(USAGE.into()) };
    let kv = loop {
        match Client::from_env().await {
            Ok(kv) => break kv,
            Err(error) => eprintln!("retrying: {error}"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut stop = pin!(async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    });
    loop {
        // Each task returns `Ok` once `stop` has completed, and only then.
        let result = match task.as_str() {
            "election" => election::campaign(&kv, argument, &mut stop).await,
            "watch" => watch::follow(&kv, argument, &mut stop).await,
            "register" => register::register(&kv, argument, &mut stop).await,
            _ => return Err(USAGE.into()),
        };
        match result {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::AnotherCluster => return Err(error.into()),
            Err(error) => eprintln!("retrying: {error}"),
        }
        if tokio::time::timeout(Duration::from_secs(1), &mut stop).await.is_ok() {
            return Ok(());
        }
    }
}
